//! Finds the files of the archive that a target has lost or changed. It needs no decryption key.
//!
//! The leader runs this as part of its daily check, so that a loss is reported before a restore
//! needs the file. It covers the log files and the detached bodies (large entries that are stored
//! as separate files).
//!
//! To avoid downloads, the target's listing is compared with each file's *receipt*: the size and
//! checksum recorded at the upload. A file whose listing matches its receipt is intact. Every other
//! file is read, so a listing alone never declares a file lost. The directory backend lists no
//! checksums, so all of its files are read.
//!
//! A file in cold storage is not a loss, but it makes a new backup due if a restore from the newest
//! backup would need that file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::receipts::{LogReceipt, LogReceipts};
use super::status::{ArchiveParts, TargetArchive};
use crate::common::os::fs;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendKind, ListedFile};
use crate::recovery::core::state::archive::ArchiveEvent;
use crate::recovery::restore::format::file_fingerprint::{FileFingerprint, FingerprintingReader};
use crate::recovery::restore::format::index::{ArchiveIndex, BaseBackup, LogRun};
use crate::recovery::restore::format::log_file::FileDefect;
use crate::recovery::restore::format::loss::ArchiveLoss;
use crate::recovery::restore::reading::backup_files::is_cold;
use crate::recovery::restore::reading::store::{ArchiveDamage, ArchiveError, ArchiveStore};

/// One check of the archive as it was when the check began. The leader keeps writing meanwhile.
pub(crate) struct LogCheck {
    pub(crate) store: ArchiveStore,
    stop: Stop,
    /// The archive's index, including the files that were stored since it was last saved.
    pub(crate) index: ArchiveIndex,
    /// The last entry in the archive.
    pub(crate) archived: u64,
    receipts: LogReceipts,
    /// The target's listing, by path.
    listed: BTreeMap<String, ListedFile>,
    /// The runs (each a leader's series of log files) that were listed separately, because the
    /// target has too many files for one listing.
    listed_prefixes: BTreeSet<String>,
    status: TargetArchive,
    /// The last entry and the path of each checked file that is listed in a cold storage class.
    cold_files: BTreeSet<(u64, String)>,
}

/// `Ok`: the receipt of an intact log file, and its entries whose bodies are lost. `Err`: the path
/// of a lost log file.
type LogFileCheck = Result<(LogReceipt, Vec<u64>), String>;

impl LogCheck {
    /// Returns `None` unless this node writes the archive.
    pub(crate) fn new(status: &TargetArchive, stop: &Stop) -> Option<Self> {
        let ArchiveParts { settings, receipts, .. } = &**status.0.as_ref()?;
        let store = ArchiveStore::new(&settings.address, settings.keys.clone(), stop).ok()?;
        status.read(|log| {
            let mut index = log.index.as_deref()?.clone();
            index.runs.last_mut()?.files.end = log.progress.small_files_end;
            Some(Self {
                store,
                stop: stop.clone(),
                index,
                archived: log.progress.archived,
                receipts: receipts.clone(),
                listed: BTreeMap::new(),
                listed_prefixes: BTreeSet::new(),
                status: status.clone(),
                cold_files: BTreeSet::new(),
            })
        })
    }

    /// Reads from the stored index up to which entry the log has expired. Fails if the target is
    /// unavailable, because all of its files would then look lost.
    pub(crate) fn read_expired(&self) -> Result<u64, ArchiveError> {
        Ok(self.store.stored_index(&self.index.timeline)?.map_err(ArchiveDamage::fatal)?.expired)
    }

    /// Returns a loss for the previous timeline `name` if its index is missing or damaged.
    pub(crate) fn lost_timeline(&self, name: &str) -> Result<Option<ArchiveLoss>, ArchiveError> {
        let Err(ArchiveDamage::File(file, _)) = self.store.stored_index(name)? else {
            return Ok(None);
        };
        Ok(Some(ArchiveLoss { file, last: self.index.expired, ..ArchiveLoss::default() }))
    }

    /// Loads the listing, and returns whether the target can list its files. If it cannot, each
    /// file must be downloaded.
    pub(crate) fn can_list(&mut self) -> Result<bool, ArchiveError> {
        Ok(self.keeps_small_files() || self.list("", "")?)
    }

