//! The directory backend (type `file`), which stores backups on a local or network disk. "Folder"
//! is its released name.
//!
//! A backup is written to a temporary file, synced and renamed, so a file with the final name is
//! always complete. The temporary file is marked as in use (see `os::in_use`), because another
//! process that shares the directory would otherwise delete it as a leftover. Only a leader deletes
//! leftovers, since a mount with `nolock` or `nobrl` does not show the marks of other hosts.
//!
//! `METADATA.json` describes the newest backup in rqlite's format. A reader can protect a backup
//! from removal with a shared `flock`.
//!
//! Other users may be able to write to the directory. Every write therefore creates a new file with
//! an unguessable name, so that it follows no symlink and no other process has the file open.

pub(super) mod disk;
pub(crate) mod mount;
mod rename;

use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use serde_json::json;

use self::mount::MountCheck;
use super::backend::{
    BackendError, BackendKind, BackendPurpose, BoxedReader, CATALOGUE, Copy, FileMetadata,
    FileRole, FileVersion, MayReplace, PutRequest, StorageBackend, VERSIONS, optional,
};
use super::{ListedFile, hashing};
use crate::common::disk::durable::{self, TemporaryPath};
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::os::fs::{self, DirBuilder, File, OpenOptions};
use crate::common::os::in_use::{self, Claim};
use crate::common::os::{self, SpaceSource};
use crate::common::stats::{self, Stat};
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::stop::Stop;
use crate::recovery::backends::Link;
use crate::replication::storage::copies;

/// Name prefix of temporary files.
const TEMP_PREFIX: &str = ".upload-";

/// Name of the file that tests whether the directory is writable.
const PROBE: &str = "touch";

/// rqlite's name for the file that describes the newest backup.
pub(crate) const METADATA: &str = "METADATA.json";

/// Attempts to create a temporary file. A new leader may claim it before it is marked as in use.
const CREATE_ATTEMPTS: u32 = 3;

/// Permissions of backups, which are as sensitive as the database.
const MODE: u32 = 0o600;

/// Permissions of the archive's directory. The archived log is as sensitive as the database.
const LOG_DIR_MODE: u32 = 0o700;

pub(super) struct DirectoryBackend {
    dir: PathBuf,
    name: String,
    purpose: BackendPurpose,
    /// Makes the names of temporary files unique to this process.
    token: String,
    stop: Stop,
    link: Link,
    /// Detects an unmounted disk. It is set only if the backend is opened to store backups.
    disk: Option<Mutex<MountCheck>>,
}

impl DirectoryBackend {
    pub(super) fn new(
        sub: Fields,
        purpose: BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let (dir, name, disk);
        if let BackendPurpose::Backup(data) = &purpose {
            (dir, name) = dir_and_name(sub)?;
            disk = Some(Mutex::new(MountCheck::new(&dir, data)));
        } else {
            let path = path(sub)?;
            name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            (dir, disk) = (path.parent().unwrap_or(&path).to_owned(), None);
        }
        Ok(Self {
            dir,
            name,
            purpose,
            token: os::random_name(),
            stop: stop.clone(),
            link: Link::default(),
            disk,
        })
    }

    /// Makes the backend use the upload rate limit of `link`.
    pub(super) fn with_link(self, link: Link) -> Self {
        Self { link, ..self }
    }

    /// Sets whether the directory may be on the file system of the data directory; see `mount`.
    pub(super) fn with_same_disk(self, same_disk: Option<bool>) -> Self {
        self.disk.iter().for_each(|disk| os::lock(disk).same_disk = same_disk);
        self
    }

