//! Enforces the consistency level of a read, and provides its connection.
//!
//! Reads run on the caller's thread. They wait for the writer thread only to apply the entries that
//! their level requires:
//!
//! * `None` reads the local data, optionally with a limit on its staleness.
//! * `Weak` requires that this node believes it is the leader, and has applied the writes of former
//!   leaders.
//! * `Linearizable` also confirms the leadership with a majority (Raft's read index).
//! * `Strong` appends an entry to the log and waits until it is applied.
//!
//! A node that does not have its cluster's data refuses reads, instead of answering from an empty
//! database. A thread that waits for the data to change (`await_change`) holds no connection.

use std::sync::Arc;
use std::time::Duration;

use super::health::Health;
use super::leadership::Leadership;
use super::writes::Writes;
use crate::common::os;
use crate::engine::query::readers::{self, Gone, QueryOptions, Readers};
use crate::engine::run::outcome::Receiver;
use crate::engine::sql::scan;
use crate::engine::write::redact;
use crate::node::messages::NodeChannels;
use crate::node::proposals::Proposal;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, Freshness, Level, ProposeError, Query, ReadError};
use crate::node::settings::{TICKS_PER_ELECTION, TICKS_PER_HEARTBEAT, TICKS_TO_MISS_HEARTBEAT};
use crate::node::shared::{ChangeNotifier, SharedState};
use crate::node::write_request::{Patience, Statements, WriteKind};
use crate::replication::command::{Statement, Work};
use crate::replication::raft::Index;
use crate::replication::transport::LocalNode;

/// Admits a client's query once its consistency level is met.
pub struct Reads {
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
    transport: Arc<LocalNode>,
    /// The length of one Raft tick.
    tick: Duration,
    health: Arc<Health>,
    leadership: Arc<Leadership>,
    writes: Arc<Writes>,
}

