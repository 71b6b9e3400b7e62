//! The kinds of frame that nodes exchange, and the encoding of their fields. `frame` defines the
//! envelope around these fields. Field sizes are in bytes.
//!
//! Kinds 1 to 10 are Raft messages. Kinds 16 to 20 transfer large data in pieces: snapshots, and
//! *bodies*, which are either files that entries refer to by SHA-256 or the content of a large
//! entry.
//!
//! | kind | meaning | fields |
//! |-----:|---------|--------|
//! |  1 | pre-vote | last: term 8, index 8 |
//! |  2 | pre-vote reply | granted 1 |
//! |  3 | vote | last: term 8, index 8; transfer 1 |
//! |  4 | vote reply | granted 1 |
//! |  5 | heartbeat | commit 8, round 8 |
//! |  6 | heartbeat reply | round 8, matched 8, last 8 |
//! |  7 | append | prev: term 8, index 8; commit 8, round 8; entries to the end, each: term 8, kind 1 as in the log, body length 4, body |
//! |  8 | appended | matched 8, round 8 |
//! |  9 | refused | prev 8; hint: term 8, index 8; round 8 |
//! | 10 | timeout now | |
//! | 16 | body piece | SHA-256 32, body length 8, offset 8, bytes to the end; an empty piece queries the offset |
//! | 17 | snapshot begin | session 8; last: term 8, index 8; length 8; membership: length 4, bytes; settings: length 4, bytes |
//! | 18 | snapshot piece | session 8, offset 8, bytes to the end |
//! | 19 | snapshot end | session 8, SHA-256 32 |
//! | 20 | append of one entry whose body is sent separately | prev: term 8, index 8; commit 8, round 8; the entry: term 8, kind 1 as in the log, its body's SHA-256 32 |
//! | 32 | reply: bytes received so far | offset 8 |
//! | 33 | reply: the body is stored | |
//! | 34 | reply: send this body first | SHA-256 32 |
//! | 35 | reply: the sender was removed | membership index 8 |
//!
//! `Payload::Snapshot` is never sent. The receiver passes it to its own Raft core once the transfer
//! is complete. Entries carry no index, because they follow `prev` without a gap.

use std::sync::Arc;

use super::frame::{BadFrame, FrameDecoder, FrameEncoder, FrameEnvelope};
use super::limits::{LARGE_BYTES, PIECE_BYTES, SETTINGS_BYTES_MAX};
use crate::replication::raft::{EntryId, EntryKind, Index, Message, Payload, Term};
use crate::replication::storage::{Entry, Kind};

const PRE_VOTE: u8 = 1;
const PRE_VOTE_REPLY: u8 = 2;
const VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const HEARTBEAT: u8 = 5;
const HEARTBEAT_REPLY: u8 = 6;
const APPEND: u8 = 7;
const APPENDED: u8 = 8;
const REFUSED: u8 = 9;
const TIMEOUT_NOW: u8 = 10;
const BODY_PIECE: u8 = 16;
const SNAPSHOT_BEGIN: u8 = 17;
const SNAPSHOT_PIECE: u8 = 18;
const SNAPSHOT_END: u8 = 19;
const LARGE_APPEND: u8 = 20;
const HAVE: u8 = 32;
const HELD: u8 = 33;
const BODY_NEEDED: u8 = 34;
const REMOVED: u8 = 35;

/// A SHA-256.
pub(crate) type Digest = [u8; 32];