    /// Whether the target is an append-only bucket. It keeps the small log files after they are
    /// merged, and so has too many files for a single listing.
    fn keeps_small_files(&self) -> bool {
        self.store.is_append_only && self.store.is_bucket()
    }

    /// Adds the files with this prefix to `listed`. Returns false if the target cannot list them.
    fn list(&mut self, prefix: &str, after: &str) -> Result<bool, ArchiveError> {
        let Some(files) = self.store.listed_after(prefix, after)? else { return Ok(false) };
        self.listed.extend(files.into_iter().map(|file| (file.name.clone(), file)));
        Ok(true)
    }

    /// Returns the listing's record of a file, if that record can replace reading the file.
    fn listing_of(&self, path: &str) -> Option<ListedFile> {
        if self.store.backend().kind() == BackendKind::Folder {
            return None;
        }
        let mut listed = self.listed.get(path)?.clone();
        // Some services list no checksums. The upload time then reveals a replaced object.
        listed.checksum = listed.checksum.or(listed.stored_at.map(|time| time.to_string()));
        Some(listed)
    }

    /// If the service confirms that the file still has this fingerprint, returns the fingerprint to
    /// record for the next check.
    fn confirm(
        &self,
        fingerprint: &FileFingerprint,
        listed: Option<&ListedFile>,
    ) -> Option<FileFingerprint> {
        let listed = listed?;
        if fingerprint.matches(listed) {
            return Some(fingerprint.clone());
        }
        let tag = self.store.tag(&listed.name)?;
        let next = FileFingerprint { tag: listed.checksum.clone()?, ..fingerprint.clone() };
        (tag == fingerprint.tag && next.matches(listed)).then_some(next)
    }

    /// Returns the losses in the log after this backup. Call [`Self::can_list`] first.
    pub(crate) fn losses_after(
        &mut self,
        base: &BaseBackup,
    ) -> Result<Vec<ArchiveLoss>, ArchiveError> {
        self.receipts.forget_before(base.entry() + 1);
        let losses = self.check_log(base)?;
        self.record_cold_log()?;
        Ok(losses)
    }

    /// Whether the log after the newest backup has a lost file or a file in cold storage. Returns
    /// false if only downloading that log could tell.
    pub(crate) fn has_lost_latest(&mut self) -> Result<bool, ArchiveError> {
        let Some(base) = self.index.bases.last().cloned() else { return Ok(false) };
        Ok(self.can_list()? && (!self.check_log(&base)?.is_empty() || self.record_cold_log()?))
    }

    /// Reports, and returns, whether a restore from the newest backup needs a
    /// checked file that is in cold storage.
    fn record_cold_log(&self) -> Result<bool, ArchiveError> {
        let newest = self.index.bases.last().map_or(0, BaseBackup::entry);
        let mut cold = None;
        for (last, path) in self.cold_files.iter().rev().take_while(|(last, _)| *last > newest) {
            if is_cold(self.store.backend(), path)? {
                cold = Some((self.index.timeline.clone(), *last));
                break;
            }
        }
        self.status.report(ArchiveEvent::ColdLogChecked(cold.clone()));
        Ok(cold.is_some())
    }

    fn record_if_cold(&mut self, listed: Option<&ListedFile>, last: u64) {
        let cold = listed.filter(|listed| listed.may_be_cold);
        self.cold_files.extend(cold.map(|listed| (last, listed.name.clone())));
    }

    /// Like [`Self::losses_after`], in an earlier timeline whose log ends with entry `archived`.
    pub(crate) fn earlier_losses(
        &self,
        index: &ArchiveIndex,
        base: &BaseBackup,
        archived: u64,
    ) -> Result<Vec<ArchiveLoss>, ArchiveError> {
        let dir = self.receipts.earlier_dir();
        fs::create_dir_all(&dir).ok();
        let mut earlier = Self {
            store: self.store.clone(),
            stop: self.stop.clone(),
            index: index.clone(),
            archived,
            receipts: LogReceipts::load(dir.join(&index.timeline)),
            listed: self.listed.clone(),
            listed_prefixes: BTreeSet::new(),
            status: TargetArchive::default(),
            cold_files: BTreeSet::new(),
        };
        earlier.receipts.follow_timeline(&index.timeline);
        let losses = earlier.losses_after(base);
        earlier.receipts.save();
        losses
    }

