//! Sinks for the rows of a running statement.
//!
//! The executor passes each row to a `RowSink` while the row is still borrowed from SQLite. Queries
//! stream their rows without a copy. Writes must keep theirs until the outcome is known, and use
//! `RowBuffer`, which copies the rows and charges them to the memory budget.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rusqlite::types::ValueRef;

use super::outcome::{Cell, Columns, Row, Rows};
use crate::common::memory::{self, MemoryShortage};
use crate::replication::command::Value;

/// Maximum size of a request's buffered rows. Writes must buffer rows until their outcome is known.
const BUFFER_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// Memory overhead per buffered value.
const VALUE_BYTES: usize = size_of::<Value>();

/// The bytes that malloc adds to a text or a blob.
const ALLOCATION_BYTES: usize = 16;

/// Why a sink accepts no more rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum SinkError {
    /// The rows exceed this limit in bytes.
    TooLarge(u64),
    /// The client disconnected or the query was aborted.
    Cancelled,
    /// The memory budget has no space for a row.
    Short(MemoryShortage),
}

impl SinkError {
    /// Adapts the error to a write, for which a memory shortage would discard the whole request.
    /// `TooLarge` fails only the statement.
    pub(super) fn for_write(self) -> Self {
        if self == Self::Short(MemoryShortage::ExceedsLimit) {
            Self::TooLarge(buffer_bytes_max())
        } else {
            self
        }
    }
}

/// The limit for buffered rows. They get only a third of a request's memory, because SQLite keeps
/// its own copy of the rows of RETURNING.
fn buffer_bytes_max() -> u64 {
    BUFFER_BYTES_MAX.min(memory::work().size_for_one() / 3)
}

/// A consumer of result rows.
pub(in crate::engine) trait RowSink {
    /// Starts a statement. Only the last statement of a text provides the result rows.
    fn begin(&mut self, is_last: bool);

    /// Receives a statement's columns, once, before its rows.
    fn columns(&mut self, columns: Columns);

    /// Receives a row. After an error, it is not called again until the next statement.
    fn row(&mut self, row: &FetchedRow<'_, '_>) -> Result<(), SinkError>;
}

/// The number of leading columns that are cached, because sinks first measure and then encode them.
const KEPT_COLUMNS: usize = 16;

/// A row borrowed from SQLite.
pub(in crate::engine) struct FetchedRow<'r, 's> {
    row: &'r rusqlite::Row<'s>,
    kept: [ValueRef<'r>; KEPT_COLUMNS],
    pub(super) columns: usize,
    /// Bytes of its texts and blobs.
    pub(in crate::engine) payload_bytes: usize,
}

impl<'r, 's> FetchedRow<'r, 's> {
    /// Fetches the values of `row`, and passes it to `sink`.
    pub(super) fn pass(
        row: &'r rusqlite::Row<'s>,
        sink: &mut dyn RowSink,
    ) -> Result<(), SinkError> {
        let (kept, columns) = ([ValueRef::Null; KEPT_COLUMNS], row.as_ref().column_count());
        let mut fetched = Self { row, kept, columns, payload_bytes: 0 };
        // SQLite may allocate a value only now, and rusqlite panics if it cannot.
        let read = catch_unwind(AssertUnwindSafe(|| {
            for column in 0..columns {
                let mut unkept = ValueRef::Null;
                let value = fetched.kept.get_mut(column).unwrap_or(&mut unkept);
                *value = row.get_ref_unwrap(column);
                if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
                    fetched.payload_bytes += bytes.len();
                }
            }
        }));
        if let Err(panic) = read {
            return Err(SinkError::Short(
                memory::shortage().unwrap_or_else(|| resume_unwind(panic)),
            ));
        }
        sink.row(&fetched)
    }

    /// Passes `value` in place of the row's only column.
    pub(super) fn pass_integer(
        row: &'r rusqlite::Row<'s>,
        value: i64,
        sink: &mut dyn RowSink,
    ) -> Result<(), SinkError> {
        let kept = [ValueRef::Integer(value); KEPT_COLUMNS];
        sink.row(&Self { row, kept, columns: 1, payload_bytes: 0 })
    }

    /// The approximate size of the row as JSON, with 8 bytes of overhead for each value.
    pub(in crate::engine) fn encoded_bytes(&self) -> u64 {
        (self.payload_bytes + self.columns * size_of::<u64>()) as u64
    }

    /// Passes a value to `read` by reference, because copying one that was just written stalls the
    /// processor.
    #[inline]
    fn read<'v, T>(&'v self, column: usize, read: impl FnOnce(&ValueRef<'v>) -> T) -> T {
        match self.kept.get(column) {
            Some(value) => read(value),
            None => read(&self.row.get_ref_unwrap(column)),
        }
    }
}

