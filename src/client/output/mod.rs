//! Writes rows in eight formats. Output is streamed and needs no extra memory per row.
//!
//! | file      | purpose            |
//! |-----------|--------------------|
//! | cell      | decodes one value  |
//! | table     | aligned columns    |
//! | separated | csv, tsv and list  |
//! | json      | json and jsonl     |
//! | line      | one line per value |
//! | insert    | SQL statements     |

mod cell;
mod insert;
mod json;
mod line;
mod separated;
mod table;

use std::io::{self, Write};

use super::results::Rows;

/// How rows are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Aligned columns with a border, as rqlite's shell draws them
    Table,
    /// Separated by commas, quoted where needed; NULL is nothing, and empty text is ""
    Csv,
    /// Separated by tabs; tabs, line ends and backslashes escaped, NULL is \N
    Tsv,
    /// An array of objects; a duplicate column name gets the suffix :1
    Json,
    /// One JSON object per line
    Jsonl,
    /// A line for each value
    Line,
    /// Separated by bars, without a header
    List,
    /// INSERT statements
    Insert,
}

/// An output format and its options.
#[derive(Clone, Debug)]
pub(super) struct Style {
    pub(super) format: Format,
    /// Whether to print column names. `None` is the format's default. JSON and `line` always do.
    pub(super) headers: Option<bool>,
    /// The text for NULL. `None` is the format's default. JSON and SQL ignore it.
    pub(super) null: Option<String>,
    /// The table that INSERT statements name.
    pub(super) table: String,
    /// Whether to put `'` before text that a spreadsheet would run as a formula.
    pub(super) has_no_formulas: bool,
    /// Exactly as rqlite's shell writes it: JSON with sorted keys and escaped HTML.
    pub(super) is_rqlite: bool,
    /// Whether the output is a terminal.
    pub(super) is_terminal: bool,
    /// Whether headers may be coloured.
    pub(super) has_colours: bool,
}

impl Format {
    /// Whether to request blobs as byte arrays, to distinguish them from text.
    pub(super) fn needs_blob_array(self) -> bool {
        self == Format::Insert
    }

    /// Whether to request dates and booleans as stored, for later import or comparison.
    pub(super) fn needs_stored(self) -> bool {
        matches!(self, Format::Csv | Format::Tsv | Format::Insert | Format::List | Format::Line)
    }
}

impl Style {
    fn null_or<'s>(&'s self, habit: &'s str) -> &'s str {
        self.null.as_deref().unwrap_or(habit)
    }
}

/// Writes all rows of one result.
pub(super) fn write(output: &mut dyn Write, style: &Style, rows: &Rows<'_>) -> io::Result<()> {
    match style.format {
        Format::Table => table::write(output, style, rows),
        Format::Csv if style.is_rqlite => separated::write_as_go(output, style, rows),
        Format::Csv => separated::write_csv(output, style, rows),
        Format::Tsv => separated::write_tsv(output, style, rows),
        Format::Json if style.is_rqlite => json::write_as_go(output, rows),
        Format::Json => json::write_array(output, rows),
        Format::Jsonl => json::write_lines(output, rows),
        Format::Line => line::write(output, style, rows),
        Format::List => separated::write_list(output, style, rows),
        Format::Insert => insert::write(output, style, rows),
    }
}

#[cfg(test)]
mod tests;
