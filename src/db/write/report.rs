//! What a request learns beyond its outcomes, whose released types can gain no field.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::os;

/// SQLite's extended result code of each failed statement, by its position in the request.
pub(crate) type ResultCodes = BTreeMap<usize, i32>;

/// Shared by a request's thread and the writer.
#[derive(Debug, Default)]
pub(crate) struct RequestReport {
    /// Whether the request's `PRAGMA foreign_keys=OFF` ends with it.
    pub(super) keeps_foreign_keys: bool,
    pub(super) facts: Mutex<Option<RequestFacts>>,
}

#[derive(Debug)]
pub(crate) struct RequestFacts {
    pub(crate) codes: ResultCodes,
    /// The cluster's setting before the request.
    pub(crate) had_foreign_keys: bool,
    /// The same after it.
    pub(crate) has_foreign_keys: bool,
}

impl RequestReport {
    pub(crate) fn new(keeps_foreign_keys: bool) -> Self {
        Self { keeps_foreign_keys, facts: Mutex::default() }
    }

    /// Only a request that has run alone has facts. Each one with an error or a pragma does so.
    pub(crate) fn take(&self) -> Option<RequestFacts> {
        os::lock(&self.facts).take()
    }
}
