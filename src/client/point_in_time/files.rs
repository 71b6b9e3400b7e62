//! Writes a backup or a historical state to the file that `restore -o` specifies.
//!
//! The database is built in a private temporary directory next to the output and then renamed, so
//! that a partial file never appears. An existing file is never overwritten.

use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::file_ending::FileEnding;
use crate::client::input::inspect;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::temp_files;
use crate::common::os::fs;
use crate::replication::storage::copies;

/// A valid and unused name for `-o`.
pub(in crate::client) struct OutputFile<'a> {
    name: &'a Path,
    absolute: PathBuf,
    /// Whether the directory supports only sequential writes, as a mounted bucket does. It then
    /// gets a copy of a database that is built elsewhere.
    only_streams: bool,
    /// Whether the file is only read and then removed.
    pub(in crate::client) is_temporary: bool,
}

impl<'a> OutputFile<'a> {
    /// Fails if the name suggests anything but a plain SQLite file.
    pub(in crate::client) fn check_name(name: &Path) -> Result<(), Failure> {
        if name == "-" || FileEnding::from_path(name) != FileEnding::default() {
            return Err(Failure::usage(
                "-o writes a plain SQLite file: give a name like app.db, or pipe -o - into a \
                 program that compresses or encrypts it",
            ));
        }
        Ok(())
    }

    pub(in crate::client) fn new(name: &'a Path) -> Result<Self, Failure> {
        Self::check_name(name)?;
        let existing = fs::symlink_metadata(name).is_ok().then(|| name.to_owned());
        if let Some(conflict) =
            existing.or(inspect::unmerged_journals(name).into_iter().flatten().next())
        {
            let text =
                format!("{} exists already: give a new name, or add --replace", conflict.display());
            return Err(Failure::local_file(text));
        }
        let absolute =
            std::path::absolute(name).map_err(|error| Failure::unwritable(name, &error))?;
        let only_streams = copies::only_streams(dir_of(&absolute));
        Ok(Self { name, absolute, only_streams, is_temporary: false })
    }

    pub(in crate::client) fn temporary(name: &'a Path) -> Result<Self, Failure> {
        Ok(Self { is_temporary: true, ..Self::new(name)? })
    }

    /// Returns the directory in which to build the database, inside a temporary directory.
    pub(in crate::client) fn build_dir(&self) -> PathBuf {
        if self.only_streams { inspect::temp_file_dir() } else { dir_of(&self.absolute).to_owned() }
    }

    /// Gives the database `built`, which is below [`Self::build_dir`], its final name.
    pub(in crate::client) fn publish(&self, built: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::unwritable(self.name, &error);
        if !self.only_streams {
            return copies::rename_new(built, &self.absolute).map_err(failed);
        }
        let (dir, _temp_dir) = temp_dir_in(dir_of(&self.absolute))?;
        let copy = dir.join("state.db");
        fs::File::create_new(&copy)
            .and_then(|output| fs::File::open(built)?.copy_to(&output))
            .map_err(failed)?;
        copies::rename_new(&copy, &self.absolute).map_err(failed)
    }
}

fn dir_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// Creates a private temporary directory in `dir`. Returns its path and a guard that removes it.
pub(in crate::client) fn temp_dir_in(dir: &Path) -> Result<(PathBuf, TempPath), Failure> {
    let failed = |error| Failure::local(format!("cannot write in {}", dir.display()), &error);
    let temp_dir = temp_files::dir_in(dir).map_err(failed)?;
    Ok((temp_dir.path().to_owned(), temp_dir))
}
