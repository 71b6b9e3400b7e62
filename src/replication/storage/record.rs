//! Encodes and decodes log records.
//!
//! All numbers are little-endian. A record starts at a multiple of 8 and is padded with zeros.
//!
//! | offset | size | field |
//! |-------:|-----:|-------|
//! |  0 | 3 | `QLR` |
//! |  3 | 1 | kind: see [`Kind::code`] |
//! |  4 | 4 | body length, without the padding |
//! |  8 | 8 | term |
//! | 16 | 8 | index |
//! | 24 | 8 | synced: the segment was synced up to this offset when the record was written |
//! | 32 | 4 | chain: the header checksum of the previous record, across segments |
//! | 36 | 4 | CRC32C of the body and its padding |
//! | 40 | 4 | header checksum: CRC32C of the first 40 bytes, seeded with the segment's salt |
//! | 44 |   | body, padding |
//!
//! The header has its own checksum, so the length can be trusted before the body is read. The salt
//! is random and never leaves the node. Without it, a client could embed a fake record in a body,
//! and recovery would accept it when scanning past a torn record.

use crate::replication::raft::{EntryId, EntryKind};

/// Bytes of a record before its body.
pub(super) const HEADER_BYTES: usize = 44;

/// The maximum body size. It fits SQLite's largest value or statement, and such an entry already
/// takes seconds to write. A header with a larger length is invalid.
pub const BODY_BYTES_MAX: usize = 1 << 30;

/// Records start at multiples of this, so that a search need not try every byte.
pub(super) const ALIGNMENT: usize = 8;

/// The first bytes of every record.
pub(super) const MAGIC: [u8; 3] = *b"QLR";

/// The polynomial of CRC32C, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The type of a record. It determines the meaning of the ID (term and index) in the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Starts a segment. The ID is that of the entry before the segment's first.
    Head,
    /// Sets the hard state. The header holds the term, and the body holds the vote, if any.
    HardState,
    /// Drops the entries after this ID.
    Truncate,
    /// Drops the entries up to and including this ID.
    Compact,
    /// Drops all entries. The log continues after this ID.
    Reset,
    /// An entry.
    Entry(EntryKind),
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Head,
        Self::HardState,
        Self::Truncate,
        Self::Compact,
        Self::Reset,
        Self::Entry(EntryKind::Noop),
        Self::Entry(EntryKind::Command),
        Self::Entry(EntryKind::Membership),
    ];

    /// The kind's byte on disk.
    pub const fn code(self) -> u8 {
        match self {
            Self::Head => 1,
            Self::HardState => 2,
            Self::Truncate => 3,
            Self::Compact => 4,
            Self::Reset => 5,
            Self::Entry(EntryKind::Noop) => 16,
            Self::Entry(EntryKind::Command) => 17,
            Self::Entry(EntryKind::Membership) => 18,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

/// Why the bytes at an offset are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// There are only zeros, or the file ends here.
    #[error("nothing was written there")]
    Blank,
    /// The file ends inside the record.
    #[error("the file ends inside a record")]
    Short,
    /// The header's checksum, magic or kind is wrong.
    #[error("a record's header is broken")]
    Header,
    /// The body's checksum is wrong.
    #[error("a record's body is broken")]
    Body,
    /// The record does not chain to the previous one.
    #[error("a record does not follow the one before it")]
    Chain,
    /// The checksums are valid, but the contents are impossible at this position.
    #[error("a record is out of order or invalid")]
    Order,
    /// The segment before this one is missing.
    #[error("the file before it is missing")]
    Gap,
}

/// A record without its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) id: EntryId,
    /// At most `BODY_BYTES_MAX`.
    pub(super) body_bytes: usize,
    /// The offset up to which the segment was synced when the record was written.
    pub(super) synced: u64,
    /// The header checksum of the previous record.
    pub(super) chain: u32,
    pub(super) body_checksum: u32,
    /// This header's checksum, which the next record repeats as its chain.
    pub(super) checksum: u32,
}

