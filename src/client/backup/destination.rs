//! Resolves where a backup goes (a file, a pipe or standard output), and creates its temporary
//! file.
//!
//! A backup to a file is first written to `.NAME.part` in the same directory, so that the old
//! backup stays intact until the new one is complete. A lock on that file excludes concurrent runs.
//! NAME is the unexpanded file name pattern, such as `app-%Y%m%d.db`, so all runs with the same
//! pattern share the lock and remove each other's leftovers. If another user owns that name,
//! `temp_names` picks a random one. Another user's symlinks and pipes are refused, because they
//! could redirect the backup.
//!
//! In this file, the target is the final path of the backup, and its sidecar is the metadata file
//! that describes it.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::encryptor::BackupEncryptor;
use super::pattern::{FileNamePattern, mentions_fields};
use super::source::{BackupFileFormat, BackupSpec};
use super::temp_names::{self, TempNames};
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::input::sidecar;
use crate::client::signals::interrupt::TempPath;
use crate::common::os::fs::{self, File, Metadata, OpenOptions};
use crate::common::os::{self, in_use};
use crate::replication::storage::copies;

/// Suffix of the temporary directory that verification uses.
const CHECK_DIR_SUFFIX: &str = ".check";

/// Attempts to create and lock the temporary file, which another run may remove in between.
const TRIES_MAX: usize = 10;

/// Timeout for the directory lock, which any user who can read the directory could hold forever.
const DIR_LOCK_WAIT_MAX: Duration = Duration::from_secs(5);

/// Polling interval for the directory lock.
const DIR_LOCK_POLL_EVERY: Duration = Duration::from_millis(10);

/// Paths that mean standard output. They are never opened, because standard output may be a socket,
/// or a file that is open for appending.
const STDOUT: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

/// The kind of output that `-o` specifies.
pub(super) enum BackupOutput {
    Stdout,
    /// A FIFO, such as the `/dev/fd/63` that a shell substitutes for `>(command)`. The backup is
    /// streamed, because a file cannot be renamed onto a pipe.
    Pipe(PathBuf),
    File(FileDestination),
}

/// The directory and the file name pattern of a backup to a file.
#[derive(Debug)]
pub(super) struct FileDestination {
    dir: PathBuf,
    pub(super) pattern: FileNamePattern,
    /// The random part of the fallback temporary names, which are used when the predictable names
    /// are taken.
    token: String,
}

/// The locked temporary file of a backup.
pub(super) struct PartFile {
    /// Declared before `file`, so that the path is removed while the lock is still held.
    pub(super) temp_path: TempPath,
    pub(super) file: File,
    /// Writes `file`, if the backup is encrypted.
    pub(super) encryptor: Option<BackupEncryptor>,
    /// Set if the target's directory supports only sequential writes, as a mounted bucket does.
    /// `file` is then in `TMPDIR`, and is copied to this file in the target's directory at the end.
    pub(super) remote: Option<Box<PartFile>>,
}

/// A lock on the backup directory that serialises publishing (renaming a backup into place) and
/// pruning.
///
/// The temporary file's lock is not enough, because it excludes no other run after the rename. If
/// locking is unsupported or times out, the run continues without the lock, and another run that
/// finishes at the same time may miss a sidecar.
pub(super) struct DirLock {
    _lock: Option<File>,
}

