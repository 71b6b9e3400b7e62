//! Simulates years of retention by time span (`"keep": "30d"`) on real nodes that archive their
//! log. There are idle weeks, clocks that jump by years, replaced hosts, and lost or changed backup
//! files of the running cluster. After each day these invariants must hold:
//!
//! * Any point in time within the span is restored exactly, unless a file was damaged that day and
//!   the alarm was raised.
//! * The latest state is restored exactly.
//! * The files of a replaced host are eventually removed, while those of a diverged timeline stay
//!   until it is pruned by name.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::Year;
use crate::common::fields::Fields;
use crate::recovery::backup::PruneOptions;
use crate::recovery::backup::prune;
use crate::recovery::backup::simulation::{DAY, HOUR};
use crate::recovery::restore::{ArchiveError, Moment};

const SPAN_DAYS: u64 = 30;

/// How long the files of a replaced host may stay: the span, plus a month until the next backup if
/// the first one was damaged, plus a few days for counting.
const REPLACED_DAYS_MAX: u64 = 2 * SPAN_DAYS + 5;

const JUMP: u64 = 5 * 365 * DAY;

struct PromisedState {
    /// The day on which the next write replaced this state.
    until: u64,
    timeline: Option<String>,
    entry: u64,
    version: u64,
}

pub(in crate::recovery::backup::simulation) struct SpanYear {
    pub(in crate::recovery::backup::simulation) year: Year,
    /// The true day, regardless of the wall clock.
    day: u64,
    promised: Vec<PromisedState>,
    /// The files that must not be damaged, because the running cluster did not write them or they
    /// are damaged already.
    exempt_files: BTreeSet<PathBuf>,
    /// The timeline of each replaced host, with the day on which it ended.
    replaced: Vec<(String, u64)>,
    is_clock_ahead: bool,
}

impl SpanYear {
    /// An odd seed selects an append-only target.
    pub(in crate::recovery::backup::simulation) fn new(seed: u64) -> Self {
        let plan =
            json!({ "keep": "30d", "log": "1h", "prove": false, "append_only": seed & 1 == 1 });
        let (promised, exempt_files, replaced) = Default::default();
        let year = Year::with_plan(seed, plan, 0);
        let mut span =
            Self { year, day: 0, promised, exempt_files, replaced, is_clock_ahead: false };
        span.write();
        span
    }

    pub(in crate::recovery::backup::simulation) fn day(&mut self) {
        self.day += 1;
        let is_idle = self.day % 180 > 135;
        if !is_idle && self.year.random.chance(25) {
            self.replace_host();
        }
        if self.day % 50 == 20 {
            self.jump();
        }
        let is_damaged = self.year.random.chance(50) && self.damage();
        if is_damaged {
            self.year.production.alarms.set(Some(0));
        }
        for _ in 0..24 {
            self.year.clock.now += HOUR;
            if !is_idle && self.year.random.chance(50) {
                self.write();
            }
            self.year.production.tick(self.year.clock);
        }
        self.prune(None).unwrap();
        self.check_points_in_time(is_damaged);
        self.check_replaced();
    }

    fn write(&mut self) {
        self.year.write();
        self.year.production.tick(self.year.clock);
        let (timeline, entry) = (self.year.production.timeline(), self.year.production.archived());
        self.promised.iter_mut().for_each(|state| state.until = state.until.min(self.day));
        let version = self.year.version;
        self.promised.push(PromisedState { until: u64::MAX, timeline, entry, version });
    }

    fn replace_host(&mut self) {
        self.write();
        self.exempt_files = self.files();
        self.replaced.push((self.year.production.timeline().unwrap(), self.day));
        self.year.production = self.year.start_restored(false).0;
        self.write();
        self.year.count("boxes replaced");
    }

    /// Moves the wall clock ahead by five years, or back again. The monotonic clock is unaffected.
    fn jump(&mut self) {
        let (clock, jump) = (&mut self.year.clock, Duration::from_millis(JUMP));
        self.is_clock_ahead ^= true;
        (clock.now, clock.zero) = if self.is_clock_ahead {
            (clock.now + JUMP, clock.zero.checked_sub(jump).unwrap())
        } else {
            (clock.now - JUMP, clock.zero + jump)
        };
        self.year.count("clock jumps");
    }

    fn files(&self) -> BTreeSet<PathBuf> {
        let target = self.year.dir.path().join("target");
        let dirs = ["", "app.gz.log", "app.gz.lists"].map(|name| target.join(name));
        dirs.iter().flat_map(fs::read_dir).flatten().map(|entry| entry.unwrap().path()).collect()
    }

