//! Loads uploads into the database.
//!
//! A *load* is an upload of an SQLite file, which replaces the database, or of SQL text, which runs
//! in it. The upload is staged as a file, and a majority must store that file before a log entry
//! may refer to it.
//!
//! A new cluster may restore a backup as its first database. Any founding node may have a backup,
//! and the leader loads its own. Every node applies that entry only if the database is empty, so
//! competing attempts, retries and concurrent writes are safe.

use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use super::database::LocalDatabase;
use super::health::Health;
use super::raft::RaftStatus;
use super::writes::{STALL_CHECK_EVERY, Writes};
use crate::common::os;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::Restores;
use crate::engine::run::outcome::StatementResult;
use crate::engine::running::{self, WorkPhase};
use crate::node::loads::{BODY_STALL_MAX, Replaces, StagedBody, UploadStore, disk_error, stalled};
use crate::node::messages::{ConsensusEvent, NodeChannels};
use crate::node::proposals::Proposal;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Accept, Allowance, Answer, AnswerReceiver, LoadError, ProposeError};
use crate::node::shared::SharedState;
use crate::node::undo_trimming::UndoTrimming;
use crate::node::uploaded_script::{ScriptFeed, UploadedScript};
use crate::node::write_request::{ScriptOptions, WriteKind};
use crate::replication::command::sender::WriteSender;
use crate::replication::command::{Command, Work};
use crate::replication::raft::{EntryId, Index};
use crate::replication::storage::bodies::Staging;

/// How much of a script must have arrived before it may start to run. A shorter one gains too
/// little to risk running it twice.
const EARLY_START_BYTES: u64 = 1 << 20;

/// How long an undo waits for the entries at the end of the log to be applied, before it looks
/// again.
const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The timeout for loading a rebuilt file. A writer that is stalled by a lost page installs even
/// a large file in this time.
const LOAD_WAIT_MAX: Duration = Duration::from_mins(10);

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The backup is now the database.
    Loaded,
    /// The database was not empty and is unchanged.
    NotEmpty,
}

/// How an upload is loaded. Whether it is a database file or a script is known only once it has
/// arrived.
#[derive(Clone, Default)]
pub(crate) struct UploadOptions {
    pub(crate) sender: Option<WriteSender>,
    pub(crate) script: ScriptOptions,
    /// What must still hold when a database file is loaded as an undo.
    pub(crate) undo_basis: Option<UndoBasis>,
}

/// The facts on which an undo was planned. Its file takes time to check and replicate, so they are
/// compared again when its entry is appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UndoBasis {
    pub(super) restores: Restores,
    /// The last entry that changed data, or `None` if the user accepts the loss of later writes.
    pub(super) changed: Option<Index>,
}

/// Turns an uploaded file into the log entry that loads it.
pub(crate) struct Loads {
    shared: Arc<SharedState>,
    /// The queue of the consensus thread.
    events: Sender<ConsensusEvent>,
    uploads: UploadStore,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    database: Arc<LocalDatabase>,
    writes: Arc<Writes>,
}

