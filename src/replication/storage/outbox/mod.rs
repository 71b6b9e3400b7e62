//! The outbox: a queue of committed change data capture (CDC) events that the CDC endpoint has not
//! confirmed yet.
//!
//! Events reach every node in the Raft log. The log alone cannot retain them, because a load (which
//! replaces the database), a snapshot from the leader and a full disk all compact it. The events
//! therefore wait here until they are delivered. They are kept in memory at first, because the log
//! supplies them again after a crash. They are written to disk only when they accumulate, and
//! before a checkpoint.
//!
//! * A *group* holds the events of one log entry, or of one part of a large entry, as JSON. Its
//!   `Position` is the same on all nodes.
//! * A *segment* is a compressed file of consecutive groups (see `files`).
//! * A *gap* is a range of positions that this node does not have, for example because it dropped
//!   the oldest segments to free space. A read reports a gap instead of skipping it.

mod files;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use self::files::{EventGroup, OutboxFiles, OutboxSegment};
use crate::common::disk::durable;
use crate::common::memory;
use crate::common::os::fs;
use crate::common::os::{self, SpaceSource, lock};
use crate::replication::raft::Index;

pub use files::{Gap, Position};

/// The groups in memory are written to a segment when they reach this size. A segment is always
/// read back whole.
const MEMORY_BYTES_MAX: usize = 2 << 20;

/// Size limit of a batch, unless one event is larger. Many web servers refuse more than 1 MiB.
pub const BATCH_BYTES: usize = 512 << 10;

/// This many bytes of segments are kept even on a full disk, so that a working endpoint misses no
/// events.
const DISK_BYTES_MIN: u64 = 2 << 20;

/// The node's state and limits at startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Opening {
    /// The last entry applied to the database.
    pub applied: Index,
    /// The last entry in the log.
    pub last: Index,
    /// Whether entries up to `applied` may have had events.
    pub had_events: bool,
    /// Size limit of all segments.
    pub bytes_max: u64,
    /// Disk space that the outbox leaves free.
    pub free_bytes_min: u64,
}

/// Consecutive groups that are delivered together.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// The JSON of each group.
    pub groups: Vec<String>,
    /// The batch contains every group up to this position.
    pub through: Position,
    /// Whether the batch is complete, so that waiting would not add more groups to it.
    pub is_full: bool,
}

/// The state of the outbox.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// The endpoint has confirmed everything up to this position.
    pub delivered: Position,
    /// Bytes in memory and on disk.
    pub bytes: u64,
    /// Whether there are no undelivered events and no gaps.
    pub is_empty: bool,
}

/// The queue of undelivered events. The writer thread adds groups, and the delivery thread removes
/// them.
#[derive(Debug)]
pub struct Outbox {
    files: OutboxFiles,
    space: SpaceSource,
    free_bytes_min: u64,
    bytes_max: AtomicU64,
    state: Mutex<Undelivered>,
    /// The position stored in the file `delivered`. It has a separate lock, so that the writer
    /// thread does not wait while that file is synced.
    recorded: Mutex<Position>,
    wakeup: (Sender<()>, Receiver<()>),
}

#[derive(Debug, Default)]
struct Undelivered {
    delivered: Position,
    /// Every group up to this position has been delivered, is stored here, or lies in a gap.
    covered: Position,
    gaps: Vec<Gap>,
    segments: VecDeque<OutboxSegment>,
    /// The groups of the segment that was read last.
    unpacked: Vec<EventGroup>,
    /// The groups after the last segment.
    recent: Vec<EventGroup>,
    recent_bytes: usize,
}

