//! What came of a statement: held, or handed on row by row.
//!
//! What goes through the log is held, for its outcome is known only when it is committed. A read's
//! rows go to a [`Receiver`] while SQLite finds them, so that their number costs no memory.

use std::borrow::Cow;

use crate::command::Value;

/// What came of one statement; `R` are its rows, or nothing where they were handed on.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome<R = Rows> {
    /// Rows, counts or an error.
    pub result: StatementResult<R>,
    /// How long it took; `None` when it never ran.
    pub seconds: Option<f64>,
}

/// Rows, counts or an error.
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult<R = Rows> {
    /// A statement that returns no rows.
    Written {
        /// Row id of the last insert in this request; 0 when there was none.
        last_insert_id: i64,
        /// Rows changed by this statement; 0 when it changes none.
        rows_affected: u64,
    },
    /// A statement that returns rows.
    Rows(R),
    /// A statement that every node would refuse, with SQLite's words.
    Failed(String),
}

impl<R> StatementResult<R> {
    /// The same with other rows.
    pub(in crate::db) fn map_rows<S>(self, map: impl FnOnce(R) -> S) -> StatementResult<S> {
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
    /// All values, row after row: `values.len()` is a multiple of `columns.len()`.
    pub values: Vec<Value>,
}

/// The columns of a statement that returns rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Columns {
    /// Names, as SQLite gives them (or `table.column` where asked for).
    pub names: Vec<String>,
    /// Declared types, lower case; empty where the column is an expression or has none.
    pub declared: Vec<String>,
}

/// A value, lent until the next row.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell<'v> {
    /// NULL.
    Null,
    /// A 64-bit integer.
    Integer(i64),
    /// A double.
    Real(f64),
    /// Text; what is not UTF-8 in it has become U+FFFD.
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

/// One row, lent until the next.
pub trait Row {
    /// The value in this column, counted from 0; there is one for each column.
    fn cell(&self, column: usize) -> Cell<'_>;
}

/// Takes what comes of a set of statements, in their order.
///
/// What it has taken it keeps until there is enough to be sent; then it says so, and is asked to
/// send it. Sending may take as long as its client does.
pub trait Receiver {
    /// A statement returns rows, and these are its columns. Called once, before its rows.
    fn columns(&mut self, columns: Columns);

    /// The next row of it. Says whether there is enough to be sent.
    fn row(&mut self, row: &dyn Row) -> bool;

    /// What came of a statement, all its rows being given. It may have failed after some of them.
    /// Says whether there is enough to be sent.
    fn end(&mut self, outcome: Outcome<()>) -> bool;

    /// Sends what is kept. `is_wanted` is to be asked now and then while that takes long, and when
    /// it says no, sending is to be given up. False: given up, or the client has gone.
    fn send(&mut self, is_wanted: &dyn Fn() -> bool) -> bool;
}
