//! Read access to the pages of one fixed state of a database, wherever they are stored.
//! `engine::virtual_file` presents such a state to SQLite as a database file.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::files::header::{DatabaseHeader, HEADER_BYTES};
use crate::common::os::fs::File;
use crate::replication::storage::checked_file::CheckedFile;

/// The pages of a database that does not change.
pub(crate) trait StatePages: Send + Sync {
    fn page_bytes(&self) -> u32;

    /// The number of pages, which is at least 1.
    fn pages(&self) -> u32;

    /// Fills `into` with one whole page, counted from 1. The call fails rather than return a wrong
    /// page.
    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()>;
}

/// A database in a file, without its journals.
pub(crate) struct FileState {
    file: PageFile,
    page_bytes: u32,
}

enum PageFile {
    Temporary(CheckedFile),
    /// With its length.
    Plain(File, u64),
}

impl PageFile {
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        match self {
            Self::Temporary(file) => file.read_at(into, at).map(drop),
            Self::Plain(file, _) => file.read_exact_at(into, at),
        }
    }

    fn length(&self) -> u64 {
        match self {
            Self::Temporary(file) => file.length(),
            Self::Plain(_, length) => *length,
        }
    }
}

impl FileState {
    pub(crate) fn new(file: CheckedFile) -> io::Result<Self> {
        Self::with_header(PageFile::Temporary(file))
    }

    /// A temporary file is read with its checksums. No connection of this process may have a lock
    /// on the file, because closing it would release that lock.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        if let Some(file) = CheckedFile::find(path) {
            return Self::new(file);
        }
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Self::with_header(PageFile::Plain(file, length))
    }

    fn with_header(file: PageFile) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        file.read_at(&mut header, 0)?;
        let page_bytes = DatabaseHeader::parse(&header).map_err(io::Error::other)?.page_bytes;
        Ok(Self { file, page_bytes })
    }
}

impl StatePages for FileState {
    fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    fn pages(&self) -> u32 {
        u32::try_from(self.file.length() / u64::from(self.page_bytes)).unwrap_or(u32::MAX)
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.file.read_at(into, u64::from(number - 1) * u64::from(self.page_bytes))
    }
}
