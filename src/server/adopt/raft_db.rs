//! Reads rqlite's Raft log (`raft.db`) to find out whether writes or membership changes follow a
//! snapshot. `quorlited adopt` needs this to know whether rqlite's database file is complete.
//!
//! The log is a bbolt file. Its bucket `logs` maps big-endian indexes to `MessagePack` maps, whose
//! `Data` is a protocol buffer. The file may be damaged or hostile, so no number in it is trusted,
//! and every failure yields `None`. These little-endian fields are used, each given as
//! `offset size`:
//!
//! | part           | fields                                                             |
//! |----------------|--------------------------------------------------------------------|
//! | page           | kind `8 2`, count `10 2`; from 16 on, elements of 16 bytes         |
//! | pages 0 and 1  | page size `24 4`, root `32 8`, transaction `64 8`, checksum `72 8` |
//! | branch element | child page `8 8`                                                   |
//! | leaf element   | distance to the key `4 4`, key size `8 4`, value size `12 4`       |
//! | bucket         | root `0 8`; if that is 0, the only page follows at 16              |

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;

use crate::common::os::fs::File;

/// The largest key or value that is read. A longer entry, such as an uploaded database, counts as a
/// write.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Wire types of Protocol Buffers.
const VARINT: usize = 0;
const LENGTH_DELIMITED: usize = 2;

/// What a log entry changes. The variants are ordered by increasing significance for a database
/// copy that does not include the entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EntryEffect {
    Nothing,
    Members,
    Write,
}

/// The most significant effect of the entries after index `snapshot`. Returns `None` if an entry is
/// missing or unreadable, unless a write was found first.
pub(super) fn effect_after(file: &File, snapshot: u64) -> Option<EntryEffect> {
    let log = BoltFile::open(file)?;
    let mut bucket = None;
    log.walk(log.root.checked_mul(log.page_bytes)?, |key, at, _| {
        bucket = (key == b"logs").then_some(at);
        Some(bucket.is_none())
    })?;
    let root = match log.number(bucket?, 8)? {
        0 => bucket? + 16,
        page => page.checked_mul(log.page_bytes)?,
    };
    let (mut effect, mut later) = (EntryEffect::Nothing, None);
    log.walk(root, |key, at, bytes| {
        let index = u64::from_be_bytes(key.try_into().ok()?);
        if later.is_some_and(|later| index.checked_add(1) != Some(later)) {
            return None;
        }
        if index > snapshot {
            effect = effect.max(match bytes {
                ..=READ_BYTES_MAX => effect_of(&log.read(at, bytes)?)?,
                _ => EntryEffect::Write,
            });
        }
        later = Some(index);
        Some(effect != EntryEffect::Write && index.saturating_sub(1) > snapshot)
    })?;
    let is_whole = later.is_none_or(|first| first.saturating_sub(1) <= snapshot);
    (is_whole || effect == EntryEffect::Write).then_some(effect)
}

struct BoltFile<'a> {
    file: &'a File,
    page_bytes: u64,
    /// The number of the root page.
    root: u64,
}

impl<'a> BoltFile<'a> {
    /// Reads the newer of the two meta pages. Both must be intact, because the older one alone
    /// would hide the last write.
    fn open(file: &'a File) -> Option<Self> {
        let log = Self { file, page_bytes: 0, root: 0 };
        let page_bytes = log.number(24, 4).filter(|bytes| *bytes > 0)?;
        // A meta page's checksum is the 64-bit FNV-1a hash of its bytes 16 to 71.
        let meta_page = |at: u64| {
            let fnv = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let sum = log.read(at + 16, 56)?.iter().fold(0xcbf2_9ce4_8422_2325, fnv);
            (sum == log.number(at + 72, 8)?)
                .then_some((log.number(at + 64, 8)?, log.number(at + 32, 8)?))
        };
        let (_, root) = meta_page(0)?.max(meta_page(page_bytes)?);
        Some(Self { file, page_bytes, root })
    }

