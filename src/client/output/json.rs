//! Writes rows as JSON objects.
//!
//! Duplicate column names get the suffixes `:1`, `:2` and so on, as in SQLite, so no value is lost.
//! A blob is `{"$blob":"BASE64"}`, and text that is not UTF-8 is `{"$text":"BASE64"}`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::cell::{BLOB, CellValue, TEXT};
use super::{RowStyle, write_rows};
use crate::client::sender::results::Rows;

/// Writes an array of objects, one per line.
pub(super) fn write_array(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let keys = keys(&rows.columns);
    output.write_all(if rows.is_continued { b"" } else { b"[" })?;
    write_rows(output, rows, |out, row, is_first| {
        out.extend_from_slice(if is_first { b"" } else { b",\n" });
        push_object(out, style, &keys, row);
    })?;
    output.write_all(if rows.has_more { b"" } else { b"]\n" })
}

/// Writes one object per line.
pub(super) fn write_lines(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let keys = keys(&rows.columns);
    write_rows(output, rows, |out, row, _| {
        push_object(out, style, &keys, row);
        out.push(b'\n');
    })
}

fn push_object(out: &mut Vec<u8>, style: &RowStyle, keys: &[String], row: &[&RawValue]) {
    for (index, (key, raw)) in keys.iter().zip(row).enumerate() {
        out.push(if index == 0 { b'{' } else { b',' });
        out.extend_from_slice(key.as_bytes());
        out.push(b':');
        push_value(out, style, raw);
    }
    out.push(b'}');
}

fn push_value(out: &mut Vec<u8>, style: &RowStyle, raw: &RawValue) {
    let object = |key: &str, bytes: Vec<u8>| serde_json::json!({key: STANDARD.encode(bytes)});
    let written = match CellValue::from_json(raw) {
        // The server escapes more characters than necessary.
        CellValue::Text(Cow::Owned(text)) => serde_json::to_writer(out, &text),
        CellValue::Blob(bytes) if style.has_blob_arrays => serde_json::to_writer(out, &bytes),
        CellValue::Blob(bytes) => serde_json::to_writer(out, &object(BLOB, bytes)),
        CellValue::Bytes(bytes) => serde_json::to_writer(out, &object(TEXT, bytes)),
        _ => return out.extend_from_slice(raw.get().as_bytes()),
    };
    written.expect("a Vec takes everything");
}

/// Returns the column names as unique JSON strings.
fn keys(columns: &[String]) -> Vec<String> {
    let mut taken: BTreeSet<String> = BTreeSet::new();
    let mut unique_key = |name: &String| {
        let mut candidate = name.clone();
        let mut number = 0;
        while taken.contains(&candidate) || (number > 0 && columns.contains(&candidate)) {
            number += 1;
            candidate = format!("{name}:{number}");
        }
        taken.insert(candidate.clone());
        serde_json::Value::String(candidate).to_string()
    };
    columns.iter().map(&mut unique_key).collect()
}

/// Has the layout of rqlite's shell, which uses Go's `json.MarshalIndent`: sorted keys, and a line
/// for each value.
pub(super) fn write_as_go(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let mut keys: Vec<_> = keys(&rows.columns).into_iter().enumerate().collect();
    keys.sort_by_key(|(index, _)| &rows.columns[*index]);
    output.write_all(if rows.is_continued { b"" } else { b"[" })?;
    write_rows(output, rows, |out, row, is_first| {
        out.extend_from_slice(if is_first { b"\n  {" } else { b",\n  {" });
        for (number, (index, key)) in keys.iter().enumerate() {
            out.extend_from_slice(if number == 0 { b"\n    " } else { b",\n    " });
            out.extend_from_slice(key.as_bytes());
            out.extend_from_slice(b": ");
            push_value(out, style, row[*index]);
        }
        out.extend_from_slice(b"\n  }");
    })?;
    if rows.has_more {
        return Ok(());
    }
    output.write_all(if rows.values.is_empty() { b"]\n" } else { b"\n]\n" })
}
