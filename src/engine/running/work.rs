//! One running operation, such as a query, a write or a backup, as `quorlite ps` shows it and
//! `quorlite kill` stops it.
//!
//! A kill must report truthfully whether the operation can still take effect. A single atomic
//! status therefore decides the race between a kill and a commit, and the first to change it wins:
//!
//! ```text
//! OPEN -> IS_KILLED     kill; this is final
//! OPEN -> COMMITTING    begin_commit; undone by cancel_commit
//! OPEN -> OVER          finish; undone by resume
//! ```

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, Weak};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::common::os;
use crate::common::util::error_code::{KILLED, KILLED_BY_SHUTDOWN, KILLED_BY_TRANSFER};
use crate::engine::run::query_log::{self, SqlSender};
use crate::engine::session::SessionStep;
use crate::replication::command::{Batch, Statement};

/// Values of `RunningWork::status`. Only `IS_KILLED` is final.
const OPEN: u8 = 0;
const COMMITTING: u8 = 1;
const OVER: u8 = 2;
const IS_KILLED: u8 = 3;

/// Precedes the statement number in the error of a killed request that has several statements.
const AT_STATEMENT: &str = " at statement ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{list:08x}-{number}")]
pub(crate) struct WorkId {
    /// A random number, so that ids differ between nodes and between restarts of one node.
    pub(crate) list: u32,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkKind {
    Query,
    Write,
    Transaction,
    Backup,
    Restore,
    Revert,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkPhase {
    /// Running on its own thread.
    Running,
    /// Waiting for the writer thread.
    Waiting,
    /// Occupying the writer thread, which serves no other request meanwhile.
    Writing,
    /// A transaction between two requests.
    Idle,
    /// Reading an upload from the client.
    Receiving,
    Sending,
}

/// The client that requested an operation.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkClient {
    /// The user in the request's credentials. Work without a user belongs to everybody.
    pub(crate) user: Option<String>,
    /// Whether this is the node's own work, which belongs to no user.
    pub(crate) is_node: bool,
    /// An id that the client has chosen for a request and its retries.
    pub(crate) tag: Option<u64>,
}

/// A weak reference to an operation's SQL. The list must neither copy the SQL of a request nor keep
/// it in memory.
#[derive(Clone)]
pub(crate) enum WorkSql {
    Batch(Weak<Batch>),
    Queries(Weak<Vec<Statement>>),
    Steps(Weak<[SessionStep]>),
    /// The beginning of a statement that is not part of a batch, queries or steps.
    Text(String),
}

/// Why an operation is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KillCause {
    Request,
    /// It was still blocking other writes when a `stepdown` ended the leadership.
    Transfer,
    /// It kept a stopping node from flushing its write queue.
    Shutdown,
}

/// The result of a kill. If there are several results, the first in this order is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KillOutcome {
    /// The kill came too late, because the commit has begun.
    Committing,
    Killed,
    Forbidden,
    /// The operation has already finished.
    Over,
}

/// A callback that wakes the operation from a wait in which it could not notice a kill.
type WorkWaker = Box<dyn Fn(WorkPhase) + Send>;

/// The displayed details of an operation. Its own thread and the writer thread both update them.
pub(crate) struct WorkFacts {
    pub(crate) kind: WorkKind,
    pub(crate) phase: WorkPhase,
    pub(crate) client: WorkClient,
    pub(crate) sql: WorkSql,
    /// Extra text to display, such as a route, a backup target or the current step.
    pub(crate) detail: String,
    /// Since when the operation has blocked other writes, even while the writer thread is free.
    pub(crate) holds_since: Option<Instant>,
    pub(crate) waker: Option<WorkWaker>,
    /// The position of the statement at which the operation was killed, if it has several.
    killed_at: Option<usize>,
    /// The cause of the first kill, if the operation is killed.
    kill_cause: KillCause,
}

#[derive(derive_more::Debug)]
#[debug("{id}")]
pub(crate) struct RunningWork {
    pub(crate) id: WorkId,
    pub(crate) began: Instant,
    /// The user under whom the query log records the operation's statements.
    pub(in crate::engine) logged_as: SqlSender,
    status: AtomicU8,
    is_interrupted: AtomicBool,
    /// The address of the latest statement. It is only compared, never dereferenced.
    statement: AtomicUsize,
    facts: Mutex<WorkFacts>,
}

