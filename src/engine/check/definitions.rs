//! Reads how SQLite has understood the definition of a table and of its indexes, for the checks
//! that decode b-trees by themselves. The pragmas evaluate nothing, so they also work for a table
//! that needs a function or a collation of its application.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};

use crate::engine::sql::schema_sql::quote_name;

/// The column number that `PRAGMA index_xinfo` reports for the row id.
pub(super) const ROW_ID: i64 = -1;

/// The value of `hidden` in `PRAGMA table_xinfo` for a generated column that is not stored.
const VIRTUAL_COLUMN: i64 = 2;

pub(super) struct TableDefinition {
    pub(super) columns: Vec<TableColumn>,
    /// The primary key of a WITHOUT ROWID table is one of them, although it is the table itself.
    pub(super) indexes: Vec<IndexDefinition>,
    pub(super) has_row_id: bool,
}

/// A row of `PRAGMA table_xinfo`.
pub(super) struct TableColumn {
    pub(super) name: String,
    pub(super) declared_type: Vec<u8>,
    pub(super) is_not_null: bool,
    pub(super) has_default: bool,
    pub(super) is_in_key: bool,
    pub(super) is_generated: bool,
    pub(super) is_stored: bool,
}

/// A row of `PRAGMA index_list`, with the columns of that index.
pub(super) struct IndexDefinition {
    pub(super) name: String,
    pub(super) is_unique: bool,
    pub(super) is_primary: bool,
    pub(super) is_partial: bool,
    pub(super) parts: Vec<IndexPart>,
}

/// A row of `PRAGMA index_xinfo`.
pub(super) struct IndexPart {
    /// The column's number in the table. Negative for the row id and for an expression.
    pub(super) number: i64,
    pub(super) is_descending: bool,
    pub(super) collation: String,
    pub(super) is_key: bool,
}

impl TableDefinition {
    /// Returns `None` for a table without indexes. Fails if a name is not UTF-8.
    pub(super) fn read(connection: &Connection, table: &str) -> rusqlite::Result<Option<Self>> {
        let indexes = pragma(connection, "index_list", table, |row| {
            let (name, is_unique, is_partial): (String, _, _) =
                (row.get(1)?, row.get(2)?, row.get(4)?);
            let parts = pragma(connection, "index_xinfo", &name, |row| {
                let (number, is_descending) = (row.get(1)?, row.get(3)?);
                Ok(IndexPart { number, is_descending, collation: row.get(4)?, is_key: row.get(5)? })
            })?;
            let is_primary = row.get::<_, String>(3)? == "pk";
            Ok(IndexDefinition { name, is_unique, is_primary, is_partial, parts })
        })?;
        if indexes.is_empty() {
            return Ok(None);
        }
        let columns = pragma(connection, "table_xinfo", table, |row| {
            Ok(TableColumn {
                name: row.get(1)?,
                declared_type: row.get_ref(2)?.as_bytes()?.to_vec(),
                is_not_null: row.get(3)?,
                has_default: row.get_ref(4)? != ValueRef::Null,
                is_in_key: row.get(5)?,
                is_generated: row.get(6)?,
                is_stored: row.get::<_, i64>(6)? != VIRTUAL_COLUMN,
            })
        })?;
        // Given a table name, this pragma returns rows only for a WITHOUT ROWID table.
        let has_row_id = pragma(connection, "index_info", table, |_| Ok(()))?.is_empty();
        Ok(Some(Self { columns, indexes, has_row_id }))
    }

    /// The index that holds the rows of a WITHOUT ROWID table.
    pub(super) fn row_index(&self) -> Option<&IndexDefinition> {
        self.indexes.iter().find(|index| index.is_primary && !self.has_row_id)
    }

    /// `None` for the row id and for an expression.
    pub(super) fn column(&self, number: i64) -> Option<&TableColumn> {
        self.columns.get(usize::try_from(number).ok()?)
    }

    /// Whether a column number means the row id. A primary key without an index is an alias of it.
    pub(super) fn is_row_id(&self, number: i64) -> bool {
        let has_key_index = self.indexes.iter().any(|index| index.is_primary);
        number == ROW_ID || !has_key_index && self.column(number).is_some_and(|key| key.is_in_key)
    }
}

/// Runs `PRAGMA pragma(name)` and maps its rows. The table-valued form of the pragma is not used,
/// because a table with the same name could shadow it.
fn pragma<T>(
    connection: &Connection,
    pragma: &str,
    name: &str,
    read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let mut statement =
        connection.prepare(&format!("PRAGMA main.{pragma}({})", quote_name(name)))?;
    statement.query_map([], read)?.collect()
}
