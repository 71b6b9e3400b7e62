//! The form in which a target stores the `FileRecord` of a protected file's state.
//!
//! Each full backup and each log entry has such a record, as the text `HEADER` or `HEADER:PLACE`
//! with both parts in base64. `HEADER` holds the 18 bytes of the file's header that the stored
//! page 1 lacks, and 8 bytes that identify the file. `PLACE` is a [`FilePlace`] as JSON. An entry
//! leaves it out unless it has changed, because every replay begins with a full backup. A backup's
//! record is listed in unencrypted files, so at an encrypted target its `PLACE` is encrypted
//! separately.

use std::ops::Range;
use std::path::Path;
use std::{fmt, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};

use crate::common::encrypt::{Identities, Recipients};
use crate::common::util::streams;
use crate::engine::files::header::{HEADER_BYTES, WAL_BYTES, word};
use crate::engine::follow::record::{Access, FileRecord};

/// The fields that are normalised in a stored page 1: the journal mode, the change counter and the
/// page count, and the counter and version of the last writer (SQLite: fileformat2.html, 1.3).
const NORMALISED: [Range<usize>; 3] = [18..20, 24..32, 92..HEADER_BYTES];
const NORMALISED_BYTES: usize = 18;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) header: HeaderFields,
    identity: u64,
    place: Option<Vec<u8>>,
}

/// The original values of the normalised fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeaderFields([u8; NORMALISED_BYTES]);

/// Where a protected file was, and who could open it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FilePlace {
    /// Without symbolic links. Bytes that are not UTF-8 are replaced.
    pub(crate) path: String,
    pub(crate) access: Access,
    /// From the innermost one to the root.
    pub(crate) directories: Vec<Access>,
}

impl FilePlace {
    fn new(record: &FileRecord) -> Self {
        let FileRecord { path, access, directories, .. } = record.clone();
        Self { path, access, directories }
    }

    pub(crate) fn is_at(&self, canonical: &Path) -> bool {
        canonical.to_string_lossy() == self.path
    }
}

impl HeaderFields {
    pub(crate) fn is_wal(self) -> bool {
        self.0.starts_with(&WAL_BYTES)
    }

    fn counter(self) -> u32 {
        word(&self.0, NORMALISED[0].len())
    }

    pub(crate) fn write_to(self, header: &mut [u8; HEADER_BYTES]) {
        for (at, byte) in NORMALISED.into_iter().flatten().zip(self.0) {
            header[at] = byte;
        }
    }
}

impl StoredRecord {
    /// Leaves out the place if the record of the state `before` has the same one.
    pub(crate) fn new(record: &FileRecord, before: Option<&FileRecord>) -> Option<Self> {
        let header = record.header_bytes()?;
        let header = HeaderFields(NORMALISED.map(|range| &header[range]).concat().try_into().ok()?);
        let place = Some(FilePlace::new(record))
            .filter(|place| Some(place) != before.map(FilePlace::new).as_ref());
        let place = place.and_then(|place| serde_json::to_vec(&place).ok());
        Some(Self { header, identity: record.identity, place })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':').map(|part| BASE64.decode(part).ok());
        let first = parts.next()??;
        let (header, identity) = first.split_first_chunk()?;
        let identity = identity.try_into().map_or(0, u64::from_le_bytes);
        Some(Self { header: HeaderFields(*header), identity, place: parts.next().flatten() })
    }

    /// Whether `now` describes the same file, which has not gone back to an earlier content as far
    /// as its change counter shows.
    pub(crate) fn is_continued_by(&self, now: &FileRecord) -> bool {
        let commits = now.counter().map(|now| now.wrapping_sub(self.header.counter()));
        self.identity == now.identity && commits.is_some_and(|count| count.cast_signed() >= 0)
    }

    pub(crate) fn encrypt(&mut self, recipients: &Recipients) -> io::Result<()> {
        if let Some(place) = &mut self.place {
            *place = streams::read_prefix(recipients.encrypt(place.as_slice())?, u64::MAX)?;
        }
        Ok(())
    }

    /// Returns `None` if the record has no place, or none that can be read.
    pub(crate) fn place(&self, keys: &Identities) -> Option<FilePlace> {
        serde_json::from_reader(keys.open(self.place.as_deref()?).ok()?).ok()
    }
}

impl fmt::Display for StoredRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode([&self.header.0[..], &self.identity.to_le_bytes()].concat()))?;
        self.place.iter().try_for_each(|place| write!(f, ":{}", BASE64.encode(place)))
    }
}
