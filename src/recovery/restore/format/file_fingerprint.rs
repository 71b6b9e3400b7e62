//! The fingerprint of a stored file: its size and checksums.
//!
//! The leader records it when it uploads an archive file. The daily check compares it with the
//! bucket's listing, and so detects a changed file without downloading it.

use std::io::{self, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

use crate::common::util::hex;
use crate::recovery::backends::ListedFile;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct FileFingerprint {
    pub(crate) bytes: u64,
    /// `None` if only a listing has described the file.
    pub(crate) crc32c: Option<u32>,
    /// The service's checksum. On S3 it is the MD5, except with KMS or a multipart upload.
    pub(crate) tag: String,
}

impl FileFingerprint {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let tag = hex::encode(&Md5::digest(bytes));
        Self { bytes: bytes.len() as u64, crc32c: Some(crc32c::crc32c(bytes)), tag }
    }

    pub(crate) fn from_listing(file: &ListedFile) -> Self {
        let tag = file.checksum.clone().unwrap_or_default();
        Self { bytes: file.bytes.unwrap_or(0), crc32c: None, tag }
    }

    /// Whether everything that the listing reports about the file matches this fingerprint.
    pub(crate) fn matches(&self, file: &ListedFile) -> bool {
        let crc32c = self.crc32c.map(|sum| STANDARD.encode(sum.to_be_bytes()));
        file.bytes.is_none_or(|bytes| bytes == self.bytes)
            && (file.checksum == crc32c
                || file.checksum.as_ref().is_none_or(|checksum| *checksum == self.tag))
    }
}

/// Records the size and the CRC-32C of the bytes that are read through it.
pub(crate) struct FingerprintingReader<'r>(
    pub(crate) &'r mut dyn Read,
    pub(crate) &'r mut FileFingerprint,
);

impl Read for FingerprintingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(source, fingerprint) = self;
        let count = source.read(buffer)?;
        fingerprint.bytes += count as u64;
        fingerprint.crc32c =
            Some(crc32c::crc32c_append(fingerprint.crc32c.unwrap_or(0), &buffer[..count]));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_matches_only_its_md5_or_crc32c() {
        for (bytes, checksum, fits) in [
            (Some(9), Some("25f9e794323b453885f5181f1b624d0b"), true),
            (Some(9), Some("4waSgw=="), true),
            (None, None, true),
            (Some(9), Some("35f9e794323b453885f5181f1b624d0b"), false),
            (Some(8), None, false),
        ] {
            let checksum = checksum.map(str::to_owned);
            let file = ListedFile { bytes, checksum, ..ListedFile::default() };
            assert_eq!(FileFingerprint::from_bytes(b"123456789").matches(&file), fits, "{file:?}");
        }
    }
}
