//! Decides which undo log segments to delete, given the limits on age and size. Segments are always
//! deleted oldest first, because the undo log must have no gaps.
//!
//! A segment expires by the time of its last entry. A wrong clock should not expire anything, so
//! the node waits for a correction if its clock has jumped or is implausible (`clock_trial`).

use std::time::Duration;

use super::segment::UndoSegment;
use crate::common::os;
use crate::common::util::clock_steps::SKEW_MAX_MS;
use crate::replication::raft::Index;

/// A segment covers at most `1 / SEGMENTS` of the allowed size and age, so that deleting whole
/// segments keeps the undo log close to its limits.
const SEGMENTS: u32 = 32;

/// A smaller file would occupy the same disk space.
const SEGMENT_BYTES_MIN: u64 = 4 << 10;

/// Limits the cost of finding a time, which reads all entries of one segment.
const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// A segment counts as a large change if it exceeds `1 / LARGE_SHARE` of the allowed size.
const LARGE_SHARE: u64 = 4;

/// This many large changes are kept in addition to the allowed size: enough for two mistakes and
/// their reverts.
const LARGE_KEPT: usize = 4;

/// A node that is in regular use finds a record overdue by at most this much.
const DOWNTIME_MAX: Duration = Duration::from_hours(14 * 24);

/// An entry that is overdue by more than this was probably dated by a clock that was never set, or
/// is being judged by a broken one.
const OVERDUE_MAX: Duration = Duration::from_hours(365 * 24);

/// How long a wrong clock usually takes to be corrected.
const CORRECTION_MAX: Duration = Duration::from_hours(1);

/// A smaller undo log is not blamed for a full disk, and no message suggests a smaller limit.
pub(super) const OFFERED_BYTES_MIN: u64 = 1 << 20;

/// A suggested limit frees at least `1 / FREED_SHARE` of the undo log. The next refused write
/// suggests a lower limit.
const FREED_SHARE: u64 = 3;

/// The retention limits of the undo log. The default keeps nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UndoLimits {
    /// How long records are kept (the setting `past-keep`).
    pub(crate) keep: Duration,
    pub(crate) bytes_max: u64,
    /// The free disk space below which the node refuses writes.
    pub(crate) free_bytes_min: u64,
    /// No record of this entry or an earlier one may be kept (`quorlite history --forget`).
    pub(crate) forgotten: Index,
}

impl UndoLimits {
    pub(crate) const fn is_on(&self) -> bool {
        !self.keep.is_zero() && self.bytes_max > 0
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.bytes_max / u64::from(SEGMENTS)).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }

    /// Whether entries with these two timestamps are close enough in time to expire together.
    pub(crate) fn are_close(&self, time: i64, other: i64) -> bool {
        !self.is_on() || Duration::from_millis(time.abs_diff(other)) <= self.keep / SEGMENTS
    }

    pub(super) fn is_expired(&self, time: i64, now: i64) -> bool {
        now.saturating_sub(time) > os::milliseconds(self.keep)
    }

    /// The size that each segment counts towards the limit. The newest large changes count as 0,
    /// because a large change is the most likely mistake to need reverting.
    pub(super) fn ordinary_sizes(&self, segments: &[UndoSegment]) -> Vec<u64> {
        let mut counted: Vec<u64> = segments.iter().map(|segment| segment.bytes).collect();
        let large = counted.iter_mut().rev().filter(|bytes| **bytes > self.bytes_max / LARGE_SHARE);
        large.take(LARGE_KEPT).for_each(|bytes| *bytes = 0);
        counted
    }

    /// Suggests a size limit that frees a substantial part of the undo log. Returns the limit and
    /// the number of segments that it would delete.
    pub(super) fn smaller_size(&self, segments: &[UndoSegment]) -> Option<(u64, usize)> {
        let bytes =
            |count: usize| segments[..count].iter().map(|segment| segment.bytes).sum::<u64>();
        let all = bytes(segments.len());
        let sizes = (OFFERED_BYTES_MIN.ilog2()..=all.min(self.bytes_max).checked_ilog2()?).rev();
        sizes
            .map(|power| (1 << power, Self { bytes_max: 1 << power, ..*self }.surplus(segments)))
            .find(|(_, count)| bytes(*count) >= all / FREED_SHARE)
    }

    /// The number of oldest segments to delete because of the size limit or `forgotten`.
    pub(super) fn surplus(&self, segments: &[UndoSegment]) -> usize {
        let counted = self.ordinary_sizes(segments);
        let forgotten =
            segments.iter().rposition(|segment| segment.span.first.entry <= self.forgotten);
        count_over_limit(counted.into_iter(), self.bytes_max).max(forgotten.map_or(0, |at| at + 1))
    }

    /// How long the clock must have run without a step before it may expire an entry dated `time`.
    /// `witness` is the time of the last entry before the node started, and `has_stepped` is
    /// whether the clock has jumped since.
    pub(super) fn clock_trial(
        &self,
        time: i64,
        now: i64,
        witness: i64,
        has_stepped: bool,
    ) -> Duration {
        let overdue = Duration::from_millis(now.abs_diff(time)).saturating_sub(self.keep);
        if overdue > OVERDUE_MAX {
            self.keep
        } else if (overdue > DOWNTIME_MAX || has_stepped) && !self.is_expired(time, witness) {
            self.keep.min(CORRECTION_MAX)
        } else {
            Duration::ZERO
        }
    }

    /// The number of oldest segments that are too old by the clock. A segment that is dated in the
    /// future expires together with the next one.
    pub(super) fn expired(&self, segments: &[UndoSegment], now: i64) -> usize {
        let is_old = |segment: &UndoSegment| self.is_expired(segment.span.end.time, now);
        let is_misdated =
            |segment: &UndoSegment| segment.span.end.time > now.saturating_add(SKEW_MAX_MS);
        let count =
            segments.iter().take_while(|segment| is_old(segment) || is_misdated(segment)).count();
        segments[..count].iter().rposition(is_old).map_or(0, |at| at + 1)
    }
}

/// The bytes of the oldest segments that can be deleted while more than `kept` ordinary bytes
/// remain. The undo log has no gaps, so a large change protects all later segments.
pub(super) fn replaceable(ordinary_sizes: &[u64], kept: u64) -> u64 {
    let count = count_over_limit(ordinary_sizes.iter().copied(), kept).saturating_sub(1);
    ordinary_sizes[..count].iter().take_while(|bytes| **bytes > 0).sum()
}

/// The number of leading `sizes` to drop so that the rest add up to at most `bytes_max`.
pub(super) fn count_over_limit(
    sizes: impl DoubleEndedIterator<Item = u64>,
    bytes_max: u64,
) -> usize {
    let mut bytes = 0;
    let fits = |size: &u64| {
        bytes += size;
        bytes <= bytes_max
    };
    sizes.rev().skip_while(fits).count()
}
