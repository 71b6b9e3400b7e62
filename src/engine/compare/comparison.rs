//! Finds the differences between two database files, and writes them as one SQL transaction that
//! turns the first file (`old`) into the second (`new`).
//!
//! An *element* is a table, index, view or trigger. The script runs in this order:
//!
//! 1. Drop the elements that were removed or redefined.
//! 2. Create tables and change rows. A redefined table is created again and refilled.
//! 3. Create indexes, views and triggers.
//! 4. Rebuild the full-text indexes whose content may have changed.
//!
//! The second file already contains the effects of triggers and foreign key cascades, so neither
//! may run again. The script therefore switches foreign keys off, and drops a table's triggers
//! while it changes the table's rows.
//!
//! A restore of single tables into a live database also starts from a `Comparison`, but `revert`
//! writes its script.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;

use super::DiffError;
use super::changed_rows::RowFilter;
use super::exact_text::fits_utf16;
use super::narrowing::find_filters;
use super::rows::{self, Counts};
use crate::engine::check::load;
use crate::engine::compare::schema::{FileSchema, RowPairs, SchemaObject, TableInfo};
use crate::engine::export::dump::literal::literal_of;
use crate::engine::run::connection::cache_kib;
use crate::engine::sql::schema_sql::quote_name;
use crate::engine::sql::virtual_module::RowStorage;

/// The header fields that applications set.
const PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// SQLite's default page cache size. A revert opens up to eight caches, so the size is scaled down
/// under a small memory budget.
const CACHE_KIB: u32 = 2_000;

/// Two open files and their differences.
pub(crate) struct Comparison {
    pub(crate) old: FileSchema,
    pub(crate) new: FileSchema,
    pub(crate) purpose: Purpose,
    pub(crate) restore: RestoreDecisions,
    /// The elements that differ, grouped by table. Each table precedes its indexes and triggers.
    pub(crate) differences: Vec<Difference>,
    /// The header fields that differ. Empty if only selected tables are compared.
    pub(crate) pragmas: Vec<(&'static str, Number)>,
    /// The number of rows that differ under the same key, which [`Purpose::Missing`] leaves
    /// unchanged.
    pub(crate) spared_rows: u64,
}

/// How a table restore treats particular tables and indexes. `revert` fills this in while it plans
/// the restore. All names are in lower case.
#[derive(Default)]
pub(crate) struct RestoreDecisions {
    pub(crate) row_pairs: BTreeMap<String, RowPairs>,
    /// The tables whose rows must keep the row ids that they have in the second file, because an
    /// index copied from that file refers to them.
    pub(crate) by_rowid: BTreeSet<String>,
    /// The indexes that are copied completely from the second file.
    pub(crate) copied: BTreeSet<String>,
}

/// A sort key that places a table before its indexes and triggers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ListRank {
    Table,
    Dependent,
}

/// An element as defined in the first and in the second file; `None` where it does not exist.
type ObjectPair<'s> = [Option<&'s SchemaObject>; 2];

/// The columns and key of a table in the first and in the second file.
type TablePair<'s> = (Option<TableInfo<'s>>, Option<TableInfo<'s>>);

/// What the SQL of a comparison is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The SQL runs on a database that is identical to the first file.
    Exact,
    /// The SQL runs on a live database, of which the first file is a copy. It checks foreign keys
    /// and never lowers an AUTOINCREMENT counter. The selected tables must exist in the second
    /// file. A table that has gained columns keeps them.
    Restore,
    /// Like `Restore`, but the SQL only adds the rows whose keys are missing from the first file.
    Missing,
}

/// A table, index, view or trigger that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// `table`, `index`, `view` or `trigger`.
    pub(crate) kind: String,
    /// Its name.
    pub(crate) name: String,
    /// Its definition in the first file.
    pub(crate) old_sql: Option<String>,
    /// Its definition in the second file.
    pub(crate) new_sql: Option<String>,
    /// How its rows differ. `None` if the element has no rows that can be read.
    pub(crate) rows: Option<Counts>,
    /// Its AUTOINCREMENT counter in both files, or zeros if it has none.
    pub(crate) counter: Number,
}

