//! The input buffer of an HTTP connection, which holds bytes that were read from the socket but not
//! yet parsed.
//!
//! The buffer grows only for a long request head, within the limits on heads, and shrinks when the
//! connection becomes idle. Large body reads bypass it.

use super::limits::INPUT_BYTES;

/// `bytes[start..end]` is pending input. The rest is free.
pub(super) struct InputBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl InputBuffer {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; INPUT_BYTES], start: 0, end: 0 }
    }

    /// Returns the bytes read but not yet consumed.
    pub(super) fn pending(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns non-empty space for the next read. A full buffer doubles, so the caller must limit
    /// the pending bytes.
    pub(super) fn spare(&mut self) -> &mut [u8] {
        if self.end == self.bytes.len() {
            if self.start > 0 {
                self.bytes.copy_within(self.start..self.end, 0);
                self.end -= self.start;
                self.start = 0;
            } else {
                self.bytes.resize(self.bytes.len() * 2, 0);
            }
        }
        &mut self.bytes[self.end..]
    }

    /// Records that `count` bytes were read into `spare()`.
    pub(super) fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len(), "a read gave more bytes than there was room");
    }

    /// Discards the first `count` pending bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.end, "more bytes were used than were pending");
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Shrinks an empty buffer to its initial size.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() && self.bytes.len() > INPUT_BYTES {
            *self = Self::new();
        }
    }
}
