//! Streams query results as CSV, TSV or plain lines.
//!
//! These have no place for an error. So an error replaces a response that has not begun, and aborts
//! the connection of one that has.

use std::io::{self, ErrorKind};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::errors::Failure;
use super::json::{push_double, push_integer, push_real};
use super::pieces;
use super::reply::{PLAIN, SQL_FAILED};
use super::results::{Form, Sink};
use super::rows::{Counted, KEPT_BYTES_MAX};
use crate::db::outcome::{Cell, Columns, Outcome, Receiver, Row, StatementResult};
use crate::node::ReadError;
use crate::separated::{
    TSV_NULL, escaped, formula_guard, name_needs_quotes, needs_quotes, within_quotes,
};

/// A value of the parameter `format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Text {
    Csv,
    Tsv,
    /// No header, tabs between the values, and nothing escaped.
    Lines,
}

#[derive(Debug, thiserror::Error)]
#[error("format is not valid: use csv, tsv, lines or json")]
pub(in crate::api) struct BadFormat;

impl Text {
    /// `None` is JSON.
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
pub(super) struct Written<'s> {
    sink: &'s mut dyn Sink,
    text: Text,
    form: Form,
    /// Not sent yet.
    kept: Vec<u8>,
    width: usize,
    /// The first error of a statement.
    error: Option<String>,
    /// The client is gone, or sending was abandoned.
    is_lost: bool,
    pub(super) counted: Counted,
}

/// Given if a row may be sent in pieces. It tells whether the response is still wanted.
type Spills<'w> = Option<&'w dyn Fn() -> bool>;

impl<'s> Written<'s> {
    pub(super) fn new(sink: &'s mut dyn Sink, text: Text, form: Form) -> Self {
        let counted = Counted::default();
        Self { sink, text, form, kept: Vec::new(), width: 0, error: None, is_lost: false, counted }
    }

    /// Returns the last bytes unsent.
    pub(super) fn finish(self, ran: Result<(), ReadError>) -> io::Result<Vec<u8>> {
        let (status, error) = match (self.error, ran) {
            _ if self.is_lost => return Err(ErrorKind::ConnectionAborted.into()),
            (None, Ok(())) => return Ok(self.kept),
            (Some(error), _) => (SQL_FAILED, error),
            (None, Err(error)) => Failure::from(error).of_running_read(true),
        };
        if self.sink.has_begun() {
            return Err(io::Error::other(error));
        }
        self.sink.set_status(status);
        Ok(format!("{error}\n").into_bytes())
    }

    fn push_row(&mut self, row: &dyn Row, spills: Spills<'_>) {
        let is_exact = self.form.exact || self.form.lossless;
        for at in 0..self.width {
            self.separate(at);
            match row.cell(at) {
                Cell::Null if self.text == Text::Tsv => self.kept.extend(TSV_NULL.as_bytes()),
                Cell::Null => {}
                Cell::Integer(value) => push_integer(&mut self.kept, value),
                Cell::Real(f64::INFINITY) => self.kept.extend(b"Infinity"),
                Cell::Real(f64::NEG_INFINITY) => self.kept.extend(b"-Infinity"),
                Cell::Real(value) if is_exact => push_real(&mut self.kept, value),
                Cell::Real(value) => push_double(&mut self.kept, value),
                Cell::Text(text) => self.push_text(&text, needs_quotes, spills),
                Cell::Blob([]) => self.push_text("", needs_quotes, spills),
                Cell::Blob(bytes) => {
                    if self.form.no_formulas {
                        self.kept.extend(formula_guard(&STANDARD.encode(&bytes[..1])).as_bytes());
                    }
                    for piece in bytes.chunks(pieces::BYTES) {
                        self.push_piece(&STANDARD.encode(piece), spills);
                    }
                }
            }
        }
        self.kept.push(b'\n');
    }

    fn separate(&mut self, at: usize) {
        if at > 0 {
            self.kept.push(if self.text == Text::Csv { b',' } else { b'\t' });
        }
    }

    fn push_text(&mut self, mut text: &str, quotes: fn(&str, &str) -> bool, spills: Spills<'_>) {
        let quote = (self.text == Text::Csv && quotes(text, "")).then_some(b'"');
        self.kept.extend(quote);
        if self.form.no_formulas {
            self.kept.extend(formula_guard(text).as_bytes());
        }
        while !text.is_empty() {
            let (piece, rest) = text.split_at(text.floor_char_boundary(pieces::BYTES));
            match self.text {
                Text::Csv => self.push_piece(&within_quotes(piece), spills),
                Text::Tsv => self.push_piece(&escaped(piece), spills),
                Text::Lines => self.push_piece(piece, spills),
            }
            text = rest;
        }
        self.kept.extend(quote);
    }

    fn push_piece(&mut self, piece: &str, spills: Spills<'_>) {
        self.kept.extend(piece.as_bytes());
        if let Some(is_wanted) = spills
            && self.kept.len() >= KEPT_BYTES_MAX
        {
            self.send(is_wanted);
        }
    }

    /// After an error, `send` ends the read.
    fn is_enough(&self) -> bool {
        self.error.is_some() || self.kept.len() >= KEPT_BYTES_MAX
    }
}

impl Receiver for Written<'_> {
    fn columns(&mut self, columns: Columns) {
        self.width = columns.names.len();
        if self.text == Text::Lines {
            return;
        }
        for (at, name) in columns.names.iter().enumerate() {
            self.separate(at);
            self.push_text(name, name_needs_quotes, None);
        }
        self.kept.push(b'\n');
    }

    fn row(&mut self, row: &dyn Row) -> bool {
        self.push_row(row, None);
        self.is_enough()
    }

    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        self.push_row(row, Some(is_wanted));
        !self.is_enough() && !self.is_lost || self.send(is_wanted)
    }

    fn end(&mut self, outcome: Outcome<()>) -> bool {
        self.counted.outcomes += 1;
        if let StatementResult::Failed(error) = outcome.result {
            self.counted.failures += 1;
            self.error.get_or_insert(error);
        }
        self.is_enough()
    }

    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool {
        if self.error.is_none() {
            self.is_lost = self.is_lost || self.sink.send(&self.kept, is_wanted).is_err();
        }
        self.kept.clear();
        self.error.is_none() && !self.is_lost
    }
}
