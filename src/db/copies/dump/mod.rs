//! Dumps the database as SQL that both `sqlite3` and Quorlite can load.
//!
//! A dedicated thread reads one snapshot row by row. It needs memory for a few chunks and the
//! largest row. Tables that cannot be dumped cause an error before the first byte.
//!
//! The output is in load order: tables and their rows; virtual tables; counters and statistics;
//! indexes, views and triggers. Row ids are written where a load would assign different ones.
//!
//! A virtual table is created and filled by INSERT if that gives it back, because such SQL needs no
//! right to write shadow tables. Otherwise its shadow tables are dumped as ordinary tables, and its
//! row is added to the schema table.
//!
//! A blob above 500 MB or a text above 1 GB is written, but exceeds SQLite's statement limit.
//!
//! The dump omits `sqlite_stat4` (many `sqlite3` builds lack it, and ANALYZE recreates it) and the
//! page size.
//!
//! Turns the SQL of the schema table into statements that a script reader takes as a whole.
//!
//! Writes SQLite's own tables `sqlite_sequence` and `sqlite_stat1`.
//!
//! The target of a load may have other tables, so their counters and statistics are left alone.

mod column;
pub mod literal;
mod module;
mod plan;
mod rows;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rusqlite::Connection;

use self::literal::{literal_of, push_value};
use self::plan::{Element, Plan, Virtual};
use self::rows::Form;
use super::compress;
use super::pipe::{Pipe, Sink, chunk_bytes};
use super::snapshot::Snapshot;
use crate::db::sql::lexer::{Kind, Token, Tokens};
use crate::db::sql::splitter::Splitter;
use crate::memory::{Job, Patience};

pub(in crate::db) use column::{Loosened, lossy};
pub(crate) use module::Shadows;
pub(in crate::db) use module::{Module, Rows};

/// The version of the dump's text. Raise it with every change of the text, because a scrub compares
/// digests of the text only between nodes with the same version.
pub(crate) const TEXT_VERSION: u64 = 3;

/// The start of the name of a table that exists only to make SQLite create `sqlite_sequence`.
const HELPER: &str = "quorlite_makes_sqlite_sequence";

/// Which tables a dump holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The whole database.
    All,
    /// Tables and views with exactly these names, and their indexes and triggers. Ignores unknown
    /// names.
    Tables(Vec<String>),
}

