//! Keeps the last rebuilt databases in the user's cache, so that a second query is quick.

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::files::FOLDER_MODE;
use super::state::PastState;
use crate::client::failure::Failure;
use crate::client::interrupt::TempPath;
use crate::client::{inspect, private_folder};
use crate::os;
use crate::os::fs::{self, DirBuilder};
use crate::storage::copies;
use crate::util::sort;

/// States that stay in the cache. A diff needs two.
const CACHED_MAX: usize = 2;

impl PastState {
    /// Returns the database from the user's cache, and builds it there first if needed. Without a
    /// cache, it also returns the temporary folder that holds the file. What needs a key is not
    /// cached, because it would stay there in clear.
    pub(in crate::client) fn cached(&self) -> Result<(PathBuf, Option<TempPath>), Failure> {
        let folder = match cache_folder() {
            Some(folder) if private_folder::entered().is_none() => folder,
            Some(_) | None => {
                let (file, scratch) = self.build(&inspect::scratch_folder())?;
                return Ok((file, Some(scratch)));
            }
        };
        let file = folder.join(format!("{}-{}.db", self.archive.timeline(), self.point.entry));
        let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
        if !file.exists() {
            evict_oldest(&folder).map_err(failed)?;
            let (built, _scratch) = self.build(&folder)?;
            fs::rename(built, &file).map_err(failed)?;
        }
        let now = std::time::UNIX_EPOCH + os::wall_clock();
        fs::File::open(&file).and_then(|used| used.set_modified(now)).map_err(failed)?;
        Ok((file, None))
    }
}

/// Creates the cache's folder, if the user has a home or a cache directory.
fn cache_folder() -> Option<PathBuf> {
    let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let all = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
    let folder = all.join("quorlite/states");
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(&folder).ok().map(|()| folder)
}

/// Removes the states that were used least recently, so that one more fits.
fn evict_oldest(folder: &Path) -> io::Result<()> {
    let files = fs::read_dir(folder)?.flatten().filter(|found| found.path().is_file());
    let mut files: Vec<PathBuf> = files.map(|found| found.path()).collect();
    sort::by_key(&mut files, |file| fs::metadata(file).and_then(|it| it.modified()).ok());
    files.iter().rev().skip(CACHED_MAX - 1).try_for_each(|file| copies::remove(file))
}