/// The decoded contents of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FrameContents<'a> {
    /// Any Raft message except an append or a snapshot.
    Message(Payload),
    /// Entries that follow `prev`.
    Append { prev: EntryId, commit: Index, round: u64, entries: Vec<Entry> },
    /// A part of a body whose total size is `bytes`.
    BodyPiece { sha256: Digest, bytes: u64, offset: u64, piece: &'a [u8] },
    /// Announces a snapshot of size `bytes`. The number `session` identifies its transfer.
    SnapshotBegin {
        session: u64,
        last: EntryId,
        bytes: u64,
        membership: &'a str,
        settings: &'a [u8],
    },
    /// A part of the announced snapshot.
    SnapshotPiece { session: u64, offset: u64, piece: &'a [u8] },
    /// Ends a snapshot transfer with the hash of all its parts.
    SnapshotEnd { session: u64, sha256: Digest },
    /// One entry, whose body is sent in pieces.
    LargeAppend {
        prev: EntryId,
        commit: Index,
        round: u64,
        term: Term,
        kind: EntryKind,
        sha256: Digest,
    },
    /// A reply: `offset` bytes have arrived.
    Have { offset: u64 },
    /// A reply: the body is stored.
    Held,
    /// A reply: this body must be sent first.
    BodyNeeded { sha256: Digest },
    /// A reply: the membership at `index` does not include the sender of the request.
    Removed { index: Index },
}

impl FrameContents<'_> {
    /// Encodes a complete frame, reusing the allocation of `buffer`.
    pub(super) fn encode(&self, envelope: &FrameEnvelope, buffer: Vec<u8>) -> Vec<u8> {
        let frame = |kind| FrameEncoder::begin(envelope, kind, buffer);
        let written = match *self {
            Self::Message(ref payload) => write_payload(payload, frame),
            Self::Append { prev, commit, round, ref entries } => {
                entries.iter().fold(frame(APPEND).id(prev).u64(commit).u64(round), write_entry)
            }
            Self::BodyPiece { sha256, bytes, offset, piece } => {
                frame(BODY_PIECE).bytes(&sha256).u64(bytes).u64(offset).bytes(piece)
            }
            Self::SnapshotBegin { session, last, bytes, membership, settings } => {
                let head = frame(SNAPSHOT_BEGIN).u64(session).id(last).u64(bytes);
                head.counted(membership.as_bytes()).counted(settings)
            }
            Self::SnapshotPiece { session, offset, piece } => {
                frame(SNAPSHOT_PIECE).u64(session).u64(offset).bytes(piece)
            }
            Self::SnapshotEnd { session, sha256 } => {
                frame(SNAPSHOT_END).u64(session).bytes(&sha256)
            }
            Self::LargeAppend { prev, commit, round, term, kind, sha256 } => {
                let head = frame(LARGE_APPEND).id(prev).u64(commit).u64(round);
                head.u64(term).u8(Kind::Entry(kind).code()).bytes(&sha256)
            }
            Self::Have { offset } => frame(HAVE).u64(offset),
            Self::Held => frame(HELD),
            Self::BodyNeeded { sha256 } => frame(BODY_NEEDED).bytes(&sha256),
            Self::Removed { index } => frame(REMOVED).u64(index),
        };
        written.finish()
    }

    /// Returns the total size of an append's entries, or 0 for any other kind.
    pub(super) fn entry_bytes(&self) -> usize {
        let Self::Append { entries, .. } = self else { return 0 };
        entries.iter().map(|entry| entry.body.len()).sum()
    }

    /// Returns the reply that a follower whose log ends at the commit index would send to this
    /// heartbeat of `term`. An idle follower sends an empty response in its place (see
    /// `quiescence`). Returns `None` if this is not a heartbeat.
    pub(super) fn unchanged_reply(&self, term: Term) -> Option<Message> {
        let Self::Message(Payload::Heartbeat { commit, round }) = *self else { return None };
        let payload = Payload::HeartbeatReply { round, matched: commit, last: commit };
        Some(Message { term, payload })
    }

    /// Whether only leaders and candidates send this kind.
    pub(super) fn is_leader_message(&self) -> bool {
        match self {
            Self::Message(payload) => matches!(
                payload,
                Payload::PreVote { .. }
                    | Payload::Vote { .. }
                    | Payload::Heartbeat { .. }
                    | Payload::TimeoutNow
            ),
            Self::Append { .. }
            | Self::LargeAppend { .. }
            | Self::BodyPiece { .. }
            | Self::SnapshotBegin { .. }
            | Self::SnapshotPiece { .. }
            | Self::SnapshotEnd { .. } => true,
            Self::Have { .. } | Self::Held | Self::BodyNeeded { .. } | Self::Removed { .. } => {
                false
            }
        }
    }

    /// Parses the fields of a frame of this kind.
    pub(super) fn decode(
        kind: u8,
        mut fields: FrameDecoder<'_>,
    ) -> Result<FrameContents<'_>, BadFrame> {
        let contents = match kind {
            APPEND => read_append(&mut fields),
            PRE_VOTE..=TIMEOUT_NOW => read_payload(kind, &mut fields).map(FrameContents::Message),
            BODY_PIECE..=LARGE_APPEND | HAVE..=REMOVED => read_other(kind, &mut fields),
            _ => return Err(BadFrame::Kind(kind)),
        };
        match contents {
            Some(contents) if fields.is_empty() => Ok(contents),
            _ => Err(BadFrame::Content(kind)),
        }
    }
}

fn write_payload(payload: &Payload, frame: impl FnOnce(u8) -> FrameEncoder) -> FrameEncoder {
    match *payload {
        Payload::PreVote { last } => frame(PRE_VOTE).id(last),
        Payload::PreVoteReply { granted } => frame(PRE_VOTE_REPLY).u8(granted.into()),
        Payload::Vote { last, is_transfer } => frame(VOTE).id(last).u8(is_transfer.into()),
        Payload::VoteReply { granted } => frame(VOTE_REPLY).u8(granted.into()),
        Payload::Heartbeat { commit, round } => frame(HEARTBEAT).u64(commit).u64(round),
        Payload::HeartbeatReply { round, matched, last } => {
            frame(HEARTBEAT_REPLY).u64(round).u64(matched).u64(last)
        }
        Payload::Appended { matched, round } => frame(APPENDED).u64(matched).u64(round),
        Payload::Refused { prev, hint, round } => frame(REFUSED).u64(prev).id(hint).u64(round),
        Payload::TimeoutNow => frame(TIMEOUT_NOW),
        Payload::Append { .. } | Payload::Snapshot { .. } => {
            panic!("appends and states are sent in ways of their own")
        }
    }
}