impl Outbox {
    /// Opens or creates the outbox.
    pub fn open(dir: &Path, opening: Opening, space: SpaceSource) -> io::Result<Self> {
        let Opening { applied, last, had_events, bytes_max, free_bytes_min } = opening;
        durable::create_folder(dir)?;
        durable::sweep(dir)?;
        let files = OutboxFiles(dir.to_owned());
        // Positions beyond the end of the log come from lost entries, and new entries will reuse
        // them.
        let end = Position::end_of(last);
        let recorded = files.read_delivered();
        let (covered, mut gaps) = files.read_state()?.unwrap_or_else(|| {
            let last = Position::end_of(applied);
            let before = Gap { after: Position::default(), last, is_loss: had_events };
            (last, Vec::from_iter((applied > 0).then_some(before)))
        });
        let covered = covered.max(recorded).min(end);
        gaps.iter_mut().for_each(|gap| gap.last = gap.last.min(end));
        // The original of a copy may have delivered later events. Its past therefore counts as a
        // gap, which the endpoint learns of unless another voter confirms the position.
        let is_copy = files.is_copy();
        if is_copy {
            let last = recorded.max(Position::end_of(0)).min(end);
            gaps.push(Gap { after: Position::default(), last, is_loss: true });
        }
        let mut segments = VecDeque::from(files.segments()?);
        while let Some(unlisted) = segments.pop_back_if(|segment| segment.last > covered) {
            durable::remove(&files.path_of(unlisted.last))?;
        }
        let state = Mutex::new(Undelivered { covered, gaps, segments, ..Undelivered::default() });
        let outbox = Self {
            files,
            space,
            free_bytes_min,
            bytes_max: bytes_max.into(),
            state,
            recorded: recorded.into(),
            wakeup: bounded(1),
        };
        outbox.confirm(if is_copy { Position::default() } else { recorded });
        outbox.jump_to(applied);
        outbox.save()?;
        outbox.files.record_origin()?;
        Ok(outbox)
    }

    pub(crate) fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// The position up to which all groups have been added.
    pub(crate) fn end(&self) -> Position {
        lock(&self.state).covered
    }

    /// Adds a group. Does nothing if its position is already covered, as after a retry or a
    /// restart.
    pub fn push(&self, position: Position, group: String) -> io::Result<()> {
        let mut state = lock(&self.state);
        if state.recent_bytes >= memory::scaled(MEMORY_BYTES_MAX) {
            self.write(&mut state)?;
        }
        if position > state.covered {
            state.covered = position;
            state.recent_bytes += group.len();
            state.recent.push((position, group));
            self.wake();
        }
        Ok(())
    }

    /// Records that all groups up to this entry have been added.
    pub fn pass(&self, index: Index) {
        let mut state = lock(&self.state);
        state.covered = state.covered.max(Position::end_of(index));
    }

    /// Records that the database has advanced to this entry without adding its events. The skipped
    /// range becomes a gap.
    pub fn jump_to(&self, index: Index) {
        let mut state = lock(&self.state);
        let gap = Gap { after: state.covered, last: Position::end_of(index), is_loss: true };
        if gap.last > gap.after {
            state.covered = gap.last;
            state.gaps.push(gap);
        }
    }

    /// Makes the outbox durable. Call this before the database's checkpoint record advances.
    pub fn save(&self) -> io::Result<()> {
        self.write(&mut lock(&self.state))?;
        self.save_delivered()
    }

    /// Makes the confirmed position durable, so that a restart sends fewer events again.
    pub fn save_delivered(&self) -> io::Result<()> {
        let mut recorded = lock(&self.recorded);
        let delivered = lock(&self.state).delivered;
        if *recorded != delivered {
            self.files.write_delivered(delivered)?;
            *recorded = delivered;
        }
        Ok(())
    }

    /// Returns up to `count` groups after the position `after`. The inner `Err` is the gap that
    /// follows this position, if there is one.
    pub fn read(&self, after: Position, count: usize) -> io::Result<Result<Batch, Gap>> {
        let state = &mut *lock(&self.state);
        let segment = state.segments.iter().map(|segment| segment.last).find(|last| *last > after);
        let gaps = state.gaps.iter().filter(|gap| gap.last > after);
        let gap = gaps.min_by_key(|gap| gap.after).copied();
        if let Some(gap) = gap.filter(|gap| gap.after <= after) {
            return Ok(Err(gap));
        }
        let end = gap.map_or(state.covered, |gap| gap.after).max(after);
        let Some(last) = segment else {
            return Ok(Ok(next_batch(&state.recent, (after, end), count)));
        };
        if state.unpacked.last().is_none_or(|group| group.0 != last) {
            let Some(groups) = self.files.read_segment(last)? else {
                log::error!("{} is missing or damaged", self.files.path_of(last).display());
                let gap = Gap { after, last, is_loss: true };
                state.gaps.push(gap);
                return Ok(Err(gap));
            };
            state.unpacked = groups;
        }
        Ok(Ok(Batch {
            is_full: true,
            ..next_batch(&state.unpacked, (after, end.min(last)), count)
        }))
    }

