//! Submits client writes and loads, and waits for their outcome on the caller's thread.
//!
//! A write is first checked against the node's state (a pending restore, a fault, low disk space).
//! SQL then goes to the writer thread, and anything else to the consensus thread. A write that was
//! refused for a temporary reason is retried once. A *load* is an upload of an SQLite file, which
//! replaces the database, or of SQL text, which runs in it. The upload is staged as a file, and a
//! majority must store that file before a log entry may refer to it.
//!
//! A new cluster may restore a backup as its first database. Any founding node may have a backup,
//! and the leader loads its own. Every node applies that entry only if the database is empty, so
//! competing attempts, retries and concurrent writes are safe.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};

use super::killing;
use super::locks::StoredLocks;
use super::{Handle, HandleInner, InternalQueryError};
use crate::common::memory;
use crate::common::util::error_code::ErrorCode;
use crate::engine::files::lineage::Lineage;
use crate::engine::keys::IS_EMPTY;
use crate::engine::locks::is_lock_request;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::StatementResult;
use crate::engine::running;
use crate::node::loads::{BODY_STALL_MAX, Replaces, StagedBody, stalled};
use crate::node::messages::{ConsensusEvent, WriterMessage, ask};
use crate::node::proposals::{
    Proposal, WriteOptions, WriterRequest, foreign_keys_pragma, internal_statement,
};
use crate::node::requests::{Accept, Allowance, Answer, AnswerReceiver, LoadError, ProposeError};
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::{Batch, Command, Statement, Value, Work, parse_statements};

/// How often a waiting caller checks whether its proposal has stalled or is killed.
const STALL_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The number of callers waiting for a result.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// How many times a caller polls for its result before blocking, if it is the only one waiting.
/// Polling is faster than being woken. The caller yields the CPU between polls.
const POLLS_ALONE: u32 = 200;

pub(super) const RESTORING: &str =
    "this node is restoring its first database; try again when /readyz says that it is ready";

/// Counts a caller in `WAITING` until dropped.
struct WaiterGuard {
    is_alone: bool,
}

