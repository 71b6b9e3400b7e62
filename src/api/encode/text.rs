//! Streams query results as CSV, TSV or plain lines.
//!
//! These formats cannot represent an error. An error therefore replaces the response if nothing has
//! been sent yet, and otherwise aborts the connection.

use std::io::{self, ErrorKind};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::chunked;
use super::errors::ApiError;
use super::json::{push_double, push_integer, push_real};
use super::reply::{PLAIN, SQL_FAILED};
use super::results::{ResponseSink, ResultOptions};
use super::rows::{BUFFER_BYTES_MAX, OutcomeCounts};
use crate::common::util::separated::{
    TSV_NULL, escaped, formula_guard, name_needs_quotes, needs_quotes, within_quotes,
};
use crate::engine::db::outcome::{Cell, Columns, Outcome, Receiver, Row, StatementResult};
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
}

/// A response being encoded.
pub(super) struct TextEncoder<'s> {
    sink: &'s mut dyn ResponseSink,
    text: TextFormat,
    form: ResultOptions,
    /// The encoded bytes that have not been sent yet.
    buffer: Vec<u8>,
    /// The number of columns of the current statement.
    width: usize,
    /// The first error of a statement.
    error: Option<String>,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
    pub(super) counted: OutcomeCounts,
}

/// `Some` if a row may be sent in several chunks. The function returns whether the response is
/// still wanted.
type SpillCheck<'w> = Option<&'w dyn Fn() -> bool>;

impl<'s> TextEncoder<'s> {
    pub(super) fn new(
        sink: &'s mut dyn ResponseSink,
        text: TextFormat,
        form: ResultOptions,
    ) -> Self {
        let counted = OutcomeCounts::default();
        Self {
            sink,
            text,
            form,
            buffer: Vec::new(),
            width: 0,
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

    fn push_row(&mut self, row: &dyn Row, spills: SpillCheck<'_>) {
        let is_exact = self.form.exact || self.form.lossless;
        for at in 0..self.width {
            self.separate(at);
            match row.cell(at) {
                Cell::Null if self.text == TextFormat::Tsv => {
                    self.buffer.extend(TSV_NULL.as_bytes());
                }
                Cell::Null => {}
                Cell::Integer(value) => push_integer(&mut self.buffer, value),
                Cell::Real(f64::INFINITY) => self.buffer.extend(b"Infinity"),
                Cell::Real(f64::NEG_INFINITY) => self.buffer.extend(b"-Infinity"),
                Cell::Real(value) if is_exact => push_real(&mut self.buffer, value),
                Cell::Real(value) => push_double(&mut self.buffer, value),
                Cell::Text(text) => self.push_text(&text, needs_quotes, spills),
                Cell::Blob([]) => self.push_text("", needs_quotes, spills),
                Cell::Blob(bytes) => {
                    if self.form.no_formulas {
                        self.buffer.extend(formula_guard(&STANDARD.encode(&bytes[..1])).as_bytes());
                    }
                    for chunk in bytes.chunks(chunked::CHUNK_BYTES) {
                        self.push_chunk(&STANDARD.encode(chunk), spills);
                    }
                }
            }
        }
        self.buffer.push(b'\n');
    }

    fn separate(&mut self, at: usize) {
        if at > 0 {
            self.buffer.push(if self.text == TextFormat::Csv { b',' } else { b'\t' });
        }
    }

    fn push_text(
        &mut self,
        mut text: &str,
        quotes: fn(&str, &str) -> bool,
        spills: SpillCheck<'_>,
    ) {
        let quote = (self.text == TextFormat::Csv && quotes(text, "")).then_some(b'"');
        self.buffer.extend(quote);
        if self.form.no_formulas {
            self.buffer.extend(formula_guard(text).as_bytes());
        }
        while !text.is_empty() {
            let (chunk, rest) = text.split_at(text.floor_char_boundary(chunked::CHUNK_BYTES));
            match self.text {
                TextFormat::Csv => self.push_chunk(&within_quotes(chunk), spills),
                TextFormat::Tsv => self.push_chunk(&escaped(chunk), spills),
                TextFormat::Lines => self.push_chunk(chunk, spills),
            }
            text = rest;
        }
        self.buffer.extend(quote);
    }

    fn push_chunk(&mut self, chunk: &str, spills: SpillCheck<'_>) {
        self.buffer.extend(chunk.as_bytes());
        if let Some(is_wanted) = spills
            && self.buffer.len() >= BUFFER_BYTES_MAX
        {
            self.send(is_wanted);
        }
    }

    /// Also true after an error, because `send` then ends the read.
    fn should_send(&self) -> bool {
        self.error.is_some() || self.buffer.len() >= BUFFER_BYTES_MAX
    }
}

impl Receiver for TextEncoder<'_> {
    fn columns(&mut self, columns: Columns) {
        self.width = columns.names.len();
        if self.text == TextFormat::Lines {
            return;
        }
        for (at, name) in columns.names.iter().enumerate() {
            self.separate(at);
            self.push_text(name, name_needs_quotes, None);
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
        if self.error.is_none() {
            self.is_lost = self.is_lost || self.sink.send(&self.buffer, is_wanted).is_err();
        }
        self.buffer.clear();
        self.error.is_none() && !self.is_lost
    }
}
