//! Dumps SQLite's internal tables `sqlite_sequence` (AUTOINCREMENT counters) and `sqlite_stat1`
//! (ANALYZE statistics).
//!
//! The database that loads the dump may contain other tables, so the script leaves their counters
//! and statistics unchanged.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use rusqlite::Connection;

use super::literal::{literal_of, push_value};
use super::plan::DumpPlan;
use super::{DumpWriter, Selection, table_error};

/// Name prefix of a table that is created and dropped only to make SQLite create `sqlite_sequence`.
const HELPER: &str = "quorlite_makes_sqlite_sequence";

/// A row as SQL literals. The first literal is a table name.
type Literals = Vec<Vec<u8>>;

impl DumpWriter<'_> {
    /// Writes SQL that restores the AUTOINCREMENT counters, which the preceding INSERTs change.
    pub(super) fn sequence(&mut self, plan: &DumpPlan) -> io::Result<()> {
        if !plan.has_sequence {
            return Ok(());
        }
        let rows = selected_rows(self.connection, "sqlite_sequence", "name, seq", &plan.selection)?;
        let mut names = BTreeSet::new();
        for table in plan.tables.iter().filter(|table| table.has_keyword("AUTOINCREMENT")) {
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

    pub(super) fn statistics(&mut self, plan: &DumpPlan) -> io::Result<()> {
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
            self.sink.send_if_full(self.check_aborted)?;
        }
        Ok(())
    }
}

/// Reads the rows that refer to the selected tables. They fit in memory, because there is about one
/// for each schema object.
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
        let (mut rows, mut selected) = (statement.query([])?, Vec::new());
        while let Some(row) = rows.next()? {
            let name = row.get_ref(0)?;
            if !name.as_str().map_or(selection.is_all(), |name| selection.has(name)) {
                continue;
            }
            let mut literals = vec![Vec::new(); count];
            for (column, literal) in literals.iter_mut().enumerate() {
                push_value(literal, row.get_ref(column)?);
            }
            selected.push(literals);
        }
        Ok(selected)
    };
    read().map_err(|error| table_error(table, &error))
}
