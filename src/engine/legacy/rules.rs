//! The connection settings and restrictions under which release 0.1.0 ran SQL.
//!
//! That release logged SQL instead of changed pages. Such a log entry must have the same effect on
//! every node and at every replay, so a statement that 0.1.0 refused must fail here too. These
//! rules must therefore never change.

use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext};
use rusqlite::limits::Limit;
use rusqlite::{Connection, Error, Result};

use crate::engine::sql::part::ScriptStatement;
use crate::engine::sql::scan;

/// The error for SQL that is allowed only once the cluster replicates pages.
pub(in crate::engine) const REFUSAL: &str = "not authorized until all nodes are upgraded: temporary \
    objects, connection settings, and values that differ between nodes";

const FUNCTION_ARGUMENTS_MAX: i32 = 127;
const PARAMETERS_MAX: i32 = 32_766;

/// Built-in tables whose rows differ between nodes.
const LOCAL_TABLES: &[&str] = &[
    "dbstat",
    "pragma_cache_size",
    "pragma_compile_options",
    "pragma_data_version",
    "pragma_database_list",
    "pragma_freelist_count",
    "pragma_page_count",
    "pragma_schema_version",
];

/// Pragmas that may have an argument.
const PRAGMAS_SET: &str = "application_id defer_foreign_keys foreign_key_check foreign_key_list \
    foreign_keys incremental_vacuum index_info index_list index_xinfo integrity_check optimize \
    quick_check table_info table_list table_xinfo user_version";

/// Pragmas that may be read.
const PRAGMAS_READ: &str = "auto_vacuum automatic_index busy_timeout cache_size cache_spill \
    cell_size_check checkpoint_fullfsync collation_list compile_options data_version database_list \
    encoding freelist_count fullfsync function_list ignore_check_constraints journal_mode \
    journal_size_limit legacy_alter_table locking_mode mmap_size module_list page_count page_size \
    pragma_list query_only read_uncommitted recursive_triggers reverse_unordered_selects \
    schema_version secure_delete synchronous temp_store threads trusted_schema wal_autocheckpoint \
    writable_schema";

/// Applies the settings of release 0.1.0 to a connection.
pub(in crate::engine) fn configure(connection: &Connection) -> Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    // Plans must not depend on the values bound, nor on what this node has cached.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.set_limit(Limit::SQLITE_LIMIT_FUNCTION_ARG, FUNCTION_ARGUMENTS_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_VARIABLE_NUMBER, PARAMETERS_MAX)?;
    connection.pragma_update(None, "recursive_triggers", true)
}

/// Whether release 0.1.0 refused an action that is allowed today.
pub(in crate::engine) fn refuses(context: &AuthContext<'_>) -> bool {
    match context.action {
        AuthAction::Pragma { pragma_name, pragma_value } => {
            let is_in = |names: &str| {
                names.split_whitespace().any(|name| pragma_name.eq_ignore_ascii_case(name))
            };
            !(is_in(PRAGMAS_SET) || (pragma_value.is_none() && is_in(PRAGMAS_READ)))
        }
        AuthAction::CreateVtable { module_name, .. } => module_name.eq_ignore_ascii_case("dbstat"),
        AuthAction::Read { table_name, .. } => {
            LOCAL_TABLES.iter().any(|local| table_name.eq_ignore_ascii_case(local))
        }
        AuthAction::Insert { table_name }
        | AuthAction::Delete { table_name }
        | AuthAction::Update { table_name, .. } => {
            context.accessor.is_some() && table_name.to_ascii_lowercase().starts_with("sqlite_stat")
        }
        _ => false,
    }
}

/// Makes calls of `total_changes()` fail, because it counts from the node's start and so differs
/// between nodes.
pub(in crate::engine) fn refuse_total_changes(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("total_changes", 0, flags, |_| -> Result<i64> {
        Err(Error::UserFunctionError(REFUSAL.into()))
    })
}

/// Classifies a statement of a script as release 0.1.0 did.
pub(in crate::engine) fn classify(sql: &str) -> ScriptStatement {
    let words: Vec<_> = scan::words(sql, 2).into_iter().map(str::to_ascii_lowercase).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["begin", ..] => ScriptStatement::Begin,
        ["commit" | "end", ..] => ScriptStatement::Commit,
        ["pragma", "encoding"] => ScriptStatement::Ignored,
        ["pragma", "foreign_keys"] => {
            let value = sql.rsplit(['=', '(']).next().unwrap_or_default();
            match value.trim_matches([' ', ';', ')', '\'', '"']).to_ascii_lowercase().as_str() {
                "off" | "0" | "no" | "false" => ScriptStatement::ForeignKeys(false),
                "on" | "1" | "yes" | "true" => ScriptStatement::ForeignKeys(true),
                _ => ScriptStatement::Other,
            }
        }
        _ => ScriptStatement::Other,
    }
}
