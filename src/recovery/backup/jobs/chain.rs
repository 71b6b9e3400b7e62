//! Computes for `core::backups` whether a full backup is due at a target that has an archive (the
//! Raft log stored between backups) but no interval or schedule. The *chain* is a full backup plus
//! the log after it.
//!
//! A restore replays the log from the last full backup, so a new backup shortens restores. It is
//! also the only file that can be opened without Quorlite. The *cost* of a log is the size of a
//! database whose restore takes as long as replaying that log. All inputs to the decision are
//! stored at the target, so a new leader continues where the last one stopped.
//!
//! A backup of a changed database is due daily while the backup is small, and within an hour once
//! the database has doubled. It is also due when the log costs as much as the database. Many small
//! writes cause at most one backup in three days, so a restore may have to replay three days of
//! them.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::job::Job;
use super::reconcile::CatalogueKeeper;
use crate::common::os;
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::core::policy::RetentionPolicy;
use crate::recovery::core::safeguards::RetentionInForce;
use crate::recovery::core::state::archive::ArchiveState;
use crate::recovery::core::timetable::BackupFrequency;
use crate::recovery::restore::format::catalogue::{BackupRecord, Catalogue};

const DAY: Duration = Duration::from_hours(24);

/// A backup below this stored size is taken daily. Including the download that verifies it, this
/// transfers at most 10 MB a day.
const SMALL_BYTES: u64 = 5_000_000;

/// The minimum time between the newest backup and the backup of a doubled database. It leaves ten
/// minutes of the hour for the upload, and keeps an import from causing a backup at each doubling.
const DOUBLED_GAP: Duration = Duration::from_mins(50);

/// How long a measured database size is reused, because each measurement is a query.
const MEASURE_EVERY: Duration = Duration::from_mins(1);

/// The cost of a log entry in addition to its bytes, because even the smallest entry rewrites whole
/// pages. A higher value makes restores quicker and full backups more frequent.
const ENTRY_COST: u64 = 512;

/// The most that a small write adds to the cost of the archive's files, including its share of the
/// per-file overhead.
const SMALL_WRITE_COST: u64 = 1024;

/// The minimum time between backups that are caused only by the number of writes. A log of small
/// writes compresses to far less than the backup.
const MANY_WRITES_GAP: Duration = Duration::from_hours(3 * 24);

/// A log below this cost replays almost instantly, so a tiny database gains nothing from a new
/// backup.
const COST_MIN: u64 = 16 << 20;

/// The log causes at most this many backups within the time span of `keep`: one an hour for 30
/// days. Each backup makes the catalogue (the target's list of backups) longer.
const BACKUPS_IN_SPAN_MAX: u32 = 720;

/// The last archived entry, and the cost of the archive up to that entry.
#[derive(Clone, Copy, Default)]
struct LogProgress {
    entry: u64,
    cost: u64,
}

/// A backup dated in the future counts as old, because the error of the clock is unknown.
fn age(backup: &BackupRecord, now: i64) -> Duration {
    Duration::from_millis(now.abs_diff(backup.taken_at))
}

/// Whether the log has grown enough to make a full backup due. Extra (unscheduled) backups are
/// ignored, because retention may remove them within the `span`.
fn is_log_long(catalogue: &Catalogue, log: LogProgress, span: Duration, now: i64) -> bool {
    let scheduled = catalogue.taken().rfind(|backup| !backup.turn.is_extra);
    let Some(base) = scheduled.or(catalogue.taken().next()) else { return false };
    // The cost of the files since that backup. The archive's total may have restarted from 0,
    // because an older release drops it when it saves the index.
    let files = log.cost.checked_sub(base.log_cost.unwrap_or(0)).unwrap_or(log.cost);
    let (entries, age) = (log.entry.saturating_sub(base.index), age(base, now));
    let cost = if age < MANY_WRITES_GAP {
        files.saturating_sub(entries.saturating_mul(SMALL_WRITE_COST))
    } else {
        files.saturating_add(entries.saturating_mul(ENTRY_COST))
    };
    cost >= base.file.bytes.max(COST_MIN) && age >= span / BACKUPS_IN_SPAN_MAX
}

/// Whether a changed database of size `bytes` needs a new backup. `newest` may be an unscheduled
/// backup, because retention never removes the newest one.
fn is_outdated(newest: &BackupRecord, bytes: u64, now: i64) -> bool {
    let is_small = newest.file.stored_bytes.min(bytes) < SMALL_BYTES;
    let (has_doubled, age) = (bytes / 2 >= newest.file.bytes, age(newest, now));
    is_small && age >= DAY || has_doubled && age >= DOUBLED_GAP
}

/// Remembers when the size of the database was last measured, and the result.
#[derive(Default)]
pub(super) struct ChainMeter {
    measured: Cell<Option<(Instant, Option<u64>)>>,
}

