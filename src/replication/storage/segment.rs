//! Names, creates and lists the segment files of the Raft log.
//!
//! Every segment begins with two records: its *head* and the current hard state. A new segment is
//! written under a temporary name, synced, and then renamed. A segment that is missing either
//! record is therefore damaged, whatever its length.
//!
//! The name is `<sequence>-<index>.log`, both zero-padded. Segments are ordered by sequence,
//! because indexes can decrease after a truncation. The index is only informational: it was the
//! next entry's index when the segment was created.
//!
//! The head's body:
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 | 8 | `quorlog` and a line feed |
//! |  8 | 4 | format version: 1 |
//! | 12 | 4 | salt of this segment's header checksums (the head itself uses salt 0) |

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use super::record::{self, HEADER_BYTES, Header, Kind, RecordContext};
use crate::common::disk::durable;
use crate::common::os::fs::{self, File, OpenOptions};
use crate::common::stats::{self, Stat};
use crate::replication::raft::{EntryId, HardState};

/// The current format version. Newer versions are refused.
pub(super) const VERSION: u32 = 1;

/// The magic bytes in a segment's head.
pub(super) const HEAD_TEXT: [u8; 8] = *b"quorlog\n";

/// Bytes of a head's body; see the table.
pub(super) const HEAD_BODY_BYTES: usize = 16;

/// Bytes of a head with its header and padding.
pub(super) const HEAD_BYTES: u64 =
    (HEADER_BYTES + HEAD_BODY_BYTES + record::padding(HEAD_BODY_BYTES)) as u64;

/// The smallest unit that a disk writes.
pub(super) const SECTOR_BYTES: usize = 512;

/// Zeros for filling and checking the space after the records. They are allocated at run time,
/// because an array would be stored in the executable.
pub(super) static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; 64 << 10]);

/// The file name suffix of a segment.
const ENDING: &str = ".log";

/// An open segment. It is append-only, so reading needs no lock.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) file: File,
    pub(super) salt: u32,
}

/// The parameters of a new segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewSegment<'a> {
    pub(super) sequence: u64,
    /// The entry before the segment's first.
    pub(super) previous: EntryId,
    /// The checksum of the last record of the previous segment.
    pub(super) chain: u32,
    pub(super) hard_state: &'a HardState,
}

/// A parsed segment head.
pub(super) struct SegmentHead {
    pub(super) header: Header,
    pub(super) version: u32,
    pub(super) salt: u32,
}

impl Segment {
    /// Creates a segment. Also returns its length and its last record's checksum.
    ///
    /// # Errors
    /// An error leaves no segment behind, except a failed directory sync (kind `Other`).
    pub(super) fn create(dir: &Path, opening: NewSegment<'_>) -> io::Result<(Self, u64, u32)> {
        let path = dir.join(file_name(opening.sequence, opening.previous.index + 1));
        let temporary = durable::temporary_path(&path);
        let salt = random_salt()?;
        let (bytes, chain) = opening_bytes(opening, salt);
        let renamed = write_new(&temporary, &bytes)
            .and_then(|file| fs::rename(&temporary, &path).map(|()| file));
        let file = renamed.map_err(|error| {
            fs::remove_file(&temporary).ok();
            durable::at(&temporary, &error)
        })?;
        // Use kind `Other` even for a full disk: the new segment already exists, so the caller must
        // not continue with the old one.
        durable::sync_folder(dir).map_err(io::Error::other)?;
        let segment = Self { sequence: opening.sequence, path, file, salt };
        Ok((segment, bytes.len() as u64, chain))
    }
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    stats::add_blocks(Stat::WrittenLog, 0, bytes.len() as u64);
    Ok(file)
}

fn random_salt() -> io::Result<u32> {
    let mut bytes = [0; 4];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(u32::from_le_bytes(bytes))
}

/// Encodes the head and the hard state that begin a segment. Also returns the last record's
/// checksum.
fn opening_bytes(opening: NewSegment<'_>, salt: u32) -> (Vec<u8>, u32) {
    let mut body = [0; HEAD_BODY_BYTES];
    body[..8].copy_from_slice(&HEAD_TEXT);
    body[8..12].copy_from_slice(&VERSION.to_le_bytes());
    body[12..].copy_from_slice(&salt.to_le_bytes());
    let context = RecordContext { salt: 0, synced: 0, chain: opening.chain };
    let head = Header::new(Kind::Head, opening.previous, &body, context);
    let mut bytes = Vec::new();
    record::push(&mut bytes, &head, &body);
    let (id, vote) = hard_state_parts(opening.hard_state);
    let context = RecordContext { salt, synced: 0, chain: head.checksum };
    let second = Header::new(Kind::HardState, id, vote, context);
    record::push(&mut bytes, &second, vote);
    (bytes, second.checksum)
}

/// Encodes a hard state as a record's ID and body. An empty body means no vote.
pub(super) fn hard_state_parts(hard_state: &HardState) -> (EntryId, &[u8]) {
    let vote = hard_state.vote.as_deref().unwrap_or_default();
    assert!(hard_state.vote.is_none() || !vote.is_empty(), "a node's name is never empty");
    (EntryId { term: hard_state.term, index: 0 }, vote.as_bytes())
}

/// The inverse of `hard_state_parts`; `None` if the vote is not UTF-8.
pub(super) fn hard_state_from(id: EntryId, body: &[u8]) -> Option<HardState> {
    let vote = std::str::from_utf8(body).ok()?;
    let vote = (!vote.is_empty()).then(|| vote.to_owned());
    Some(HardState { term: id.term, vote })
}

pub(super) fn file_name(sequence: u64, first: u64) -> String {
    format!("{sequence:010}-{first:020}{ENDING}")
}

/// The segments in a directory with their sequence numbers, in order.
pub(super) fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| durable::at(dir, &error))? {
        let path = entry.map_err(|error| durable::at(dir, &error))?.path();
        if let Some(sequence) = sequence_of(&path) {
            segments.push((sequence, path));
        }
    }
    segments.sort();
    Ok(segments)
}

/// The index of the entry before a segment's first, according to the segment's file name.
pub(super) fn index_before(path: &Path) -> Option<u64> {
    let (_, first) = path.file_name()?.to_str()?.strip_suffix(ENDING)?.split_once('-')?;
    first.parse::<u64>().ok()?.checked_sub(1)
}

fn sequence_of(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_suffix(ENDING)?;
    let (sequence, first) = name.split_once('-')?;
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    (is_number(sequence) && is_number(first)).then(|| sequence.parse().ok())?
}