    /// Fails if the backup has a journal or WAL, which SQLite would apply to the backup's
    /// replacement. Such a file means that another program has the backup open, or was killed while
    /// it had.
    fn check_no_journal(&self, name: &str) -> Result<(), BackendError> {
        for ending in ["-journal", "-wal"] {
            let path = self.path(&format!("{name}{ending}"));
            if fs::symlink_metadata(&path).is_ok_and(|metadata| metadata.len() > 0) {
                return Err(BackendError::Permanent(format!(
                    "{} belongs to the backup that is to be replaced, and may hold committed \
                     rows: close the program that uses that backup, and open it with sqlite3 once",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{TEMP_PREFIX}{}-{name}", self.token))
    }

    /// Removes the abandoned temporary files whose final name satisfies `matches_name`.
    fn discard_where(&self, matches_name: impl Fn(&str) -> bool) -> Result<(), BackendError> {
        let entries: io::Result<Vec<_>> = fs::read_dir(&self.dir).and_then(Iterator::collect);
        let is_match = |entry: &&fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            let token_and_name =
                name.strip_prefix(TEMP_PREFIX).and_then(|rest| rest.split_once('-'));
            token_and_name.is_some_and(|(_, final_name)| matches_name(final_name))
        };
        let entries = entries.map_err(|error| durable::at(&self.dir, &error))?;
        for path in entries.iter().filter(is_match).map(fs::DirEntry::path) {
            match in_use::claim(&path) {
                Claim::Abandoned(_lock) => copies::remove(&path)?,
                Claim::InUse | Claim::Gone => {}
                Claim::Unknown(error) => log::warn!(
                    "cannot tell whether {} is still being written ({error}): remove it if no \
                     backup is running",
                    path.display()
                ),
            }
        }
        Ok(())
    }

    /// Replaces a file atomically, through the temporary file `temp`.
    fn replace(&self, temp: PathBuf, put: PutRequest<'_>) -> Result<(), BackendError> {
        let PutRequest { name, content, source, may_replace } = put;
        let temp = TemporaryPath::new(temp);
        let _lock = self.write(&temp, source)?;
        may_replace()?;
        if let FileRole::Backup(..) = content {
            self.check_no_journal(name)?;
        }
        rename::rename_over(content.expected_state(), &temp, &self.path(name))?;
        temp.keep();
        Ok(())
    }

    /// Copies `source` to a new file and syncs it. The file is locked until the result is dropped.
    fn write(&self, path: &Path, source: &mut dyn Read) -> io::Result<File> {
        let mut file = create(path).map_err(|error| durable::at(path, &error))?;
        copies::share(&file, &self.dir);
        let copied = self.link.write_file(source, &mut file, &self.stop);
        stats::add(Stat::WrittenBackups, file.metadata().map_or(0, |metadata| metadata.len()));
        copied.map_err(|error| durable::at(path, &error))?;
        durable::sync(&file, path)?;
        Ok(file)
    }

    /// Writes `METADATA.json`. A failure is only logged, because the backup is stored and only
    /// rqlite uses this file.
    fn write_metadata(&self, copy: &Copy) {
        // A directory of numbered versions marks an append-only target, where nothing may be
        // overwritten.
        if self.path(&format!("{}{VERSIONS}", self.name)).is_dir() {
            return;
        }
        let metadata = json!({
            "id": copy.index.to_string(),
            "timestamp": copy.taken_at,
            "name": self.locate(&copy.name),
        });
        let text = metadata.to_string();
        let (source, may_replace): (_, MayReplace<'_>) = (&mut text.as_bytes(), &mut || Ok(()));
        let put = PutRequest { name: METADATA, content: FileRole::Catalogue, source, may_replace };
        if let Err(error) = self.put(put) {
            log::warn!("the backup is stored, but writing METADATA.json failed: {error}");
        }
    }

    /// Stores a file in a subdirectory, such as the archive's, and creates that directory if
    /// necessary.
    fn put_log(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        if let Some(dir) = self.path(put.name).parent().filter(|dir| !dir.exists()) {
            create_log_dir(dir, &self.dir)?;
        }
        // The temporary name ends with the backup's name, so that the next leader removes the file
        // if a crash leaves it behind.
        self.replace(self.path(&format!("{TEMP_PREFIX}{}-{}", os::random_name(), self.name)), put)
    }

    /// Opens a file for reading. Only a restore follows symlinks, because there the operator has
    /// specified the file.
    fn open_file(&self, name: &str) -> Result<File, BackendError> {
        let path = self.path(name);
        let is_restore = matches!(self.purpose, BackendPurpose::Restore(_));
        let opened = if is_restore { File::open(&path) } else { open(&path) };
        opened.map_err(|error| self.read_error(name, &error))
    }

    fn read_error(&self, name: &str, error: &io::Error) -> BackendError {
        // The archive must not mistake an unmounted disk for the end of the log.
        let is_missing = error.kind() == io::ErrorKind::NotFound
            && (self.purpose != BackendPurpose::Archive || self.dir.is_dir());
        let text = self.unreadable(name, error);
        if is_missing { BackendError::Missing(text) } else { BackendError::Temporary(text) }
    }

    /// Lists the regular files in `subdir` whose names begin with `start`. `subdir` is empty or
    /// ends with a slash.
    fn files(&self, subdir: &str, start: &str) -> io::Result<Vec<ListedFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.path(subdir))? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if !name.starts_with(start) || name.starts_with(TEMP_PREFIX) {
                continue;
            }
            match entry.metadata() {
                Ok(file) if file.is_file() => {
                    let time = jiff::Timestamp::try_from(file.modified()?).ok();
                    let stored_at = time.map(jiff::Timestamp::as_millisecond);
                    let (name, bytes) = (format!("{subdir}{name}"), Some(file.len()));
                    files.push(ListedFile { name, stored_at, bytes, ..ListedFile::default() });
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                // The entry is not a regular file, or has just been removed.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(files)
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> String {
        format!("cannot read {}: {error}", self.locate(name))
    }
}

impl StorageBackend for DirectoryBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Folder
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn locate(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    fn describe(&self) -> String {
        format!("dir:{}, file:{}", self.dir.display(), self.name)
    }

    fn reclaim_space(&self, space: &SpaceSource, needed: u64) {
        drop(space.reclaim(&self.dir, needed, os::SpaceNeed::Backup));
    }

    fn free_bytes(&self) -> Option<u64> {
        os::free_bytes(&self.dir).ok()
    }

    fn probe(&self) -> Result<(), BackendError> {
        let Some(mut disk) = self.disk.as_ref().map(os::lock) else { return Ok(()) };
        disk.create_dir()?;
        disk.check()?;
        let probe = self.temp_path(PROBE);
        // Close the file first, because a network file system keeps a removed file while it is
        // open.
        drop(self.write(&probe, &mut io::empty())?);
        // The leader may already have removed the file as a leftover.
        durable::unlink(&probe)?;
        disk.warn_if_unsafe();
        Ok(())
    }

    fn check(&self) -> Result<(), BackendError> {
        self.disk.as_ref().map_or(Ok(()), |disk| os::lock(disk).check())
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        let path = self.path(name);
        match fs::symlink_metadata(&path) {
            Ok(metadata) => {
                let version = Some(rename::version_of(&metadata));
                Ok(FileMetadata { bytes: Some(metadata.len()), version, ..FileMetadata::default() })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(BackendError::Missing(self.unreadable(name, &error)))
            }
            Err(error) => Err(durable::at(&path, &error).into()),
        }
    }

    fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        Ok(rename::version(&self.path(name))?)
    }

    fn digest(&self, name: &str) -> Result<Option<String>, BackendError> {
        let path = self.path(name);
        let read = open(&path).and_then(|mut file| hashing::digest(&mut file, &self.stop));
        Ok(Some(read.map_err(|error| durable::at(&path, &error))?))
    }

    /// Takes a shared lock, which keeps retention from removing a backup.
    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        let file = self.open_file(name)?;
        let lock = if matches!(self.purpose, BackendPurpose::Restore(_)) {
            FlockOperation::LockShared
        } else {
            FlockOperation::NonBlockingLockShared
        };
        // A file system without locks accepts backups, so it must allow their restore too.
        flock(&file, lock).ok();
        Ok(Box::new(file))
    }

    /// Takes no lock, because retention removes only backups.
    fn read_compact(&self, name: &str) -> Result<CompactBytes, BackendError> {
        let read = CompactBytes::read(self.open_file(name)?, u64::MAX);
        read.map_err(|error| BackendError::Temporary(self.unreadable(name, &error)))
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let (subdir, start) = prefix.split_at(prefix.rfind('/').map_or(0, |at| at + 1));
        let files = self.files(subdir, start).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => {
                BackendError::Denied(self.unreadable(subdir, &error))
            }
            _ if self.purpose == BackendPurpose::Archive && !self.dir.is_dir() => {
                BackendError::Temporary(format!(
                    "{} does not exist: mount its disk, or correct dir",
                    self.dir.display()
                ))
            }
            _ => self.read_error(subdir, &error),
        });
        Ok(Some(optional(files)?.unwrap_or_default()))
    }

    /// Follows symbolic links to directories, except those that lead back up.
    fn list_with_dirs(&self, dir: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let mut all = self.list(dir)?.unwrap_or_default();
        let failed = |error| self.read_error(dir, &error);
        let here = fs::canonicalize(self.path(dir)).map_err(failed)?;
        for entry in fs::read_dir(&here).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let is_below = |path| fs::canonicalize(path).is_ok_and(|real| !here.starts_with(real));
            if fs::is_dir(&entry.path()) && is_below(entry.path()) {
                all.push(ListedFile::named(format!("{dir}{}/", entry.file_name().display())));
            }
        }
        Ok(Some(all))
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        let name = put.name;
        match put.content {
            FileRole::Backup(copy, _) => {
                self.check_no_journal(name)?;
                self.replace(self.temp_path(name), put)?;
                if name == self.name || !name.starts_with(super::PIN_PREFIX) {
                    self.write_metadata(copy);
                }
                Ok(())
            }
            FileRole::Catalogue => self.replace(self.temp_path(name), put),
            FileRole::Log | FileRole::Appended => self.put_log(put).map_err(|error| {
                let text = format!("cannot store {}: {error}", self.locate(name));
                let is_taken = matches!(error, BackendError::Changed(_));
                if is_taken { BackendError::Changed(text) } else { BackendError::Temporary(text) }
            }),
        }
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        self.check_no_journal(name)?;
        let (from, to) = (self.path(name), self.path(kept_as));
        if fs::symlink_metadata(&to).is_ok() {
            return Err(BackendError::Changed(format!("{} is in the way", to.display())));
        }
        rename::rename_over(&FileVersion::Absent, &from, &to)
    }

    fn discard(&self, name: &str) -> Result<(), BackendError> {
        self.discard_where(|final_name| final_name == name)
    }

    fn discard_abandoned(&self) -> Result<(), BackendError> {
        let catalogue = format!("{}{CATALOGUE}", self.name);
        self.discard_where(|name| {
            name.ends_with(&self.name) || [METADATA, PROBE, &catalogue].contains(&name)
        })
    }

    fn remove(&self, name: &str) -> Result<(), BackendError> {
        let path = self.path(name);
        if self.purpose == BackendPurpose::Archive {
            return Ok(copies::remove(&path)?);
        }
        // The name comes from the catalogue, which other users may have written.
        if name.contains('/') {
            let dir = self.dir.display();
            return Err(BackendError::Permanent(format!(
                "{name} is not the name of a backup in {dir}"
            )));
        }
        let _lock = lock(&path)?;
        Ok(copies::remove(&path)?)
    }
}

/// Creates `dir`, a subdirectory of the backup directory `backups`, unless it exists.
fn create_log_dir(dir: &Path, backups: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(LOG_DIR_MODE).create(dir) {
        // Another writer was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created?,
    }
    copies::share_dir(dir, backups);
    copies::sync_folder_of(dir)
}

/// Parses the settings `dir` and `name` of a backend that stores backups.
fn dir_and_name(mut sub: Fields) -> Result<(PathBuf, String), ConfigError> {
    let (dir, name) = (sub.required_text("dir")?, sub.required_text("name")?);
    sub.finish()?;
    let is_relative = Path::new(&dir).is_relative();
    forbid(is_relative, &format!("dir in sub must be an absolute path: {dir}"))?;
    let is_path = name.contains('/') || name == "." || name == "..";
    forbid(is_path, &format!("name in sub must be a plain file name: {name}"))?;
    Ok((dir.into(), name))
}

/// Parses the path of a backup to read, given either as `dir` and `name` or as `path`.
pub(super) fn path(mut sub: Fields) -> Result<PathBuf, ConfigError> {
    let path = match (sub.text("dir")?, sub.text("name")?) {
        (Some(dir), Some(name)) => Path::new(&dir).join(name),
        (None, None) => PathBuf::from(sub.required_text("path")?),
        _ => return Err(ConfigError::rule("dir and name must both be given in sub, or path")),
    };
    sub.finish()?;
    forbid(!path.is_absolute(), "the path in sub must be absolute")?;
    Ok(path)
}

/// Creates a temporary file, and marks it as in use.
fn create(path: &Path) -> io::Result<File> {
    // An earlier attempt of this process may have left the file.
    fs::remove_file(path).ok();
    for _ in 0..CREATE_ATTEMPTS {
        let file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(path)?;
        if in_use::mark(&file, path) {
            return Ok(file);
        }
        fs::remove_file(path).ok();
    }
    Err(io::Error::other("another program removes it each time it is created"))
}

/// Opens a regular file for reading, without following a symlink or blocking on a FIFO.
fn open(path: &Path) -> io::Result<File> {
    open_with(OpenOptions::new().read(true), path)
}

fn open_with(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or(0);
    let file = options.custom_flags(flags).open(path)?;
    // This wording is part of the ids of the findings `out-of-reach` and `not-proven`.
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is no file")) }
}

/// Locks a file before its removal, so that no reader can start on it. Returns `None` if the file
/// does not exist, and fails if another process holds a lock on it.
fn lock(path: &Path) -> Result<Option<File>, BackendError> {
    let try_lock = |file: &File| flock(file, FlockOperation::NonBlockingLockExclusive);
    let Some(mut file) = durable::optional(path, open(path))? else { return Ok(None) };
    let mut locked = try_lock(&file);
    // NFS grants an exclusive lock only to a descriptor that is open for writing.
    if locked == Err(Errno::BADF) {
        file = open_with(OpenOptions::new().write(true), path)
            .map_err(|error| durable::at(path, &error))?;
        locked = try_lock(&file);
    }
    match locked {
        // The last three mean that the file system has no locks, so no reader holds one either.
        Ok(()) | Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(Some(file)),
        // SMB reports a conflict as `EACCES`.
        Err(Errno::WOULDBLOCK | Errno::ACCESS) => {
            Err(BackendError::Temporary(format!("{} is being read", path.display())))
        }
        Err(error) => Err(durable::at(path, &error.into()).into()),
    }
}

#[cfg(test)]
mod tests;
