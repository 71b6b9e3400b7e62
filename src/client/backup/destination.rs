//! The destination of a backup and its locked temporary file.
//!
//! A backup is written to `.NAME.part` beside its target. The lock on that file excludes other
//! runs. NAME is the unexpanded pattern, so runs of one pattern share the lock and remove each
//! other's leftovers. If another user owns that name, `temp_names` picks a random one.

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
use crate::client::inspect;
use crate::client::interrupt::TempPath;
use crate::client::sidecar::{self, SidecarPlace};
use crate::os;
use crate::os::fs::{self, File, Metadata, OpenOptions};
use crate::storage::copies;

/// Suffix of the scratch folder for verification.
const SCRATCH: &str = ".check";

/// Attempts to create and lock the temporary file, which another run may remove in between.
const TRIES_MAX: usize = 10;

/// Timeout for the folder lock. Any user who can read the folder can hold it indefinitely.
const FOLDER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Polling interval for the folder lock.
const FOLDER_POLL_EVERY: Duration = Duration::from_millis(10);

/// Names of standard output. It may be a socket or a file that is appended to, so none is opened.
const STDOUT: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

pub(super) enum BackupOutput {
    Stdout,
    /// A shell turns `>(command)` into a name such as `/dev/fd/63`. Nothing can be renamed there.
    Pipe(PathBuf),
    File(FileDestination),
}

/// Where the backups of a command go.
#[derive(Debug)]
pub(super) struct FileDestination {
    folder: PathBuf,
    pub(super) pattern: FileNamePattern,
    /// The random part of fallback names.
    token: String,
}

/// The locked temporary file of a backup.
pub(super) struct PartFile {
    /// Declared before `file`, so that the path is removed while the lock is still held.
    pub(super) temp_path: TempPath,
    pub(super) file: File,
    /// Writes `file`, if the backup is encrypted.
    pub(super) encryptor: Option<BackupEncryptor>,
    /// If the target's folder only streams, this is the file there, and `file` is in `TMPDIR`.
    pub(super) remote: Option<Box<PartFile>>,
}

/// A folder lock that serialises publishing and pruning. The temporary file's lock excludes no
/// other run after the rename. If locking is unsupported or times out, the run continues unlocked,
/// and another run that ends at the same moment may miss a sidecar.
pub(super) struct FolderLock {
    _lock: Option<File>,
}

impl FolderLock {
    pub(super) fn lock(folder: &Path) -> FolderLock {
        let (file, began) = (File::open(folder).ok(), Instant::now());
        let is_held =
            |file| flock(file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
        while file.as_ref().is_some_and(is_held) && began.elapsed() < FOLDER_WAIT_MAX {
            thread::sleep(FOLDER_POLL_EVERY);
        }
        FolderLock { _lock: file }
    }
}

impl FileDestination {
    /// Parses and validates the value of `-o`.
    pub(super) fn of(path: &Path) -> Result<FileDestination, Failure> {
        let shown = path.display();
        let ends_in_slash = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        let name = match path.file_name() {
            Some(name) if !ends_in_slash => name,
            _ => return Err(Failure::usage(format!("-o {shown}: this is no name of a file"))),
        };
        let pattern = FileNamePattern::parse(name).map_err(|what| {
            let known = "%Y %m %d %H %M %S and %% are known";
            Failure::usage(format!("-o {shown}: {what} means nothing; {known}"))
        })?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new(".")).to_owned();
        if mentions_fields(folder.as_os_str()) {
            let text = "the time stands in the file's name only, not in that of a folder";
            return Err(Failure::usage(format!("-o {shown}: {text}")));
        }
        let destination = FileDestination::new(folder, pattern);
        if !destination.pattern.has_fields() {
            return destination.resolved();
        }
        refuse_foreign_symlinks(&destination.folder)?;
        Ok(destination)
    }

