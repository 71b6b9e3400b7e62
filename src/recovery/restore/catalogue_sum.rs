//! The checksum of the catalogue (the JSON list of backups at a target).
//!
//! A changed digit leaves the JSON valid, and could make an old backup appear to be the newest. A
//! CRC-32C is therefore stored as the file's first key, and covers all bytes after its line. Older
//! releases ignore the key and drop it when they rewrite the file, so a catalogue without it is
//! accepted.

use super::catalogue::{Catalogue, CatalogueError};

/// The bytes with which a catalogue that has a checksum begins.
const KEY: &str = "{\n  \"crc32c\": ";

/// The start of the file up to and including the checksum of `rest`.
fn head(rest: &[u8]) -> String {
    format!("{KEY}\"{:08x}\",", crc32c::crc32c(rest))
}

impl Catalogue {
    pub(crate) fn to_summed_bytes(&self) -> Vec<u8> {
        let rest = &self.to_bytes()[1..];
        [head(rest).as_bytes(), rest].concat()
    }

    /// Like [`Self::parse`], but also verifies the checksum. It is meant for readers that can work
    /// without a catalogue.
    pub(super) fn parse_summed(bytes: &[u8]) -> Result<Self, CatalogueError> {
        if bytes.starts_with(KEY.as_bytes())
            && let Some((stored, rest)) = bytes.split_at_checked(head(&[]).len())
            && stored != head(rest).as_bytes()
        {
            return Err(CatalogueError::Damaged("its checksum does not match".to_owned()));
        }
        Self::parse(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_never_parses_as_a_different_catalogue() {
        let catalogue = Catalogue { sequence: 7, ..Catalogue::default() };
        let bytes = catalogue.to_summed_bytes();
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
