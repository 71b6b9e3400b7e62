//! A temporary copy of a stopped node's files, next to the output file.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::db::mark::Mark;
use crate::node::directory::{StartError, sentence};
use crate::os;
use crate::raft::EntryId;
use crate::storage::durable;
use crate::storage::salvage::Salvage;

/// Folders of the data directory that are copied.
const DATABASE: &str = "db";
const LOG: &str = "raft";

/// Suffix of the scratch directory's name.
const ENDING: &str = ".rescue";

/// The scratch directory, which is deleted on drop.
pub(super) struct Scratch {
    folder: PathBuf,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The next run reports a leftover directory.
        fs::remove_dir_all(&self.folder).ok();
    }
}

impl Scratch {
    pub(super) fn folder_for(file: &Path) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(ENDING);
        file.with_file_name(name)
    }

    /// Copies the database's files, if there is enough disk space for the whole rescue.
    pub(super) fn copy(directory: &Path, file: &Path) -> Result<Self, StartError> {
        let folder = Self::folder_for(file);
        DirBuilder::new().mode(0o700).create(&folder).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => StartError(format!(
                "{} is there already, from another run for {}: remove it if that has ended",
                folder.display(),
                file.display()
            )),
            _ => sentence(durable::at(&folder, &error)),
        })?;
        let scratch = Self { folder };
        let files = files_of(directory)?;
        check_room(directory, file, &files)?;
        durable::create_folder(&scratch.database()).map_err(sentence)?;
        for (name, _) in files.iter().filter(|(name, _)| name.starts_with(DATABASE)) {
            let (from, to) = (directory.join(name), scratch.folder.join(name));
            copy_with_time(&from, &to).map_err(|error| sentence(durable::at(&from, &error)))?;
        }
        Ok(scratch)
    }

    pub(super) fn database(&self) -> PathBuf {
        self.folder.join(DATABASE)
    }

    /// Copies the entries after `checkpoint` from the log of `directory`, as far as they are sound.
    pub(super) fn salvage(
        &self,
        directory: &Path,
        checkpoint: EntryId,
    ) -> Result<Salvage, StartError> {
        Salvage::read(&directory.join(LOG), &self.folder.join(LOG), checkpoint).map_err(sentence)
    }

    /// Replaces scratch paths in a message with the original paths.
    pub(super) fn in_words_of(&self, directory: &Path, text: &str) -> String {
        text.replace(&self.folder.display().to_string(), &directory.display().to_string())
    }
}

/// Lists the files to copy, relative to the data directory, with their sizes.
fn files_of(directory: &Path) -> Result<Vec<(PathBuf, u64)>, StartError> {
    // Skip the old database that a load has replaced.
    let undo = Mark::read(&directory.join(DATABASE)).ok().and_then(|mark| mark.undo);
    let is_undone = |name: &str| undo.as_ref().is_some_and(|undo| name.starts_with(undo));
    let mut files = Vec::new();
    for part in [DATABASE, LOG] {
        let folder = directory.join(part);
        if !folder.is_dir() {
            continue;
        }
        let at = |error: io::Error| sentence(durable::at(&folder, &error));
        for found in fs::read_dir(&folder).map_err(at)? {
            let found = found.map_err(at)?;
            let metadata = found.metadata().map_err(at)?;
            if metadata.is_file() && !is_undone(&found.file_name().to_string_lossy()) {
                files.push((Path::new(part).join(found.file_name()), metadata.len()));
            }
        }
    }
    if files.is_empty() {
        return Err(StartError(format!("{} holds no node's data", directory.display())));
    }
    Ok(files)
}

/// Checks that there is space for the copies and for replaying the log into the WAL and database.
fn check_room(directory: &Path, file: &Path, files: &[(PathBuf, u64)]) -> Result<(), StartError> {
    let all: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let database = files.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let needed = all + (all - database) + 2 * os::folder_bytes(&directory.join("bodies"));
    let folder = file.parent().unwrap_or(Path::new("/"));
    let free = os::free_bytes(folder).map_err(|error| sentence(durable::at(folder, &error)))?;
    if free >= needed {
        return Ok(());
    }
    Err(StartError(format!(
        "{} has {free} bytes free, and {needed} are needed for the file",
        folder.display()
    )))
}

/// Copies a file with its modification time, which the database's mark records.
fn copy_with_time(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    let modified = File::open(from)?.metadata()?.modified()?;
    OpenOptions::new().write(true).open(to)?.set_modified(modified)
}
