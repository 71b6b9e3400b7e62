//! Keeps the schema small enough for the memory budget. Every read holds all of it.

use rusqlite::Connection;

use super::raw;
use crate::memory::{self, NEVER_FITS};

/// A schema that reads could not hold.
#[derive(Debug, thiserror::Error)]
#[error(
    "{NEVER_FITS}: every read holds the schema, which would take {bytes} bytes, and {bytes_max} \
     are allowed; have fewer tables, indexes, views and triggers, or raise -memory-max"
)]
pub(crate) struct LargeSchema {
    bytes: u64,
    bytes_max: u64,
}

/// The size of a schema.
#[derive(Clone, Copy, Default)]
pub(in crate::db) struct SchemaSize {
    /// Its memory. That also grows a little as statements use it.
    bytes: u64,
    /// The length of its SQL, without SQLite's own tables.
    text_bytes: i64,
}

impl SchemaSize {
    /// Loads and measures the schema. Under a large budget it does nothing.
    pub(in crate::db) fn of(connection: &Connection) -> rusqlite::Result<Self> {
        if !memory::shares().is_small() {
            return Ok(Self::default());
        }
        let sql = "SELECT coalesce(sum(octet_length(sql)), 0) FROM main.sqlite_schema \
                   WHERE lower(substr(name, 1, 7)) != 'sqlite_'";
        let text_bytes = connection.query_row(sql, [], |row| row.get(0))?;
        Ok(Self { bytes: raw::schema_bytes(connection), text_bytes })
    }

    /// Refuses a schema that has grown beyond the limit. One that is too large already may stay.
    pub(in crate::db) fn admit(self, before: Self, bytes_max: u64) -> Result<(), LargeSchema> {
        if self.bytes > bytes_max && self.text_bytes > before.text_bytes {
            return Err(LargeSchema { bytes: self.bytes, bytes_max });
        }
        Ok(())
    }
}