    /// Uses exactly this path, without interpreting `%`.
    pub(super) fn literal(path: &Path) -> Result<FileDestination, Failure> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(Failure::usage(format!("{}: this is no name of a file", path.display())));
        };
        let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
        FileDestination::new(folder.to_owned(), FileNamePattern::literal(name)).resolved()
    }

    fn new(folder: PathBuf, pattern: FileNamePattern) -> FileDestination {
        FileDestination { folder, pattern, token: os::random_name() }
    }

    /// Follows a symlink, so that the backup replaces its target and not the link.
    fn resolved(self) -> Result<FileDestination, Failure> {
        let path = self.target(Timestamp::UNIX_EPOCH);
        refuse_foreign_symlinks(&path)?;
        let Ok(found) = fs::symlink_metadata(&path) else { return Ok(self) };
        if found.is_symlink() {
            let path = fs::canonicalize(&path)
                .map_err(|error| Failure::local(format!("-o {}", path.display()), &error))?;
            let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(Failure::usage("-o leads to the root folder"));
            };
            return FileDestination::new(folder.to_owned(), FileNamePattern::literal(name))
                .resolved();
        }
        if !found.is_file() {
            return Err(Failure::usage(format!(
                "-o {}: this is no regular file or pipe; - is standard output",
                path.display()
            )));
        }
        Ok(self)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path for a backup taken at `at`.
    pub(super) fn target(&self, at: Timestamp) -> PathBuf {
        self.beside(self.pattern.name(at))
    }

    /// The path of this name in the folder.
    pub(super) fn beside(&self, name: impl AsRef<Path>) -> PathBuf {
        if self.folder == Path::new(".") {
            name.as_ref().to_owned()
        } else {
            self.folder.join(name)
        }
    }

    /// Returns the temporary names with the suffix `kind`, such as `.NAME.part`.
    pub(super) fn temp_names(&self, kind: &str) -> TempNames {
        let named = |token: &str| {
            let mut name = OsString::from(".");
            name.push(&self.pattern.text);
            name.push(token);
            name.push(kind);
            self.beside(name)
        };
        TempNames { plain: named(""), random: named(&format!(".{}", self.token)) }
    }

    /// Creates and locks the temporary file. Fails at once if another run holds it.
    pub(super) fn begin(&self) -> Result<PartFile, Failure> {
        let names = self.temp_names(".part");
        let (shown, folder) = (names.plain.display(), self.folder.display());
        let failed = |error: &io::Error| Failure::local(format!("cannot write {shown}"), error);
        for _ in 0..TRIES_MAX {
            let made = names.clear_unlocked().and_then(|()| names.make_file());
            let (temp_path, file) = made.map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => {
                    Failure::local_file(format!("another backup to {} is running", self.shown()))
                }
                io::ErrorKind::NotFound if !self.folder.exists() => {
                    Failure::local_file(format!("the folder {folder} does not exist"))
                }
                _ => failed(&error),
            })?;
            if temp_names::lock_new(&file, temp_path.path()).map_err(|error| failed(&error))? {
                self.temp_names(SCRATCH).clear();
                let part = PartFile { temp_path, file, encryptor: None, remote: None };
                if !copies::only_streams(&self.folder) {
                    return Ok(part);
                }
                let (file, temp_path) = inspect::make_scratch(&inspect::scratch_folder())?;
                return Ok(PartFile {
                    temp_path,
                    file,
                    encryptor: None,
                    remote: Some(Box::new(part)),
                });
            }
            // The other run removes the file.
            temp_path.forget();
        }
        Err(Failure::local_file(format!("{shown} vanishes each time it is made")))
    }

    /// Creates the scratch folder for verification. It is on the target's disk, where space is
    /// expected, and has a name that the next run can clean up.
    pub(super) fn make_scratch(&self) -> Result<TempPath, Failure> {
        let names = self.temp_names(SCRATCH);
        let what = || format!("cannot make {}", names.plain.display());
        names.make_folder().map_err(|error| Failure::local(what(), &error))
    }

    /// Returns the unexpanded path, for messages.
    pub(super) fn shown(&self) -> String {
        self.beside(&self.pattern.text).display().to_string()
    }
}

/// Fails if `path` goes through another user's symlink.
fn refuse_foreign_symlinks(path: &Path) -> Result<(), Failure> {
    let found = temp_names::foreign_symlink_in(path);
    let found = found.map_err(|error| Failure::local(format!("-o {}", path.display()), &error))?;
    let Some(link) = found else { return Ok(()) };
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

    /// Fails if a foreign file has the sidecar's name, or if SQLite would apply an existing WAL or
    /// journal to the new database.
    pub(super) fn check_target(
        &self,
        target: &Path,
        spec: &BackupSpec,
        place: SidecarPlace,
    ) -> Result<(), Failure> {
        let path = place.path_for(target);
        if !sidecar::is_replaceable(&path) {
            let target = target.display();
            return Err(Failure::local_file(format!(
                "{} would describe {target}, but is not quorlite's: move it away, or give {target} \
                 another name",
                path.display()
            )));
        }
        if spec.compress || spec.format == BackupFileFormat::Sql {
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

/// Returns the output for `path`, unless it is to be a file.
pub(super) fn stream_at(path: &Path) -> Option<BackupOutput> {
    if STDOUT.iter().any(|name| path == Path::new(name)) {
        return Some(BackupOutput::Stdout);
    }
    let is_pipe = fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
    is_pipe.then(|| BackupOutput::Pipe(path.to_owned()))
}

/// Opens a pipe, and waits for its reader. Refuses one that another user may have planted.
pub(super) fn open_pipe(path: &Path) -> Result<File, Failure> {
    let failed = |error| Failure::unwritable(path, &error);
    let check = |found: Metadata| {
        if found.file_type().is_fifo() && [0, geteuid().as_raw()].contains(&found.uid()) {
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
    // The name may lead elsewhere by now.
    check(pipe.metadata().map_err(failed)?).map(|()| pipe)
}
