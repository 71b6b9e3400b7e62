//! The `archive` thread, which uploads the Raft log to one backup target. Every node runs one for
//! each target that has an archive.
//!
//! On the leader, each tick uploads new entries when they are due, updates the archive's index from
//! the catalogue (the list of backups), and deletes expired log files. After a new backup it starts
//! a *verification* on another thread, which checks that the previous backup plus the log
//! reproduces the new backup.
//!
//! On a follower, the thread polls the leader for its progress, because the node must keep all
//! unarchived entries in case it becomes the leader.
//!
//! An error never ends the thread. It is published in the shared status, and the work is retried
//! after a pause.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::RecvTimeoutError;
use serde_json::json;

use super::cluster::{ArchiveProgress, Peers, confirm_lead, is_ready_leader};
use super::drain::{self, ArchiverHandle};
use super::error::ArchiveWriteError;
use super::log_check::repair_index;
use super::proof::prove;
use super::receipts::LogReceipts;
use super::report::{ArchiveQuestion, ArchiveReport};
use super::status::{ArchiveSettings, SharedArchiveStatus};
use super::timeline_lookup::TimelineLookup;
use super::writer::{ArchiveWriter, is_garbled};
use crate::backends::{BackendPurpose, FolderDisk, StorageBackend};
use crate::node::Handle;
use crate::os::fs;
use crate::os::{self, Gate, Sleeper, Worker};
use crate::restore::Archive;
use crate::restore::index::{BaseBackup, Proof};
use crate::restore::store::{ArchiveError, ArchiveStore};
use crate::util::stop::Stop;

/// Maximum interval between checks of leadership and of new backups.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Maximum pause after an error, however long the interval is.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// An upload that takes longer raises the alarm, because a target that hangs reports no error.
const SEND_MAX: Duration = Duration::from_mins(1);

/// How long a stopping node tries to upload its last entries.
const LAST_SEND_MAX: Duration = Duration::from_secs(5);

/// First pause after a verification that could not run. The pause grows, because each attempt
/// downloads a backup.
const PROOF_RETRY: Duration = Duration::from_mins(10);

/// The subdirectory of the data directory in which a verification builds its database.
const PROOF_FOLDER: &str = "proof";

/// Disk space that a verification needs in addition to the database: the WAL and the body of one
/// large entry.
const PROOF_BYTES: u64 = 256 << 20;

/// The thread of a running verification, and the older and newer backup that it compares.
type RunningProof = (JoinHandle<Result<(), ArchiveError>>, [BaseBackup; 2]);

struct Archiver {
    settings: ArchiveSettings,
    store: ArchiveStore,
    /// The backend for the backups. Unlike `store`, it notices a disk that is full or not mounted.
    target: Box<dyn StorageBackend>,
    lookup: TimelineLookup,
    node: Handle,
    peers: Arc<dyn Peers>,
    status: SharedArchiveStatus,
    folder: PathBuf,
    stop: Stop,
    writer: Option<ArchiveWriter>,
    /// When a leader next uploads entries, or a follower next polls the leader.
    due: Instant,
    /// The end of the pause after an error.
    retry_at: Instant,
    proof: Option<RunningProof>,
    prove_at: Instant,
    proof_pause: Duration,
    receipts: LogReceipts,
    /// A backup whose verification needs a key that this node does not have.
    locked: Option<String>,
    /// The timeline whose index was garbled when it was read back. Nothing is uploaded while that
    /// persists.
    garbled: Option<String>,
    progress: ArchiveProgress,
}

/// Starts the thread, or returns `None` if the target has no archive. The thread first waits for
/// `probed`, which opens once the backup thread has probed the target.
pub(crate) fn start(
    status: &SharedArchiveStatus,
    folder: &Path,
    node: &Handle,
    peers: Arc<dyn Peers>,
    progress: &ArchiveProgress,
    probed: Gate,
) -> io::Result<Option<ArchiverHandle>> {
    let Some(settings) = status.with(|status| status.settings.clone()) else { return Ok(None) };
    let mut archiver = Archiver::new(settings, status, folder, node, peers, progress.clone())?;
    let (stop, peers) = (archiver.stop.clone(), Arc::clone(&archiver.peers));
    let (node, status) = (node.clone(), status.clone());
    let worker = Worker::spawn("archive", LAST_SEND_MAX, move |sleeper| {
        probed.wait();
        archiver.run(sleeper);
    })?;
    Ok(Some(ArchiverHandle { stop, worker, node, peers, status, has_given_up: false }))
}

