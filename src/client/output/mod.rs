//! Prints query results in eight formats. Output is streamed and needs no extra memory per row.
//!
//! A long result arrives in several parts (see `client::parts`). `Printer` carries the state from
//! one part to the next, so that they print as one result.
//!
//! | file      | purpose                                       |
//! |-----------|-----------------------------------------------|
//! | cell      | decodes and formats one value                 |
//! | loss      | detects output that differs from stored values |
//! | table     | the formats table and line                    |
//! | separated | the formats csv, tsv and list                 |
//! | json      | the formats json and jsonl                    |
//! | insert    | SQL INSERT statements                         |

mod cell;
mod insert;
mod json;
mod loss;
mod separated;
mod table;

use std::io::{self, Write};

use super::results::Rows;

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
    /// Whether `--stored` was given.
    pub(super) is_stored: bool,
    /// Whether to put `'` before text that a spreadsheet would run as a formula.
    pub(super) has_no_formulas: bool,
    /// Whether to imitate rqlite's shell exactly, for example with sorted keys and escaped HTML in
    /// JSON.
    pub(super) is_rqlite: bool,
    /// Whether the output is a terminal.
    pub(super) is_terminal: bool,
    /// Whether headers may be coloured.
    pub(super) has_colours: bool,
}

/// The query parameters that request exactly the stored values. An older server understands only
/// the first three, which come close.
pub(super) const LOSSLESS: &str = "stored&blob_array&exact&lossless";

impl RowStyle {
    /// Whether the output promises exactly the stored values.
    fn is_lossless(&self) -> bool {
        self.format == RowFormat::Insert
            || (self.is_stored && matches!(self.format, RowFormat::Json | RowFormat::Jsonl))
    }

    /// Returns the query parameters that make the server encode values as this style needs them.
    pub(super) fn parameters(&self) -> Option<&'static str> {
        match self.format {
            _ if self.is_lossless() => Some(LOSSLESS),
            _ if self.is_stored => Some("stored&exact"),
            RowFormat::Table | RowFormat::Json | RowFormat::Jsonl => None,
            RowFormat::Csv
            | RowFormat::Tsv
            | RowFormat::Insert
            | RowFormat::List
            | RowFormat::Line => Some("stored"),
        }
    }

    fn null_or<'s>(&'s self, fallback: &'s str) -> &'s str {
        self.null.as_deref().unwrap_or(fallback)
    }
}

/// Writes results, and keeps the state that the parts of one result share.
#[derive(Debug, Default)]
pub(super) struct Printer {
    /// The widths of a table's columns so far.
    widths: Vec<usize>,
    /// The last warning about inexact values, so that it is not repeated.
    loss: Option<String>,
}

impl Printer {
    /// Returns how `rows` differ from the stored values, unless the same was already reported for
    /// an earlier part.
    pub(super) fn new_loss<'r>(
        &mut self,
        style: &RowStyle,
        rows: &'r Rows<'_>,
    ) -> Option<ExportLoss<'r>> {
        let loss = ExportLoss::detect(style, rows)?;
        let previous = self.loss.replace(loss.to_string());
        (previous != self.loss).then_some(loss)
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
            RowFormat::Csv if style.is_rqlite => separated::write_as_go(output, style, rows),
            RowFormat::Csv => separated::write_csv(output, style, rows),
            RowFormat::Tsv => separated::write_tsv(output, style, rows),
            RowFormat::Json if style.is_rqlite => json::write_as_go(output, rows),
            RowFormat::Json => json::write_array(output, rows),
            RowFormat::Jsonl => json::write_lines(output, rows),
            RowFormat::Line => table::write_lines(output, style, rows),
            RowFormat::List => separated::write_list(output, style, rows),
            RowFormat::Insert => insert::write(output, style, rows),
        }
    }
}

#[cfg(test)]
mod tests;
