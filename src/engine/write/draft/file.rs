//! The files that SQLite sees in place of real ones.
//!
//! There are three kinds: the database of a draft (the leader's copy-on-write overlay) or of a
//! virtual database, its rollback journal, and temporary files with checksums. Each belongs to one
//! connection and need not survive a crash, so none has locks or syncs.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rusqlite::ffi;

use super::{Draft, PagedFile, SpillCounter, SpooledFile};
use crate::common::os;
use crate::engine::run::fault::{
    Fault, FaultKind, PageCorruption, UnreadableState, note_disk_full,
};
use crate::engine::run::meanwhile;
use crate::engine::vfs_adapter::{OpenRequest, OpenResult, ResultCode, VfsFile};
use crate::replication::storage::checked_file::CheckedFile;

thread_local! {
    /// The first failure of one of these files on this thread since [`unless_files_fail`] began.
    /// SQLite's `xOpen` does not tell to which connection a temporary file belongs, so the file's
    /// methods, such as `xWrite`, have no owner to report to.
    static FAILURE: RefCell<Option<Fault>> = const { RefCell::new(None) };
}

/// The state that the VFS needs to open the files of a draft or of a virtual database.
pub(in crate::engine) struct DraftFiles<F: ?Sized = Draft> {
    pub(in crate::engine) draft: Arc<Mutex<F>>,
    /// The directory to which the journal spills.
    pub(in crate::engine) folder: PathBuf,
    pub(in crate::engine) spills: SpillCounter,
}

pub(in crate::engine) type PagedFiles = DraftFiles<dyn PagedFile>;

impl PagedFiles {
    pub(in crate::engine) fn new(
        file: &Arc<Mutex<impl PagedFile + 'static>>,
        folder: &Path,
    ) -> Self {
        let draft = Arc::clone(file);
        Self { draft, folder: folder.to_owned(), spills: SpillCounter::default() }
    }
}

/// The storage behind an open file.
enum FileStorage {
    Database(Arc<Mutex<dyn PagedFile>>),
    Journal(SpooledFile),
    Temporary(CheckedFile),
}

/// Opens the draft's database or journal. Returns `None` for other files, such as sort files.
pub(in crate::engine) fn open(
    files: &PagedFiles,
    request: &OpenRequest<'_>,
) -> Option<Box<dyn VfsFile>> {
    if request.has(ffi::SQLITE_OPEN_MAIN_DB) {
        Some(Box::new(FileStorage::Database(Arc::clone(&files.draft))))
    } else if request.has(ffi::SQLITE_OPEN_MAIN_JOURNAL) {
        Some(Box::new(FileStorage::Journal(files.spills.file(&files.folder))))
    } else {
        None
    }
}

/// Passes a temporary file to SQLite, or the failure to create one.
pub(in crate::engine) fn open_temporary(created: io::Result<CheckedFile>) -> OpenResult {
    let file = created.map_err(|error| report(&error, ffi::SQLITE_CANTOPEN))?;
    Ok(Box::new(FileStorage::Temporary(file)))
}

/// Runs SQL, and fails if one of these files has failed. SQLite does not report an error during a
/// rollback, because it expects the next connection to finish the rollback from the journal. No
/// other connection ever opens these journals.
pub(crate) fn unless_files_fail<T>(work: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    FAILURE.set(None);
    match (work(), FAILURE.take()) {
        // Half a rollback can look like a damaged database.
        (Ok(_) | Err(Fault { kind: FaultKind::Damaged, .. }), Some(failure)) => Err(failure),
        (done, _) => done,
    }
}

/// Records a failure, and returns its result code. `otherwise` is the code for a general I/O error.
fn report(error: &io::Error, otherwise: ResultCode) -> ResultCode {
    FAILURE.set(FAILURE.take().or_else(|| Some(Fault::unwritable(error))));
    if UnreadableState::note(error) {
        return UnreadableState::CODE;
    }
    log::error!("a draft or a temporary file of the database: {error}");
    if !os::is_no_room(error) {
        return otherwise;
    }
    note_disk_full();
    ffi::SQLITE_FULL
}

impl VfsFile for FileStorage {
    fn read(&mut self, into: &mut [u8], offset: u64) -> ResultCode {
        let result = match self {
            Self::Database(draft) => os::lock(draft).read_at(into, offset),
            Self::Journal(journal) => journal.read_at(into, offset),
            Self::Temporary(file) => file.read_at(into, offset),
        };
        match result {
            Ok(count) if count < into.len() => ffi::SQLITE_IOERR_SHORT_READ,
            Ok(_) => ffi::SQLITE_OK,
            Err(error) if PageCorruption::is(&error) => ffi::SQLITE_CORRUPT,
            Err(error) => report(&error, ffi::SQLITE_IOERR_READ),
        }
    }

    fn write(&mut self, bytes: &[u8], offset: u64) -> ResultCode {
        // The journal gets a 4-byte number before and after each page. The callback reads the
        // clock, so it is skipped for those writes.
        if bytes.len() > size_of::<u32>() {
            meanwhile::run();
        }
        #[cfg(test)]
        if let Some(code) = crate::engine::run::vfs::failure() {
            return code;
        }
        let result = match self {
            Self::Database(draft) => os::lock(draft).write_at(bytes, offset),
            Self::Journal(journal) => journal.write_at(bytes, offset),
            Self::Temporary(file) => file.write_at(bytes, offset),
        };
        result.map_or_else(|error| report(&error, ffi::SQLITE_IOERR_WRITE), |()| ffi::SQLITE_OK)
    }

    fn truncate(&mut self, length: u64) -> ResultCode {
        let result = match self {
            Self::Database(draft) => {
                os::lock(draft).truncate(length);
                Ok(())
            }
            Self::Journal(journal) => journal.truncate(length),
            Self::Temporary(file) => file.set_length(length),
        };
        result.map_or_else(|error| report(&error, ffi::SQLITE_IOERR_TRUNCATE), |()| ffi::SQLITE_OK)
    }

    fn size(&mut self) -> Result<u64, ResultCode> {
        let result = match self {
            Self::Database(draft) => Ok(os::lock(draft).length()),
            Self::Journal(journal) => journal.len(),
            Self::Temporary(file) => Ok(file.length()),
        };
        result.map_err(|error| report(&error, ffi::SQLITE_IOERR_FSTAT))
    }
}
