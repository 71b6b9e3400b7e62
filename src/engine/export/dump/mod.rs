//! Dumps the database as SQL text that both `sqlite3` and Quorlite can load.
//!
//! A dedicated thread reads one snapshot row by row. It needs memory for a few chunks and the
//! largest row. A table that cannot be dumped causes an error before the first byte is sent.
//!
//! The output is in load order: tables and their rows; virtual tables; counters and statistics;
//! indexes, views and triggers. Row ids are written where a load would assign different ones.
//!
//! A virtual table is dumped as CREATE and INSERT statements if those reproduce it, because such
//! SQL needs no permission to write shadow tables. Otherwise its shadow tables are dumped as
//! ordinary tables, and its row is inserted directly into `sqlite_schema`.
//!
//! A blob above 500 MB or a text above 1 GB is written, but exceeds SQLite's statement limit.
//!
//! The dump omits the page size and `sqlite_stat4`, which many `sqlite3` builds do not support and
//! ANALYZE recreates.
//!
//! It also omits the row ids of a table with 2,000 columns, and the stray last byte of UTF-16 text
//! of odd length. A name that is not UTF-8 is an error. Such bytes in a default become an
//! equivalent expression, and in comments, types and the messages of `RAISE` they become U+FFFD.

mod internal_tables;
pub mod literal;
mod plan;
mod rows;
mod table_copy;

use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rusqlite::Connection;

use self::plan::{DumpObject, DumpPlan, DumpVirtualTable};
use self::rows::InsertFormat;
use super::compress;
use super::pipe::{Pipe, PipeSink, chunk_bytes};
use super::snapshot::Snapshot;
use crate::common::memory::{MemoryJob, MemoryTimeout};
use crate::engine::sql::schema_sql::{quote, terminated, with_writable_schema};

pub(crate) use table_copy::TableCopy;

/// The version of the dump format. Increment it whenever the output changes, because the scrub (the
/// background corruption check) compares digests of the dump only between nodes with the same
/// version.
pub(crate) const TEXT_VERSION: u64 = 5;

/// Which tables a dump holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The whole database.
    All,
    /// Tables and views with exactly these names, and their indexes and triggers.
    Tables(Vec<String>),
}

/// A selected name is neither a table nor a view. The message shows any spaces around it.
#[derive(Debug, thiserror::Error)]
#[error("no such table: {}", visible(.0))]
pub(crate) struct UnknownTable(pub(crate) String);

fn visible(name: &str) -> String {
    if name.trim() == name { name.to_owned() } else { format!("{name:?}") }
}

/// Dumps a snapshot. The stream fails if the snapshot is aborted or SQLite fails.
///
/// # Errors
/// `InvalidInput` if the selection has an unknown name. `Unsupported` if it names a virtual table of
/// an extension, or if a name is not UTF-8.
pub fn dump(snapshot: Snapshot, selection: Selection) -> io::Result<Pipe> {
    Pipe::start("dump", move |sink| {
        let check_aborted = || snapshot.check();
        let buffers = (4 * chunk_bytes()) as u64 + compress::memory_bytes();
        let mut job =
            MemoryJob::begin(buffers, MemoryTimeout::DEFAULT).map_err(io::Error::other)?;
        let write = |connection: &Connection| {
            let plan = DumpPlan::read(connection, &selection)?;
            let is_utf16 = plan.encoding != "UTF-8";
            DumpWriter { connection, sink, is_utf16, check_aborted: &check_aborted }.write(&plan)
        };
        // rusqlite panics if SQLite has no memory for a value.
        let written = job.run(|| catch_unwind(AssertUnwindSafe(|| snapshot.read(write))));
        match (written, job.shortage()) {
            (Ok(Ok(())), _) => Ok(()),
            (_, Some(short)) => Err(io::Error::other(short)),
            (written, None) => written.unwrap_or_else(|panic| resume_unwind(panic)),
        }
    })
}

/// The state of a running dump.
struct DumpWriter<'a> {
    connection: &'a Connection,
    sink: &'a mut PipeSink,
    is_utf16: bool,
    check_aborted: &'a dyn Fn() -> io::Result<()>,
}

impl Selection {
    fn is_all(&self) -> bool {
        *self == Self::All
    }

    fn has(&self, table: &str) -> bool {
        match self {
            Self::All => true,
            Self::Tables(names) => names.iter().any(|name| name == table),
        }
    }

    fn add(&mut self, table: &str) {
        if let Self::Tables(names) = self {
            names.push(table.to_owned());
        }
    }
}

impl DumpWriter<'_> {
    fn write(&mut self, plan: &DumpPlan) -> io::Result<()> {
        // Newer sqlite3 shells allow writes to the schema table only in a script that begins with
        // these two lines.
        self.line("PRAGMA foreign_keys=OFF;")?;
        self.line("BEGIN TRANSACTION;")?;
        if self.is_utf16 {
            self.line(&format!("PRAGMA encoding='{}';", plan.encoding))?;
        }
        self.tables(&plan.tables)?;
        for table in &plan.virtuals {
            self.virtual_table(table)?;
        }
        self.sequence(plan)?;
        self.statistics(plan)?;
        for element in &plan.others {
            self.create(element)?;
        }
        let numbers =
            [("user_version", plan.user_version), ("application_id", plan.application_id)];
        for (pragma, number) in numbers.iter().filter(|pair| pair.1 != 0 && plan.selection.is_all())
        {
            self.line(&format!("PRAGMA {pragma}={number};"))?;
        }
        self.line("COMMIT;")
    }

    fn tables(&mut self, tables: &[DumpObject]) -> io::Result<()> {
        // An existing row may violate a CHECK. Testing for that would slow down every dump, so the
        // script always disables the constraints.
        let has_checks = tables.iter().any(|table| table.has_keyword("CHECK"));
        if has_checks {
            self.line("PRAGMA ignore_check_constraints=ON;")?;
        }
        for table in tables {
            self.create(table)?;
            let format = InsertFormat::for_table(self.connection, table);
            self.rows(table, &format.map_err(|error| table_error(&table.name, &error))?)?;
        }
        if has_checks {
            self.line("PRAGMA ignore_check_constraints=OFF;")?;
        }
        Ok(())
    }

    fn virtual_table(&mut self, table: &DumpVirtualTable) -> io::Result<()> {
        let Some(inserts) = &table.inserts else { return self.schema_row(&table.element) };
        self.create(&table.element)?;
        self.sink.write_all(&inserts.settings)?;
        inserts.format.as_ref().map_or(Ok(()), |format| self.rows(&table.element, format))
    }

    /// Declares a virtual table whose shadow tables already exist, by inserting its schema row as
    /// the sqlite3 shell does. The load then needs neither the table's module nor its tokenizer.
    fn schema_row(&mut self, element: &DumpObject) -> io::Result<()> {
        let [name, sql] = [&element.name, &element.sql].map(|text| quote(text));
        let insert = format!(
            "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
             VALUES('table',{name},{name},0,{sql});"
        );
        self.sink.write_all(with_writable_schema(&insert).as_bytes())
    }

    /// Writes the CREATE statement of an object.
    fn create(&mut self, element: &DumpObject) -> io::Result<()> {
        self.line(&terminated(&element.sql))
    }

    fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.sink, "{text}")
    }
}

/// Adds the table name to a SQLite error.
fn table_error(table: &str, error: &rusqlite::Error) -> io::Error {
    io::Error::other(format!("table {table}: {error}"))
}
