//! The file format of the archive (the Raft log at a backup target). Indexes and log files are
//! wrapped in an *envelope*, which detects a damaged, truncated or misplaced file:
//!
//! ```text
//! quorlite-archive 1 NAME    one line with the version and the file's own name
//! content
//! crc32c 0badc0de            one line with the checksum of everything before it
//! ```
//!
//! The content of a log file is one zstd frame of consecutive entries. Each entry has its index and
//! term (8 bytes each), its kind (1), its length (8) and its body. Numbers are little-endian.
//!
//! An encrypted log file has version 2. Its content is an unencrypted line of JSON with its
//! [`LogFileSummary`], followed by the frame in the age format.

use std::io::Read;

use serde::{Deserialize, Serialize};

use crate::common::util::clock_record::{ClockRecord, DatedEntry};
use crate::common::util::compact_bytes::CompactBytes;
use crate::engine::entries::body_of;
use crate::replication::command::{Command, HEAD_LENGTH, clock_step};
use crate::replication::raft::{EntryId, EntryKind};
use crate::replication::storage::Entry;

const MAGIC: &str = "quorlite-archive";
const VERSION: u32 = 1;
const VERSION_ENCRYPTED: u32 = 2;

/// Limit on the size of a file, compressed or not. The largest request is less than half of it.
pub(crate) const BYTES_MAX: u64 = 1 << 30;

/// Limit on the first line of an envelope, which is far more than a file name can have.
const HEAD_BYTES_MAX: u64 = 4096;

/// The fastest level, because the leader compresses concurrently with its writes.
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// The position in this list is the kind's number in a file.
const KINDS: [EntryKind; 3] = [EntryKind::Noop, EntryKind::Command, EntryKind::Membership];

/// What is wrong with a file. Each message is meant to follow the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FileDefect {
    #[error("is missing")]
    Missing,
    #[error("is damaged or cut short")]
    Checksum,
    #[error("is damaged")]
    Content,
    #[error("holds another file of this or another database")]
    Misplaced,
    #[error("was written by a newer version of Quorlite; use that version")]
    Newer,
}

/// What a leader must know about a log file even without the decryption key. It reveals nothing
/// about the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LogFileSummary {
    /// The Raft index of the file's first entry; `last` is that of its last entry.
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The [`fingerprint`] of the last entry.
    pub(crate) fingerprint: u32,
    /// The entries whose body is detached, that is, stored as a separate file.
    pub(crate) bodies: Vec<u64>,
    /// The time of the last entry that has a time. Older releases leave it out.
    #[serde(rename = "unix_ms", default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<i64>,
    /// The term of the last entry. Older releases leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) term: Option<u64>,
}

impl LogFileSummary {
    /// Adds the next entry.
    pub(crate) fn push(&mut self, entry: &Entry) {
        if self.first == 0 {
            self.first = entry.id.index;
        }
        (self.last, self.fingerprint) = (entry.id.index, fingerprint(entry));
        self.bodies.extend(body_of(entry).map(|_| entry.id.index));
        self.term = Some(entry.id.term);
        self.time = time_of(entry).or(self.time);
    }
}

/// Distinguishes an entry from another with the same index, by its term, time and random seed.
pub(crate) fn fingerprint(entry: &Entry) -> u32 {
    let head = entry.body.get(..HEAD_LENGTH).unwrap_or(&entry.body);
    crc32c::crc32c_append(crc32c::crc32c(&entry.id.term.to_le_bytes()), head)
}

