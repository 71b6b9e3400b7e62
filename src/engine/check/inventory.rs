//! Lists a database file's header fields, schema and row counts, so that a backup can be described
//! or compared with the live database.
//!
//! The file is untrusted, so its views and triggers do not run. The queries are exported so that a
//! client can run the same ones on a server.

use std::io::{self, Read as _};
use std::path::Path;

use super::error::LoadError;
use super::untrusted::open_untrusted;
use crate::common::os::fs::File;
use crate::engine::files::header::{DatabaseHeader, HEADER_BYTES, TextEncoding};
use crate::engine::run::raw;
use crate::engine::sql::column::lossy;
use crate::engine::sql::scan;
use crate::engine::sql::virtual_module::ShadowTables;
use crate::engine::{keys, locks, virtual_file};

pub use crate::engine::sql::queries::{SCHEMA_SQL, count_sql};

/// The header fields of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Form {
    /// Page size in bytes.
    pub page_bytes: u32,
    /// Pages in the file.
    pub pages: u64,
    /// How text is stored, as `PRAGMA encoding` names it.
    pub encoding: &'static str,
    /// Whether the database is in WAL mode.
    pub is_wal: bool,
    /// `PRAGMA user_version`.
    pub user_version: i32,
    /// `PRAGMA application_id`.
    pub application_id: i32,
    /// The last writer's SQLite version, such as 3.51.3. `None` in an empty database.
    pub sqlite_version: Option<String>,
}

/// One element of a schema.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Element {
    /// `table`, `index`, `view` or `trigger`.
    pub kind: String,
    /// The name of the object.
    pub name: String,
    /// The CREATE statement.
    pub sql: String,
    /// The row count. `None` for non-tables and unreadable virtual tables.
    pub rows: Option<u64>,
}

/// Reads the header of a database file.
pub fn form(path: &Path) -> Result<Form, LoadError> {
    let mut head = [0; HEADER_BYTES];
    let bytes = read_header(path, &mut head).map_err(LoadError::Read)?;
    let header = DatabaseHeader::parse(&head)?;
    let encoding = match header.encoding {
        TextEncoding::Utf8 => "UTF-8",
        TextEncoding::Utf16Little => "UTF-16le",
        TextEncoding::Utf16Big => "UTF-16be",
    };
    let number = header.sqlite_version;
    let version = format!("{}.{}.{}", number / 1_000_000, number / 1_000 % 1_000, number % 1_000);
    let page_bytes = header.page_bytes;
    Ok(Form {
        page_bytes,
        pages: header.pages.map_or(bytes / u64::from(page_bytes), u64::from),
        encoding,
        is_wal: header.is_wal,
        user_version: header.user_version,
        application_id: header.application_id,
        sqlite_version: (number > 0).then_some(version),
    })
}

/// Fills `head` with the database header, and returns the database's size in bytes. `path` may
/// refer to a virtual file (see `engine::virtual_file`).
fn read_header(path: &Path, head: &mut [u8; HEADER_BYTES]) -> io::Result<u64> {
    let Some(state) = virtual_file::pages_at(path) else {
        let mut file = File::open(path)?;
        file.read_exact(head)?;
        return Ok(file.metadata()?.len());
    };
    let mut first = vec![0; state.page_bytes() as usize];
    state.read(1, &mut first)?;
    head.copy_from_slice(&first[..HEADER_BYTES]);
    Ok(u64::from(state.pages()) * u64::from(state.page_bytes()))
}

/// Returns the number of rows in each table of a database file.
pub(crate) fn row_counts(
    path: &Path,
) -> Result<std::collections::BTreeMap<String, u64>, LoadError> {
    let counts = elements(path)?.into_iter().filter_map(|table| Some((table.name, table.rows?)));
    Ok(counts.collect())
}

/// Reads a database file's schema and counts all rows. The file must not change meanwhile.
pub fn elements(path: &Path) -> Result<Vec<Element>, LoadError> {
    let connection = open_untrusted(path)?;
    // Counting compares nothing, but may open an index that has a collation of the application.
    raw::stub_collations(&connection);
    let damaged = |error: rusqlite::Error| LoadError::Damaged(error.to_string());
    let mut statement = connection.prepare(SCHEMA_SQL).map_err(damaged)?;
    let rows = statement.query_map([], |row| {
        let text = |at| lossy(row, at);
        Ok(Element { kind: text(0)?, name: text(1)?, sql: text(3)?, rows: None })
    });
    let mut elements: Vec<Element> =
        rows.and_then(Iterator::collect::<rusqlite::Result<_>>).map_err(damaged)?;
    remove_shadows(&mut elements);
    for element in elements.iter_mut().filter(|element| element.kind == "table") {
        let count = connection.query_row(&count_sql(&element.name), [], |row| row.get::<_, i64>(0));
        let is_virtual = scan::is_virtual_table(&element.sql);
        match count {
            Ok(count) => element.rows = u64::try_from(count).ok(),
            // The table's module or content table may be missing. The file is still usable.
            Err(_) if is_virtual => {}
            // SQL cannot name a table whose name is not UTF-8.
            Err(_) if element.name.contains(char::REPLACEMENT_CHARACTER) => {}
            Err(error) => return Err(damaged(error)),
        }
    }
    Ok(elements)
}

/// Removes internal tables from the result of [`SCHEMA_SQL`]: the shadow tables of virtual tables,
/// and the tables for idempotency keys and locks.
pub(crate) fn remove_shadows(elements: &mut Vec<Element>) {
    let shadows =
        ShadowTables::from_schema(elements.iter().map(|element| (&element.name, &element.sql)));
    elements.retain(|element| element.kind != "table" || !shadows.has(&element.name));
    let locks_sql = locks::definition();
    elements.retain(|element| !keys::is_definition(&element.sql) && element.sql != locks_sql);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_header_schema_and_row_counts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a file.db");
        let connection = rusqlite::Connection::open(&path).unwrap();
        connection
            .execute_batch(
                "PRAGMA journal_mode=WAL; PRAGMA user_version=-7; PRAGMA application_id=9;
                 CREATE TABLE \"odd \"\" name\"(a PRIMARY KEY);
                 INSERT INTO \"odd \"\" name\" VALUES(1),(2);
                 CREATE VIRTUAL TABLE f USING fts5(t); INSERT INTO f VALUES('x');
                 CREATE VIRTUAL TABLE g USING fts5(t, content='missing'); CREATE TABLE g_content(a);
                 CREATE VIEW v AS SELECT 1; ANALYZE; PRAGMA writable_schema=ON;
                 INSERT INTO sqlite_schema
                     VALUES('table', 'unknown', 'unknown', 0, 'CREATE VIRTUAL TABLE unknown USING nobody(a)');",
            )
            .unwrap();
        connection.close().unwrap();
        let form = form(&path).unwrap();
        assert_eq!((form.page_bytes, form.encoding, form.is_wal), (4096, "UTF-8", true));
        assert_eq!((form.user_version, form.application_id), (-7, 9));
        assert_eq!(form.sqlite_version.as_deref(), Some(rusqlite::version()));
        let elements = elements(&path).unwrap();
        let actual: Vec<_> =
            elements.iter().map(|e| (e.kind.as_str(), e.name.as_str(), e.rows)).collect();
        let wanted = [
            ("table", "f", Some(1)),
            ("table", "g", None),
            ("table", "g_content", Some(0)),
            ("table", "odd \" name", Some(2)),
            ("table", "unknown", None),
            ("view", "v", None),
        ];
        assert_eq!(actual, wanted);
    }
}
