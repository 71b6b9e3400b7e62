//! Speeds up runs of INSERTs that differ only in their literals, such as those of an SQL dump.
//!
//! The literals of a single-row INSERT are replaced by parameters, so that all such INSERTs share
//! one compiled statement. For example, `INSERT INTO t VALUES(1, 'a')` runs as
//! `INSERT INTO t VALUES(?, ?)`. Where the result is certain to be the same, dozens of rows are
//! also *joined* into one multi-row INSERT. The text is parsed by `engine::sql::row`.

use rusqlite::config::DbConfig;

use super::authorizer::ConnectionMode;
use super::exec_error::ExecError;
use super::execute::{Executor, RowCounts};
use super::rows::RowBuffer;
use super::{compile, extensions, raw};
use crate::common::memory;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::row::{self, InsertTemplate, Literal, LiteralRules};
use crate::replication::command::{Parameters, Statement};

/// The maximum number of values in a joined INSERT. More would hardly be faster.
const JOINED_VALUES_MAX: usize = 160;

/// The minimum number of joined INSERTs that justifies the cost of the query in `may_join`.
const JOINS_MIN: usize = 4;

/// Rows are not joined if their table's definition has one of these words. `changes()` and virtual
/// tables can observe statement boundaries. ON CONFLICT may keep some rows of a failed statement. A
/// WITHOUT ROWID table is as slow as an index (see `may_join`).
const KEEP_ROWS_APART: [&str; 4] = ["changes", "virtual", "conflict", "without"];

/// The progress of [`Executor::rows_like`]. After an error, the statement that failed is the first
/// one without a count.
#[derive(Default)]
pub(in crate::engine) struct InsertedRows {
    /// The length in bytes of the statements that were parsed.
    pub(in crate::engine) bytes: usize,
    /// For each statement that has succeeded, how many rows it has added.
    pub(in crate::engine) counts: Vec<u64>,
    pub(in crate::engine) last_insert_id: Option<i64>,
}

impl Executor<'_> {
    /// Returns the statement with parameters in place of its literals, if it is a single-row INSERT
    /// that may be cached in that form.
    pub(super) fn as_row(&self, Statement { sql, parameters }: &Statement) -> Option<Statement> {
        let is_bare = matches!(parameters, Parameters::Positional(values) if values.is_empty());
        let may_keep = self.keep_compiled || self.may_write_shadows;
        let is_write = self.access == ConnectionMode::Write;
        if !(is_bare && may_keep && is_write && compile::is_short(sql)) {
            return None;
        }
        row::with_parameters(sql, literal_rules())
    }

    /// Runs the statements at the start of `text`, as long as they differ from the statement `done`
    /// only in their literals. An enclosing transaction must be rolled back after an error.
    pub(in crate::engine) fn rows_like(
        &self,
        done: &Statement,
        text: &[u8],
        inserted: &mut InsertedRows,
    ) -> Result<(), ExecError> {
        let Some(row) = self.as_row(done).filter(|row| compile::is_cacheable(&row.sql)) else {
            return Ok(());
        };
        let (shape, mut values) = (InsertTemplate::new(&row.sql), Vec::new());
        let bytes = shape.read_rows(text, literal_rules(), &mut values);
        if bytes == 0 {
            return Ok(());
        }
        self.prepare_to_compile()?;
        let is_plain = self.connection.with_compiled(&row.sql, |_| {
            let is_plain = self.authorizer.take_event().is_none();
            (is_plain, is_plain)
        });
        if !is_plain.map_err(|error| self.exec_error(&error))? {
            return Ok(());
        }
        inserted.bytes = bytes;
        let (mut rest, width) = (&values[..], shape.columns);
        let joined = memory::scaled(JOINED_VALUES_MAX) / width;
        if joined > 1 && rest.len() > JOINS_MIN * joined * width && self.may_join(shape) {
            let sql = shape.with_rows(joined);
            // The last row runs alone, because `changes()` may follow.
            while let Some((rows, after @ [_, ..])) = rest.split_at_checked(joined * width) {
                if let Err(stop) = self.insert(&sql, rows, rows.len(), &mut InsertedRows::default())
                {
                    if matches!(stop, ExecError::Failed(_)) {
                        // The script fails in any case. Rerun the rows singly to find the one that
                        // fails.
                        self.insert(&row.sql, rows, width, inserted)?;
                    }
                    return Err(stop);
                }
                rest = after;
                inserted.counts.resize(inserted.counts.len() + joined, 1);
            }
        }
        self.insert(&row.sql, rest, width, inserted)
    }

    /// Runs an INSERT with this many `parameters` until all `values` are used.
    fn insert(
        &self,
        sql: &str,
        values: &[Literal<'_>],
        parameters: usize,
        inserted: &mut InsertedRows,
    ) -> Result<(), ExecError> {
        let ran = self.connection.with_compiled(sql, |compiled| {
            let mut sink = RowBuffer::default();
            let ran = values.chunks(parameters).try_for_each(|values| {
                let ran = raw::with_lent_values(compiled, values, |compiled| {
                    self.execute_bound(compiled, (sql, StatementClass::Insert), &mut sink)
                });
                ran.map_err(|error| self.exec_error(&error))??;
                let RowCounts { last_insert_id, rows_affected } = self.counts.get();
                inserted.counts.push(rows_affected);
                if rows_affected > 0 {
                    inserted.last_insert_id = Some(last_insert_id);
                }
                Ok(())
            });
            (ran, true)
        });
        ran.map_err(|error| self.exec_error(&error))?
    }

    /// Whether one INSERT of many rows does the same as an INSERT for each, and is faster.
    ///
    /// Triggers, foreign keys and change data capture can observe statement boundaries. For many
    /// rows, SQLite also checks the keys that refer to the table. An index would copy a random page
    /// to the statement's journal for each row.
    fn may_join(&self, shape: InsertTemplate<'_>) -> bool {
        let is_usual = self.recorder.is_none()
            // A session may continue after an error, and must then keep the rows before it.
            && self.is_enclosed
            && self.connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY) == Ok(false)
            // A temporary table may shadow the table, and a temporary trigger may fire on it.
            && !self.authorizer.session_state.get();
        if !is_usual {
            return false;
        }
        let Some(table) = shape.plain_table() else { return false };
        // A trigger or an index adds a second schema row, which makes `query_one` fail.
        let sql = "SELECT lower(sql) FROM main.sqlite_schema WHERE tbl_name=?1 COLLATE NOCASE";
        let query = self.connection.prepare_cached(sql);
        let only =
            query.and_then(|mut stmt| stmt.query_one([table], |row| row.get::<_, String>(0)));
        only.is_ok_and(|definition| !KEEP_ROWS_APART.iter().any(|word| definition.contains(word)))
    }
}

