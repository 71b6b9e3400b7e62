//! Summarises the schema for the authorizer, and limits the schema's size, because every read
//! connection loads it into memory.
//!
//! The authorizer cannot run queries, so it gets the facts that it needs from a `SchemaSummary`.
//! The main one is the set of shadow tables, in which virtual tables keep their data and which a
//! direct write would corrupt. SQLite's defensive mode would prevent such writes, but it judges by
//! name alone. It would therefore also lock the user's table `docs_content` next to
//! `fts5(content='docs_content')`.

use std::collections::BTreeSet;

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
                            WHERE type='table' AND instr(upper(sql), 'DEFERRED'))";

/// The facts about one version of the schema.
#[derive(Default)]
pub(in crate::engine) struct SchemaSummary {
    /// `None` before the schema is read.
    pub(super) version: Option<i32>,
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
        let text = |row: &rusqlite::Row<'_>, at: usize| -> Result<String> {
            Ok(String::from_utf8_lossy(row.get_ref(at)?.as_bytes()?).into_owned())
        };
        let tables = statement.query_map([], |row| Ok((text(row, 0)?, text(row, 1)?)))?;
        let tables: Vec<(String, String)> = tables.collect::<Result<_>>()?;
        let built_in = ShadowTables::from_schema(tables.iter().map(|(name, sql)| (name, sql)));
        let extension_prefixes: Vec<String> = tables
            .iter()
            .filter(|(_, sql)| scan::is_virtual_table(sql))
            .filter(|(_, sql)| {
                VirtualModule::parse(sql).is_some_and(|vtab| vtab.storage() == RowStorage::Unknown)
            })
            .map(|(name, _)| name.to_ascii_lowercase() + "_")
            .collect();
        let mut shadows = BTreeSet::new();
        for (name, _) in &tables {
            let lower = name.to_ascii_lowercase();
            let may_be = extension_prefixes.iter().any(|prefix| lower.starts_with(prefix));
            if built_in.has(name) || (may_be && is_named_as_shadow(connection, name)?) {
                shadows.insert(lower);
            }
        }
        Ok(Self {
            version: Some(version(connection)?),
            has_virtual_tables: !tables.is_empty(),
            has_like_in_index: has_like_in_index(connection)?,
            has_deferred_keys: connection.query_row(HAS_DEFERRED, [], |row| row.get(0))?,
            key_tables: keys::tables(connection)?,
            shadows,
        })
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

fn has_like_in_index(connection: &Connection) -> Result<bool> {
    let sql = "SELECT sql FROM main.sqlite_schema WHERE type='index' AND instr(upper(sql), 'LIKE')";
    let has_like = |row: &rusqlite::Row<'_>| {
        let sql = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
        Ok(Tokens::of(&sql).any(|token| token.is_word("LIKE")))
    };
    connection.prepare(sql)?.query_map([], has_like)?.try_fold(false, |any, like| Ok(any || like?))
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
