//! Encodes commands as Raft log entries and decodes them.
//!
//! An entry is a 32-byte header and a payload; the parent module documents the layout. Besides the
//! full decoder, there are accessors that read a single fact from an encoded entry without parsing
//! its statements.
//!
//! Old logs must stay readable, so a new field needs either a header byte that was zero or a new
//! version. This code must never generate a `Stamp` (time, random seed and size limit) itself,
//! because only the leader may choose one.

use serde_json::json;

use super::body::{BadBody, parse_entry};
use super::pages::{self, Changes, FLAG_RECORDS, FLAG_RETURNS_ROWS, Pages, RecordedRequest};
use super::sender::WriteSender;
use super::{BLOCKS_MAX, Batch, Command, Stamp, Work};
use crate::common::settings::StateChange;

/// Length of the header that precedes the payload, in bytes.
pub const HEAD_LENGTH: usize = 32;
/// The version of the layout. Decoding rejects any other.
const VERSION: u8 = 1;
/// Header flags. The first two apply to batches, and the third to loads.
const FLAG_TRANSACTION: u8 = 1;
const FLAG_QUALIFY_COLUMNS: u8 = 2;
const FLAG_ONLY_IF_EMPTY: u8 = 4;
/// In a page entry: its uploaded SQL text is not a restore. Older releases ignore this flag.
const FLAG_PLAIN_WRITE: u8 = 128;

/// Entry kinds. Never reuse a number, because old logs may contain it.
const KIND_EXECUTE: u8 = 1;
const KIND_REQUEST: u8 = 2;
const KIND_LOAD: u8 = 3;
const KIND_SCRIPT: u8 = 4;
const KIND_READ: u8 = 5;
pub(super) const KIND_PAGES: u8 = 6;
pub(super) const KIND_PAGES_IN_BODY: u8 = 7;
pub(super) const KIND_BEGIN: u8 = 8;
const KIND_STATE: u8 = 9;

/// A summary of an entry, read without parsing its statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outline<'a> {
    /// `execute`, `request`, `load`, `script`, `read`, `begin` or `state`.
    pub kind: &'static str,
    /// When the entry was proposed, and its random seed.
    pub stamp: Stamp,
    /// Whether the entry has the transaction flag.
    pub transaction: bool,
    /// The request as received.
    pub payload: &'a [u8],
}

/// Why an entry cannot be decoded. The entry's checksum in the log was valid, so the cause is a
/// different version of the program or undetected corruption. The node must not skip the entry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEntry {
    /// The entry is shorter than a header.
    #[error("entry of {0} bytes is shorter than a header")]
    Short(usize),
    /// A version this program does not know.
    #[error("entry of unknown version {0}")]
    Version(u8),
    /// A kind this program does not know.
    #[error("entry of unknown kind {0}")]
    Kind(u8),
    /// The statements cannot be parsed.
    #[error("entry with unreadable statements")]
    Statements(#[source] BadBody),
    /// A load or script entry has no valid SHA-256 for its detached body.
    #[error("entry that loads a body without naming it")]
    Digest,
    /// The payload of a page entry is truncated.
    #[error("entry with pages that are cut short")]
    Pages,
}

impl Command {
    /// Encodes the entry. For a batch, `payload` is the JSON array as received (see
    /// [`super::parse_statements`]). For a read it is only informational. For a load it is the
    /// origin: text that describes the ancestors of the loaded file. Other kinds ignore it.
    ///
    /// # Panics
    /// For pages, which are encoded by [`super::PagesEntry`].
    pub fn encode(&self, payload: &[u8]) -> Vec<u8> {
        let entry = |kind, flags, instructions_max, payload: &[u8]| {
            [&head(kind, flags, self.stamp, instructions_max), payload].concat()
        };
        match &self.work {
            Work::Batch(batch) => {
                let kind = if batch.returns_rows { KIND_REQUEST } else { KIND_EXECUTE };
                entry(kind, flags(batch), batch.instructions_max, payload)
            }
            Work::Load { sha256, only_if_empty } => {
                let fields = if payload.is_empty() {
                    json!({ "sha256": sha256 })
                } else {
                    json!({ "origin": String::from_utf8_lossy(payload), "sha256": sha256 })
                };
                let flags = if *only_if_empty { FLAG_ONLY_IF_EMPTY } else { 0 };
                entry(KIND_LOAD, flags, 0, fields.to_string().as_bytes())
            }
            Work::Script { sha256 } => {
                entry(KIND_SCRIPT, 0, 0, json!({ "sha256": sha256 }).to_string().as_bytes())
            }
            Work::Read => entry(KIND_READ, 0, 0, payload),
            Work::State(change) => entry(KIND_STATE, 0, 0, &change.encode()),
            Work::Begin { changed, pages } => {
                entry(KIND_BEGIN, 0, 0, [changed.to_le_bytes(), pages.to_le_bytes()].as_flattened())
            }
            Work::Pages(_) => unreachable!("pages are written with what changed them"),
        }
    }

