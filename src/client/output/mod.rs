//! Prints query results in eight formats. Every format shows the stored values, whatever the declared
//! type of their column. Output is streamed and needs no extra memory per row.
//!
//! A long result arrives in several parts (see `client::parts`). `Printer` carries the state from
//! one part to the next, so that they print as one result.
//!
//! | file      | purpose                                       |
//! |-----------|-----------------------------------------------|
//! | cell      | decodes and formats one value                 |
//! | loss      | detects a response that lacks stored values   |
//! | table     | the formats table and line                    |
//! | separated | the formats csv, tsv and list                 |
//! | json      | the formats json and jsonl                    |
//! | insert    | SQL INSERT statements                         |

mod cell;
mod insert;
mod json;
mod loss;
pub(super) mod read_ahead;
pub(super) mod screen;
mod separated;
mod table;

use std::io::{self, Write};

use serde_json::value::RawValue;

use super::sender::results::Rows;
use super::terminal;

pub(super) use cell::CellValue;
pub(super) use insert::insert_head;
pub(super) use loss::ExportLoss;

/// How rows are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RowFormat {
    /// Aligned columns with a border, as rqlite's shell draws them
    #[default]
    Table,
    /// Comma-separated, quoted where needed; NULL is an empty field, and empty text is ""
    Csv,
    /// Tab-separated; tabs, line breaks and backslashes are escaped, and NULL is \N
    Tsv,
    /// An array of objects; a duplicate column name gets the suffix :1
    Json,
    /// One JSON object per line
    Jsonl,
    /// One line per value
    Line,
    /// Separated by |, without a header
    List,
    /// INSERT statements
    Insert,
}

/// An output format and its options.
#[derive(Clone, Debug, Default)]
pub(super) struct RowStyle {
    pub(super) format: RowFormat,
    /// Whether to print column names. `None` is the format's default. JSON and `line` always do.
    pub(super) headers: Option<bool>,
    /// The text for NULL. `None` is the format's default. JSON and SQL ignore it.
    pub(super) null: Option<String>,
    /// The table name for INSERT statements.
    pub(super) table: String,
    /// Whether a blob is printed as the list of its bytes.
    pub(super) has_blob_arrays: bool,
    /// Whether to put `'` before text that a spreadsheet would run as a formula.
    pub(super) has_no_formulas: bool,
    /// Whether tables and JSON have the layout of rqlite's shell, such as sorted keys.
    pub(super) is_rqlite: bool,
    /// Whether the output is a terminal.
    pub(super) is_terminal: bool,
    /// Whether headers may be coloured.
    pub(super) has_colours: bool,
}

/// The query parameters that request exactly the stored values. A server that does not know
/// `blob_object` sends the much longer arrays.
pub(super) const LOSSLESS: &str = "lossless&blob_object&blob_array";

/// The number of bytes that are formatted before they are written.
const BUFFER_BYTES: usize = 64 << 10;

impl RowStyle {
    fn null_or<'s>(&'s self, fallback: &'s str) -> &'s str {
        self.null.as_deref().unwrap_or(fallback)
    }
}

/// Writes results, and keeps the state that the parts of one result share.
#[derive(Debug, Default)]
pub(super) struct Printer {
    /// The widths of a table's columns so far.
    widths: Vec<usize>,
    /// Whether the user has been warned about inexact values in this result.
    has_warned: bool,
}

impl Printer {
    /// Warns, once per result, if the server may not have sent the stored values.
    pub(super) fn report_loss(&mut self, rows: &Rows<'_>) {
        if !self.has_warned
            && let Some(loss) = ExportLoss::detect(rows)
        {
            self.has_warned = true;
            terminal::warn(loss);
        }
    }

    /// Writes the rows of a result, or of one part of it.
    pub(super) fn write(
        &mut self,
        output: &mut dyn Write,
        style: &RowStyle,
        rows: &Rows<'_>,
    ) -> io::Result<()> {
        if !rows.is_continued {
            *self = Printer::default();
        }
        match style.format {
            RowFormat::Table => table::write(output, style, rows, &mut self.widths),
            RowFormat::Csv | RowFormat::Tsv | RowFormat::List => {
                separated::write(output, style, rows)
            }
            RowFormat::Json if style.is_rqlite => json::write_as_go(output, style, rows),
            RowFormat::Json => json::write_array(output, style, rows),
            RowFormat::Jsonl => json::write_lines(output, style, rows),
            RowFormat::Line => table::write_lines(output, style, rows),
            RowFormat::Insert => insert::write(output, style, rows),
        }
    }
}

/// Writes the bytes that `push` appends for each row. It also learns whether the row is the first of
/// its result. Formatting into a vector is much faster than a call of `output` for each value.
fn write_rows(
    output: &mut dyn Write,
    rows: &Rows<'_>,
    mut push: impl FnMut(&mut Vec<u8>, &[&RawValue], bool),
) -> io::Result<()> {
    let mut buffer = Vec::new();
    for (number, row) in rows.values.iter().enumerate() {
        push(&mut buffer, row, number == 0 && !rows.is_continued);
        if buffer.len() >= BUFFER_BYTES {
            output.write_all(&buffer)?;
            buffer.clear();
        }
    }
    output.write_all(&buffer)
}

#[cfg(test)]
mod tests;
