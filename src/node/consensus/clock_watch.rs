//! Detects steps (sudden jumps) of the leader's wall clock, so that they can be recorded in the
//! log.
//!
//! Time travel and point-in-time recovery find entries by their timestamps. From the timestamps
//! alone, a step forward cannot be distinguished from a period without writes. The leader therefore
//! compares its wall clock with the elapsed time on every tick and before each proposal, and
//! proposes an entry that describes any step. Through the log, that record reaches every member's
//! undo log and every archive (the copy of the log that is stored with the backups).

use std::time::{Duration, Instant};

use crate::common::os;
use crate::common::util::clock_record::ClockStep;
use crate::common::util::clock_steps::STEP_MIN_MS;
use crate::node::clocks::SKEW_MAX;
use crate::replication::raft::{EntryId, Term};

/// A clock reading that takes longer than this was interrupted. It is discarded because it would
/// look like a step.
const READING_MAX: Duration = Duration::from_millis(100);

/// A clock may run slow by one part in this many. A step that only corrects such drift does not
/// make any timestamp unreliable, and is not recorded.
const DRIFT_PARTS: i64 = 1000;

#[derive(Default)]
pub(super) struct ClockWatch {
    last: Option<ClockReading>,
    /// The time of the first reading in this term, or the time just after the term's last step.
    since: i64,
    /// The first entry that this node has timestamped in its latest term as leader.
    first: Option<EntryId>,
}

#[derive(Clone, Copy)]
struct ClockReading {
    term: Term,
    /// The wall clock, in Unix milliseconds.
    time: i64,
    at: Instant,
    /// The system's uptime, which unlike `at` keeps advancing while the machine is suspended.
    uptime: Duration,
}

impl ClockWatch {
    /// Records that this node has given the entry `id` a timestamp.
    pub(super) fn record_stamped(&mut self, id: EntryId) {
        self.first = self.first.filter(|first| first.term == id.term).or(Some(id));
    }

    /// Reads the leader's `clock`. If it has stepped, returns the step, which must be recorded in
    /// the next entry, whose index is `entry`.
    pub(super) fn read(
        &mut self,
        term: Term,
        clock: impl FnOnce() -> i64,
        entry: u64,
    ) -> Option<ClockStep> {
        let (at, uptime, time) = (os::now(), os::process_tree::uptime(), clock());
        if os::since(at) > READING_MAX {
            return None;
        }
        self.observe(ClockReading { term, time, at, uptime }, entry)
    }

    /// Stores the reading `now`, and returns the step since the previous reading of the same term,
    /// if there is one that must be recorded.
    fn observe(&mut self, now: ClockReading, entry: u64) -> Option<ClockStep> {
        let Some(last) = self.last.replace(now).filter(|last| last.term == now.term) else {
            self.since = now.time;
            return None;
        };
        let elapsed = now.at.duration_since(last.at).max(now.uptime.saturating_sub(last.uptime));
        let (from, to) = (last.time.saturating_add(os::milliseconds(elapsed)), now.time);
        let drift = (from.saturating_sub(self.since) / DRIFT_PARTS).clamp(STEP_MIN_MS, SKEW_MAX);
        // A small step back is ignored, because timestamps stay constant until the clock has caught
        // up.
        if (-SKEW_MAX..=drift).contains(&to.saturating_sub(from)) {
            return None;
        }
        let since = std::mem::replace(&mut self.since, to);
        let first = self.first.filter(|first| first.term == now.term).map(|first| first.index);
        // A step forward does not matter if the slow clock has not timestamped any entry.
        let first = first.or((to < from).then_some(entry))?;
        Some(ClockStep { entry, first, since, from, to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_a_suspend_and_a_new_term_are_not_steps() {
        let (at, mut watch) = (Instant::now(), ClockWatch::default());
        watch.record_stamped(EntryId { term: 1, index: 4 });
        let mut step = |term, seconds: i64, uptime| {
            let (time, uptime) = (seconds * 1000, Duration::from_secs(uptime));
            let step = watch.observe(ClockReading { term, time, at, uptime }, 9)?;
            Some((step.first, [step.since, step.from, step.to].map(|time| time / 1000)))
        };
        assert_eq!(step(1, 100, 0), None);
        assert_eq!(step(1, 130, 10), Some((4, [100, 110, 130])));
        assert_eq!(step(1, 90_150, 90_010), None);
        assert_eq!(step(2, 500, 90_010), None);
        assert_eq!(step(2, 900, 90_010), None, "nothing was dated");
        assert_eq!(step(2, 700, 90_020), Some((9, [900, 910, 700])));
    }
}
