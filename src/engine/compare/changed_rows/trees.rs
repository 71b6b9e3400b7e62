//! Lists the b-trees in the schema of a database state, with the key columns of each table.
//!
//! `changed_rows` needs the root pages in order to walk the trees, and the key columns in order to
//! select the changed rows with SQL. The list is read through SQLite, but only if a hash of the raw
//! schema table shows that the schema differs from the one read before.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;

use rusqlite::Connection;

use super::btree::BtreeReader;
use super::rows::FilterColumn;
use crate::engine::btree_page::BtreeError;
use crate::engine::check::load::open_untrusted;
use crate::engine::virtual_file::VirtualDatabase;

/// The root page of the schema table.
const SCHEMA_ROOT: u32 = 1;

const TREES: &str = "SELECT rootpage, lower(type) = 'table', lower(name), coalesce(sql, '')
    FROM sqlite_schema WHERE rootpage > 0";

/// Returns the primary key columns of a WITHOUT ROWID table, and no rows for any other table.
const PRIMARY_KEY: &str = r#"SELECT format('"%w"', name), format(' COLLATE "%w"', coll)
    FROM pragma_index_xinfo(?1) WHERE key ORDER BY seqno"#;

/// Returns an alias of the row id that is not shadowed by a column of the same name.
const ROWID: &str = "SELECT column1, '' FROM (VALUES('rowid'), ('_rowid_'), ('oid'))
    WHERE column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1)) LIMIT 1";

#[derive(Default)]
pub(super) struct SchemaTrees {
    /// The hash of all rows of the schema table.
    hash: Option<u64>,
    /// Every b-tree, by root page. The value is `None` for an index, for the schema table, and for
    /// a table whose key cannot be named in SQL.
    pub(super) by_root: BTreeMap<u32, Option<TableTree>>,
}

#[derive(PartialEq, Eq)]
pub(super) struct TableTree {
    /// The table name in lower case.
    pub(super) name: String,
    sql: String,
    /// The columns that order the tree.
    pub(super) key: Vec<FilterColumn>,
}

impl SchemaTrees {
    /// Reads the trees of a state. If the schema is unchanged, returns the same `Arc` as `known`,
    /// so that the caller can detect a schema change by comparing pointers.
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

    /// Returns the table at `root`, if `other` has it there with the same definition.
    pub(super) fn shared_table(&self, other: &Self, root: u32) -> Option<&TableTree> {
        let table = self.by_root.get(&root)?;
        table.as_ref().filter(|_| other.by_root.get(&root) == Some(table))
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
