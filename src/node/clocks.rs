//! Detects a wrong local clock, and derives the time that SQL statements see.
//!
//! A machine without a clock battery can boot with any time. Nodes therefore compare their clocks
//! periodically (`SkewReading`). A node whose clock is far off avoids becoming leader, and uses its
//! peers' time until its clock is corrected.
//!
//! `SqlTime` keeps the time in SQL from going backwards when the clock steps back by up to
//! `SKEW_MAX`. It follows a larger step, unless the clock was evidently never set.

use std::time::{Duration, Instant};

use crate::common::os;
use crate::common::os::SET_SINCE;

/// Milliseconds of skew above which a clock counts as wrong. Unsynchronised clocks drift by seconds
/// a day.
pub(crate) const SKEW_MAX: i64 = 60_000;

/// `/status` ignores a difference of up to this many milliseconds between the time in SQL and the
/// system clock. The two are read one after the other, and synchronised clocks differ by less.
const SKEW_IGNORED: i64 = 1000;

/// Interval between comparisons with the peers. In between, the monotonic clock reveals jumps.
pub(super) const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// How long a comparison stays valid if the local clock was right and does not jump. Results are
/// reused because each comparison costs a connection to every peer.
const READING_LIFETIME: Duration = Duration::from_mins(1);

/// Interval between comparisons until a peer first responds. It is short because a node with an
/// unchecked clock delays campaigning.
pub(super) const FIRST_COMPARE_EVERY: Duration = Duration::from_millis(500);

/// Whether `to` is so far before `from` that waiting for the clock to catch up would take too long.
pub(super) fn is_set_back(from: i64, to: i64) -> bool {
    from.saturating_sub(to) > SKEW_MAX
}

/// Whether two times differ by at most `SKEW_MAX`.
pub(super) fn agree(first: i64, second: i64) -> bool {
    !is_set_back(first, second) && !is_set_back(second, first)
}

/// Returns the local Unix time in milliseconds.
pub(super) fn local_time() -> i64 {
    os::unix_milliseconds()
}

/// Whether at least `every` has passed since `last`. If so, sets `last` to now.
pub(super) fn is_due(last: &mut Option<Instant>, every: Duration) -> bool {
    let is_due = last.is_none_or(|at| os::since(at) >= every);
    if is_due {
        *last = Some(os::now());
    }
    is_due
}

/// Returns a warning if the time in SQL differs noticeably from the local clock.
pub(super) fn warning(in_sql: i64, local: i64) -> Option<String> {
    let side = if in_sql > local { "ahead of" } else { "behind" };
    let milliseconds = in_sql.saturating_sub(local).saturating_abs();
    (milliseconds > SKEW_IGNORED).then(|| {
        let seconds = milliseconds / 1000;
        format!("time in SQL is {seconds} s {side} the clock of this machine: check that clock")
    })
}

/// The time that reads and writes see, in Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct SqlTime {
    /// The latest time that was returned to a caller or logged.
    last: i64,
    /// A reference time and the instant at which it applied. While the clock is unset, time is
    /// extrapolated from this pair, because adding up short intervals would lose their fractions of
    /// a millisecond.
    reference: Option<(i64, Instant)>,
    has_logged_unset: bool,
}

impl SqlTime {
    /// Returns the time for SQL, given that the clock shows `clock` at the instant `at`.
    pub(super) fn next(&mut self, clock: i64, at: Instant) -> i64 {
        if let Some((time, since)) = self.reference
            && clock < self.last.min(SET_SINCE)
        {
            if !std::mem::replace(&mut self.has_logged_unset, true) {
                log::warn!("the clock was never set: time in SQL goes on from the last entry");
            }
            let passed = i64::try_from(at.saturating_duration_since(since).as_millis());
            self.last = self.last.max(time.saturating_add(passed.unwrap_or(i64::MAX)));
            return self.last;
        }
        let before = self.last;
        if self.follow(clock, at) {
            let seconds = (before - clock) / 1000;
            log::warn!("the clock has gone back by {seconds} s, and time in SQL follows it");
        }
        self.last
    }

    /// Continues from `time`, unless that would be a small step back. Returns whether it was a
    /// large step back.
    pub(super) fn follow(&mut self, time: i64, at: Instant) -> bool {
        let is_set_back = is_set_back(self.last, time);
        if time > self.last || is_set_back {
            self.set(time, at);
        }
        is_set_back
    }

    /// Continues from `time` unconditionally, and returns the previous time.
    pub(super) fn set(&mut self, time: i64, at: Instant) -> i64 {
        self.reference = Some((time, at));
        std::mem::replace(&mut self.last, time)
    }
}

/// The result of a clock comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SkewReading {
    pub(super) at: Instant,
    /// Unix milliseconds at `at`: local time, or the peers' median if the local clock is wrong.
    pub(super) time: i64,
    /// Milliseconds by which the local clock is ahead; 0 if it is trusted.
    pub(super) ahead: i64,
}

