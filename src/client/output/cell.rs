//! Decodes one value of a row and formats it as text.
//!
//! Finds out whether rows that are written for later use differ from the stored values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::{Format, Style};
use crate::client::results::Rows;
use crate::db::dump::literal;

/// The only key of an object that holds a blob, in base64.
pub(super) const BLOB: &str = "$blob";

/// The only key of an object that holds the bytes of a text, in base64.
const TEXT: &str = "$text";

/// Declared types whose values the API rewrites.
const REWRITTEN: [&str; 5] = ["blob", "boolean", "date", "datetime", "timestamp"];

/// A value as the API or a JSON file gives it.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::client) enum Cell<'a> {
    Null,
    Boolean(bool),
    /// The exact digits from the response.
    Number(&'a str),
    Text(Cow<'a, str>),
    /// Text that is not UTF-8.
    Bytes(Vec<u8>),
    Blob(Vec<u8>),
    /// Any other JSON, unchanged.
    Other(&'a str),
}

impl<'a> Cell<'a> {
    pub(in crate::client) fn of(raw: &'a RawValue) -> Cell<'a> {
        let json = raw.get();
        let other = Cell::Other(json);
        match json.as_bytes().first() {
            Some(b'n') => Cell::Null,
            Some(b't') => Cell::Boolean(true),
            Some(b'f') => Cell::Boolean(false),
            Some(b'"') if json.contains('\\') => {
                serde_json::from_str(json).map_or(other, |text: String| Cell::Text(text.into()))
            }
            Some(b'"') => Cell::Text(json[1..json.len() - 1].into()),
            Some(b'[') => serde_json::from_str(json).map_or(other, Cell::Blob),
            Some(b'{') => Cell::of_object(json).unwrap_or(other),
            None => other,
            Some(_) => Cell::Number(json),
        }
    }

    fn of_object(json: &str) -> Option<Cell<'a>> {
        let mut object: BTreeMap<&str, String> = serde_json::from_str(json).ok()?;
        let (key, base64) = object.pop_first().filter(|_| object.is_empty())?;
        let bytes = STANDARD.decode(base64).ok()?;
        match key {
            BLOB => Some(Cell::Blob(bytes)),
            TEXT => Some(match String::from_utf8(bytes) {
                Ok(text) => Cell::Text(text.into()),
                Err(error) => Cell::Bytes(error.into_bytes()),
            }),
            _ => None,
        }
    }

    /// Appends the value as an SQL literal, written as in a dump.
    pub(in crate::client) fn push_literal(&self, out: &mut Vec<u8>) {
        match self {
            Cell::Null => out.extend_from_slice(b"NULL"),
            Cell::Boolean(value) => out.push(if *value { b'1' } else { b'0' }),
            Cell::Number(digits) => {
                out.extend_from_slice(digits.as_bytes());
                let is_whole = !digits.contains(['.', 'e', 'E']);
                // Whole numbers beyond 64 bits and -0 must be REAL.
                if is_whole && (*digits == "-0" || digits.parse::<i64>().is_err()) {
                    out.extend_from_slice(b".0");
                }
            }
            Cell::Text(text) => literal::push_text(out, text.as_bytes()),
            Cell::Bytes(bytes) => literal::push_text(out, bytes),
            Cell::Blob(bytes) => literal::push_blob(out, bytes),
            Cell::Other(text) => literal::push_text(out, text.as_bytes()),
        }
    }

    /// Formats the value, using `null` for NULL.
    pub(super) fn text(self, null: &'a str) -> Cow<'a, str> {
        match self {
            Cell::Null => null.into(),
            Cell::Boolean(true) => "true".into(),
            Cell::Boolean(false) => "false".into(),
            Cell::Number(text) | Cell::Other(text) => text.into(),
            Cell::Text(text) => text,
            Cell::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
            // `[0 255]`, as Go prints bytes.
            Cell::Blob(bytes) => format!("{bytes:?}").replace(',', "").into(),
        }
    }
}

const REPLACED: &str = "has U+FFFD, which may stand for bytes that are not UTF-8";

/// How the output may differ from the stored values.
#[derive(Debug, thiserror::Error)]
pub(in crate::client) enum Loss<'r> {
    /// Exact values were asked for, but the server did not give the bytes of a text in this column.
    #[error(
        "column {0:?} {REPLACED}: \"quorlite query\" gets them from an upgraded server, or with \
         --in from a backup"
    )]
    Bytes(&'r str),
    /// Exact values were asked for, but the server is too old to confirm them.
    #[error(
        "this server does not confirm exact values, so 2.0 may be 2 and infinity may be text: \
         upgrade it, or query a backup with --in"
    )]
    OldServer,
    /// The format has no place for bytes that are not UTF-8, and this column may have some.
    #[error("column {0:?} {REPLACED}: --format insert and --format jsonl --stored keep them")]
    Replaced(&'r str),
    /// JSON Lines is read by `import`, which cannot undo the rewriting of this column.
    #[error("the values of column {0:?} are rewritten: for an exact copy, add --stored")]
    Rewritten(&'r str),
}

impl<'r> Loss<'r> {
    pub(in crate::client) fn of(style: &Style, rows: &'r Rows<'_>) -> Option<Loss<'r>> {
        if rows.values.is_empty() || matches!(style.format, Format::Table | Format::Line) {
            return None;
        }
        let is_replaced = |raw: &&RawValue| raw.get().contains(char::REPLACEMENT_CHARACTER);
        let replaced = rows.values.iter().find_map(|row| row.iter().position(is_replaced));
        match replaced.map(|place| &rows.columns[place]) {
            Some(column) if style.is_lossless() => Some(Loss::Bytes(column)),
            Some(column) => Some(Loss::Replaced(column)),
            None if style.is_lossless() => (!rows.is_lossless).then_some(Loss::OldServer),
            None if style.format == Format::Jsonl => {
                let mut columns = rows.columns.iter().zip(&rows.types);
                let found = columns.find(|(_, kind)| REWRITTEN.contains(&kind.as_str()));
                found.map(|(column, _)| Loss::Rewritten(column))
            }
            None => None,
        }
    }

    /// Whether the user asked for exact values, and so must hear of this even with `--quiet`.
    pub(in crate::client) fn breaks_promise(&self) -> bool {
        matches!(self, Loss::Bytes(_) | Loss::OldServer)
    }
}
