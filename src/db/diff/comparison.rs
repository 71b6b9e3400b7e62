//! Finds the differences between two files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::error::DiffError;
use super::rows::{self, Counts};
use crate::db::check::load;
use crate::db::copies::dump::Rows;
use crate::db::schema::{Element, Partners, Schema, Table};

/// The header fields that applications set.
const PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// Two open files and their differences.
pub struct Comparison {
    pub(in crate::db) old: Schema,
    pub(in crate::db) new: Schema,
    pub(in crate::db) purpose: Purpose,
    pub(in crate::db) pairing: Pairing,
    /// The elements that differ, sorted by their table and with the table first.
    pub differences: Vec<Difference>,
    /// The header fields that differ. It is empty if tables were selected.
    pub pragmas: Vec<(&'static str, Number)>,
    /// Rows that differ under the same key, and that [`Purpose::Missing`] leaves as they are.
    pub spared_rows: u64,
}

/// What a restore has decided of its tables. All names are in lower case.
#[derive(Default)]
pub(in crate::db) struct Pairing {
    pub(in crate::db) partners: BTreeMap<String, Partners>,
    /// The tables whose rows must get the file's row ids, because an index from the file has them.
    pub(in crate::db) by_rowid: BTreeSet<String>,
    /// The indexes that come whole from the file.
    pub(in crate::db) copied: BTreeSet<String>,
    /// The tables and indexes that triggers keep right during the restore.
    pub(in crate::db) followed: BTreeSet<String>,
    /// Why the restore must not run.
    pub(in crate::db) obstacle: Option<String>,
}

/// What the SQL of a comparison is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It runs on exactly the first file.
    Exact,
    /// It runs on a database in use, of which the first file is a copy. It checks foreign keys,
    /// and it lowers no AUTOINCREMENT counter. The second file must have the selected tables.
    /// A table that has gained columns keeps them.
    Restore,
    /// Like `Restore`, but it only adds the rows whose keys the first file lacks.
    Missing,
}

/// A table, index, view or trigger that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its definition in the first file.
    pub old_sql: Option<String>,
    /// Its definition in the second file.
    pub new_sql: Option<String>,
    /// `None` if it has no rows that can be read.
    pub rows: Option<Counts>,
    /// Its AUTOINCREMENT counter, or zeros.
    pub counter: Number,
}

/// How an element differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Only the second file has it.
    Added,
    /// Only the first file has it.
    Removed,
    /// Its definition differs.
    Redefined,
    /// Only its contents differ.
    Changed,
}

/// A number in both files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Number {
    /// In the first file.
    pub old: i64,
    /// In the second file.
    pub new: i64,
}

impl Comparison {
    /// Opens two files, which must not change while the comparison exists. It finds only the
    /// differences of the header so far.
    pub(in crate::db) fn open(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
    ) -> Result<Self, DiffError> {
        let (old, new) = (open(files[0])?, open(files[1])?);
        let exists = |name: &str| {
            new.find("table", name).is_some()
                || (purpose == Purpose::Exact && old.find("table", name).is_some())
        };
        if let Some(name) = tables.iter().find(|name| !exists(name)) {
            return Err(DiffError::NoTable(name.clone()));
        }
        let mut pragmas = Vec::new();
        for pragma in PRAGMAS.into_iter().filter(|_| tables.is_empty()) {
            let sql = format!("PRAGMA {pragma}");
            let (old, new) = (old.number(&sql)?, new.number(&sql)?);
            pragmas.extend((old != new).then_some((pragma, Number { old, new })));
        }
        let (pairing, differences) = (Pairing::default(), Vec::new());
        Ok(Self { old, new, purpose, pairing, differences, pragmas, spared_rows: 0 })
    }

    /// Compares `tables` with their indexes and triggers, or everything if none is named.
    pub(crate) fn exact(files: [&Path; 2], tables: &[String]) -> Result<Self, DiffError> {
        let mut all = Self::open(files, tables, Purpose::Exact)?;
        all.differences = all.compare_elements(tables)?;
        Ok(all)
    }

    /// Whether nothing differs.
    pub fn is_empty(&self) -> bool {
        self.differences.is_empty() && self.pragmas.is_empty()
    }

    pub(in crate::db) fn compare_elements(
        &self,
        tables: &[String],
    ) -> Result<Vec<Difference>, DiffError> {
        let is_selected = |element: &&Element| {
            tables.is_empty() || tables.iter().any(|name| name.eq_ignore_ascii_case(&element.owner))
        };
        let mut seen = BTreeSet::new();
        let both = self.new.elements.iter().chain(&self.old.elements).filter(is_selected);
        let mut elements: Vec<_> =
            both.filter(|one| seen.insert((&one.kind, one.name.to_ascii_lowercase()))).collect();
        elements.sort_by_key(|one| (&one.owner, one.kind != "table", &one.name));
        let mut differences = Vec::new();
        for element in elements {
            let sides = [&self.old, &self.new]
                .map(|schema| schema.find(&element.kind, &element.name).filter(is_selected));
            let found = self.compare(element, sides);
            differences.extend(found.map_err(|error| error.at(&element.name))?);
        }
        Ok(differences)
    }