    /// The change of the cluster state that an entry holds, if any.
    pub(crate) fn state_change(bytes: &[u8]) -> Option<StateChange> {
        let (head, payload) = split(bytes).ok()?;
        if head[1] == KIND_STATE { StateChange::decode(payload) } else { None }
    }

    pub(crate) fn is_state_change(bytes: &[u8]) -> bool {
        split(bytes).is_ok_and(|(head, _)| head[1] == KIND_STATE)
    }

    /// If the entry changes the cluster state, returns the empty read that replaces it outside the
    /// cluster, because the state contains secrets. Returns `None` for other entries.
    pub(crate) fn redacted(bytes: &[u8]) -> Option<Vec<u8>> {
        let (head, _) = split(bytes).ok()?;
        (head[1] == KIND_STATE).then(|| Self { stamp: stamp(head), work: Work::Read }.encode(b"[]"))
    }

    /// Summarises an entry, for display and for scanning a log.
    pub fn outline(bytes: &[u8]) -> Result<Outline<'_>, BadEntry> {
        let (head, payload) = split(bytes)?;
        let kind = match head[1] {
            KIND_EXECUTE => "execute",
            KIND_REQUEST => "request",
            KIND_LOAD => "load",
            KIND_SCRIPT => "script",
            KIND_READ => "read",
            KIND_PAGES | KIND_PAGES_IN_BODY => {
                let (_, end) = pages::decode(head, payload)?;
                let request = pages::take_bytes(&mut &payload[end..]).unwrap_or_default();
                let kind = if head[2] & FLAG_RETURNS_ROWS == 0 { "execute" } else { "request" };
                let payload = pages::split_user(request).0;
                return Ok(Outline { kind, stamp: stamp(head), transaction: false, payload });
            }
            KIND_BEGIN | KIND_STATE => {
                let kind = if head[1] == KIND_BEGIN { "begin" } else { "state" };
                let stamp = stamp(head);
                return Ok(Outline { kind, stamp, transaction: false, payload: b"" });
            }
            kind => return Err(BadEntry::Kind(kind)),
        };
        let transaction = head[2] & FLAG_TRANSACTION != 0;
        Ok(Outline { kind, stamp: stamp(head), transaction, payload: pages::split_user(payload).0 })
    }

    /// Whether the entry records if its request was a transaction. Page entries do not.
    pub fn records_transaction(bytes: &[u8]) -> bool {
        split(bytes).is_ok_and(|(head, _)| !matches!(head[1], KIND_PAGES | KIND_PAGES_IN_BODY))
    }

    /// The SHA-256 of the file in `bodies/` that an entry refers to, if any.
    pub fn body_named_by(bytes: &[u8]) -> Result<Option<String>, BadEntry> {
        let (head, payload) = split(bytes)?;
        match head[1] {
            KIND_LOAD | KIND_SCRIPT => digest(payload).map(Some),
            KIND_PAGES_IN_BODY => match pages::decode(head, payload)?.0 {
                Work::Pages(Pages { changes: Changes::InBody(sha256), .. }) => Ok(Some(sha256)),
                _ => Err(BadEntry::Pages),
            },
            _ => Ok(None),
        }
    }

    /// Returns the ancestors of a loaded file, as stated by the sender of the load. Empty if the
    /// sender stated none.
    pub(crate) fn origin(bytes: &[u8]) -> String {
        load_fields(bytes)["origin"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the sender of a load. Releases up to 0.6.0 did not record it.
    pub(crate) fn load_sender(bytes: &[u8]) -> WriteSender {
        let fields = load_fields(bytes);
        let text = |key: &str| fields[key].as_str().map(str::to_owned);
        WriteSender { name: text("user"), caller_ids: text("sender"), file_name: text("name") }
    }

    /// Adds the sender to an encoded load. Older releases ignore these keys.
    pub(crate) fn set_load_sender(
        bytes: &mut Vec<u8>,
        WriteSender { name, caller_ids: marks, file_name }: &WriteSender,
    ) {
        let mut fields = load_fields(bytes);
        for (key, value) in [("user", name), ("sender", marks), ("name", file_name)] {
            if let Some(value) = value {
                fields[key] = json!(value);
            }
        }
        bytes.truncate(HEAD_LENGTH);
        bytes.extend(fields.to_string().into_bytes());
    }

    /// Whether each request of a page entry has a `RequestRecord` with its statements' outcomes.
    pub(crate) fn has_records(bytes: &[u8]) -> bool {
        split(bytes).is_ok_and(|(head, _)| head[2] & FLAG_RECORDS != 0)
    }

    /// Sets the flag that `has_records` reads, in an encoded page entry.
    pub(crate) fn set_has_records(bytes: &mut [u8]) {
        bytes[2] |= FLAG_RECORDS;
    }

    /// Whether the sender of a page entry's SQL text has declared that it is not a restore.
    pub(crate) fn is_plain_write(bytes: &[u8]) -> bool {
        split(bytes).is_ok_and(|(head, _)| head[2] & FLAG_PLAIN_WRITE != 0)
    }

    /// Sets the flag that `is_plain_write` reads, in an encoded page entry.
    pub(crate) fn set_plain_write(bytes: &mut [u8]) {
        bytes[2] |= FLAG_PLAIN_WRITE;
    }

    /// The payload of the first request in a page entry, without copying it.
    pub(crate) fn first_request(bytes: &[u8]) -> Option<&[u8]> {
        let (head, payload) = split(bytes).ok()?;
        if !matches!(head[1], KIND_PAGES | KIND_PAGES_IN_BODY) {
            return None;
        }
        let (_, end) = pages::decode(head, payload).ok()?;
        pages::take_bytes(&mut &payload[end..]).ok()
    }

    /// The requests recorded in a page entry; empty for other entries.
    pub fn requests(bytes: &[u8]) -> Result<Vec<RecordedRequest>, BadEntry> {
        let (head, payload) = split(bytes)?;
        if !matches!(head[1], KIND_PAGES | KIND_PAGES_IN_BODY) {
            return Ok(Vec::new());
        }
        let (_, end) = pages::decode(head, payload)?;
        pages::requests(&payload[end..])
    }

    /// Decodes an entry.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadEntry> {
        let (head, payload) = split(bytes)?;
        let batch = |returns_rows| {
            Ok(Work::Batch(Batch {
                statements: parse_entry(payload).map_err(BadEntry::Statements)?,
                transaction: head[2] & FLAG_TRANSACTION != 0,
                returns_rows,
                qualify_columns: head[2] & FLAG_QUALIFY_COLUMNS != 0,
                instructions_max: u64::from_le_bytes(field(head, 24)),
            }))
        };
        let work = match head[1] {
            KIND_EXECUTE => batch(false)?,
            KIND_REQUEST => batch(true)?,
            KIND_LOAD => Work::Load {
                sha256: digest(payload)?,
                only_if_empty: head[2] & FLAG_ONLY_IF_EMPTY != 0,
            },
            KIND_SCRIPT => Work::Script { sha256: digest(payload)? },
            KIND_READ => Work::Read,
            KIND_STATE if let Some(change) = StateChange::decode(payload) => Work::State(change),
            KIND_PAGES | KIND_PAGES_IN_BODY | KIND_BEGIN => pages::decode(head, payload)?.0,
            kind => return Err(BadEntry::Kind(kind)),
        };
        Ok(Self { stamp: stamp(head), work })
    }
}

