//! Streams query results as CSV, TSV or plain lines.
//!
//! These formats cannot represent an error. An error therefore replaces the response if nothing has
//! been sent yet, and otherwise aborts the connection.

use std::io::{self, ErrorKind};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::chunked::{self, Spill};
use super::errors::ApiError;
use super::json::{push_double, push_integer, push_real};
use super::reply::{PLAIN, SQL_FAILED};
use super::results::{BufferedRow, ResponseSink, ResultOptions};
use super::rows::{BUFFER_BYTES_MAX, OutcomeCounts};
use crate::common::util::column_kind::ColumnKind;
use crate::common::util::separated::{Escaping, FieldWriter, TSV_NULL};
use crate::engine::run::outcome::{Cell, Columns, Outcome, Receiver, Row, Rows, StatementResult};
use crate::node::ReadError;

/// A value of the parameter `format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum TextFormat {
    Csv,
    Tsv,
    /// No header, tabs between the values, and nothing escaped.
    Lines,
}

#[derive(Debug, thiserror::Error)]
#[error("format is not valid: use csv, tsv, lines or json")]
pub(in crate::api) struct BadFormat;

impl TextFormat {
    /// Parses the parameter `format`. Returns `None` for JSON, which is the default.
    pub(in crate::api) fn named(name: Option<&str>) -> Result<Option<Self>, BadFormat> {
        match name {
            None | Some("json") => Ok(None),
            Some("csv") => Ok(Some(Self::Csv)),
            Some("tsv") => Ok(Some(Self::Tsv)),
            Some("lines") => Ok(Some(Self::Lines)),
            Some(_) => Err(BadFormat),
        }
    }

    pub(in crate::api) const fn content_type(self) -> &'static str {
        match self {
            Self::Csv => "text/csv; charset=utf-8",
            Self::Tsv => "text/tab-separated-values; charset=utf-8",
            Self::Lines => PLAIN,
        }
    }

    const fn fields(self, formula_guard: Option<u8>) -> FieldWriter<'static> {
        let (escaping, null) = match self {
            Self::Csv => (Escaping::Csv, ""),
            Self::Tsv => (Escaping::Tsv, TSV_NULL),
            Self::Lines => (Escaping::None, ""),
        };
        FieldWriter { escaping, null, formula_guard }
    }

    const fn separator(self) -> u8 {
        if matches!(self, Self::Csv) { b',' } else { b'\t' }
    }
}

/// A response being encoded.
pub(super) struct TextEncoder<'s> {
    sink: &'s mut dyn ResponseSink,
    text: TextFormat,
    options: ResultOptions,
    /// The encoded bytes that have not been sent yet.
    buffer: Vec<u8>,
    /// The columns of the current statement.
    kinds: Vec<ColumnKind>,
    /// The first error of a statement.
    error: Option<String>,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
    pub(super) counted: OutcomeCounts,
}

impl<'s> TextEncoder<'s> {
    pub(super) fn new(
        sink: &'s mut dyn ResponseSink,
        text: TextFormat,
        options: ResultOptions,
    ) -> Self {
        let counted = OutcomeCounts::default();
        Self {
            sink,
            text,
            options,
            buffer: Vec::new(),
            kinds: Vec::new(),
            error: None,
            is_lost: false,
            counted,
        }
    }

    /// Completes the response, and returns its final bytes for the caller to send.
    pub(super) fn finish(self, result: Result<(), ReadError>) -> io::Result<Vec<u8>> {
        let (status, error) = match (self.error, result) {
            _ if self.is_lost => return Err(ErrorKind::ConnectionAborted.into()),
            (None, Ok(())) => return Ok(self.buffer),
            (Some(error), _) => (SQL_FAILED, error),
            (None, Err(error)) => ApiError::from(error).into_read_failure(true),
        };
        if self.sink.has_begun() {
            return Err(io::Error::other(error));
        }
        self.sink.set_status(status);
        Ok(format!("{error}\n").into_bytes())
    }

    /// Appends a row. With `is_wanted`, a long row is sent in several chunks.
    fn push_row(&mut self, row: &dyn Row, is_wanted: Option<&dyn Fn() -> bool>) {
        let (text, options, kinds) = (self.text, self.options, std::mem::take(&mut self.kinds));
        let mut out = std::mem::take(&mut self.buffer);
        let spill = &mut |out: &mut Vec<u8>| {
            if let Some(is_wanted) = is_wanted
                && out.len() >= BUFFER_BYTES_MAX
            {
                self.send_part(out, is_wanted);
            }
        };
        for (at, kind) in kinds.iter().enumerate() {
            if at > 0 {
                out.push(text.separator());
            }
            push_cell(&mut out, &row.cell(at), *kind, text, options, spill);
        }
        out.push(b'\n');
        (self.buffer, self.kinds) = (out, kinds);
    }

