//! Applies the page changes of log entries directly to a database file that no connection has open.
//! A restore uses this to replay the archived log on top of a backup.
//!
//! Through SQLite, each changed page would be written to the WAL and then to the file, with syncs
//! in between. A restore needs neither, because it discards the file after any error.

use std::io;
use std::sync::Arc;

use super::changes::{COUNTERS, ChainChecksum, ChangeDecoder, peek_page_bytes, without_counters};
use crate::common::util::stop::Stop;
use crate::engine::export::start::{PagesDigest, Start};
use crate::engine::files::header::{
    DatabaseHeader, HEADER_BYTES, JOURNAL_BYTES_AT, ROLLBACK_BYTES,
};
use crate::engine::files::mark::AppliedState;
use crate::engine::state_machine::{PagesTask, Written};
use crate::engine::state_pages::{FileState, StatePages};
use crate::engine::virtual_file::VirtualDatabase;
use crate::replication::storage::checked_file::CheckedFile;

const DIGEST_CHUNK_BYTES: usize = 256 << 10;

pub(crate) struct PatchedFile {
    file: CheckedFile,
    /// The original header. Its counters are preserved, because entries do not cover them.
    header: [u8; HEADER_BYTES],
    /// A buffer for one page. Empty if the header's page count does not match the file's length.
    page: Vec<u8>,
    /// The length of the file.
    bytes: u64,
    /// The applied state after the last entry.
    pub(crate) applied_state: AppliedState,
}

impl PatchedFile {
    /// Wraps `file`, which holds the backup that `start` describes.
    pub(crate) fn open(file: CheckedFile, start: &Start) -> io::Result<Self> {
        let (header, bytes, applied_state) =
            (start.header, file.length(), start.applied_state.clone());
        file.write_at(&header, 0)?;
        let parsed = DatabaseHeader::parse(&header)
            .ok()
            .filter(|parsed_header| parsed_header.bytes() == Some(bytes));
        let page = vec![0; parsed.map_or(0, |parsed_header| parsed_header.page_bytes as usize)];
        Ok(Self { file, header, page, bytes, applied_state })
    }

    /// Applies the next entry. Returns `None`, and changes nothing, if the entry must be applied
    /// through SQLite: for a new page size, or a header with a stale page count. `earlier` is a
    /// database on top of [`Self::pages`] that must keep its content.
    pub(crate) fn write(
        &mut self,
        entry: &mut PagesTask<'_>,
        earlier: Option<&VirtualDatabase>,
    ) -> io::Result<Option<Written>> {
        let (id, stamp, pages) = (entry.id, Some(entry.stamp), entry.pages);
        if self.applied_state.chain != Some(pages.from) {
            self.applied_state.advance(id, stamp, false);
            return Ok(Some(Written::Void));
        }
        if peek_page_bytes(entry.changes) != Some(self.page.len()) {
            return Ok(None);
        }
        let mut changes = ChangeDecoder::new(&mut *entry.changes, ChainChecksum(pages.from))?;
        let bytes = self.bytes_of(changes.pages);
        let keep = |number| earlier.map_or(Ok(()), |earlier| earlier.keep_page(number));
        // Page 1 is written again at the end if the entry has another version of it.
        keep(1)?;
        let lost = (changes.pages..u32::MAX).take_while(|kept| self.bytes_of(*kept) < self.bytes);
        lost.map(|kept| kept + 1).try_for_each(keep)?;
        if bytes != self.bytes {
            self.file.set_length(bytes)?;
            self.bytes = bytes;
        }
        while let Some(number) = changes.next_page()? {
            keep(number)?;
            let offset = self.bytes_of(number - 1);
            self.file.read_at(&mut self.page, offset)?;
            if number == 1 {
                without_counters(number, &mut self.page);
                // The leader's header may still have had a page count of 0.
                changes.patch_first(&mut self.page, &[[0; 4]])?;
            } else {
                changes.patch(&mut self.page)?;
            }
            self.write_page(number)?;
        }
        if changes.chain().0 != pages.to {
            let Some(first) = changes.other_first(ChainChecksum(pages.to)) else {
                return Ok(Some(Written::Differs));
            };
            self.page = first;
            self.write_page(1)?;
        }
        self.applied_state.chain = Some(pages.to);
        self.applied_state.settings.foreign_keys = pages.foreign_keys;
        self.applied_state.advance(id, stamp, pages.has_changes);
        Ok(Some(Written::Done))
    }

    /// The pages of the file, which change with the next entry.
    pub(crate) fn pages(&self) -> io::Result<Arc<dyn StatePages>> {
        Ok(Arc::new(FileState::new(self.file.clone())?))
    }

    /// Switches the header to a rollback journal, so that the database needs no WAL, and returns
    /// it.
    pub(crate) fn finish(self) -> io::Result<CheckedFile> {
        self.file.write_at(&ROLLBACK_BYTES, JOURNAL_BYTES_AT as u64).map(|()| self.file)
    }

    /// Computes the digest of the pages, as `export::start::digest` does for a live database.
    pub(crate) fn digest(&self, stop: &Stop) -> io::Result<String> {
        let (mut digest, mut chunk) = (PagesDigest::default(), vec![0; DIGEST_CHUNK_BYTES]);
        for at in (0..self.bytes).step_by(DIGEST_CHUNK_BYTES) {
            stop.check()?;
            let count = self.file.read_at(&mut chunk, at)?;
            if at == 0 {
                without_counters(1, &mut chunk);
            }
            digest.update(&chunk[..count]);
        }
        Ok(digest.finish())
    }

    /// Verifies the file's checksums, and releases the file so that SQLite can open it.
    pub(crate) fn release(&self) -> io::Result<()> {
        self.file.release();
        self.file.verify()
    }

    fn bytes_of(&self, pages: u32) -> u64 {
        u64::from(pages) * self.page.len() as u64
    }

    fn write_page(&mut self, number: u32) -> io::Result<()> {
        if number == 1 {
            for range in COUNTERS {
                self.page[range.clone()].copy_from_slice(&self.header[range]);
            }
        }
        self.file.write_at(&self.page, self.bytes_of(number - 1))
    }
}
