//! Runs one backup, from checking for changes to removing old copies.
//!
//! | step | a crash before it completes leaves |
//! |---|---|
//! | stage the copy | a local file, which the next start or run removes |
//! | record it as begun | the same |
//! | upload it | a partial upload, which the next leader removes |
//! | record it as taken | a complete copy, which the next run records |
//! | remove old copies | old copies, which the next run removes |
//!
//! A copy without a timestamp replaces the previous one only if the database is known to descend
//! from that. Any other file is renamed first, because it may be the last copy of a lost database.
//!
//! The catalogue is re-read before each change, because disks may be rotated, and another cluster
//! or leader may have added a copy.

use std::collections::BTreeMap;
use std::time::Instant;

use super::board::TargetBoard;
use super::config::{Pack, Plan};
use super::error::BackupError;
use super::stage::{self, Origin, Staged};
use super::target::{Found, Target};
use super::timetable::civil;
use crate::archive::NotLeading;
use crate::db::lineage::Lineage;
use crate::node::Content;
use crate::os;
use crate::past::catalogue::{Catalogue, Entry, Log, moment};
use crate::past::{shelf, sign_of_life};
use crate::places::throttle::{self, Metered};
use crate::places::{Copy, PlaceError, Seen};
use crate::stats::{self, Stat};
use crate::stop::Stop;

/// Maximum number of catalogue entries when `keep` is not set.
const REMEMBERED_MAX: usize = 100;

/// Takes backups, and caches the state of the target while this node leads.
pub(super) struct Runner {
    pub(super) plan: Plan,
    pub(super) target: Target,
    pub(super) origin: Box<dyn Origin>,
    pub(super) stop: Stop,
    pub(super) board: TargetBoard,
    /// The catalogue as last read or saved, for targets that cannot return it.
    pub(super) known: Option<Catalogue>,
    /// New versions, by name, of copies whose version changed but whose digest still matches.
    pub(super) proven: BTreeMap<String, String>,
    /// The term in which leadership was confirmed at the start of this run.
    pub(super) term: u64,
    /// The tag of this process's last upload.
    pub(super) sent_tag: Option<String>,
    /// Whether an expired copy could not be removed, for example because a proof was reading it.
    pub(super) has_failed_removal: bool,
    /// A copy that could not be sent yet.
    pub(super) staged: Option<Staged>,
    /// Whether this run is due by the timetable. Otherwise its copy is extra.
    pub(super) is_scheduled: bool,
}

/// The result of a successful run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Taken,
    /// Nothing has changed since the newest copy.
    Unchanged,
    /// Skipped: the database is empty, and the target cannot show whether it holds a copy.
    Empty,
}

impl Runner {
    pub(super) fn new(
        plan: Plan,
        target: Target,
        origin: Box<dyn Origin>,
        board: TargetBoard,
    ) -> Self {
        let stop = target.context.stop.clone();
        let (known, proven, sent_tag, staged) = (None, BTreeMap::new(), None, None);
        Self {
            plan,
            target,
            origin,
            stop,
            board,
            known,
            proven,
            term: 0,
            sent_tag,
            has_failed_removal: false,
            staged,
            is_scheduled: true,
        }
    }

    /// Takes a backup, unless nothing has changed.
    pub(super) fn run(&mut self) -> Result<Outcome, BackupError> {
        let mut catalogue = self.load()?;
        self.check_not_replaced(&catalogue)?;
        let outcome = self.run_with(&mut catalogue)?;
        if let Err(why) = self.forget_others(&mut catalogue) {
            log::warn!("the catalogue may name backups of others that are gone: {why}");
        }
        if let Err(why) = self.record_broken(&mut catalogue) {
            log::warn!("the catalogue may not say that a backup is broken: {why}");
        }
        self.board.kept(&catalogue);
        Ok(outcome)
    }

