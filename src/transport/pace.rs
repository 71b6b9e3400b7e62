//! Adapts the request size to a link's speed.
//!
//! A broken connection loses the request in flight, and a long request delays those after it. So a
//! slow or unstable link gets small requests, and a fast link gets the maximum.

use std::time::Duration;

use super::limits::{AT_A_TIME_MIN, QUICK_MAX, SLOW_MIN};

/// Bytes to send in one exchange; between [`AT_A_TIME_MIN`] and `most`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    bytes: usize,
    most: usize,
}

impl Pace {
    /// Begins with `first` bytes at a time.
    pub(super) fn new(first: usize, most: usize) -> Self {
        Self { bytes: first, most }
    }

    pub(super) fn bytes(self) -> usize {
        self.bytes
    }

    /// Adjusts the size after a request of `sent` bytes succeeded in `time`.
    pub(super) fn took(&mut self, sent: usize, time: Duration) {
        // A small request does not measure the link's speed.
        if sent < self.bytes / 2 {
            return;
        }
        if time >= SLOW_MIN {
            self.shrink(2);
        } else if time <= QUICK_MAX {
            self.bytes = (self.bytes * 2).min(self.most);
        }
    }

    /// Reduces the size after a broken connection or a timeout.
    pub(super) fn lost(&mut self) {
        self.shrink(4);
    }

    fn shrink(&mut self, times: usize) {
        self.bytes = (self.bytes / times).max(AT_A_TIME_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Simulates sending `bytes` at this speed. Returns the longest request time.
    fn send(pace: &mut Pace, bytes_per_second: u64, bytes: usize) -> Duration {
        let (mut left, mut longest) = (bytes, Duration::ZERO);
        while left > 0 {
            let sent = left.min(pace.bytes());
            let time = Duration::from_millis(sent as u64 * 1000 / bytes_per_second);
            pace.took(sent, time);
            (left, longest) = (left - sent, longest.max(time));
        }
        longest
    }

    #[test]
    fn an_exchange_takes_a_moment_on_any_link() {
        for bytes_per_second in [20_000, 100_000, 1_000_000] {
            let mut pace = Pace::new(64 << 10, MIB);
            let longest = send(&mut pace, bytes_per_second, 10 * MIB);
            assert!(longest < Duration::from_secs(5), "{bytes_per_second} B/s: {longest:?}");
        }
        let mut pace = Pace::new(64 << 10, MIB);
        send(&mut pace, 100_000_000, 10 * MIB);
        assert_eq!(pace.bytes(), MIB, "a fast link is used");
        send(&mut pace, 20_000, 10 * MIB);
        assert!(pace.bytes() <= 128 << 10, "it has become slow");
    }

    #[test]
    fn a_link_that_breaks_is_given_less_until_it_gets_through() {
        let mut pace = Pace::new(2 * MIB, 2 * MIB);
        (0..3).for_each(|_| pace.lost());
        assert_eq!(pace.bytes(), 32 << 10);
        (0..9).for_each(|_| pace.lost());
        assert_eq!(pace.bytes(), AT_A_TIME_MIN);
        pace.took(10, Duration::from_secs(100));
        pace.took(10, Duration::ZERO);
        assert_eq!(pace.bytes(), AT_A_TIME_MIN, "a few bytes tell nothing");
    }
}
