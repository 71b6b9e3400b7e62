//! A side channel between a write request's thread and the writer thread, for the options and
//! results that are not part of the request's log entry.
//!
//! The request's thread creates a `RequestReport`, and the writer fills in the result codes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::common::os;

/// SQLite's extended result code of each failed statement, by its position in the request.
pub(crate) type ResultCodes = BTreeMap<usize, i32>;

/// Shared by a request's thread and the writer thread.
#[derive(Debug, Default)]
pub(crate) struct RequestReport {
    /// The value to which the request sets the cluster's setting `fk`. The request consists of the
    /// corresponding pragma, which makes it run alone and shows the change in the history.
    pub(crate) new_foreign_keys: Option<bool>,
    /// Whether the request ends at its first error, even outside a transaction.
    pub(crate) stops_on_error: bool,
    pub(crate) codes: Mutex<ResultCodes>,
}

impl RequestReport {
    pub(crate) fn setting_foreign_keys(is_on: bool) -> Self {
        Self { new_foreign_keys: Some(is_on), ..Self::default() }
    }

    pub(crate) fn take_codes(&self) -> ResultCodes {
        std::mem::take(&mut os::lock(&self.codes))
    }
}
