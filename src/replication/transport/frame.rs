//! Encodes and decodes a frame: the HTTP body of one request or response between nodes.
//!
//! A frame consists of an envelope that identifies the cluster, the sender and the receiver, the
//! fields of its kind, and a checksum:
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

use super::contents::FrameContents;
use crate::replication::raft::{EntryId, Index, NodeId, Term};

/// The first bytes of every frame.
const MAGIC: [u8; 3] = *b"QLT";

/// The protocol version of this release.
pub(super) const VERSION: u8 = 1;

/// The maximum size of the header, which precedes the kind's fields.
pub(super) const HEAD_BYTES_MAX: usize = 21 + 3 * 256;

/// The header fields common to all kinds of frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrameEnvelope {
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

/// Parses the envelope and kind from the start of a frame, so that the frame can be refused early.
/// Does not verify the checksum.
pub(super) fn peek(bytes: &[u8]) -> Result<(FrameEnvelope, u8), BadFrame> {
    let (envelope, kind, _) = parse_header(bytes)?;
    Ok((envelope, kind))
}

/// Verifies and parses a complete frame.
pub(super) fn decode(bytes: &[u8]) -> Result<(FrameEnvelope, FrameContents<'_>), BadFrame> {
    check_version(bytes)?;
    let (content, checksum) = bytes.split_last_chunk().ok_or(BadFrame::Checksum)?;
    if crc32c::crc32c(content).to_le_bytes() != *checksum {
        return Err(BadFrame::Checksum);
    }
    let (envelope, kind, fields) = parse_header(content)?;
    let contents = FrameContents::decode(kind, fields)?;
    Ok((envelope, contents))
}

fn check_version(bytes: &[u8]) -> Result<(), BadFrame> {
    match bytes.strip_prefix(&MAGIC) {
        Some([VERSION, ..]) => Ok(()),
        Some([version, ..]) => Err(BadFrame::Version(*version)),
        Some([]) | None => Err(BadFrame::Foreign),
    }
}

fn parse_header(bytes: &[u8]) -> Result<(FrameEnvelope, u8, FrameDecoder<'_>), BadFrame> {
    check_version(bytes)?;
    let mut fields = FrameDecoder(&bytes[4..]);
    let mut envelope = || {
        let kind = fields.u8()?;
        let (term, membership_index) = (fields.u64()?, fields.u64()?);
        let cluster = fields.name()?.to_owned();
        let (from, to) = (fields.name()?.to_owned(), fields.name()?.to_owned());
        Some((FrameEnvelope { term, membership_index, cluster, from, to }, kind))
    };
    let (envelope, kind) = envelope().ok_or(BadFrame::Checksum)?;
    Ok((envelope, kind, fields))
}

/// A frame being encoded. Each method appends a field.
pub(super) struct FrameEncoder(Vec<u8>);

impl FrameEncoder {
    /// Begins a frame in `buffer`, which is cleared first.
    pub(super) fn begin(envelope: &FrameEnvelope, kind: u8, mut buffer: Vec<u8>) -> Self {
        let FrameEnvelope { term, membership_index, cluster, from, to } = envelope;
        buffer.clear();
        let start = Self(buffer).bytes(&MAGIC).u8(VERSION).u8(kind);
        start.u64(*term).u64(*membership_index).name(cluster).name(from).name(to)
    }

    pub(super) fn u8(self, number: u8) -> Self {
        self.bytes(&[number])
    }

    pub(super) fn u64(self, number: u64) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn id(self, id: EntryId) -> Self {
        self.u64(id.term).u64(id.index)
    }

    /// Writes a name with a 1-byte length. Panics above 255 bytes; names are validated earlier.
    fn name(self, name: &str) -> Self {
        let length = u8::try_from(name.len()).expect("names have 255 bytes at most");
        self.u8(length).bytes(name.as_bytes())
    }

    /// Writes bytes with a 4-byte length. Panics at 4 GiB; entries and memberships are smaller.
    pub(super) fn counted(self, bytes: &[u8]) -> Self {
        let length = u32::try_from(bytes.len()).expect("what is counted is short");
        self.bytes(&length.to_le_bytes()).bytes(bytes)
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends the checksum and returns the frame.
    pub(super) fn finish(self) -> Vec<u8> {
        let checksum = crc32c::crc32c(&self.0);
        self.bytes(&checksum.to_le_bytes()).0
    }
}

/// Reads fields. Its methods return `None` on truncated or invalid input.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameDecoder<'a>(pub(super) &'a [u8]);

impl<'a> FrameDecoder<'a> {
    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn bool(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    pub(super) fn id(&mut self) -> Option<EntryId> {
        Some(EntryId { term: self.u64()?, index: self.u64()? })
    }

    pub(super) fn name(&mut self) -> Option<&'a str> {
        let count = usize::from(self.u8()?);
        str::from_utf8(self.0.split_off(..count)?).ok()
    }

    pub(super) fn counted(&mut self) -> Option<&'a [u8]> {
        let count = usize::try_from(self.u32()?).ok()?;
        self.0.split_off(..count)
    }

    /// Consumes and returns all remaining bytes.
    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
