//! The stricter rules under which release `2b47f80` ran SQL.
//!
//! A log entry that holds SQL must have the same effect on every node and at every replay. If the
//! release refused a statement, it must fail here too. These rules therefore never change.

use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext};
use rusqlite::{Connection, Error, Result};

/// The error for SQL that is allowed only once the cluster replicates pages.
pub(super) const REFUSAL: &str = "not authorized until all nodes are upgraded: temporary objects, \
    connection settings, and values that differ between nodes";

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

/// Whether an action reads a node-local table, or changes statistics from a trigger.
pub(super) fn refuses_table(context: &AuthContext<'_>) -> bool {
    match context.action {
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

/// Makes `total_changes()` fail when it is called. It counts from the start of the node.
pub(super) fn refuse_total_changes(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("total_changes", 0, flags, |_| -> Result<i64> {
        Err(Error::UserFunctionError(REFUSAL.into()))
    })
}