impl DirLock {
    pub(super) fn lock(dir: &Path) -> DirLock {
        let (file, began) = (File::open(dir).ok(), Instant::now());
        let is_held =
            |file| flock(file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
        while file.as_ref().is_some_and(is_held) && began.elapsed() < DIR_LOCK_WAIT_MAX {
            thread::sleep(DIR_LOCK_POLL_EVERY);
        }
        DirLock { _lock: file }
    }
}

impl FileDestination {
    /// Parses and validates the value of `-o`.
    pub(super) fn parse(path: &Path) -> Result<FileDestination, Failure> {
        let shown = path.display();
        let ends_in_slash = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        let name = match path.file_name() {
            Some(name) if !ends_in_slash => name,
            _ => return Err(Failure::usage(format!("-o {shown}: this is not a file name"))),
        };
        let pattern = FileNamePattern::parse(name).map_err(|bad_field| {
            let known = "%Y %m %d %H %M %S and %% are known";
            Failure::usage(format!("-o {shown}: {bad_field} is not a time field; {known}"))
        })?;
        let dir = path.parent().filter(|dir| !dir.is_empty());
        let dir = dir.unwrap_or(Path::new(".")).to_owned();
        if mentions_fields(dir.as_os_str()) {
            let text = "time fields are allowed only in the file name, not in a directory name";
            return Err(Failure::usage(format!("-o {shown}: {text}")));
        }
        let destination = FileDestination::new(dir, pattern);
        if !destination.pattern.has_fields() {
            return destination.resolved();
        }
        refuse_foreign_symlinks(&destination.dir)?;
        Ok(destination)
    }

    /// Uses exactly this path, without interpreting `%`.
    pub(super) fn literal(path: &Path) -> Result<FileDestination, Failure> {
        let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(Failure::usage(format!("{}: this is not a file name", path.display())));
        };
        let dir = if dir.is_empty() { Path::new(".") } else { dir };
        FileDestination::new(dir.to_owned(), FileNamePattern::literal(name)).resolved()
    }

    fn new(dir: PathBuf, pattern: FileNamePattern) -> FileDestination {
        FileDestination { dir, pattern, token: os::random_name() }
    }

    /// Follows symlinks, so that the backup replaces the linked file and not the link itself. Fails
    /// if the path exists and is not a regular file.
    fn resolved(self) -> Result<FileDestination, Failure> {
        // The name has no time fields, so any time gives the same path.
        let path = self.target(Timestamp::UNIX_EPOCH);
        refuse_foreign_symlinks(&path)?;
        let Ok(metadata) = fs::symlink_metadata(&path) else { return Ok(self) };
        if metadata.is_symlink() {
            let path = fs::canonicalize(&path)
                .map_err(|error| Failure::local(format!("-o {}", path.display()), &error))?;
            let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(Failure::usage("-o leads to the root directory"));
            };
            return FileDestination::new(dir.to_owned(), FileNamePattern::literal(name)).resolved();
        }
        if !metadata.is_file() {
            return Err(Failure::usage(format!(
                "-o {}: this is not a regular file or pipe; - is standard output",
                path.display()
            )));
        }
        Ok(self)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path for a backup taken at `at`.
    pub(super) fn target(&self, at: Timestamp) -> PathBuf {
        self.path_for(self.pattern.name(at))
    }

    /// Returns the path of `name` in the backup directory.
    pub(super) fn path_for(&self, name: impl AsRef<Path>) -> PathBuf {
        if self.dir == Path::new(".") { name.as_ref().to_owned() } else { self.dir.join(name) }
    }

    /// Returns the temporary names with this suffix, such as `.NAME.part`.
    pub(super) fn temp_names(&self, suffix: &str) -> TempNames {
        let name_with = |token: &str| {
            let mut name = OsString::from(".");
            name.push(&self.pattern.text);
            name.push(token);
            name.push(suffix);
            self.path_for(name)
        };
        TempNames { plain: name_with(""), random: name_with(&format!(".{}", self.token)) }
    }