/// Dumps a snapshot. The stream fails if the snapshot is aborted or SQLite fails.
///
/// # Errors
/// `Unsupported` if the selection names a virtual table of an extension, or if a name is not UTF-8.
pub fn dump(snapshot: Snapshot, selection: Selection) -> io::Result<Pipe> {
    Pipe::start("dump", move |sink| {
        let may_go_on = || snapshot.check();
        let buffers = (4 * chunk_bytes()) as u64 + compress::memory_bytes();
        let mut job = Job::begin(buffers, Patience::USUAL).map_err(io::Error::other)?;
        let write = |connection: &Connection| {
            let plan = Plan::read(connection, &selection)?;
            let is_utf16 = plan.encoding != "UTF-8";
            Writer { connection, sink, is_utf16, may_go_on: &may_go_on }.write(&plan)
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
struct Writer<'a> {
    connection: &'a Connection,
    sink: &'a mut Sink,
    is_utf16: bool,
    may_go_on: &'a dyn Fn() -> io::Result<()>,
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

impl Writer<'_> {
    fn write(&mut self, plan: &Plan) -> io::Result<()> {
        // Newer shells allow writes to the schema table only in a text with these first two lines.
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
        for (pragma, number) in numbers.iter().filter(|it| it.1 != 0 && plan.selection.is_all()) {
            self.line(&format!("PRAGMA {pragma}={number};"))?;
        }
        self.line("COMMIT;")
    }

    fn tables(&mut self, tables: &[Element]) -> io::Result<()> {
        // A row may violate a CHECK. Finding out would slow down every dump.
        let has_checks = tables.iter().any(|table| table.says("CHECK"));
        if has_checks {
            self.line("PRAGMA ignore_check_constraints=ON;")?;
        }
        for table in tables {
            self.create(table)?;
            let form = Form::of_table(self.connection, table);
            self.rows(table, &form.map_err(|error| at(&table.name, &error))?)?;
        }
        if has_checks {
            self.line("PRAGMA ignore_check_constraints=OFF;")?;
        }
        Ok(())
    }

    fn virtual_table(&mut self, table: &Virtual) -> io::Result<()> {
        let Some(refill) = &table.refill else { return self.schema_row(&table.element) };
        self.create(&table.element)?;
        self.sink.write_all(&refill.settings)?;
        refill.form.as_ref().map_or(Ok(()), |form| self.rows(&table.element, form))
    }

    /// Declares a virtual table whose shadow tables exist already, in the form of the sqlite3 shell.
    /// The load then needs neither the table's module nor its tokenizer.
    fn schema_row(&mut self, element: &Element) -> io::Result<()> {
        let [name, sql] = [&element.name, &element.sql].map(|text| quote(text));
        let insert = format!(
            "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
             VALUES('table',{name},{name},0,{sql});"
        );
        self.sink.write_all(on_schema(&insert).as_bytes())
    }

    fn create(&mut self, element: &Element) -> io::Result<()> {
        self.line(&closed(&element.sql))
    }

    fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.sink, "{text}")
    }
}

/// Adds the table name to a SQLite error.
fn at(table: &str, error: &rusqlite::Error) -> io::Error {
    io::Error::other(format!("table {table}: {error}"))
}

/// Returns the SQL of an element with its semicolon. Only its comments may change.
fn closed(sql: &str) -> String {
    // SQLite ignores what follows the first statement of an element, so a load must not run it.
    let first = Splitter::pieces(sql).first().copied().unwrap_or(sql);
    let tokens: Vec<Token<'_>> = Tokens::of(first).collect();
    let mut text = String::new();
    for (place, token) in tokens.iter().enumerate() {
        if ends_a_statement_in_the_shell(&text, token, &tokens[place + 1..]) {
            text.push_str("/**/");
        }
        match token.text.strip_prefix("--").map(str::trim_end) {
            // A load refuses a comment that continues after a carriage return.
            Some(inner) if inner.contains('\r') => text.push_str(&token.text.replace('\r', " ")),
            _ => text.push_str(token.text),
        }
    }
    // An open comment would swallow the semicolon.
    let last = tokens.last().map_or("", |token| token.text);
    text.push_str(match last {
        ";" => "",
        _ if last.starts_with("--") && !last.ends_with('\n') => "\n;",
        _ if last.strip_prefix("/*").is_some_and(|inner| !inner.ends_with("*/")) => "*/;",
        _ => ";",
    });
    text
}

/// The shell takes a line with only `go` or `/` for a semicolon.
fn ends_a_statement_in_the_shell(before: &str, token: &Token<'_>, after: &[Token<'_>]) -> bool {
    (token.is_word("GO") || token.is_sign("/"))
        && before.trim_end_matches([' ', '\t']).ends_with('\n')
        && after
            .iter()
            .take_while(|next| next.kind == Kind::Blank)
            .any(|next| next.text.contains('\n'))
}

/// Encloses a statement that writes the schema table. RESET makes SQLite read the schema anew.
fn on_schema(statement: &str) -> String {
    format!("PRAGMA writable_schema=ON;\n{statement}\nPRAGMA writable_schema=RESET;\n")
}

/// A text as one literal, which is the only form that a load accepts for the schema table.
pub(in crate::db) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A row as literals. The first one names a table.
type Literals = Vec<Vec<u8>>;

