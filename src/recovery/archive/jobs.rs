//! Gathers the facts for the core of a target's archive, and performs its jobs.
//! `core::uploads` decides when each job runs, and when a failed one is retried.
//!
//! The *catalogue* is the target's list of backups, and the *index* lists the files of the archive.
//! A *verification* checks on a thread of its own that the previous backup plus the log reproduces
//! the newest backup.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::json;

use super::cluster::{ArchiveProgress, Peers};
use super::drain::ArchiverHandle;
use super::error::ArchiveWriteError;
use super::log_check::repair_index;
use super::receipts::LogReceipts;
use super::report::{ArchiveReport, ArchiveReportRequest};
use super::status::{ArchiveParts, ArchiveSettings, TargetArchive};
use super::timeline_lookup::TimelineLookup;
use super::writer::{ArchiveWriter, is_garbled};
use crate::common::os::fs;
use crate::common::os::{self, Gate};
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendPurpose, BackupDisk, StorageBackend};
use crate::recovery::core::state::archive::{ArchiveEvent, SourcePhase, UploadProgress};
use crate::recovery::core::timetable::ClockTimes;
use crate::recovery::core::uploads::{
    UploadAnswer, UploadCore, UploadFacts, UploadJob, UploadJobEnd, UploadRequest, Verification,
    VerificationEnd,
};
use crate::recovery::driver::{CoreRunner, Mailbox, Performer};
use crate::recovery::restore::Archive;
use crate::recovery::restore::building::rebuild;
use crate::recovery::restore::format::index::{BaseBackup, ReplayCheck};
use crate::recovery::restore::reading::store::{ArchiveError, ArchiveStore};
use crate::recovery::source::{Source, WatchedFile};

/// How long a stopping node tries to upload its last entries.
const LAST_SEND_MAX: Duration = Duration::from_secs(5);

/// The subdirectory of the data directory in which a verification builds its database.
const VERIFY_DIR: &str = "proof";

/// Disk space that a verification needs in addition to the database: the WAL and the body of one
/// large entry.
const VERIFY_BYTES: u64 = 256 << 20;

/// The thread of a running verification, and the older and newer backup that it compares.
type RunningVerification = (JoinHandle<Result<(), ArchiveError>>, [BaseBackup; 2]);

struct Archiver {
    parts: Arc<ArchiveParts>,
    store: ArchiveStore,
    /// The backend for the backups. Unlike `store`, it notices a disk that is full or not mounted.
    target: Box<dyn StorageBackend>,
    lookup: TimelineLookup,
    node: Arc<dyn Source>,
    peers: Arc<dyn Peers>,
    status: TargetArchive,
    data_dir: PathBuf,
    stop: Stop,
    /// `Some` while this node leads and has the archive open.
    writer: Option<ArchiveWriter>,
    verification: Option<RunningVerification>,
    receipts: LogReceipts,
    /// The timeline whose index was garbled when it was read back. Nothing is uploaded while that
    /// persists.
    garbled: Option<String>,
    progress: ArchiveProgress,
}

/// Starts the task, or returns `None` if the target has no archive. The task first waits for
/// `probed`, which opens once the target has been probed.
pub(crate) fn start(
    status: &TargetArchive,
    data_dir: &Path,
    node: &Arc<dyn Source>,
    peers: Arc<dyn Peers>,
    progress: &ArchiveProgress,
    probed: Gate,
) -> io::Result<Option<ArchiverHandle>> {
    let Some(parts) = &status.0 else { return Ok(None) };
    let archiver = Archiver::new(parts, data_dir, node, peers, progress.clone())?;
    let (stop, peers) = (archiver.stop.clone(), Arc::clone(&archiver.peers));
    let (node, status, requests) = (node.clone(), status.clone(), parts.requests.clone());
    let task = parts.requests.start_task(LAST_SEND_MAX, move || {
        probed.wait();
        archiver.into_runner(requests)
    });
    Ok(Some(ArchiverHandle { stop, task, node, peers, status, has_given_up: false }))
}