/// How an element differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Only the second file has it.
    Added,
    /// Only the first file has it.
    Removed,
    /// Its definition differs.
    Redefined,
    /// Only its contents differ.
    Changed,
}

/// A number as it appears in each of the two files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Number {
    /// The value in the first file.
    pub(crate) old: i64,
    /// The value in the second file.
    pub(crate) new: i64,
}

impl Comparison {
    /// Opens two files, which must not change while the comparison exists. Only the header fields
    /// are compared here, so `differences` is still empty.
    pub(crate) fn open(
        files: [&Path; 2],
        tables: &[String],
        purpose: Purpose,
    ) -> Result<Self, DiffError> {
        let (mut old, mut new) = (open(files[0])?, open(files[1])?);
        let changed = Arc::new(find_filters(files, [&old, &new], tables)?);
        for side in [&mut old, &mut new] {
            side.changed = Arc::clone(&changed);
            // A restore also pairs unchanged rows, so it needs a usable key in every row.
            if purpose == Purpose::Exact {
                side.keyed = Arc::clone(&changed);
            }
        }
        let searched = if purpose == Purpose::Exact { &[&old, &new][..] } else { &[&new] };
        check_tables(tables, searched)?;
        let mut pragmas = Vec::new();
        if tables.is_empty() {
            for pragma in PRAGMAS {
                let sql = format!("PRAGMA {pragma}");
                let (old, new) = (old.number(&sql)?, new.number(&sql)?);
                if old != new {
                    pragmas.push((pragma, Number { old, new }));
                }
            }
        }
        let (restore, differences) = (RestoreDecisions::default(), Vec::new());
        Ok(Self { old, new, purpose, restore, differences, pragmas, spared_rows: 0 })
    }

    /// Compares `tables` with their indexes and triggers, or the whole files if `tables` is empty.
    pub(crate) fn exact(files: [&Path; 2], tables: &[String]) -> Result<Self, DiffError> {
        let mut comparison = Self::open(files, tables, Purpose::Exact)?;
        comparison.differences = comparison.compare_elements(tables)?;
        Ok(comparison)
    }

    /// Whether nothing differs.
    pub(crate) fn is_empty(&self) -> bool {
        self.differences.is_empty() && self.pragmas.is_empty()
    }

    /// Returns the differences in `tables` and their indexes and triggers, or in all elements if
    /// `tables` is empty.
    pub(crate) fn compare_elements(&self, tables: &[String]) -> Result<Vec<Difference>, DiffError> {
        let is_selected = |object: &&SchemaObject| {
            tables.is_empty() || tables.iter().any(|name| name.eq_ignore_ascii_case(&object.owner))
        };
        let mut seen = BTreeSet::new();
        let both = self.new.objects.iter().chain(&self.old.objects).filter(is_selected);
        let mut elements: Vec<_> = both
            .filter(|object| seen.insert((&object.kind, object.name.to_ascii_lowercase())))
            .collect();
        elements.sort_by_cached_key(|object| {
            let rank = if object.kind == "table" { ListRank::Table } else { ListRank::Dependent };
            (&object.owner, rank, &object.name)
        });
        let counters = [self.old.counters()?, self.new.counters()?];
        let mut differences = Vec::new();
        for object in elements {
            let sides = self.sides(&object.kind, &object.name).map(|side| side.filter(is_selected));
            let name = object.name.to_ascii_lowercase();
            let counters = counters.each_ref().map(|side| side.get(name.as_bytes()).copied());
            let difference = self.compare(object, sides, counters.map(Option::unwrap_or_default));
            differences.extend(difference.map_err(|error| error.in_table(&object.name))?);
        }
        Ok(differences)
    }

