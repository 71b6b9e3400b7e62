//! What an operator asks of a node: status, liveness, digest, scrubs, and changes of roles.
//!
//! The consensus thread never blocks, so it must respond in time. The writer may spend minutes in a
//! statement or on disk I/O, so its OS thread state decides when it does not respond. It counts as
//! dead only if it is blocked on a lock or channel and has not run between two checks.
//!
//! The digest is the SHA-256 of an SQL dump of a pinned snapshot, and needs as much memory as a
//! dump. It covers every row, name and setting. It does not depend on page layout, free pages
//! or checkpoints, which may differ between nodes. It does depend on [`dump::TEXT_VERSION`].

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use sha2::{Digest as _, Sha256};

use super::backups::{self, PinError};
use super::{Handle, Inner};
use crate::command::{Statement, Value};
use crate::db::dump::{self, Selection};
use crate::db::snapshot::Snapshot;
use crate::db::{connection, wal};
use crate::hex;
use crate::node::board::{Board, NotApplied, RaftView};
use crate::node::clocks;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::messages::{Event, Order, PinAt, Task, TaskReply, ask};
use crate::node::requests::{BackupError, DigestError, MemberError};
use crate::node::status::{Cluster, DatabaseStatus, ScrubStatus, Status};
use crate::os::{self, Activity, lock};
use crate::raft::{EntryId, Index};

/// Pragmas that describe the database rather than a connection.
const FIGURES: &[&str] = &["compile_options", "freelist_count", "page_count", "page_size"];

const PIECE_BYTES: usize = 64 << 10;

/// Advice for the operator of a single node.
const REMEDY_ALONE: &str = "nobody else has its data: quorlite repair --from BACKUP puts back the \
     damaged pages and keeps all writes; if no backup has them, stop the node and keep a copy of its \
     data directory (quorlited rescue or sqlite3's .recover may save what a backup lacks), then \
     restore a backup with quorlite restore";

/// The same if no checksum names the page.
const REMEDY_UNPROVEN: &str = "nobody else has its data: stop the node and keep a copy of its data \
     directory (sqlite3's .recover may save what a backup lacks), then restore a backup with \
     quorlite restore";

/// The same for a page in the WAL.
const REMEDY_WAL: &str = "restart the node, which builds its WAL anew from the log";

/// Advice for the operator of a cluster.
const REMEDY_WITH_OTHERS: &str = "it repairs itself once it knows that the others are right; \
     POST /repair to this node, or quorlite repair, takes the leader's database in any case; if \
     all nodes are damaged, quorlite repair --from BACKUP brings the pages";

impl Handle {
    /// The data directory.
    pub fn folder(&self) -> &Path {
        &self.inner.desk.settings.directory
    }

    /// The time that SQL sees, in Unix milliseconds, and a warning if it is not the machine's.
    pub(crate) fn sql_time(&self) -> (i64, Option<String>) {
        let time = self.inner.board.sql_time();
        (time, clocks::warning(time, clocks::own()))
    }

    /// The time of the last applied entry, in Unix milliseconds. It is 0 if none had a time.
    pub(crate) fn applied_time(&self) -> i64 {
        self.inner.board.writer.disk().applied_unix_milliseconds
    }

    /// The size of the database with the pages in the WAL. `None` if it cannot be read now.
    pub(crate) fn database_bytes(&self) -> Option<u64> {
        let asked = ["PRAGMA page_count", "PRAGMA page_size"].map(Statement::plain);
        let figures = self.inner.ask(&asked).ok()?.into_iter().map(|rows| match rows.values[..] {
            [Value::Integer(number)] => u64::try_from(number).ok(),
            _ => None,
        });
        figures.product()
    }