impl Loads {
    pub(super) fn new(
        channels: &NodeChannels,
        uploads: UploadStore,
        raft: &Arc<RaftStatus>,
        health: &Arc<Health>,
        database: &Arc<LocalDatabase>,
        writes: &Arc<Writes>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            events: channels.events.clone(),
            uploads,
            raft: Arc::clone(raft),
            health: Arc::clone(health),
            database: Arc::clone(database),
            writes: Arc::clone(writes),
        }
    }

    /// Receives, validates and loads an upload. The answer holds the last statement's outcome for
    /// SQL text, and no outcome for a database file.
    ///
    /// `origin` is the file's lineage (the states that it descends from). If it is empty, the
    /// file's checksum is recorded instead. That costs a pass over the file, which `None` avoids.
    pub(crate) fn load_from(
        &self,
        request: &RequestContext,
        upload: &mut dyn Read,
        (accept, origin): (Accept, Option<&Lineage>),
        wait_max: Duration,
        options: &UploadOptions,
    ) -> Result<Answer, LoadError> {
        self.load_over(request, upload, (accept, origin, Replaces::Anything), wait_max, options)
    }

    /// Loads a backup, which descends from `origin`, if this node leads and the database is empty.
    /// Safe to retry after any error.
    pub(crate) fn restore_from(
        &self,
        request: &RequestContext,
        copy: &mut dyn Read,
        wait_max: Duration,
        origin: &Lineage,
    ) -> Result<Restored, LoadError> {
        let answer = self.load_over(
            request,
            copy,
            (Accept::File, Some(origin), Replaces::OnlyEmpty),
            wait_max,
            &UploadOptions::default(),
        )?;
        match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
            None => Ok(Restored::Loaded),
            Some(_) if !self.database.is_empty().unwrap_or(true) => Ok(Restored::NotEmpty),
            Some(StatementResult::Failed(reason)) => Err(LoadError::BadFile(reason)),
            Some(StatementResult::Rows(_) | StatementResult::Written { .. }) => {
                let text = "the load was answered with rows".to_owned();
                Err(LoadError::Propose(ProposeError::Refused(text)))
            }
        }
    }

    /// Loads a database file, unless the log has an entry after `last`.
    pub(in crate::node) fn load_after(
        &self,
        request: &RequestContext,
        last: EntryId,
        mut file: impl Read,
    ) -> Result<(), LoadError> {
        let staged = self.uploads.stage(&mut file, Accept::File, UndoTrimming::MayShorten)?;
        let mut staged = staged.ok_or_else(|| LoadError::BadFile("it is empty".to_owned()))?;
        staged.follows = Some(last);
        self.replicate_body(&staged).map_err(LoadError::Propose)?;
        let (work, origin) = (staged.work(Replaces::Anything), Lineage::default().to_string());
        let staged = Arc::new(staged);
        let answer = self.writes.propose(request, &work, LOAD_WAIT_MAX, &|work, reply| {
            let proposal = Proposal::new(work, origin.as_bytes(), reply, Allowance::Reserve);
            Proposal { staged: Some(Arc::clone(&staged)), ..proposal }
        });
        if answer.map_err(LoadError::Propose)?.outcomes.is_empty() {
            return Ok(());
        }
        Err(LoadError::BadFile("SQLite cannot open it".to_owned()))
    }

    /// Stages the upload, replicates it if the other nodes need the file, and proposes its entry.
    /// `replaces` specifies whether a database file may replace a database that is not empty.
    fn load_over(
        &self,
        request: &RequestContext,
        upload: &mut dyn Read,
        (accept, origin, replaces): (Accept, Option<&Lineage>, Replaces),
        wait_max: Duration,
        options: &UploadOptions,
    ) -> Result<Answer, LoadError> {
        let _permit = self.shared.request_gate.enter(request.admission());
        if !self.shared.consensus.is_leading() {
            return Err(LoadError::Propose(ProposeError::NotLeader));
        }
        if replaces == Replaces::Anything {
            self.health.check_initialised().map_err(LoadError::Propose)?;
        }
        let as_write = |script: Arc<UploadedScript>| {
            WriteKind::Script(script, options.script, options.sender.clone())
        };
        let mut early: Option<(ScriptFeed, Option<AnswerReceiver>)> = None;
        let mut on_text = |staging: &Staging| {
            if let Some((feed, _)) = &early {
                feed.note_growth();
            } else if staging.bytes() >= EARLY_START_BYTES
                && let Ok(feed) = ScriptFeed::open(staging.path())
            {
                let begun = self.writes.begin_script(request, as_write(Arc::clone(&feed.script)));
                early = Some((feed, begun));
            }
        };
        let staged =
            self.uploads.stage_watched(upload, accept, request.undo_use(), &mut on_text)?;
        let Some(staged) = staged else {
            return Ok(Answer { index: 0, outcomes: Vec::new() });
        };
        let work = staged.work(replaces);
        if !matches!(work, Work::Load { .. }) {
            // SQL text runs only on the leader, so the other nodes do not need its file.
            self.health.check_not_rolled_back().map_err(LoadError::Propose)?;
            self.health.check_fault(false).map_err(LoadError::Propose)?;
            let (feed, begun) = match early {
                Some(early) => early,
                None => (ScriptFeed::open(staged.path()).map_err(disk_error)?, None),
            };
            let _under_way = Arc::clone(&self.shared.writes);
            running::with_current(|work| work.facts().phase = WorkPhase::Waiting);
            let script = as_write(feed.complete(staged));
            let answer = self.writes.finish_script(request, &script, begun, wait_max);
            return answer.map_err(LoadError::Propose);
        }
        self.load_file(request, (staged, &work), origin, wait_max, options)
    }

    /// Replicates a staged database file, and proposes the entry with its `work`.
    fn load_file(
        &self,
        request: &RequestContext,
        (staged, work): (StagedBody, &Work),
        origin: Option<&Lineage>,
        wait_max: Duration,
        options: &UploadOptions,
    ) -> Result<Answer, LoadError> {
        self.replicate_body(&staged).map_err(LoadError::Propose)?;
        let mut origin = origin.cloned();
        if let Some(unknown) = origin.as_mut().filter(|lineage| lineage.is_empty()) {
            unknown.ancestors.extend(staged.as_ancestor().ok());
        }
        let origin = origin.unwrap_or_default().to_string();
        let _under_way = Arc::clone(&self.shared.writes);
        let propose = |staged: &Arc<StagedBody>| {
            self.writes.propose(request, work, wait_max, &|work, reply| {
                let mut proposal = Proposal::new(work, origin.as_bytes(), reply, Allowance::Usual);
                if let Some(sender) = &options.sender {
                    Command::set_load_sender(&mut proposal.body, sender);
                }
                // The entry keeps the file alive even if the caller stops waiting.
                Proposal { staged: Some(Arc::clone(staged)), ..proposal }
            })
        };
        let answer = match options.undo_basis {
            Some(basis) => self.propose_undo(basis, staged, wait_max, &propose),
            None => propose(&Arc::new(staged)).map_err(LoadError::Propose),
        }?;
        // A load that replaces the whole database is one of the two ways out of a rollback.
        self.shared.rollbacks.edit().clear();
        Ok(answer)
    }

    /// Calls `propose` for the load of `staged`, provided that `basis` still holds. If no write may
    /// be lost, the entry must directly follow the applied entry at which that was checked. Entries
    /// that change no data, such as the renewal of a lock, then only cause another attempt.
    fn propose_undo(
        &self,
        basis: UndoBasis,
        staged: StagedBody,
        wait_max: Duration,
        propose: &dyn Fn(&Arc<StagedBody>) -> Result<Answer, ProposeError>,
    ) -> Result<Answer, LoadError> {
        let (shared, began, mut staged) = (&self.shared, os::now(), Arc::new(staged));
        shared.admit_bytes(0, Allowance::Usual).map_err(LoadError::Propose)?;
        loop {
            let disk = shared.writer.disk();
            let is_written = basis.changed.is_some_and(|changed| changed != disk.changed.index);
            if is_written || disk.restores != basis.restores {
                return Err(LoadError::Overtaken);
            }
            // A refused proposal has released its reference.
            if let Some(staged) = Arc::get_mut(&mut staged) {
                staged.follows = basis.changed.and(Some(disk.applied));
            }
            match propose(&staged) {
                Err(ProposeError::LogHasGrown) if os::since(began) < wait_max => {
                    std::thread::sleep(RETRY_AFTER);
                }
                answer => return answer.map_err(LoadError::Propose),
            }
        }
    }

    /// Sends the staged file to a majority before its entry is proposed. Other writes continue in
    /// the meantime. Fails if the transfer makes no progress for too long.
    fn replicate_body(&self, staged: &StagedBody) -> Result<(), ProposeError> {
        let (reply, held) = bounded(1);
        let sha256 = staged.sha256().to_owned();
        let event = ConsensusEvent::ReplicateBody { sha256: sha256.clone(), reply };
        self.events.send(event).map_err(|_| ProposeError::Stopped)?;
        let (mut sent_bytes, mut progressed_at) = (0, Instant::now());
        while progressed_at.elapsed() < BODY_STALL_MAX && !running::is_killed() {
            match held.recv_timeout(STALL_CHECK_EVERY) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(ProposeError::NotLeader),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let total: u64 = self.raft.peers().iter().map(|peer| peer.link.body_bytes).sum();
            if total > sent_bytes {
                (sent_bytes, progressed_at) = (total, Instant::now());
            }
        }
        drop(self.events.send(ConsensusEvent::WithdrawBody { sha256 }));
        Err(stalled("the whole file"))
    }

    pub(in crate::node) fn uploads(&self) -> &UploadStore {
        &self.uploads
    }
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
    use crate::node::request_context::RequestContext;
    use crate::node::requests::{Allowance, Format, ProposeError};
    use crate::node::settings::Settings;
    use crate::node::start::Node;
    use crate::node::write_request::{Patience, Statements, WriteKind};

    const WAIT_MAX: Duration = Duration::from_secs(60);

    fn start(directory: &Path, restores: bool) -> Node {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let node =
            Node::start(&Settings { restores, backup_limits, ..settings(directory) }).unwrap();
        let handle = node.handle();
        while !handle.raft().is_leader() {
            std::thread::sleep(Duration::from_millis(5));
        }
        node
    }

    fn write(node: &Handle, sql: &str) -> Result<(), ProposeError> {
        let (kind, patience) =
            (WriteKind::internal(Statements::plain(&[sql])), Patience::default());
        node.writes()
            .execute(node.request(), &kind, WAIT_MAX, Allowance::Usual, &patience)
            .map(drop)
    }

    #[test]
    fn a_restore_replaces_only_an_empty_database() {
        let dir = tempfile::tempdir().unwrap();
        let source = start(&dir.path().join("source"), false);
        write(&source.handle(), "CREATE TABLE t(a)").unwrap();
        let mut copy = Vec::new();
        let mut backup = source.handle().backups().backup(&Format::Binary, false).unwrap();
        backup.source.read_to_end(&mut copy).unwrap();
        drop(backup);
        let changed = source.handle().status().gather().applied;
        // The entry is appended to the log, but changes nothing.
        assert_eq!(
            source.handle().loads().restore_from(
                &RequestContext::default(),
                &mut copy.as_slice(),
                WAIT_MAX,
                &Lineage::default()
            ),
            Ok(Restored::NotEmpty)
        );
        assert!(source.handle().status().gather().applied > changed);
        source.stop();

        let node = start(&dir.path().join("new"), true);
        let handle = node.handle();
        assert!(matches!(write(&handle, "CREATE TABLE first(a)"), Err(ProposeError::NotReady(_))));
        assert_eq!(handle.database().is_empty(), Ok(true));
        assert_eq!(
            handle.loads().restore_from(
                &RequestContext::default(),
                &mut copy.as_slice(),
                WAIT_MAX,
                &Lineage::default()
            ),
            Ok(Restored::Loaded)
        );
        assert_eq!(handle.database().is_empty(), Ok(false));
        assert!(matches!(
            write(&handle, "INSERT INTO t VALUES(1)"),
            Err(ProposeError::NotReady(_))
        ));
        handle.health().end_restoring();
        write(&handle, "DROP TABLE t").unwrap();
        write(&handle, "CREATE TABLE other(a)").unwrap();
        assert_eq!(
            handle.loads().restore_from(
                &RequestContext::default(),
                &mut copy.as_slice(),
                WAIT_MAX,
                &Lineage::default()
            ),
            Ok(Restored::NotEmpty)
        );
        node.stop();
    }
}