impl SkewReading {
    /// Compares the local time with the peers' times. The local clock counts as wrong if a majority
    /// of all clocks differs from it in the same direction. `stamped` is the latest time in the
    /// log, which breaks ties.
    pub(super) fn new(local: i64, others: &[i64], stamped: i64) -> Self {
        let later = others.iter().filter(|other| **other - local > SKEW_MAX).count();
        let earlier = others.iter().filter(|other| local - **other > SKEW_MAX).count();
        let (all, agreeing) = (others.len() + 1, others.len() - later - earlier + 1);
        // In a tie the later clock is wrong, unless the earlier one is behind the log.
        let is_tie_lost = earlier * 2 == all
            && others
                .iter()
                .filter(|other| local - **other > SKEW_MAX)
                .all(|other| *other + SKEW_MAX >= stamped);
        let is_ahead = earlier * 2 > all || is_tie_lost;
        let is_behind = later * 2 > all || (later * 2 == all && is_set_back(stamped, local));
        let mut sorted = others.to_vec();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(local);
        let is_off = (is_ahead || is_behind) && agreeing * 2 <= all;
        let time = if is_off { median } else { local };
        Self { at: Instant::now(), time, ahead: local - time }
    }

    /// Returns the corrected value of the `local` time. A jump of the clock is not trusted until
    /// the next comparison.
    pub(super) fn correct(&self, local: i64) -> i64 {
        let passed = i64::try_from(self.at.elapsed().as_millis()).unwrap_or(i64::MAX);
        let expected = self.time.saturating_add(passed);
        if (local - expected).abs() > SKEW_MAX { expected } else { local }
    }

    /// Whether the local clock was right a short time ago, and has not jumped since.
    pub(super) fn is_current(&self) -> bool {
        let local = local_time();
        self.ahead == 0 && self.at.elapsed() < READING_LIFETIME && self.correct(local) == local
    }

    /// Describes the clock skew, or returns `None` if the clock is trusted.
    pub(super) fn fault(&self) -> Option<String> {
        let (seconds, side) =
            (self.ahead.abs() / 1000, if self.ahead > 0 { "ahead of" } else { "behind" });
        let text = || format!("the clock of this node is {seconds} s {side} those of the others");
        (self.ahead != 0).then(text)
    }
}

/// Step between consecutive seeds: 2^64 divided by the golden ratio. It is odd, so no seed repeats,
/// and it has no pattern that would carry over into a generator.
pub(super) const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    const YEARS: i64 = 10 * 365 * 86_400_000;

    #[test]
    fn a_clock_is_wrong_if_a_majority_disagrees() {
        let now = 1_800_000_000_000;
        let ahead = |local, others: &[i64]| SkewReading::new(local, others, now - 1000).ahead;
        assert_eq!(ahead(now, &[]), 0, "alone");
        assert_eq!(ahead(now, &[now + 5000, now - 5000]), 0, "seconds");
        assert_eq!(ahead(now + YEARS, &[now, now + 7]), YEARS);
        assert_eq!(ahead(now, &[now + YEARS, now + 7]), 0, "another one is wrong");
        assert_eq!(ahead(now, &[0, now]), 0, "another one has just been switched on");
        assert_eq!(ahead(0, &[now, now]), -now, "this one has");
        assert_eq!(ahead(now + YEARS, &[now]), YEARS, "of two the later one");
        assert_eq!(ahead(now, &[now + YEARS]), 0);
        assert_eq!(ahead(now, &[0]), 0, "but what has happened has happened");
        assert_eq!(ahead(now - YEARS, &[now]), -YEARS, "and the other one agrees");
        assert_eq!(ahead(now, &[0, now + YEARS]), 0, "one on each side");
    }

    #[test]
    fn a_small_step_back_is_waited_for_and_a_large_one_is_followed() {
        let (now, at, mut time) = (1_800_000_000_000, Instant::now(), SqlTime::default());
        time.follow(now, at);
        assert_eq!(time.next(now - SKEW_MAX, at), now);
        assert_eq!(time.next(now + 1, at), now + 1);
        assert_eq!(time.next(now - SKEW_MAX, at), now - SKEW_MAX);
        assert_eq!(time.next(now + YEARS, at), now + YEARS);
        assert_eq!(time.next(now, at), now);
        assert!(!time.follow(now - 5, at), "an entry that arrives after a read");
        assert_eq!(time.next(now - 9, at), now);
    }

    #[test]
    fn time_advances_if_the_clock_was_never_set() {
        let at = Instant::now();
        for (logged, clock) in [(1_800_000_000_000, 7), (1_800_000_000_000, 3 * YEARS), (900, 7)] {
            let mut time = SqlTime::default();
            time.follow(logged, at);
            let times =
                (1..=30).map(|step| time.next(clock, at + Duration::from_micros(step * 100)));
            assert_eq!(times.fold(0, i64::max), logged + 3);
            assert_eq!(time.next(SET_SINCE, at), SET_SINCE, "it is set");
        }
        assert_eq!(SqlTime::default().next(7, at), 7, "nothing is logged");
    }

    #[test]
    fn a_clock_jump_is_ignored_until_the_next_comparison() {
        let now = 1_800_000_000_000;
        let reading = SkewReading::new(now, &[now], now);
        assert_eq!(reading.correct(now + 3), now + 3);
        assert!(
            (reading.correct(now + YEARS) - now).abs() < SKEW_MAX,
            "time has not passed like that"
        );
        let wrong = SkewReading::new(now + YEARS, &[now, now], now);
        assert!((wrong.correct(now + YEARS) - now).abs() < SKEW_MAX, "the others' time");
        assert!(wrong.fault().unwrap().contains("315360000 s ahead"));
        assert_eq!(reading.fault(), None);
    }
}