    /// Deletes the saved receipts of all earlier timelines.
    pub(crate) fn forget_earlier(&self) {
        fs::remove_dir_all(self.receipts.earlier_dir()).ok();
    }

    /// Checks the log files from the newest back to the backup `base`, and returns the losses.
    fn check_log(&mut self, base: &BaseBackup) -> Result<Vec<ArchiveLoss>, ArchiveError> {
        let first = base.entry() + 1;
        if first > self.archived {
            return Ok(Vec::new());
        }
        let (receipts, runs) = (self.receipts.all(), self.index.runs.clone());
        let oldest = receipts
            .first()
            .filter(|receipt| receipt.first <= first)
            .map_or("", |receipt| &receipt.name);
        let mut by_name = BTreeMap::new();
        by_name.extend(receipts.iter().map(|receipt| (receipt.name.as_str(), receipt)));
        let mut files: Vec<LogFileCheck> = Vec::new();
        for (run, number) in
            runs.iter().flat_map(|run| run.files.clone().map(move |at| (run, at))).rev()
        {
            self.stop.check()?;
            if self.keeps_small_files() && self.listed_prefixes.insert(run.name.clone()) {
                let start = run.files.clone().find(|at| run.file(*at) == oldest);
                let before = start.unwrap_or(run.files.start).checked_sub(1);
                let after = before.map_or_default(|at| run.file(at));
                self.list(&format!("{}-0", run.name), &after)?;
            }
            // If a small file was merged during the check, the merged file was read instead, and it
            // covers the earlier small files too.
            if matches!(files.last(), Some(Ok((last, _))) if last.name == run.merged_file(number)) {
                continue;
            }
            let name = run.file(number);
            let known = by_name.get(name.as_str()).copied();
            let file = match self.check_file(run, number, known) {
                Err(_) if self.store.is_cold_file(&name) => {
                    Ok(self.accept_cold(&name, known, &files))
                }
                checked => checked?,
            };
            let is_oldest =
                name == oldest || file.as_ref().is_ok_and(|checked| checked.0.first <= first);
            files.push(file);
            if is_oldest {
                break;
            }
        }
        Ok(self.losses_in(files, base))
    }

    /// Accepts a log file that cannot be read because it is in cold storage. Without a receipt, its
    /// entries are taken to be the latest ones that the `later` files allow.
    fn accept_cold(
        &mut self,
        name: &str,
        known: Option<&LogReceipt>,
        later: &[LogFileCheck],
    ) -> (LogReceipt, Vec<u64>) {
        let next = later.iter().rev().flatten().next();
        let last = next.map_or(self.archived, |(next, _)| next.first.saturating_sub(1));
        let receipt =
            known.cloned().unwrap_or(LogReceipt { first: last, last, ..LogReceipt::default() });
        self.cold_files.insert((receipt.last, self.store.path(name)));
        (receipt, Vec::new())
    }

    /// Checks one log file and its detached bodies, and updates its receipt.
    fn check_file(
        &mut self,
        run: &LogRun,
        number: u32,
        known: Option<&LogReceipt>,
    ) -> Result<LogFileCheck, ArchiveError> {
        let mut name = run.file(number);
        let path = self.store.path(&name);
        let listed = self.listing_of(&path);
        let mut receipt = if let Some(known) = known
            && let Some(fingerprint) = self.confirm(&known.mark, listed.as_ref())
        {
            LogReceipt { mark: fingerprint, ..known.clone() }
        } else {
            let mut read = self.store.summary_of(&name)?;
            // The leader may have merged the small files since the check began.
            if read.is_err() && self.index.runs.last() == Some(run) {
                name = run.merged_file(number);
                read = self.store.summary_of(&name)?;
            }
            let Ok(summary) = read else { return Ok(Err(path)) };
            let fingerprint = listed.as_ref().map_or_default(FileFingerprint::from_listing);
            LogReceipt::new(
                &name,
                &summary,
                fingerprint,
                known.map_or(&[], |receipt| &receipt.bodies),
            )
        };
        self.record_if_cold(listed.as_ref(), receipt.last);
        let mut lost_bodies = Vec::new();
        for (entry, fingerprint) in &mut receipt.bodies {
            // No body is stored for a load (which replaces the database) or inside a gap.
            let is_stored = self.index.break_between(entry.saturating_sub(1), *entry).is_none();
            if is_stored && !self.has_body(*entry, fingerprint)? {
                lost_bodies.push(*entry);
            }
        }
        if known != Some(&receipt) && name == run.file(number) {
            self.receipts.add(receipt.clone());
        }
        Ok(Ok((receipt, lost_bodies)))
    }

