//! Creates temporary files and directories that do not survive a killed command for long.
//!
//! They can be as large as the database, and SQLite needs them to have names, so a kill or a power
//! cut leaves them behind. Each `.quorlite-RANDOM.tmp` therefore has an *owner file*,
//! `.quorlite-RANDOM.tmp.owner`, which its command keeps locked. Before a command creates a
//! temporary entry, it removes those of the same user and directory whose owner has ended.
//!
//! Invariant: the owner file is created first and removed last, so an entry without one is a
//! leftover too.
//!
//! The named files of `tempfile` are removed only by their destructor, which a kill skips.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use crate::client::signals::interrupt::TempPath;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::os::in_use::{self, Claim};
use crate::engine::write::mirror::with_suffix;
use crate::replication::storage::copies;

const PREFIX: &str = ".quorlite-";
const ENDING: &str = ".tmp";
const OWNER_ENDING: &str = ".owner";

/// Begins the name of a directory for decrypted data.
const PRIVATE_PREFIX: &str = ".quorlite-clear-";

/// Attempts to lock an owner file, which another command may remove right after its creation.
const TRIES_MAX: usize = 10;

/// Creates an empty file in `dir` that only this user can read.
pub(crate) fn file_in(dir: &Path) -> io::Result<(TempPath, File)> {
    create(dir, [PREFIX, ENDING], create_file)
}

/// Creates a directory in `dir` that only this user can enter.
pub(crate) fn dir_in(dir: &Path) -> io::Result<TempPath> {
    create(dir, [PREFIX, ENDING], create_dir).map(|(path, ())| path)
}

/// Like [`dir_in`], but with a name that tells an administrator that it holds decrypted data.
pub(crate) fn private_dir_in(dir: &Path) -> io::Result<TempPath> {
    create(dir, [PRIVATE_PREFIX, ""], create_dir).map(|(path, ())| path)
}

/// Removes a temporary entry of this user and its owner file. The owner must have ended.
pub(crate) fn remove_abandoned(path: &Path) {
    if let Some(owner) = owner_file(path) {
        remove(path);
        remove(&owner);
    }
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options().create_new(true).read(true).write(true).mode(0o600).open(path)
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path)
}

fn create<T>(
    dir: &Path,
    [prefix, ending]: [&str; 2],
    make: fn(&Path) -> io::Result<T>,
) -> io::Result<(TempPath, T)> {
    let new_path = || dir.join(format!("{prefix}{}{ending}", os::random_name()));
    // A mounted bucket has no locks, and shows no file while it is open.
    if copies::only_streams(dir) {
        let path = new_path();
        return TempPath::create(&path, || make(&path));
    }
    remove_leftovers(dir);
    for _ in 0..TRIES_MAX {
        let path = new_path();
        let owner_path = with_suffix(&path, OWNER_ENDING);
        let owner = TempPath::create(&owner_path, || create_file(&owner_path))?;
        if in_use::mark(&owner.1, &owner_path) {
            let (temp_path, made) = TempPath::create(&path, || make(&path))?;
            return Ok((temp_path.with_owner(owner), made));
        }
    }
    Err(io::Error::other("it vanishes each time it is made"))
}

fn remove_leftovers(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        match owner_file(&path).map(|owner| in_use::claim(&owner)) {
            Some(Claim::Abandoned(_lock)) => remove(&path),
            Some(Claim::Gone) => remove(&path),
            Some(Claim::InUse | Claim::Unknown(_)) | None => {}
        }
    }
}

/// Returns the owner file of a temporary entry, or `None` for any other name. The owner file also
/// covers itself, and the journals that SQLite creates next to a temporary database.
fn owner_file(path: &Path) -> Option<PathBuf> {
    let name = path.file_name()?.to_str()?;
    let (random, stem) = if let Some(rest) = name.strip_prefix(PRIVATE_PREFIX) {
        let random = rest.trim_end_matches(OWNER_ENDING);
        (random, format!("{PRIVATE_PREFIX}{random}"))
    } else {
        let (random, _) = name.strip_prefix(PREFIX)?.split_once(ENDING)?;
        (random, format!("{PREFIX}{random}{ENDING}"))
    };
    let is_random = random.len() == os::random_name().len()
        && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_random.then(|| path.with_file_name(stem + OWNER_ENDING))
}

/// Removes an entry if this user owns it. A failure leaves it for the next command.
fn remove(path: &Path) {
    let is_own = |metadata: &fs::Metadata| metadata.uid() == geteuid().as_raw();
    let Some(metadata) = fs::symlink_metadata(path).ok().filter(is_own) else { return };
    if metadata.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.ok();
}

/// Creates and returns a directory in the cache, if the user has a home or a cache directory.
pub(crate) fn cache_dir(name: &str) -> Option<PathBuf> {
    let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache_home = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")))?;
    let dir = cache_home.join("quorlite").join(name);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).ok().map(|()| dir)
}