impl ChainMeter {
    /// Whether a plan without an interval or schedule needs a full backup now.
    pub(super) fn is_chain_due(&self, job: Job<'_>, keeper: &CatalogueKeeper, now: i64) -> bool {
        let (Some(catalogue), Some(span)) = (keeper.cached(), job.span()) else {
            return false;
        };
        let Some(newest) = catalogue.newest() else { return false };
        if !job.plan.follows_log() || job.status.archive(ArchiveState::is_closed) {
            return false;
        }
        let (progress, has_failed_verification) = job.status.archive(|log| {
            let cost = log.log_cost().unwrap_or(0);
            (
                LogProgress { entry: log.progress.archived, cost },
                log.has_newest_failed_verification(),
            )
        });
        // Each backup is followed by a verification that may fail again, so retry only daily.
        has_failed_verification && age(newest, now) >= DAY
            || is_log_long(catalogue, progress, span, now)
            || age(newest, now) >= DOUBLED_GAP
                && newest.tag != job.host.content_tag()
                && is_outdated(newest, self.database_bytes(job).unwrap_or(newest.file.bytes), now)
    }

    fn database_bytes(&self, job: Job<'_>) -> Option<u64> {
        let recent = self.measured.get().filter(|(at, _)| os::since(*at) < MEASURE_EVERY);
        let measured = recent.unwrap_or_else(|| (os::now(), job.host.database_bytes()));
        self.measured.set(Some(measured));
        measured.1
    }
}

/// The time until the daily backup of a small database, or `None` if no such backup lies ahead.
pub(super) fn daily_wait(job: Job<'_>, keeper: &CatalogueKeeper, now: i64) -> Option<Duration> {
    let newest = keeper.cached()?.newest()?;
    let is_daily = job.plan.follows_log() && newest.file.stored_bytes < SMALL_BYTES;
    DAY.checked_sub(age(newest, now)).filter(|_| is_daily)
}

impl BackupPlan {
    /// Whether full backups are timed by the growth of the log, as described in this module.
    pub(in crate::recovery::backup) fn follows_log(&self) -> bool {
        matches!(self.frequency, BackupFrequency::ByLog)
    }

    /// The rules by which backups and checks are scheduled, even if nothing may be removed.
    pub(in crate::recovery::backup) fn keep_under(
        &self,
        retention: Option<RetentionInForce>,
    ) -> Option<RetentionPolicy> {
        retention.and_then(RetentionInForce::known).and_then(|known| known.keep).or(self.keep)
    }

    /// The time span within which the stated `keep` guarantees that every point in time can be
    /// restored.
    pub(in crate::recovery::backup) fn span(&self) -> Option<Duration> {
        self.keep?.within
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::core::timetable::AGE_MAX;
    use crate::recovery::restore::format::catalogue::BackupDigests;

    #[test]
    fn a_backup_is_due_when_the_log_has_its_size() {
        let is_due = |bytes, entry, cost: u64, minutes: i64| {
            let log_cost = Some(1 << 30);
            let file = BackupDigests { bytes, ..BackupDigests::default() };
            let base = BackupRecord { is_taken: true, file, log_cost, ..BackupRecord::default() };
            let catalogue = Catalogue { records: vec![base], ..Catalogue::default() };
            let log = LogProgress { entry, cost: (1 << 30) + cost };
            is_log_long(&catalogue, log, AGE_MAX, minutes * 60_000)
        };
        assert!(!is_due(200 << 20, 1, 199 << 20, 60));
        assert!(is_due(200 << 20, 1, (200 << 20) + SMALL_WRITE_COST, 60));
        assert!(is_due(200 << 20, 10_000_000, 0, 72 * 60), "entries count too");
        assert!(!is_due(20 << 20, 10_000_000, 5 << 30, 72 * 60 - 1), "but only after three days");
        assert!(!is_due(8192, 100, 1 << 20, 60), "a tiny database");
        assert!(!is_due(8192, 100, 1 << 30, 59), "a tiny and busy one");
        assert!(is_due(8192, 100, 1 << 30, -9999), "the clock was set back");
    }

    #[test]
    fn a_small_database_is_due_daily_and_a_doubled_one_within_the_hour() {
        let is_due = |stored_bytes, bytes, minutes: i64| {
            let file = BackupDigests { bytes: 20 << 20, stored_bytes, ..BackupDigests::default() };
            let newest = BackupRecord { file, ..BackupRecord::default() };
            is_outdated(&newest, bytes, minutes * 60_000)
        };
        assert!(is_due(4_999_999, 20 << 20, 24 * 60));
        assert!(!is_due(4_999_999, 20 << 20, 24 * 60 - 1));
        assert!(!is_due(5_000_000, 39 << 20, 999 * 60));
        assert!(is_due(9_000_000, 1 << 20, 24 * 60), "it has shrunk");
        assert!(is_due(9_000_000, 40 << 20, 50));
        assert!(!is_due(9_000_000, 40 << 30, 49), "an import may still run");
    }
}