impl Reads {
    pub(super) fn new(
        channels: &NodeChannels,
        readers: &Arc<Readers>,
        (transport, tick): (&Arc<LocalNode>, Duration),
        health: &Arc<Health>,
        leadership: &Arc<Leadership>,
        writes: &Arc<Writes>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            readers: Arc::clone(readers),
            transport: Arc::clone(transport),
            tick,
            health: Arc::clone(health),
            leadership: Arc::clone(leadership),
            writes: Arc::clone(writes),
        }
    }

    /// Waits until the query's consistency level is met, then borrows a read connection. `is_gone`
    /// is polled to detect a disconnected client.
    pub(crate) fn begin_query(
        &self,
        request: &RequestContext,
        query: &Query<'_>,
        is_gone: &Gone,
    ) -> Result<Reading, ReadError> {
        let index = self.await_level(request, query)?;
        let options = QueryOptions {
            transaction: query.transaction,
            qualify_columns: query.qualify_columns,
            is_untyped: query.is_untyped,
            timeout: query.statement_time_max,
            result_bytes_max: query.result_bytes_max,
        };
        let shared = Arc::clone(&self.shared);
        let reading = self.readers.begin(is_gone).map_err(|error| shared.read_failed(error))?;
        Ok(Reading { index, shared: Some(shared), reading, options })
    }

    /// Waits until the query's level is met. Returns the index of a strong read's entry, or 0.
    fn await_level(&self, request: &RequestContext, query: &Query<'_>) -> Result<Index, ReadError> {
        let shared = &self.shared;
        if (query.level != Level::None || query.freshness.is_some())
            && let Some(reason) = self.health.stop_reason().or_else(|| self.health.rollback())
        {
            return Err(ReadError::Unavailable(reason));
        }
        if query.level == Level::None {
            self.shared.await_replay(query.wait_max);
        }
        // Damage comes first, because it is also the reason why a node can have no data.
        if query.level == Level::None
            && shared.consensus.replication.get().has_others
            && let Some(damage) = self.health.damage()
        {
            return Err(ReadError::Unavailable(damage));
        }
        let reads_table =
            || query.statements.iter().any(|statement| scan::may_read_table(&statement.sql));
        self.health.refuse_without_data(query.level, reads_table)?;
        match query.level {
            Level::None => {
                query.freshness.map_or(Ok(()), |freshness| self.is_fresh(freshness)).map(|()| 0)
            }
            Level::Weak => self.leadership.await_leader(Level::Weak, query.wait_max).map(|()| 0),
            Level::Linearizable => self.leadership.await_acknowledged(query.wait_max).map(|()| 0),
            Level::Strong => self.log_read(request, query.statements, query.wait_max),
        }
    }

    /// Appends a read to the log, behind all writes that have arrived so far. Returns its index.
    pub(super) fn log_read(
        &self,
        request: &RequestContext,
        statements: &[Statement],
        wait_max: Duration,
    ) -> Result<Index, ReadError> {
        self.await_earlier_writes(request, wait_max);
        let payload = describe(statements);
        // A read's entry is tiny, so low disk space must not fail it.
        let answer = self.writes.propose(request, &Work::Read, wait_max, &|work, reply| {
            Proposal::new(work, payload.as_bytes(), reply, Allowance::Reserve)
        });
        answer.map(|answer| answer.index).map_err(|error| match error {
            ProposeError::NotLeader => ReadError::NotLeader,
            ProposeError::OutcomeUnknown(_) => ReadError::TimedOut,
            ProposeError::Stopped => ReadError::Stopped,
            ProposeError::RefusedBecause(code, text) => ReadError::UnavailableBecause(code, text),
            error => ReadError::Unavailable(error.to_string()),
        })
    }

    /// Waits until the writes that have already arrived have finished or been dropped, so that none
    /// of them commits after a strong read. To do so, it queues an empty write behind them and
    /// ignores the outcome.
    fn await_earlier_writes(&self, request: &RequestContext, wait_max: Duration) {
        let shared = &self.shared;
        if shared.consensus.is_leading() && Arc::strong_count(&shared.writes) > 1 {
            let barrier = WriteKind::Barrier(Statements::plain(&[]), os::now());
            drop(self.writes.run(
                request,
                &barrier,
                wait_max,
                Allowance::Reserve,
                &Patience::default(),
            ));
        }
    }

    /// Returns [`ReadError::Stale`] unless the local data meets `freshness`. A leader's data is
    /// always fresh once it has applied the writes of former leaders.
    pub fn is_fresh(&self, freshness: Freshness) -> Result<(), ReadError> {
        let shared = &self.shared;
        if !shared.consensus.is_leading() {
            self.end_rest_for(freshness.staleness_max);
            let silent_for = shared.consensus.leader_silent_for().ok_or(ReadError::Stale)?;
            if silent_for > freshness.staleness_max {
                return Err(ReadError::Stale);
            }
        } else if shared.unapplied_inherited() == 0 {
            return Ok(());
        }
        let disk = shared.writer.disk();
        if freshness.strict && disk.applied.index < shared.consensus.known_commit() {
            let now = os::unix_milliseconds();
            let age = u64::try_from(now - disk.applied_unix_milliseconds).unwrap_or(0);
            if Duration::from_millis(age) > freshness.staleness_max {
                return Err(ReadError::Stale);
            }
        }
        Ok(())
    }

    /// Requests heartbeats at the full rate if those of a resting (idle) leader are too rare for
    /// `staleness_max`. If the data looks stale only because the leader is resting, waits for the
    /// next heartbeat.
    fn end_rest_for(&self, staleness_max: Duration) {
        let (rest, tick) = (self.transport.quiescence(), self.tick);
        if staleness_max >= tick * TICKS_PER_ELECTION {
            return;
        }
        rest.want_heartbeats();
        let resting = staleness_max..tick * TICKS_TO_MISS_HEARTBEAT;
        let silence = || self.shared.consensus.leader_silent_for();
        while staleness_max >= tick * TICKS_PER_HEARTBEAT
            && rest.has_heartbeat_link()
            && silence().is_some_and(|time| resting.contains(&time))
        {
            std::thread::sleep(tick / 2);
        }
    }

    /// Whether SQLite considers the first SQL statement of each text read-only. One that does not
    /// compile counts as read-only, and reports its error when it runs.
    pub fn is_read_only(&self, statements: &[Statement]) -> Result<bool, ReadError> {
        for statement in statements {
            let is_read_only = self.readers.is_read_only(statement);
            if !is_read_only.map_err(|error| self.shared.read_failed(error))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Chooses the types of a write's untyped values by this node's schema. The inner error is the
    /// statement's.
    pub(crate) fn with_types(
        &self,
        statement: &Statement,
        wait_max: Duration,
    ) -> Result<Result<Statement, String>, ReadError> {
        if self.shared.consensus.is_leading() {
            self.leadership.await_inherited(wait_max)?;
        }
        let typed = self.readers.with_types(statement);
        typed.map_err(|error| self.shared.read_failed(error))
    }

    /// Returns SQLite's error for `sql`, or `None` if it compiles.
    pub fn syntax_error(&self, sql: &str) -> Result<Option<String>, ReadError> {
        let error = self.readers.syntax_error(sql);
        error.map_err(|error| self.shared.read_failed(error))
    }

    /// Returns the notifier on which threads wait for the database to change.
    pub(crate) fn changes(&self) -> &ChangeNotifier {
        &self.shared.writer.changes
    }

    /// Returns the current version for `await_change`. Call this before the read, or a change
    /// during the read would be missed.
    pub(crate) fn read_version(&self) -> ReadVersion {
        ReadVersion {
            changes: self.shared.writer.changes.count(),
            has_leader: self.shared.consensus.has_leader(),
        }
    }

    /// Waits up to `wait_max`, and returns whether `seen` is outdated. A change of the database
    /// ends the wait immediately, whereas the loss of the leader is noticed only when the wait
    /// ends.
    pub(crate) fn await_change(
        &self,
        seen: ReadVersion,
        wait_max: Duration,
    ) -> Result<bool, ReadError> {
        let shared = &self.shared;
        shared.writer.changes.wait(seen.changes, wait_max);
        if shared.writer.changes.is_ended() || shared.is_stopping() {
            return Err(ReadError::Stopped);
        }
        Ok(self.read_version() != seen)
    }
}

/// Formats a strong read's statements for the log, without their parameters and literals.
fn describe(statements: &[Statement]) -> String {
    let texts: Vec<String> =
        statements.iter().map(|statement| redact::no_op_sql(&statement.sql)).collect();
    serde_json::json!(texts).to_string()
}

/// A read that has passed its consistency check and holds a connection.
pub struct Reading {
    /// Index of the log entry made for this read, or 0 if there is none.
    pub index: Index,
    /// `None` when reading another database, whose faults must not be attributed to the node.
    shared: Option<Arc<SharedState>>,
    reading: readers::Reading,
    options: QueryOptions,
}

/// Converts the error of a read of a copy, which has its own pool of connections.
fn copy_failed(error: readers::ReadError) -> ReadError {
    match error {
        readers::ReadError::Fault(_) => error.into(),
        _ => ReadError::Unavailable(error.to_string()),
    }
}

impl Reading {
    /// Begins to read a database that is not the node's own.
    pub fn of_copy(copy: &Readers, options: QueryOptions, gone: &Gone) -> Result<Self, ReadError> {
        let reading = copy.begin(gone).map_err(copy_failed)?;
        Ok(Self { index: 0, shared: None, reading, options })
    }

    /// Runs the statements on this thread. After an error, `receiver` may hold partial results.
    pub fn run(
        self,
        statements: &[Statement],
        receiver: &mut dyn Receiver,
    ) -> Result<(), ReadError> {
        let result = self.reading.run(statements, &self.options, receiver);
        result.map_err(|error| match &self.shared {
            Some(shared) => shared.read_failed(error),
            None => copy_failed(error),
        })
    }
}

/// A token for detecting changes. While it stays the same, this node knows of nothing that changes
/// the result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadVersion {
    /// The value of the database's change counter.
    changes: u64,
    has_leader: bool,
}