/// Encodes the header that starts every entry.
pub(super) fn head(kind: u8, flags: u8, stamp: Stamp, instructions_max: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_LENGTH);
    bytes.extend([VERSION, kind, flags, 0, 0, 0, 0, 0]);
    bytes.extend(stamp.unix_milliseconds.to_le_bytes());
    bytes.extend(stamp.seed.to_le_bytes());
    bytes.extend(instructions_max.to_le_bytes());
    bytes
}

/// Parses the JSON payload of a load entry. Returns `Null` if it is invalid.
fn load_fields(bytes: &[u8]) -> serde_json::Value {
    serde_json::from_slice(bytes.get(HEAD_LENGTH..).unwrap_or_default()).unwrap_or_default()
}

fn flags(batch: &Batch) -> u8 {
    let transaction = if batch.transaction { FLAG_TRANSACTION } else { 0 };
    let qualify_columns = if batch.qualify_columns { FLAG_QUALIFY_COLUMNS } else { 0 };
    transaction | qualify_columns
}

/// Splits an entry into header and payload, and checks the version.
fn split(bytes: &[u8]) -> Result<(&[u8; HEAD_LENGTH], &[u8]), BadEntry> {
    let (head, payload) = bytes.split_first_chunk().ok_or(BadEntry::Short(bytes.len()))?;
    if head[0] == VERSION { Ok((head, payload)) } else { Err(BadEntry::Version(head[0])) }
}

