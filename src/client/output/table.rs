//! Writes the two aligned formats: `table` has bordered columns, and `line` has `name = value`.
//!
//! A table escapes control characters so that each row stays on one line. The rqlite-compatible
//! style leaves newlines raw, as rqlite's shell does.
//!
//! `comfy-table` would wrap a value at such a newline, and prints a table only once it has all
//! rows.

use std::borrow::Cow;
use std::io::{self, Write};

use serde_json::value::RawValue;
use unicode_width::UnicodeWidthStr as _;

use super::cell::CellValue;
use super::{RowStyle, write_rows};
use crate::client::output::screen;
use crate::client::sender::results::Rows;

/// A name or a value as a table shows it.
struct ShownText<'t> {
    text: Cow<'t, str>,
    /// The display width. Control characters count as zero.
    width: usize,
}

/// Writes one part of a result as a table. `widths` holds the column widths from the earlier parts,
/// and a column is widened if this part needs more space.
pub(super) fn write(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
    widths: &mut Vec<usize>,
) -> io::Result<()> {
    let has_header = style.headers != Some(false) && !rows.is_continued;
    widen(widths, style, rows, has_header);
    let dashes = widths.iter().fold(String::new(), |all, width| all + "+" + &"-".repeat(width + 2));
    if !rows.is_continued {
        writeln!(output, "{dashes}+")?;
    }
    if has_header {
        let (before, after) =
            if style.has_colours { (screen::CYAN, screen::PLAIN) } else { ("", "") };
        for (name, width) in rows.columns.iter().zip(&*widths) {
            let name = shown(style, name.into());
            let blanks = " ".repeat(width - name.width + 1);
            write!(output, "| {before}{}{after}{blanks}", name.text)?;
        }
        writeln!(output, "|\n{dashes}+")?;
    }
    write_rows(output, rows, |out, row, _| {
        for (raw, width) in row.iter().zip(&*widths) {
            let cell = value(style, raw);
            out.extend_from_slice(b"| ");
            out.extend_from_slice(cell.text.as_bytes());
            out.resize(out.len() + width - cell.width + 1, b' ');
        }
        for piece in ["|\n", &dashes, "+\n"] {
            out.extend_from_slice(piece.as_bytes());
        }
    })
}

fn widen(widths: &mut Vec<usize>, style: &RowStyle, rows: &Rows<'_>, has_header: bool) {
    let name_width = |name: &String| if has_header { shown(style, name.into()).width } else { 0 };
    if !rows.is_continued {
        *widths = rows.columns.iter().map(name_width).collect();
    }
    for row in rows.values.iter() {
        for (raw, width) in row.iter().zip(&mut *widths) {
            *width = value(style, raw).width.max(*width);
        }
    }
}

fn value<'t>(style: &'t RowStyle, raw: &'t RawValue) -> ShownText<'t> {
    let null = style.null_or(if style.is_rqlite { "<nil>" } else { "NULL" });
    let text = match CellValue::from_json(raw).printed(style, null) {
        Cow::Borrowed(bytes) => {
            str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
        }
        Cow::Owned(bytes) => String::from_utf8(bytes)
            .unwrap_or_else(|error| with_invalid_bytes_escaped(error.as_bytes()))
            .into(),
    };
    shown(style, text)
}

/// Converts text so that it has a width: `J\xf6rg`.
fn with_invalid_bytes_escaped(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())).collect()
}

/// Escapes a value as the style requires, and measures it.
fn shown<'t>(style: &RowStyle, text: Cow<'t, str>) -> ShownText<'t> {
    // Numbers, blobs and most texts need no decoding into characters.
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return ShownText { width: text.len(), text };
    }
    let text = if !style.is_rqlite {
        screen::escaped(text, char::is_control)
    } else if style.is_terminal {
        // Escape as `Screen` would, so that the widths are right.
        screen::escaped(text, screen::is_control_code)
    } else {
        text
    };
    ShownText { width: text.split(char::is_control).map(str::width).sum(), text }
}

pub(super) fn write_lines(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let longest = rows.columns.iter().map(|name| name.width()).max().unwrap_or(0);
    let padded = |name: &String| format!("{}{name} = ", " ".repeat(longest - name.width()));
    let names: Vec<String> = rows.columns.iter().map(padded).collect();
    write_rows(output, rows, |out, row, is_first| {
        out.extend_from_slice(if is_first { b"" } else { b"\n" });
        for (name, raw) in names.iter().zip(row) {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(&CellValue::from_json(raw).printed(style, style.null_or("NULL")));
            out.push(b'\n');
        }
    })
}
