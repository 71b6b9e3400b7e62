//! The interface through which the HTTP API uses a running node.
//!
//! A handle either sends a message to the thread that owns the state and waits for the reply, or
//! reads on the caller's thread. Reads do not queue behind the writer.

mod admission;
pub(super) mod backups;
pub(super) mod digest;
mod entries;
pub(super) mod liveness;
mod mirrors;
pub(super) mod reads;
pub(super) mod report;
pub(super) mod restoring;
mod roles;
mod sessions;
mod watching;

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use self::backups::Backups;
use self::report::Identity;
use super::board::{Board, NotApplied};
use super::consensus::EventSender;
use super::copying::IncomingCopy;
use super::loads::{HAND_OVER_STILL_MAX, Loads, Replaces, Staged};
use super::messages::{Event, Order};
use super::proposals::{Proposal, Reply, Terms};
use super::requests::{
    Accept, Allowance, Answer, AnswerReceiver, Backup, BackupError, BackupHead, Content, Format,
    LoadError, ProposeError,
};
use super::scrub::ScrubHandle;
use super::sessions::table::Sessions;
use super::status::{Cluster, DiskStatus, PeerStatus, Status};
use crate::command::{Batch, Command, Stamp, Statement, Work};
use crate::db::connection::Pragmas;
use crate::db::lineage::Lineage;
use crate::db::outcome::{Rows, StatementResult};
use crate::db::pages::Journal;
use crate::db::readers::{Gone, QueryOptions, ReadError, Readers};
use crate::raft::Index;
use crate::storage::Reader;
use crate::storage::outbox::Outbox;

/// How often a waiting caller checks whether its proposal has stalled.
const PATIENCE: Duration = Duration::from_secs(1);

/// The number of callers waiting for a result.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// How many times a lone caller polls for its result before blocking. Polling is faster than being
/// woken. The caller yields the CPU between polls.
const POLLS_ALONE: u32 = 200;

/// Counts a caller in `WAITING` until dropped.
struct Waiting {
    is_alone: bool,
}

impl Waiting {
    fn begin() -> Self {
        Self { is_alone: WAITING.fetch_add(1, Ordering::Relaxed) == 0 }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A cloneable handle to the running node.
#[derive(Clone)]
pub struct Handle {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) events: Sender<Event>,
    /// The way for events that must not wait for the consensus thread to wake.
    pub(super) consensus: EventSender,
    pub(super) orders: Sender<Order>,
    pub(super) board: Arc<Board>,
    pub(super) readers: Arc<Readers>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) backups: Backups,
    pub(super) loads: Loads,
    pub(super) log: Reader,
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) scrub: ScrubHandle,
    pub(super) identity: Identity,
    pub(super) desk: super::belonging::desk::Desk,
    /// The write connection's pragmas at startup. Later entries may change some of them.
    pub(super) writer_pragmas: Pragmas,
    pub(super) own: Arc<crate::transport::Own>,
    pub(super) tick: Duration,
}

/// Why internal queries have no rows.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    #[error("{0}")]
    NotRun(ReadError),
    /// SQLite's message.
    #[error("{0}")]
    Failed(String),
    #[error("no rows")]
    NoRows,
}

impl Inner {
    /// Runs internal queries on one read connection.
    pub(super) fn ask(&self, queries: &[Statement]) -> Result<Vec<Rows>, AskError> {
        let nobody: Gone = Arc::new(|| false);
        let outcomes = self.readers.query(queries, &QueryOptions::default(), &nobody);
        let outcomes = outcomes.map_err(AskError::NotRun)?.into_iter();
        let rows = outcomes.map(|outcome| match outcome.result {
            StatementResult::Rows(rows) => Ok(rows),
            StatementResult::Failed(text) => Err(AskError::Failed(text)),
            StatementResult::Written { .. } => Err(AskError::NoRows),
        });
        rows.collect()
    }
}

impl Handle {
    /// Replicates and applies `batch`. `payload` is the request as a JSON array of statements,
    /// which the log keeps for inspection. Long statements do not time out. Returns
    /// `OutcomeUnknown` if a fault stalls the writer for longer than `wait_max`.
    pub fn execute(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
    ) -> Result<Answer, ProposeError> {
        self.execute_by(batch, payload, wait_max, Allowance::Usual, &Terms::default())
    }

