//! A side channel between a write request's thread and the writer thread, for SQLite result codes,
//! foreign key settings, connection counters and warnings.
//!
//! These cannot travel with the request's outcomes, because those are released types that cannot
//! gain fields. The request's thread creates a `RequestReport`, and the writer fills it in.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::common::os;
use crate::engine::db::run::counters::{CounterOrigin, CounterOrigins, CounterValues};
use crate::engine::db::run::state_warning::StateWarnings;

/// SQLite's extended result code of each failed statement, by its position in the request.
pub(crate) type ResultCodes = BTreeMap<usize, i32>;

/// Shared by a request's thread and the writer thread.
#[derive(Debug, Default)]
pub(crate) struct RequestReport {
    /// Whether a `PRAGMA foreign_keys=OFF` in the request is undone when the request ends.
    pub(super) keeps_foreign_keys: bool,
    pub(super) facts: Mutex<Option<RequestFacts>>,
    /// Whether the request inherits the connection counters, such as `changes()`, of the previous
    /// request, and passes its counters on.
    pub(crate) shares_counters: bool,
    pub(super) state: Mutex<RequestState>,
}

/// The connection state of one request. The writer may run the request several times, and each
/// attempt overwrites the results of the last.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestState {
    pub(super) counters_before: CounterOrigins,
    pub(crate) counters_after: CounterValues,
    pub(crate) warnings: StateWarnings,
}

/// What the writer reports about a request that ran alone.
#[derive(Debug)]
pub(crate) struct RequestFacts {
    pub(crate) codes: ResultCodes,
    /// The cluster's foreign key setting before the request.
    pub(crate) had_foreign_keys: bool,
    /// The cluster's foreign key setting after the request.
    pub(crate) has_foreign_keys: bool,
}

impl RequestReport {
    pub(crate) fn new(keeps_foreign_keys: bool, shares_counters: bool) -> Self {
        let counters_before = [CounterOrigin::Unset; 2];
        let state = Mutex::new(RequestState { counters_before, ..RequestState::default() });
        Self { keeps_foreign_keys, facts: Mutex::default(), shares_counters, state }
    }

    pub(crate) fn inherit_counters(&self, origins: CounterOrigins) {
        os::lock(&self.state).counters_before = origins;
    }

    pub(crate) fn state(&self) -> RequestState {
        *os::lock(&self.state)
    }

    /// Returns `None` if the request shared a transaction with others. Every request with an error
    /// or a pragma runs alone, and so has facts.
    pub(crate) fn take(&self) -> Option<RequestFacts> {
        os::lock(&self.facts).take()
    }
}