impl WaiterGuard {
    fn begin() -> Self {
        Self { is_alone: WAITING.fetch_add(1, Ordering::Relaxed) == 0 }
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Handle {
    /// Replicates and applies `batch`. `payload` is the request as a JSON array of statements,
    /// which the log keeps for inspection. Long statements do not time out. Returns
    /// `OutcomeUnknown` if a fault stalls the writer for longer than `wait_max`, and `NotReady` if
    /// the write is dropped from the queue because of `options`, such as its deadline.
    pub(crate) fn execute(
        &self,
        batch: Batch,
        payload: &[u8],
        wait_max: Duration,
        allowance: Allowance,
        options: &WriteOptions,
    ) -> Result<Answer, ProposeError> {
        self.check_ready()?;
        if allowance == Allowance::Reserve {
            self.open_reserve_if_short()?;
        }
        if options.key.is_none()
            && is_lock_request(&batch)
            && let stored = self.stored_locks()?
            && stored != StoredLocks::UserDefined
        {
            return self.write_locks(batch, payload, wait_max, options, stored);
        }
        // The clone counts this write as in progress, so that a strong read waits for it.
        let _under_way = Arc::clone(&self.inner.shared.writes);
        self.propose(Work::Batch(batch), payload, wait_max, (allowance, None, options))
    }

    /// On a leader that is low on disk space, has the writer thread release the reserved space if
    /// the next write may need it.
    pub(super) fn open_reserve_if_short(&self) -> Result<(), ProposeError> {
        if self.is_leader() && self.disk().is_short {
            ask(&self.inner.writer, |reply| WriterMessage::OpenReserve { reply })
                .ok_or(ProposeError::Stopped)?;
        }
        Ok(())
    }

    /// Proposes `work` and waits for its outcome. The entry keeps `staged` alive even if the caller
    /// stops waiting.
    pub(super) fn propose(
        &self,
        work: Work,
        payload: &[u8],
        wait_max: Duration,
        (allowance, staged, options): (Allowance, Option<&Arc<StagedBody>>, &WriteOptions),
    ) -> Result<Answer, ProposeError> {
        // A staged file belongs to a load, which already holds a request permit.
        let _permit = staged.is_none().then(|| self.inner.shared.request_gate.enter());
        // Loading a file is allowed on a damaged database, because it replaces the database without
        // reading it.
        let replaces = matches!(work, Work::Load { only_if_empty: false, .. });
        self.check_fault(replaces)?;
        let await_remedy = |error: &ProposeError| match error {
            ProposeError::Transferring => {
                self.await_leader_transfer();
                true
            }
            ProposeError::Refused(_)
            | ProposeError::RefusedBecause(..)
            | ProposeError::NotReady(_) => staged.is_none() && self.await_rebuild(wait_max),
            _ => false,
        };
        with_retry(work, payload, &await_remedy, |work| {
            let ((reply, answer), staged) = (oneshot::channel(), staged.map(Arc::clone));
            let mut proposal =
                Proposal { staged, ..Proposal::new(work, payload, reply, allowance) };
            if let (Work::Load { .. }, Some(sender)) =
                (&proposal.command.work, &options.upload_sender)
            {
                Command::set_load_sender(&mut proposal.body, sender);
            }
            self.inner.submit(proposal, options.clone(), self.request.undo_use())?;
            killing::record_answer(wait(self, &answer, wait_max))
        })
    }

    /// Receives, validates and loads an upload. The answer holds the last statement's outcome for
    /// SQL text, and no outcome for a database file.
    ///
    /// `origin` is the file's lineage (the states that it descends from). If it is empty, the
    /// file's checksum is recorded instead. That costs a pass over the file, which `None` avoids.
    pub(crate) fn load_from(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        wait_max: Duration,
        origin: Option<&Lineage>,
        options: &WriteOptions,
    ) -> Result<Answer, LoadError> {
        self.load_over(upload, accept, wait_max, (Replaces::Anything, origin), options)
    }

    /// Stages the upload, replicates it if the other nodes need the file, and proposes its entry.
    /// `replaces` specifies whether a database file may replace a database that is not empty.
    fn load_over(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        wait_max: Duration,
        (replaces, origin): (Replaces, Option<&Lineage>),
        options: &WriteOptions,
    ) -> Result<Answer, LoadError> {
        let _permit = self.inner.shared.request_gate.enter();
        if !self.inner.shared.consensus.is_leading() {
            return Err(LoadError::Propose(ProposeError::NotLeader));
        }
        if replaces == Replaces::Anything {
            self.check_initialised().map_err(LoadError::Propose)?;
        }
        let Some(staged) = self.inner.loads.stage(upload, accept, self.request.undo_use())? else {
            return Ok(Answer { index: 0, outcomes: Vec::new() });
        };
        let work = staged.work(replaces);
        // A load that replaces the whole database is one of the two ways out of a rollback.
        let is_replacement = matches!(work, Work::Load { .. });
        if !is_replacement {
            self.check_not_rolled_back().map_err(LoadError::Propose)?;
        }
        // SQL text runs only on the leader, so the other nodes do not need its file.
        if is_replacement {
            replicate_body(self, &staged).map_err(LoadError::Propose)?;
        }
        let mut origin = if is_replacement { origin.cloned() } else { None };
        if let Some(unknown) = origin.as_mut().filter(|lineage| lineage.is_empty()) {
            unknown.ancestors.extend(staged.as_ancestor().ok());
        }
        let origin = origin.unwrap_or_default().to_string();
        let _under_way = Arc::clone(&self.inner.shared.writes);
        let propose = |staged: &Arc<StagedBody>| {
            let options = (Allowance::Usual, Some(staged), options);
            self.propose(work.clone(), origin.as_bytes(), wait_max, options)
        };
        let answer = match options.undo_basis {
            Some(basis) => self.propose_undo(basis, staged, wait_max, &propose),
            None => propose(&Arc::new(staged)).map_err(LoadError::Propose),
        }?;
        if is_replacement {
            self.inner.shared.rollbacks.edit().clear();
        }
        Ok(answer)
    }

    /// Refuses writes while this node is known not to have the cluster's data.
    pub(crate) fn check_ready(&self) -> Result<(), ProposeError> {
        self.check_not_rolled_back()?;
        self.check_initialised()
    }

    fn check_not_rolled_back(&self) -> Result<(), ProposeError> {
        self.rollback().map_or(Ok(()), |reason| Err(ProposeError::NotReady(reason)))
    }

    /// Refuses writes until the initial restore is done, and on a member whose data directory was
    /// wiped.
    fn check_initialised(&self) -> Result<(), ProposeError> {
        if let Some(reason) = self.monitor().wiped_member_error() {
            return Err(ProposeError::NotReady(reason));
        }
        if !self.inner.shared.is_restoring() {
            return Ok(());
        }
        if !self.inner.shared.consensus.is_leading() {
            return Err(ProposeError::NotLeader);
        }
        Err(ProposeError::NotReady(RESTORING.to_owned()))
    }

    /// Refuses a write while a fault prevents entries from being applied. A load that `replaces`
    /// the database file is allowed despite damage, because it repairs the damage.
    pub(super) fn check_fault(&self, replaces: bool) -> Result<(), ProposeError> {
        let prevents = |fault: &Fault| !(replaces && fault.kind == FaultKind::Damaged);
        let Some(fault) = self.inner.shared.writer.fault.get().filter(prevents) else {
            return Ok(());
        };
        Err(ProposeError::from_fault(&fault, format!("this node cannot write now: {fault}")))
    }

    /// Loads a backup, which descends from `origin`, if this node leads and the database is empty.
    /// Safe to retry after any error.
    pub(crate) fn restore_from(
        &self,
        copy: &mut dyn Read,
        wait_max: Duration,
        origin: &Lineage,
    ) -> Result<Restored, LoadError> {
        let answer = self.load_over(
            copy,
            Accept::File,
            wait_max,
            (Replaces::OnlyEmpty, Some(origin)),
            &WriteOptions::default(),
        )?;
        match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
            None => Ok(Restored::Loaded),
            Some(_) if !self.is_empty().unwrap_or(true) => Ok(Restored::NotEmpty),
            Some(StatementResult::Failed(reason)) => Err(LoadError::BadFile(reason)),
            Some(StatementResult::Rows(_) | StatementResult::Written { .. }) => {
                let text = "the load was answered with rows".to_owned();
                Err(LoadError::Propose(ProposeError::Refused(text)))
            }
        }
    }

    /// Changes the cluster's setting `fk`, also during the initial restore. `None` selects the
    /// value of this node's flag.
    pub(crate) fn set_foreign_keys(&self, is_on: Option<bool>) -> Result<(), ProposeError> {
        /// This timeout runs only while a fault stalls the writer.
        const WAIT_MAX: Duration = Duration::from_secs(10);
        let is_on = is_on.unwrap_or(self.inner.has_foreign_keys_flag);
        let (batch, payload) = internal_statement(foreign_keys_pragma(is_on));
        let params = (Allowance::Reserve, None, &WriteOptions::setting_foreign_keys(is_on));
        let answer = self.propose(Work::Batch(batch), &payload, WAIT_MAX, params)?;
        match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
            Some(StatementResult::Failed(reason)) => Err(ProposeError::Refused(reason)),
            _ => Ok(()),
        }
    }