    /// Like `execute`, but admitted even when disk space is low. For requests that free space.
    pub fn execute_from_reserve(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
    ) -> Result<Answer, ProposeError> {
        self.execute_by(batch, payload, wait_max, Allowance::Reserve, &Terms::default())
    }

    /// Like `execute`. A write that `terms` drop fails with `NotReady`.
    pub(crate) fn execute_by(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
        allowance: Allowance,
        terms: &Terms,
    ) -> Result<Answer, ProposeError> {
        self.check_ready()?;
        let Board { consensus, writer, .. } = &*self.inner.board;
        if allowance == Allowance::Reserve && consensus.is_leading() && writer.room().is_short {
            let (reply, opened) = bounded(1);
            self.inner
                .orders
                .send(Order::OpenReserve { reply })
                .map_err(|_| ProposeError::Stopped)?;
            opened.recv().map_err(|_| ProposeError::Stopped)?;
        }
        let _under_way = Arc::clone(&self.inner.board.writes);
        self.propose_with(Work::Batch(batch), payload, wait_max, (allowance, None, terms))
    }

    /// Proposes `work` and waits for its outcome.
    pub(super) fn propose(
        &self,
        work: Work,
        payload: &[u8],
        wait_max: Duration,
    ) -> Result<Answer, ProposeError> {
        // A read's entry is tiny, so low disk space must not fail it.
        let is_read = matches!(work, Work::Read);
        let allowance = if is_read { Allowance::Reserve } else { Allowance::Usual };
        self.propose_with(work, payload, wait_max, (allowance, None, &Terms::default()))
    }

    /// Like `propose`. The entry keeps `staged` alive even if the caller stops waiting.
    fn propose_with(
        &self,
        work: Work,
        payload: &[u8],
        wait_max: Duration,
        (allowance, staged, terms): (Allowance, Option<&Arc<Staged>>, &Terms),
    ) -> Result<Answer, ProposeError> {
        // A staged file belongs to a load, which has a pass already.
        let _pass = staged.is_none().then(|| self.inner.board.turnstile.enter());
        // A file replaces a damaged database without reading it.
        let replaces = matches!(work, Work::Load { only_if_empty: false, .. });
        self.check_fault(replaces)?;
        admission::with_memory(work, payload, |work| {
            let command = Command { stamp: Stamp::default(), work };
            let body = command.encode(payload);
            let (reply, answer) = oneshot::channel();
            let (reply, staged) = (Reply::One(reply), staged.map(Arc::clone));
            self.inner
                .submit(Proposal { command, body, reply, staged, allowance }, terms.clone())?;
            self.wait(&answer, wait_max)
        })
    }

    fn wait(&self, answer: &AnswerReceiver, wait_max: Duration) -> Result<Answer, ProposeError> {
        let waiting = Waiting::begin();
        // A round trip to other nodes takes too long to poll for, and their links need the core.
        if waiting.is_alone && !self.inner.board.consensus.needs().has_others {
            for _ in 0..POLLS_ALONE {
                if let Ok(result) = answer.try_recv() {
                    return result;
                }
                std::thread::yield_now();
            }
        }
        let mut waited = Duration::ZERO;
        loop {
            match answer.recv_timeout(PATIENCE) {
                Ok(result) => return result,
                Err(oneshot::RecvTimeoutError::Disconnected) => return Err(stopped_meanwhile()),
                Err(oneshot::RecvTimeoutError::Timeout) => {}
            }
            match self.inner.board.writer.fault() {
                None => waited = Duration::ZERO,
                Some(fault) => {
                    waited += PATIENCE;
                    if waited >= wait_max {
                        let text = format!(
                            "it is in the log, but this node cannot apply it now and will try again: {fault}"
                        );
                        return Err(ProposeError::OutcomeUnknown(text));
                    }
                }
            }
        }
    }

    /// Pins a snapshot and starts streaming a backup of it.
    pub fn backup(&self, format: &Format, compress: bool) -> Result<Backup, BackupError> {
        self.refuse_damaged()?;
        self.inner.backups.start(&self.inner.orders, format, compress).map(|(backup, _)| backup)
    }