/// What an envelope holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EnvelopeContent<'b> {
    Unencrypted(&'b [u8]),
    Encrypted(LogFileSummary, &'b [u8]),
}

/// Puts content into an envelope.
pub(crate) fn seal(name: &str, content: &EnvelopeContent<'_>) -> Vec<u8> {
    let (head, content) = match content {
        EnvelopeContent::Unencrypted(content) => (unencrypted_head(name), content),
        EnvelopeContent::Encrypted(summary, content) => {
            let summary = serde_json::json!(summary);
            (format!("{MAGIC} {VERSION_ENCRYPTED} {name}\n{summary}\n"), content)
        }
    };
    let mut bytes = [head.as_bytes(), content].concat();
    bytes.extend(trailer(crc32c::crc32c(&bytes)).into_bytes());
    bytes
}

/// Like [`seal`], for the unencrypted content that `write` appends, which may be large.
pub(in crate::recovery::restore) fn seal_compact(
    name: &str,
    write: impl FnOnce(&mut CompactBytes),
) -> CompactBytes {
    let mut bytes = CompactBytes::from(unencrypted_head(name).as_bytes());
    write(&mut bytes);
    bytes.push(trailer(bytes.crc32c(0, bytes.length())).as_bytes());
    bytes
}

/// Like [`unseal`], for the result of [`seal_compact`].
pub(in crate::recovery::restore) fn unseal_compact(
    name: &str,
    bytes: &CompactBytes,
) -> Result<impl Read + use<>, FileDefect> {
    let end = bytes.length().saturating_sub(trailer(0).len() as u64);
    if bytes.part(end, u64::MAX) != trailer(bytes.crc32c(0, end)).as_bytes() {
        return Err(FileDefect::Checksum);
    }
    let (start, is_encrypted) = read_head(name, &bytes.part(0, end.min(HEAD_BYTES_MAX)))?;
    if is_encrypted {
        return Err(FileDefect::Content);
    }
    Ok(bytes.reader(start as u64).take(end - start as u64))
}

fn unencrypted_head(name: &str) -> String {
    format!("{MAGIC} {VERSION} {name}\n")
}

/// Checks the first line of an envelope. Returns where the content starts, and whether it is
/// encrypted.
fn read_head(name: &str, sealed: &[u8]) -> Result<(usize, bool), FileDefect> {
    let line_end = memchr::memchr(b'\n', sealed).ok_or(FileDefect::Checksum)?;
    let line = String::from_utf8_lossy(&sealed[..line_end]);
    let words: Vec<&str> = line.split(' ').collect();
    let [MAGIC, version, ref stored_name @ ..] = words[..] else {
        return Err(FileDefect::Misplaced);
    };
    match version.parse() {
        Ok(VERSION | VERSION_ENCRYPTED) if stored_name != [name] => Err(FileDefect::Misplaced),
        Ok(version @ (VERSION | VERSION_ENCRYPTED)) => {
            Ok((line_end + 1, version == VERSION_ENCRYPTED))
        }
        _ => Err(FileDefect::Newer),
    }
}

/// Checks an envelope and returns its content.
pub(crate) fn unseal<'b>(name: &str, bytes: &'b [u8]) -> Result<EnvelopeContent<'b>, FileDefect> {
    let (sealed, end) = bytes.split_at(bytes.len().saturating_sub(trailer(0).len()));
    if end != trailer(crc32c::crc32c(sealed)).as_bytes() {
        return Err(FileDefect::Checksum);
    }
    let (start, is_encrypted) = read_head(name, sealed)?;
    let content = &sealed[start..];
    if !is_encrypted {
        return Ok(EnvelopeContent::Unencrypted(content));
    }
    let end = memchr::memchr(b'\n', content).ok_or(FileDefect::Content)?;
    let summary = serde_json::from_slice(&content[..end]).map_err(|_| FileDefect::Content)?;
    Ok(EnvelopeContent::Encrypted(summary, &content[end + 1..]))
}

fn trailer(crc32c: u32) -> String {
    format!("\ncrc32c {crc32c:08x}\n")
}

