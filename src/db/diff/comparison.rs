//! Finds the differences between two files.

use std::collections::BTreeSet;
use std::path::Path;

use super::error::DiffError;
use super::restore::Plan;
use super::rows::{self, Counts};
use super::schema::{Element, Schema};

/// The header fields that applications set.
const PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// Two open files and their differences.
pub struct Comparison {
    pub(super) old: Schema,
    pub(super) new: Schema,
    pub(super) purpose: Purpose,
    pub(super) plan: Plan,
    /// The elements that differ, sorted by their table and with the table first.
    pub differences: Vec<Difference>,
    /// The header fields that differ. It is empty if tables were selected.
    pub pragmas: Vec<(&'static str, Number)>,
    /// Rows that differ under the same key, and that [`Purpose::Missing`] leaves as they are.
    pub spared_rows: u64,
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
    /// Compares `tables` with their indexes and triggers, or everything if none is named. The
    /// files must not change while the comparison exists.
    pub fn of(files: [&Path; 2], tables: &[String], purpose: Purpose) -> Result<Self, DiffError> {
        Self::trusting(files, tables, purpose, &[])
    }

    /// Like [`Self::of`]. In the `trusted` tables, a restore takes rows with equal keys for the
    /// same row.
    pub(crate) fn trusting(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
        trusted: &[String],
    ) -> Result<Self, DiffError> {
        let (old, new) = (Schema::open(files[0])?, Schema::open(files[1])?);
        let exists = |name: &str| {
            new.find("table", name).is_some()
                || (purpose == Purpose::Exact && old.find("table", name).is_some())
        };
        let not_live = trusted.iter().filter(|name| old.find("table", name).is_none());
        if let Some(name) = tables.iter().chain(not_live).find(|name| !exists(name)) {
            return Err(DiffError::NoTable(name.clone()));
        }
        let mut all = Self {
            old,
            new,
            purpose,
            plan: Plan::default(),
            differences: Vec::new(),
            pragmas: Vec::new(),
            spared_rows: 0,
        };
        if purpose == Purpose::Exact {
            all.differences = all.compare_elements(tables)?;
        } else {
            all.plan.tables = tables.iter().map(|name| name.to_ascii_lowercase()).collect();
            all.plan.trusted = trusted.iter().map(|name| name.to_ascii_lowercase()).collect();
            if tables.is_empty() {
                let both = all.old.elements.iter().chain(&all.new.elements);
                all.plan.tables = both.map(|element| element.owner.clone()).collect();
            }
            all.plan_restore()?;
        }
        for pragma in PRAGMAS.into_iter().filter(|_| tables.is_empty()) {
            let sql = format!("PRAGMA {pragma}");
            let (old, new) = (all.old.number(&sql)?, all.new.number(&sql)?);
            all.pragmas.extend((old != new).then_some((pragma, Number { old, new })));
        }
        Ok(all)
    }

    /// Whether nothing differs.
    pub fn is_empty(&self) -> bool {
        self.differences.is_empty() && self.pragmas.is_empty()
    }

    pub(super) fn compare_elements(&self, tables: &[String]) -> Result<Vec<Difference>, DiffError> {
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

    pub(super) fn count(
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
    fn shadows_differ(&self, index: &Element) -> Result<bool, DiffError> {
        for shadow in index.shadows() {
            if self.count(Some(&shadow), Some(&shadow))? != Some(Counts::default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The tables that differ.
    pub(super) fn tables(&self) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(|difference| difference.kind == "table")
    }

    /// Whether a difference is in `table`, or in one of its indexes or triggers.
    pub(super) fn owns(&self, table: &str, difference: &Difference) -> bool {
        let sides =
            [&self.old, &self.new].map(|side| side.find(&difference.kind, &difference.name));
        sides.into_iter().flatten().any(|element| element.owner == table)
    }

    pub(super) fn change_of(&self, kind: &str, name: &str) -> Option<Change> {
        let is_it = |one: &&Difference| one.kind == kind && one.name.eq_ignore_ascii_case(name);
        self.differences.iter().find(is_it).map(Difference::change)
    }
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
