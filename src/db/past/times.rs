//! Finds the state that the database had at a time. A clock may have stepped either way.

use super::error::{PastError, PastPoint, shown};
use crate::util::clock_steps::{SETBACK_MIN_MS, SKEW_MAX_MS};

/// Takes the entries from the newest backwards. Those may be left out whose two states both lie on
/// one side of the time.
pub(super) struct TimeSearch {
    time: i64,
    /// Only a wrong clock gives later times. It has never shown those that it has jumped over.
    plausible_max: i64,
    found: Option<PastPoint>,
    /// The times around a step back that came before `found`.
    setback: Option<(i64, i64)>,
}

pub(super) fn occurred_twice(time: i64, from: i64, to: i64) -> PastError {
    let [time, from, to] = [time, from, to].map(shown);
    PastError::UnclearTime(format!(
        "{time} occurred twice, because the clock went back from {from} to {to}"
    ))
}

impl TimeSearch {
    pub(super) fn new(time: i64, now: i64, newest: PastPoint) -> Self {
        let plausible_max = now.max(time).saturating_add(SKEW_MAX_MS);
        Self { time, plausible_max, found: (newest.time <= time).then_some(newest), setback: None }
    }

    pub(super) fn take(&mut self, before: PastPoint, after: i64) -> Result<(), PastError> {
        if before.time <= self.time && self.is_passed_by(after)? {
            self.found = Some(before);
        } else if (after..before.time).contains(&self.time)
            && before.time.saturating_sub(after) > SETBACK_MIN_MS
            && self.found.is_some()
        {
            self.setback = Some((before.time, after));
        }
        Ok(())
    }

    /// Whether a clock has shown the time on its way to `later`. Fails if it did so again.
    fn is_passed_by(&self, later: i64) -> Result<bool, PastError> {
        let is_passed = self.time < later && later <= self.plausible_max;
        match self.setback {
            Some((from, to)) if is_passed => Err(occurred_twice(self.time, from, to)),
            _ => Ok(is_passed),
        }
    }

    pub(super) fn finish(self, oldest: PastPoint) -> Result<PastPoint, PastError> {
        match (self.is_passed_by(oldest.time)?, self.found) {
            (false, Some(found)) => Ok(found),
            _ if self.time < oldest.time => Err(PastError::TooOld { oldest }),
            _ => Err(PastError::UnclearTime(format!(
                "the entry after {} is dated in the future, so a clock was wrong",
                shown(self.time)
            ))),
        }
    }
}