fn write_entry(to: FrameEncoder, entry: &Entry) -> FrameEncoder {
    to.u64(entry.id.term).u8(Kind::Entry(entry.kind).code()).counted(&entry.body)
}

fn read_payload(kind: u8, from: &mut FrameDecoder<'_>) -> Option<Payload> {
    Some(match kind {
        PRE_VOTE => Payload::PreVote { last: from.id()? },
        PRE_VOTE_REPLY => Payload::PreVoteReply { granted: from.bool()? },
        VOTE => Payload::Vote { last: from.id()?, is_transfer: from.bool()? },
        VOTE_REPLY => Payload::VoteReply { granted: from.bool()? },
        HEARTBEAT => Payload::Heartbeat { commit: from.u64()?, round: from.u64()? },
        HEARTBEAT_REPLY => {
            Payload::HeartbeatReply { round: from.u64()?, matched: from.u64()?, last: from.u64()? }
        }
        APPENDED => Payload::Appended { matched: from.u64()?, round: from.u64()? },
        REFUSED => Payload::Refused { prev: from.u64()?, hint: from.id()?, round: from.u64()? },
        TIMEOUT_NOW => Payload::TimeoutNow,
        _ => return None,
    })
}

fn read_append<'a>(from: &mut FrameDecoder<'_>) -> Option<FrameContents<'a>> {
    let (prev, commit, round) = (from.id()?, from.u64()?, from.u64()?);
    let is_large = from.0.len() as u64 > LARGE_BYTES;
    let mut entries = Vec::new();
    let mut index = prev.index;
    while !from.is_empty() {
        index = index.checked_add(1)?;
        let term = from.u64()?;
        let kind = entry_kind(from.u8()?)?;
        let body: Arc<[u8]> = from.counted()?.into();
        entries.push(Entry { id: EntryId { term, index }, kind, body });
        // An append larger than `LARGE_BYTES` must have exactly one entry.
        if is_large && entries.len() > 1 {
            return None;
        }
    }
    Some(FrameContents::Append { prev, commit, round, entries })
}

fn entry_kind(code: u8) -> Option<EntryKind> {
    let kinds = [EntryKind::Noop, EntryKind::Command, EntryKind::Membership];
    kinds.into_iter().find(|kind| Kind::Entry(*kind).code() == code)
}

fn read_other<'a>(kind: u8, from: &mut FrameDecoder<'a>) -> Option<FrameContents<'a>> {
    Some(match kind {
        BODY_PIECE => {
            let (sha256, bytes) = (from.array()?, from.u64()?);
            let (offset, piece) = read_piece(from)?;
            FrameContents::BodyPiece { sha256, bytes, offset, piece }
        }
        SNAPSHOT_BEGIN => {
            let (session, last, bytes) = (from.u64()?, from.id()?, from.u64()?);
            let membership = str::from_utf8(from.counted()?).ok()?;
            let settings = from.counted()?;
            if membership.len().max(settings.len()) > SETTINGS_BYTES_MAX {
                return None;
            }
            FrameContents::SnapshotBegin { session, last, bytes, membership, settings }
        }
        SNAPSHOT_PIECE => {
            let session = from.u64()?;
            let (offset, piece) = read_piece(from)?;
            FrameContents::SnapshotPiece { session, offset, piece }
        }
        SNAPSHOT_END => FrameContents::SnapshotEnd { session: from.u64()?, sha256: from.array()? },
        LARGE_APPEND => {
            let (prev, commit, round) = (from.id()?, from.u64()?, from.u64()?);
            let (term, kind) = (from.u64()?, entry_kind(from.u8()?)?);
            prev.index.checked_add(1)?;
            FrameContents::LargeAppend { prev, commit, round, term, kind, sha256: from.array()? }
        }
        HAVE => FrameContents::Have { offset: from.u64()? },
        HELD => FrameContents::Held,
        BODY_NEEDED => FrameContents::BodyNeeded { sha256: from.array()? },
        REMOVED => FrameContents::Removed { index: from.u64()? },
        _ => return None,
    })
}

fn read_piece<'a>(from: &mut FrameDecoder<'a>) -> Option<(u64, &'a [u8])> {
    let offset = from.u64()?;
    let piece = from.rest();
    (piece.len() <= PIECE_BYTES && offset.checked_add(piece.len() as u64).is_some())
        .then_some((offset, piece))
}
