//! Summarises the schema for the authorizer, and limits the schema's size, because every read
//! connection loads it into memory.
//!
//! The authorizer cannot run queries, so it gets the facts that it needs from a `SchemaSummary`.
//! The main one is the set of shadow tables, in which virtual tables keep their data and which a
//! direct write would corrupt. SQLite's defensive mode would prevent such writes, but it judges by
//! name alone. It would therefore also lock the user's table `docs_content` next to
//! `fts5(content='docs_content')`.
//!
//! A migration may create thousands of objects, so a summary follows a CREATE by reading only the
//! new rows. SQLite appends those rows and raises the version by one, and no other statement does
//! both. After any other change, the whole schema is read again.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use rusqlite::{Connection, Result};

use super::fault::Fault;
use super::raw;
use crate::common::memory;
use crate::common::memory::MemoryShortage;
use crate::common::util::error_code::MEMORY_LIMIT;
use crate::engine::keys;
use crate::engine::sql::lexer::Tokens;
use crate::engine::sql::scan;
use crate::engine::sql::virtual_module::{RowStorage, ShadowTables, VirtualModule};

const HAS_DEFERRED: &str = "SELECT EXISTS(SELECT 1 FROM main.sqlite_schema
                            WHERE rowid >= ?1 AND type='table' AND instr(upper(sql), 'DEFERRED'))";

const HAS_VIEW: &str =
    "SELECT EXISTS(SELECT 1 FROM main.sqlite_schema WHERE rowid >= ?1 AND type='view')";

/// The facts about one version of the schema.
#[derive(Clone, Default)]
pub(in crate::engine) struct SchemaSummary {
    /// The latest versions, between which no change needs a reload: SQLite has left the connection
    /// with the schema that a new one would load. `None` before the schema is read.
    versions: Option<RangeInclusive<i32>>,
    /// The id that the next row of `sqlite_schema` gets, if that is predictable.
    next_row: Option<i64>,
    /// How the names of each virtual table's shadow tables begin, in lower case.
    shadow_prefixes: Vec<String>,
    has_views: bool,
    has_statistics: bool,
    pub(super) has_virtual_tables: bool,
    pub(super) has_like_in_index: bool,
    /// Whether a foreign key may be checked only at the commit.
    pub(super) has_deferred_keys: bool,
    /// The names of the tables of idempotency keys.
    pub(super) key_tables: Vec<&'static str>,
    /// The names of the shadow tables, in lower case.
    shadows: BTreeSet<String>,
}

impl SchemaSummary {
    pub(in crate::engine) fn read(connection: &Connection) -> Result<Self> {
        // A virtual table has no root page.
        let sql = "SELECT name, coalesce(sql, '') FROM main.sqlite_schema WHERE type='table'
                   AND EXISTS(SELECT 1 FROM main.sqlite_schema WHERE type='table' AND rootpage=0)";
        let mut statement = connection.prepare(sql)?;
        let tables = statement.query_map([], |row| Ok((text(row, 0)?, text(row, 1)?)))?;
        let tables: Vec<(String, String)> = tables.collect::<Result<_>>()?;
        let built_in = ShadowTables::from_schema(tables.iter().map(|(name, sql)| (name, sql)));
        let virtual_tables = tables.iter().filter(|(_, sql)| scan::is_virtual_table(sql));
        let prefix = |(name, _): &(String, String)| name.to_ascii_lowercase() + "_";
        let extension_prefixes: Vec<String> = virtual_tables
            .clone()
            .filter(|(_, sql)| {
                VirtualModule::parse(sql).is_some_and(|vtab| vtab.storage() == RowStorage::Unknown)
            })
            .map(prefix)
            .collect();
        let mut shadows = BTreeSet::new();
        for (name, _) in &tables {
            let lower = name.to_ascii_lowercase();
            let may_be = extension_prefixes.iter().any(|prefix| lower.starts_with(prefix));
            if built_in.has(name) || (may_be && is_named_as_shadow(connection, name)?) {
                shadows.insert(lower);
            }
        }
        let version = version(connection)?;
        Self {
            versions: Some(version..=version),
            has_virtual_tables: !tables.is_empty(),
            shadow_prefixes: virtual_tables.map(prefix).collect(),
            shadows,
            ..Self::default()
        }
        .with_rows(connection, i64::MIN)
    }

