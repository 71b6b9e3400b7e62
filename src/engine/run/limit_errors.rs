//! Builds the error of a statement that was stopped by the memory budget or another resource limit.
//!
//! A statement that can never fit fails like any other SQL error. If the shortage is temporary, or
//! has rolled back an open transaction, the whole request fails with a `Fault` instead.

use rusqlite::{Error, ffi};

use super::authorizer::ConnectionMode;
use super::connection::{VALUE_BYTES_MAX, written_bytes_max};
use super::execute::{ExecError, Executor};
use super::fault::{self, Fault};
use crate::common::memory::{self, MemoryShortage};
use crate::common::util::sql_cause::SqlCause;

impl Executor<'_> {
    /// Checks whether a statement has lost the open transaction. When it runs out of memory, SQLite
    /// may roll back the whole transaction. The request's next statements would then commit one by
    /// one, so the request fails as a whole instead.
    pub(super) fn after_step<T>(
        &self,
        result: Result<T, ExecError>,
        was_open: bool,
    ) -> Result<T, ExecError> {
        memory::next_statement();
        // A request with `transaction` ends at its first failure anyway.
        let is_lost = was_open
            && self.connection.is_autocommit()
            && !self.authorizer.in_request_transaction.get();
        if is_lost && result.is_ok() {
            self.uncommitted.inspect(|writes| writes.borrow_mut().end_transaction());
        }
        match &result {
            Err(ExecError::Failed(message))
                if is_lost
                    && self.access == ConnectionMode::Write
                    && self.authorizer.cause(message) == Some(SqlCause::MemoryLimit) =>
            {
                Err(ExecError::Fault(Fault::short_of(MemoryShortage::ExceedsLimit)))
            }
            _ => result,
        }
    }

    /// Returns the error to report for this primary result code, if the memory budget has caused
    /// it.
    pub(super) fn beyond_budget(&self, code: i32, error: &Error) -> Option<ExecError> {
        let bytes_max = written_bytes_max();
        let is_limited = self.access == ConnectionMode::Write && !self.authorizer.is_legacy();
        if code == ffi::SQLITE_TOOBIG && is_limited && bytes_max < VALUE_BYTES_MAX {
            return Some(ExecError::Failed(format!(
                "{}: this node writes values and rows of up to {bytes_max} bytes, raise \
                 -memory-max for larger ones",
                fault::message(error)
            )));
        }
        let is_refused = memory::is_refused();
        memory::next_statement();
        let short = memory::shortage()?;
        match code {
            ffi::SQLITE_NOMEM => Some(ExecError::short_of(short)),
            ffi::SQLITE_INTERRUPT | ffi::SQLITE_ERROR if is_refused => {
                Some(ExecError::short_of(short))
            }
            // The VFS of the draft (the leader's overlay for writes) reports refused memory as an
            // I/O error.
            ffi::SQLITE_IOERR if is_refused => Some(ExecError::Fault(Fault::short_of(short))),
            _ => None,
        }
    }
}

impl ExecError {
    /// Converts a memory shortage. A statement that can never fit fails on its own. A statement
    /// that could fit later fails its whole request, which the client may retry.
    pub(super) fn short_of(short: MemoryShortage) -> Self {
        match short {
            MemoryShortage::ExceedsLimit => ExecError::Failed(short.to_string()),
            MemoryShortage::Busy => ExecError::Fault(Fault::short_of(short)),
        }
    }
}
