//! The connection, the restrictions and the script syntax with which release 0.1.0 ran SQL.
//!
//! That release logged SQL instead of changed pages. Such a log entry must have the same effect on
//! every node and at every replay, so a statement that 0.1.0 refused must fail here too. These
//! rules must therefore never change.

use std::io::{self, BufRead as _, BufReader, Read};

use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, Error, Result};

use crate::common::memory;
use crate::common::text::Utf8;
use crate::engine::run::authorizer::{self, Authorizer, ConnectionMode, Verdict};
use crate::engine::run::connection::{self, VALUE_BYTES_MAX, WriteConnection, WriterSettings};
use crate::engine::run::denial::AuthorizerDenial;
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::search;
use crate::engine::sql::part::ScriptStatement;
use crate::engine::sql::scan;
use crate::engine::sql::splitter::{
    CHUNK_BYTES, STATEMENT_BYTES_MAX, Splitter, TOO_LONG, UNCLOSED_BYTES_MAX, UNCLOSED_QUOTE,
    invalid,
};
use crate::engine::write::draft::{DraftFiles, PagedFiles};

/// The error for SQL that is allowed only once the cluster replicates pages.
const REFUSAL: &str = "not authorized until all nodes are upgraded: temporary \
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

/// Opens a connection to a draft. It has no extensions, because nodes may load different ones.
pub(super) fn open(
    files: &DraftFiles,
    settings: WriterSettings,
    interrupter: Interrupter,
) -> Result<WriteConnection, Fault> {
    let files = PagedFiles::new(&files.draft, &files.folder);
    let mut writer = connection::open_draft_with(files, settings, interrupter, configure)?;
    let restrict = || {
        refuse_total_changes(&writer.connection)?;
        writer.authorizer.install_rules(writer.connection.exclusively(), authorize)?;
        // That release did not check the names in the schema before a DROP or an ALTER.
        writer.authorizer.has_exact_names.set(true);
        connection::with_seeded_random(writer)
    };
    restrict().map_err(|error| Fault::from_sqlite(&error))
}

/// Applies the settings of release 0.1.0 to a connection.
fn configure(connection: &Connection) -> Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    // Plans must not depend on the values bound, nor on what this node has cached.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.set_limit(Limit::SQLITE_LIMIT_FUNCTION_ARG, FUNCTION_ARGUMENTS_MAX)?;
    connection.set_limit(Limit::SQLITE_LIMIT_VARIABLE_NUMBER, PARAMETERS_MAX)?;
    connection.pragma_update(None, "recursive_triggers", true)?;
    search::install(connection, VALUE_BYTES_MAX.unsigned_abs() as usize, true)
}

fn authorize(authorizer: &Authorizer, context: &AuthContext<'_>) -> Verdict {
    match context.action {
        _ if refuses(context) || authorizer::changes_temporary(context) => {
            Err(AuthorizerDenial::Added(REFUSAL))
        }
        // The connection was not replaced after such a call.
        AuthAction::Function { function_name } if authorizer::is_writing(function_name) => {
            Ok(Authorization::Allow)
        }
        // Today's rules look at the accessor only to keep triggers from changing shadow tables.
        _ => {
            authorizer.authorize(ConnectionMode::Write, &AuthContext { accessor: None, ..*context })
        }
    }
}

/// Whether release 0.1.0 refused an action that is allowed today.
fn refuses(context: &AuthContext<'_>) -> bool {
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
fn refuse_total_changes(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("total_changes", 0, flags, |_| -> Result<i64> {
        Err(Error::UserFunctionError(REFUSAL.into()))
    })
}

/// Classifies a statement of a script as release 0.1.0 did.
pub(super) fn classify(sql: &str) -> ScriptStatement {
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

/// Reads the statements of a script. Shell commands, NULs and carriage returns reach SQLite as they
/// are.
pub(super) struct ScriptReader<'r> {
    source: BufReader<Utf8<&'r mut dyn Read>>,
    splitter: Splitter,
    count: u64,
    /// Bytes charged to the memory budget for the last statement.
    charged: usize,
}

impl<'r> ScriptReader<'r> {
    pub(super) fn new(source: &'r mut dyn Read) -> Self {
        let source = BufReader::with_capacity(CHUNK_BYTES, Utf8::new(source));
        Self { source, splitter: Splitter::new(), count: 0, charged: 0 }
    }

    /// How many statements were read.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the next statement that is not blank.
    pub(super) fn read_statement(&mut self) -> io::Result<Option<String>> {
        memory::refund(std::mem::take(&mut self.charged));
        loop {
            let piece = self.read_piece()?;
            if piece.is_empty() {
                return Ok(None);
            }
            let text = String::from_utf8(piece).map_err(|_| invalid("the script is not UTF-8"))?;
            self.count += u64::from(!scan::is_blank(&text));
            if scan::first_word(&text).is_some() {
                return Ok(Some(text));
            }
        }
    }

    /// Reads up to the end of a statement, or of the script.
    fn read_piece(&mut self) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        loop {
            let rest = self.source.fill_buf()?;
            if rest.is_empty() {
                let is_unclosed = text.len() > UNCLOSED_BYTES_MAX && self.splitter.is_in_quotes();
                return if is_unclosed { Err(invalid(UNCLOSED_QUOTE)) } else { Ok(text) };
            }
            let end = self.splitter.find_end(rest);
            let length = end.map_or(rest.len(), |position| position + 1);
            memory::charge(length).map_err(|short| invalid(short.message()))?;
            self.charged += length;
            text.extend_from_slice(&rest[..length]);
            self.source.consume(length);
            if text.len() > STATEMENT_BYTES_MAX {
                return Err(invalid(TOO_LONG));
            }
            if end.is_some() {
                return Ok(text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_parameters_is_that_of_the_release() {
        let connection = Connection::open_in_memory().unwrap();
        configure(&connection).unwrap();
        let limit = connection.limit(Limit::SQLITE_LIMIT_VARIABLE_NUMBER).unwrap();
        assert_eq!(limit, 32_766, "SQL from an old log must fail as it did then");
    }
}