    /// Returns the summary of the connection's schema, which now has this `version`.
    pub(super) fn updated(self, connection: &Connection, version: i32) -> Result<Self> {
        let versions = match &self.versions {
            Some(old) if old.end().checked_add(1) == Some(version) => Some(*old.start()..=version),
            _ => return Self::read(connection),
        };
        if let Some(first_row) = self.next_row
            && self.has_gained_independent(connection, first_row)?
        {
            return Self { versions, ..self }.with_rows(connection, first_row);
        }
        let read = Self::read(connection)?;
        Ok(if self.is_plain() && read.is_plain() { Self { versions, ..read } } else { read })
    }

    /// Whether SQLite remembers nothing that a DROP or an ALTER could outdate, which would be the
    /// columns of a view, the state of a virtual table, or the query planner's statistics.
    fn is_plain(&self) -> bool {
        !(self.has_views || self.has_virtual_tables || self.has_statistics)
    }

    /// Whether there are rows from `first_row` on, and none of them involves a virtual table, the
    /// query planner's statistics or an earlier view. Loading all rows would change no result.
    fn has_gained_independent(&self, connection: &Connection, first_row: i64) -> Result<bool> {
        let sql = "SELECT name, tbl_name, type = 'table' AND rootpage = 0, \
                   type IN ('table', 'view') FROM main.sqlite_schema WHERE rowid >= ?1";
        let mut statement = connection.prepare(sql)?;
        let (mut rows, mut has_rows) = (statement.query([first_row])?, false);
        while let Some(row) = rows.next()? {
            let (name, table) = (text(row, 0)?, text(row, 1)?.to_ascii_lowercase());
            if row.get::<_, bool>(2)?
                || self.shadow_prefixes.iter().any(|prefix| table.starts_with(prefix))
                || may_have_statistics(connection, &name, &table)?
                || (self.has_views && row.get(3)? && is_in_view(connection, &name, first_row)?)
            {
                return Ok(false);
            }
            has_rows = true;
        }
        Ok(has_rows)
    }

    /// Adds the facts that do not concern virtual tables, for the rows from `first_row` on.
    fn with_rows(mut self, connection: &Connection, first_row: i64) -> Result<Self> {
        self.has_like_in_index |= has_like_in_index(connection, first_row)?;
        self.has_deferred_keys |=
            connection.query_row(HAS_DEFERRED, [first_row], |row| row.get::<_, bool>(0))?;
        self.has_views |=
            connection.query_row(HAS_VIEW, [first_row], |row| row.get::<_, bool>(0))?;
        self.has_statistics = connection.table_exists(Some("main"), "sqlite_stat1")?;
        self.key_tables = keys::tables(connection)?;
        let last_row = "SELECT ifnull(max(rowid), 0) FROM main.sqlite_schema";
        self.next_row =
            connection.query_row(last_row, [], |row| row.get::<_, i64>(0))?.checked_add(1);
        Ok(self)
    }

    pub(super) fn version(&self) -> Option<i32> {
        self.versions.as_ref().map(|versions| *versions.end())
    }

    /// Whether the changes since this `version` may have left the connection with another schema
    /// than a new one would load.
    pub(super) fn needs_reload_since(&self, version: i32) -> bool {
        self.versions.as_ref().is_none_or(|versions| !versions.contains(&version))
    }

    pub(in crate::engine) fn has_shadow(&self, table: &str) -> bool {
        !self.shadows.is_empty() && self.shadows.contains(&table.to_ascii_lowercase())
    }
}

pub(in crate::engine) fn version(connection: &Connection) -> Result<i32> {
    connection.pragma_query_value(Some("main"), "schema_version", |row| row.get(0))
}

pub(in crate::engine) fn next_version(connection: &Connection) -> Result<i32> {
    Ok(version(connection)?.checked_add(1).unwrap_or(1))
}