impl RunningWork {
    pub(super) fn new(id: WorkId, kind: WorkKind, client: WorkClient) -> Self {
        let logged_as = query_log::name_of(&client);
        let facts = WorkFacts {
            kind,
            phase: WorkPhase::Running,
            client,
            sql: WorkSql::Text(String::new()),
            detail: String::new(),
            holds_since: None,
            waker: None,
            killed_at: None,
            kill_cause: KillCause::Request,
        };
        Self {
            id,
            began: os::now(),
            logged_as,
            status: AtomicU8::new(OPEN),
            is_interrupted: AtomicBool::new(false),
            statement: AtomicUsize::new(0),
            facts: Mutex::new(facts),
        }
    }

    pub(crate) fn facts(&self) -> MutexGuard<'_, WorkFacts> {
        os::lock(&self.facts)
    }

    pub(crate) fn kill(&self, cause: KillCause) -> KillOutcome {
        let mut facts = self.facts();
        // Read the position first, because the writer thread drops the statements as soon as it
        // sees the kill.
        let progress = self.with_statement(&facts.sql, |position, count, _| (position, count));
        match self.change(OPEN, IS_KILLED) {
            COMMITTING => return KillOutcome::Committing,
            OVER => return KillOutcome::Over,
            OPEN => {
                facts.killed_at = progress.filter(|at| at.1 > 1).map(|at| at.0);
                facts.kill_cause = cause;
            }
            _ => {}
        }
        KillOutcome::Killed
    }

    /// Returns false if the operation is killed. Otherwise, kills come too late from now on.
    #[must_use]
    pub(crate) fn begin_commit(&self) -> bool {
        // A strong read proposes a log entry that changes nothing, so it can still be killed.
        if self.facts().kind == WorkKind::Query {
            return !self.is_killed();
        }
        self.change(OPEN, COMMITTING) != IS_KILLED
    }

    /// Allows kills again, after a commit that has certainly had no effect.
    pub(crate) fn cancel_commit(&self) {
        self.change(COMMITTING, OPEN);
    }

    /// Marks the operation as finished, so that later kills have no effect. Fails with the error
    /// for the client if it was killed first.
    pub(crate) fn finish(&self) -> Result<(), String> {
        self.change(OPEN, OVER);
        self.refusal().map_or(Ok(()), Err)
    }

    /// Undoes [`Self::finish`].
    pub(crate) fn resume(&self) {
        self.change(OVER, OPEN);
    }

    /// Changes the status if it is `from`, and returns the previous status.
    fn change(&self, from: u8, to: u8) -> u8 {
        let (Ok(was) | Err(was)) =
            self.status.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
        was
    }

    pub(crate) fn is_open(&self) -> bool {
        self.status.load(Ordering::Acquire) == OPEN
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.status.load(Ordering::Acquire) == IS_KILLED
    }

    /// Stops the operation's statements on the write connection. Unlike killed work, it may run
    /// again later.
    pub(crate) fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }

    /// Clears the interruption, and returns whether there was one.
    pub(crate) fn take_interruption(&self) -> bool {
        self.is_interrupted.swap(false, Ordering::Relaxed)
    }

    pub(super) fn must_stop(&self) -> bool {
        self.is_killed() || self.is_interrupted.load(Ordering::Relaxed)
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.status.load(Ordering::Acquire) == COMMITTING
    }

    pub(super) fn is_over(&self) -> bool {
        self.status.load(Ordering::Acquire) == OVER
    }

    /// The error for the client, if the operation is killed.
    pub(crate) fn refusal(&self) -> Option<String> {
        let facts = self.is_killed().then(|| self.facts())?;
        let suffix = facts.killed_at.map(|position| format!("{AT_STATEMENT}{}", position + 1));
        let outcome = if facts.kind.may_write() { "nothing was written: " } else { "" };
        let (kind, suffix) = (facts.kind.name(), suffix.unwrap_or_default());
        let killed = match facts.kill_cause {
            KillCause::Request => KILLED,
            KillCause::Transfer => KILLED_BY_TRANSFER,
            KillCause::Shutdown => KILLED_BY_SHUTDOWN,
        };
        Some(format!("{outcome}the {kind} {} {killed}{suffix}", self.id))
    }

    /// The zero-based position of the statement at which the operation was killed.
    pub(crate) fn killed_at(&self) -> usize {
        self.facts().killed_at.unwrap_or(0)
    }

    pub(crate) fn state(&self) -> &'static str {
        match self.facts().phase {
            _ if self.is_killed() => "ending",
            _ if self.is_committing() => "committing",
            WorkPhase::Running | WorkPhase::Writing => "running",
            WorkPhase::Waiting => "waiting",
            WorkPhase::Idle => "idle",
            WorkPhase::Receiving => "receiving",
            WorkPhase::Sending => "sending",
        }
    }

    pub(crate) fn note_statement(&self, statement: &Statement) {
        self.statement.store(std::ptr::from_ref(statement).addr(), Ordering::Relaxed);
    }

    /// Displays a copy of the start of `sql`, for a statement that will not stay in memory.
    pub(crate) fn show_text(&self, sql: &str) {
        self.facts().sql = WorkSql::Text(query_log::head(sql).to_owned());
    }

    /// The latest statement, or else the first, without its values.
    pub(crate) fn sql(&self) -> String {
        let source = self.facts().sql.clone();
        self.with_statement(&source, |_, _, sql| query_log::without_values(sql)).unwrap_or_default()
    }

    /// Calls `read` with the position of the latest (or else the first) statement, the number of
    /// statements, and its SQL. Returns `None` if the statements are gone.
    fn with_statement<T>(&self, source: &WorkSql, read: fn(usize, usize, &str) -> T) -> Option<T> {
        let latest = self.statement.load(Ordering::Relaxed);
        let find = |all: &mut dyn ExactSizeIterator<Item = &Statement>| {
            let (count, mut all) = (all.len(), all.enumerate());
            let first = all.next()?;
            let current = all.find(|(_, other)| std::ptr::from_ref(*other).addr() == latest);
            let (position, statement) = current.unwrap_or(first);
            Some(read(position, count, &statement.sql))
        };
        match source {
            WorkSql::Batch(batch) => find(&mut batch.upgrade()?.statements.iter()),
            WorkSql::Queries(all) => find(&mut all.upgrade()?.iter()),
            WorkSql::Steps(all) => find(&mut all.upgrade()?.iter().map(|step| &step.statement)),
            WorkSql::Text(sql) => Some(read(0, 1, sql)),
        }
    }
}