    /// Drops everything up to a position that the endpoint has confirmed.
    pub fn confirm(&self, position: Position) {
        let state = &mut *lock(&self.state);
        let delivered = state.delivered.max(position.min(state.covered));
        debug_assert!(delivered <= state.covered, "only known events count as delivered");
        state.delivered = delivered;
        state.gaps.retain(|gap| gap.last > delivered);
        let count = state.recent.partition_point(|group| group.0 <= delivered);
        state.recent_bytes -= state.recent.drain(..count).map(|group| group.1.len()).sum::<usize>();
        while let Some(segment) = state.segments.pop_front_if(|segment| segment.last <= delivered) {
            state.unpacked = Vec::new();
            // If this fails, the next startup removes the file.
            fs::remove_file(self.files.path_of(segment.last)).ok();
        }
    }

    /// Whether a segment that ends at or before this entry is still undelivered.
    pub(crate) fn has_segment_up_to(&self, index: Index) -> bool {
        lock(&self.state).segments.front().is_some_and(|segment| segment.last.index <= index)
    }

    /// Returns the confirmed position and the amount of undelivered data.
    pub fn backlog(&self) -> Backlog {
        let state = lock(&self.state);
        let bytes = state.disk_bytes() + state.recent_bytes as u64;
        Backlog { delivered: state.delivered, bytes, is_empty: bytes == 0 && state.gaps.is_empty() }
    }

    /// Waits until a group is added, [`Self::wake`] is called, or `time` has elapsed.
    pub fn wait(&self, time: Duration) {
        self.wakeup.1.recv_timeout(time).ok();
    }

    /// Ends the current or the next [`Self::wait`].
    pub fn wake(&self) {
        self.wakeup.0.try_send(()).ok();
    }

    /// Writes the groups in memory to a new segment, evicts old segments if necessary, and saves
    /// the state file.
    fn write(&self, state: &mut Undelivered) -> io::Result<()> {
        debug_assert!(state.recent.is_sorted_by(|a, b| a.0 < b.0), "groups are in stream order");
        // Evict first, because on a full disk the new segment needs the space.
        self.evict_oldest(state)?;
        if let Some((last, _)) = state.recent.last() {
            state.segments.push_back(self.files.write_segment(*last, &state.recent)?);
            (state.recent, state.recent_bytes) = (Vec::new(), 0);
            self.evict_oldest(state)?;
        }
        self.files.write_state(state.covered, &state.gaps)?;
        while let Some(segment) = state.segments.pop_front_if(|segment| segment.bytes == 0) {
            durable::remove(&self.files.path_of(segment.last))?;
        }
        Ok(())
    }

    /// Empties the oldest segments until the rest fits within the size limit and within half of the
    /// available space. An emptied file marks its gap until the state file is saved.
    fn evict_oldest(&self, state: &mut Undelivered) -> io::Result<()> {
        let mut bytes = state.disk_bytes();
        let free = os::free_bytes(&self.files.0).unwrap_or(u64::MAX);
        let space = free.saturating_add(bytes + self.space.expendable_bytes(&self.files.0));
        let share = space.saturating_sub(self.free_bytes_min) / 2;
        let bytes_max = self.bytes_max.load(Ordering::Relaxed).min(share.max(DISK_BYTES_MIN));
        for segment in &mut state.segments {
            if bytes <= bytes_max && segment.bytes > 0 {
                break;
            }
            let last = segment.last;
            fs::write(self.files.path_of(last), [])?;
            state.gaps.retain(|gap| gap.last > last);
            state.gaps.push(Gap { after: Position::default(), last, is_loss: true });
            if segment.bytes > 0 {
                log::error!(
                    "undelivered change events take more than {bytes_max} bytes: this node drops \
                     those up to entry {}; check the CDC endpoint",
                    last.index
                );
            }
            bytes -= std::mem::take(&mut segment.bytes);
        }
        Ok(())
    }
}

impl Undelivered {
    fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
}

/// Returns the first groups after `after` and up to `end` that fit into a batch.
fn next_batch(all: &[EventGroup], (after, end): (Position, Position), count: usize) -> Batch {
    let rest = &all[all.partition_point(|group| group.0 <= after)..];
    let (mut groups, mut bytes, mut through) = (Vec::new(), 0, after);
    for (position, group) in rest.iter().take_while(|group| group.0 <= end) {
        bytes += group.len();
        if groups.len() == count || (bytes > BATCH_BYTES && !groups.is_empty()) {
            return Batch { groups, through, is_full: true };
        }
        groups.push(group.clone());
        through = *position;
    }
    Batch { is_full: groups.len() == count, groups, through: end }
}