    /// Calls `visit` with each key and the offset and size of its value, in descending order, until
    /// `visit` returns `Some(false)`. Returns `None` if the tree is damaged or `visit` returns
    /// `None`.
    fn walk(
        &self,
        root: u64,
        mut visit: impl FnMut(&[u8], u64, u64) -> Option<bool>,
    ) -> Option<()> {
        let (mut pages, mut seen) = (vec![root], BTreeSet::from([root]));
        while let Some(page) = pages.pop() {
            // A page that can be read lies within the file, so none of the sums below can overflow.
            let (kind, count) = (self.number(page.checked_add(8)?, 2)?, self.number(page + 10, 2)?);
            let elements = (1..=count).map(|position| page + 16 * position);
            // Kind 1 is a branch page, and kind 2 a leaf page.
            if (count == 0 && seen.len() > 1) || !matches!((kind, count), (1, 1..) | (2, _)) {
                return None;
            }
            if kind == 1 {
                for element in elements {
                    let child = self.number(element + 8, 8)?.checked_mul(self.page_bytes)?;
                    if !seen.insert(child) {
                        return None;
                    }
                    pages.push(child);
                }
                continue;
            }
            for element in elements.rev() {
                let (at, bytes) = (self.number(element + 4, 4)?, self.number(element + 8, 4)?);
                let key = self.read(element + at, bytes)?;
                if !visit(&key, element + at + bytes, self.number(element + 12, 4)?)? {
                    return Some(());
                }
            }
        }
        Some(())
    }

    fn number(&self, at: u64, bytes: u64) -> Option<u64> {
        Some(self.read(at, bytes)?.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn read(&self, at: u64, bytes: u64) -> Option<Vec<u8>> {
        if bytes > READ_BYTES_MAX {
            return None;
        }
        let mut read = vec![0; usize::try_from(bytes).ok()?];
        self.file.read_exact_at(&mut read, at).ok().map(|()| read)
    }
}

/// Decodes one log entry and classifies it.
fn effect_of(mut entry: &[u8]) -> Option<EntryEffect> {
    let (mut kind, mut command) = (None, None);
    // A small `MessagePack` map begins with the byte 0x80 plus its number of pairs.
    for _ in 0x80..*entry.split_off_first()? {
        match (scalar(&mut entry)?, scalar(&mut entry)?) {
            (b"Type", value) => kind = Some(value),
            (b"Data", value) => command = Some(value),
            _ => {}
        }
    }
    Some(match (kind?, command?) {
        // Raft's no-op and barrier, and rqlite's query and no-op.
        ([1 | 4], _) | ([0], [8, 1 | 3, ..]) => EntryEffect::Nothing,
        ([2 | 3 | 5], _) => EntryEffect::Members,
        // A request to `/db/request`, which may be a strong read.
        ([0], [8, 6, request @ ..]) if only_selects(request, &[2, 1, 2, 1]) == Some(true) => {
            EntryEffect::Nothing
        }
        _ => EntryEffect::Write,
    })
}

/// Consumes one `MessagePack` value that is neither an array nor a map, and returns its bytes.
fn scalar<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let tag = rest.split_off(..1)?;
    let mut length = |bytes: usize| {
        Some(rest.split_off(..bytes)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    let bytes = match tag[0] {
        ..=0x7f => return Some(tag),
        tag @ 0xa0..=0xc0 => usize::from(tag & 0x1f),
        tag @ 0xc4..=0xc6 => length(1 << (tag - 0xc4))?,
        0xc7 => length(1)? + 1,
        tag @ 0xcc..=0xd3 => 1 << (tag & 3),
        tag @ 0xd4..=0xd8 => (1 << (tag - 0xd4)) + 1,
        tag @ 0xd9..=0xdb => length(1 << (tag - 0xd9))?,
        _ => return None,
    };
    rest.split_off(..bytes)
}

/// Whether every string at this path of protobuf field numbers is a single `SELECT`. A compressed
/// request does not qualify.
fn only_selects(mut message: &[u8], path: &[usize]) -> Option<bool> {
    let Some((wanted, inner)) = path.split_first() else {
        let sql = str::from_utf8(message).ok()?.trim().trim_end_matches(';');
        return Some(sql.get(..6)?.eq_ignore_ascii_case("SELECT") && !sql.contains(';'));
    };
    while !message.is_empty() {
        let (tag, number) = (varint(&mut message)?, varint(&mut message)?);
        let (field, wire_type) = (tag >> 3, tag & 7);
        let value = match wire_type {
            VARINT => continue,
            LENGTH_DELIMITED => message.split_off(..number)?,
            _ => return None,
        };
        if field == *wanted && !only_selects(value, inner)? {
            return Some(false);
        }
    }
    Some(true)
}

fn varint(rest: &mut &[u8]) -> Option<usize> {
    let bytes = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80)?)?;
    Some(bytes.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)))
}
