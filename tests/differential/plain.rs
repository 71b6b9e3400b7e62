//! The reference implementation of the differential test: plain SQLite with its default settings,
//! and a new connection for each request. It adds the manual's rules for a request: the cluster's
//! foreign keys do not apply to DROP and ALTER, and an error in its own transaction ends the request.
//!
//! It shares only the types of statements and results with Quorlite.

use std::path::{Path, PathBuf};

use quorlite::engine::run::outcome::{Rows, StatementResult};
use quorlite::replication::command::{Parameters, Statement, Value};
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{self, ValueRef};
use rusqlite::{Connection, Error, OpenFlags, Result, params_from_iter};

use super::generator::Request;
use super::grammar::SEARCHES;

/// One result for each statement that has run.
pub(super) type Answer = Vec<StatementResult>;

const ROLLED_BACK: &str = "rolled back, because a later statement of its transaction has failed";
const NOT_RUN: &str = "not run, because an earlier statement has failed in a transaction";

/// The part of an error that reports a counter which the request has not set.
pub(super) const UNSET_COUNTER: &str = "() is unknown";

/// The part of an error that refuses to drop a table to which rows refer.
pub(super) const DROPS_PARENT: &str = "cannot drop table";

pub(super) struct Plain {
    path: PathBuf,
    /// The cluster's setting `fk`.
    pub(super) foreign_keys: bool,
    /// Whether `changes()` and `last_insert_rowid()` fail in a query.
    refuses_counters: bool,
}

impl Plain {
    pub(super) fn new(path: &Path, refuses_counters: bool) -> Self {
        Self { path: path.to_owned(), foreign_keys: false, refuses_counters }
    }

    /// Runs a request on a new connection. For a query, the caller passes read-only `flags`.
    pub(super) fn run(&self, request: &Request, flags: OpenFlags) -> Answer {
        let mut connection = Connection::open_with_flags(&self.path, flags).unwrap();
        connection.pragma_update(None, "synchronous", "OFF").unwrap();
        if self.refuses_counters && flags == OpenFlags::SQLITE_OPEN_READ_ONLY {
            refuse_counters(&connection);
        }
        if request.transaction {
            connection.execute_batch("BEGIN").unwrap();
        }
        let (mut answer, mut uncommitted) = (Vec::new(), Vec::new());
        let mut dropped = Vec::new();
        for statement in &request.statements {
            let begins = |words: &[&str]| words.iter().any(|word| statement.sql.starts_with(word));
            let is_on = self.foreign_keys && !begins(&["DROP", "ALTER"]);
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on).unwrap();
            let (was_open, total) = (!connection.is_autocommit(), connection.total_changes());
            dropped.retain(|_| was_open);
            let table = statement.sql.strip_prefix("DROP TABLE ").filter(|_| self.foreign_keys);
            let leaves_orphans = match table {
                Some(table) if !was_open => is_referred_to(&connection, table),
                _ => has_orphans(&connection, &dropped),
            };
            dropped.extend(table);
            let result =
                refusing_commit(&mut connection, leaves_orphans, |inner| run(inner, statement));
            answer.push(result.unwrap_or_else(failed));
            if request.transaction && has_failed(&answer) {
                return answer;
            }
            if has_failed(&answer) && was_open {
                for position in uncommitted {
                    answer[position] = StatementResult::Failed(ROLLED_BACK.to_owned());
                }
                answer
                    .resize(request.statements.len(), StatementResult::Failed(NOT_RUN.to_owned()));
                return answer;
            } else if connection.is_autocommit() {
                uncommitted.clear();
            } else if connection.total_changes() != total || begins(&["CREATE", "DROP", "ALTER"]) {
                uncommitted.push(answer.len() - 1);
            }
        }
        if request.transaction
            && let is_refused = has_orphans(&connection, &dropped)
            && let Err(error) =
                refusing_commit(&mut connection, is_refused, |inner| inner.execute_batch("COMMIT"))
        {
            *answer.last_mut().unwrap() = failed(error);
        }
        answer
    }
}

/// Whether rows refer to one of the `dropped` tables that has not been created again.
fn has_orphans(connection: &Connection, dropped: &[&str]) -> bool {
    let is_gone = |table: &str| !connection.table_exists(Some("main"), table).unwrap();
    dropped.iter().any(|table| is_gone(table) && is_referred_to(connection, table))
}

fn is_referred_to(connection: &Connection, parent: &str) -> bool {
    let sql =
        "SELECT format('SELECT 1 FROM main.\"%w\" WHERE \"%w\" NOTNULL', child.name, link.\"from\")
        FROM main.sqlite_schema child, pragma_foreign_key_list(child.name, 'main') link
        WHERE child.type = 'table' AND child.name != ?1 AND link.\"table\" = ?1";
    let mut links = connection.prepare(sql).unwrap();
    let mut queries = links.query_map([parent], |row| row.get::<_, String>(0)).unwrap();
    queries.any(|query| connection.prepare(&query.unwrap()).unwrap().exists([]).unwrap())
}

