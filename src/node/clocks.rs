//! Checks the local clock against the clocks of other nodes.
//!
//! The leader stamps entries with its clock, and SQL time never goes back. A leader whose clock is
//! ten years ahead would freeze SQL time for ten years, and machines without a clock battery can
//! boot that way. So a node whose clock is far off avoids leading, and uses its peers' time if it
//! leads.

use std::time::{Duration, Instant};

use crate::os;

/// Milliseconds of skew above which a clock is wrong. Unsynchronized clocks drift seconds a day.
const FAR: i64 = 60_000;

/// Interval between comparisons. The monotonic clock reveals jumps in between.
pub(super) const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// How long a comparison stands if this clock was right and does not jump. Each one costs a
/// connection to every peer.
const AGREEMENT_STANDS: Duration = Duration::from_mins(1);

/// Interval until a peer first responds. A node with an unchecked clock delays campaigning.
pub(super) const FIRST_COMPARE_EVERY: Duration = Duration::from_millis(500);

/// Timeout when asking a peer for its time.
pub(super) const ASK_MAX: Duration = Duration::from_secs(1);

/// Whether this step back means that an operator reset SQL time after all clocks had been wrong.
pub(super) fn is_set_back(from: i64, to: i64) -> bool {
    from - to > FAR
}

/// Returns the local Unix time in milliseconds.
pub(super) fn own() -> i64 {
    i64::try_from(os::wall_clock().as_millis()).unwrap_or(i64::MAX)
}

/// The result of a clock comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    pub(super) at: Instant,
    /// Unix milliseconds at `at`: local time, or the peers' median if the local clock is wrong.
    pub(super) time: i64,
    /// Milliseconds by which the local clock is ahead; 0 if it is trusted.
    pub(super) ahead: i64,
}

impl Reading {
    /// Compares the local time with the peers' times. `stamped` is the latest time in the log.
    pub(super) fn of(own: i64, others: &[i64], stamped: i64) -> Self {
        let later = others.iter().filter(|other| **other - own > FAR).count();
        let earlier = others.iter().filter(|other| own - **other > FAR).count();
        let (all, agreeing) = (others.len() + 1, others.len() - later - earlier + 1);
        // In a tie the later clock is wrong, unless the earlier one is behind the log.
        let is_tie_lost = earlier * 2 == all
            && others
                .iter()
                .filter(|other| own - **other > FAR)
                .all(|other| *other + FAR >= stamped);
        let is_ahead = earlier * 2 > all || is_tie_lost;
        let is_behind = later * 2 > all;
        let mut sorted = others.to_vec();
        sorted.sort_unstable();
        let middle = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(own);
        let is_off = (is_ahead || is_behind) && agreeing * 2 <= all;
        let time = if is_off { middle } else { own };
        Self { at: Instant::now(), time, ahead: own - time }
    }

    /// Corrects the local time `own`. A clock jump is not trusted until the next comparison.
    pub(super) fn correct(&self, own: i64) -> i64 {
        let passed = i64::try_from(self.at.elapsed().as_millis()).unwrap_or(i64::MAX);
        let expected = self.time.saturating_add(passed);
        if (own - expected).abs() > FAR { expected } else { own }
    }

    /// Whether the local clock was right a short time ago, and has not jumped since.
    pub(super) fn stands(&self) -> bool {
        let own = own();
        self.ahead == 0 && self.at.elapsed() < AGREEMENT_STANDS && self.correct(own) == own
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
    fn a_clock_is_wrong_when_most_say_so() {
        let now = 1_800_000_000_000;
        let ahead = |own, others: &[i64]| Reading::of(own, others, now - 1000).ahead;
        assert_eq!(ahead(now, &[]), 0, "alone");
        assert_eq!(ahead(now, &[now + 5000, now - 5000]), 0, "seconds");
        assert_eq!(ahead(now + YEARS, &[now, now + 7]), YEARS);
        assert_eq!(ahead(now, &[now + YEARS, now + 7]), 0, "another one is wrong");
        assert_eq!(ahead(now, &[0, now]), 0, "another one has just been switched on");
        assert_eq!(ahead(0, &[now, now]), -now, "this one has");
        assert_eq!(ahead(now + YEARS, &[now]), YEARS, "of two the later one");
        assert_eq!(ahead(now, &[now + YEARS]), 0);
        assert_eq!(ahead(now, &[0]), 0, "but what has happened has happened");
        assert_eq!(ahead(now, &[0, now + YEARS]), 0, "one on each side");
    }

    #[test]
    fn a_clock_that_was_set_is_not_believed_before_it_is_compared() {
        let now = 1_800_000_000_000;
        let reading = Reading::of(now, &[now], now);
        assert_eq!(reading.correct(now + 3), now + 3);
        assert!((reading.correct(now + YEARS) - now).abs() < FAR, "time has not passed like that");
        let wrong = Reading::of(now + YEARS, &[now, now], now);
        assert!((wrong.correct(now + YEARS) - now).abs() < FAR, "the others' time");
        assert!(wrong.fault().unwrap().contains("315360000 s ahead"));
        assert_eq!(reading.fault(), None);
    }
}