    fn run_with(&mut self, catalogue: &mut Catalogue) -> Result<Outcome, BackupError> {
        self.check_keys(catalogue)?;
        let has_foreign_copies = self.has_foreign_copies(catalogue)?;
        if has_foreign_copies != Some(false) && self.origin.is_empty()? {
            return if has_foreign_copies.is_some() {
                Err(BackupError::EmptyDatabase { target: self.target.describe() })
            } else {
                Ok(Outcome::Empty)
            };
        }
        stats::add(Stat::ProviderChecks, 1);
        let now = self.origin.content_tag();
        let is_needed = self.origin.is_damaged() || self.board.archive(|log| log.wants_copy());
        let current = catalogue.newest().filter(|newest| !is_needed && newest.tag == now);
        if let Some(newest) = current.cloned()
            && self.is_good(&newest)?
        {
            let is_counted = self.count_newest_as_scheduled(catalogue)?;
            if is_counted || self.has_failed_removal || self.plan.is_append_only {
                self.clear_old(catalogue);
            }
            return Ok(self.skip(catalogue, &now));
        }
        let content = self.origin.pin(self.plan.log.as_ref().map(|log| log.number))?;
        let began = Instant::now();
        // Remove expired copies first, so that they do not make the disk space check fail.
        self.clear_old(catalogue);
        let mut staged = self.staged(content, catalogue)?;
        if !is_needed && self.is_known(&staged.copy, catalogue)? {
            if self.count_newest_as_scheduled(catalogue)? {
                self.clear_old(catalogue);
            }
            self.sent_tag = Some(staged.copy.tag.clone());
            return Ok(self.skip(catalogue, &staged.copy.tag));
        }
        let sent = self.send(&mut staged, catalogue);
        if sent.is_err() && staged.is_lasting() {
            self.staged = Some(staged);
        }
        let entry = sent?;
        self.sent_tag = Some(entry.tag.clone());
        stats::add(Stat::UploadsOk, 1);
        stats::add(Stat::UploadBytes, entry.stored_bytes);
        let place = self.target.describe();
        let (Entry { name, stored_bytes, .. }, spent) = (&entry, began.elapsed());
        let time = crate::duration::print(spent);
        log::info!("completed auto upload of {name} ({stored_bytes} bytes) to {place} in {time}");
        if let Some(lost) = self.board.lost() {
            self.forget_lost(catalogue, &lost);
        }
        self.board.taken(&entry, spent);
        self.clear_old(catalogue);
        Ok(Outcome::Taken)
    }

    /// Lets an extra copy of the unchanged data serve a scheduled run. Returns whether one does.
    fn count_newest_as_scheduled(
        &mut self,
        catalogue: &mut Catalogue,
    ) -> Result<bool, BackupError> {
        let serves = self.is_scheduled && catalogue.newest().is_some_and(|newest| newest.is_extra);
        if serves {
            self.update(catalogue, |now| now.count_newest_as_scheduled(os::unix_milliseconds()))?;
        }
        Ok(serves)
    }

    /// Records that the upload was skipped because the newest copy is current.
    fn skip(&mut self, catalogue: &Catalogue, tag: &str) -> Outcome {
        let is_own = self.sent_tag.as_deref() == Some(tag);
        stats::add(if is_own { Stat::UploadsSkipped } else { Stat::UploadsSkippedId }, 1);
        self.staged = None;
        self.board.confirmed(catalogue);
        Outcome::Unchanged
    }

    /// Whether the target may hold copies of another cluster and none of this one. They could be
    /// the last copies of a lost database. `None` if the target cannot tell.
    fn has_foreign_copies(&mut self, catalogue: &Catalogue) -> Result<Option<bool>, BackupError> {
        if catalogue.newest().is_some() {
            return Ok(Some(false));
        }
        for other in catalogue.others.iter().rev() {
            if self.target.find(&other.name)? != Found::Absent {
                return Ok(Some(true));
            }
        }
        if self.plan.timestamp {
            return Ok(Some(false));
        }
        // Backups written by rqlite have no catalogue.
        Ok(match self.target.find(self.target.name())? {
            Found::Bytes(_) => Some(true),
            Found::Absent => Some(false),
            Found::Unknown => self.target.fetch(self.target.name()).map(|_| true),
        })
    }