fn literal_rules() -> LiteralRules {
    LiteralRules { read_real: raw::read_real, knows_functions: !extensions::are_loaded() }
}

#[cfg(test)]
mod tests {
    use crate::engine::run::connection::WriterSettings;
    use crate::engine::run::instruction_limit::Interrupter;
    use crate::engine::run::outcome::StatementResult;
    use crate::engine::write::apply::Applier;
    use crate::replication::command::Stamp;

    #[test]
    fn rows_are_joined_only_if_that_is_unobservable() {
        for (schema, is_joined) in [
            ("TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b NOT NULL CHECK(b > 0))", true),
            ("TABLE t(a, b); CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END", false),
            ("TABLE t(a INTEGER PRIMARY KEY, b REFERENCES t)", true),
            ("TABLE t(a INTEGER PRIMARY KEY, b REFERENCES t); PRAGMA foreign_keys=ON", false),
            ("TABLE t(a, b, c DEFAULT (changes()))", false),
            ("TABLE t(a, b CHECK(changes() >= 0))", false),
            ("TABLE t(a UNIQUE, b)", false),
            ("TABLE t(a, b); CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END", false),
            ("TABLE t(a INTEGER PRIMARY KEY ON CONFLICT FAIL, b)", false),
            ("TABLE t(a, b NOT NULL ON CONFLICT ROLLBACK)", false),
            ("VIRTUAL TABLE t USING fts5(a, b)", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (path, settings) = (dir.path().join("db"), WriterSettings { foreign_keys: false });
            let mut applier = Applier::open(&path, settings, Interrupter::default()).unwrap();
            let mut script = format!("CREATE {schema};");
            script.extend((1..=1000).map(|a| format!("INSERT INTO t(a, b) VALUES({a}, 1);")));
            let mut pauses = 0;
            // The writer pauses before each statement.
            let outcome = super::super::meanwhile::with_pauses(&mut || pauses += 1, || {
                applier.apply_script(Stamp::default(), &mut script.as_bytes()).unwrap()
            });
            let written = StatementResult::Written { last_insert_id: 1000, rows_affected: 1 };
            assert_eq!((outcome.result, pauses < 1000), (written, is_joined), "{schema}");
        }
    }
}