    /// Whether the entry's body exists unchanged. A body contains no checksum, so if no fingerprint
    /// is `known`, the body is accepted as it is first seen and its fingerprint is recorded.
    fn has_body(
        &mut self,
        entry: u64,
        known: &mut Option<FileFingerprint>,
    ) -> Result<bool, ArchiveError> {
        let path = self.store.body_path(&self.index.timeline, entry);
        if self.keeps_small_files() {
            self.list(path.rsplit('/').next().unwrap_or_default(), "")?;
        }
        let listed = self.listing_of(&path);
        self.record_if_cold(listed.as_ref(), entry);
        if let Some(fingerprint) =
            known.as_ref().and_then(|known| self.confirm(known, listed.as_ref()))
        {
            *known = Some(fingerprint);
            return Ok(true);
        }
        let Some(mut file) = self.store.open(&path)? else { return Ok(false) };
        let tag = listed.and_then(|file| file.checksum).unwrap_or_default();
        let mut actual = FileFingerprint { tag, ..FileFingerprint::default() };
        io::copy(&mut FingerprintingReader(&mut file, &mut actual), &mut io::sink())
            .map_err(|error| ArchiveError::Target(format!("cannot read {path}: {error}")))?;
        if known
            .as_ref()
            .is_some_and(|known| (known.bytes, known.crc32c) != (actual.bytes, actual.crc32c))
        {
            return Ok(false);
        }
        *known = Some(actual);
        Ok(true)
    }

    /// Turns the results for single files into ranges of lost entries. A lost file is ignored if a
    /// later leader has uploaded its entries again.
    fn losses_in(&self, newest_first: Vec<LogFileCheck>, base: &BaseBackup) -> Vec<ArchiveLoss> {
        let end = LogReceipt { first: self.archived + 1, ..LogReceipt::default() };
        let (mut reached, mut unix_ms) = (base.entry(), base.time);
        let (mut losses, mut lost_files) = (Vec::new(), Vec::new());
        for file in newest_first.into_iter().rev().chain([Ok((end, Vec::new()))]) {
            let Ok((receipt, bodies)) = file else {
                lost_files.extend(file.err());
                continue;
            };
            let mut lose = |file, more_files, first, last| {
                losses.push(ArchiveLoss {
                    file,
                    more_files,
                    first,
                    last,
                    unix_ms,
                    ..ArchiveLoss::default()
                });
            };
            let mut series = std::mem::take(&mut lost_files).into_iter();
            if let Some(file) = series.next()
                && receipt.first > reached + 1
            {
                lose(file, series.len(), reached + 1, receipt.first - 1);
            }
            for entry in bodies.into_iter().filter(|entry| *entry > reached) {
                lose(self.store.body_path(&self.index.timeline, entry), 0, entry, entry);
            }
            (reached, unix_ms) = (reached.max(receipt.last), receipt.unix_ms.unwrap_or(unix_ms));
        }
        losses
    }
}

/// Whether the target has the last log file or, if there is no log file yet, the newest backup.
fn has_newest_file(store: &ArchiveStore, index: &ArchiveIndex) -> Result<bool, ArchiveError> {
    match index.file_count().checked_sub(1) {
        Some(last) => Ok(store.summary(index, last)?.is_ok()),
        None => index.bases.last().map_or(Ok(false), |base| store.has(&base.name)),
    }
}

/// Stores the leader's index again if the target has lost only the index, because starting a new
/// timeline would abandon the whole log. Does nothing at an unavailable or emptied target, which is
/// recognised by the newest file being missing too.
pub(super) fn repair_index(store: &ArchiveStore, index: &ArchiveIndex) -> Result<(), ArchiveError> {
    if let Err(damage @ ArchiveDamage::File(_, FileDefect::Missing | FileDefect::Checksum)) =
        store.stored_index(&index.timeline)?
        && has_newest_file(store, index)?
    {
        store.edit().put_index(index, false)?;
        log::warn!("{damage}: it was stored again");
    }
    Ok(())
}
