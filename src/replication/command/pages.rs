//! Encodes and decodes page entries: log entries that hold changed database pages, together with
//! the requests that changed them.
//!
//! Nodes apply only the pages. The requests are recorded for `history` and `revert`. Changes that
//! are too large for an entry go into a detached body, a file that the entry refers to by SHA-256.
//!
//! Page entries use the common header (see the parent module) with additional flags:
//!
//! * 8: foreign keys are enforced after this entry.
//! * 16: at least one request returns rows.
//! * 32: at least one page has changed.
//! * 64: the requests have records of their statements' outcomes (see `record`).
//!
//! All integers in the payload are little-endian:
//!
//! | kind | payload |
//! |---|---|
//! | 6, pages | checksum before and after (8 bytes each), length of the changes (4), changes |
//! | 7, pages in a body | the same checksums, SHA-256 of the body that holds the changes (32 bytes) |
//! | 8, begin | index of the last change before it, checksum of all pages (8 bytes each) |
//!
//! The requests follow the changes. Each has its length (4 bytes), its JSON, the number of
//! statements run (4), and for each statement the rows changed, or -1 if it failed (8).
//!
//! With change data capture, the changes end with the events, one line of JSON each. The header's
//! field at offset 24 then holds their length plus one. Applying the pages does not read the
//! events.

use super::codec::{BadEntry, HEAD_LENGTH, KIND_BEGIN, KIND_PAGES, KIND_PAGES_IN_BODY, head};
use super::sender::split_sender;
use super::{Stamp, Work};
use crate::common::util::hex;

/// Foreign keys are enforced after this entry.
pub(super) const FLAG_FOREIGN_KEYS: u8 = 8;
/// At least one request returns rows.
pub(super) const FLAG_RETURNS_ROWS: u8 = 16;
/// At least one page has changed.
const FLAG_CHANGES: u8 = 32;
/// The writer has recorded the outcome of each statement.
pub(super) const FLAG_RECORDS: u8 = 64;

/// Requests are truncated to this length, which is safe because applying an entry needs only its
/// pages. A revert treats the missing part as unknown.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Separates the JSON of a truncated request from the summary of its statements. Valid JSON never
/// contains this byte.
pub(crate) const SUMMARY_SEPARATOR: u8 = 1;

/// Where the changed pages of an entry are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// In this byte range of the entry.
    Here(std::ops::Range<usize>),
    /// In the detached body with this SHA-256.
    InBody(String),
}

/// The page changes of a transaction on the leader, which every node applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pages {
    /// The checksum that the database must have beforehand.
    pub from: u64,
    /// The checksum that the database has afterwards.
    pub to: u64,
    /// Whether foreign keys are enforced after this entry.
    pub foreign_keys: bool,
    /// Whether at least one page has changed.
    pub has_changes: bool,
    /// Length of the CDC events at the end of the changes; `None` if the leader captured none.
    pub event_bytes: Option<u64>,
    /// The location of the changed pages.
    pub changes: Changes,
}

impl Pages {
    /// Given the encoded entry `body`, returns three slices whose concatenation is the same entry
    /// with its inline changes removed.
    pub(crate) fn without_changes<'b>(&self, body: &'b [u8]) -> [&'b [u8]; 3] {
        const EMPTY: &[u8] = &0_u32.to_le_bytes();
        match &self.changes {
            Changes::Here(range) if !body.is_empty() => {
                [&body[..range.start - EMPTY.len()], EMPTY, &body[range.end..]]
            }
            Changes::Here(_) | Changes::InBody(_) => [body, &[], &[]],
        }
    }
}

/// A request as recorded in a page entry, with its results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedRequest {
    /// The request's JSON, possibly truncated, and its sender: see [`split_user`].
    pub payload: Vec<u8>,
    /// The number of rows that each statement changed; `None` for a statement that failed.
    pub outcomes: Vec<Option<u64>>,
}

impl RecordedRequest {
    /// Maximum number of bytes of a request's JSON that an entry records.
    pub(crate) const JSON_BYTES_MAX: usize = REQUEST_BYTES_MAX;

    /// The recorded part of a request holds no more statements than this.
    pub(crate) const OUTCOMES_MAX: usize = REQUEST_BYTES_MAX / 4;

