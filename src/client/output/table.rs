//! Writes aligned columns, with a border after the header and after every row.
//!
//! Control characters are escaped so that each row stays on one line. The rqlite-compatible style
//! leaves newlines raw, as rqlite's shell does.

use std::borrow::Cow;
use std::io::{self, Write};

use unicode_width::UnicodeWidthStr as _;

use super::Style;
use super::cell::Cell;
use crate::client::results::Rows;
use crate::client::screen;

/// Padding, written in chunks.
const BLANKS: &[u8] = &[b' '; 64];
const DASHES: &[u8] = &[b'-'; 64];

/// `widths` are those of the earlier parts. A column widens when a later part needs it.
pub(super) fn write(
    output: &mut dyn Write,
    style: &Style,
    rows: &Rows<'_>,
    widths: &mut Vec<usize>,
) -> io::Result<()> {
    let has_header = style.headers != Some(false) && !rows.is_continued;
    widen(widths, style, rows, has_header);
    let widths = widths.as_slice();
    if !rows.is_continued {
        border(output, widths)?;
    }
    if has_header {
        let (before, after) =
            if style.has_colours { (screen::CYAN, screen::PLAIN) } else { ("", "") };
        for (name, width) in rows.columns.iter().zip(widths) {
            let name = shown(style, name.into());
            write!(output, "| {before}{name}{after}")?;
            repeat(output, BLANKS, width - cells(&name) + 1)?;
        }
        output.write_all(b"|\n")?;
        border(output, widths)?;
    }
    for row in &rows.values {
        for (raw, width) in row.iter().zip(widths) {
            let text = shown(style, Cell::of(raw).text(null(style)));
            write!(output, "| {text}")?;
            repeat(output, BLANKS, width - cells(&text) + 1)?;
        }
        output.write_all(b"|\n")?;
        border(output, widths)?;
    }
    Ok(())
}

fn widen(widths: &mut Vec<usize>, style: &Style, rows: &Rows<'_>, has_header: bool) {
    let name_width = |name: &String| if has_header { cells(&shown(style, name.into())) } else { 0 };
    if !rows.is_continued {
        *widths = rows.columns.iter().map(name_width).collect();
    }
    for row in &rows.values {
        for (raw, width) in row.iter().zip(&mut *widths) {
            let text = shown(style, Cell::of(raw).text(null(style)));
            *width = cells(&text).max(*width);
        }
    }
}

fn null(style: &Style) -> &str {
    style.null_or(if style.is_rqlite { "<nil>" } else { "NULL" })
}

/// Escapes a value as the style requires.
fn shown<'t>(style: &Style, text: Cow<'t, str>) -> Cow<'t, str> {
    match (style.is_rqlite, style.is_terminal) {
        (true, false) => text,
        // Escape as `Screen` would, so that the widths are right.
        (true, true) => screen::escaped(text, screen::is_order),
        (false, _) => screen::escaped(text, char::is_control),
    }
}

/// Returns the display width. Control characters count as zero.
fn cells(text: &str) -> usize {
    text.split(char::is_control).map(str::width).sum()
}

fn border(output: &mut dyn Write, widths: &[usize]) -> io::Result<()> {
    for width in widths {
        output.write_all(b"+")?;
        repeat(output, DASHES, width + 2)?;
    }
    output.write_all(b"+\n")
}

fn repeat(output: &mut dyn Write, many: &[u8], mut count: usize) -> io::Result<()> {
    while count > 0 {
        let now = count.min(many.len());
        output.write_all(&many[..now])?;
        count -= now;
    }
    Ok(())
}