/// Appends an entry to the unpacked content of a log file.
pub(crate) fn push(content: &mut Vec<u8>, entry: &Entry) {
    let kind = KINDS.iter().zip(0..).find(|(kind, _)| **kind == entry.kind);
    content.extend(entry.id.index.to_le_bytes());
    content.extend(entry.id.term.to_le_bytes());
    content.push(kind.expect("every kind is listed").1);
    content.extend((entry.body.len() as u64).to_le_bytes());
    content.extend_from_slice(&entry.body);
}

/// Decodes the packed content of a log file: at least one entry, and all consecutive.
pub(crate) fn entries(packed: impl Read) -> Option<Vec<Entry>> {
    let content =
        crate::common::util::streams::read_prefix(zstd::Decoder::new(packed).ok()?, BYTES_MAX)
            .ok()?;
    let (mut rest, mut entries) = (content.as_slice(), Vec::<Entry>::new());
    while !rest.is_empty() || entries.is_empty() {
        let id = EntryId { index: number(&mut rest)?, term: number(&mut rest)? };
        let kind = *KINDS.get(usize::from(*rest.split_off_first()?))?;
        let length = usize::try_from(number(&mut rest)?).ok()?;
        let before = id.index.checked_sub(1)?;
        if entries.last().is_some_and(|last| last.id.index != before) {
            return None;
        }
        entries.push(Entry { id, kind, body: rest.split_off(..length)?.into() });
    }
    Some(entries)
}

fn number(rest: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?))
}

/// The leader's time of an entry, in milliseconds since 1970.
pub(crate) fn time_of(entry: &Entry) -> Option<i64> {
    Some(Command::outline(entry.command()?).ok()?.stamp.unix_milliseconds)
}

/// Records any step of the clock between the `last` dated entry and `entry`, and then advances
/// `last`.
pub(crate) fn record_time(record: &mut ClockRecord, last: &mut DatedEntry, entry: &Entry) {
    if entry.id.index > last.entry
        && let Some(time) = time_of(entry)
    {
        let before = std::mem::replace(last, DatedEntry { entry: entry.id.index, time });
        record.record(before.time, *last, clock_step::in_entry(&entry.body));
    }
}

pub(crate) fn is_load(entry: &Entry) -> bool {
    entry
        .command()
        .is_some_and(|body| Command::outline(body).is_ok_and(|outline| outline.kind == "load"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_of_an_envelope_is_detected() {
        let sealed = seal("a", &EnvelopeContent::Unencrypted(b"content"));
        assert!(sealed.starts_with(b"quorlite-archive 1 a\ncontent\ncrc32c "));
        assert_eq!(unseal("a", &sealed), Ok(EnvelopeContent::Unencrypted(b"content")));
        assert!(unseal("b", &sealed).is_err());
        for bit in 0..8 * sealed.len() {
            let mut changed = sealed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal("a", &changed), Err(FileDefect::Checksum));
            assert_eq!(unseal("a", &sealed[..bit / 8]), Err(FileDefect::Checksum));
        }
        let newer = "quorlite-archive 3 a\n";
        let newer = newer.to_owned() + &trailer(crc32c::crc32c(newer.as_bytes()));
        assert_eq!(unseal("a", newer.as_bytes()), Err(FileDefect::Newer));
    }

    #[test]
    fn changed_entries_never_read_as_the_written_ones() {
        let entry =
            |(kind, index)| Entry { id: EntryId { term: 2, index }, kind, body: [7].into() };
        let written: Vec<Entry> = KINDS.into_iter().zip(1..).map(entry).collect();
        let mut content = Vec::new();
        written.iter().for_each(|entry| push(&mut content, entry));
        let read = |content: &[u8]| entries(&*zstd::bulk::compress(content, ZSTD_LEVEL).unwrap());
        assert_eq!(read(&content).as_ref(), Some(&written));
        for bit in 0..8 * content.len() {
            let mut changed = content.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(read(&changed).as_ref(), Some(&written));
            assert_ne!(read(&content[..bit / 8]).as_ref(), Some(&written));
        }
    }
}