impl Archiver {
    fn new(
        parts: &Arc<ArchiveParts>,
        data_dir: &Path,
        node: &Arc<dyn Source>,
        peers: Arc<dyn Peers>,
        progress: ArchiveProgress,
    ) -> io::Result<Self> {
        let ArchiveParts { settings, key, receipts, .. } = &**parts;
        let (stop, purpose) = (Stop::default(), BackendPurpose::Backup(data_dir.to_owned()));
        let target = settings.address.open(purpose, &stop).map_err(io::Error::other)?;
        let store = ArchiveStore::new(&settings.address, settings.keys.clone(), &stop)
            .map_err(io::Error::other)?;
        receipts.attach(data_dir.join(format!("log-receipts-{key:.8}")));
        Ok(Self {
            store,
            target,
            lookup: TimelineLookup::new(parts, data_dir),
            parts: Arc::clone(parts),
            node: node.clone(),
            peers,
            status: TargetArchive(Some(Arc::clone(parts))),
            data_dir: data_dir.to_owned(),
            stop,
            writer: None,
            verification: None,
            receipts: receipts.clone(),
            garbled: None,
            progress,
        })
    }

    fn into_runner(self, requests: Mailbox<UploadRequest, UploadAnswer>) -> CoreRunner<Self> {
        // A crash may have left this directory behind.
        fs::remove_dir_all(self.verification_dir()).ok();
        let ArchiveSettings { every, alive_every, .. } = self.parts.settings;
        CoreRunner::new(self, requests, |_, now| UploadCore::new(every, alive_every, now))
    }

    /// Records the last log files in the index, so that a restore notices if they get lost. While
    /// the node runs, that would cost more requests than the uploads themselves.
    fn save_end(&mut self) -> Result<(), ArchiveWriteError> {
        self.with_writer(ArchiveWriter::save)
    }

    fn verification_dir(&self) -> PathBuf {
        match self.parts.settings.number {
            0 => self.data_dir.join(VERIFY_DIR),
            number => self.data_dir.join(format!("{VERIFY_DIR}-{number}")),
        }
    }