/// Runs `work`, and with `is_refused` makes any commit in it fail with [`DROPS_PARENT`].
fn refusing_commit<T>(
    connection: &mut Connection,
    is_refused: bool,
    work: impl FnOnce(&Connection) -> Result<T>,
) -> Result<T> {
    connection.commit_hook(Some(move || is_refused)).unwrap();
    work(connection).map_err(|error| match error {
        Error::SqliteFailure(code, _)
            if code.extended_code.get() == rusqlite::ffi::SQLITE_CONSTRAINT_COMMITHOOK =>
        {
            Error::SqliteFailure(code, Some(DROPS_PARENT.to_owned()))
        }
        error => error,
    })
}

fn refuse_counters(connection: &Connection) {
    for name in ["changes", "last_insert_rowid"] {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        let refuse = |_: &mut rusqlite::functions::Context<'_>| -> Result<i64> {
            Err(Error::UserFunctionError(UNSET_COUNTER.into()))
        };
        connection.create_scalar_function(name, 0, flags, refuse).unwrap();
    }
}

/// Whether the last statement has failed.
pub(super) fn has_failed(answer: &Answer) -> bool {
    matches!(answer.last(), Some(StatementResult::Failed(_)))
}

fn run(connection: &Connection, statement: &Statement) -> Result<StatementResult> {
    let Parameters::Positional(values) = &statement.parameters else { unreachable!() };
    let mut compiled = connection.prepare(&statement.sql)?;
    let columns: Vec<String> = compiled.column_names().map(str::to_owned).collect();
    let mut cursor = compiled.query(params_from_iter(values.iter().map(bound)))?;
    let mut rows = Rows { columns, ..Rows::default() };
    while let Some(row) = cursor.next()? {
        rows.values.extend((0..rows.columns.len()).map(|at| owned(row.get_ref_unwrap(at))));
    }
    if !rows.columns.is_empty() {
        return Ok(StatementResult::Rows(rows));
    }
    let (last_insert_id, rows_affected) = (connection.last_insert_rowid(), connection.changes());
    Ok(StatementResult::Written { last_insert_id, rows_affected })
}

fn failed(error: Error) -> StatementResult {
    StatementResult::Failed(match error {
        Error::SqliteFailure(_, Some(message)) | Error::SqlInputError { msg: message, .. } => {
            message
        }
        other => other.to_string(),
    })
}

fn bound(value: &Value) -> types::Value {
    match value.clone() {
        Value::Null => types::Value::Null,
        Value::Integer(integer) => integer.into(),
        Value::Real(real) => real.into(),
        Value::Text(text) => text.into(),
        Value::Blob(bytes) => bytes.into(),
    }
}

fn owned(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => Value::Integer(integer),
        ValueRef::Real(real) => Value::Real(real),
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

/// The kind of backup that is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupKind {
    File,
    /// An SQL dump, which does not preserve the page size, the encoding or the index samples in
    /// `sqlite_stat4`.
    Dump,
}

/// Returns everything that a user can see of a database, as sorted lines with one row each.
pub(super) fn contents(path: &Path, kind: BackupKind) -> Vec<String> {
    let connection = Connection::open(path).unwrap();
    let tables =
        "SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND name <> 'sqlite_schema'
                  AND (type = 'table' OR name = 'docs_content') ORDER BY name";
    let mut tables = connection.prepare(tables).unwrap();
    let tables = tables.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, bool>(1)?)));
    let mut queries: Vec<String> = SEARCHES.iter().map(|&sql| sql.to_owned()).collect();
    for (name, is_without_rowid) in tables.unwrap().map(Result::unwrap) {
        let row_id = if is_without_rowid || name.starts_with("sqlite_") { "" } else { "rowid," };
        if kind == BackupKind::File || name != "sqlite_stat4" {
            queries.push(format!("SELECT {row_id} * FROM {name}"));
        }
    }
    let mut pragmas = vec!["user_version"];
    if kind == BackupKind::File {
        pragmas.extend(["page_size", "auto_vacuum", "encoding", "integrity_check"]);
    }
    queries.extend(pragmas.iter().map(|pragma| format!("PRAGMA {pragma}")));
    queries.push("SELECT type, name, tbl_name, sql FROM sqlite_schema".to_owned());
    let mut lines = Vec::new();
    for sql in queries {
        match run(&connection, &Statement::plain(&sql)).unwrap_or_else(failed) {
            StatementResult::Rows(rows) => lines.extend(
                rows.values.chunks(rows.columns.len()).map(|row| format!("{sql}: {row:?}")),
            ),
            other => lines.push(format!("{sql}: {other:?}")),
        }
    }
    lines.sort();
    lines
}
