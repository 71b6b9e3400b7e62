//! Writes a comparison as one transaction of SQL.
//!
//! The order is: drop what goes; create tables and change rows; create indexes, views and triggers;
//! rebuild full-text indexes. A table with another definition is dropped and filled anew.
//!
//! The second file already holds the effects of triggers and cascades, so neither may run. The
//! script switches foreign keys off, and it drops a table's triggers while it changes the rows.

use std::io::Write;

use super::comparison::{Change, Comparison, Difference};
use super::error::DiffError;
use super::rows;
use crate::db::copies::dump::Rows;
use crate::db::copies::dump::literal::{literal_of, quote_name};
use crate::db::schema::Element;

impl Comparison {
    /// Writes the SQL that turns the first file into the second. After an error, the output has
    /// no COMMIT.
    pub(in crate::db) fn write_exact(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        writeln!(out, "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;")?;
        for kind in ["trigger", "view", "index", "table"] {
            let elements = self.old.elements.iter().filter(|element| element.kind == kind);
            for element in elements.filter(|element| self.renews(element, Change::Removed)) {
                writeln!(out, "DROP {} {};", kind.to_uppercase(), quote_name(&element.name))?;
            }
        }
        for table in self.tables() {
            self.write_table(table, out).map_err(|error| error.at(&table.name))?;
        }
        for kind in ["index", "view", "trigger"] {
            let elements = self.new.elements.iter().filter(|element| element.kind == kind);
            for element in elements.filter(|element| self.renews(element, Change::Added)) {
                writeln!(out, "{};", element.sql)?;
            }
        }
        for index in self.resulting().filter(|element| self.is_outdated(element)) {
            writeln!(out, "INSERT INTO {0}({0}) VALUES('rebuild');", quote_name(&index.name))?;
        }
        for (pragma, number) in &self.pragmas {
            writeln!(out, "PRAGMA {pragma}={};", number.new)?;
        }
        Ok(writeln!(out, "COMMIT;")?)
    }

    /// Whether the script drops an old element (`Removed`) or creates a new one (`Added`).
    fn renews(&self, element: &Element, way: Change) -> bool {
        let is_replaced = |kind: &str, name: &str| {
            self.find(kind, name)
                .is_some_and(|one| [way, Change::Redefined].contains(&one.change()))
        };
        is_replaced(&element.kind, &element.name)
            || is_replaced("table", &element.owner)
            || is_replaced("view", &element.owner)
            || (element.kind == "trigger" && self.find("table", &element.owner).is_some())
    }

    /// The elements that exist after the script.
    fn resulting(&self) -> impl Iterator<Item = &Element> {
        let kept = self.old.elements.iter().filter(|one| !self.renews(one, Change::Removed));
        kept.chain(self.new.elements.iter().filter(|one| self.renews(one, Change::Added)))
    }

    fn write_table(&self, table: &Difference, out: &mut dyn Write) -> Result<(), DiffError> {
        let Some(new) = self.new.find("table", &table.name) else { return Ok(()) };
        let kept = self.old.find("table", &table.name).filter(|old| old.sql == new.sql);
        if kept.is_none() {
            writeln!(out, "{};", new.sql)?;
        }
        let has_rows = format!("SELECT EXISTS(SELECT 1 FROM {})", quote_name(&new.name));
        match new.rows() {
            Rows::Own => {
                if let (old, Some(new)) = self.read_pair(kept, Some(new))? {
                    rows::write(old.as_ref(), &new, out)?;
                }
            }
            Rows::Unreadable if kept.is_some() || self.new.number(&has_rows)? != 0 => {
                let why = "it is an index without content, so its rows cannot be written as SQL";
                return Err(DiffError::Unreadable(why.to_owned()));
            }
            Rows::Unknown => {
                return Err(DiffError::Unreadable("its module is not built in".to_owned()));
            }
            Rows::Unreadable | Rows::Rebuilt(_) | Rows::None => {}
        }
        if new.has_word("autoincrement") {
            let (name, counter) = (literal_of(new.name.as_str()), table.counter.new);
            let rows = format!("FROM sqlite_sequence WHERE name={name}");
            writeln!(out, "DELETE {rows};")?;
            let insert = format!("INSERT INTO sqlite_sequence SELECT {name},{counter}");
            if counter != 0 {
                writeln!(out, "{insert} WHERE NOT EXISTS(SELECT 1 {rows});")?;
            }
        }
        Ok(())
    }

    /// Whether this is a full-text index of content that the script may change.
    fn is_outdated(&self, index: &Element) -> bool {
        let Rows::Rebuilt(content) = index.rows() else { return false };
        let is_touched = |table: &str| self.find("table", table).is_some();
        let mut named = self.resulting().filter(|one| one.name.eq_ignore_ascii_case(&content));
        named.any(|source| match source.kind.as_str() {
            "table" => is_touched(&content) || is_touched(&index.name),
            "view" => !self.differences.is_empty(),
            _ => false,
        })
    }
}