/// Extracts [`RunningWork::killed_at`] from a [`RunningWork::refusal`] that the leader has sent.
pub(crate) fn killed_position(refusal: &str) -> usize {
    let rest = refusal.split_once(AT_STATEMENT).unwrap_or_default().1;
    let digits = rest.split(|letter: char| !letter.is_ascii_digit()).next().unwrap_or_default();
    digits.parse().map_or(0, |number: usize| number.saturating_sub(1))
}

impl WorkKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Query => "query",
            Self::Write => "write",
            Self::Transaction => "transaction",
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Revert => "revert",
        }
    }

    pub(crate) fn may_write(self) -> bool {
        !matches!(self, Self::Query | Self::Backup)
    }
}

impl WorkId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (list, number) = text.split_once('-')?;
        let id = Self { list: u32::from_str_radix(list, 16).ok()?, number: number.parse().ok()? };
        (id.to_string() == text).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn write() -> RunningWork {
        RunningWork::new(WorkId { list: 1, number: 2 }, WorkKind::Write, WorkClient::default())
    }

    #[test]
    fn the_first_of_kill_and_commit_wins() {
        let work = write();
        assert!(work.begin_commit());
        assert_eq!(
            (work.kill(KillCause::Request), work.finish()),
            (KillOutcome::Committing, Ok(()))
        );
        work.cancel_commit();
        assert_eq!(work.kill(KillCause::Request), KillOutcome::Killed);
        work.cancel_commit();
        work.resume();
        assert!(!work.begin_commit() && work.finish().is_err());
        let work = write();
        assert_eq!((work.finish(), work.kill(KillCause::Request)), (Ok(()), KillOutcome::Over));
    }

    #[test]
    fn the_error_reports_the_cause_of_the_first_kill() {
        for (cause, phrase) in [
            (KillCause::Request, KILLED),
            (KillCause::Transfer, KILLED_BY_TRANSFER),
            (KillCause::Shutdown, KILLED_BY_SHUTDOWN),
        ] {
            let work = write();
            work.kill(cause);
            work.kill(KillCause::Request);
            assert!(work.refusal().unwrap().ends_with(phrase), "{cause:?}");
        }
    }

    #[test]
    fn the_error_reports_the_current_statement() {
        let all = Arc::new(["SELECT 1", "SELECT 'secret'"].map(Statement::plain).to_vec());
        let work = write();
        work.facts().sql = WorkSql::Queries(Arc::downgrade(&all));
        assert_eq!(work.sql(), "SELECT 1");
        work.note_statement(&all[1]);
        assert_eq!(work.sql(), "SELECT '?'");
        work.kill(KillCause::Request);
        assert_eq!((work.killed_at(), killed_position(&work.refusal().unwrap())), (1, 1));
    }
}
