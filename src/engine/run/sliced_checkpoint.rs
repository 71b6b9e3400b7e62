//! Splits an SQLite checkpoint into slices, so that other work can run in between.
//!
//! SQLite copies the WAL by reading a frame and writing its page, and records its progress only at
//! the end. To end a slice, the VFS fails the next WAL read with `SQLITE_BUSY`, which SQLite treats
//! as a reader blocking the checkpoint. The next attempt starts from the beginning, and the VFS
//! skips the reads and writes of frames that are already copied. SQLite's locks protect each
//! attempt as usual.

use std::cell::RefCell;

use crate::engine::files::wal::FRAME_HEADER_BYTES;

thread_local! {
    /// Set during [`SlicedCheckpoint::attempt`], for SQLite's `xFileControl`, `xRead` and `xWrite`,
    /// which the checkpoint calls on two different files without an argument from its caller.
    static ACTIVE: RefCell<Option<SlicedCheckpoint>> = const { RefCell::new(None) };
}

/// The progress of one checkpoint. No transaction may write the WAL until it has ended.
#[derive(Default)]
pub(in crate::engine) struct SlicedCheckpoint {
    /// For each frame, whether it was copied.
    done: Vec<bool>,
    /// Pages that this attempt may still copy.
    left: usize,
    is_copying: bool,
    /// Whether the last read was skipped, so that the following write must be skipped too.
    skips_write: bool,
    hit_limit: bool,
}

/// How the VFS handles a read of the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameRead {
    Allowed,
    Skipped,
    Refused,
}

impl SlicedCheckpoint {
    /// Runs a checkpoint that copies at most `pages` pages. Also returns whether that limit stopped
    /// it. After an error, the progress is unknown and must be dropped.
    pub(in crate::engine) fn attempt<T>(
        &mut self,
        pages: usize,
        checkpoint: impl FnOnce() -> T,
    ) -> (T, bool) {
        let done = std::mem::take(&mut self.done);
        ACTIVE.set(Some(Self { done, left: pages, ..Self::default() }));
        let result = checkpoint();
        *self = ACTIVE.take().unwrap_or_default();
        (result, self.hit_limit)
    }

    pub(in crate::engine) fn is_done(&self, frame: u32) -> bool {
        self.done.get(frame as usize).is_some_and(|is_done| *is_done)
    }

    pub(in crate::engine) fn note_done(&mut self, frame: u32) {
        self.done.resize(self.done.len().max(frame as usize + 1), false);
        self.done[frame as usize] = true;
    }

    fn read(&mut self, frame: u32) -> FrameRead {
        self.skips_write = self.is_done(frame);
        if self.skips_write {
            return FrameRead::Skipped;
        }
        self.hit_limit = self.left == 0;
        if self.hit_limit {
            return FrameRead::Refused;
        }
        self.left -= 1;
        self.note_done(frame);
        FrameRead::Allowed
    }
}

/// Records that SQLite starts or stops copying frames. Its other reads of the WAL are not affected.
pub(super) fn set_copying(is_copying: bool) {
    ACTIVE.with_borrow_mut(|active| {
        active.iter_mut().for_each(|state| state.is_copying = is_copying);
    });
}

/// Decides how to handle a read of `length` bytes of the WAL.
pub(super) fn before_read(offset: u64, length: usize) -> FrameRead {
    ACTIVE.with_borrow_mut(|active| {
        let frame = u32::try_from(offset / (length + FRAME_HEADER_BYTES) as u64);
        match (active, frame) {
            (Some(slices), Ok(frame)) if slices.is_copying => slices.read(frame),
            _ => FrameRead::Allowed,
        }
    })
}

/// Whether the write of the main file belongs to a read that was skipped.
pub(super) fn skips_write() -> bool {
    ACTIVE.with_borrow_mut(|active| {
        active.as_mut().is_some_and(|slices| std::mem::take(&mut slices.skips_write))
    })
}