    /// Removes a backup or an archive log file, or changes one of its bytes. Returns whether there
    /// was a file to damage.
    fn damage(&mut self) -> bool {
        let is_backup = self.year.random.chance(300);
        let mut files = Vec::from_iter(&self.files() - &self.exempt_files);
        files.retain(|path| {
            let name = path.file_name().unwrap().to_string_lossy();
            if is_backup { name.ends_with("_app.gz") } else { name.starts_with("0000000000") }
        });
        let Some(path) = self.year.random.pick(&files) else { return false };
        if self.year.random.chance(500) {
            fs::remove_file(path).unwrap();
            self.year.count("files lost");
        } else {
            let mut bytes = fs::read(path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(path, bytes).unwrap();
            self.year.count("files changed");
        }
        self.exempt_files.insert(path.clone())
    }

    fn prune(&self, timeline: Option<&str>) -> Result<(), ArchiveError> {
        // Unless the target is append-only, the leader must remove old files without the help of
        // `prune`.
        if timeline.is_none() && self.year.plan["append_only"] == false {
            return Ok(());
        }
        let fields = Fields::new("in the file", self.year.plan.clone()).unwrap();
        let options = PruneOptions { timeline, ..PruneOptions::default() };
        prune(&self.year.location(), fields, options).map(drop)
    }

    /// Restores the oldest promised point in time and some random others, or all of them if a file
    /// was damaged.
    fn check_points_in_time(&mut self, is_damaged: bool) {
        let day = self.day;
        self.promised.retain(|state| state.until >= day.saturating_sub(SPAN_DAYS - 1));
        let has_alarm = is_damaged && self.year.production.alarms.get() > Some(0);
        if has_alarm {
            self.year.count("alarms within a day");
        }
        for (number, state) in std::mem::take(&mut self.promised).into_iter().enumerate() {
            if is_damaged || number == 0 || self.year.random.chance(30) {
                match self.year.version_at(Moment::Before(state.entry + 1), state.timeline.clone())
                {
                    Ok(version) => assert_eq!(version, state.version, "day {day}: a wrong state"),
                    Err(error) => {
                        assert!(has_alarm, "day {day}: a moment is lost in silence: {error}");
                        self.year.count("moments lost, with the alarm");
                        continue;
                    }
                }
                self.year.count("promised moments restored");
            }
            self.promised.push(state);
        }
        self.year.check_latest();
        // Repair the archive with a new backup, so that this alarm is not mistaken for the next
        // one.
        if is_damaged {
            self.year.production.backups_now(self.year.clock);
            self.year.production.alarms.set(None);
        }
    }

    fn has_files_of(&self, timeline: &str) -> bool {
        let suffix = timeline.rsplit('-').next().unwrap();
        self.files().iter().any(|path| path.to_string_lossy().contains(&format!("-{suffix}")))
    }

    fn check_replaced(&mut self) {
        for (timeline, end) in std::mem::take(&mut self.replaced) {
            if self.has_files_of(&timeline) {
                assert!(
                    self.day < end + REPLACED_DAYS_MAX,
                    "{timeline} stays: {:#?}",
                    self.files()
                );
                self.replaced.push((timeline, end));
            } else {
                self.year.count("replaced boxes removed");
            }
        }
    }
}

#[test]
fn a_diverged_timeline_stays_until_it_is_pruned_by_name() {
    for seed in [0, 1] {
        let mut span = SpanYear::new(seed);
        let (old, version) = (span.year.production.timeline().unwrap(), span.year.version);
        // The backup does not have the write that is in the archived log, so the timelines diverge.
        span.year.production = span.year.start_restored(true).0;
        span.write();
        let current = span.year.production.timeline();
        span.year.restore_by_name(current.clone());
        for _ in 0..REPLACED_DAYS_MAX {
            span.year.clock.now += DAY;
            span.write();
        }
        span.prune(None).unwrap();
        assert_eq!(span.year.version_at(Moment::Latest, Some(old.clone())), Ok(version));
        let refusal = span.prune(current.as_deref()).unwrap_err().to_string();
        assert!(refusal.contains("newest timeline"), "{refusal}");
        span.prune(Some(&old)).unwrap();
        assert!(!span.has_files_of(&old), "{:#?}", span.files());
        span.year.check_latest();
    }
}

#[test]
fn a_long_log_makes_one_backup_due() {
    let SpanYear { mut year, .. } = SpanYear::new(0);
    let mut counts = Vec::new();
    year.production.execute("CREATE TABLE a(v)");
    for _ in 0..4 {
        year.production.execute("REPLACE INTO a(rowid, v) VALUES(1, randomblob(9000000))");
        year.clock.now += HOUR;
        year.production.tick(year.clock);
        counts.push(year.production.backups());
    }
    assert_eq!(counts, [2, 2, 3, 3], "the first write has doubled the database");
}

#[test]
fn a_small_database_gets_a_full_backup_on_each_day_with_a_write() {
    for seed in [0, 1] {
        let mut span = SpanYear::new(seed);
        let mut counts = Vec::new();
        for has_write in [true, true, true, true, false, false, false, true] {
            if has_write {
                span.write();
            }
            span.year.clock.now += DAY / 2;
            span.year.production.tick(span.year.clock);
            counts.push(span.year.production.backups());
        }
        assert_eq!(counts, [1, 2, 2, 3, 3, 3, 3, 4]);
    }
}

#[test]
fn an_idle_database_is_restored_after_the_loss_of_its_last_log_file() {
    let mut span = SpanYear::new(0);
    let before = span.files();
    span.write();
    let log_file = (&span.files() - &before).pop_last().unwrap();
    fs::remove_file(log_file).unwrap();
    span.year.production.alarms.set(Some(0));
    span.year.clock.now += DAY;
    span.year.production.tick(span.year.clock);
    span.year.check_latest();
}
