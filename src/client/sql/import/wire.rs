//! Encodes rows for the server, each as an INSERT with literal values.

use super::form::{InsertForm, KeyError};
use super::values::Value;
use crate::engine::export::dump::literal;

/// The rows for one request.
pub(super) struct Rows {
    /// The statements that create the table and add its columns. They precede the rows.
    pub(super) setup: Vec<String>,
    /// The statements of the rows, possibly followed by an unfinished one.
    text: Vec<u8>,
    pub(super) places: Vec<RowPlace>,
    /// The number of values in the current row, and the positions of its NULLs.
    values: usize,
    nulls: Vec<usize>,
    rows_max: usize,
    pub(super) bytes_max: usize,
}

/// Where a row is in the input and in the SQL.
#[derive(Clone, Copy)]
pub(super) struct RowPlace {
    pub(super) line: u64,
    pub(super) last_line: u64,
    end: usize,
}

impl Rows {
    /// Creates a buffer that is full at `rows_max` rows, or once its SQL exceeds `bytes_max`.
    pub(super) fn new(rows_max: u32, bytes_max: usize) -> Self {
        let rows_max = usize::try_from(rows_max).unwrap_or(usize::MAX);
        let (setup, text, places, nulls) = Default::default();
        Self { setup, text, places, values: 0, nulls, rows_max, bytes_max }
    }

    /// Begins a row, and discards any row that was not finished.
    pub(super) fn begin(&mut self, form: &InsertForm) {
        self.text.truncate(self.sql().len());
        self.text.extend_from_slice(&form.head);
        self.values = 0;
        self.nulls.clear();
    }

    #[inline]
    pub(super) fn push(&mut self, value: &Value<'_>) {
        let out = &mut self.text;
        if self.values > 0 {
            out.push(b',');
        }
        match value {
            Value::Null => {
                self.nulls.push(self.values);
                out.extend_from_slice(b"NULL");
            }
            Value::Integer(number) => literal::push_integer(out, *number),
            Value::Number(digits) => out.extend_from_slice(digits.as_bytes()),
            Value::Real(number) => literal::push_real(out, *number),
            Value::Text(text) if literal::needs_escapes(text) => {
                literal::push_text(out, text.as_bytes());
            }
            Value::Text(text) => literal::push_verbatim(out, text.as_bytes()),
            Value::Bytes(text) => literal::push_text(out, text),
            Value::Blob(bytes) => literal::push_blob(out, bytes),
        }
        self.values += 1;
    }

    /// Like `push`, for a text that is known to need no escapes.
    #[inline]
    pub(super) fn push_verbatim(&mut self, text: &str) {
        if self.values > 0 {
            self.text.push(b',');
        }
        literal::push_verbatim(&mut self.text, text.as_bytes());
        self.values += 1;
    }

    pub(super) fn finish(
        &mut self,
        form: &InsertForm,
        line: u64,
        last_line: u64,
    ) -> Result<(), KeyError> {
        self.text.extend_from_slice(form.tail(&self.nulls)?.as_bytes());
        self.places.push(RowPlace { line, last_line, end: self.text.len() });
        Ok(())
    }

    pub(super) fn count(&self) -> u64 {
        self.places.len() as u64
    }

    pub(super) fn is_full(&self) -> bool {
        self.places.len() >= self.rows_max || self.sql().len() > self.bytes_max
    }

    /// Returns the statements of all rows as a script.
    pub(super) fn sql(&self) -> &[u8] {
        &self.text[..self.places.last().map_or(0, |place| place.end)]
    }

    pub(super) fn statement(&self, index: usize) -> &str {
        let start = index.checked_sub(1).map_or(0, |before| self.places[before].end);
        let sql = str::from_utf8(&self.text[start..self.places[index].end]);
        sql.expect("other bytes are written in hexadecimal").trim_end()
    }

    /// Removes the rows, but not `setup`.
    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.places.clear();
    }
}
