//! A whole copy of a captured state in a temporary file, for a full backup or an integrity check.
//!
//! The copy is written at the speed of the local disk, so an upload never has to keep up with the
//! application. Its first pass may mix many states. Later passes rewrite only the pages that
//! differ, which makes them about as quick as a scan.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::capture::{CHUNK_BYTES, PageSink};
use super::error::FollowError;
use super::hints::ChangeHints;
use super::page_set::PageSet;
use super::sums::{PageSum, PageSums};
use super::view::{FileView, normalise};
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::os;
use crate::common::util::hex;
use crate::common::util::stop::Stop;
use crate::engine::check::load::{self, LoadError};
use crate::engine::export::start::{PagesDigest, Start};
use crate::engine::files::header::{
    HEADER_BYTES, JOURNAL_BYTES_AT, ROLLBACK_BYTES, SQLITE_VERSION_AT, reset_counters,
};
use crate::engine::files::mark::AppliedState;
use crate::engine::state_pages::StatePages;
use crate::engine::temporary_vfs;
use crate::replication::storage::checked_file::CheckedFile;

/// The file is a valid database in rollback-journal mode, like any other backup.
pub(crate) struct WholeCopy {
    path: TemporaryPath,
    file: CheckedFile,
    page_bytes: u32,
    pages: u32,
    passes: u32,
    /// The version of the application's SQLite, which tells the check what syntax to expect.
    sqlite_version: u32,
    /// The disk space that the copy must leave to the application.
    min_free: u64,
    /// How the user can choose another disk.
    pub(crate) space_advice: &'static str,
}

/// The two hashes that the record of a full backup needs. Only the first covers the header's
/// counters, so one cannot serve as both.
#[derive(Clone)]
pub(crate) struct CopyHashes {
    /// The SHA-256 of the file, in hex.
    pub(crate) sha256: String,
    /// See [`Start::digest`].
    digest: String,
}

