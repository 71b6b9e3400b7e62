//! Decides which segments must go. They always go from the oldest on.
//!
//! A wrong clock expires nothing. After a start or a step of the clock, a segment can therefore
//! stay until the node has run for `past-keep`.

use std::time::Duration;

use super::segment::UndoSegment;
use crate::os;
use crate::raft::Index;
use crate::util::clock_steps::SKEW_MAX_MS;

/// A segment takes this part of the allowed size and time, so the past ends close to its limits.
const SEGMENTS: u32 = 32;

/// A smaller file would take as much of the disk.
const SEGMENT_BYTES_MIN: u64 = 4 << 10;

/// Finding a time reads all entries of one segment.
const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// A segment holds a large change if it exceeds this part of the allowed size.
const LARGE_SHARE: u64 = 4;

/// So many large changes are kept beside the allowed size: two mistakes, and their reverts.
const LARGE_KEPT: usize = 4;

/// A pause between two segments counts as this part of the allowed age at most. A longer one may
/// be the error of a clock.
const PAUSE_SHARE: i64 = 8;

/// A smaller past is no cause of a lack of room, and no message offers a smaller limit.
pub(super) const OFFERED_BYTES_MIN: u64 = 1 << 20;

/// An offered limit frees at least this part of the past. The next refusal offers a lower one.
const FREED_SHARE: u64 = 3;

/// The default keeps nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PastLimits {
    pub(crate) keep: Duration,
    pub(crate) bytes_max: u64,
    /// The free disk space below which the node refuses writes.
    pub(crate) free_bytes_min: u64,
    /// Nothing of this entry or an earlier one may be kept.
    pub(crate) forgotten: Index,
}

impl PastLimits {
    pub(crate) const fn is_on(&self) -> bool {
        !self.keep.is_zero() && self.bytes_max > 0
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.bytes_max / u64::from(SEGMENTS)).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }

    /// Whether entries of these times may expire together.
    pub(crate) fn are_close(&self, one: i64, other: i64) -> bool {
        !self.is_on() || Duration::from_millis(one.abs_diff(other)) <= self.keep / SEGMENTS
    }

    pub(super) fn is_expired(&self, time: i64, now: i64) -> bool {
        now.saturating_sub(time) > os::milliseconds(self.keep)
    }

    /// The size of each segment. A large change is the likeliest mistake, so the newest count as 0.
    pub(super) fn ordinary_sizes(&self, segments: &[UndoSegment]) -> Vec<u64> {
        let mut counted: Vec<u64> = segments.iter().map(|it| it.bytes).collect();
        let large = counted.iter_mut().rev().filter(|it| **it > self.bytes_max / LARGE_SHARE);
        large.take(LARGE_KEPT).for_each(|bytes| *bytes = 0);
        counted
    }

    /// An allowed size that frees a good part of the past, and how many segments it removes.
    pub(super) fn smaller_size(&self, segments: &[UndoSegment]) -> Option<(u64, usize)> {
        let bytes = |count: usize| segments[..count].iter().map(|it| it.bytes).sum::<u64>();
        let all = bytes(segments.len());
        let sizes = (OFFERED_BYTES_MIN.ilog2()..=all.min(self.bytes_max).checked_ilog2()?).rev();
        sizes
            .map(|power| (1 << power, Self { bytes_max: 1 << power, ..*self }.surplus(segments)))
            .find(|(_, count)| bytes(*count) >= all / FREED_SHARE)
    }

    /// How many segments exceed the allowed size, or hold what is forgotten.
    pub(super) fn surplus(&self, segments: &[UndoSegment]) -> usize {
        let counted = self.ordinary_sizes(segments);
        let forgotten = segments.iter().rposition(|it| it.span.first.entry <= self.forgotten);
        beyond(counted.into_iter(), self.bytes_max).max(forgotten.map_or(0, |at| at + 1))
    }

    /// How many segments are too old whatever the clock shows. It has run for `steady` without a
    /// step. `times` are those of the segments from before that.
    pub(super) fn surely_expired(&self, times: &[i64], steady: Duration) -> usize {
        let (keep, mut age) = (os::milliseconds(self.keep), os::milliseconds(steady));
        if age > keep {
            return usize::MAX;
        }
        let is_young = |pair: &&[i64]| {
            age = age.saturating_add(pair[1].saturating_sub(pair[0]).clamp(0, keep / PAUSE_SHARE));
            age <= keep
        };
        times.windows(2).rev().skip_while(is_young).count()
    }

    /// How many segments are too old. One that a wrong clock has dated goes with the next.
    pub(super) fn expired(&self, segments: &[UndoSegment], now: i64) -> usize {
        let is_old = |it: &UndoSegment| self.is_expired(it.span.end.time, now);
        let is_misdated = |it: &UndoSegment| it.span.end.time > now.saturating_add(SKEW_MAX_MS);
        let count = segments.iter().take_while(|it| is_old(it) || is_misdated(it)).count();
        segments[..count].iter().rposition(is_old).map_or(0, |at| at + 1)
    }
}

/// The bytes of the oldest segments that can go while more than `kept` ordinary bytes stay. The
/// past has no gaps, so a large change protects all that follows it.
pub(super) fn replaceable(ordinary_sizes: &[u64], kept: u64) -> u64 {
    let count = beyond(ordinary_sizes.iter().copied(), kept).saturating_sub(1);
    ordinary_sizes[..count].iter().take_while(|bytes| **bytes > 0).sum()
}

/// How many of the first sizes must go, so that the others have `bytes_max` at most.
pub(super) fn beyond(sizes: impl DoubleEndedIterator<Item = u64>, bytes_max: u64) -> usize {
    let mut bytes = 0;
    let fits = |size: &u64| {
        bytes += size;
        bytes <= bytes_max
    };
    sizes.rev().skip_while(fits).count()
}
