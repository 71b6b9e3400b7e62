//! Tells a snapshot which pages it may read straight from the main file, without SQLite.
//!
//! Pages with a version in the WAL are left out. No checkpoint can write the other pages during the
//! transaction.

use std::sync::OnceLock;

use super::page_sums::Sums;

/// Knows where the pages of a database are, as of the start of a read transaction.
#[derive(Debug)]
pub(in crate::db) struct Witness {
    name: String,
    /// Frames of the WAL that the main file may lack.
    frames: u32,
    /// The sorted page numbers in those frames.
    in_wal: OnceLock<Vec<u32>>,
    pub(in crate::db) sums: Sums,
}

impl Witness {
    pub(in crate::db) fn new(frames: u32, sums: Sums) -> Self {
        let name = sums.database().file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { name, frames, in_wal: OnceLock::new(), sums }
    }

    pub(in crate::db) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the WAL has a version of the page. If not, the main file has the current one.
    pub(in crate::db) fn is_in_wal(&self, page: u32) -> bool {
        let in_wal = self.in_wal.get_or_init(|| self.sums.pages_in_wal(self.frames));
        in_wal.binary_search(&page).is_ok()
    }
}
