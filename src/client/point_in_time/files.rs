//! Writes a historical state of the database to the file that `restore -o` specifies.
//!
//! The database is built in a private temporary directory next to the output and then renamed, so
//! that a partial file never appears. An existing file is never overwritten.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::inspect;
use crate::client::interrupt::TempPath;
use crate::os;
use crate::os::fs::{self, DirBuilder};
use crate::storage::copies;

/// Permissions of directories that hold databases, which are private.
pub(super) const FOLDER_MODE: u32 = 0o700;

/// Checks that `file` is a valid and unused name for `-o`, and returns its directory.
pub(super) fn folder_of_new(file: &Path) -> Result<PathBuf, Failure> {
    if file == "-" || file.extension().is_some_and(|it| it == "gz" || it == "zst") {
        return Err(Failure::usage("-o writes a plain SQLite file: give a name like app.db"));
    }
    let own = fs::symlink_metadata(file).is_ok().then(|| file.to_owned());
    if let Some(found) = own.or(inspect::unmerged_journals(file).into_iter().flatten().next()) {
        let text = format!("{} exists already: give a new name", found.display());
        return Err(Failure::local_file(text));
    }
    let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
    let file = std::path::absolute(file).map_err(failed)?;
    Ok(file.parent().unwrap_or(&file).to_owned())
}

/// Creates a private temporary directory in `dir`. Returns its path and a guard that removes it.
pub(in crate::client) fn scratch_in(folder: &Path) -> Result<(PathBuf, TempPath), Failure> {
    let path = folder.join(format!(".quorlite-{}.tmp", os::random_name()));
    let failed = |error| Failure::local(format!("cannot write in {}", folder.display()), &error);
    let make = || DirBuilder::new().mode(FOLDER_MODE).create(&path);
    let (scratch, ()) = TempPath::create(&path, make).map_err(failed)?;
    Ok((path, scratch))
}

/// Writes a database to the new file `file`. `build` must create the database in a temporary
/// directory inside the directory passed to it, and return the database's path and that temporary
/// directory.
pub(in crate::client) fn write_new(
    file: &Path,
    build: impl FnOnce(&Path) -> Result<(PathBuf, TempPath), Failure>,
) -> Result<(), Failure> {
    let folder = folder_of_new(file)?;
    let failed = |error| Failure::unwritable(file, &error);
    let (built, _scratch) = if copies::only_streams(&folder) {
        let (local, _scratch) = build(&inspect::scratch_folder())?;
        let (path, scratch) = scratch_in(&folder)?;
        let sent = path.join("state.db");
        fs::File::create_new(&sent)
            .and_then(|it| fs::File::open(local)?.copy_to(&it))
            .map_err(failed)?;
        (sent, scratch)
    } else {
        build(&folder)?
    };
    copies::rename_new(&built, &std::path::absolute(file).map_err(failed)?).map_err(failed)
}