    fn compare(
        &self,
        element: &Element,
        [old, new]: [Option<&Element>; 2],
    ) -> Result<Option<Difference>, DiffError> {
        let mut counter = Number::default();
        if new.is_some_and(|new| new.has_word("autoincrement")) {
            counter.old = self.old.counter(&element.name)?;
            counter.new = self.new.counter(&element.name)?;
        }
        if self.purpose != Purpose::Exact {
            counter.new = counter.new.max(counter.old);
        }
        let [old_sql, new_sql] = [old, new].map(|side| side.map(|side| side.sql.clone()));
        let rows = self.count(old, new)?;
        let differs = old_sql != new_sql
            || counter.old != counter.new
            || rows.as_ref().is_some_and(|rows| *rows != Counts::default())
            || (self.is_opaque(element) && self.shadows_differ(element)?);
        let (kind, name) = (element.kind.clone(), element.name.clone());
        Ok(differs.then_some(Difference { kind, name, old_sql, new_sql, rows, counter }))
    }

    pub(in crate::db) fn count(
        &self,
        old: Option<&Element>,
        new: Option<&Element>,
    ) -> Result<Option<Counts>, DiffError> {
        match self.read_pair(old, new)? {
            (None, None) => Ok(None),
            (old, new) => rows::count(old.as_ref(), new.as_ref()).map(Some),
        }
    }

    /// A full-text index without content can be compared only as it is stored.
    pub(in crate::db) fn shadows_differ(&self, index: &Element) -> Result<bool, DiffError> {
        for shadow in index.shadows() {
            if self.count(Some(&shadow), Some(&shadow))? != Some(Counts::default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this index can be compared and copied only as it is stored.
    pub(in crate::db) fn is_opaque(&self, index: &Element) -> bool {
        match index.rows() {
            Rows::Unreadable => true,
            Rows::Rebuilt(_) => self.pairing.copied.contains(&index.owner),
            Rows::Own | Rows::None | Rows::Unknown => false,
        }
    }

    /// Reads both sides of a table, set up to be paired.
    pub(in crate::db) fn read_pair(
        &self,
        old: Option<&Element>,
        new: Option<&Element>,
    ) -> Result<(Option<Table<'_>>, Option<Table<'_>>), DiffError> {
        let read = |schema, side: Option<&Element>, is_second| -> Result<_, DiffError> {
            let Some(side) = side.filter(|side| side.rows() == Rows::Own) else { return Ok(None) };
            let mut table = Table::read(schema, side)?;
            table.partners = self.pairing.partners.get(&side.owner).map(|all| (all, is_second));
            if table.rowid.is_some() && self.pairing.by_rowid.contains(&side.owner) {
                table.key.clear();
            }
            Ok(Some(table))
        };
        Ok((read(&self.old, old, false)?, read(&self.new, new, true)?))
    }

    /// Like [`Self::read_pair`], for the table with this name.
    pub(in crate::db) fn pair(
        &self,
        name: &str,
    ) -> Result<(Option<Table<'_>>, Option<Table<'_>>), DiffError> {
        self.read_pair(self.old.find("table", name), self.new.find("table", name))
    }

    /// The tables that differ.
    pub(in crate::db) fn tables(&self) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(|difference| difference.kind == "table")
    }

    /// Whether a difference is in `table`, or in one of its indexes or triggers.
    pub(in crate::db) fn owns(&self, table: &str, difference: &Difference) -> bool {
        let sides =
            [&self.old, &self.new].map(|side| side.find(&difference.kind, &difference.name));
        sides.into_iter().flatten().any(|element| element.owner == table)
    }

    pub(in crate::db) fn find(&self, kind: &str, name: &str) -> Option<&Difference> {
        let is_it = |one: &&Difference| one.kind == kind && one.name.eq_ignore_ascii_case(name);
        self.differences.iter().find(is_it)
    }

    /// Whether this element is added, removed or redefined.
    pub(in crate::db) fn replaces(&self, kind: &str, name: &str) -> bool {
        self.find(kind, name).is_some_and(|one| one.change() != Change::Changed)
    }

    /// How the rows of a table differ.
    pub(in crate::db) fn counts(&self, table: &str) -> Counts {
        self.find("table", table).and_then(|one| one.rows.clone()).unwrap_or_default()
    }
}

/// Opens a file that must not change meanwhile.
pub(in crate::db) fn open(path: &Path) -> Result<Schema, DiffError> {
    let opened = load::open_untrusted(path);
    Ok(Schema::read(opened.map_err(|error| DiffError::Unreadable(error.to_string()))?)?)
}

impl Difference {
    /// How it differs.
    pub fn change(&self) -> Change {
        match (&self.old_sql, &self.new_sql) {
            (None, _) => Change::Added,
            (_, None) => Change::Removed,
            (old, new) if old == new => Change::Changed,
            _ => Change::Redefined,
        }
    }
}
