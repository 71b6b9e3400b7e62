//! A frame: the body of one request or response between nodes.
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 | 3 | `QLT` |
//! |  3 | 1 | version, 1 |
//! |  4 | 1 | kind: see `contents` |
//! |  5 | 8 | the sender's term |
//! | 13 | 8 | log index of the sender's membership; 0 if none |
//! | 21 | 1+n | cluster: length and UTF-8 |
//! |    | 1+n | sender: length and UTF-8 |
//! |    | 1+n | receiver: length and UTF-8 |
//! |    |   | the fields of this kind |
//! |    | 4 | CRC32C of all preceding bytes |
//!
//! All numbers are little-endian, as in the log. Future versions must keep the layout of the first
//! four bytes, so that a node can report an unknown version. Decoding never allocates for bytes
//! that have not arrived.

use super::contents::Contents;
use super::fields::{Reader, Writer};
use crate::raft::{Index, NodeId, Term};

/// The first bytes of every frame.
const MAGIC: [u8; 3] = *b"QLT";

/// The protocol version of this release.
pub(super) const VERSION: u8 = 1;

/// Bytes of the checksum at the end.
const CHECKSUM_BYTES: usize = 4;

/// The maximum size of the header, which precedes the kind's fields.
pub(super) const HEAD_BYTES_MAX: usize = 21 + 3 * 256;

/// The header fields common to all kinds of frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) term: Term,
    pub(super) membership_index: Index,
    pub(super) cluster: String,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

/// Why a frame could not be decoded. The sender receives the error's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadFrame {
    /// The magic bytes are wrong.
    #[error("this is not a node-to-node message")]
    Foreign,
    /// The version is unknown.
    #[error(
        "this node speaks version {VERSION} of the messages between nodes, and was sent one of \
         version {0}: run the same release on all nodes"
    )]
    Version(u8),
    /// The frame is truncated or corrupt.
    #[error("the message was truncated or altered on its way")]
    Checksum,
    /// The kind is unknown.
    #[error("a message of kind {0} has no meaning here")]
    Kind(u8),
    /// The checksum is valid, but the fields of this kind are malformed.
    #[error("a message of kind {0} is malformed")]
    Content(u8),
}

/// A frame being encoded.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) fields: Writer,
}

impl Draft {
    /// Begins a frame in `memory`, which is emptied first.
    pub(super) fn new(envelope: &Envelope, kind: u8, mut memory: Vec<u8>) -> Self {
        memory.clear();
        let mut fields = Writer(memory);
        fields.bytes(&MAGIC);
        fields.u8(VERSION);
        fields.u8(kind);
        fields.u64(envelope.term);
        fields.u64(envelope.membership_index);
        fields.name(&envelope.cluster);
        fields.name(&envelope.from);
        fields.name(&envelope.to);
        Self { fields }
    }

    /// Appends the checksum and returns the frame.
    pub(super) fn seal(self) -> Vec<u8> {
        let mut fields = self.fields;
        fields.u32(crc32c::crc32c(&fields.0));
        fields.0
    }
}

/// Parses the start of a frame, so that it can be refused early. Does not verify the checksum.
pub(super) fn peek(bytes: &[u8]) -> Result<(Envelope, u8), BadFrame> {
    let (envelope, kind, _) = open(bytes)?;
    Ok((envelope, kind))
}

/// Verifies and parses a complete frame.
pub(super) fn decode(bytes: &[u8]) -> Result<(Envelope, Contents<'_>), BadFrame> {
    check_version(bytes)?;
    let end = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(BadFrame::Checksum)?;
    let (sealed, checksum) = bytes.split_at(end);
    if crc32c::crc32c(sealed).to_le_bytes() != checksum {
        return Err(BadFrame::Checksum);
    }
    let (envelope, kind, fields) = open(sealed)?;
    let contents = Contents::decode(kind, fields)?;
    Ok((envelope, contents))
}

fn check_version(bytes: &[u8]) -> Result<(), BadFrame> {
    let Some(([magic @ .., version], _)) = bytes.split_first_chunk::<4>() else {
        return Err(BadFrame::Foreign);
    };
    match (*magic == MAGIC, *version) {
        (true, VERSION) => Ok(()),
        (true, version) => Err(BadFrame::Version(version)),
        (false, _) => Err(BadFrame::Foreign),
    }
}

fn open(bytes: &[u8]) -> Result<(Envelope, u8, Reader<'_>), BadFrame> {
    check_version(bytes)?;
    let mut fields = Reader(&bytes[4..]);
    let mut envelope = || {
        let kind = fields.u8()?;
        let (term, membership_index) = (fields.u64()?, fields.u64()?);
        let cluster = fields.name()?.to_owned();
        let (from, to) = (fields.name()?.to_owned(), fields.name()?.to_owned());
        Some((Envelope { term, membership_index, cluster, from, to }, kind))
    };
    let (envelope, kind) = envelope().ok_or(BadFrame::Checksum)?;
    Ok((envelope, kind, fields))
}