    /// Returns the part of `payload` that an entry records. JSON that is too long is truncated and
    /// followed by the result of `summary`. The sender is always kept.
    pub(crate) fn recorded(payload: &[u8], summary: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
        let (json, user) = payload.split_at(split_user(payload).0.len());
        let summary = if json.len() > REQUEST_BYTES_MAX { summary() } else { Vec::new() };
        [&json[..json.len().min(REQUEST_BYTES_MAX)], &summary, user].concat()
    }

    /// Estimates the bytes that a request occupies in an entry.
    pub(crate) fn bytes(payload_bytes: usize, statements: usize) -> usize {
        payload_bytes.min(REQUEST_BYTES_MAX) + size_of::<u64>() * statements.min(Self::OUTCOMES_MAX)
    }
}

/// The input for encoding a page entry.
pub struct PagesEntry<'a> {
    /// The time, random seed and size limit with which the requests ran.
    pub stamp: Stamp,
    /// The checksums of the database before and after the entry.
    pub checksums: (u64, u64),
    /// Whether foreign keys are enforced after this entry.
    pub foreign_keys: bool,
    /// Whether one of the requests returns rows.
    pub returns_rows: bool,
    /// Whether at least one page has changed.
    pub has_changes: bool,
    /// Length of the CDC events at the end of the changes; `None` if the leader captured none.
    pub event_bytes: Option<u64>,
    /// `Ok` with the changes, or `Err` with the SHA-256 of the body that holds them.
    pub changes: Result<&'a [u8], &'a str>,
    /// The requests that produced the changes.
    pub requests: &'a [RecordedRequest],
}

impl PagesEntry<'_> {
    /// Encodes the entry.
    ///
    /// # Panics
    /// If the changes have 4 GiB or more, or the body's name is not a SHA-256.
    pub fn encode(&self) -> Vec<u8> {
        let kind = if self.changes.is_ok() { KIND_PAGES } else { KIND_PAGES_IN_BODY };
        let foreign_keys = if self.foreign_keys { FLAG_FOREIGN_KEYS } else { 0 };
        let returns_rows = if self.returns_rows { FLAG_RETURNS_ROWS } else { 0 };
        let has_changes = if self.has_changes { FLAG_CHANGES } else { 0 };
        let events = self.event_bytes.map_or(0, |bytes| bytes + 1);
        let mut bytes = head(kind, foreign_keys | returns_rows | has_changes, self.stamp, events);
        bytes.extend(self.checksums.0.to_le_bytes());
        bytes.extend(self.checksums.1.to_le_bytes());
        match self.changes {
            Ok(changes) => {
                put_length(&mut bytes, changes.len());
                bytes.extend_from_slice(changes);
            }
            Err(sha256) => bytes.extend(hex::sha256(sha256).expect("it is a SHA-256")),
        }
        for request in self.requests {
            let (json, rest) = split_json(&request.payload);
            let json = &json[..json.len().min(REQUEST_BYTES_MAX)];
            put_length(&mut bytes, json.len() + rest.len());
            bytes.extend_from_slice(json);
            bytes.extend_from_slice(rest);
            put_length(&mut bytes, request.outcomes.len());
            for rows in &request.outcomes {
                let rows = rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX));
                bytes.extend(rows.to_le_bytes());
            }
        }
        bytes
    }
}

/// Appends a zero byte and the user's name to a request's JSON. Valid JSON never contains that
/// byte, and every release ignores what follows the array.
pub fn with_user(json: &[u8], user: &[u8]) -> Vec<u8> {
    [json, &[0], user].concat()
}

/// Splits a recorded request into its JSON and its sender's name.
pub fn split_user(payload: &[u8]) -> (&[u8], Option<&[u8]>) {
    let (request, _, name) = split_sender(payload);
    (request, name)
}

/// Splits a recorded request into its JSON and the remainder, which holds its summary and sender.
pub(crate) fn split_json(payload: &[u8]) -> (&[u8], &[u8]) {
    payload.split_at(memchr::memchr2(0, SUMMARY_SEPARATOR, payload).unwrap_or(payload.len()))
}

fn put_length(bytes: &mut Vec<u8>, length: usize) {
    bytes.extend(u32::try_from(length).expect("an entry is far shorter").to_le_bytes());
}

