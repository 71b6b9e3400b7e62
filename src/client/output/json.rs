//! Writes rows as JSON objects.
//!
//! Duplicate column names get the suffixes `:1`, `:2` and so on, as in SQLite, so no value is lost.
//! The rqlite-compatible format keeps only the last duplicate.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::cell::{BLOB, CellValue};
use crate::client::results::Rows;

/// Writes an array of objects, one per line.
pub(super) fn write_array(output: &mut dyn Write, rows: &Rows<'_>) -> io::Result<()> {
    let keys = keys(&rows.columns);
    output.write_all(if rows.is_continued { b"" } else { b"[" })?;
    for (index, row) in rows.values.iter().enumerate() {
        output.write_all(if index == 0 && !rows.is_continued { b"" } else { b",\n" })?;
        write_object(output, &keys, row)?;
    }
    output.write_all(if rows.has_more { b"" } else { b"]\n" })
}

/// Writes one object per line.
pub(super) fn write_lines(output: &mut dyn Write, rows: &Rows<'_>) -> io::Result<()> {
    let keys = keys(&rows.columns);
    for row in rows.values.iter() {
        write_object(output, &keys, row)?;
        output.write_all(b"\n")?;
    }
    Ok(())
}

fn write_object(output: &mut dyn Write, keys: &[String], row: &[&RawValue]) -> io::Result<()> {
    output.write_all(b"{")?;
    for (index, (key, raw)) in keys.iter().zip(row).enumerate() {
        output.write_all(if index == 0 { b"" } else { b"," })?;
        output.write_all(key.as_bytes())?;
        output.write_all(b":")?;
        match CellValue::from_json(raw) {
            CellValue::Text(text) => serde_json::to_writer(&mut *output, &text)?,
            CellValue::Blob(bytes) => {
                write!(output, "{{\"{BLOB}\":\"{}\"}}", STANDARD.encode(bytes))?;
            }
            _ => output.write_all(raw.get().as_bytes())?,
        }
    }
    output.write_all(b"}")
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

/// Matches rqlite's shell, which uses Go's `json.MarshalIndent`: sorted keys, two-space indent, and
/// `<`, `>` and `&` escaped.
pub(super) fn write_as_go(output: &mut dyn Write, rows: &Rows<'_>) -> io::Result<()> {
    // If several columns have the same name, the last one wins.
    let mut positions = BTreeMap::new();
    positions.extend(rows.columns.iter().zip(0_usize..));
    output.write_all(if rows.is_continued { b"" } else { b"[" })?;
    for (number, row) in rows.values.iter().enumerate() {
        output.write_all(if number == 0 && !rows.is_continued { b"\n  {" } else { b",\n  {" })?;
        for (number, (name, index)) in positions.iter().enumerate() {
            output.write_all(if number == 0 { b"\n    " } else { b",\n    " })?;
            go_string(output, name)?;
            output.write_all(b": ")?;
            go_value(output, row[*index])?;
        }
        output.write_all(b"\n  }")?;
    }
    if rows.has_more {
        return Ok(());
    }
    output.write_all(if rows.values.is_empty() { b"]\n" } else { b"\n]\n" })
}

fn go_value(output: &mut dyn Write, raw: &RawValue) -> io::Result<()> {
    match CellValue::from_json(raw) {
        CellValue::Text(text) => go_string(output, &text),
        CellValue::Blob(bytes) if !bytes.is_empty() => {
            for (index, byte) in bytes.iter().enumerate() {
                let before = if index == 0 { "[" } else { "," };
                write!(output, "{before}\n      {byte}")?;
            }
            output.write_all(b"\n    ]")
        }
        _ => output.write_all(raw.get().as_bytes()),
    }
}

fn go_string(output: &mut dyn Write, text: &str) -> io::Result<()> {
    let mut json = serde_json::to_string(text)?;
    let special = ['<', '>', '&', '\u{2028}', '\u{2029}'];
    for letter in special.into_iter().filter(|c| text.contains(*c)) {
        json = json.replace(letter, &format!("\\u{:04x}", u32::from(letter)));
    }
    output.write_all(json.as_bytes())
}