impl WholeCopy {
    pub(crate) fn create(dir: &Path, min_free: u64) -> io::Result<Self> {
        let path = durable::temporary_path(&dir.join(format!("copy-{}", os::random_name())));
        let file = temporary_vfs::create(&path)?;
        Ok(Self {
            path: TemporaryPath::new(path),
            file,
            page_bytes: 0,
            pages: 0,
            passes: 0,
            sqlite_version: 0,
            min_free,
            space_advice: "choose another disk with --state",
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the copy as a database file with this header.
    pub(crate) fn with_header(
        &self,
        header: [u8; HEADER_BYTES],
    ) -> io::Result<impl Read + Send + use<>> {
        let mut rest = self.file.reader();
        rest.read_exact(&mut [0; HEADER_BYTES])?;
        Ok(io::Cursor::new(header).chain(rest))
    }

    /// A checksum of the content, without the header's counters.
    pub(crate) fn content_sum(&self) -> io::Result<u64> {
        let mut sum = 0;
        self.visit(&Stop::default(), |first, pages| {
            for (number, page) in (first..).zip(pages.chunks(self.page_bytes as usize)) {
                sum ^= PageSum::from_page(page).share(number);
            }
            io::Result::Ok(())
        })?;
        Ok(sum)
    }

    /// Calls `visit` with consecutive pages and the number of the first one, for the whole copy.
    pub(crate) fn visit<E: From<io::Error>>(
        &self,
        stop: &Stop,
        mut visit: impl FnMut(u32, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut chunk = vec![0; CHUNK_BYTES as usize];
        for first in (1..=self.pages).step_by((CHUNK_BYTES / self.page_bytes) as usize) {
            stop.check()?;
            let count = self.file.read_at(&mut chunk, self.offset(first))?;
            if first == 1 {
                normalise(&mut chunk, self.pages);
            }
            visit(first, &chunk[..count])?;
        }
        Ok(())
    }

    /// Returns the pages that differ from those of `sums`.
    pub(crate) fn compare(&self, sums: &mut PageSums, stop: &Stop) -> io::Result<PageSet> {
        let mut changed = PageSet::default();
        self.visit(stop, |first, pages| {
            for (number, page) in (first..).zip(pages.chunks(self.page_bytes as usize)) {
                changed.extend((sums.get(number)? != PageSum::from_page(page)).then_some(number));
            }
            io::Result::Ok(())
        })?;
        Ok(changed)
    }

    /// Checks the structure, and returns the number of rows in each table.
    pub(crate) fn check(&self, stop: &Stop) -> Result<BTreeMap<String, u64>, LoadError> {
        load::check_structure(&self.path, stop.should_continue())
    }

    /// Hashes the copy. In the same pass, it calls `visit` as [`Self::visit`] does.
    pub(crate) fn hash(
        &self,
        stop: &Stop,
        mut visit: impl FnMut(u32, &[u8]) -> io::Result<()>,
    ) -> io::Result<CopyHashes> {
        let (mut digest, mut sha256) =
            (PagesDigest::default(), Sha256::new_with_prefix(self.header()?));
        self.visit(stop, |first, pages| {
            sha256.update(if first == 1 { &pages[HEADER_BYTES..] } else { pages });
            digest.update(pages);
            visit(first, pages)
        })?;
        Ok(CopyHashes { sha256: hex::encode(&sha256.finalize()), digest: digest.finish() })
    }

    /// Removes the file's name. Returns the file, and the metadata with which log entries can be
    /// applied to it.
    pub(crate) fn finish(
        self,
        applied_state: &AppliedState,
        hashes: &CopyHashes,
    ) -> io::Result<(CheckedFile, Start)> {
        let mut header = self.header()?;
        normalise(&mut header, self.pages);
        reset_counters(&mut header);
        Ok((self.file, Start::new(applied_state, header, hashes.digest.clone())))
    }

    /// The header as it is stored.
    fn header(&self) -> io::Result<[u8; HEADER_BYTES]> {
        let mut header = [0; HEADER_BYTES];
        self.file.reader().read_exact(&mut header).map(|()| header)
    }

    /// Fails unless the disk has space for this many more bytes.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let (needed, free) = (bytes.saturating_add(self.min_free), os::free_bytes(&self.path)?);
        if free >= needed {
            return Ok(());
        }
        let dir = self.path.parent().unwrap_or(&self.path).display();
        let text = format!(
            "a temporary copy needs {needed} bytes in {dir} (including min_free), but only {free} \
             are free. Free some space there, or {}",
            self.space_advice
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    fn offset(&self, page: u32) -> u64 {
        u64::from(page - 1) * u64::from(self.page_bytes)
    }
}

impl StatePages for WholeCopy {
    fn page_bytes(&self) -> u32 {
        self.page_bytes
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        self.file.read_at(into, self.offset(number)).map(drop)
    }
}

impl PageSink for WholeCopy {
    fn begin(&mut self, view: &FileView) -> Result<(), FollowError> {
        self.check_space(view.bytes().saturating_sub(self.file.length()))?;
        self.sqlite_version = view.sqlite_version();
        (self.page_bytes, self.pages) = (view.page_bytes, view.pages);
        self.passes += 1;
        Ok(self.file.set_length(view.bytes())?)
    }

    fn put(&mut self, first: u32, pages: &[u8], _: &ChangeHints) -> Result<(), FollowError> {
        let mut pages = std::borrow::Cow::Borrowed(pages);
        if first == 1 {
            let header = pages.to_mut();
            reset_counters(header);
            header[SQLITE_VERSION_AT..HEADER_BYTES]
                .copy_from_slice(&self.sqlite_version.to_be_bytes());
            header[JOURNAL_BYTES_AT..][..ROLLBACK_BYTES.len()].copy_from_slice(&ROLLBACK_BYTES);
        }
        if self.passes == 1 {
            // The application may have used the space since the pass began.
            self.check_space(pages.len() as u64)?;
            return Ok(self.file.write_at(&pages, self.offset(first))?);
        }
        let (mut stored, page_bytes) = (vec![0; pages.len()], self.page_bytes as usize);
        self.file.read_at(&mut stored, self.offset(first))?;
        let pairs = (first..).zip(pages.chunks(page_bytes).zip(stored.chunks(page_bytes)));
        for (number, (page, _)) in pairs.filter(|(_, (page, stored))| page != stored) {
            self.file.write_at(page, self.offset(number))?;
        }
        Ok(())
    }

    fn wants_whole_pass(&self) -> bool {
        self.passes == 1
    }
}