    fn compare(
        &self,
        object: &SchemaObject,
        [old, new]: ObjectPair<'_>,
        counters: [i64; 2],
    ) -> Result<Option<Difference>, DiffError> {
        let mut counter = Number::default();
        if new.is_some_and(|new| new.has_word("autoincrement")) {
            [counter.old, counter.new] = counters;
        }
        if self.purpose != Purpose::Exact {
            counter.new = counter.new.max(counter.old);
        }
        let [old_sql, new_sql] = [old, new].map(|side| side.map(|side| side.sql.clone()));
        let rows = self.count([old, new])?;
        let differs = old_sql != new_sql
            || counter.old != counter.new
            || rows.as_ref().is_some_and(|rows| *rows != Counts::default())
            || (self.is_opaque(object) && self.shadows_differ(object)?);
        let (kind, name) = (object.kind.clone(), object.name.clone());
        Ok(differs.then_some(Difference { kind, name, old_sql, new_sql, rows, counter }))
    }

    pub(crate) fn count(&self, sides: ObjectPair<'_>) -> Result<Option<Counts>, DiffError> {
        if self.is_known_unchanged(sides) {
            return Ok(Some(Counts::default()));
        }
        match self.read_pair(sides)? {
            (None, None) => Ok(None),
            (old, new) => rows::count(old.as_ref(), new.as_ref()).map(Some),
        }
    }

    /// Whether the changed pages show that a table has the same rows in both files, so that not
    /// even its columns need to be read.
    fn is_known_unchanged(&self, sides: ObjectPair<'_>) -> bool {
        let [Some(old), Some(new)] = sides else { return false };
        old.sql == new.sql
            && new.storage() == RowStorage::Internal
            && !self.restore.row_pairs.contains_key(&new.owner)
            && Arc::ptr_eq(&self.old.changed, &self.new.changed)
            && self.new.changed.get(&new.name).is_some_and(RowFilter::is_empty)
    }

