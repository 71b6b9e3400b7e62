//! Limits the size of one record of an import: a CSV row, a JSON line or an array element.
//!
//! An unclosed quote turns the rest of a file into one record, and a failed allocation aborts the
//! program. Readers therefore call [`check`] while a record grows. The check tries an allocation
//! instead of estimating the free memory, so that a large record is refused only if it really would
//! not fit.

use crate::client::runner::statement_limit::has_memory_for;

/// The limit if memory is plentiful, so that an unclosed quote in a huge file is reported quickly.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;

/// SQLite's limit on the columns of a table.
pub(super) const COLUMNS_MAX: usize = 2000;

/// How much a record may grow between two checks. This is the size of one input buffer.
pub(super) const CHECK_INTERVAL_BYTES: usize = 64 << 10;

/// A record up to this size needs no memory check, because it fits on any host that can start the
/// client.
const SMALL_RECORD_BYTES: usize = 1 << 20;

/// How many times a record's size must be available. A record is copied into a statement, whose
/// buffer may double, and from there into a request.
const RESERVED_COPIES: usize = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum RecordTooLarge {
    #[error(
        "the record that begins here takes more than {} MiB: look for an unclosed quote, or split \
         the record",
        RECORD_BYTES_MAX >> 20
    )]
    Limit,
    #[error(
        "the record that begins here takes more than {} MiB, and there is not enough memory for \
         it: look for an unclosed quote, or give the client more memory",
        .0 >> 20
    )]
    Memory(usize),
}

/// Fails if a record that has reached this size cannot be imported.
pub(super) fn check(bytes: usize) -> Result<(), RecordTooLarge> {
    if bytes > RECORD_BYTES_MAX {
        Err(RecordTooLarge::Limit)
    } else if bytes > SMALL_RECORD_BYTES && !has_memory_for(bytes, RESERVED_COPIES) {
        Err(RecordTooLarge::Memory(bytes))
    } else {
        Ok(())
    }
}
