//! Decides when the log since the last full backup is long enough for a new one.
//!
//! The *cost* of a log is the size of a database whose restore takes as long as the log's replay.
//! All that is counted is stored at the target, so a new leader continues the count.

use std::time::Duration;

use super::config::BackupPlan;
use super::run::BackupRunner;
use super::timetable::{AGE_MAX, BackupFrequency, DAY_MS};
use crate::os;
use crate::restore::catalogue::Catalogue;

/// What an entry counts beside its bytes, because even the smallest rewrites whole pages. A higher
/// value makes restores quicker, and full backups more frequent.
const ENTRY_COST: u64 = 512;

/// A shorter log is replayed in a moment, so a tiny database gains nothing from a new backup.
const COST_MIN: u64 = 16 << 20;

/// The log causes at most this many backups in the span of `keep`: one an hour for 30 days. Each
/// makes the catalogue longer.
const BACKUPS_IN_SPAN_MAX: u32 = 720;

/// Days by which a full backup may be late before a lifecycle rule shortens the span.
const SPARE_DAYS: u64 = 2;

/// How far an archive has come.
#[derive(Clone, Copy, Default)]
struct LogProgress {
    entry: u64,
    cost: u64,
}

/// Whether the log makes a full backup due. Extra backups do not count, because they may be removed
/// within the `span`.
fn is_long(catalogue: &Catalogue, log: LogProgress, span: Duration, now: i64) -> bool {
    let scheduled = catalogue.taken().rfind(|backup| !backup.is_extra);
    let Some(base) = scheduled.or(catalogue.taken().next()) else { return false };
    // An older release drops the count when it saves the index.
    let files = log.cost.checked_sub(base.log_cost.unwrap_or(0)).unwrap_or(log.cost);
    let entries = log.entry.saturating_sub(base.index).saturating_mul(ENTRY_COST);
    files.saturating_add(entries) >= base.bytes.max(COST_MIN)
        && Duration::from_millis(now.abs_diff(base.taken_at)) >= span / BACKUPS_IN_SPAN_MAX
}

impl BackupRunner {
    /// Whether a plan without a timetable needs a full backup now.
    pub(super) fn is_chain_due(&self, now: i64) -> bool {
        let (Some(catalogue), Some(span)) = (&self.cached_catalogue, self.plan.span()) else {
            return false;
        };
        // Each backup is followed by a proof, which may fail again.
        let may_prove_again =
            catalogue.newest().is_some_and(|it| now.abs_diff(it.taken_at) >= DAY_MS.unsigned_abs());
        self.plan.follows_log()
            && self.status.archive(|log| {
                let progress =
                    LogProgress { entry: log.archived, cost: log.log_cost().unwrap_or(0) };
                let has_failed = may_prove_again && log.has_newest_failed_proof();
                !log.is_closed() && (has_failed || is_long(catalogue, progress, span, now))
            })
    }
}

impl BackupPlan {
    pub(super) fn follows_log(&self) -> bool {
        matches!(self.frequency, BackupFrequency::ByLog)
    }

    /// The span of time in which `keep` promises every moment.
    pub(super) fn span(&self) -> Option<Duration> {
        self.keep?.within
    }

    /// The days for which a lifecycle rule must leave files alone. The oldest moment of the span
    /// needs the full backup before it.
    pub(super) fn lifecycle_days(&self) -> Option<u64> {
        let gap = match &self.frequency {
            BackupFrequency::Every(interval) => os::milliseconds(*interval),
            BackupFrequency::At(schedule) => schedule.longest_gap()?,
            BackupFrequency::ByLog => os::milliseconds(AGE_MAX),
        };
        let chain = os::milliseconds(self.span()?).saturating_add(gap);
        Some(chain.unsigned_abs().div_ceil(DAY_MS.unsigned_abs()) + SPARE_DAYS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::catalogue::BackupRecord;

    #[test]
    fn a_backup_is_due_when_the_log_has_its_size() {
        let is_due = |bytes, entry, cost: u64, minutes: i64| {
            let log_cost = Some(1 << 30);
            let base = BackupRecord { is_taken: true, bytes, log_cost, ..BackupRecord::default() };
            let catalogue = Catalogue { records: vec![base], ..Catalogue::default() };
            let log = LogProgress { entry, cost: (1 << 30) + cost };
            is_long(&catalogue, log, AGE_MAX, minutes * 60_000)
        };
        assert!(!is_due(200 << 20, 1, 199 << 20, 60));
        assert!(is_due(200 << 20, 1, 200 << 20, 60));
        assert!(is_due(200 << 20, 10_000_000, 0, 60), "entries count too");
        assert!(!is_due(8192, 100, 1 << 20, 60), "a tiny database");
        assert!(!is_due(8192, 100, 1 << 30, 59), "a tiny and busy one");
        assert!(is_due(8192, 100, 1 << 30, -9999), "the clock was set back");
    }
}