impl Archiver {
    fn new(
        settings: ArchiveSettings,
        status: &SharedArchiveStatus,
        folder: &Path,
        node: &Handle,
        peers: Arc<dyn Peers>,
        progress: ArchiveProgress,
    ) -> io::Result<Self> {
        let (stop, purpose) = (Stop::default(), BackendPurpose::Backup(folder.to_owned()));
        let target = settings.address.open(purpose, &stop).map_err(io::Error::other)?;
        let store = ArchiveStore::new(&settings.address, settings.keys.clone(), &stop)
            .map_err(io::Error::other)?;
        let lookup = TimelineLookup::new(&settings, &target.describe(), folder);
        let receipts = LogReceipts::load(folder.join(format!("log-receipts-{:.8}", lookup.key)));
        status.with(|it| (it.key, it.receipts) = (lookup.key.clone(), receipts.clone()));
        Ok(Self {
            store,
            target,
            lookup,
            settings,
            node: node.clone(),
            peers,
            status: status.clone(),
            folder: folder.to_owned(),
            stop,
            writer: None,
            due: os::now(),
            retry_at: os::now(),
            proof: None,
            prove_at: os::now(),
            proof_pause: PROOF_RETRY,
            receipts,
            locked: None,
            garbled: None,
            progress,
        })
    }

