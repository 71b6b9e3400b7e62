//! Decides whether CREATE and INSERTs give a virtual table back, and reads its settings.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _};

use super::literal::{push_value, quote_name};
use super::module::{Module, Rows, Shadows};
use super::rows::Form;

/// The settings of FTS5 that SQLite 3.40 accepts.
const FTS5_SETTINGS: &[&str] =
    &["automerge", "crisismerge", "hashsize", "pgsz", "rank", "usermerge"];

/// The row of the `_stat` table in which FTS3 and FTS4 keep `automerge`.
const AUTOMERGE_ROW: i64 = 2;

/// What follows the CREATE of a virtual table.
#[derive(Debug)]
pub(super) struct Refill {
    /// The special INSERTs that change the settings of a full-text index.
    pub(super) settings: Vec<u8>,
    /// `None` if the table stores no rows.
    pub(super) form: Option<Form>,
}

impl Refill {
    /// Returns `None` if only its shadow tables give the table back.
    pub(super) fn of(
        connection: &Connection,
        name: &str,
        module: &Module,
        shadows: &Shadows,
    ) -> rusqlite::Result<Option<Self>> {
        if !module.is_portable() {
            return Ok(None);
        }
        let read = || {
            let form = Form::of_virtual(connection, name, &module.name)?;
            let settings = match module.name.as_str() {
                "fts5" => fts5_settings(connection, name)?,
                _ if shadows.has(&format!("{name}_stat")) => Some(automerge(connection, name)?),
                _ => Some(Vec::new()),
            };
            let form = (module.rows() == Rows::Own).then_some(form);
            Ok::<_, rusqlite::Error>(settings.map(|settings| Self { settings, form }))
        };
        match read() {
            // The module refuses the table's arguments, or a shadow table is missing.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::Unknown) => Ok(None),
            other => other,
        }
    }
}

/// Returns `None` if a setting is not portable.
fn fts5_settings(connection: &Connection, name: &str) -> rusqlite::Result<Option<Vec<u8>>> {
    let (shadow, name) = (quote_name(&format!("{name}_config")), quote_name(name));
    let sql = format!("SELECT k, v FROM {shadow} WHERE k <> 'version' ORDER BY k");
    let mut statement = connection.prepare(&sql)?;
    let mut rows = statement.query([])?;
    let mut text = Vec::new();
    while let Some(row) = rows.next()? {
        let key = row.get_ref(0)?;
        let Some(key) = FTS5_SETTINGS.iter().find(|known| ValueRef::from(**known) == key) else {
            return Ok(None);
        };
        text.extend(format!("INSERT INTO {name}({name},rank) VALUES('{key}',").bytes());
        push_value(&mut text, row.get_ref(1)?);
        text.extend_from_slice(b");\n");
    }
    Ok(Some(text))
}

fn automerge(connection: &Connection, name: &str) -> rusqlite::Result<Vec<u8>> {
    let (shadow, name) = (quote_name(&format!("{name}_stat")), quote_name(name));
    let sql = format!("SELECT CAST(value AS INTEGER) FROM {shadow} WHERE id = {AUTOMERGE_ROW}");
    let segments: Option<i64> = connection.query_row(&sql, [], |row| row.get(0)).optional()?;
    let insert = |segments| format!("INSERT INTO {name}({name}) VALUES('automerge={segments}');\n");
    Ok(segments.map(insert).unwrap_or_default().into_bytes())
}