impl Header {
    /// Builds the header for `body`.
    ///
    /// # Panics
    /// If the body exceeds `BODY_BYTES_MAX`. Callers reject such bodies much earlier.
    pub(super) fn new(kind: Kind, id: EntryId, body: &[u8], context: RecordContext) -> Self {
        assert!(body.len() <= BODY_BYTES_MAX, "a body of {} bytes is too long", body.len());
        let body_checksum = body_checksum(body);
        let (RecordContext { salt, synced, chain }, body_bytes) = (context, body.len());
        let mut header = Self { kind, id, body_bytes, synced, chain, body_checksum, checksum: 0 };
        let bytes = header.encode();
        header.checksum = crc32c::crc32c_append(salt, &bytes[..HEADER_BYTES - 4]);
        header
    }

    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(self.body_bytes).expect("the longest body fits 32 bits");
        let mut bytes = [0; HEADER_BYTES];
        bytes[..3].copy_from_slice(&MAGIC);
        bytes[3] = self.kind.code();
        bytes[4..8].copy_from_slice(&length.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.id.term.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.id.index.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.synced.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.chain.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.body_checksum.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    /// Parses a header. Returns `None` if its checksum or a field is invalid.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES], salt: u32) -> Option<Self> {
        let checksum = u32_at(bytes, 40);
        if bytes[..3] != MAGIC
            || crc32c::crc32c_append(salt, &bytes[..HEADER_BYTES - 4]) != checksum
        {
            return None;
        }
        let body_bytes = usize::try_from(u32_at(bytes, 4)).ok()?;
        if body_bytes > BODY_BYTES_MAX {
            return None;
        }
        Some(Self {
            kind: Kind::from_code(bytes[3])?,
            id: EntryId { term: u64_at(bytes, 8), index: u64_at(bytes, 16) },
            body_bytes,
            synced: u64_at(bytes, 24),
            chain: u32_at(bytes, 32),
            body_checksum: u32_at(bytes, 36),
            checksum,
        })
    }

    /// Returns the only salt for which these bytes have a valid checksum, by running the CRC
    /// backwards.
    pub(super) fn salt_of(bytes: &[u8; HEADER_BYTES]) -> u32 {
        let back = |state: u32, _| {
            if state >> 31 == 1 { (state ^ POLYNOMIAL) << 1 | 1 } else { state << 1 }
        };
        let covered = bytes[..HEADER_BYTES - 4].iter();
        !covered
            .rfold(!u32_at(bytes, 40), |state, byte| (0..8).fold(state, back) ^ u32::from(*byte))
    }

    /// The number of bytes from the start of this record to the start of the next.
    pub(super) fn record_bytes(&self) -> u64 {
        (HEADER_BYTES + self.body_bytes + padding(self.body_bytes)) as u64
    }
}

/// The header inputs that depend on the record's position in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordContext {
    pub(super) salt: u32,
    pub(super) synced: u64,
    pub(super) chain: u32,
}

/// The number of padding bytes after a body of this length.
pub(super) const fn padding(body_bytes: usize) -> usize {
    (ALIGNMENT - (HEADER_BYTES + body_bytes) % ALIGNMENT) % ALIGNMENT
}

/// The checksum of a body and its padding.
pub(super) fn body_checksum(body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(body), &[0; ALIGNMENT][..padding(body.len())])
}

/// Adds a whole record to the end of `bytes`.
pub(super) fn push(bytes: &mut Vec<u8>, header: &Header, body: &[u8]) {
    bytes.extend_from_slice(&header.encode());
    bytes.extend_from_slice(body);
    bytes.extend_from_slice(&[0; ALIGNMENT][..padding(body.len())]);
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("the field is within the bytes"))
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("the field is within the bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: RecordContext = RecordContext { salt: 7, synced: 104, chain: 9 };

    #[test]
    fn every_kind_round_trips() {
        for kind in Kind::ALL {
            let header = Header::new(kind, EntryId { term: 3, index: 4 }, b"body", CONTEXT);
            assert_eq!(Header::decode(&header.encode(), CONTEXT.salt), Some(header));
        }
    }

    #[test]
    fn a_flipped_bit_or_a_wrong_salt_is_detected() {
        let id = EntryId { term: 3, index: 4 };
        let bytes = Header::new(Kind::HardState, id, b"n1", CONTEXT).encode();
        assert_eq!(Header::decode(&bytes, CONTEXT.salt + 1), None);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&flipped, CONTEXT.salt), None, "bit {bit}");
        }
    }

    #[test]
    fn records_end_at_multiples_of_eight() {
        for length in 0..32 {
            let body = vec![1; length];
            let header = Header::new(Kind::Head, EntryId::default(), &body, CONTEXT);
            let mut bytes = Vec::new();
            push(&mut bytes, &header, &body);
            assert_eq!(bytes.len() as u64, header.record_bytes());
            assert_eq!(bytes.len() % ALIGNMENT, 0);
        }
    }
}