/// Decodes a payload of kind 6, 7 or 8. Also returns the offset of its requests.
pub(super) fn decode(head: &[u8; HEAD_LENGTH], payload: &[u8]) -> Result<(Work, usize), BadEntry> {
    let (kind, flags) = (head[1], head[2]);
    let mut rest = payload;
    let (first, second) = (take_u64(&mut rest)?, take_u64(&mut rest)?);
    if kind == KIND_BEGIN {
        return Ok((Work::Begin { changed: first, pages: second }, payload.len()));
    }
    let changes = if kind == KIND_PAGES {
        let length = take_bytes(&mut rest)?.len();
        let end = HEAD_LENGTH + payload.len() - rest.len();
        Changes::Here(end - length..end)
    } else {
        Changes::InBody(hex::encode(&take::<32>(&mut rest)?))
    };
    let foreign_keys = flags & FLAG_FOREIGN_KEYS != 0;
    let has_changes = flags & FLAG_CHANGES != 0;
    let event_bytes = take_u64(&mut &head[24..])?.checked_sub(1);
    let pages = Pages { from: first, to: second, event_bytes, foreign_keys, has_changes, changes };
    Ok((Work::Pages(pages), payload.len() - rest.len()))
}

/// Decodes the requests that follow the changes.
pub(super) fn requests(mut rest: &[u8]) -> Result<Vec<RecordedRequest>, BadEntry> {
    let mut requests = Vec::new();
    while !rest.is_empty() {
        let payload = take_bytes(&mut rest)?;
        let mut outcomes = Vec::new();
        for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
            let rows = take_u64(&mut rest)?.cast_signed();
            outcomes.push(u64::try_from(rows).ok());
        }
        requests.push(RecordedRequest { payload: payload.to_vec(), outcomes });
    }
    Ok(requests)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], BadEntry> {
    rest.split_off(..N).and_then(<[u8]>::first_chunk).copied().ok_or(BadEntry::Pages)
}

fn take_u64(rest: &mut &[u8]) -> Result<u64, BadEntry> {
    take(rest).map(u64::from_le_bytes)
}

/// Consumes a 4-byte length and that many bytes, and returns the bytes.
pub(super) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], BadEntry> {
    let length = u32::from_le_bytes(take(rest)?) as usize;
    rest.split_off(..length).ok_or(BadEntry::Pages)
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::*;

    #[test]
    fn page_entries_round_trip() {
        let stamp = Stamp { unix_milliseconds: 5, seed: 6, database_blocks_max: 0 };
        let sha256 = "0123456789abcdef".repeat(4);
        let requests = [
            RecordedRequest { payload: b"[\"a\"]".to_vec(), outcomes: vec![Some(3), None] },
            RecordedRequest { payload: vec![b' '; 100_000], outcomes: vec![] },
        ];
        for changes in [Ok(&b"changed"[..]), Err(sha256.as_str())] {
            let entry = PagesEntry {
                event_bytes: None,
                stamp,
                checksums: (1, u64::MAX),
                foreign_keys: changes.is_ok(),
                returns_rows: changes.is_err(),
                has_changes: changes.is_ok(),
                changes,
                requests: &requests,
            };
            let bytes = entry.encode();
            let command = Command::decode(&bytes).unwrap();
            let Work::Pages(pages) = command.work else { panic!("{command:?}") };
            assert_eq!((pages.from, pages.to, pages.foreign_keys), (1, u64::MAX, changes.is_ok()));
            assert_eq!(pages.has_changes, changes.is_ok());
            match pages.changes {
                Changes::Here(range) => assert_eq!(Ok(&bytes[range]), changes),
                Changes::InBody(name) => assert_eq!(Err(name.as_str()), changes),
            }
            let body_name = Command::body_named_by(&bytes).unwrap();
            assert_eq!(body_name.as_deref(), changes.err());
            let decoded = Command::requests(&bytes).unwrap();
            assert_eq!(decoded[0], requests[0]);
            assert_eq!(decoded[1].payload.len(), REQUEST_BYTES_MAX);
            let outline = Command::outline(&bytes).unwrap();
            assert_eq!(outline.payload, b"[\"a\"]");
            assert_eq!(outline.kind, if changes.is_ok() { "execute" } else { "request" });
            for length in 0..HEAD_LENGTH + 20 {
                assert!(Command::decode(&bytes[..length]).is_err(), "cut to {length}");
            }
        }
        let begin = Command { stamp, work: Work::Begin { changed: 7, pages: 8 } };
        assert_eq!(Command::decode(&begin.encode(b"")), Ok(begin));
    }
}
