//! The b-trees that the schema of a state names.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;

use rusqlite::Connection;

use super::btree::{BtreeError, BtreeReader};
use super::rows::FilterColumn;
use crate::db::load::open_untrusted;
use crate::db::virtual_file::VirtualDatabase;

/// The root page of the schema table.
const SCHEMA_ROOT: u32 = 1;

const TREES: &str = "SELECT rootpage, lower(type) = 'table', lower(name), coalesce(sql, '')
    FROM sqlite_schema WHERE rootpage > 0";

/// It has no rows for a table with row ids.
const PRIMARY_KEY: &str = r#"SELECT format('"%w"', name), format(' COLLATE "%w"', coll)
    FROM pragma_index_xinfo(?1) WHERE key ORDER BY seqno"#;

/// A column with the same name hides a name of the row id.
const ROWID: &str = "SELECT column1, '' FROM (VALUES('rowid'), ('_rowid_'), ('oid'))
    WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1)) LIMIT 1";

#[derive(Default)]
pub(super) struct SchemaTrees {
    /// That of the rows of the schema table.
    hash: Option<u64>,
    /// `None` for an index, the schema table, or a table whose key SQL cannot name.
    pub(super) by_root: BTreeMap<u32, Option<TableTree>>,
}

#[derive(PartialEq, Eq)]
pub(super) struct TableTree {
    /// In lower case.
    pub(super) name: String,
    sql: String,
    /// The columns that order the tree.
    pub(super) key: Vec<FilterColumn>,
}

impl SchemaTrees {
    /// Returns `known` if the state has that schema.
    pub(super) fn read(
        reader: &BtreeReader<'_>,
        hashes: &RandomState,
        known: &Arc<Self>,
    ) -> Result<Arc<Self>, BtreeError> {
        let mut hasher = hashes.build_hasher();
        reader.descend(SCHEMA_ROOT, reader.height(SCHEMA_ROOT)? + 1, &mut |page| {
            page.cells()?.iter().try_for_each(|cell| {
                hasher.write(cell.local);
                reader.overflow(cell, &mut |_, part| hasher.write(part))
            })
        })?;
        let hash = Some(hasher.finish());
        if hash == known.hash {
            return Ok(Arc::clone(known));
        }
        let database = VirtualDatabase::read_only(Arc::clone(reader.state));
        match open_untrusted(database.path()).map(|connection| list(&connection)) {
            Ok(Ok(by_root)) => Ok(Arc::new(Self { hash, by_root })),
            _ => Err(database.failure().map_or(BtreeError::Unusual, BtreeError::Read)),
        }
    }

    pub(super) fn roots(&self) -> Vec<u32> {
        self.by_root.keys().copied().collect()
    }
}

fn list(connection: &Connection) -> rusqlite::Result<BTreeMap<u32, Option<TableTree>>> {
    let mut queries = [connection.prepare(PRIMARY_KEY)?, connection.prepare(ROWID)?];
    let mut trees = BTreeMap::new();
    trees.insert(SCHEMA_ROOT, None);
    for tree in connection.prepare(TREES)?.query_map([], |row| row.try_into())? {
        let (root, is_table, name, sql): (u32, bool, String, String) = tree?;
        let mut key: Vec<FilterColumn> = Vec::new();
        for query in &mut queries {
            if is_table && key.is_empty() {
                key = query.query_map([&name], |row| row.try_into())?.collect::<Result<_, _>>()?;
            }
        }
        if !sql.to_ascii_lowercase().contains("collate") {
            for (_, collate) in &mut key {
                collate.clear();
            }
        }
        trees.insert(root, (!key.is_empty()).then_some(TableTree { name, sql, key }));
    }
    Ok(trees)
}
