//! Copies an undo log segment to a member whose undo log begins later, for example because it has
//! installed a snapshot.
//!
//! The sender (`lend`) cuts its segment off at the receiver's oldest state. All members have
//! identical pages, so the receiver (`adopt`) can verify the result and prepend it to its own undo
//! log as an ordinary segment.

use std::io::{self, Read};
use std::sync::Arc;

use super::error::{UndoError, UndoPoint};
use super::records::UndoView;
use super::segment::{self, SegmentCut, UndoSegment};
use super::segment_list::UndoLog;
use crate::common::disk::durable::TemporaryPath;
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::replication::raft::Index;

impl UndoLog {
    /// Returns up to `bytes_max` bytes at `offset` of the segment that contains entry `up_to`, as
    /// if the segment ended at that entry. The result is empty at the end of the segment.
    pub(crate) fn lend(
        self: &Arc<Self>,
        up_to: Index,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Vec<u8>, UndoError> {
        let view = self.view();
        let segment = view.segment_of(up_to)?;
        if offset == 0 {
            // If this finds damage, the undo log is shortened, and the next attempt sends what
            // remains.
            check(&view, segment.listed.span.start.id.index, up_to)?;
        }
        let slice = segment.file().and_then(|file| {
            let SegmentCut { kept, tail, .. } = segment.listed.cut(file, up_to)?;
            let Some(sent) = offset.checked_sub(kept) else {
                return segment::read(file, offset..offset + (kept - offset).min(bytes_max as u64));
            };
            let sent = usize::try_from(sent).unwrap_or(usize::MAX);
            Ok(tail.into_iter().skip(sent).take(bytes_max).collect())
        });
        slice.map_err(UndoError::unavailable)
    }

    /// Whether the record of `entry` has left the writer's buffer.
    pub(crate) fn has_written(&self, entry: Index) -> bool {
        self.lock().end.is_none_or(|end| entry <= end.id.index)
    }

    /// Prepends a segment from another member, if it ends at this log's oldest state and the limits
    /// allow it. Returns the oldest state afterwards.
    pub(crate) fn adopt(self: &Arc<Self>, from: &mut dyn Read) -> Result<UndoPoint, UndoError> {
        let oldest = self.oldest().ok_or(UndoError::Off)?;
        let usable_bytes = self.free_bytes().saturating_sub(self.limits().free_bytes_min);
        let path = segment::new_path(&self.dir, 0);
        let unlisted = TemporaryPath::new(path.to_path_buf());
        let copied = self
            .create(&path)
            .and_then(|mut file| io::copy(&mut from.take(usable_bytes), &mut file));
        let copied = copied.map_err(UndoError::unavailable)?;
        stats::add(Stat::WrittenUndoLog, copied);
        if copied == usable_bytes || copied == 0 {
            return Err(UndoError::TooOld { oldest });
        }
        let bad = || UndoError::Damaged("what a member has sent does not continue it".to_owned());
        let segment = UndoSegment::find(&path).map_err(|_| bad())?;
        let (start, end) = (segment.span.start, segment.span.end);
        let view = UndoView::from_segments(self, vec![segment.clone()]);
        check(&view, start.id.index, end.id.index).map_err(|_| bad())?;
        let mut list = self.lock();
        match list.start() {
            Some(oldest_held) if oldest_held == end && segment.holds(end.id.index) => {}
            // Another request has fetched the segment meanwhile.
            Some(oldest_held) if oldest_held.id.index < end.id.index => {
                return Ok(oldest_held.point());
            }
            Some(oldest_held) if oldest_held.point() == oldest => return Err(bad()),
            _ => return Err(list.too_old()),
        }
        list.segments.insert(0, segment);
        if list.limits.surplus(&list.segments) > 0
            || list.limits.is_expired(end.time, os::unix_milliseconds())
        {
            list.segments.remove(0);
            return Err(list.too_old());
        }
        unlisted.keep();
        Ok(start.point())
    }
}

/// Verifies the records of the entries `after + 1..=up_to`.
fn check(view: &Arc<UndoView>, after: Index, up_to: Index) -> Result<(), UndoError> {
    view.records(after, up_to).try_for_each(|record| view.visit_pages(&record?, &mut |_, _| ()))
}