    /// Removes a member and waits for the commit. Succeeds for an unknown id.
    pub fn remove(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: false })
    }

    /// Removes a member even if most of the remaining voters are unreachable. The cluster is then
    /// unavailable until they return.
    pub fn force_out(&self, id: &str) -> Result<(), MemberError> {
        self.change(ChangeRequest::Remove { id: id.to_owned(), is_forced: true })
    }

    /// Resets SQL time to the present after a leader with a wrong clock has advanced it.
    pub fn set_clock_back(&self) -> Result<(), MemberError> {
        self.ask_member(|reply| Event::SetClockBack { reply })
    }

    /// Changes the membership and waits for the commit.
    pub(in crate::node) fn change(&self, request: ChangeRequest) -> Result<(), MemberError> {
        self.ask_member(|reply| Event::Change { request, reply })
    }

    /// Transfers leadership to `target` or the most suitable voter, and waits for the result.
    pub fn step_down(&self, target: Option<&str>) -> Result<(), MemberError> {
        let to = target.map(str::to_owned);
        self.ask_member(|reply| Event::StepDown { to, reply })
    }

    fn ask_member(
        &self,
        event: impl FnOnce(Sender<Result<(), MemberError>>) -> Event,
    ) -> Result<(), MemberError> {
        let stopping = || MemberError::Refused("the node is stopping".to_owned());
        ask(&self.inner.events, event).ok_or_else(stopping)?
    }

    /// Makes a member a voter or a read replica, and waits for the commit.
    pub(crate) fn assign(&self, id: &str, is_voter: bool) -> Result<(), MemberError> {
        self.change(ChangeRequest::Assign { id: id.to_owned(), is_voter })
    }

    /// Sets `-raft-priority`. Only the first call counts.
    pub(crate) fn set_priority(&self, priority: u32) {
        self.inner.board.set_priority(priority);
    }

    pub(crate) fn priority(&self) -> u32 {
        self.inner.board.priority()
    }

    /// Waits while an orderly change of the leader is under way. That takes milliseconds, and a few
    /// election timeouts at most.
    pub(crate) fn await_hand_over(&self) {
        drop(self.inner.board.turnstile.enter());
    }

    /// Waits up to `wait_max` for `index` to be applied, then digests the current database.
    pub fn digest(&self, index: Index, wait_max: Duration) -> Result<Digest, DigestError> {
        let board = &self.inner.board;
        board.wait_applied(index, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => DigestError::TooEarly { applied: board.writer.applied() },
            NotApplied::Stopping => DigestError::Stopped,
        })?;
        Digest::of(&self.inner, &|| backups::pin(&self.inner))
    }

    /// Starts a scrub, and waits for it if `waits`. The findings are in [`Self::scrub_status`].
    pub fn scrub(&self, waits: bool) -> Result<(), String> {
        self.tell_scrub(waits, Task::Scrub)
    }

    /// Replaces the database with the leader's, and waits for that if `waits`. After an error the
    /// old database remains, unless the message says otherwise.
    pub fn repair(&self, waits: bool) -> Result<(), String> {
        if self.cluster().members.len() < 2 {
            let why = REMEDY_ALONE;
            return Err(format!("this node is alone and cannot be repaired from others; {why}"));
        }
        // A polling client must not think that the repair is done before it has begun.
        self.tell_scrub(waits, Task::Repair)
    }

    fn tell_scrub<E: ToString>(
        &self,
        waits: bool,
        task: fn(Option<TaskReply<E>>) -> Task,
    ) -> Result<(), String> {
        let (reply, result) = bounded(1);
        let task = task(waits.then_some(reply));
        let busy = |_| "too many scrubs or repairs are queued; try again later".to_owned();
        let is_repair = matches!(task, Task::Repair(_));
        // The lock keeps a quick repair from clearing the flag before it is set.
        let mut shown = lock(&self.inner.scrub);
        self.inner.tasks.try_send(task).map_err(busy)?;
        shown.status.is_repairing |= is_repair;
        drop(shown);
        if !waits {
            return Ok(());
        }
        result.recv().map_err(|_| "the node is stopping")?.map_err(|error| error.to_string())
    }

    /// Returns the status of scrubs and repairs.
    pub fn scrub_status(&self) -> ScrubStatus {
        let state = lock(&self.inner.scrub);
        let next = state.due.map(|due| due.saturating_duration_since(Instant::now()));
        let damage = self.inner.board.damage();
        ScrubStatus { next, damage, ..state.status.clone() }
    }

    /// The damaged pages that were replaced with good ones since the start.
    pub(crate) fn pages_healed(&self) -> u64 {
        self.inner.readers.healer().healed()
    }

    /// The numbers of the damaged pages that no peer has supplied.
    pub(crate) fn unhealed_pages(&self) -> Vec<u32> {
        self.inner.readers.unhealed().into_iter().map(|id| id.page).collect()
    }

    /// Describes any known damage to the database and how to fix it.
    pub fn damage(&self) -> Option<String> {
        let damage = self.inner.board.damage()?;
        let remedy = match &self.inner.readers {
            _ if self.cluster().members.len() > 1 => REMEDY_WITH_OTHERS,
            readers if readers.is_unproven() => REMEDY_UNPROVEN,
            readers if readers.has_bad_frame() => REMEDY_WAL,
            _ => REMEDY_ALONE,
        };
        Some(format!("the database of this node is damaged ({damage}); {remedy}"))
    }
}