    /// Saves the last daily check and the catalogue's changes in the archive's index.
    fn sync_with_catalogue(&mut self) -> Result<(), ArchiveWriteError> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        if let Some(check) = self.status.read(|status| status.unsaved_check(&writer.saved)) {
            writer.index.check = Some(check);
            writer.save()?;
        }
        let backups = self.status.read(|status| status.backups_of(&writer.index.timeline));
        let Some(backups) = backups else { return Ok(()) };
        writer.follow_catalogue(&backups, self.status.read(|status| status.retired))
    }

    fn refresh(&mut self) {
        let (is_leading, term) = (self.node.may_write(), self.node.term());
        self.writer.take_if(|writer| !is_leading || writer.term != term);
        self.publish();
        if self.receipts.is_save_due() {
            self.receipts.save();
        }
    }

    fn conclude(&mut self, result: UploadAnswer) {
        if let Err(error) = &result {
            if self.status.read(|status| status.error.is_none()) {
                log::warn!("cannot archive the log at {}: {error}", self.target.describe());
            }
            if let Some(writer) = self.writer.take_if(|writer| writer.is_orphaned)
                && self.node.confirm_lead().is_ok_and(|term| term == writer.term)
            {
                repair_index(&self.store, &writer.saved).ok();
            }
        }
        self.publish();
        if result.is_err() || self.status.read(|log| log.error.is_some()) {
            self.status.report(ArchiveEvent::RoundEnded(result.err()));
        }
    }

    /// Reports any progress, and lets the node drop the archived entries.
    fn publish(&self) {
        let writer = self.writer.as_ref();
        let (known, archived) = self.status.read(|log| (log.index.clone(), log.progress.archived));
        let progress = UploadProgress {
            archived: writer.map_or(archived, |writer| writer.archived),
            applied: self.node.applied(),
            small_files_end: writer
                .and_then(|writer| writer.index.runs.last())
                .map_or(0, |run| run.files.end),
        };
        let saved = writer.map(|writer| &writer.saved);
        if known.as_deref() != saved {
            self.status.report(ArchiveEvent::Progressed(saved.cloned().map(Arc::new), progress));
        } else if !self.status.read(|log| log.has_progress(progress)) {
            self.status.report(ArchiveEvent::Progressed(known, progress));
        }
        self.progress.record(self.parts.settings.number, progress.archived, &*self.node);
    }

    /// On a follower, asks the leader how far the archive has got.
    fn poll_leader(&mut self) -> UploadJobEnd {
        let (target, receipts) = (Some(self.lookup.key.clone()), Some(self.receipts.end()));
        let request = json!(ArchiveReportRequest { target, receipts });
        let answer = self.node.leader_address().map(|leader| self.peers.ask(&leader, &request));
        let Some(Ok(answer)) = answer else { return UploadJobEnd::Done };
        let Ok(ArchiveReport { archived, place, .. }) = serde_json::from_value(answer) else {
            return UploadJobEnd::Done;
        };
        if let Some(place) = place.filter(|location| location.target == self.lookup.key)
            && let Some(timeline) = &place.timeline
        {
            self.lookup.use_disk(place.disk.as_deref());
            self.lookup.remember(timeline);
            if let Some((member, backed_up)) = self.node.member().zip(place.backed_up) {
                member.release_loaded(self.parts.settings.number, backed_up);
            }
            // A follower that has caught up stops polling, so it must fetch all receipts before it
            // records the progress.
            if !self.receipts.copy(timeline, &place.receipts.unwrap_or_default()) {
                return UploadJobEnd::Behind;
            }
        }
        if let Some(archived) = archived {
            self.status.report(ArchiveEvent::LeaderReached(archived));
        }
        UploadJobEnd::Done
    }

    /// Opens the archive for writing. If the timeline that this node knew before is not continued,
    /// it is recorded in the status so that the daily check looks for it.
    fn open(&mut self) -> Result<(), ArchiveWriteError> {
        self.target.check()?;
        if let Some(timeline) = &self.garbled
            && is_garbled(&self.store, timeline)?
        {
            return Err(ArchiveWriteError::Garbled(timeline.clone()));
        }
        let disk = BackupDisk::for_target(&self.parts.settings.address, &self.data_dir);
        self.lookup.prepare(disk.as_ref());
        let (disk, remembered) = (disk.and_then(|disk| disk.id), self.lookup.remembered());
        let Self { store, node, lookup, receipts, stop, .. } = self;
        let opened = ArchiveWriter::open(store, node, lookup, receipts, stop);
        self.garbled = match &opened {
            Err(ArchiveWriteError::Garbled(timeline)) => Some(timeline.clone()),
            _ => None,
        };
        let writer = opened?;
        let former = self.receipts.follow_timeline(&writer.index.timeline);
        let former =
            former.filter(|timeline| disk.is_none() || remembered.as_ref() == Some(timeline));
        let former = former.filter(|former| !self.lookup.is_elsewhere(&self.store, former));
        self.status.report(ArchiveEvent::Opened { former, disk });
        // The previous leader may have stopped before it had deleted the small files that it
        // merged.
        writer.remove_small_files(None);
        self.writer = Some(writer);
        Ok(())
    }

    /// Uploads all entries that are applied now.
    fn send(&mut self, saves_end: bool) -> Result<(), ArchiveWriteError> {
        let (began, (applied, lineage)) = (self.status.now(), self.node.lineage());
        while let Some(writer) = self.writer.as_mut().filter(|writer| writer.archived < applied) {
            self.target.check()?;
            let free = self.target.free_bytes();
            if let Some(free) = free.filter(|free| *free < self.parts.settings.min_free.bytes()) {
                return Err(ArchiveWriteError::Full { target: self.target.describe(), free });
            }
            // A disk may have been unmounted, even behind a command backend. A bucket cannot be
            // unmounted, and there the check would cost a request.
            if free.is_some() || self.parts.settings.address.kind == "exec" {
                writer.check_index()?;
            }
            writer.send(applied)?;
            self.publish();
        }
        self.writer.as_mut().map_or(Ok(()), |writer| writer.record_lineage(lineage))?;
        // These files may be the last ones, and only the index can tell a reader that they are
        // lost.
        if saves_end && self.node.may_write() {
            self.with_writer(ArchiveWriter::save_with_sighting)?;
        }
        if self.status.read(|log| log.progress.archived < log.progress.applied) {
            self.status.report(ArchiveEvent::CaughtUp(began));
        }
        Ok(())
    }

    /// Stores a sign of life, if the uploaded entries can be restored. The checks of the target
    /// keep it off the mount point of a missing disk, and off a disk that has been exchanged.
    fn offer_sign_of_life(&mut self) -> UploadJobEnd {
        let Some(writer) = &mut self.writer else { return UploadJobEnd::Done };
        if !self.status.read(|status| status.can_restore(0)) || !self.node.is_current() {
            return UploadJobEnd::Done;
        }
        let is_stored = self.target.check().is_ok()
            && self.store.has_index(&writer.saved) == Ok(true)
            && (self.node.file().and_then(WatchedFile::sighting).is_none()
                || writer.save_with_sighting().is_ok())
            && self.store.edit().offer_sign_of_life();
        UploadJobEnd::Signed { is_stored }
    }

    fn with_writer(
        &mut self,
        work: fn(&mut ArchiveWriter) -> Result<(), ArchiveWriteError>,
    ) -> Result<(), ArchiveWriteError> {
        self.writer.as_mut().map_or(Ok(()), work)
    }

    /// Records the result of a finished verification in the index.
    fn collect_verification(&mut self) -> UploadJobEnd {
        let Some(writer) = &mut self.writer else { return UploadJobEnd::Done };
        let Some((thread, pair)) = self.verification.take() else { return UploadJobEnd::Done };
        // This wording is part of the id of the finding `not-proven`.
        let panicked = |_| Err(ArchiveError::Local("the proof has crashed".to_owned()));
        let (mut end, mut skip_reason) = (VerificationEnd::Conclusive, None);
        match thread.join().unwrap_or_else(panicked) {
            Ok(()) => writer.record_verification(&pair[1], ReplayCheck::Passed),
            // Retention may have deleted the older backup during the verification.
            Err(_) if !self.status.read(|status| status.lists(&pair[0])) => {}
            Err(ArchiveError::Damaged(reason)) => {
                writer.record_verification(&pair[1], ReplayCheck::Failed(reason));
            }
            Err(error) if error.is_locked() => {
                let reason =
                    format!("{} or its log needs a key that identity_file lacks", pair[0].name);
                log::warn!("cannot verify the archive: {reason}");
                (skip_reason, end) = (Some(reason), VerificationEnd::Locked(pair[1].name.clone()));
            }
            Err(error) => {
                log::warn!("cannot verify the archive now: {error}");
                (skip_reason, end) = (Some(error.to_string()), VerificationEnd::Inconclusive);
            }
        }
        self.status.report(ArchiveEvent::VerificationEnded(skip_reason));
        UploadJobEnd::Verified(end)
    }

    /// The older and the newer backup of the next verification, if one is possible.
    fn unverified(&self) -> Option<[&BaseBackup; 2]> {
        let is_possible =
            self.parts.settings.verifies && !self.parts.settings.keys.is_missing_identity();
        let writer = self.writer.as_ref().filter(|_| is_possible)?;
        let pair = writer.index.unverified(writer.archived)?;
        self.status.read(|status| status.lists(&pair[0])).then_some(pair.each_ref())
    }

    fn start_verification(&mut self) -> io::Result<()> {
        let (Some(writer), Some(pair)) = (&self.writer, self.unverified()) else { return Ok(()) };
        let pair = pair.map(BaseBackup::clone);
        let (temp_dir, backups) = (self.verification_dir(), pair.clone());
        let (bytes, reserve) = (
            self.status.read(|status| status.backups.summary.newest_bytes),
            self.parts.settings.min_free.bytes(),
        );
        let needed = (bytes + os::margin(&self.data_dir, VERIFY_BYTES)).saturating_add(reserve);
        // A verification waits for an outage of the target to end, unlike an upload, which must
        // report the outage immediately.
        let address = self.parts.settings.address.waiting_out_outages();
        let store = ArchiveStore::new(&address, self.parts.settings.keys.clone(), &self.stop)
            .map_err(io::Error::other)?;
        let space = self.node.space_source();
        let archive =
            Archive::new(&store, writer.index.clone(), &self.stop).leaving(reserve, &space);
        let data = self.data_dir.clone();
        let work = move || {
            verify_archive(&archive, &backups, &temp_dir, needed)
                .map_err(|error| error.with_space_advice(&space, &data, os::MOVE_DATA))
        };
        self.verification = Some((os::spawn("proof", work)?, pair));
        Ok(())
    }
}