    /// Stages the content. Reuses the file of a failed attempt if it is current, to limit disk
    /// wear.
    fn staged(&mut self, content: Content, catalogue: &Catalogue) -> Result<Staged, BackupError> {
        let folder = &self.target.context.folder;
        // If the disk has filled up since, free the space for the node.
        let has_room = os::free_bytes(folder).is_ok_and(|free| free >= self.plan.min_free);
        let held = self.staged.take().filter(|staged| has_room && staged.copy.tag == content.tag);
        if let Some(staged) = held {
            return Ok(staged);
        }
        let is_exact = self.plan.pack == Pack::None && !self.plan.vacuum;
        let bytes = content.snapshot.bytes();
        self.check_room(catalogue, is_exact.then_some(bytes), bytes)?;
        stage::stage(content, &self.plan, folder, &self.stop)
            .inspect(|_| stats::add(Stat::ProviderCopies, 1))
            .inspect_err(|_| stats::add(Stat::ProviderCopiesFailed, 1))
    }

    /// Whether the staged copy equals the newest stored one, as after an `UPDATE` of no rows. If
    /// so, updates the stored tag, so that a duplicate does not push an older copy out of
    /// retention.
    fn is_known(&mut self, new: &Entry, catalogue: &mut Catalogue) -> Result<bool, BackupError> {
        let same = catalogue.newest().filter(|newest| {
            new.sha256.is_some() && newest.sha256 == new.sha256 && newest.packed == new.packed
        });
        let Some(same) = same.cloned() else { return Ok(false) };
        if !self.is_good(&same)? {
            return Ok(false);
        }
        check_leads(&*self.origin, self.term)?;
        self.update(catalogue, |now| now.confirm(&new.tag, &new.lineage))?;
        Ok(true)
    }

    /// Sends and catalogues a copy.
    fn send(
        &mut self,
        staged: &mut Staged,
        catalogue: &mut Catalogue,
    ) -> Result<Entry, BackupError> {
        let (mut source, packed_bytes) = staged.source(self.plan.pack)?;
        self.check_room(catalogue, packed_bytes, staged.copy.bytes)?;
        check_leads(&*self.origin, self.term)?;
        let seen = if self.plan.timestamp {
            Seen::Absent
        } else {
            self.set_foreign_copy_aside(catalogue)?
        };
        let stored_bytes = packed_bytes.filter(|_| self.plan.keys.recipients.is_none());
        let begun =
            Entry { stored_bytes: stored_bytes.unwrap_or(0), ..self.describe(staged, catalogue)? };
        if self.plan.pack == Pack::Gzip {
            source = Box::new(shelf::attach_label(source, &begun)?);
        }
        let mut source = stage::encrypt(source, &self.plan.keys)?;
        self.update(catalogue, |now| now.begin(begun.clone()))?;
        let copy = Copy {
            name: begun.name.clone(),
            bytes: stored_bytes,
            index: begun.index,
            tag: begun.tag.clone(),
            taken_at: begun.taken_at,
            sha256: begun.sha256.clone(),
        };
        let mut metered = Metered::new(&mut source, self.plan.max_rate, self.stop.clone());
        let (origin, term) = (&*self.origin, self.term);
        let mut still_leads = || may_replace(origin, term);
        let sent = self.target.put(&copy, &seen, &mut metered, &mut still_leads);
        let sent = sent.and_then(|()| Ok(metered.finish()?));
        let (stored_bytes, stored_sha256) =
            sent.inspect_err(|_| self.give_up(catalogue, &begun))?;
        let version = self.target.version(&begun.name).unwrap_or_else(|why| {
            log::debug!("the copy will be identified only by its length: {why}");
            None
        });
        let stored_sha256 = Some(stored_sha256);
        let taken = Entry { is_taken: true, stored_bytes, stored_sha256, version, ..begun };
        self.warn_if_shrunk(catalogue, &taken);
        let is_kept = self.plan.keep.is_some() || self.plan.is_append_only;
        self.update(catalogue, |now| {
            now.finish(taken.clone());
            if !is_kept {
                // Old entries are needed only for removing their copies.
                now.shorten(REMEMBERED_MAX);
            }
        })?;
        Ok(taken)
    }

