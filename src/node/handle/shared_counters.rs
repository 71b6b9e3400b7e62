//! Carries `last_insert_rowid()` and `changes()` from one write request to the next.
//!
//! rqlite runs all writes on one connection, and programs rely on that: they insert a parent row in
//! one request, and its children in the next. To support them, a request inherits the counters of
//! the last acknowledged request. The counters are kept only in the leader's memory and only for
//! one term, because after a change of term the client's previous request may have gone to another
//! leader.

use std::sync::Mutex;

use crate::common::os;
use crate::engine::db::counters::{CounterOrigin, CounterOrigins, CounterValues};
use crate::replication::raft::Term;

/// The counters of the last acknowledged write, and the term in which they were stored.
#[derive(Default)]
pub(in crate::node) struct SharedCounters(Mutex<(Term, CounterValues)>);

impl SharedCounters {
    /// The counters for a request that begins in `term`.
    pub(super) fn origins(&self, term: Term) -> CounterOrigins {
        let (stored_in, values) = *os::lock(&self.0);
        values.map(|value| match value {
            Some(value) if stored_in == term => CounterOrigin::Earlier(value),
            _ => CounterOrigin::Unknown,
        })
    }

    /// Forgets the counters, because a load may remove or replace the rows that they refer to.
    pub(super) fn clear(&self) {
        os::lock(&self.0).1 = CounterValues::default();
    }

    /// Stores the counters that an acknowledged request has set.
    pub(super) fn store(&self, term: Term, values: CounterValues) {
        let (stored_in, stored) = &mut *os::lock(&self.0);
        if std::mem::replace(stored_in, term) != term {
            *stored = CounterValues::default();
        }
        for (stored, value) in stored.iter_mut().zip(values) {
            *stored = value.or(*stored);
        }
    }
}
