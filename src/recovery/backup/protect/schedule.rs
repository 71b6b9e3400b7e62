//! Decides when a file is polled, and when its changes are recorded. No I/O.

use std::time::{Duration, Instant};

use crate::common::os;

/// By default, SQLite overwrites the WAL after 1,000 frames. Polls are spaced so that each finds about
/// this many pages.
const PAGES_PER_POLL: u32 = 100;
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The shortest pause before a poll that a write to the database file causes, as in a checkpoint. A
/// file without such events is polled this often while its WAL grows.
const WAKE_PAUSE: Duration = Duration::from_millis(100);

/// Reading pages may take at most one part in this many of the time.
pub(super) const SCAN_SHARE: u32 = 10;

/// All pages are compared this often, which finds changes that SQLite has not made.
const RESCAN_EVERY: Duration = Duration::from_hours(1);

/// The longest pause before a rejected file is copied and checked again.
pub(super) const RECHECK_MAX: Duration = Duration::from_mins(10);

/// A round that is later than this and than the interval has missed its turn.
const LATE_MIN: Duration = Duration::from_secs(10);

pub(super) struct RoundSchedule {
    every: Duration,
    pub(super) round: Instant,
    rescan: Instant,
    polled_at: Instant,
    poll: Instant,
    /// The number of consecutive rounds that have rejected the file.
    rejections: u32,
}

/// How a round has ended.
#[derive(Clone, Copy)]
pub(super) enum RoundEnd {
    /// With the time that was spent on reading pages.
    Recorded(Duration),
    Rejected,
    Failed,
}

impl RoundSchedule {
    /// The file has just been recorded. `every` is the interval of its log.
    pub(super) fn new(every: Duration, now: Instant) -> Self {
        let (rescan, poll) = (now + RESCAN_EVERY, now + WAKE_PAUSE);
        Self { every, round: now + period(every), rescan, polled_at: now, poll, rejections: 0 }
    }

    pub(super) fn is_poll_due(&self, now: Instant) -> bool {
        now >= self.poll
    }

    pub(super) fn hurry_poll(&mut self) {
        self.poll = self.poll.min(self.polled_at + WAKE_PAUSE);
    }

    /// Records a poll that began at `began`, and has found new frames for this many pages.
    pub(super) fn end_poll(
        &mut self,
        began: Instant,
        now: Instant,
        pages: usize,
        is_watched: bool,
    ) {
        let elapsed = began - std::mem::replace(&mut self.polled_at, began);
        let pause = match u32::try_from(pages).unwrap_or(u32::MAX) {
            // Each poll reads the uncommitted frames again that a crashed application has left.
            0 => self.every.max((now - began) * SCAN_SHARE),
            pages if is_watched => elapsed * PAGES_PER_POLL / pages,
            pages => WAKE_PAUSE.min(elapsed * PAGES_PER_POLL / pages),
        };
        self.poll = now + pause.max(POLL_PAUSE_MIN);
    }

    /// Returns whether this round must compare all pages.
    pub(super) fn begin_round(&mut self, now: Instant) -> bool {
        let must_rescan = now >= self.rescan;
        if must_rescan {
            self.rescan = now + RESCAN_EVERY;
        }
        must_rescan
    }

    /// Returns the pause that the round's cost demands.
    pub(super) fn end_round(&mut self, began: Instant, now: Instant, end: RoundEnd) -> Duration {
        self.rejections = if matches!(end, RoundEnd::Rejected) { self.rejections + 1 } else { 0 };
        let pause = match end {
            RoundEnd::Recorded(busy) => busy * SCAN_SHARE,
            RoundEnd::Rejected => os::backoff(self.every, RECHECK_MAX, self.rejections / 4),
            // A failure that has taken long may have read the file again and again.
            RoundEnd::Failed => (now - began) * 2,
        };
        self.round = began + pause.max(period(self.every));
        pause
    }

    /// An idle file has changed. The round waits a little for the end of that transaction.
    pub(super) fn end_rest(&mut self, now: Instant) {
        self.round = self.round.max(now + self.every / 10).min(self.round.max(now + LATE_MIN));
        (self.polled_at, self.poll) = (now, now + POLL_PAUSE_MIN);
    }

    /// The time after which the next round counts as missed, for example because the target hangs or
    /// the process is frozen.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        self.round.max(now) + self.every.max(LATE_MIN)
    }

    pub(super) fn is_rescan_due(&self, now: Instant) -> bool {
        now >= self.rescan
    }

    /// The pause until the next turn. A round that is overdue waits for a target's event.
    pub(super) fn pause(&self, now: Instant, is_resting: bool) -> Duration {
        let round = if self.round > now { self.round } else { now + period(self.every) };
        let next = if is_resting { self.rescan } else { round.min(self.poll) };
        next.saturating_duration_since(now).max(POLL_PAUSE_MIN)
    }
}

/// A tenth of the interval is left for the upload.
fn period(every: Duration) -> Duration {
    every - every / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_follow_the_growth_of_the_wal() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        for (pages, is_watched, pause) in
            [(0, true, 8900), (1, true, 8900), (50, true, 200), (50, false, 100), (5000, true, 10)]
        {
            let (mut schedule, now) = (RoundSchedule::new(ms(10_000), start), start + ms(100));
            schedule.end_poll(now, now, pages, is_watched);
            assert_eq!(schedule.pause(now, false), ms(pause), "{pages}");
            assert_eq!(schedule.pause(now, true), RESCAN_EVERY - ms(100));
            schedule.hurry_poll();
            assert_eq!(schedule.pause(now, false), ms(pause.min(100)));
        }
    }
}