impl Status {
    pub(super) fn of(inner: &Inner) -> Self {
        let raft = inner.board.consensus.raft();
        let disk = inner.board.writer.disk();
        let database = database_status(inner, disk.foreign_keys);
        let directory = &inner.desk.settings.directory;
        Self {
            role: raft.role,
            term: raft.term,
            membership_index: raft.membership_index,
            last: raft.last,
            log_start: disk.log_start,
            // The published commit index can lag behind the applied index.
            commit_index: raft.commit.max(disk.applied.index),
            cluster: Cluster::of(inner, raft),
            applied: disk.applied,
            applied_unix_milliseconds: disk.applied_unix_milliseconds,
            checkpoint: disk.checkpoint,
            log_bytes: disk.log_bytes,
            bytes_in_flight: inner.board.bytes_in_flight(),
            fault: inner.board.writer.fault.get().map(|fault| fault.to_string()),
            disk: inner.board.writer.room(),
            read_faults: inner.board.read_faults.get(),
            is_caught_up: inner.board.has_applied_all(),
            database,
            directory_bytes: os::folder_bytes(directory),
            directory: directory.display().to_string(),
            backups: inner.backups.status(),
        }
    }
}

/// Collects figures from SQLite and the file system. Unavailable values are zero.
fn database_status(inner: &Inner, foreign_keys: bool) -> DatabaseStatus {
    let path = inner.readers.path();
    let wal = wal::path_of(&path);
    let bytes = |path: &Path| std::fs::metadata(path).map_or(0, |metadata| metadata.len());
    let modified = std::fs::metadata(&path).and_then(|metadata| metadata.modified());
    let modified = modified.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mut pragmas = pragmas(inner);
    let compile_options = pragmas.remove("compile_options").unwrap_or_default();
    let first = |name: &str| pragmas.get(name).and_then(|texts| texts.first()).cloned();
    let number = |name: &str| first(name).and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut writer_pragmas = inner.writer_pragmas.clone();
    writer_pragmas.insert("foreign_keys", u8::from(foreign_keys).to_string());
    let (readers_busy, readers_idle) = inner.readers.counts();
    DatabaseStatus {
        bytes: bytes(&path),
        wal_bytes: bytes(&wal),
        path: path.display().to_string(),
        modified_unix_milliseconds: modified
            .and_then(|since| i64::try_from(since.as_millis()).ok())
            .unwrap_or(0),
        page_size: number("page_size"),
        page_count: number("page_count"),
        freelist_count: number("freelist_count"),
        version: connection::sqlite_version().to_owned(),
        compile_options,
        foreign_keys,
        writer_pragmas,
        reader_pragmas: connection::PRAGMAS
            .iter()
            .filter_map(|name| Some((*name, first(name)?)))
            .collect(),
        readers_open: readers_busy + readers_idle,
        readers_busy,
    }
}

/// Queries pragmas on a read connection, one string per row. Returns an empty map on error.
fn pragmas(inner: &Inner) -> BTreeMap<&'static str, Vec<String>> {
    let names: Vec<&str> = FIGURES.iter().chain(connection::PRAGMAS).copied().collect();
    let asked = names.iter().map(|name| Statement::plain(format!("PRAGMA {name}")));
    let answers = inner.ask(&asked.collect::<Vec<_>>()).unwrap_or_default();
    let texts = answers.into_iter().map(|rows| {
        let texts = rows.values.into_iter().filter_map(|value| match value {
            Value::Integer(number) => Some(number.to_string()),
            Value::Text(text) => Some(text),
            Value::Null | Value::Real(_) | Value::Blob(_) => None,
        });
        texts.collect()
    });
    names.into_iter().zip(texts).collect()
}

impl Cluster {
    pub(super) fn of(inner: &Inner, raft: RaftView) -> Self {
        let members = raft.membership.members;
        Self { id: inner.desk.doorstep.own().id.clone(), leader: raft.leader, members }
    }
}

/// The thread that failed a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dead {
    /// The consensus thread has not answered in time.
    Consensus,
    /// The writer thread is blocked and does not respond.
    Writer,
}

/// Runs repeated liveness checks.
pub struct Pulse {
    events: Sender<Event>,
    orders: Sender<Order>,
    board: Arc<Board>,
    /// The reply channel of the writer's unanswered ping.
    asked: Option<Receiver<()>>,
    /// The writer's activity when it last failed to respond.
    seen: Option<Activity>,
}

impl Pulse {
    /// Creates a checker for `node`.
    pub fn of(node: &Handle) -> Self {
        let Inner { events, orders, board, .. } = &*node.inner;
        let (events, orders, board) = (events.clone(), orders.clone(), Arc::clone(board));
        Self { events, orders, board, asked: None, seen: None }
    }

