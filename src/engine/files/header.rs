//! Parses and validates the 100-byte header of a SQLite file. Does no I/O.

use crate::engine::check::error::LoadError;

/// Bytes of the header (SQLite: fileformat2.html, section 1.3).
pub(crate) const HEADER_BYTES: usize = 100;

/// A file with this prefix is treated as a database and must have a valid header.
pub(crate) const MAGIC_PREFIX: &[u8] = b"SQLite format";

pub(super) const MAGIC: &[u8] = b"SQLite format 3\0";

/// Header offset of the two journal mode bytes (SQLite: fileformat2.html, section 1.3.3).
pub const JOURNAL_BYTES_AT: usize = 18;

/// The journal mode bytes of a WAL database.
pub const WAL_BYTES: [u8; 2] = [2, 2];

/// The journal mode bytes of a rollback-journal database.
pub const ROLLBACK_BYTES: [u8; 2] = [1, 1];

/// Header offset of the last writer's SQLite version, which is the last field.
pub(crate) const SQLITE_VERSION_AT: usize = 96;

/// How text is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextEncoding {
    Utf8,
    Utf16Little,
    Utf16Big,
}

/// A parsed database header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseHeader {
    /// Bytes of a page: a power of two from 512 to 65,536.
    pub page_bytes: u32,
    /// Page count. `None` if the last writer was too old to maintain this field.
    pub pages: Option<u32>,
    /// How text is stored.
    pub encoding: TextEncoding,
    /// Whether the database is in WAL mode.
    pub is_wal: bool,
    /// `PRAGMA user_version`.
    pub user_version: i32,
    /// `PRAGMA application_id`.
    pub application_id: i32,
    /// The last writer's SQLite version, such as 3051003 for 3.51.3. 0 in an empty database.
    pub sqlite_version: u32,
}

impl DatabaseHeader {
    /// Parses the header. An invalid field yields [`LoadError::Header`].
    pub(crate) fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Self, LoadError> {
        let wrong = |problem: String| Err(LoadError::Header(problem));
        if &bytes[..16] != MAGIC {
            return wrong("its first 16 bytes are not those of SQLite 3".to_owned());
        }
        let page_bytes = match u32::from(u16::from_be_bytes([bytes[16], bytes[17]])) {
            1 => 65_536,
            other => other,
        };
        if !page_bytes.is_power_of_two() || page_bytes < 512 {
            return wrong(format!("a page size of {page_bytes} bytes cannot be"));
        }
        if bytes[18] > 2 || bytes[19] > 2 {
            return wrong("it needs a later version of SQLite".to_owned());
        }
        if bytes[18] == 0 || bytes[19] == 0 || bytes[21..24] != [64, 32, 32] {
            return wrong("its format fields are damaged".to_owned());
        }
        if page_bytes - u32::from(bytes[20]) < 480 {
            return wrong(format!("it reserves {} bytes of each page", bytes[20]));
        }
        if word(bytes, 44) > 4 {
            return wrong(format!("its schema format is {}, not 1 to 4", word(bytes, 44)));
        }
        let encoding = match word(bytes, 56) {
            // An empty database has 0 here.
            0 | 1 => TextEncoding::Utf8,
            2 => TextEncoding::Utf16Little,
            3 => TextEncoding::Utf16Big,
            other => return wrong(format!("its text encoding is {other}, not 1 to 3")),
        };
        // The page count at offset 28 is valid only if the change counters at 24 and 92 are equal.
        let pages = (word(bytes, 24) == word(bytes, 92)).then(|| word(bytes, 28));
        Ok(Self {
            page_bytes,
            pages: pages.filter(|pages| *pages > 0),
            encoding,
            is_wal: bytes[18] == 2,
            user_version: word(bytes, 60).cast_signed(),
            application_id: word(bytes, 68).cast_signed(),
            sqlite_version: word(bytes, SQLITE_VERSION_AT),
        })
    }

    /// The database size in bytes, if the header records it.
    pub(in crate::engine) fn bytes(&self) -> Option<u64> {
        self.pages.map(|pages| u64::from(pages) * u64::from(self.page_bytes))
    }

    /// Checks that the file is not truncated. It may be longer than the header specifies, because
    /// SQLite can preallocate space (SQLite: c3ref/c_fcntl_begin_atomic_write.html,
    /// `SQLITE_FCNTL_CHUNK_SIZE`).
    ///
    /// # Errors
    /// [`LoadError::Short`] or [`LoadError::Ragged`].
    pub(in crate::engine) fn check_length(&self, found: u64) -> Result<(), LoadError> {
        let page_bytes = self.page_bytes;
        match (self.pages, self.bytes()) {
            (Some(pages), Some(declared)) if found < declared => {
                Err(LoadError::Short { pages, page_bytes, found })
            }
            (None, _) if found == 0 || !found.is_multiple_of(u64::from(page_bytes)) => {
                Err(LoadError::Ragged { page_bytes, found })
            }
            _ => Ok(()),
        }
    }
}

/// The big-endian number at an offset.
#[inline]
pub(in crate::engine) fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// Sets the counters, which differ between nodes, to valid values that are the same everywhere.
pub(in crate::engine) fn reset_counters(header: &mut [u8]) {
    // The page count is valid only if the counters at 24 and 92 are equal. 96 is SQLite's version.
    for (at, value) in [(24, 1), (92, 1), (96, rusqlite::version_number())] {
        header[at..at + 4].copy_from_slice(&value.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(change: impl Fn(&mut [u8; HEADER_BYTES])) -> Result<DatabaseHeader, LoadError> {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..16].copy_from_slice(MAGIC);
        bytes[16..24].copy_from_slice(&[16, 0, 2, 2, 0, 64, 32, 32]);
        bytes[31] = 9;
        bytes[47] = 4;
        bytes[59] = 1;
        change(&mut bytes);
        DatabaseHeader::parse(&bytes)
    }

    #[test]
    fn reads_what_sqlite_writes() {
        let good = header(|_| ()).unwrap();
        assert_eq!((good.page_bytes, good.pages), (4096, Some(9)));
        assert_eq!(
            header(|bytes| bytes[16..18].copy_from_slice(&[0, 1])).unwrap().page_bytes,
            65_536
        );
        assert_eq!(header(|bytes| bytes[24] = 1).unwrap().pages, None);
        assert_eq!(header(|bytes| bytes[59] = 3).unwrap().encoding, TextEncoding::Utf16Big);
    }

    #[test]
    fn rejects_invalid_fields() {
        for (at, value) in
            [(4, b'X'), (17, 9), (16, 0), (18, 3), (19, 0), (22, 1), (47, 5), (59, 4)]
        {
            assert!(header(|bytes| bytes[at] = value).is_err(), "byte {at} = {value}");
        }
    }

    #[test]
    fn checks_the_file_length() {
        let good = header(|_| ()).unwrap();
        assert!(good.check_length(9 * 4096).is_ok());
        assert!(matches!(good.check_length(8 * 4096), Err(LoadError::Short { .. })));
        assert!(good.check_length(99 * 4096).is_ok(), "room for more");
        let old = header(|bytes| bytes[24] = 1).unwrap();
        assert!(matches!(old.check_length(9 * 4096 + 1), Err(LoadError::Ragged { .. })));
    }
}
