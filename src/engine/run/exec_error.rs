//! Decides what an error from SQLite means: the statement has failed, or this node has.
//!
//! The memory budget can cause either. A statement that can never fit fails like any other SQL
//! error. If the shortage is temporary, the whole request fails with a `Fault` instead.

use rusqlite::{Error, ffi};

use super::authorizer::{Authorizer, ConnectionMode};
use super::connection::VALUE_BYTES_MAX;
use super::denial::AuthorizerDenial;
use super::fault::{self, Fault, FaultKind};
use super::provided_table::ProvidedTable;
use crate::common::memory::{self, MemoryShortage};

/// The reason why a statement has no result.
#[derive(Debug)]
pub(in crate::engine) enum ExecError {
    /// The statement failed with this message, as it would on every node.
    Failed(String),
    /// The progress handler interrupted the statement.
    Interrupted,
    /// The enclosing transaction was rolled back, for example by `OR ROLLBACK`. Holds the error
    /// message, if any.
    TransactionLost(Option<String>),
    /// A failure local to this node.
    Fault(Fault),
}

impl ExecError {
    /// Classifies an error by its result code alone.
    pub(in crate::engine) fn from_sqlite(error: &Error) -> Self {
        fault::classify(error).map_or_else(Self::Fault, Self::Failed)
    }

    /// Converts the error of one of the server's own statements. Whatever its result code, it is a
    /// local fault.
    pub(in crate::engine) fn into_fault(self) -> Fault {
        match self {
            Self::Fault(fault) => fault,
            Self::Interrupted => Fault::stopped("interrupted"),
            Self::TransactionLost(_) => unreachable!("only a transaction of ours can be lost"),
            Self::Failed(message) => Fault {
                code: memory::shortage().map(MemoryShortage::code),
                ..Fault::new(FaultKind::Unavailable, message)
            },
        }
    }

    /// Classifies the error of a user's statement. Also records its result code, and clears the
    /// authorizer's last refusal.
    pub(super) fn from_statement(
        error: &Error,
        authorizer: &Authorizer,
        access: ConnectionMode,
        value_bytes_max: i32,
        provided: Option<&dyn ProvidedTable>,
    ) -> Self {
        // rusqlite reports no code for an error that has a position in the SQL text.
        let has_position = matches!(error, Error::SqlInputError { .. });
        let code = error.sqlite_extended_error_code().or(has_position.then_some(ffi::SQLITE_ERROR));
        authorizer.note_code(code.unwrap_or(0));
        let denial = authorizer.take_denial();
        match error.sqlite_extended_error_code().map(|code| code & 0xff) {
            Some(code) if let Some(stop) = beyond_budget(code, error, value_bytes_max) => stop,
            Some(ffi::SQLITE_INTERRUPT) => Self::Interrupted,
            Some(ffi::SQLITE_AUTH) if let Some(denial) = denial => Self::Failed(denial.to_string()),
            // SQLite reports a refused function as a plain error.
            code if access == ConnectionMode::Read
                && (code == Some(ffi::SQLITE_READONLY)
                    || denial == Some(AuthorizerDenial::WriteInQuery)) =>
            {
                Self::Failed(AuthorizerDenial::WriteInQuery.to_string())
            }
            // SQLite also refuses the rest of the transaction with this code.
            Some(ffi::SQLITE_CORRUPT) if authorizer.unparsed.get() => {
                Self::Failed(fault::message(error))
            }
            Some(ffi::SQLITE_ERROR)
                if let Some(message) = provided.and_then(|table| table.explain(error)) =>
            {
                Self::Failed(message.to_owned())
            }
            _ => Self::from_sqlite(error),
        }
    }

    /// Converts a memory shortage. A statement that can never fit fails on its own. A statement
    /// that could fit later fails its whole request, which the client may retry.
    pub(super) fn short_of(short: MemoryShortage) -> Self {
        match short {
            MemoryShortage::ExceedsLimit => Self::Failed(short.to_string()),
            MemoryShortage::Busy => Self::Fault(Fault::short_of(short)),
        }
    }
}

/// Returns the error to report for this primary result code, if the memory budget has caused it.
fn beyond_budget(code: i32, error: &Error, bytes_max: i32) -> Option<ExecError> {
    if code == ffi::SQLITE_TOOBIG && bytes_max < VALUE_BYTES_MAX {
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
        ffi::SQLITE_INTERRUPT | ffi::SQLITE_ERROR if is_refused => Some(ExecError::short_of(short)),
        // The VFS of the draft (the leader's overlay for writes) reports refused memory as an
        // I/O error.
        ffi::SQLITE_IOERR if is_refused => Some(ExecError::Fault(Fault::short_of(short))),
        _ => None,
    }
}
