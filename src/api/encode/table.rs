//! Encodes one statement's rows as JSON, a row at a time.
//!
//! A column's declared type determines how its values are formatted; see [`Rendering`]. Output
//! starts only with the first row, because that row supplies the types of undeclared columns.

use super::chunked::{self, Spill};
use super::dates;
use super::json::{
    push_array, push_base64, push_byte_array, push_double, push_integer, push_positions, push_real,
    push_string,
};
use super::results::{BlobForm, ResultOptions};
use crate::engine::run::outcome::{Cell, Columns, Row};

/// The encoder for one result set.
pub(in crate::api) struct ResultSetEncoder {
    columns: Vec<OutputColumn>,
    /// Column order for associative output; see `sorted_indexes`.
    order: Vec<usize>,
    /// As in [`Columns`].
    untyped: Vec<usize>,
    options: ResultOptions,
    has_rows: bool,
}

struct OutputColumn {
    name: String,
    /// `"name":`, for objects.
    key: Vec<u8>,
    /// The declared type, or an empty string if the column has none.
    declared: String,
    rendering: Rendering,
    blobs: BlobForm,
}

impl ResultSetEncoder {
    pub(in crate::api) fn new(columns: Columns, options: ResultOptions) -> Self {
        let order = if options.associative { sorted_indexes(&columns.names) } else { Vec::new() };
        let (untyped, columns) = (columns.untyped, columns.names.into_iter().zip(columns.declared));
        let column = |(name, declared): (String, String)| {
            let key = if options.associative { key(&name) } else { Vec::new() };
            let rendering = match rendering_for(&declared) {
                _ if options.lossless => Rendering::Lossless,
                _ if options.exact => Rendering::Exact,
                Rendering::Boolean | Rendering::DateTime if options.stored => Rendering::Plain,
                other => other,
            };
            OutputColumn { key, name, rendering, declared, blobs: options.blobs }
        };
        Self { columns: columns.map(column).collect(), order, untyped, options, has_rows: false }
    }

    /// Appends a row, preceded by the heading if it is the first.
    pub(in crate::api) fn push_row(&mut self, out: &mut Vec<u8>, row: &dyn Row) {
        self.push_cells(out, row, |out, at, column| push_cell(out, row, at, column));
    }

    /// Like `push_row`, but lets `spill` flush `out` between cells and within a large cell.
    pub(in crate::api) fn push_large_row(
        &mut self,
        out: &mut Vec<u8>,
        row: &dyn Row,
        spill: Spill<'_>,
    ) {
        self.push_cells(out, row, |out, at, column| push_large(out, row, at, column, spill));
    }

    fn push_cells(
        &mut self,
        out: &mut Vec<u8>,
        row: &dyn Row,
        mut push: impl FnMut(&mut Vec<u8>, usize, &OutputColumn),
    ) {
        if self.has_rows {
            out.push(b',');
        } else {
            self.has_rows = true;
            self.push_heading(out, Some(row));
            out.extend(if self.options.associative { &b"\"rows\":["[..] } else { b"\"values\":[" });
        }
        if self.options.associative {
            return self.push_object(out, push);
        }
        push_array(out, self.columns.iter().enumerate(), |out, (at, column)| push(out, at, column));
    }

    fn push_object(
        &self,
        out: &mut Vec<u8>,
        mut push: impl FnMut(&mut Vec<u8>, usize, &OutputColumn),
    ) {
        out.push(b'{');
        for &index in &self.order {
            out.extend_from_slice(&self.columns[index].key);
            push(out, index, &self.columns[index]);
            out.push(b',');
        }
        out.pop_if(|last| *last == b',');
        out.push(b'}');
    }

    /// Closes the array of rows, or appends the heading if there were none.
    pub(in crate::api) fn push_end(&self, out: &mut Vec<u8>) {
        if self.has_rows {
            out.extend(b"],");
            return;
        }
        self.push_heading(out, None);
        if self.options.associative {
            out.extend(b"\"rows\":[],");
        }
    }

    /// Appends the names and types of the columns. An undeclared column gets the type of its value
    /// in the row `first`.
    fn push_heading(&self, out: &mut Vec<u8>, first: Option<&dyn Row>) {
        let kind = |index: usize| match (first, self.columns[index].declared.as_str()) {
            (Some(row), "") if row.text_bytes(index).is_some() => "text",
            (Some(row), "") => storage_class(&row.cell(index)),
            (_, declared) => declared,
        };
        if self.options.associative {
            out.extend(b"\"types\":");
            self.push_object(out, |out, index, _| push_string(out, kind(index)));
        } else {
            out.extend(b"\"columns\":");
            push_array(out, &self.columns, |out, column| push_string(out, &column.name));
            out.extend(b",\"types\":");
            push_array(out, 0..self.columns.len(), |out, index| push_string(out, kind(index)));
        }
        out.push(b',');
        // rqlite ignores the parameter, so the client needs this confirmation.
        if self.options.lossless {
            out.extend(b"\"lossless\":true,");
            if !self.untyped.is_empty() {
                out.extend(b"\"untyped\":");
                push_positions(out, &self.untyped);
                out.push(b',');
            }
        }
    }
}

fn key(name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(name.len() + 3);
    push_string(&mut out, name);
    out.push(b':');
    out
}