    /// Makes the entry of a copy whose upload begins.
    fn describe(&mut self, staged: &Staged, catalogue: &Catalogue) -> Result<Entry, BackupError> {
        let mut copy = staged.copy.clone();
        copy.name = if self.plan.timestamp {
            self.free_name(catalogue, copy.taken_at)?
        } else {
            self.target.name().to_owned()
        };
        let log = self.board.archive(|log| log.timeline()).zip(staged.start.clone());
        let same_data = catalogue.newest().filter(|newest| newest.tag == copy.tag);
        copy.alive_at = same_data.and_then(|newest| newest.alive_at);
        let now = os::unix_milliseconds().unsigned_abs();
        Ok(Entry {
            sequence: catalogue.sequence + 1,
            log: log.map(|(timeline, start)| Log { timeline, start }),
            is_extra: self.plan.timestamp && !self.is_scheduled,
            alive_at: sign_of_life(&copy, &catalogue.others, now).or(copy.alive_at),
            replaces: self.origin.replaced(),
            ..copy
        })
    }

    /// Renames the file that the upload would replace, unless the database descends from it.
    /// Returns what the upload may replace.
    fn set_foreign_copy_aside(&mut self, catalogue: &mut Catalogue) -> Result<Seen, BackupError> {
        let name = self.target.name().to_owned();
        // Look before the check of ownership, so that any later change makes the upload fail.
        let found = self.target.find(&name)?;
        if found == Found::Absent {
            return Ok(Seen::Absent);
        }
        let seen = self.target.version(&name)?.map_or(Seen::Unknown, Seen::Marked);
        let own = catalogue.taken().find(|entry| entry.name == name).cloned();
        let is_own = match found {
            Found::Unknown => self.fetches_own(&name, own.as_ref())?,
            _ => own.is_some_and(|own| self.is_stored(&own).unwrap_or(false)),
        };
        if is_own {
            return Ok(seen);
        }
        let other = catalogue.others.iter().rfind(|entry| entry.name == name);
        let taken_at = other.map_or_else(os::unix_milliseconds, |other| other.taken_at);
        let kept_as = self.free_name(catalogue, taken_at)?;
        let place = self.target.describe();
        let Lineage { is_born, forebears, .. } = self.origin.position().lineage;
        let may_descend = !is_born || !forebears.is_empty() || !self.origin.replaced().is_empty();
        match self.target.place.set_aside(&name, &kept_as) {
            // Commands that know only one name must go on working after a restore from them.
            Err(PlaceError::Final(_)) if found == Found::Unknown && may_descend => return Ok(seen),
            kept => {
                kept.map_err(|error| BackupError::ForeignCopy { target: place.clone(), error })?;
            }
        }
        let what = if other.is_some_and(|other| other.is_left) {
            "later than this cluster's data was when it was set back"
        } else {
            "not known as this cluster's"
        };
        log::warn!("{place} held a copy that is {what}: it is kept as {kept_as}");
        self.update(catalogue, |now| now.rename_other(&name, &kept_as))?;
        // A target that cannot rename leaves the original in place.
        Ok(if self.target.find(&name)? == Found::Absent { Seen::Absent } else { seen })
    }

    /// Whether the database descends from the file that a command prints. True if there is no such
    /// command. A file without a label is read whole, so only for a leader's first upload.
    fn fetches_own(&self, name: &str, own: Option<&Entry>) -> Result<bool, BackupError> {
        let Some(file) = self.target.fetch(name) else { return Ok(true) };
        if let Some(found) = shelf::read_label(file) {
            return Ok(self.origin.position().continues(&found.position(), false));
        }
        let Some(digest) = own.and_then(|own| own.stored_sha256.as_ref()) else { return Ok(false) };
        if self.sent_tag.is_some() {
            return Ok(true);
        }
        Ok(throttle::digest(&mut self.target.place.get(name)?, &self.stop)? == *digest)
    }