    /// Like [`Self::backup`], but the source begins at byte `offset` of the database file. The
    /// length is that of the whole file.
    ///
    /// Returns `None` until the nodes have compared their pages. Nodes that each ran the SQL of an
    /// entry can have different bytes under one tag.
    pub fn backup_from(
        &self,
        journal: Journal,
        offset: u64,
    ) -> Result<Option<Backup>, BackupError> {
        self.refuse_damaged()?;
        self.inner.backups.start_at(&self.inner.orders, journal, offset)
    }

    /// Returns a backup's metadata without making the backup.
    pub fn backup_head(&self, format: &Format, compress: bool) -> Result<BackupHead, BackupError> {
        self.refuse_damaged()?;
        self.inner.backups.head(&self.inner.orders, format, compress)
    }

    /// Fails if the data is damaged or absent, because its backup could be mistaken for a good one.
    fn refuse_damaged(&self) -> Result<(), BackupError> {
        self.awaited_data().map_or(Ok(()), |why| Err(BackupError::Failed(why)))?;
        self.damage().map_or(Ok(()), |damage| Err(BackupError::Damaged(damage)))
    }

    /// Pins a snapshot of the current database for the caller to copy.
    pub fn pin(&self) -> Result<Content, String> {
        self.refuse_damaged().map_err(|error| error.to_string())?;
        self.inner.backups.pin_content(&self.inner.orders).map_err(|error| error.to_string())
    }

    /// The tag that a copy taken now would have.
    pub fn content_tag(&self) -> String {
        self.inner.backups.content_tag_now()
    }

    /// Returns the prefix of every content tag: the cluster id, or a new name after a takeover.
    pub fn cluster_name(&self) -> String {
        self.inner.board.consensus.with_raft(|view| view.membership.history().to_owned())
    }

    /// Receives, validates and loads an upload. The answer holds the last statement's outcome for
    /// SQL text, and no outcome for a database file.
    pub fn load(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        wait_max: Duration,
    ) -> Result<Answer, LoadError> {
        self.load_from(upload, accept, wait_max, None)
    }

    pub(super) fn load_over(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        wait_max: Duration,
        (replaces, origin): (Replaces, Option<&Lineage>),
    ) -> Result<Answer, LoadError> {
        let _pass = self.inner.board.turnstile.enter();
        if !self.inner.board.consensus.is_leading() {
            return Err(LoadError::Propose(ProposeError::NotLeader));
        }
        if replaces == Replaces::Anything {
            self.check_ready().map_err(LoadError::Propose)?;
        }
        let Some(staged) = self.inner.loads.stage(upload, accept)? else {
            return Ok(Answer { index: 0, outcomes: Vec::new() });
        };
        let work = staged.work(replaces);
        let is_run_here = matches!(work, Work::Script { .. }) && !self.is_legacy();
        if !is_run_here {
            self.hand_over(&staged)?;
        }
        let staged = Arc::new(staged);
        let terms = (Allowance::Usual, Some(&staged), &Terms::default());
        let mut origin = origin.filter(|_| matches!(work, Work::Load { .. })).cloned();
        if let Some(unknown) = origin.as_mut().filter(|it| it.is_empty()) {
            unknown.forebears.extend(staged.as_forebear().ok());
        }
        let origin = origin.unwrap_or_default().to_string();
        let _under_way = Arc::clone(&self.inner.board.writes);
        let answer = self.propose_with(work, origin.as_bytes(), wait_max, terms);
        answer.map_err(LoadError::Propose)
    }

    /// Sends the file to a majority before its entry is proposed. Writes continue meanwhile.
    fn hand_over(&self, staged: &Staged) -> Result<(), LoadError> {
        let (reply, held) = bounded(1);
        let sha256 = staged.sha256().to_owned();
        let event = Event::HandBody { sha256: sha256.clone(), reply };
        let stopped = |_| LoadError::Propose(ProposeError::Stopped);
        self.inner.events.send(event).map_err(stopped)?;
        let (mut taken, mut moved) = (0, Instant::now());
        while moved.elapsed() < HAND_OVER_STILL_MAX {
            match held.recv_timeout(PATIENCE) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(LoadError::Propose(ProposeError::NotLeader));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            let now: u64 = self.peers().iter().map(|peer| peer.link.body_bytes).sum();
            if now > taken {
                (taken, moved) = (now, Instant::now());
            }
        }
        drop(self.inner.events.send(Event::KeepBody { sha256 }));
        let text = format!(
            "no majority of the nodes has the whole file, and the transfer has stalled for {} s \
             (is a disk full?); nothing was changed",
            HAND_OVER_STILL_MAX.as_secs()
        );
        Err(LoadError::Propose(ProposeError::Refused(text)))
    }