    /// Sends and empties `part`. After an error, only empties it.
    fn send_part(&mut self, part: &mut Vec<u8>, is_wanted: &dyn Fn() -> bool) {
        if self.error.is_none() {
            self.is_lost = self.is_lost || self.sink.send(part, is_wanted).is_err();
        }
        part.clear();
    }

    /// Also true after an error, because `send` then ends the read.
    fn should_send(&self) -> bool {
        self.error.is_some() || self.buffer.len() >= BUFFER_BYTES_MAX
    }
}

/// Encodes rows that are in memory as CSV.
pub(in crate::api) fn encode_csv(rows: &Rows, has_header: bool, options: ResultOptions) -> Vec<u8> {
    let mut sink = ClosedSink;
    let mut encoder = TextEncoder::new(&mut sink, TextFormat::Csv, options);
    encoder.columns(rows.heading());
    if !has_header {
        encoder.buffer.clear();
    }
    for row in rows.values.chunks_exact(rows.columns.len().max(1)) {
        encoder.push_row(&BufferedRow(row), None);
    }
    encoder.buffer
}

/// The sink of an encoder that keeps all its output in its buffer.
struct ClosedSink;

impl ResponseSink for ClosedSink {
    fn send(&mut self, _: &[u8], _: &dyn Fn() -> bool) -> io::Result<()> {
        Err(ErrorKind::NotConnected.into())
    }

    fn has_begun(&self) -> bool {
        false
    }

    fn set_status(&mut self, _: u16) {}
}

fn push_cell(
    out: &mut Vec<u8>,
    cell: &Cell<'_>,
    kind: ColumnKind,
    text: TextFormat,
    options: ResultOptions,
    spill: Spill<'_>,
) {
    let fields = text.fields(options.formula_guard);
    match cell {
        Cell::Null => out.extend(fields.null.as_bytes()),
        Cell::Integer(value) => push_integer(out, *value),
        Cell::Real(f64::INFINITY) => out.extend(b"Infinity"),
        Cell::Real(f64::NEG_INFINITY) => out.extend(b"-Infinity"),
        Cell::Real(value) if options.exact || options.lossless => push_real(out, *value),
        Cell::Real(value) => push_double(out, *value),
        Cell::Text(text) => fields.push_text(out, text.as_bytes(), kind, spill),
        Cell::Blob(bytes) => {
            // Base64 needs no escaping, so only its start can need quotes or look like a formula.
            let (start, rest) = bytes.split_at(bytes.len().min(chunked::CHUNK_BYTES));
            fields.push_text(out, STANDARD.encode(start).as_bytes(), ColumnKind::Text, spill);
            for chunk in rest.chunks(chunked::CHUNK_BYTES) {
                out.extend(STANDARD.encode(chunk).as_bytes());
                spill(out);
            }
        }
    }
}

impl Receiver for TextEncoder<'_> {
    fn columns(&mut self, columns: Columns) {
        let kind = |at| {
            let declared = columns.declared.get(at).map_or("", String::as_str);
            ColumnKind::of_result(declared, columns.untyped.contains(&at))
        };
        self.kinds = (0..columns.names.len()).map(kind).collect();
        if self.text == TextFormat::Lines {
            return;
        }
        for (at, name) in columns.names.iter().enumerate() {
            if at > 0 {
                self.buffer.push(self.text.separator());
            }
            self.text.fields(self.options.formula_guard).push_name(&mut self.buffer, name);
        }
        self.buffer.push(b'\n');
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        self.push_row(row, None);
        self.should_send()
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        self.push_row(row, Some(is_wanted));
        !self.should_send() && !self.is_lost || self.send(is_wanted)
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        self.counted.outcomes += 1;
        if let StatementResult::Failed(error) = outcome.result {
            self.counted.failures += 1;
            self.error.get_or_insert(error);
        }
        self.should_send()
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        let mut buffer = std::mem::take(&mut self.buffer);
        self.send_part(&mut buffer, is_wanted);
        self.buffer = buffer;
        self.error.is_none() && !self.is_lost
    }
}
