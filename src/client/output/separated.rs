//! Writes the formats with one row per line and a separator between values: csv, tsv and list.
//!
//! | format | NULL              | a text is distinguished from other values by   |
//! |--------|-------------------|------------------------------------------------|
//! | csv    | empty or `--null` | quotes                                         |
//! | tsv    | `\N` or `--null`  | its doubled backslashes                        |
//! | list   | empty or `--null` | nothing, as in sqlite3                         |

use std::io::{self, Write};

use super::cell::CellValue;
use super::{RowFormat, RowStyle, write_rows};
use crate::client::sender::results::Rows;
use crate::common::util::column_kind::ColumnKind;
use crate::common::util::separated::{Escaping, FieldWriter, TSV_NULL};

/// Writes the header and the rows. Only `list` has no header by default.
pub(super) fn write(output: &mut dyn Write, style: &RowStyle, rows: &Rows<'_>) -> io::Result<()> {
    let (separator, escaping, null) = match style.format {
        RowFormat::Csv => (b',', Escaping::Csv, ""),
        RowFormat::Tsv => (b'\t', Escaping::Tsv, TSV_NULL),
        _ => (b'|', Escaping::None, ""),
    };
    let null = style.null_or(null);
    let formula_guard = style.has_no_formulas.then_some(b'\'');
    let fields = FieldWriter { escaping, null, formula_guard };
    if style.headers.unwrap_or(style.format != RowFormat::List) && !rows.is_continued {
        let mut header = Vec::new();
        push_line(&mut header, separator, rows.columns.iter(), |out, name| {
            fields.push_name(out, name);
        });
        output.write_all(&header)?;
    }
    let kinds: Vec<_> = (0..rows.columns.len()).map(|column| rows.kind(column)).collect();
    write_rows(output, rows, |out, row, _| {
        push_line(out, separator, row.iter().zip(&kinds), |out, (raw, kind)| {
            push_cell(out, CellValue::from_json(raw), *kind, fields, style);
        });
    })
}

fn push_line<T>(
    out: &mut Vec<u8>,
    separator: u8,
    items: impl Iterator<Item = T>,
    push: impl Fn(&mut Vec<u8>, T),
) {
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(separator);
        }
        push(out, item);
    }
    out.push(b'\n');
}

fn push_cell(
    out: &mut Vec<u8>,
    cell: CellValue<'_>,
    kind: ColumnKind,
    fields: FieldWriter<'_>,
    style: &RowStyle,
) {
    match cell {
        // With `--null 0`, the number 0 needs quotes.
        CellValue::Number(digits) if fields.escaping == Escaping::Csv && digits == fields.null => {
            out.extend_from_slice(format!("\"{digits}\"").as_bytes());
        }
        CellValue::Number(digits) => out.extend_from_slice(digits.as_bytes()),
        CellValue::Text(_) | CellValue::Bytes(_) | CellValue::Other(_) => {
            fields.push_text(out, &cell.printed(style, fields.null), kind, &mut |_| {});
        }
        CellValue::Null | CellValue::Boolean(_) | CellValue::Blob(_) => {
            out.extend_from_slice(&cell.printed(style, fields.null));
        }
    }
}