    /// Whether the local database has an empty schema.
    pub fn is_empty(&self) -> Result<bool, String> {
        self.is_true(IS_EMPTY).map_err(|error| error.to_string())
    }

    /// Whether a local table has a foreign key that the cluster does not enforce.
    pub(crate) fn ignores_foreign_keys(&self) -> bool {
        const DECLARES_ONE: &str = "SELECT EXISTS (SELECT 1 FROM sqlite_schema AS t, \
            pragma_foreign_key_list(t.name) WHERE t.type = 'table' AND t.rootpage > 0)";
        !self.has_foreign_keys() && self.is_true(DECLARES_ONE).unwrap_or(false)
    }

    fn is_true(&self, sql: &str) -> Result<bool, InternalQueryError> {
        let rows = self.inner.query(&[Statement::plain(sql)])?;
        let first = rows.first().and_then(|rows| rows.values.first());
        Ok(matches!(first, Some(Value::Integer(1))))
    }

    /// Allows reads and writes again.
    pub fn end_restoring(&self) {
        self.inner.shared.set_restoring(false);
    }

    /// Whether requests are refused because a restore is pending.
    pub fn is_restoring(&self) -> bool {
        self.inner.shared.is_restoring()
    }
}

impl HandleInner {
    /// Sends SQL to the writer thread if this node is the leader, and anything else to the
    /// consensus thread.
    pub(in crate::node) fn submit(
        &self,
        proposal: Proposal,
        options: WriteOptions,
        undo_use: UndoTrimming,
    ) -> Result<(), ProposeError> {
        let is_sql = matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. });
        if is_sql && self.shared.consensus.is_leading() {
            self.shared.admit(&proposal)?;
            let request =
                WriterRequest { options, undo_use, ..WriterRequest::new(proposal, &self.shared) };
            return self
                .writer
                .send(WriterMessage::Run(request))
                .map_err(|_| ProposeError::Stopped);
        }
        if options.key.is_some() || options.is_lock_request {
            return Err(ProposeError::NotLeader);
        }
        killing::begin_commit()?;
        self.events.send(ConsensusEvent::Propose(proposal)).map_err(|_| ProposeError::Stopped)
    }
}

