//! Restores the write connection after a request, so that the next request finds no trace of it.
//!
//! Most requests leave nothing behind. After a schema change that may affect a view, a virtual
//! table or the query planner's statistics, the schema is loaded again. After a temporary object or
//! a setting that cannot be undone, the connection is replaced.

use super::destination::WriteDestination;
use super::runner::StatementRunner;
use crate::engine::keys;
use crate::engine::run::connection::{WriteConnection, WriterSettings};
use crate::engine::run::fault::Fault;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::schema::SchemaSize;

/// Undoes what requests leave on the write connection, and refuses a schema that grows too large.
pub(super) struct ConnectionCleanup {
    destination: WriteDestination,
    interrupter: Interrupter,
    /// The version of the schema after the last request that may have changed it.
    schema_version: Option<i32>,
    /// The size of the schema at that time, if it is limited.
    schema_size: Option<SchemaSize>,
}

impl ConnectionCleanup {
    /// `writer` is the connection that is open at `destination`.
    pub(super) fn new(
        destination: WriteDestination,
        interrupter: Interrupter,
        writer: &WriteConnection,
    ) -> Result<Self, Fault> {
        // Only the leader's draft may refuse a schema for its size, because other SQL has already
        // been accepted.
        let is_limited = matches!(destination, WriteDestination::Draft(..));
        let schema_size = is_limited.then(|| measure_schema(writer)).transpose()?;
        Ok(Self { destination, interrupter, schema_version: None, schema_size })
    }

    /// Notes that a statement has failed. A failed ALTER or CREATE INDEX may have changed the
    /// planner's row counts without changing the schema's version.
    pub(super) fn note_failure(&mut self) {
        self.schema_version = None;
    }

    /// Cleans up, and fails if the schema has grown beyond `schema_bytes_max`. Returns whether the
    /// connection was replaced by a new one with `settings`.
    pub(super) fn run(
        &mut self,
        runner: &mut StatementRunner,
        settings: WriterSettings,
        schema_bytes_max: u64,
    ) -> Result<bool, Fault> {
        let (writer, error) = (runner.writer(), |error| Fault::from_sqlite(&error));
        writer.meter.start(0);
        keys::statements::end_dump(&writer.connection, &writer.authorizer).map_err(error)?;
        runner.end_pragmas().map_err(error)?;
        if writer.authorizer.analyzed.take() {
            runner.raise_schema_version().map_err(error)?;
        }
        let has_new_schema = writer.authorizer.schema_changed.get();
        let is_replaced = writer.authorizer.session_state.get();
        if is_replaced {
            let new = self.destination.reopen(writer, settings, self.interrupter.clone())?;
            runner.replace(new)?;
        } else if writer.authorizer.schema_changed.take() {
            self.load_new_schema(writer).map_err(error)?;
        }
        if has_new_schema && let Some(before) = self.schema_size {
            let size = measure_schema(runner.writer())?;
            size.admit(before, schema_bytes_max)?;
            self.schema_size = Some(size);
        }
        Ok(is_replaced)
    }

    /// Reloads a changed schema, because the connection that changed a schema would otherwise plan
    /// queries differently from a connection that loads it. Most statements leave no such
    /// difference, and a reload after each would dominate the time of a migration.
    fn load_new_schema(&mut self, writer: &WriteConnection) -> rusqlite::Result<()> {
        let WriteConnection { connection, authorizer, .. } = writer;
        authorizer.refresh_schema(connection)?;
        let before = std::mem::replace(&mut self.schema_version, authorizer.schema_version());
        if before.is_some_and(|before| !authorizer.needs_reload_since(before)) {
            return Ok(());
        }
        authorizer.forget_schema(connection)?;
        // Load it now, so that the work does not count against the limits of the next request.
        authorizer
            .as_trusted(|| connection.execute_batch("SELECT 1 FROM main.sqlite_schema LIMIT 0"))
    }
}

fn measure_schema(writer: &WriteConnection) -> Result<SchemaSize, Fault> {
    let measured = writer.authorizer.as_trusted(|| SchemaSize::measure(&writer.connection));
    measured.map_err(|error| Fault::from_sqlite(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::write::apply::{Applier, Task};
    use crate::engine::write::runner::has_failed;
    use crate::replication::command::{Batch, Stamp, Statement};
    use crate::replication::raft::EntryId;

    /// Runs a request, and returns the thousands of instructions that it and its cleanup took.
    fn cost(applier: &mut Applier, sql: &str) -> u64 {
        let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
        let task = Task { id: EntryId::default(), stamp: Stamp::default(), batch: &batch };
        let before = applier.writer().meter.periods();
        assert!(!has_failed(&applier.apply(&[task]).unwrap()[0].outcomes[0]), "{sql}");
        applier.writer().meter.periods() - before
    }

    #[test]
    fn a_view_follows_a_new_table_that_hides_a_built_in_one() {
        let (settings, interrupter) = (WriterSettings::default(), Interrupter::default());
        let mut applier = Applier::at(WriteDestination::Memory, settings, interrupter).unwrap();
        for sql in [
            "CREATE TABLE copy(name)",
            "CREATE VIEW v AS SELECT * FROM pragma_collation_list",
            "INSERT INTO copy SELECT name FROM v LIMIT 0",
            "CREATE TABLE pragma_collation_list(name, seq)",
            "INSERT INTO pragma_collation_list VALUES('the name', 'seven')",
            "INSERT INTO copy SELECT name FROM v",
        ] {
            cost(&mut applier, sql);
        }
        let name = applier.as_trusted(|connection| {
            connection.query_row("SELECT name FROM copy", [], |row| row.get::<_, String>(0))
        });
        assert_eq!(name.unwrap(), "the name");
    }

    #[test]
    fn a_create_reads_no_more_of_a_large_schema_than_sqlite_does() {
        let (settings, interrupter) = (WriterSettings::default(), Interrupter::default());
        let mut applier = Applier::at(WriteDestination::Memory, settings, interrupter).unwrap();
        let tables: String = (0..1000).map(|n| format!("CREATE TABLE t{n}(a);")).collect();
        cost(&mut applier, &format!("{tables} CREATE VIRTUAL TABLE docs USING fts5(a); ANALYZE"));
        let table = cost(&mut applier, "CREATE TABLE new(a)");
        let index = cost(&mut applier, "CREATE INDEX new_a ON new(a)");
        let before = applier.writer().meter.periods();
        let sql = "CREATE TABLE direct(a); CREATE INDEX direct_a ON direct(a)";
        applier.as_trusted(|connection| connection.execute_batch(sql)).unwrap();
        let direct = applier.writer().meter.periods() - before;
        assert!(table + index <= direct + 1, "{table} + {index}, and SQLite needs {direct}");
    }
}