impl Row for FetchedRow<'_, '_> {
    fn cell(&self, column: usize) -> Cell<'_> {
        self.read(column, |value| match *value {
            ValueRef::Null => Cell::Null,
            ValueRef::Integer(integer) => Cell::Integer(integer),
            ValueRef::Real(real) => Cell::Real(real),
            // The strict check is several times faster than the lossy one.
            ValueRef::Text(bytes) => Cell::Text(
                str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into),
            ),
            ValueRef::Blob(bytes) => Cell::Blob(bytes),
        })
    }

    fn text_bytes(&self, column: usize) -> Option<&[u8]> {
        self.read(
            column,
            |value| if let ValueRef::Text(bytes) = *value { Some(bytes) } else { None },
        )
    }
}

/// A sink that buffers rows in memory.
#[derive(Default)]
pub(in crate::engine) struct RowBuffer {
    rows: Rows,
    /// Bytes buffered, including those of the request's earlier statements.
    pub(in crate::engine) bytes: u64,
    /// Bytes buffered by the request's earlier statements.
    before: u64,
    /// Bytes charged to the memory budget.
    charged: usize,
}

impl RowBuffer {
    /// Creates a sink for a request that has already buffered `before` bytes.
    pub(in crate::engine) fn after(before: u64) -> Self {
        Self { rows: Rows::default(), bytes: before, before, charged: 0 }
    }

    /// Saves in `texts` the original bytes of each text that contains U+FFFD, and so may be invalid
    /// UTF-8. `row` must be the row that was buffered last.
    pub(super) fn keep_stored_texts(
        &mut self,
        row: &FetchedRow<'_, '_>,
        texts: &mut BTreeMap<usize, Vec<u8>>,
    ) -> Result<(), SinkError> {
        let first = self.rows.values.len() - row.columns;
        for column in 0..row.columns {
            if let Value::Text(text) = &self.rows.values[first + column]
                && text.contains(char::REPLACEMENT_CHARACTER)
                && let Some(bytes) = row.text_bytes(column)
            {
                // A map entry needs about as much memory as two values.
                self.reserve(2, bytes.len())?;
                texts.insert(first + column, bytes.to_vec());
            }
        }
        Ok(())
    }

    /// Whether the row would leave less than half of the buffer for the request's other statements.
    pub(super) fn would_exceed_half(&self, row: &FetchedRow<'_, '_>) -> bool {
        self.bytes + row.encoded_bytes() > buffer_bytes_max() / 2
    }

    /// Charges memory for more values. Discards the buffered rows if the size limit is exceeded.
    fn reserve(&mut self, values: usize, payload_bytes: usize) -> Result<(), SinkError> {
        let bytes = VALUE_BYTES * values + payload_bytes;
        self.bytes += bytes as u64;
        if self.bytes > buffer_bytes_max() {
            *self = Self::after(self.before);
            return Err(SinkError::TooLarge(buffer_bytes_max()));
        }
        let charge = bytes + ALLOCATION_BYTES * values;
        memory::charge(charge).map_err(SinkError::Short)?;
        self.charged += charge;
        Ok(())
    }

    /// Returns the rows and refunds their memory. The caller must charge them again if it keeps
    /// them.
    pub(in crate::engine) fn into_rows(mut self) -> Rows {
        std::mem::take(&mut self.rows)
    }
}

impl Drop for RowBuffer {
    fn drop(&mut self) {
        memory::refund(self.charged);
    }
}

impl RowSink for RowBuffer {
    fn begin(&mut self, _: bool) {
        *self = Self::after(self.before);
    }

    fn columns(&mut self, columns: Columns) {
        self.rows.columns = columns.names;
        self.rows.declared = columns.declared;
        self.rows.untyped = columns.untyped;
    }

    fn row(&mut self, row: &FetchedRow<'_, '_>) -> Result<(), SinkError> {
        self.reserve(row.columns, row.payload_bytes)?;
        self.rows.values.extend((0..row.columns).map(|column| owned(row.cell(column))));
        Ok(())
    }
}

fn owned(cell: Cell<'_>) -> Value {
    match cell {
        Cell::Null => Value::Null,
        Cell::Integer(integer) => Value::Integer(integer),
        Cell::Real(real) => Value::Real(real),
        Cell::Text(text) => Value::Text(text.into_owned()),
        Cell::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

/// Builds the error message for a result that is too large. `rest` is the consequence or advice
/// that ends the message.
pub(super) fn too_large(bytes_max: u64, rest: &str) -> String {
    let limit = match bytes_max {
        bytes if bytes % (1 << 20) == 0 => format!("{} MiB", bytes >> 20),
        bytes => format!("{bytes} bytes"),
    };
    let is_budget = bytes_max < BUFFER_BYTES_MAX && bytes_max == buffer_bytes_max();
    let flag = if is_budget { " (-memory-max)" } else { "" };
    format!("the rows take more than {limit}{flag}: {rest}")
}