    fn run(&mut self, sleeper: &Sleeper) {
        // A crash may have left this directory behind.
        fs::remove_dir_all(self.proof_folder()).ok();
        loop {
            self.tick();
            if self.receipts.is_save_due() {
                self.receipts.save();
            }
            let until_due =
                self.due.checked_duration_since(os::now()).unwrap_or(self.settings.every);
            let is_stopping = self.status.with(|status| status.is_stopping);
            let pause = if is_stopping { drain::POLL_EVERY } else { POLL_EVERY };
            match sleeper.0.recv_timeout(until_due.min(pause)) {
                Ok(()) => (self.due, self.retry_at) = (os::now(), os::now()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.receipts.save();
        if self.stop.is_set() {
            return;
        }
        if let Err(why) = self.send() {
            log::info!("the last entries are left to the next leader's archive: {why}");
        }
        // Retention may have deleted a backup since the last tick. The expired log is left to the
        // next leader, because deleting it can take a long time.
        if is_ready_leader(&self.node)
            && let Err(why) = self.follow_catalogue()
        {
            log::info!(
                "the last change of the backups is left to the next leader's archive: {why}"
            );
        }
    }

    fn proof_folder(&self) -> PathBuf {
        match self.settings.number {
            0 => self.folder.join(PROOF_FOLDER),
            number => self.folder.join(format!("{PROOF_FOLDER}-{number}")),
        }
    }

    /// Saves the last daily check and the catalogue's changes in the archive's index.
    fn follow_catalogue(&mut self) -> Result<(), ArchiveWriteError> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        if let Some(check) = self.status.with(|status| status.unsaved_check(&writer.saved)) {
            writer.index.check = Some(check);
            writer.save()?;
        }
        let backups = self.status.with(|status| status.backups_of(&writer.index.timeline));
        let Some(backups) = backups else { return Ok(()) };
        writer.follow_catalogue(&backups, self.status.with(|status| status.retired))
    }

    fn tick(&mut self) {
        let (is_leading, term) = (is_ready_leader(&self.node), self.node.term());
        if !is_leading && self.status.with(|status| status.is_stopping) {
            // Keep the writer for the final upload, because the new leader may be stopping too.
            return;
        }
        self.writer.take_if(|writer| !is_leading || writer.term != term);
        self.publish();
        if !is_leading {
            self.status.with(|status| (status.error, status.new_check) = (None, None));
            return self.follow();
        }
        let is_awaited = self.status.with(|status| status.is_awaited);
        if is_awaited {
            self.due = os::now();
        } else if os::now() < self.retry_at {
            return;
        }
        let error = self.lead().err();
        if let Some(why) = &error {
            if self.status.with(|status| status.error.is_none()) {
                log::warn!("cannot archive the log at {}: {why}", self.target.describe());
            }
            if let Some(writer) = self.writer.take_if(|writer| writer.is_orphaned)
                && confirm_lead(&self.node).is_ok_and(|term| term == writer.term)
            {
                repair_index(&self.store, &writer.saved).ok();
            }
            self.retry_at = os::now() + self.settings.every.min(RETRY_MAX);
            self.due = self.retry_at;
        }
        self.publish();
        self.status.with(|status| {
            status.error = error.map(|error| error.to_string());
            status.is_awaited &= !is_awaited;
        });
    }

    /// Updates the shared status, and lets the node drop the archived entries.
    fn publish(&self) {
        let (writer, applied) = (self.writer.as_ref(), self.node.progress().1);
        let archived = self.status.with(|status| {
            if status.index.as_ref() != writer.map(|it| &it.saved) {
                status.index = writer.map(|it| &it.saved).cloned();
            }
            if writer.is_none() {
                status.retired = 0;
            }
            status.lag_max = self.settings.every.saturating_add(SEND_MAX);
            status.archived = writer.map_or(status.archived, |it| it.archived);
            status.applied = applied;
            status.pieces_end =
                writer.and_then(|it| it.index.runs.last()).map_or(0, |it| it.files.end);
            let since = status.behind_since.unwrap_or_else(os::now);
            status.behind_since = (status.archived < applied).then_some(since);
            status.archived
        });
        self.progress.note(self.settings.number, archived, &self.node);
    }

    /// On a follower, asks the leader how far the archive has got.
    fn follow(&mut self) {
        if os::now() < self.due || self.status.with(|status| status.behind_since.is_none()) {
            return;
        }
        self.due = os::now() + self.settings.every.max(POLL_EVERY);
        let cluster = self.node.cluster();
        let (target, receipts) = (Some(self.lookup.key.clone()), Some(self.receipts.end()));
        let question = json!(ArchiveQuestion { target, receipts });
        let answer = cluster.leader().map(|it| self.peers.ask(&it.raft_address, &question));
        let Some(Ok(answer)) = answer else { return };
        let Ok(ArchiveReport { archived, place, .. }) = serde_json::from_value(answer) else {
            return;
        };
        if let Some(place) = place.filter(|it| it.target == self.lookup.key)
            && let Some(timeline) = &place.timeline
        {
            self.lookup.use_disk(place.disk.as_deref());
            self.lookup.remember(timeline);
            // A follower that has caught up stops polling, so it must fetch all receipts before it
            // records the progress.
            if !self.receipts.copy(timeline, &place.receipts.unwrap_or_default()) {
                self.due = os::now();
                return;
            }
        }
        if let Some(archived) = archived {
            self.status.with(|status| {
                if std::mem::replace(&mut status.archived, archived) != archived {
                    status.behind_since = None;
                }
            });
        }
    }

    /// Does one round of the leader's work, and opens the archive first if necessary.
    fn lead(&mut self) -> Result<(), ArchiveWriteError> {
        if self.writer.is_none() {
            self.target.check()?;
            (self.writer, self.due) = (Some(self.open()?), os::now());
        }
        if self.status.with(|status| status.needs_index_check) {
            self.writer.as_mut().map_or(Ok(()), ArchiveWriter::check_index)?;
            self.status.with(|status| status.needs_index_check = false);
        }
        // Update the index before uploading, because that can free space at a full target.
        let updated = self.update_index();
        let archived = self.writer.as_ref().map_or(0, |it| it.archived);
        if os::now() >= self.due || self.node.has_load_after(archived) {
            self.due = os::now() + self.settings.every;
            self.send()?;
        }
        updated?;
        self.start_proof().map_err(ArchiveWriteError::NoThread)
    }

    fn open(&mut self) -> Result<ArchiveWriter, ArchiveWriteError> {
        if let Some(timeline) = &self.garbled
            && is_garbled(&self.store, timeline)?
        {
            return Err(ArchiveWriteError::Garbled(timeline.clone()));
        }
        let disk = FolderDisk::of(&self.settings.address, &self.folder);
        self.lookup.prepare(disk.as_ref(), &self.status);
        let (disk, remembered) = (disk.and_then(|disk| disk.id), self.lookup.remembered());
        let opened = ArchiveWriter::open(&self.store, &self.node, &mut self.lookup, &self.stop);
        self.garbled = match &opened {
            Err(ArchiveWriteError::Garbled(timeline)) => Some(timeline.clone()),
            _ => None,
        };
        let mut writer = opened?;
        writer.receipts = self.receipts.clone();
        let former = self.receipts.follow_timeline(&writer.index.timeline);
        let former = former.filter(|it| disk.is_none() || remembered.as_ref() == Some(it));
        let former = former.filter(|former| !self.lookup.is_elsewhere(&self.store, former));
        self.status.with(|it| it.note_opening(former, disk));
        // The previous leader may have stopped before it had deleted the small files that it
        // merged.
        writer.remove_pieces(None);
        Ok(writer)
    }

    /// Uploads all entries that are applied now.
    fn send(&mut self) -> Result<(), ArchiveWriteError> {
        let (began, (applied, lineage)) = (os::now(), self.node.lineage());
        while let Some(writer) = self.writer.as_mut().filter(|it| it.archived < applied) {
            self.target.check()?;
            let free = self.target.free_bytes();
            if let Some(free) = free.filter(|free| *free < self.settings.min_free.bytes()) {
                return Err(ArchiveWriteError::Full { target: self.target.describe(), free });
            }
            // A disk may have been unmounted, even behind a command backend. A bucket cannot be
            // unmounted, and there the check would cost a request.
            if free.is_some() || self.settings.address.kind == "exec" {
                writer.check_index()?;
            }
            writer.send(applied)?;
            self.publish();
        }
        self.writer.as_mut().map_or(Ok(()), |writer| writer.note_lineage(lineage))?;
        // These files may be the last ones, and only the index can tell a reader that they are
        // lost.
        if self.status.with(|it| it.is_awaited || it.is_stopping) && is_ready_leader(&self.node) {
            self.writer.as_mut().map_or(Ok(()), ArchiveWriter::save)?;
        }
        self.status.with(|status| status.behind_since = status.behind_since.map(|_| began));
        Ok(())
    }

    /// Records new backups and a finished verification in the index, and deletes the expired log.
    fn update_index(&mut self) -> Result<(), ArchiveWriteError> {
        if self.status.with(|status| status.backups.is_none()) {
            return Ok(());
        }
        self.writer.as_mut().map_or(Ok(()), ArchiveWriter::check_index_if_due)?;
        self.follow_catalogue()?;
        let Some(writer) = &mut self.writer else { return Ok(()) };
        if let Some((thread, pair)) = self.proof.take_if(|proof| proof.0.is_finished()) {
            let panicked = |_| Err(ArchiveError::Local("the proof has crashed".to_owned()));
            let mut unproven = None;
            let pause = std::mem::replace(&mut self.proof_pause, PROOF_RETRY);
            match thread.join().unwrap_or_else(panicked) {
                Ok(()) => writer.note_proof(&pair[1], Proof::Passed),
                // Retention may have deleted the older backup during the verification.
                Err(_) if !self.status.with(|status| status.lists(&pair[0])) => {}
                Err(ArchiveError::Damaged(why)) => writer.note_proof(&pair[1], Proof::Failed(why)),
                Err(why) if why.is_locked() => {
                    let why =
                        format!("{} or its log needs a key that identity_file lacks", pair[0].name);
                    log::warn!("cannot prove the archive: {why}");
                    (unproven, self.locked) = (Some(why), Some(pair[1].name.clone()));
                }
                Err(why) => {
                    log::warn!("cannot prove the archive now: {why}");
                    (unproven, self.prove_at) = (Some(why.to_string()), os::now() + pause);
                    self.proof_pause = (pause * 4).min(Duration::from_hours(7 * 24));
                }
            }
            self.status.with(|status| status.unproven = unproven);
        }
        let may_remove = self.settings.expires && self.proof.is_none();
        if may_remove { writer.remove_expired() } else { Ok(()) }
    }

    fn start_proof(&mut self) -> io::Result<()> {
        let is_possible = self.settings.proves && !self.settings.keys.lack_identity();
        let is_wanted = is_possible && !self.status.with(|status| status.is_stopping);
        let is_due = is_wanted && self.proof.is_none() && os::now() >= self.prove_at;
        if !is_due {
            return Ok(());
        }
        let Some(writer) = &self.writer else { return Ok(()) };
        let Some(pair) = writer.index.unproven(writer.archived) else { return Ok(()) };
        let is_locked = self.locked.as_ref() == Some(&pair[1].name);
        if is_locked || !self.status.with(|status| status.lists(&pair[0])) {
            return Ok(());
        }
        let (folder, backups) = (self.proof_folder(), pair.clone());
        let (bytes, left) =
            (self.status.with(|status| status.newest_bytes), self.settings.min_free.bytes());
        let needed = (bytes + os::margin(&self.folder, PROOF_BYTES)).saturating_add(left);
        // A verification waits for an outage of the target to end, unlike an upload, which must
        // report the outage immediately.
        let address = self.settings.address.waiting();
        let store = ArchiveStore::new(&address, self.settings.keys.clone(), &self.stop)
            .map_err(io::Error::other)?;
        let archive = Archive::new(&store, writer.index.clone(), &self.stop).leaving(left);
        let data = self.folder.clone();
        let work = move || {
            prove(&archive, &backups, &folder, needed)
                .map_err(|error| error.in_folder(&data, os::MOVE_DATA))
        };
        self.proof = Some((os::spawn("proof", work)?, pair.clone()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::fields::Fields;
    use crate::node::{Node, test_settings};
    use crate::restore::index::ArchiveIndex;

    struct NoPeers;

    impl Peers for NoPeers {
        fn others(&self) -> Vec<String> {
            Vec::new()
        }

        fn ask(&self, _: &str, _: &Value) -> Result<Value, String> {
            Err("there is no other node".to_owned())
        }
    }

    #[test]
    fn a_stop_right_after_retention_leaves_no_removed_copy_in_the_index() {
        let (data, place) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let node = Node::start(&test_settings(data.path())).unwrap();
        let sub = Fields::new("in sub", json!({ "dir": place.path(), "name": "b" })).unwrap();
        let settings = ArchiveSettings {
            every: Duration::ZERO,
            proves: false,
            expires: true,
            min_free: os::FreeMargin::new(0, None),
            address: crate::backends::BackendConfig::new("file", sub),
            keys: crate::encrypt::EncryptionKeys::default(),
            number: 0,
        };
        let status = SharedArchiveStatus::new(Some(settings.clone()));
        let mut archiver = Archiver::new(
            settings,
            &status,
            data.path(),
            &node.handle(),
            Arc::new(NoPeers),
            ArchiveProgress::new(1),
        )
        .unwrap();
        while !is_ready_leader(&node.handle()) {
            std::thread::sleep(Duration::from_millis(5));
        }
        archiver.lead().unwrap();
        let timeline = archiver.writer.as_ref().unwrap().index.timeline.clone();
        let catalogue = |backups: &[BaseBackup]| {
            let backups = backups.iter().map(|backup| (timeline.clone(), backup.clone()));
            status.with(|status| status.backups = Some(backups.collect()));
        };
        let store = archiver.store.clone();
        let stored = || store.index(&timeline).unwrap().unwrap().bases;
        let backups =
            ArchiveIndex::parse("t", include_bytes!("../restore/index.golden.json")).unwrap().bases;
        catalogue(&backups);
        archiver.lead().unwrap();
        assert_eq!(stored(), backups);

        catalogue(&backups[1..]);
        // Delay the next tick, so that only the shutdown sees the change.
        archiver.retry_at = os::now() + Duration::from_hours(24);
        drop(Worker::spawn("archive", Duration::MAX, move |it| archiver.run(it)).unwrap());
        assert_eq!(stored(), backups[1..]);
        node.stop();
    }
}