impl Writer<'_> {
    /// Replaces the AUTOINCREMENT counters, which the INSERTs before it have changed.
    fn sequence(&mut self, plan: &Plan) -> io::Result<()> {
        if !plan.has_sequence {
            return Ok(());
        }
        let rows = selected_rows(self.connection, "sqlite_sequence", "name, seq", &plan.selection)?;
        let mut names = BTreeSet::new();
        for table in plan.tables.iter().filter(|table| table.says("AUTOINCREMENT")) {
            names.insert(literal_of(table.name.as_str()).into_bytes());
        }
        if names.is_empty() && (plan.selection.is_all() || !rows.is_empty()) {
            let mut helper = HELPER.to_owned();
            let tables = plan.tables.iter().chain(plan.virtuals.iter().map(|table| &table.element));
            while tables.clone().any(|table| table.name.eq_ignore_ascii_case(&helper)) {
                helper.push('_');
            }
            self.line(&format!("CREATE TABLE {helper}(id INTEGER PRIMARY KEY AUTOINCREMENT);"))?;
            self.line(&format!("DROP TABLE {helper};"))?;
        }
        names.extend(rows.iter().map(|row| row[0].clone()));
        for name in names {
            self.sink.write_all(b"DELETE FROM \"sqlite_sequence\" WHERE name IS ")?;
            self.sink.write_all(&name)?;
            self.line(";")?;
        }
        self.inserts("sqlite_sequence", &rows)
    }

    fn statistics(&mut self, plan: &Plan) -> io::Result<()> {
        if !plan.has_statistics {
            return Ok(());
        }
        self.line("ANALYZE \"sqlite_master\";")?;
        let rows =
            selected_rows(self.connection, "sqlite_stat1", "tbl, idx, stat", &plan.selection)?;
        self.inserts("sqlite_stat1", &rows)
    }

    fn inserts(&mut self, table: &str, rows: &[Literals]) -> io::Result<()> {
        for row in rows {
            let chunk = self.sink.chunk();
            chunk.extend(format!("INSERT INTO \"{table}\" VALUES(").bytes());
            chunk.extend(row.join(&b','));
            chunk.extend_from_slice(b");\n");
            self.sink.turn(self.may_go_on)?;
        }
        Ok(())
    }
}

/// Reads the rows about the selected tables. There is about one for each element of the schema.
fn selected_rows(
    connection: &Connection,
    table: &str,
    columns: &str,
    selection: &Selection,
) -> io::Result<Vec<Literals>> {
    let read = || {
        let sql = format!("SELECT {columns} FROM main.{table} ORDER BY rowid");
        let mut statement = connection.prepare(&sql)?;
        let count = statement.column_count();
        let (mut rows, mut found) = (statement.query([])?, Vec::new());
        while let Some(row) = rows.next()? {
            let name = row.get_ref(0)?;
            if !name.as_str().map_or(selection.is_all(), |name| selection.has(name)) {
                continue;
            }
            let mut literals = vec![Vec::new(); count];
            for (column, literal) in literals.iter_mut().enumerate() {
                push_value(literal, row.get_ref(column)?);
            }
            found.push(literals);
        }
        Ok(found)
    };
    read().map_err(|error| at(table, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_becomes_exactly_one_statement() {
        for (sql, expected) in [
            ("CREATE INDEX i ON t(a) WHERE a = '--'", "CREATE INDEX i ON t(a) WHERE a = '--';"),
            ("CREATE VIEW v AS SELECT 1 -- one", "CREATE VIEW v AS SELECT 1 -- one\n;"),
            ("CREATE VIEW v AS SELECT 1 /* one", "CREATE VIEW v AS SELECT 1 /* one*/;"),
            ("CREATE TABLE t(a); DROP TABLE log", "CREATE TABLE t(a);"),
            ("CREATE TABLE t(a,\n go\n)", "CREATE TABLE t(a,\n /**/go\n);"),
            ("CREATE TABLE t(a,\n go INT\n)", "CREATE TABLE t(a,\n go INT\n);"),
            ("CREATE TABLE t(a --x\ry\n, b --z\r\n)", "CREATE TABLE t(a --x y\n, b --z\r\n);"),
        ] {
            assert_eq!(closed(sql), expected);
        }
    }
}