impl Performer for Archiver {
    type Core = UploadCore;

    fn facts(&self, _: ClockTimes) -> UploadFacts {
        let verification = match (&self.verification, self.unverified()) {
            (Some((thread, _)), _) if thread.is_finished() => Verification::Finished,
            (Some(_), _) => Verification::Running,
            (None, Some([_, newer])) => Verification::Possible(newer.name.clone()),
            (None, None) => Verification::NotNeeded,
        };
        let known = || self.status.read(|status| status.progress.archived);
        let archived = self.writer.as_ref().map_or_else(known, |writer| writer.archived);
        let (is_leading, is_open) = (self.node.may_write(), self.writer.is_some());
        let is_behind = archived < self.node.applied();
        let is_urgent = is_open && is_behind && self.node.is_urgent_after(archived);
        let number = self.parts.settings.number;
        let has_loaded = self.node.member().is_some_and(|member| member.has_loaded(number));
        self.status.read(|status| UploadFacts {
            is_notified: self.node.file().is_some(),
            is_leading,
            is_stopping: status.phase != SourcePhase::Running,
            is_open,
            needs_index_check: status.needs_index_check,
            has_catalogue: status.backups.summary.bases.is_some(),
            expires: self.parts.settings.expires,
            is_behind,
            is_urgent,
            has_loaded,
            verification,
        })
    }

