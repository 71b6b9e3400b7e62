//! A copy of a stopped node's files, beside the file that is to be written.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::db::mark::Mark;
use crate::node::directory::{StartError, sentence};
use crate::os;
use crate::storage::{Log, OpenError, Options, durable};

/// Folders of the data directory that are copied.
const DATABASE: &str = "db";
const LOG: &str = "raft";

/// Ending of the name of the folder.
const ENDING: &str = ".rescue";

/// The folder with the copy; it goes when this is dropped.
pub(super) struct Scratch {
    folder: PathBuf,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What cannot be removed is named by the next run.
        fs::remove_dir_all(&self.folder).ok();
    }
}

impl Scratch {
    /// Copies what the node has, if there is room for all that is made of it.
    ///
    /// # Errors
    /// A sentence.
    pub(super) fn copy(directory: &Path, file: &Path) -> Result<Self, StartError> {
        let mut name = OsString::from(".");
        name.push(file.file_name().unwrap_or_default());
        name.push(ENDING);
        let folder = file.with_file_name(name);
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
        for part in [DATABASE, LOG] {
            durable::create_folder(&scratch.folder.join(part)).map_err(sentence)?;
        }
        for (name, _) in &files {
            let (from, to) = (directory.join(name), scratch.folder.join(name));
            copy_with_time(&from, &to).map_err(|error| sentence(durable::at(&from, &error)))?;
        }
        Ok(scratch)
    }

    /// The folder of the database.
    pub(super) fn database(&self) -> PathBuf {
        self.folder.join(DATABASE)
    }

    /// A place for one more file.
    pub(super) fn beside(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Opens the log as far as it is whole, and says where it is not.
    ///
    /// # Errors
    /// A sentence.
    pub(super) fn open_log(&self) -> Result<(Log, Option<String>), StartError> {
        let folder = self.folder.join(LOG);
        if !Log::is_in(&folder).map_err(sentence)? {
            let text = format!("{} holds no log", folder.display());
            return Ok((Log::open(&folder, Options::default()).map_err(sentence)?.0, Some(text)));
        }
        let mut damage: Option<(PathBuf, u64, String)> = None;
        loop {
            match Log::open(&folder, Options::default()) {
                Ok((log, _)) => return Ok((log, damage.map(|(.., text)| text))),
                Err(OpenError::Damaged { path, offset, flaw }) => {
                    let is_cut =
                        damage.as_ref().is_some_and(|(cut, at, _)| (cut, *at) == (&path, offset));
                    // What a segment begins with cannot be missing.
                    let keeps = if is_cut { 0 } else { offset };
                    cut(&folder, &path, keeps).map_err(sentence)?;
                    let text = format!("{} is damaged at byte {offset}: {flaw}", path.display());
                    damage = Some((path, offset, text));
                }
                Err(error) => return Err(sentence(error)),
            }
        }
    }

    /// A sentence about a copied file, as one about the file that it was copied from.
    pub(super) fn in_words_of(&self, directory: &Path, text: &str) -> String {
        text.replace(&self.folder.display().to_string(), &directory.display().to_string())
    }
}

/// The files that are copied, from the data directory on, with their bytes.
fn files_of(directory: &Path) -> Result<Vec<(PathBuf, u64)>, StartError> {
    // What a load has replaced is no part of the database.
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

/// The log is copied, and what it says goes into the WAL of the copy and from there into the database.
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
        "{} has {free} bytes free, and {needed} are needed: give a file on another disk",
        folder.display()
    )))
}

/// The mark of a database knows when its file was written last.
fn copy_with_time(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    let modified = File::open(from)?.metadata()?.modified()?;
    OpenOptions::new().write(true).open(to)?.set_modified(modified)
}

/// Ends a copied log at this byte of this segment.
fn cut(folder: &Path, segment: &Path, keeps: u64) -> io::Result<()> {
    for found in fs::read_dir(folder)? {
        let path = found?.path();
        let is_behind = path.extension() == segment.extension() && path.as_path() > segment;
        if is_behind || (keeps == 0 && path == segment) {
            durable::remove(&path)?;
        }
    }
    if keeps > 0 {
        OpenOptions::new().write(true).open(segment)?.set_len(keeps)?;
    }
    Ok(())
}