pub(in crate::engine) fn is_empty(connection: &Connection) -> Result<bool> {
    connection.query_row(keys::IS_EMPTY, [], |row| row.get(0))
}

fn text(row: &rusqlite::Row<'_>, at: usize) -> Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(at)?.as_bytes()?).into_owned())
}

/// Whether a view before `first_row` may refer to `name`. SQLite remembers the columns of a view,
/// and that name may so far have meant a built-in virtual table, such as `json_each`.
fn is_in_view(connection: &Connection, name: &str, first_row: i64) -> Result<bool> {
    let sql = "SELECT 1 FROM main.sqlite_schema \
               WHERE rowid < ?2 AND type='view' AND instr(lower(sql), lower(?1))";
    connection.prepare(sql)?.exists((name, first_row))
}

/// Whether ANALYZE has stored a row about a new object or its table. ALTER TABLE leaves such rows
/// under the old name. A table of statistics that cannot be read counts as having one.
fn may_have_statistics(connection: &Connection, name: &str, table: &str) -> Result<bool> {
    let sql = "SELECT 1 FROM main.sqlite_stat1 \
               WHERE idx = ?1 COLLATE NOCASE OR tbl = ?2 COLLATE NOCASE";
    let find = || connection.prepare(sql)?.exists([name, table]);
    Ok(connection.table_exists(Some("main"), "sqlite_stat1")? && find() != Ok(false))
}

fn has_like_in_index(connection: &Connection, first_row: i64) -> Result<bool> {
    let sql = "SELECT sql FROM main.sqlite_schema \
               WHERE rowid >= ?1 AND type='index' AND instr(upper(sql), 'LIKE')";
    let has_like = |row: &rusqlite::Row<'_>| {
        let sql = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
        Ok(Tokens::of(&sql).any(|token| token.is_word("LIKE")))
    };
    let mut statement = connection.prepare(sql)?;
    statement.query_map([first_row], has_like)?.try_fold(false, |any, like| Ok(any || like?))
}

/// Whether SQLite regards the table as a shadow table. SQLite consults the module of the virtual
/// table whose name is the prefix.
fn is_named_as_shadow(connection: &Connection, table: &str) -> Result<bool> {
    let mut is_shadow = false;
    connection.pragma(Some("main"), "table_list", table, |row| {
        is_shadow = row.get::<_, String>("type")? == "shadow";
        Ok(())
    })?;
    Ok(is_shadow)
}

/// The error for a schema that is too large for the memory of a read connection.
#[derive(Debug, thiserror::Error)]
#[error(
    "{MEMORY_LIMIT}: every read holds the schema, which would take {bytes} bytes, and {bytes_max} \
     are allowed; have fewer tables, indexes, views and triggers, or raise -memory-max"
)]
pub(crate) struct LargeSchema {
    bytes: u64,
    bytes_max: u64,
}

impl From<LargeSchema> for Fault {
    fn from(large: LargeSchema) -> Self {
        Self { message: large.to_string(), ..Self::short_of(MemoryShortage::ExceedsLimit) }
    }
}

/// The size of a schema.
#[derive(Clone, Copy, Default)]
pub(in crate::engine) struct SchemaSize {
    /// The memory used by the loaded schema, which also grows a little as statements use it.
    bytes: u64,
    /// The length of the schema's SQL, without SQLite's own tables.
    text_bytes: i64,
}

impl SchemaSize {
    /// Loads and measures the schema. With a large memory budget, it skips this and returns zeros.
    pub(in crate::engine) fn measure(connection: &Connection) -> Result<Self> {
        if !memory::shares().is_small() {
            return Ok(Self::default());
        }
        let sql = "SELECT coalesce(sum(octet_length(sql)), 0) FROM main.sqlite_schema \
                   WHERE lower(substr(name, 1, 7)) != 'sqlite_'";
        let text_bytes = connection.query_row(sql, [], |row| row.get(0))?;
        Ok(Self { bytes: raw::schema_bytes(connection), text_bytes })
    }

