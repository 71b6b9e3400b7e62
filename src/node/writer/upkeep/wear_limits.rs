//! Rate-limits optional disk work that wears flash memory: small flushes of the page cache, and
//! checkpoints that only shrink files. No write depends on this work.
//!
//! The limits are token buckets. A person who tries a few commands sees the files updated
//! immediately, whereas a sensor that writes a row every few seconds does not cause a flush for
//! each row. This module does no I/O and reads no clock.

use std::time::{Duration, Instant};

use crate::replication::raft::Index;

/// The bucket's capacity: how many times the work may run in a burst.
const BURST: u32 = 8;

/// A flush writes to three files and to the file system's journal, which costs as much as logging
/// several rows. It is always worth that for this many bytes, for `FLUSH_ENTRIES` entries, or after
/// a pause of `FLUSH_PAUSE`.
const FLUSH_BYTES: u64 = 1 << 20;
const FLUSH_ENTRIES: u64 = 256;
const FLUSH_PAUSE: Duration = Duration::from_mins(1);

/// The long-term interval between all other flushes.
const SMALL_FLUSH_EVERY: Duration = Duration::from_hours(1);

/// A token bucket that holds up to `BURST` tokens. The default value is full.
#[derive(Default)]
pub(super) struct TokenBucket {
    /// When the bucket will be full again.
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// Takes a token if one is available, and returns whether it did. One token is added per
    /// `every`.
    pub(super) fn take(&mut self, now: Instant, every: Duration) -> bool {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + every;
        let is_available = full_at <= now + every * BURST;
        if is_available {
            self.full_at = Some(full_at);
        }
        is_available
    }
}

/// Decides whether a flush of the page cache is worth its wear.
#[derive(Default)]
pub(super) struct FlushLimiter {
    small: TokenBucket,
    /// The last entry that is known to have been flushed.
    flushed: Index,
}

impl FlushLimiter {
    pub(super) fn note_flushed(&mut self, index: Index) {
        self.flushed = index;
    }

    /// Whether to flush a cache that holds `bytes`. `applied` is the last applied entry, and
    /// `applied_at` is when it was applied. A small flush consumes a token.
    pub(super) fn take(
        &mut self,
        bytes: u64,
        (applied, applied_at): (Index, Instant),
        now: Instant,
    ) -> bool {
        bytes >= FLUSH_BYTES
            || applied >= self.flushed + FLUSH_ENTRIES
            || now >= applied_at + FLUSH_PAUSE
            || self.small.take(now, SMALL_FLUSH_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_allowed_and_idle_time_refills_only_one_burst() {
        let (mut bucket, start) = (TokenBucket::default(), Instant::now());
        let every = Duration::from_mins(2);
        let taken = [0, 1, 2, 6, 600].map(|minutes| {
            (0..99).take_while(|_| bucket.take(start + Duration::from_mins(minutes), every)).count()
        });
        assert_eq!(taken, [8, 0, 1, 2, 8]);
    }

    #[test]
    fn only_small_and_frequent_flushes_are_limited() {
        let (mut limiter, now) = (FlushLimiter::default(), Instant::now());
        assert_eq!((0..99).filter(|_| limiter.take(1, (1, now), now)).count(), 8);
        assert!(limiter.take(FLUSH_BYTES, (1, now), now));
        assert!(limiter.take(1, (FLUSH_ENTRIES, now), now));
        assert!(limiter.take(1, (1, now), now + FLUSH_PAUSE));
    }
}