/// Submits a write, and retries it once if it failed for a temporary reason.
///
/// If the writer thread ran out of memory that other requests held, the retry waits for that
/// memory. For other refusals, `await_remedy` waits until the cause (a lost page or a leadership
/// transfer) is gone, and returns whether to retry. A batch's statements are parsed again from
/// `payload`, its JSON form.
fn with_retry(
    work: Work,
    payload: &[u8],
    await_remedy: &dyn Fn(&ProposeError) -> bool,
    submit: impl Fn(Work) -> Result<Answer, ProposeError>,
) -> Result<Answer, ProposeError> {
    let mut retry = match &work {
        Work::Batch(batch) => Work::Batch(Batch { statements: Vec::new(), ..*batch }),
        other => other.clone(),
    };
    let first = submit(work);
    let lacks_memory = is_memory_busy(&first);
    if !(lacks_memory || first.as_ref().is_err_and(await_remedy)) {
        return first;
    }
    if let Work::Batch(batch) = &mut retry {
        let Ok((statements, _)) = parse_statements(payload) else { return first };
        batch.statements = statements;
    }
    if lacks_memory {
        memory::lend_to_writer(|| submit(retry)).unwrap_or(first)
    } else {
        submit(retry)
    }
}

/// Whether the write failed for lack of memory that other requests held.
pub(super) fn is_memory_busy(answer: &Result<Answer, ProposeError>) -> bool {
    matches!(answer, Err(ProposeError::RefusedBecause(ErrorCode::MemoryBusy, _)))
}

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The backup is now the database.
    Loaded,
    /// The database was not empty and is unchanged.
    NotEmpty,
}