fn stamp(head: &[u8; HEAD_LENGTH]) -> Stamp {
    Stamp {
        unix_milliseconds: i64::from_le_bytes(field(head, 8)),
        seed: u64::from_le_bytes(field(head, 16)),
        // The limit is in bytes 3 to 7, after the version, the kind and the flags.
        database_blocks_max: u64::from_le_bytes(field(head, 0)) >> 24,
    }
}

/// Overwrites the stamp of an encoded command.
///
/// # Panics
/// If `bytes` is shorter than a header, or the size limit exceeds `BLOCKS_MAX`.
pub fn restamp(bytes: &mut [u8], stamp: Stamp) {
    assert!(bytes.len() >= HEAD_LENGTH, "only encoded commands are stamped");
    bytes[8..16].copy_from_slice(&stamp.unix_milliseconds.to_le_bytes());
    bytes[16..24].copy_from_slice(&stamp.seed.to_le_bytes());
    assert!(stamp.database_blocks_max <= BLOCKS_MAX, "it has five bytes");
    bytes[3..8].copy_from_slice(&stamp.database_blocks_max.to_le_bytes()[..5]);
}

fn field(head: &[u8; HEAD_LENGTH], offset: usize) -> [u8; 8] {
    head[offset..offset + 8].try_into().expect("all fields lie within the head")
}

/// Parses the SHA-256 that names a file in `bodies/`: exactly 64 lower-case hex digits.
fn digest(payload: &[u8]) -> Result<String, BadEntry> {
    let fields: serde_json::Value =
        serde_json::from_slice(payload).map_err(|_| BadEntry::Digest)?;
    let name =
        fields["sha256"].as_str().filter(|name| crate::common::util::hex::sha256(name).is_some());
    name.map(str::to_owned).ok_or(BadEntry::Digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::command::parse_statements;

    const STAMP: Stamp =
        Stamp { unix_milliseconds: -5, seed: u64::MAX - 1, database_blocks_max: 0x12_3456_789a };

    #[test]
    fn commands_round_trip() {
        let payload = br#"["a",["b",1]]"#;
        let (statements, _) = parse_statements(payload).unwrap();
        let sha256 = "0123456789abcdef".repeat(4);
        for work in [
            Work::Batch(Batch {
                statements: statements.clone(),
                transaction: true,
                returns_rows: false,
                qualify_columns: false,
                instructions_max: 7,
            }),
            Work::Batch(Batch {
                statements,
                transaction: false,
                returns_rows: true,
                qualify_columns: true,
                instructions_max: 0,
            }),
            Work::Load { sha256: sha256.clone(), only_if_empty: false },
            Work::Load { sha256: sha256.clone(), only_if_empty: true },
            Work::Script { sha256 },
            Work::Read,
        ] {
            let command = Command { stamp: Stamp::default(), work };
            let mut bytes = command.encode(payload);
            assert_eq!(Command::decode(&bytes).unwrap(), command);
            restamp(&mut bytes, STAMP);
            assert_eq!(Command::decode(&bytes).unwrap().stamp, STAMP);
        }
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let command = Command {
            stamp: STAMP,
            work: Work::Load { sha256: "../x".to_owned(), only_if_empty: false },
        };
        assert_eq!(Command::decode(&command.encode(b"")), Err(BadEntry::Digest));
        let mut bytes = Command { stamp: STAMP, work: Work::Read }.encode(b"");
        assert_eq!(Command::decode(&bytes[..31]), Err(BadEntry::Short(31)));
        bytes[1] = 9;
        assert_eq!(Command::decode(&bytes), Err(BadEntry::Kind(9)));
        bytes[1] = KIND_EXECUTE;
        let empty = BadEntry::Statements(BadBody::NoStatements);
        assert_eq!(Command::decode(&bytes), Err(empty));
        bytes[0] = 2;
        assert_eq!(Command::decode(&bytes), Err(BadEntry::Version(2)));
    }
}
