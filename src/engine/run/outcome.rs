//! Statement results, either buffered or streamed row by row.
//!
//! Results of writes are buffered until their log entry commits. A read streams its rows to a
//! [`Receiver`], so its memory use does not depend on the number of rows.

use std::borrow::Cow;

use crate::replication::command::Value;

/// The result and duration of one statement. `R` is `()` if the rows were streamed.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome<R = Rows> {
    /// Rows, counts or an error.
    pub result: StatementResult<R>,
    /// How long the statement took, or `None` if it never ran.
    pub seconds: Option<f64>,
    /// SQLite's extended result code, if the statement has failed and its code is known.
    pub code: Option<i32>,
    /// Set if the statement has failed, and SQLite has not undone all of it.
    pub kept: Option<KeptChanges>,
}

/// What a statement has committed before a FAIL clause, such as `OR FAIL`, has ended it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeptChanges {
    /// Its changes to this many rows.
    Rows(u64),
    /// Possibly the work of its triggers. SQLite does not report whether it has kept that.
    Unknown,
}

impl<R> Outcome<R> {
    /// An outcome without a result code.
    pub(crate) fn new(result: StatementResult<R>, seconds: Option<f64>) -> Self {
        Self { result, seconds, code: None, kept: None }
    }
}

impl Outcome {
    /// The memory used by the rows or the error message.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes = match &self.result {
            StatementResult::Written { .. } => 0,
            StatementResult::Failed(message) => message.len(),
            StatementResult::Rows(Rows { columns, declared, values, .. }) => {
                let name = |name: &String| 2 * size_of::<String>() + name.len();
                let value = |value: &Value| size_of::<Value>() + value.payload_bytes();
                columns.iter().chain(declared).map(name).chain(values.iter().map(value)).sum()
            }
        };
        bytes as u64
    }
}

/// Rows, counts or an error.
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult<R = Rows> {
    /// A statement that returns no rows.
    Written {
        /// Row id of the connection's last insert, or 0 if the SQL text has changed no rows.
        last_insert_id: i64,
        /// Rows changed by the text's last INSERT, UPDATE or DELETE.
        rows_affected: u64,
    },
    /// A statement that returns rows.
    Rows(R),
    /// The error message of a statement that would fail on every node.
    Failed(String),
}

impl<R> StatementResult<R> {
    pub(crate) fn map_rows<S>(self, map: impl FnOnce(R) -> S) -> StatementResult<S> {
        match self {
            Self::Written { last_insert_id, rows_affected } => {
                StatementResult::Written { last_insert_id, rows_affected }
            }
            Self::Rows(rows) => StatementResult::Rows(map(rows)),
            Self::Failed(message) => StatementResult::Failed(message),
        }
    }
}

/// The rows of one statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    /// As in [`Columns`].
    pub columns: Vec<String>,
    /// As in [`Columns`].
    pub declared: Vec<String>,
    /// As in [`Columns`].
    pub untyped: Vec<usize>,
    /// All values, row after row: `values.len()` is a multiple of `columns.len()`.
    pub values: Vec<Value>,
}

impl From<Columns> for Rows {
    fn from(Columns { names, declared, untyped }: Columns) -> Self {
        Self { columns: names, declared, untyped, values: Vec::new() }
    }
}

impl Rows {
    pub(crate) fn heading(&self) -> Columns {
        let Self { columns, declared, untyped, .. } = self;
        Columns { names: columns.clone(), declared: declared.clone(), untyped: untyped.clone() }
    }
}

/// The columns of a statement that returns rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Columns {
    /// The names as SQLite reports them, or `table.column` if qualified names were requested.
    pub names: Vec<String>,
    /// Declared types, lower case; empty where the column is an expression or has none.
    pub declared: Vec<String>,
    /// The positions of the columns that come from a table but have no declared type.
    pub untyped: Vec<usize>,
}

/// A value, borrowed until the next row.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell<'v> {
    /// NULL.
    Null,
    /// A 64-bit integer.
    Integer(i64),
    /// A double.
    Real(f64),
    /// Text, with invalid UTF-8 replaced by U+FFFD.
    Text(Cow<'v, str>),
    /// Bytes.
    Blob(&'v [u8]),
}

impl<'v> From<&'v Value> for Cell<'v> {
    fn from(value: &'v Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Integer(integer) => Self::Integer(*integer),
            Value::Real(real) => Self::Real(*real),
            Value::Text(text) => Self::Text(Cow::Borrowed(text)),
            Value::Blob(bytes) => Self::Blob(bytes),
        }
    }
}

/// A row, borrowed until the next one.
pub trait Row {
    /// Returns the value in the zero-based `column`.
    fn cell(&self, column: usize) -> Cell<'_>;

    /// Returns the stored bytes of a text, which need not be UTF-8. Returns `None` for other types,
    /// and for a buffered row, which no longer has them.
    fn text_bytes(&self, _column: usize) -> Option<&[u8]> {
        None
    }
}

/// Receives the results of a set of statements, in order.
///
/// It buffers output and reports when the buffer is full. The caller then calls `send`, which may
/// block on a slow client.
pub trait Receiver {
    /// Receives a statement's columns, once, before its rows.
    fn columns(&mut self, columns: Columns);

    /// Receives a row. Returns true if the buffer should be sent.
    fn row(&mut self, row: &dyn Row) -> bool;

    /// Receives a row that is too large to buffer, and sends it as `send` does.
    fn large_row(&mut self, row: &dyn Row, is_wanted: &dyn Fn() -> bool) -> bool {
        !self.row(row) || self.send(is_wanted)
    }

    /// Receives a statement's outcome, which may be a failure even after some rows. Returns true if
    /// the buffer should be sent.
    fn end(&mut self, outcome: Outcome<()>) -> bool;

    /// Sends the buffer. While blocked, it must poll `is_wanted` and abort if that returns false.
    /// Returns false if it aborted or the client disconnected.
    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool;
}