/// Waits for the outcome of a submitted write. `wait_max` limits only the time for which a fault
/// stalls the writer, so a long statement does not time out.
pub(super) fn wait(
    node: &Handle,
    answer: &AnswerReceiver,
    wait_max: Duration,
) -> Result<Answer, ProposeError> {
    let shared = &*node.inner.shared;
    let record = |answer: &Answer| node.request.record_write(shared, answer);
    let _counted = shared.request_gate.count_write();
    let waiting = WaiterGuard::begin();
    // Poll only on a single node. A round trip to other nodes takes too long, and the threads that
    // talk to them need the CPU.
    if waiting.is_alone && !shared.consensus.replication.get().has_others {
        for _ in 0..POLLS_ALONE {
            if let Ok(result) = answer.try_recv() {
                return result.inspect(record);
            }
            std::thread::yield_now();
        }
    }
    let mut waited = Duration::ZERO;
    loop {
        match answer.recv_timeout(STALL_CHECK_EVERY) {
            Ok(result) => return result.inspect(record),
            Err(oneshot::RecvTimeoutError::Disconnected) => return Err(stopped_meanwhile()),
            Err(oneshot::RecvTimeoutError::Timeout) => {}
        }
        killing::check_waiting()?;
        // The writer thread normally notifies the callers of a former leader, but it may be blocked
        // by the hanging disk.
        if !shared.consensus.is_leading()
            && let Some(hang) = shared.writer.disk_hang()
        {
            let text = format!("{hang}, and this node no longer leads; the outcome is unknown");
            return Err(ProposeError::OutcomeUnknown(text));
        }
        match shared.writer.fault.get() {
            None => waited = Duration::ZERO,
            Some(fault) => {
                waited += STALL_CHECK_EVERY;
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

/// Sends the staged file to a majority before its entry is proposed. Other writes continue in the
/// meantime. Fails if the transfer makes no progress for too long.
pub(super) fn replicate_body(node: &Handle, staged: &StagedBody) -> Result<(), ProposeError> {
    let (reply, held) = bounded(1);
    let sha256 = staged.sha256().to_owned();
    let event = ConsensusEvent::ReplicateBody { sha256: sha256.clone(), reply };
    node.inner.events.send(event).map_err(|_| ProposeError::Stopped)?;
    let (mut sent_bytes, mut progressed_at) = (0, Instant::now());
    while progressed_at.elapsed() < BODY_STALL_MAX && !running::is_killed() {
        match held.recv_timeout(STALL_CHECK_EVERY) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Disconnected) => return Err(ProposeError::NotLeader),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let total: u64 = node.peers().iter().map(|peer| peer.link.body_bytes).sum();
        if total > sent_bytes {
            (sent_bytes, progressed_at) = (total, Instant::now());
        }
    }
    drop(node.inner.events.send(ConsensusEvent::WithdrawBody { sha256 }));
    Err(stalled("the whole file"))
}

fn stopped_meanwhile() -> ProposeError {
    let text = "the node stopped before this was answered; the outcome is unknown, and it may \
        still be applied";
    ProposeError::OutcomeUnknown(text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::path::Path;
    use std::time::Duration;

    use super::Restored;
    use crate::engine::export::snapshot::Limits;
    use crate::engine::files::lineage::Lineage;
    use crate::node::directory::tests::settings;
    use crate::node::handle::Handle;
    use crate::node::proposals::WriteOptions;
    use crate::node::requests::{Allowance, Format, ProposeError};
    use crate::node::settings::Settings;
    use crate::node::start::Node;
    use crate::replication::command::{Batch, Statement};

    const WAIT_MAX: Duration = Duration::from_secs(60);

    fn start(directory: &Path, restores: bool) -> Node {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let node =
            Node::start(&Settings { restores, backup_limits, ..settings(directory) }).unwrap();
        let handle = node.handle();
        while !handle.is_leader() {
            std::thread::sleep(Duration::from_millis(5));
        }
        node
    }

    fn write(node: &Handle, sql: &str) -> Result<(), ProposeError> {
        let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
        node.execute(
            batch,
            format!("[\"{sql}\"]").as_bytes(),
            WAIT_MAX,
            Allowance::Usual,
            &WriteOptions::default(),
        )
        .map(drop)
    }

    #[test]
    fn a_restore_replaces_only_an_empty_database() {
        let dir = tempfile::tempdir().unwrap();
        let source = start(&dir.path().join("source"), false);
        write(&source.handle(), "CREATE TABLE t(a)").unwrap();
        let mut copy = Vec::new();
        let mut backup = source.handle().backup(&Format::Binary, false).unwrap();
        backup.source.read_to_end(&mut copy).unwrap();
        drop(backup);
        let changed = source.handle().status().applied;
        // The entry is appended to the log, but changes nothing.
        assert_eq!(
            source.handle().restore_from(&mut copy.as_slice(), WAIT_MAX, &Lineage::default()),
            Ok(Restored::NotEmpty)
        );
        assert!(source.handle().status().applied > changed);
        source.stop();

        let node = start(&dir.path().join("new"), true);
        let handle = node.handle();
        assert!(matches!(write(&handle, "CREATE TABLE first(a)"), Err(ProposeError::NotReady(_))));
        assert_eq!(handle.is_empty(), Ok(true));
        assert_eq!(
            handle.restore_from(&mut copy.as_slice(), WAIT_MAX, &Lineage::default()),
            Ok(Restored::Loaded)
        );
        assert_eq!(handle.is_empty(), Ok(false));
        assert!(matches!(
            write(&handle, "INSERT INTO t VALUES(1)"),
            Err(ProposeError::NotReady(_))
        ));
        handle.end_restoring();
        write(&handle, "DROP TABLE t").unwrap();
        write(&handle, "CREATE TABLE other(a)").unwrap();
        assert_eq!(
            handle.restore_from(&mut copy.as_slice(), WAIT_MAX, &Lineage::default()),
            Ok(Restored::NotEmpty)
        );
        node.stop();
    }
}