    fn perform(&mut self, job: UploadJob) -> UploadJobEnd {
        let result = match job {
            UploadJob::Refresh => {
                self.refresh();
                Ok(())
            }
            UploadJob::Follow { polls } => {
                if self.status.read(|log| log.error.is_some() || log.new_check.is_some()) {
                    self.status.report(ArchiveEvent::Following);
                }
                return if polls { self.poll_leader() } else { UploadJobEnd::Done };
            }
            UploadJob::Open => self.open(),
            UploadJob::CheckIndex => self
                .with_writer(ArchiveWriter::check_index)
                .map(|()| self.status.report(ArchiveEvent::IndexConfirmed)),
            UploadJob::UpdateIndex => self
                .with_writer(ArchiveWriter::check_index_if_due)
                .and_then(|()| self.sync_with_catalogue()),
            UploadJob::CollectVerification => return self.collect_verification(),
            UploadJob::RemoveExpired => self.with_writer(ArchiveWriter::remove_expired),
            UploadJob::Send { saves_end } => self.send(saves_end),
            UploadJob::SignOfLife { is_required: false } => return self.offer_sign_of_life(),
            UploadJob::SignOfLife { is_required: true } => {
                match self.store.edit().put_sign_of_life() {
                    Ok(()) => return UploadJobEnd::Signed { is_stored: true },
                    Err(error) => Err(error.into()),
                }
            }
            UploadJob::StartVerification => {
                self.start_verification().map_err(ArchiveWriteError::NoThread)
            }
            UploadJob::Conclude(result) => {
                self.conclude(result);
                Ok(())
            }
        };
        result.map_or_else(|error| UploadJobEnd::Failed(error.to_string()), |()| UploadJobEnd::Done)
    }

    /// Uploads the last entries.
    fn finish(&mut self) {
        self.receipts.save();
        if self.stop.is_set() {
            return;
        }
        if let Err(error) =
            self.send(self.status.read(|status| status.phase != SourcePhase::Running))
        {
            log::info!("the last entries are left for later: {error}");
        }
        // Retention may have deleted a backup since the last tick. The expired log is left to the
        // next leader, because deleting it can take a long time.
        if self.node.may_write()
            && let Err(error) = self.sync_with_catalogue().and_then(|()| self.save_end())
        {
            log::info!("the last change of the backups is left for later: {error}");
        }
    }
}

/// Checks that one backup plus the archived log reproduces the next backup. The leader runs this on
/// a low-priority thread after each new backup.
///
/// Replays the log between the two backups of `pair` in `temp_dir`, which is created and removed
/// here. Fails unless `needed` bytes are free.
fn verify_archive(
    archive: &Archive,
    pair: &[BaseBackup; 2],
    temp_dir: &Path,
    needed: u64,
) -> Result<(), ArchiveError> {
    os::yield_priority();
    let data_dir = temp_dir.parent().unwrap_or(temp_dir);
    let local = |error: io::Error| ArchiveError::Local(format!("{}: {error}", data_dir.display()));
    let free = archive.space.reclaim(data_dir, needed, os::SpaceNeed::Optional).map_err(local)?;
    if free < needed {
        return Err(local(io::Error::other(format!("{needed} bytes must be free, {free} are"))));
    }
    fs::create_dir(temp_dir).map_err(local)?;
    let result = rebuild::verify_replay(archive, pair, temp_dir);
    fs::remove_dir_all(temp_dir).map_err(local)?;
    result
}

#[cfg(test)]
#[path = "../../../tests/backup_simulation/stopping.rs"]
mod tests;
