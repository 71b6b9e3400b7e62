//! Detects clients that read a response too slowly.
//!
//! Only time spent waiting for the client counts, not time spent generating the response.

use std::time::Duration;

use super::limits::Limits;

/// Tracks the write rate of one response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    still_max: Duration,
    rate_min: u64,
    /// Time since the client last accepted a byte.
    still: Duration,
    waited: Duration,
    bytes: u64,
}

impl Pace {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            still_max: limits.write_timeout,
            rate_min: limits.write_rate_min.max(1),
            still: Duration::ZERO,
            waited: Duration::ZERO,
            bytes: 0,
        }
    }

    /// Resets the measurements for a new response.
    pub(super) fn begin(&mut self) {
        (self.still, self.waited, self.bytes) = (Duration::ZERO, Duration::ZERO, 0);
    }

    /// Records a write's duration and size. Returns false if the client is too slow.
    pub(super) fn keeps_up(&mut self, time: Duration, bytes: usize) -> bool {
        self.bytes += bytes as u64;
        self.waited += time;
        self.still = if bytes > 0 { Duration::ZERO } else { self.still + time };
        let due = self.still_max + Duration::from_secs(self.bytes / self.rate_min);
        self.still < self.still_max && self.waited < due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn pace() -> Pace {
        let write_timeout = 10 * SECOND;
        Pace::new(&Limits { write_timeout, write_rate_min: 1000, ..Limits::default() })
    }

    #[test]
    fn a_client_may_stand_still_for_a_while() {
        let mut pace = pace();
        assert!((0..9).all(|_| pace.keeps_up(SECOND, 0)));
        assert!(!pace.keeps_up(SECOND, 0));
        pace.begin();
        assert!(pace.keeps_up(SECOND, 0));
    }

    #[test]
    fn a_client_must_not_trickle() {
        let mut pace = pace();
        assert!((0..1000).all(|_| pace.keeps_up(SECOND, 1000)), "the least speed");
        pace.begin();
        let lasted = (0..1000).take_while(|_| pace.keeps_up(SECOND, 1)).count();
        assert_eq!(lasted, 9, "after the time that everybody has");
    }
}