    /// Whether the shadow tables of `index` differ. A contentless full-text index can be compared
    /// only through them.
    pub(crate) fn shadows_differ(&self, index: &SchemaObject) -> Result<bool, DiffError> {
        for shadow in index.shadows() {
            if self.count([Some(&shadow); 2])? != Some(Counts::default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this index can be compared and copied only through its shadow tables.
    pub(crate) fn is_opaque(&self, index: &SchemaObject) -> bool {
        match index.storage() {
            RowStorage::Contentless => true,
            RowStorage::External(_) => self.restore.copied.contains(&index.owner),
            RowStorage::Internal | RowStorage::None | RowStorage::Unknown => false,
        }
    }

    /// Reads the columns and key of a table in both files, and applies the restore's decisions on
    /// how to pair its rows. A side is `None` if the table is missing or does not store its own
    /// rows.
    fn read_pair(&self, [old, new]: ObjectPair<'_>) -> Result<TablePair<'_>, DiffError> {
        let read = |schema, side: Option<&SchemaObject>, is_second| -> Result<_, DiffError> {
            let Some(side) = side.filter(|side| side.storage() == RowStorage::Internal) else {
                return Ok(None);
            };
            let mut table = TableInfo::read(schema, side)?;
            table.row_pairs =
                self.restore.row_pairs.get(&side.owner).map(|pairs| (pairs, is_second));
            if table.rowid.is_some() && self.restore.by_rowid.contains(&side.owner) {
                table.key.clear();
            }
            Ok(Some(table))
        };
        Ok((read(&self.old, old, false)?, read(&self.new, new, true)?))
    }

    /// Like [`Self::read_pair`], for the table with this name.
    pub(crate) fn pair(&self, name: &str) -> Result<TablePair<'_>, DiffError> {
        self.read_pair(self.sides("table", name))
    }

    /// Looks up an element in both files.
    pub(crate) fn sides(&self, kind: &str, name: &str) -> ObjectPair<'_> {
        [self.old.find(kind, name), self.new.find(kind, name)]
    }

    /// The tables that differ.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(|difference| difference.kind == "table")
    }

    pub(crate) fn find(&self, kind: &str, name: &str) -> Option<&Difference> {
        let is_match =
            |diff: &&Difference| diff.kind == kind && diff.name.eq_ignore_ascii_case(name);
        self.differences.iter().find(is_match)
    }

    /// Whether this element is added, removed or redefined.
    pub(crate) fn replaces(&self, kind: &str, name: &str) -> bool {
        self.find(kind, name).is_some_and(|diff| diff.change() != Change::Changed)
    }

    /// Writes the SQL that turns the first file into the second. After an error, the output has
    /// no COMMIT.
    pub(crate) fn write_sql(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        writeln!(out, "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;")?;
        for kind in ["trigger", "view", "index", "table"] {
            let elements = self.old.objects.iter().filter(|object| object.kind == kind);
            for object in elements.filter(|object| self.recreates(object, Change::Removed)) {
                writeln!(out, "DROP {} {};", kind.to_uppercase(), quote_name(&object.name))?;
            }
        }
        for table in self.tables() {
            self.write_table(table, out).map_err(|error| error.in_table(&table.name))?;
        }
        for kind in ["index", "view", "trigger"] {
            let elements = self.new.objects.iter().filter(|object| object.kind == kind);
            for object in elements.filter(|object| self.recreates(object, Change::Added)) {
                writeln!(out, "{};", object.sql)?;
            }
        }
        for index in self.resulting().filter(|object| self.is_outdated(object)) {
            writeln!(out, "INSERT INTO {0}({0}) VALUES('rebuild');", quote_name(&index.name))?;
        }
        for (pragma, number) in &self.pragmas {
            writeln!(out, "PRAGMA {pragma}={};", number.new)?;
        }
        Ok(writeln!(out, "COMMIT;")?)
    }

    /// Whether the script drops this element of the first file (`change` is `Removed`), or creates
    /// this element of the second file (`change` is `Added`).
    fn recreates(&self, object: &SchemaObject, change: Change) -> bool {
        let is_replaced = |kind: &str, name: &str| {
            self.find(kind, name)
                .is_some_and(|diff| [change, Change::Redefined].contains(&diff.change()))
        };
        is_replaced(&object.kind, &object.name)
            || is_replaced("table", &object.owner)
            || is_replaced("view", &object.owner)
            || (object.kind == "trigger" && self.find("table", &object.owner).is_some())
    }

    /// The elements that exist after the script.
    fn resulting(&self) -> impl Iterator<Item = &SchemaObject> {
        let kept =
            self.old.objects.iter().filter(|object| !self.recreates(object, Change::Removed));
        kept.chain(self.new.objects.iter().filter(|object| self.recreates(object, Change::Added)))
    }

    fn write_table(&self, table: &Difference, out: &mut dyn Write) -> Result<(), DiffError> {
        let Some(new) = self.new.find("table", &table.name) else { return Ok(()) };
        let kept = self.old.find("table", &table.name).filter(|old| old.sql == new.sql);
        if kept.is_none() {
            writeln!(out, "{};", new.sql)?;
        }
        let has_rows = format!("SELECT EXISTS(SELECT 1 FROM {})", quote_name(&new.name));
        match new.storage() {
            RowStorage::Internal => {
                if let (old, Some(new)) = self.read_pair([kept, Some(new)])? {
                    self.check_encoding(&new)?;
                    rows::write(old.as_ref(), &new, out)?;
                }
            }
            RowStorage::Contentless if kept.is_some() || self.new.number(&has_rows)? != 0 => {
                let reason = "it is an index without content, so its rows cannot be written as SQL";
                return Err(DiffError::Unreadable(reason.to_owned()));
            }
            RowStorage::Unknown => {
                return Err(DiffError::Unreadable("its module is not built in".to_owned()));
            }
            RowStorage::Contentless | RowStorage::External(_) | RowStorage::None => {}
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

    /// Fails if a table of the second file has text that the first file cannot hold.
    pub(crate) fn check_encoding(&self, table: &TableInfo<'_>) -> Result<(), DiffError> {
        if !self.old.text.is_utf16() || table.text.is_utf16() {
            return Ok(());
        }
        let sql = format!("SELECT {} FROM {} NOT INDEXED", table.columns.join(","), table.name);
        let mut select = table.connection.prepare(&sql)?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            if !table.text.values(row).into_iter().all(fits_utf16) {
                let reason = "it has text that is not UTF-8, which a UTF-16 database cannot hold";
                return Err(DiffError::Unreadable(reason.to_owned()));
            }
        }
        Ok(())
    }

    /// Whether `index` is an external-content full-text index that must be rebuilt, because the
    /// script may change its content.
    fn is_outdated(&self, index: &SchemaObject) -> bool {
        let RowStorage::External(content) = index.storage() else { return false };
        let is_touched = |table: &str| self.find("table", table).is_some();
        let mut sources =
            self.resulting().filter(|object| object.name.eq_ignore_ascii_case(&content));
        sources.any(|source| match source.kind.as_str() {
            "table" => is_touched(&content) || is_touched(&index.name),
            "view" => !self.differences.is_empty(),
            _ => false,
        })
    }
}

/// The most tables that an error lists.
const CHOICES_MAX: usize = 20;

/// Fails if one of the `selected` tables is in none of the files.
fn check_tables(selected: &[String], files: &[&FileSchema]) -> Result<(), DiffError> {
    let is_missing = |name: &&String| files.iter().all(|file| file.find("table", name).is_none());
    let Some(name) = selected.iter().find(is_missing) else { return Ok(()) };
    let tables =
        files.iter().flat_map(|file| &file.objects).filter(|object| object.kind == "table");
    let mut names = Vec::from_iter(BTreeSet::from_iter(tables.map(|table| table.name.as_str())));
    // Similar names come first, because the list may be cut.
    names.sort_by_cached_key(|other| strsim::levenshtein(name, other));
    let choices = match names.len() {
        0 => "there are no tables at all".to_owned(),
        1..=CHOICES_MAX => format!("the tables are: {}", names.join(", ")),
        _ => format!("the most similar tables are: {}", names[..CHOICES_MAX].join(", ")),
    };
    Err(DiffError::NoTable { name: name.clone(), choices })
}

const NOT_UTF8: &str = "the schema has text that is not UTF-8, so its tables cannot be compared: \
                        restore a whole file, or correct what quorlite schema shows with U+FFFD";

/// Opens a file and reads its schema. The file must not change while it is open.
pub(crate) fn open(path: &Path) -> Result<FileSchema, DiffError> {
    let opened = load::open_untrusted(path);
    let connection = opened.map_err(|error| DiffError::Unreadable(error.to_string()))?;
    limit_cache(&connection, "main")?;
    match FileSchema::read(connection) {
        Err(rusqlite::Error::Utf8Error(..)) => Err(DiffError::Unreadable(NOT_UTF8.to_owned())),
        read => Ok(read?),
    }
}

/// Attaches a file to a connection as the schema `name`. The file must not change while it is
/// attached.
pub(crate) fn attach(to: &Connection, path: &Path, name: &str) -> rusqlite::Result<()> {
    to.execute("ATTACH ?1 AS ?2", [&load::immutable_uri(path), name])?;
    limit_cache(to, name)
}

pub(crate) fn limit_cache(connection: &Connection, schema: &str) -> rusqlite::Result<()> {
    connection.execute_batch(&format!("PRAGMA {schema}.cache_size=-{}", cache_kib(CACHE_KIB)))
}

impl Change {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Redefined => "redefined",
            Self::Changed => "changed",
        }
    }
}

impl Difference {
    /// Classifies the difference by the element's definitions in the two files.
    pub(crate) fn change(&self) -> Change {
        match (&self.old_sql, &self.new_sql) {
            (None, _) => Change::Added,
            (_, None) => Change::Removed,
            (old, new) if old == new => Change::Changed,
            _ => Change::Redefined,
        }
    }
}