    /// Checks both threads, waiting up to `wait_max` for each. A stopping node counts as alive.
    pub fn feel(&mut self, wait_max: Duration) -> Result<(), Dead> {
        let (reply, answer) = bounded(1);
        let asked = self.events.send_timeout(Event::Pulse { reply }, wait_max);
        if matches!(asked, Err(error) if error.is_timeout())
            || answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout)
        {
            return Err(Dead::Consensus);
        }
        if self.writer_answers(wait_max) || !self.writer_stands_still() {
            return Ok(());
        }
        Err(Dead::Writer)
    }

    /// Pings the writer. Only one ping is outstanding, so they do not pile up while it is busy.
    fn writer_answers(&mut self, wait_max: Duration) -> bool {
        let answer = self.asked.take().unwrap_or_else(|| {
            let (reply, answer) = bounded(1);
            // If the writer has exited, `reply` is dropped, which counts as a response.
            drop(self.orders.send(Order::Pulse { reply }));
            answer
        });
        if answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout) {
            self.asked = Some(answer);
            return false;
        }
        self.seen = None;
        true
    }

    /// Whether the writer is blocked on another thread and has not run since the last check. False
    /// if the OS gives no information.
    fn writer_stands_still(&mut self) -> bool {
        let now = Activity::of(self.board.writer.thread.get());
        let before = std::mem::replace(&mut self.seen, now);
        now.is_some_and(|now| now.waits_for_thread && before == Some(now))
    }
}

/// A digest of the database as of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The last applied entry.
    pub id: EntryId,
    /// The last entry up to `id` that changed data. Equal values mean equal content.
    pub changed: EntryId,
    /// SHA-256 of the database as SQL text, in hexadecimal digits.
    pub sha256: String,
    /// Size of the SQL text.
    pub bytes: u64,
}

impl Digest {
    /// Digests the database at exactly `index`, even if it is known to be damaged. Uses the current
    /// state if `index` has already passed or is not reached in time.
    pub(in crate::node) fn at(
        node: &Inner,
        index: Index,
        wait_max: Duration,
    ) -> Result<Self, DigestError> {
        let until = Instant::now() + wait_max;
        let order = |connection, reply| Order::PinAt(PinAt { index, until, connection, reply });
        Self::of(node, &|| backups::pin_by(&node.readers, &node.orders, order))
    }

    fn of(node: &Inner, pin: &dyn Fn() -> Result<Snapshot, PinError>) -> Result<Self, DigestError> {
        let _slot = backups::slot(node, 0).map_err(DigestError::Backup)?;
        let pinned = pin().map_err(|error| DigestError::Backup(error.into()))?;
        let failed = |error: io::Error| DigestError::Backup(BackupError::Failed(error.to_string()));
        let (id, changed) = (pinned.at(), pinned.standing().changed);
        let mut source = dump::dump(pinned, Selection::All).map_err(failed)?;
        let mut hash = Sha256::new();
        let mut piece = vec![0; PIECE_BYTES];
        let mut bytes = 0;
        loop {
            if node.board.is_stopping() {
                return Err(DigestError::Stopped);
            }
            let count = source.read(&mut piece).map_err(failed)?;
            if count == 0 {
                break;
            }
            hash.update(&piece[..count]);
            bytes += count as u64;
        }
        Ok(Self { id, changed, sha256: hex::encode(&hash.finalize()), bytes })
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;
    use crate::os;

    #[test]
    fn one_that_stands_still_is_dead_at_the_second_look() {
        let ((events, event_queue), (orders, order_queue)) = (unbounded(), unbounded());
        let board = Arc::new(Board::default());
        let mut pulse = Pulse { events, orders, board, asked: None, seen: None };
        let wait = Duration::from_secs(1);
        assert_eq!(pulse.feel(wait), Err(Dead::Consensus), "nobody answers");
        let consensus = os::spawn("consensus", move || event_queue.iter().for_each(drop)).unwrap();
        assert_eq!(pulse.feel(wait), Ok(()), "who the writer is is not known");
        let (go_on, held_up) = bounded::<()>(0);
        let board = Arc::clone(&pulse.board);
        let writer = os::spawn("writer", move || {
            board.writer.thread.set(os::thread_id());
            held_up.recv().ok();
            order_queue.iter().for_each(drop);
        });
        while pulse.feel(wait) == Ok(()) {}
        assert_eq!(pulse.feel(wait), Err(Dead::Writer));
        drop(go_on);
        while pulse.feel(wait) == Err(Dead::Writer) {}
        drop(pulse);
        consensus.join().unwrap();
        writer.unwrap().join().unwrap();
    }
}
