//! Keeps the entries of the log files that a command has decoded last.
//!
//! A restore looks at the newest files about seven times while it chooses a timeline and an entry.
//! Each time, the file is still read and its checksum verified. Only the decompression is saved.
//!
//! The key is the file's whole content, so nothing has to invalidate an entry: a file that has
//! changed is simply not found.

use std::collections::VecDeque;
use std::sync::Mutex;

use crate::common::os;
use crate::replication::storage::Entry;

const FILES_MAX: usize = 8;
const BYTES_MAX: usize = 16 << 20;

/// The files, the newest first.
#[derive(Default)]
pub(super) struct RecentEntries(Mutex<VecDeque<DecodedFile>>);

struct DecodedFile {
    content: Vec<u8>,
    entries: Vec<Entry>,
    /// The memory that both occupy.
    bytes: usize,
}

impl RecentEntries {
    /// Returns the entries for `content`. Calls `decode` unless they are known.
    pub(super) fn get(
        &self,
        content: &[u8],
        decode: impl FnOnce() -> Option<Vec<Entry>>,
    ) -> Option<Vec<Entry>> {
        if let Some(known) = os::lock(&self.0).iter().find(|file| file.content == content) {
            return Some(known.entries.clone());
        }
        let entries = decode()?;
        let sizes = entries.iter().map(|entry| size_of::<Entry>() + entry.body.len());
        let bytes = content.len() + sizes.sum::<usize>();
        if bytes <= BYTES_MAX {
            let (mut files, mut total) = (os::lock(&self.0), bytes);
            files.truncate(FILES_MAX - 1);
            files.retain(|file| {
                total += file.bytes;
                total <= BYTES_MAX
            });
            let content = content.to_vec();
            files.push_front(DecodedFile { content, entries: entries.clone(), bytes });
        }
        Some(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::raft::{EntryId, EntryKind};

    /// Asks for a file whose only entry has `bytes` bytes, and returns whether it was decoded.
    fn is_decoded(recent: &RecentEntries, content: &[u8], bytes: usize) -> bool {
        let (id, body) = (EntryId { term: 1, index: 1 }, vec![content[0]; bytes].into());
        let (expected, mut is_decoded) =
            (vec![Entry { id, kind: EntryKind::Command, body }], false);
        let entries = recent.get(content, || {
            is_decoded = true;
            Some(expected.clone())
        });
        assert!(entries == Some(expected), "the entries are those of this content");
        is_decoded
    }

    #[test]
    fn only_the_same_content_is_not_decoded_again() {
        let recent = RecentEntries::default();
        assert_eq!(recent.get(b"ab", || None), None);
        let decoded = [b"ab", b"ab", b"bb", b"ac", b"ab"].map(|file| is_decoded(&recent, file, 9));
        assert_eq!(decoded, [true, false, true, true, false]);
    }

    #[test]
    fn the_oldest_files_give_way_at_either_limit() {
        let recent = RecentEntries::default();
        assert!((0..=8).all(|byte| is_decoded(&recent, &[byte], 1)), "all are new");
        assert_eq!([1, 0].map(|byte| is_decoded(&recent, &[byte], 1)), [false, true]);
        let halves = [b"a", b"a", b"b", b"a"].map(|file| is_decoded(&recent, file, BYTES_MAX / 2));
        assert_eq!(halves, [true, false, true, true]);
        assert_eq!([b"c"; 2].map(|file| is_decoded(&recent, file, BYTES_MAX)), [true, true]);
    }
}