    /// Cleans up after a failed upload. If that fails too, a later run does it.
    fn give_up(&mut self, catalogue: &mut Catalogue, begun: &Entry) {
        let undone = self.target.place.discard(&begun.name).map_err(BackupError::from);
        let undone =
            undone.and_then(|()| self.update(catalogue, |now| now.forget_begun(begun.sequence)));
        if let Err(why) = undone {
            log::debug!("the leftovers of a failed backup will be removed later: {why}");
        }
    }

    /// Checks the free space at the target. `bytes` is the size of the uncompressed database.
    fn check_room(
        &self,
        catalogue: &Catalogue,
        stored_bytes: Option<u64>,
        bytes: u64,
    ) -> Result<(), BackupError> {
        let Some(free) = self.target.place.free_bytes() else { return Ok(()) };
        // Estimate the size from the previous copy, if that used the same compression.
        let alike = catalogue.newest().filter(|newest| newest.packed == self.plan.pack.name());
        let guess = alike.map_or(0, |newest| newest.stored_bytes.min(bytes));
        let needed = stored_bytes.unwrap_or(guess).saturating_add(self.plan.min_free);
        if free < needed {
            return Err(BackupError::NoRoomAtTarget { needed, free });
        }
        Ok(())
    }

    /// Returns an unused name with a timestamp prefix, even if the clock was set back.
    fn free_name(&mut self, catalogue: &Catalogue, taken_at: i64) -> Result<String, BackupError> {
        let plain = self.target.name().to_owned();
        let time = stamp(taken_at);
        let mut name = format!("{time}_{plain}");
        let mut number = 1;
        // A removed copy may have had that name, and a stale catalogue would take this one for it.
        let mut listed = catalogue.entries.iter().chain(&catalogue.others);
        if self.plan.timestamp && listed.any(|copy| stamp(copy.taken_at) > time) {
            number = catalogue.sequence + 1;
            name = format!("{time}_{number}_{plain}");
        }
        while catalogue.is_known(&name) || matches!(self.target.find(&name)?, Found::Bytes(_)) {
            number += 1;
            name = format!("{time}_{number}_{plain}");
        }
        Ok(name)
    }

    /// Warns if the database is less than half as large as in the previous backup.
    fn warn_if_shrunk(&self, catalogue: &Catalogue, taken: &Entry) {
        let before = catalogue.newest().filter(|before| taken.bytes < before.bytes / 2);
        let warning = before.map(|before| {
            format!(
                "the database has shrunk by more than half: {} bytes, {} in the backup before ({})",
                taken.bytes,
                before.bytes,
                moment(before.taken_at)
            )
        });
        if let Some(warning) = &warning {
            log::warn!("{warning}");
        }
        self.board.with(|it| it.shrunk = warning);
    }
}

/// Fails unless this node still leads in `term`. Another leader may have taken a newer copy.
fn check_leads(origin: &dyn Origin, term: u64) -> Result<(), NotLeading> {
    if origin.confirm_lead()? == term { Ok(()) } else { Err(NotLeading::Interrupted) }
}

/// [`check_leads`] as the condition of a write.
pub(super) fn may_replace(origin: &dyn Origin, term: u64) -> Result<(), PlaceError> {
    check_leads(origin, term).map_err(|why| PlaceError::Changed(why.to_string()))
}

/// Formats rqlite's timestamp prefix: `YYYYMMDDHHMMSS`, in UTC.
pub(super) fn stamp(unix_milliseconds: i64) -> String {
    civil(unix_milliseconds).unwrap_or_default().strftime("%Y%m%d%H%M%S").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_stand_before_names_as_rqlite_writes_them() {
        assert_eq!(stamp(0), "19700101000000");
        assert_eq!(stamp(1_795_266_245_999), "20261121130405");
    }
}
