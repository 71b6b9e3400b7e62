//! The server's default VFS, which gives SQLite's temporary files checksums.
//!
//! SQLite writes sorts, temporary tables, statement journals and the copy of a VACUUM to temporary
//! files, and trusts what it reads back. On a failing disk, that could put wrong data into the
//! database or into a backup. With checksums, the request fails instead.
//!
//! All our other VFSes pass temporary files on to this one. It also serves the named temporary
//! databases of [`create`].

use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once};
use std::{env, io};

use super::run::vfs;
use super::vfs_adapter::{OpenRequest, OpenResult, Vfs, VfsHandle, as_path};
use super::write::draft;
use crate::common::os;
use crate::replication::storage::checked_file::CheckedFile;

const NAME: &CStr = c"quorlite-temporary";

static DIRECTORY: Mutex<Option<PathBuf>> = Mutex::new(None);

struct TemporaryVfs;

/// Puts temporary files into `directory`, unless the environment specifies another one. SQLite's
/// default, `/var/tmp`, is often small, in memory or read-only.
pub(crate) fn keep_files_in(directory: &Path) {
    *os::lock(&DIRECTORY) = Some(directory.to_owned());
    register();
}

/// Creates a file that SQLite writes and reads with checksums, as long as the result exists. The
/// file supports neither locks nor a WAL.
pub(crate) fn create(path: &Path) -> io::Result<CheckedFile> {
    register();
    CheckedFile::create(path)
}

fn register() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        vfs::default().register_default(NAME, &TemporaryVfs);
    });
}

/// Creates a file without a name in the first usable directory. Like SQLite, this does not skip a
/// directory whose disk is full.
pub(super) fn unnamed() -> io::Result<CheckedFile> {
    let variables = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os);
    let from_environment = variables.filter(|name| !name.is_empty()).map(PathBuf::from);
    let configured = os::lock(&DIRECTORY).clone();
    for directory in from_environment.chain(configured).chain([PathBuf::from("/var/tmp")]) {
        match CheckedFile::unnamed(&directory) {
            Err(error) if !os::is_no_room(&error) => {}
            result => return result,
        }
    }
    CheckedFile::unnamed(Path::new("/tmp"))
}

impl Vfs for TemporaryVfs {
    fn open(&self, below: VfsHandle, request: &mut OpenRequest<'_>) -> OpenResult {
        let checked = match request.name() {
            None => Some(unnamed()),
            Some(name) => CheckedFile::find(as_path(name)).map(Ok),
        };
        match checked {
            Some(file) => draft::open_temporary(file),
            None => Ok(Box::new(below.open(request)?)),
        }
    }
}