    /// Creates and locks the temporary file. Fails immediately if another run holds the lock.
    pub(super) fn begin(&self) -> Result<PartFile, Failure> {
        let names = self.temp_names(".part");
        let (shown, dir) = (names.plain.display(), self.dir.display());
        let failed = |error: &io::Error| Failure::local(format!("cannot write {shown}"), error);
        for _ in 0..TRIES_MAX {
            let created = names.clear_unlocked().and_then(|()| names.make_file());
            let (temp_path, file) = created.map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => Failure::local_file(format!(
                    "another backup to {} is running",
                    self.display_path()
                )),
                io::ErrorKind::NotFound if !self.dir.exists() => {
                    Failure::local_file(format!("the directory {dir} does not exist"))
                }
                _ => failed(&error),
            })?;
            if in_use::mark(&file, temp_path.path()) {
                self.temp_names(CHECK_DIR_SUFFIX).clear();
                let part = PartFile { temp_path, file, encryptor: None, remote: None };
                if !copies::only_streams(&self.dir) {
                    return Ok(part);
                }
                let (file, temp_path) = inspect::make_temp_file(&inspect::temp_file_dir())?;
                return Ok(PartFile {
                    temp_path,
                    file,
                    encryptor: None,
                    remote: Some(Box::new(part)),
                });
            }
            // Another run mistook the new file for a leftover and will remove it, so try again.
            temp_path.forget();
        }
        Err(Failure::local_file(format!("{shown} vanishes each time it is made")))
    }

    /// Creates the temporary directory for verification. It is on the target's disk, where free
    /// space can be expected, and has a predictable name so that the next run can clean it up.
    pub(super) fn make_check_dir(&self) -> Result<TempPath, Failure> {
        let names = self.temp_names(CHECK_DIR_SUFFIX);
        let what = || format!("cannot make {}", names.plain.display());
        names.make_dir().map_err(|error| Failure::local(what(), &error))
    }

    /// Returns the unexpanded path, for messages.
    pub(super) fn display_path(&self) -> String {
        self.path_for(&self.pattern.text).display().to_string()
    }
}

/// Fails if `path` goes through another user's symlink.
fn refuse_foreign_symlinks(path: &Path) -> Result<(), Failure> {
    let symlink = temp_names::foreign_symlink_in(path);
    let symlink =
        symlink.map_err(|error| Failure::local(format!("-o {}", path.display()), &error))?;
    let Some(link) = symlink else { return Ok(()) };
    Err(Failure::local_file(format!(
        "-o {}: {} is another user's link, and could redirect the write: name the file that \
         it leads to, if that is right",
        path.display(),
        link.display()
    )))
}

impl PartFile {
    pub(super) fn path(&self) -> &Path {
        self.temp_path.path()
    }

    /// Fails if a file that Quorlite did not write has the sidecar's name, or if SQLite would apply
    /// an existing WAL or journal to the new database.
    pub(super) fn check_target(&self, target: &Path, spec: &BackupSpec) -> Result<(), Failure> {
        let path = sidecar::path_for(target);
        if !sidecar::is_replaceable(&path) {
            let target = target.display();
            return Err(Failure::local_file(format!(
                "{} would describe {target}, but is not quorlite's: move it away, or give {target} \
                 another name",
                path.display()
            )));
        }
        if spec.is_packed() || spec.format == BackupFileFormat::Sql {
            return Ok(());
        }
        let Some(path) = inspect::unmerged_journals(target).into_iter().flatten().next() else {
            return Ok(());
        };
        let (path, target) = (path.display(), target.display());
        Err(Failure::local_file(format!(
            "{path} would damage the new {target}: a program uses the old one, or did not close it"
        )))
    }
}

/// Returns the output for `path` if it is standard output or a pipe, and otherwise `None`.
pub(super) fn stream_at(path: &Path) -> Option<BackupOutput> {
    if STDOUT.iter().any(|name| path == Path::new(name)) {
        return Some(BackupOutput::Stdout);
    }
    let is_pipe = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    is_pipe.then(|| BackupOutput::Pipe(path.to_owned()))
}

/// Opens a pipe, and waits for its reader. Refuses one that another user may have planted.
pub(super) fn open_pipe(path: &Path) -> Result<File, Failure> {
    let failed = |error| Failure::unwritable(path, &error);
    let check = |metadata: Metadata| {
        if metadata.file_type().is_fifo() && [0, geteuid().as_raw()].contains(&metadata.uid()) {
            return Ok(());
        }
        Err(Failure::local_file(format!(
            "-o {0}: this is another user's pipe; if that user may have the backup, use -o - > {0}",
            path.display()
        )))
    };
    refuse_foreign_symlinks(path)?;
    check(fs::metadata(path).map_err(failed)?)?;
    let pipe = OpenOptions::new().write(true).open(path).map_err(failed)?;
    // Check the opened file too, because the path may have been replaced since the first check.
    check(pipe.metadata().map_err(failed)?).map(|()| pipe)
}