/// Returns the column indexes sorted by name. The last of several equal names wins.
fn sorted_indexes(names: &[String]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..names.len()).rev().collect();
    order.sort_by_key(|index| &names[*index]);
    order.dedup_by_key(|index| &names[*index]);
    order
}

/// How a column's values are formatted, by declared type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rendering {
    /// Text types: a blob is shown as text, with U+FFFD for invalid UTF-8.
    Text,
    /// `boolean`: an integer is true when it is above 0.
    Boolean,
    /// `date`, `datetime`, `timestamp`: text and integers as RFC 3339.
    DateTime,
    /// All others and expressions: a blob is base64 (or an array of numbers).
    Plain,
    /// Like `Plain`, but a real never looks like an integer.
    Exact,
    /// Like `Exact`, but infinity is written as a number, and text that contains U+FFFD is written
    /// as its raw bytes.
    Lossless,
}

/// Prefixes of text types other than `text` and `json`.
const TEXT_PREFIXES: &[&str] =
    &["varchar", "varying character", "nchar", "native character", "nvarchar", "clob"];

fn rendering_for(declared: &str) -> Rendering {
    match declared {
        "boolean" => Rendering::Boolean,
        "date" | "datetime" | "timestamp" => Rendering::DateTime,
        "text" | "json" => Rendering::Text,
        _ if TEXT_PREFIXES.iter().any(|prefix| declared.starts_with(prefix)) => Rendering::Text,
        _ => Rendering::Plain,
    }
}

fn storage_class(value: &Cell<'_>) -> &'static str {
    match value {
        Cell::Null => "",
        Cell::Integer(_) => "integer",
        Cell::Real(_) => "real",
        Cell::Text(_) => "text",
        Cell::Blob(_) => "blob",
    }
}

fn push_large(
    out: &mut Vec<u8>,
    row: &dyn Row,
    at: usize,
    column: &OutputColumn,
    spill: Spill<'_>,
) {
    spill(out);
    let is_large = |bytes: &&[u8]| bytes.len() > chunked::CHUNK_BYTES;
    if let Some(bytes) = row.text_bytes(at).filter(is_large) {
        let is_exact = str::from_utf8(bytes).is_ok_and(|text| !text.contains('\u{fffd}'));
        if column.rendering != Rendering::Lossless || is_exact {
            return chunked::push_text(out, bytes, spill);
        }
        return push_bytes_object(out, "$text", bytes, spill);
    }
    match &row.cell(at) {
        Cell::Text(text) if is_large(&text.as_bytes()) => {
            chunked::push_text(out, text.as_bytes(), spill);
        }
        Cell::Blob(bytes) if is_large(bytes) => match column.rendering {
            Rendering::Text => chunked::push_text(out, bytes, spill),
            _ => match column.blobs {
                BlobForm::Base64 => chunked::push_base64(out, bytes, spill),
                BlobForm::Array => chunked::push_byte_array(out, bytes, spill),
                BlobForm::Object => push_bytes_object(out, "$blob", bytes, spill),
            },
        },
        _ => push_cell(out, row, at, column),
    }
}

#[inline]
fn push_cell(out: &mut Vec<u8>, row: &dyn Row, at: usize, column: &OutputColumn) {
    let value = row.cell(at);
    // Text with a stored U+FFFD is also sent as bytes. A U+FFFD in a JSON string then always means
    // that the original bytes are unknown.
    if column.rendering == Rendering::Lossless
        && matches!(&value, Cell::Text(text) if text.contains(char::REPLACEMENT_CHARACTER))
        && let Some(bytes) = row.text_bytes(at)
    {
        return push_bytes_object(out, "$text", bytes, &mut |_| {});
    }
    match (&value, column.rendering) {
        (Cell::Null, _) => out.extend(b"null"),
        (Cell::Integer(value), Rendering::Boolean) => {
            out.extend(if *value > 0 { &b"true"[..] } else { b"false" });
        }
        (Cell::Integer(value), Rendering::DateTime)
            if let Some(date) = dates::from_integer(*value) =>
        {
            push_string(out, &date);
        }
        (Cell::Integer(value), _) => push_integer(out, *value),
        (Cell::Real(value), Rendering::Lossless) if value.is_infinite() => {
            out.extend(if *value > 0.0 { &b"9.0e+999"[..] } else { b"-9.0e+999" });
        }
        (Cell::Real(value), Rendering::Exact | Rendering::Lossless) => push_real(out, *value),
        (Cell::Real(value), _) => push_double(out, *value),
        (Cell::Text(text), Rendering::DateTime) => {
            push_string(out, dates::from_text(text).as_deref().unwrap_or(text));
        }
        (Cell::Text(text), _) => push_string(out, text),
        (Cell::Blob(bytes), Rendering::Text) => {
            push_string(out, &String::from_utf8_lossy(bytes));
        }
        (Cell::Blob(bytes), _) => match column.blobs {
            BlobForm::Base64 => push_base64(out, bytes),
            BlobForm::Array => push_byte_array(out, bytes),
            BlobForm::Object => push_bytes_object(out, "$blob", bytes, &mut |_| {}),
        },
    }
}

/// Appends `{"key":"base64"}`.
fn push_bytes_object(out: &mut Vec<u8>, key: &str, bytes: &[u8], spill: Spill<'_>) {
    out.push(b'{');
    push_string(out, key);
    out.push(b':');
    chunked::push_base64(out, bytes, spill);
    out.push(b'}');
}
