//! Writes the formats with one row per line and a separator between values: csv, tsv and list.
//!
//! | format       | NULL              | quoting or escaping                                |
//! |--------------|-------------------|----------------------------------------------------|
//! | csv          | empty or `--null` | quotes where needed, see `write_csv`               |
//! | rqlite's csv | `NULL`            | as Go's `encoding/csv`; quotes a leading space too |
//! | tsv          | `\N` or `--null`  | `\t` `\n` `\r` `\\`                                |
//! | list         | empty or `--null` | none, as in sqlite3                                |

use std::borrow::Cow;
use std::io::{self, Write};

use super::cell::CellValue;
use super::{RowFormat, RowStyle};
use crate::client::results::Rows;
use crate::common::util::holes::has_hole;
use crate::common::util::separated::{self, TSV_NULL, escaped, formula_guard, within_quotes};

/// Writes CSV (RFC 4180) in which NULL can be distinguished from every text. A text is quoted if it
/// contains a comma, a quote or a line break, is empty, or would be read as NULL.
pub(super) fn write_csv(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let null = style.null_or("");
    // Also quote a long run of NUL bytes, which `import` would mistake for damage from a power
    // failure.
    let needs_quotes =
        |text: &str| separated::needs_quotes(text, null) || has_hole(text.as_bytes());
    let name_needs_quotes = |name: &str| separated::name_needs_quotes(name, null);
    let plain = |text: Cow<'_, str>| -> String {
        format!("{}{text}", if style.has_no_formulas { formula_guard(&text) } else { "" })
    };
    let field = |cell: CellValue<'_>| match cell {
        CellValue::Null => null.to_owned(),
        CellValue::Boolean(value) => u8::from(value).to_string(),
        CellValue::Text(text) => quoted(plain(text).into(), needs_quotes),
        other => quoted(other.text(null), needs_quotes),
    };
    let name = |name: &str| quoted(plain(name.into()).into(), name_needs_quotes);
    write_rows(output, style, rows, b",", &name, &field)
}

/// Writes CSV exactly as rqlite's shell does.
pub(super) fn write_as_go(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let needs_quotes = |text: &str| {
        text == "\\."
            || text.starts_with(char::is_whitespace)
            || text.contains([',', '"', '\n', '\r'])
    };
    let field = |cell: CellValue<'_>| quoted(cell.text(style.null_or("NULL")), needs_quotes);
    write_rows(output, style, rows, b",", &|name| quoted(name.into(), needs_quotes), &field)
}

pub(super) fn write_tsv(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let field = |cell: CellValue<'_>| match cell {
        CellValue::Null => style.null_or(TSV_NULL).to_owned(),
        CellValue::Boolean(value) => u8::from(value).to_string(),
        other => escaped(&other.text("")),
    };
    write_rows(output, style, rows, b"\t", &escaped, &field)
}

pub(super) fn write_list(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
) -> io::Result<()> {
    let field = |cell: CellValue<'_>| cell.text(style.null_or("")).into_owned();
    write_rows(output, style, rows, b"|", &str::to_owned, &field)
}

/// Writes the header and the rows. `name` formats a column name, and `field` a value. Only `list`
/// has no header by default.
fn write_rows(
    output: &mut dyn Write,
    style: &RowStyle,
    rows: &Rows<'_>,
    separator: &[u8],
    name: &dyn Fn(&str) -> String,
    field: &dyn Fn(CellValue<'_>) -> String,
) -> io::Result<()> {
    if style.headers.unwrap_or(style.format != RowFormat::List) && !rows.is_continued {
        write_row(output, separator, rows.columns.iter().map(|column| name(column)))?;
    }
    for row in rows.values.iter() {
        write_row(output, separator, row.iter().map(|raw| field(CellValue::from_json(raw))))?;
    }
    Ok(())
}

fn write_row(
    output: &mut dyn Write,
    separator: &[u8],
    fields: impl Iterator<Item = String>,
) -> io::Result<()> {
    for (index, field) in fields.enumerate() {
        if index > 0 {
            output.write_all(separator)?;
        }
        output.write_all(field.as_bytes())?;
    }
    output.write_all(b"\n")
}

fn quoted(text: Cow<'_, str>, needs_quotes: impl Fn(&str) -> bool) -> String {
    if needs_quotes(&text) {
        return format!("\"{}\"", within_quotes(&text));
    }
    text.into_owned()
}
