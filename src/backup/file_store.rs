//! The archive's files in a folder.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::file::{MODE, open};
use super::store::Store;
use crate::os;
use crate::stats::{self, Stat};
use crate::storage::{copies, durable};

/// Permissions of the archive's folder. The log is as sensitive as the database.
const FOLDER_MODE: u32 = 0o700;

pub(super) struct FileStore {
    folder: PathBuf,
    name: String,
}

impl FileStore {
    /// `path` is that of a copy without a timestamp.
    pub(super) fn new(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { folder: path.parent().unwrap_or(path).to_owned(), name }
    }
}

impl Store for FileStore {
    fn name(&self) -> &str {
        &self.name
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read + Send>>, String> {
        let path = self.folder.join(name);
        match open(&path) {
            Ok(file) => {
                // The lock keeps retention from removing a copy. Not every file system has locks.
                flock(&file, FlockOperation::NonBlockingLockShared).ok();
                Ok(Some(Box::new(file)))
            }
            Err(error) if error.kind() == ErrorKind::NotFound && self.folder.is_dir() => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    fn put(&self, name: &str, source: &mut dyn Read) -> Result<(), String> {
        let path = self.folder.join(name);
        // The target removes files of this name that a crash has left.
        let unfinished = self.folder.join(format!(".upload-{}-{}", os::random_name(), self.name));
        replace(&path, &unfinished, source).map_err(|error| {
            fs::remove_file(&unfinished).ok();
            format!("cannot store {}: {error}", path.display())
        })
    }

    fn remove(&self, name: &str) -> Result<(), String> {
        copies::remove(&self.folder.join(name)).map_err(|error| error.to_string())
    }
}

fn replace(path: &Path, unfinished: &Path, source: &mut dyn Read) -> io::Result<()> {
    if let Some(folder) = path.parent().filter(|folder| !folder.exists()) {
        DirBuilder::new().mode(FOLDER_MODE).create(folder)?;
        copies::sync_folder_of(folder)?;
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(unfinished)?;
    // The lock tells a starting node that this file is no leftover.
    flock(&file, FlockOperation::NonBlockingLockExclusive).ok();
    stats::add(Stat::WrittenBackups, io::copy(source, &mut file)?);
    durable::sync_open(&file, unfinished)?;
    copies::rename(unfinished, path)
}
