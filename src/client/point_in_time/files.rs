//! Writes a historical state of the database to the file that `restore -o` specifies.
//!
//! The database is built in a private temporary directory next to the output and then renamed, so
//! that a partial file never appears. An existing file is never overwritten.

use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::temp_files;
use crate::common::os::fs;
use crate::replication::storage::copies;

/// Checks that `file` is a valid and unused name for `-o`, and returns its directory.
pub(super) fn output_dir(file: &Path) -> Result<PathBuf, Failure> {
    if file == "-"
        || file.extension().is_some_and(|extension| extension == "gz" || extension == "zst")
    {
        return Err(Failure::usage("-o writes a plain SQLite file: give a name like app.db"));
    }
    let existing = fs::symlink_metadata(file).is_ok().then(|| file.to_owned());
    if let Some(conflict) =
        existing.or(inspect::unmerged_journals(file).into_iter().flatten().next())
    {
        let text = format!("{} exists already: give a new name", conflict.display());
        return Err(Failure::local_file(text));
    }
    let failed = |error| Failure::local(format!("cannot write {}", file.display()), &error);
    let file = std::path::absolute(file).map_err(failed)?;
    Ok(file.parent().unwrap_or(&file).to_owned())
}

/// Creates a private temporary directory in `dir`. Returns its path and a guard that removes it.
pub(in crate::client) fn temp_dir_in(dir: &Path) -> Result<(PathBuf, TempPath), Failure> {
    let failed = |error| Failure::local(format!("cannot write in {}", dir.display()), &error);
    let temp_dir = temp_files::dir_in(dir).map_err(failed)?;
    Ok((temp_dir.path().to_owned(), temp_dir))
}

/// Writes a database to the new file `file`. `build` must create the database in a temporary
/// directory inside the directory passed to it, and return the database's path and that temporary
/// directory.
pub(in crate::client) fn write_new(
    file: &Path,
    build: impl FnOnce(&Path) -> Result<(PathBuf, TempPath), Failure>,
) -> Result<(), Failure> {
    let dir = output_dir(file)?;
    let failed = |error| Failure::unwritable(file, &error);
    // A directory that supports only sequential writes, such as a mounted bucket, gets a copy of a
    // database that is built elsewhere.
    let (built, _temp_dir) = if copies::only_streams(&dir) {
        let (local, _temp_dir) = build(&inspect::temp_file_dir())?;
        let (path, temp_dir) = temp_dir_in(&dir)?;
        let sent = path.join("state.db");
        fs::File::create_new(&sent)
            .and_then(|output| fs::File::open(local)?.copy_to(&output))
            .map_err(failed)?;
        (sent, temp_dir)
    } else {
        build(&dir)?
    };
    copies::rename_new(&built, &std::path::absolute(file).map_err(failed)?).map_err(failed)
}
