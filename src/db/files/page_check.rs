//! Verifies the pages read in one read transaction against the main file's checksums.
//!
//! Pages with a version in the WAL are skipped until they are checkpointed. No checkpoint can write
//! the other pages during the transaction, so a mismatch means corruption.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use super::page_sums::{self, Sums, Verdict};
use super::wal;

/// A page verifier for one database file, as of the start of a read transaction.
#[derive(Debug)]
pub(in crate::db) struct Witness {
    path: PathBuf,
    name: String,
    /// Frames of the WAL that the main file may lack.
    frames: u32,
    /// The sorted page numbers in those frames.
    in_wal: OnceLock<Vec<u32>>,
    sums: Sums,
}

impl Witness {
    pub(in crate::db) fn new(path: PathBuf, frames: u32, sums: Sums) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { path, name, frames, in_wal: OnceLock::new(), sums }
    }

    /// The path of the database file.
    pub(in crate::db) fn path(&self) -> &PathBuf {
        &self.path
    }

    pub(in crate::db) fn name(&self) -> &str {
        &self.name
    }

    /// The checksum that a page of the main file should have.
    pub(in crate::db) fn expected_sum(&self, page: u32) -> Option<u32> {
        self.sums.of(page)
    }

    /// Whether the WAL has a version of the page. If not, the main file has the current one.
    pub(in crate::db) fn is_in_wal(&self, page: u32, page_bytes: u32) -> io::Result<bool> {
        let in_wal = if let Some(in_wal) = self.in_wal.get() {
            in_wal
        } else {
            let found = wal::pages_in(&wal::path_of(&self.path), page_bytes, self.frames)?;
            self.in_wal.get_or_init(|| found)
        };
        Ok(in_wal.binary_search(&page).is_ok())
    }

    /// Whether the page changed without a transaction writing it. Fails if the WAL is unreadable.
    pub(in crate::db) fn denies(&self, page: u32, bytes: &[u8]) -> io::Result<bool> {
        let page_bytes = u32::try_from(bytes.len()).expect("a page has 65,536 bytes at most");
        if self.is_in_wal(page, page_bytes)? {
            return Ok(false);
        }
        Ok(self.sums.compare(&self.name, page, page_sums::sum(bytes)) == Verdict::Changed)
    }

    /// Verifies a page being copied. A mismatch raises the alarm and returns `InvalidData`.
    pub(in crate::db) fn check(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        if !self.denies(page, bytes)? {
            return Ok(());
        }
        self.sums.raise_alarm();
        let what = format!(
            "page {page} of {} has changed, and no transaction wrote it: nothing is copied from a \
             damaged database",
            self.path.display()
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, what))
    }
}