    /// Refuses a schema that has grown beyond the limit. An oversized schema is accepted if its SQL
    /// has not grown.
    pub(in crate::engine) fn admit(self, before: Self, bytes_max: u64) -> Result<(), LargeSchema> {
        if self.bytes > bytes_max && self.text_bytes > before.text_bytes {
            return Err(LargeSchema { bytes: self.bytes, bytes_max });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_or_an_alter_needs_a_reload_only_with_views_virtual_tables_or_statistics() {
        for (other, change, needs_reload) in [
            ("", "DROP TABLE t", false),
            ("", "DROP INDEX i", false),
            ("", "ALTER TABLE t RENAME TO u", false),
            ("", "DROP INDEX i; DROP TABLE t", true),
            ("CREATE VIEW v AS SELECT * FROM t", "DROP TABLE t", true),
            ("CREATE VIRTUAL TABLE pages USING dbstat", "DROP TABLE pages", true),
            ("ANALYZE", "DROP INDEX i", true),
            ("ANALYZE", "DROP TABLE sqlite_stat1", true),
        ] {
            let connection = Connection::open_in_memory().unwrap();
            let schema = "CREATE TABLE t(a); CREATE INDEX i ON t(a) WHERE a LIKE 'x'";
            connection.execute_batch(&format!("{schema}; {other}")).unwrap();
            let summary = SchemaSummary::read(&connection).unwrap();
            let before = summary.version().unwrap();
            connection.execute_batch(change).unwrap();
            let summary = summary.updated(&connection, version(&connection).unwrap()).unwrap();
            assert_eq!(summary.needs_reload_since(before), needs_reload, "{other}; {change}");
            let read = SchemaSummary::read(&connection).unwrap();
            assert_eq!(summary.has_like_in_index, read.has_like_in_index, "{other}; {change}");
        }
    }

    #[test]
    fn a_summary_reads_the_whole_schema_unless_independent_objects_were_added() {
        let connection = Connection::open_in_memory().unwrap();
        let mut summary = SchemaSummary::read(&connection).unwrap();
        for (sql, is_added) in [
            ("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE)", true),
            ("CREATE INDEX i ON t(a) WHERE a LIKE 'x'", true),
            ("CREATE TABLE child(t REFERENCES t DEFERRABLE INITIALLY DEFERRED)", true),
            ("CREATE VIEW v AS SELECT 1", true),
            ("CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END", true),
            ("DROP INDEX i", false),
            ("DROP TABLE child; CREATE TABLE b(a); CREATE TABLE c(a); CREATE TABLE d(a)", false),
            ("ALTER TABLE b ADD t REFERENCES t DEFERRABLE INITIALLY DEFERRED", false),
            ("VACUUM", false),
            (keys::definition(keys::PLAIN).as_str(), true),
            ("CREATE VIRTUAL TABLE pages USING dbstat", false),
            ("CREATE VIRTUAL TABLE Docs USING fts3", false),
            ("CREATE TABLE DOCS_stat(id INTEGER PRIMARY KEY, value BLOB)", false),
            ("INSERT INTO t(a) VALUES(1); ANALYZE; DROP VIEW v", false),
            ("CREATE TABLE e(a)", true),
            ("CREATE INDEX j ON T(a, id)", false),
            ("ALTER TABLE t RENAME TO old", false),
            ("CREATE TABLE T(a)", false),
            ("CREATE VIEW collations AS SELECT * FROM pragma_collation_list", true),
            ("CREATE TABLE unrelated(a)", true),
            ("CREATE TABLE PRAGMA_collation_list(name, seq)", false),
        ] {
            let before = summary.version().unwrap();
            connection.execute_batch(sql).unwrap();
            summary = summary.updated(&connection, version(&connection).unwrap()).unwrap();
            assert_eq!(summary.needs_reload_since(before), !is_added, "{sql}");
            let facts = |of: SchemaSummary| {
                let flags = [of.has_virtual_tables, of.has_like_in_index, of.has_deferred_keys];
                (of.version(), of.next_row, flags, of.has_views, of.key_tables, of.shadows)
            };
            let read = SchemaSummary::read(&connection).unwrap();
            assert_eq!(facts(summary.clone()), facts(read), "{sql}");
        }
    }
}