    /// Makes a checkpoint and compacts the log, keeping `trailing` entries. Returns false if
    /// nothing was applied since the last checkpoint.
    pub fn checkpoint(&self, trailing: u64) -> Result<bool, String> {
        let (reply, result) = bounded(1);
        let stopping = "the node is stopping";
        self.inner.orders.send(Order::Checkpoint { trailing, reply }).map_err(|_| stopping)?;
        result.recv().map_err(|_| stopping)?.map_err(|fault| fault.to_string())
    }

    /// Returns the full status. This walks the data directory and runs queries, so frequent callers
    /// should use cheaper methods such as [`Self::cluster`].
    pub fn status(&self) -> Status {
        Status::of(&self.inner)
    }

    /// Waits up to `wait_max` until the current commit index is applied.
    pub fn wait_applied(&self, wait_max: Duration) -> Result<(), String> {
        let commit = self.inner.board.consensus.raft().commit;
        self.inner.board.wait_applied(commit, wait_max).map_err(|error| match error {
            NotApplied::TimedOut => format!("timeout waiting for entry {commit} to be applied"),
            NotApplied::Stopping => "the node is stopping".to_owned(),
        })
    }

    /// Runs a trivial query to check that SQLite responds.
    pub fn probe_database(&self) -> Result<(), String> {
        self.inner.ask(&[Statement::plain("SELECT 1")]).map(drop).map_err(|error| error.to_string())
    }

    /// Returns the members and the leader.
    pub fn cluster(&self) -> Cluster {
        Cluster::of(&self.inner, self.inner.board.consensus.raft())
    }

    /// Returns the status of each peer, or an empty list if the node is stopping.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let (reply, peers) = bounded(1);
        drop(self.inner.events.send(Event::Peers { reply }));
        peers.recv().unwrap_or_default()
    }

    /// Returns the progress of an incoming database copy, if any. Cheap.
    pub fn incoming_copy(&self) -> Option<IncomingCopy> {
        self.inner.board.copying().incoming()
    }

    /// Returns the commit index and the applied index. Cheap.
    pub fn progress(&self) -> (Index, Index) {
        let applied = self.inner.board.writer.disk().applied.index;
        // The published commit index can lag behind the applied index.
        (self.inner.board.consensus.with_raft(|view| view.commit).max(applied), applied)
    }

    /// Whether this node is the leader and may serve reads and writes. Cheap.
    pub fn is_leader(&self) -> bool {
        self.inner.board.consensus.is_leading()
    }

    /// Whether a leader is known: this node or another.
    pub fn has_leader(&self) -> bool {
        self.inner.board.consensus.has_leader()
    }

    /// Whether every entry committed before startup is applied. Cheap.
    pub fn is_caught_up(&self) -> bool {
        self.inner.board.has_applied_all()
    }

    /// Counts unapplied entries that may hold acknowledged writes, which local reads miss. Cheap.
    pub fn unapplied(&self) -> u64 {
        self.inner.board.unapplied()
    }

    /// Counts the entries from before startup that are not applied yet. While there are any, the
    /// database may be far behind the acknowledged writes. Cheap.
    pub fn unapplied_since_start(&self) -> u64 {
        self.inner.board.unapplied_since_start()
    }

    /// Returns the fault that prevents applying entries or serving clients, if any.
    pub fn fault(&self) -> Option<String> {
        let fault = self.inner.board.writer.fault().map(|fault| fault.to_string());
        fault.or_else(|| self.inner.board.copying().refusal()).or_else(|| self.astray())
    }

    /// Returns the disk space status.
    pub fn disk(&self) -> DiskStatus {
        self.inner.board.writer.room()
    }
}

fn stopped_meanwhile() -> ProposeError {
    let text = "the node stopped before this was answered; it may have been done, or be done later";
    ProposeError::OutcomeUnknown(text.to_owned())
}
