//! The API's part of the memory budget, and the report of its use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::limits::Limits;
use crate::api::encode::reply;
use crate::http::Reply;
use crate::memory::{self, Pool, Short, Use};

/// A body is in memory as it came, as statements, and on its way to the log.
pub(in crate::api) const BODY_COPIES: u64 = 3;

/// The buffer of a read's response, and the stack that SQLite uses.
pub(in crate::api) const READ_BYTES: u64 = 128 << 10;

/// The buffers of the connection to the leader.
pub(in crate::api) const FORWARD_BYTES: u64 = 32 << 10;

/// The buffers of a load, or of work on an archived state.
pub(in crate::api) const FILE_BYTES: u64 = 512 << 10;

/// Connections that requests for the database cannot take, so `/readyz` and `/status` get through.
const CONNECTIONS_SPARE: usize = 16;

/// The API's part of the budget.
pub(in crate::api) struct Memory {
    /// For bodies and statements.
    pub(in crate::api) requests: Arc<Pool>,
    /// Requests for the database that are running or waiting.
    at_work: Arc<AtomicUsize>,
    at_work_max: AtomicUsize,
}

/// A request's place among those at work.
pub(in crate::api) struct Place(Arc<AtomicUsize>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Memory {
    pub(in crate::api) fn new(limits: &Limits) -> Self {
        let admitted_max = limits.held_bytes_max.saturating_mul(BODY_COPIES);
        let requests = Pool::admitting(memory::shares().requests, admitted_max);
        Self { requests, at_work: Arc::default(), at_work_max: usize::MAX.into() }
    }

    pub(in crate::api) fn spare_connections_of(&self, connections_max: usize) {
        let spare = CONNECTIONS_SPARE.min(connections_max / 8);
        self.at_work_max.store(connections_max - spare, Ordering::Relaxed);
    }

    /// Admits a request for the database, unless it would take one of the spare connections.
    pub(in crate::api) fn enter(&self) -> Result<Place, Reply> {
        let place = Place(Arc::clone(&self.at_work));
        if self.at_work.fetch_add(1, Ordering::Relaxed) < self.at_work_max.load(Ordering::Relaxed) {
            return Ok(place);
        }
        Err(reply::busy(
            "too many requests are running or waiting: try again, or raise -memory-max or \
             -http-max-conns",
        ))
    }

    fn pools(&self) -> [(&'static str, Use); 2] {
        [("requests", self.requests.figures()), ("work", memory::work().figures())]
    }

    /// The section `memory` of `/status`.
    pub(in crate::api) fn status(&self, resident_bytes: u64) -> Value {
        let shares = memory::shares();
        let mut status = json!({
            "max_bytes": shares.bytes,
            "resident_bytes": resident_bytes,
            "body_max_bytes": self.requests.size_for_one() / BODY_COPIES,
            "schema_max_bytes": shares.schema_bytes_max(),
            "value_max_bytes": crate::db::connection::written_bytes_max(),
        });
        for (name, pool) in self.pools() {
            status[name] = json!({
                "max_bytes": pool.size,
                "max_bytes_for_one": pool.size_for_one,
                "used_bytes": pool.held,
                "waiting": pool.waiting,
                "waits": pool.waits,
                "timeouts": pool.timeouts,
                "refusals": pool.refusals,
            });
        }
        status
    }

    /// The gauges and then the counters for `/metrics`: key, help and value.
    pub(in crate::api) fn metrics(&self) -> [Vec<(&'static str, &'static str, u64)>; 2] {
        let [(_, requests), (_, work)] = self.pools();
        let gauges = vec![
            ("memory_max_bytes", "The memory budget.", memory::shares().bytes),
            ("memory_requests_bytes", "Memory held for bodies and statements.", requests.held),
            ("memory_requests_waiting", "Requests that wait for it.", requests.waiting),
            ("memory_work_bytes", "Memory held for SQLite, results and backups.", work.held),
            ("memory_work_waiting", "Requests that wait for it.", work.waiting),
        ];
        let counters = vec![
            ("memory_waits", "Waits for memory.", requests.waits + work.waits),
            ("memory_timeouts", "Waits that were given up.", requests.timeouts + work.timeouts),
            ("memory_refusals", "Work that can never fit.", requests.refusals + work.refusals),
        ];
        [gauges, counters]
    }
}

/// The response to a request that got no memory, and has done nothing.
pub(in crate::api) fn refusal(short: Short) -> Reply {
    match short {
        Short::Never => reply::text(413, short.sentence()),
        Short::Now => reply::busy(short.sentence()),
    }
}
