//! Virtual databases: lets SQLite open a database state that has no file, such as a historical
//! state from the undo log, without copying it. Time travel, comparisons and dry runs use this.
//!
//! A state is any source of pages (`StatePages`). Each virtual database gets a path, which is a URI
//! that selects a custom VFS. SQLite opens that path like a file, although it does not exist in the
//! file system. Writes, if allowed, go to an overlay and leave the state unchanged.
//!
//! | file | purpose |
//! |---|---|
//! | `overlay` | the pages of a state, plus the pages written on top of them |
//! | `registry` | the virtual databases that exist, and the pages in which they differ |
//! | `vfs` | opens virtual databases for SQLite |

mod overlay;
mod registry;
#[cfg(test)]
pub(crate) mod tests;
mod vfs;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::registry::{PREFIX, VirtualState};
use crate::common::os;
use crate::common::os::fs::File;
use crate::engine::state_pages::{FileState, StatePages};
use crate::engine::write::draft::{PagedFile as _, PagedFiles};
use crate::replication::storage::checked_file::CheckedFile;

/// A database without a file. Connections that are open when it is dropped keep working.
pub(crate) struct VirtualDatabase {
    state: Arc<VirtualState>,
    path: PathBuf,
}

/// A temporary copy of a database.
pub(crate) enum TempCopy {
    /// A real file, which the caller must remove.
    File(PathBuf),
    Virtual(VirtualDatabase),
}

/// Two states that differ at most in the `changed` pages, and in pages that only one of them has.
pub(crate) struct RelatedStates {
    pub(crate) states: [Arc<dyn StatePages>; 2],
    pub(crate) changed: BTreeSet<u32>,
}

impl VirtualDatabase {
    pub(crate) fn read_only(pages: Arc<dyn StatePages>) -> Self {
        Self::new(VirtualState::register(pages, None, None))
    }

    /// Like [`Self::read_only`], for the database in a temporary file.
    pub(crate) fn from_file(file: CheckedFile) -> io::Result<Self> {
        Ok(Self::read_only(Arc::new(FileState::new(file)?)))
    }

    /// Creates a writable database. Writes are kept in memory, or in an unnamed file in `dir`.
    /// There are no locks, so no other connection may be in use while one connection writes.
    pub(crate) fn writable(pages: Arc<dyn StatePages>, dir: &Path) -> Self {
        Self::new(VirtualState::register(pages, Some(dir), None))
    }

    fn new(state: Arc<VirtualState>) -> Self {
        let path = format!("file:{PREFIX}{}?vfs={}", state.number, vfs::name()).into();
        Self { state, path }
    }

    /// The URI of the database. Only SQLite can open it.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Copies a page of the underlying state into a writable database, unless it has its own
    /// version, so that the state may then overwrite or lose that page.
    pub(crate) fn keep_page(&self, number: u32) -> io::Result<()> {
        let mut overlay = os::lock(&self.state.overlay);
        if !overlay.shares(number) {
            return Ok(());
        }
        let mut page = vec![0; overlay.page_length()];
        overlay.read_page(number, &mut page)?;
        overlay.write_page(number, &page)
    }

    /// The error of the first page read that failed, if any. All results must then be discarded,
    /// because SQLite's error may have been mistaken for a missing table or column.
    pub(crate) fn failure(&self) -> Option<io::Error> {
        os::lock(&self.state.overlay).failure()
    }
}

impl Drop for VirtualDatabase {
    fn drop(&mut self) {
        self.state.unregister();
    }
}

impl TempCopy {
    /// Copies a real database into `file`. A virtual database gets a writable overlay instead, and
    /// must not change while that overlay exists.
    pub(crate) fn new(from: &Path, file: &Path) -> io::Result<Self> {
        let Some(origin) = find(from) else {
            File::open(from)?.copy_to(&File::create(file)?)?;
            return Ok(Self::File(file.to_owned()));
        };
        let pages = Arc::clone(&origin);
        let state = VirtualState::register(pages, file.parent(), Some(origin));
        Ok(Self::Virtual(VirtualDatabase::new(state)))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::File(path) => path,
            Self::Virtual(database) => database.path(),
        }
    }
}

/// Records that two virtual databases differ at most in the `changed` pages. Comparisons of the
/// two, or of their temporary copies, then read only the rows in those pages. Does nothing for real
/// files.
pub(crate) fn relate(paths: [&Path; 2], changed: impl IntoIterator<Item = u32>) {
    if let [Some(first), Some(second)] = paths.map(find) {
        first.relate(&second, changed.into_iter().collect());
    }
}

/// Like [`relate`], for a writable database and the later content of its underlying state. Pages
/// that the state has gained need no record.
pub(crate) fn relate_by_kept_pages(earlier: &VirtualDatabase, later: &VirtualDatabase) {
    earlier.state.relate(&later.state, Vec::new());
}

/// Returns the two states and the pages in which they differ, or `None` if those are unknown.
pub(crate) fn related(paths: [&Path; 2]) -> Option<RelatedStates> {
    let (first, second) = (find(paths[0])?, find(paths[1])?);
    Some(RelatedStates { changed: first.changed_pages(&second)?, states: [first, second] })
}

/// The pages of the virtual database at `path`. `None` for a real file.
pub(crate) fn pages_at(path: &Path) -> Option<Arc<dyn StatePages>> {
    Some(find(path)?)
}

/// The files of the virtual database at `path`, for a write connection, which uses its own VFS.
/// `None` for a real file.
pub(in crate::engine) fn files_at(path: &Path) -> Option<PagedFiles> {
    find(path).map(|state| state.files())
}

fn find(path: &Path) -> Option<Arc<VirtualState>> {
    VirtualState::find(path.to_str()?.strip_prefix("file:")?)
}
