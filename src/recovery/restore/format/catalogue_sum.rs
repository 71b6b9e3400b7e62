//! The checksum of the catalogue (the JSON list of backups at a target).
//!
//! A changed digit leaves the JSON valid, and could make an old backup appear to be the newest. A
//! CRC-32C is therefore stored as the file's first key, and covers all bytes after its line. Older
//! releases ignore the key and drop it when they rewrite the file, so a catalogue without it is
//! accepted.

use std::io::{self, Read};

use super::catalogue::{Catalogue, CatalogueError};
use crate::common::util::compact_bytes::CompactBytes;

/// The bytes with which a catalogue that has a checksum begins.
const KEY: &str = "{\n  \"crc32c\": ";

/// The start of the file up to and including the checksum.
fn head(crc32c: u32) -> Vec<u8> {
    format!("{KEY}\"{crc32c:08x}\",").into_bytes()
}

impl Catalogue {
    /// The content of the file, with its checksum.
    pub(crate) fn summed(&self) -> impl Read + use<> {
        let bytes = self.to_compact();
        io::Cursor::new(head(bytes.crc32c(1, bytes.length()))).chain(bytes.reader(1))
    }

    pub(in crate::recovery::restore) fn parse_summed(bytes: &[u8]) -> Result<Self, CatalogueError> {
        Self::read_summed(&bytes.into(), false)
    }

    /// Like [`Self::read`], but also verifies the checksum. It is meant for readers that can work
    /// without a catalogue.
    pub(in crate::recovery::restore) fn read_summed(
        bytes: &CompactBytes,
        folds: bool,
    ) -> Result<Self, CatalogueError> {
        if !Self::has_valid_sum(bytes) {
            return Err(CatalogueError::Damaged("its checksum does not match".to_owned()));
        }
        Self::read(bytes, folds)
    }

    /// Also true for a catalogue without a checksum.
    pub(crate) fn has_valid_sum(bytes: &CompactBytes) -> bool {
        let start = head(0).len() as u64;
        let stored = bytes.part(0, start);
        !stored.starts_with(KEY.as_bytes())
            || bytes.length() < start
            || stored == head(bytes.crc32c(start, bytes.length()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_never_parses_as_a_different_catalogue() {
        let catalogue = Catalogue { sequence: 7, ..Catalogue::default() };
        let bytes = io::read_to_string(catalogue.summed()).unwrap().into_bytes();
        assert_eq!(Catalogue::parse_summed(&bytes).as_ref(), Ok(&catalogue));
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(
                Catalogue::parse_summed(&changed).iter().all(|parsed| *parsed == catalogue),
                "{bit}"
            );
        }
    }
}
