//! Identifies and verifies a local file (a database or SQL text, possibly gzipped).
//!
//! `backup`, `restore` and `diff` call this before they rely on a file. It uses the code with which
//! the server checks an upload, so both accept the same files.
//!
//! A database is checked in place. Gzip is decompressed and SQL is executed into temporary files,
//! which are removed on drop or on a signal. The file itself is only read, and memory use does not
//! grow with its size.

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::client::failure::{Failure, Status};
use crate::client::runner::statement_limit;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::{private_dir, temp_files};
use crate::client::terminal::Terminal;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::sql_cause::SqlCause;
use crate::common::util::streams;
use crate::engine::check::inventory::{self, Element, Form};
use crate::engine::check::load::{self, IntegrityReport, LoadError};
use crate::engine::check::rehearse::{self, RehearsalError};
use crate::engine::check::upload::{Kind, Room, Upload, judge_length};
use crate::engine::write::mirror::with_suffix;

/// Bytes that a check must leave free on the disk of its temporary files.
pub(super) const FREE_BYTES_MIN: u64 = 8 << 20;

/// `examine_few_rows` skips SQL text below this size, which runs in a few milliseconds anyway.
const LONG_TEXT_BYTES: u64 = 256 << 10;

const COPY_BYTES: usize = 128 << 10;

/// Size of the database header, which specifies how long the file must be.
const HEADER_BYTES: u64 = 100;

/// A WAL that is longer than its header holds pages (SQLite: fileformat2.html, section 4.1).
const WAL_HEADER_BYTES: u64 = 32;

/// Starts a hot rollback journal (SQLite: fileformat2.html, section 3).
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// A verified file.
#[derive(Debug)]
pub(crate) struct VerifiedFile {
    /// The type of the contents, after decompression.
    pub(crate) kind: Kind,
    /// Whether the file is gzipped.
    pub(crate) is_packed: bool,
    /// The file size.
    pub(crate) bytes: u64,
    /// Header fields of the database at `contents`.
    pub(crate) form: Form,
    /// The name used in messages.
    pub(crate) name: String,
    /// The path of the database: the file itself, or a temporary database built from it.
    pub(crate) contents: PathBuf,
    /// Temporary files, removed on drop.
    pub(crate) temp_files: Vec<TempPath>,
    /// A description of the mismatch, if the file's indexes disagree with its tables.
    pub(crate) index_damage: Option<String>,
    /// Whether `contents` omits most rows of the SQL text, as after `examine_few_rows`.
    pub(crate) lacks_rows: bool,
}

/// Like `examine`, but leaves at least `free_min` bytes free on the disk of `temp_dir`.
pub(crate) fn examine_with_reserve(
    path: &Path,
    (temp_dir, free_min): (&Path, u64),
    depth: CheckDepth,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    let disk_space = Room::new(temp_dir.to_owned(), free_min.max(FREE_BYTES_MIN));
    FileCheck { name: &path.display().to_string(), path, disk_space, depth, terminal }.run()
}

/// Verifies a whole file, using `temp_dir` for temporary files. Messages call the file `name`.
/// Corrupt indexes are not an error, so the caller must check [`VerifiedFile::index_damage`].
///
/// # Errors
///
/// [`Status::BadFile`] if the file is invalid, [`Status::LocalFile`] on an I/O error.
pub(crate) fn examine(
    name: &str,
    path: &Path,
    temp_dir: &Path,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    let disk_space = Room::new(temp_dir.to_owned(), FREE_BYTES_MIN);
    FileCheck { name, path, disk_space, depth: CheckDepth::Whole, terminal }.run()
}

/// Like `examine`, but checks only the header and the length of a database.
pub(crate) fn check_header(
    name: &str,
    path: &Path,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    examine_to_depth(name, path, CheckDepth::Header, terminal)
}

/// Like `examine`, with the usual directory for temporary files.
pub(crate) fn examine_to_depth(
    name: &str,
    path: &Path,
    depth: CheckDepth,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    let disk_space = Room::new(temp_file_dir(), FREE_BYTES_MIN);
    FileCheck { name, path, disk_space, depth, terminal }.run()
}

/// A faster `examine` for long SQL text, which inserts only a few rows of each table. Returns
/// `None` for any other file, and also after any error, because the failed statement may have
/// needed the omitted rows.
pub(crate) fn examine_few_rows(
    name: &str,
    path: &Path,
    terminal: Terminal,
) -> Option<VerifiedFile> {
    if fs::metadata(path).ok()?.len() < LONG_TEXT_BYTES {
        return None;
    }
    examine_to_depth(name, path, CheckDepth::FewRows, terminal).ok()
}

/// Returns the directory for temporary files: `TMPDIR`, or else preferably `/var/tmp` as in SQLite,
/// because `/tmp` may be in memory. Once the process handles the plaintext of an encrypted backup,
/// it is a private subdirectory of that directory.
pub(crate) fn temp_file_dir() -> PathBuf {
    if let Some(dir) = private_dir::entered() {
        return dir;
    }
    let configured = std::env::var_os("TMPDIR").map(PathBuf::from).filter(|dir| dir.is_dir());
    let usual = || Some(PathBuf::from("/var/tmp")).filter(|dir| dir.is_dir());
    configured.or_else(usual).unwrap_or_else(std::env::temp_dir)
}

/// Creates a private temporary file in `dir`.
pub(crate) fn make_temp_file(dir: &Path) -> Result<(File, TempPath), Failure> {
    let (temp_path, file) = temp_files::file_in(dir)
        .map_err(|error| Failure::local(format!("cannot write in {}", dir.display()), &error))?;
    Ok((file, temp_path))
}

impl VerifiedFile {
    /// Lists the tables with their row counts, and the indexes, views and triggers.
    pub(crate) fn elements(&self) -> Result<Vec<Element>, Failure> {
        let result = inventory::elements(&self.contents);
        result.map_err(|error| load_failure(&self.name, error))
    }

    /// Fails if an index is corrupt, with the error that a server would return for the upload.
    pub(crate) fn loadable(self) -> Result<VerifiedFile, Failure> {
        let Some(damage) = &self.index_damage else { return Ok(self) };
        Err(load_failure(&self.name, LoadError::Damaged(load::broken_index_message(damage))))
    }
}

/// Converts the error from checking the file `name` into a failure with advice for the user.
pub(crate) fn load_failure(name: &str, error: LoadError) -> Failure {
    explain(name, error.into(), &temp_file_dir())
}

/// Why a file is rejected.
#[derive(Debug, thiserror::Error)]
enum FileCheckError {
    #[error(transparent)]
    File(#[from] LoadError),
    /// The SQL text has failed, or the file is empty or of the wrong kind. Contains the message.
    #[error("{0}")]
    Text(String),
    /// A failure on this machine that is not the file's fault.
    #[error(transparent)]
    Local(#[from] Failure),
}

/// Converts `error` into a failure with an exit status and advice. `dir` holds the temporary files.
fn explain(name: &str, error: FileCheckError, dir: &Path) -> Failure {
    let alternative =
        if dir == temp_file_dir() { os::SET_TMPDIR } else { "choose a file on another disk" };
    let space_advice = format!(". {}", os::SpaceSource::default().advice(dir, alternative));
    let (status, advice) = match error {
        FileCheckError::Local(failure) => return failure,
        FileCheckError::File(LoadError::NoSpace { .. }) => {
            (Status::LocalFile, space_advice.as_str())
        }
        FileCheckError::File(LoadError::ZstdWindow) => (Status::Refused, ""),
        FileCheckError::File(LoadError::Read(_)) => (Status::LocalFile, ""),
        FileCheckError::Text(ref text)
            if SqlCause::classify(None, text) == Some(SqlCause::NoExtension) =>
        {
            (Status::BadFile, "; name its extension in QUORLITE_EXTENSIONS")
        }
        FileCheckError::File(_) | FileCheckError::Text(_) => (Status::BadFile, ""),
    };
    Failure::new(status, format!("{name}: {error}{advice}"))
}

/// The failure for a temporary file that cannot be written.
pub(crate) fn unwritable(file: &TempPath, error: &io::Error) -> Failure {
    if !file.path().starts_with(temp_file_dir()) {
        return Failure::unwritable(file.path(), error);
    }
    let path = file.path().display();
    Failure::local_file(format!(
        "cannot write {path}: {error}; set TMPDIR to a directory with more free space"
    ))
}

/// How much of a file is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckDepth {
    Header,
    /// Everything that does not depend on the collations and functions of an application.
    Structure,
    /// Only for SQL text.
    FewRows,
    Whole,
}

/// The check of one file.
struct FileCheck<'a> {
    name: &'a str,
    path: &'a Path,
    /// The directory for temporary files, and the space that must stay free there.
    disk_space: Room,
    depth: CheckDepth,
    terminal: Terminal,
}

impl FileCheck<'_> {
    fn run(&self) -> Result<VerifiedFile, Failure> {
        let name = self.name;
        let file = File::open(self.path).map_err(|error| Failure::unreadable(name, &error))?;
        let metadata = file.metadata().map_err(|error| Failure::unreadable(name, &error))?;
        if !metadata.is_file() {
            return Err(Failure::local_file(format!("cannot read {name}: it is not a file")));
        }
        self.check(file, metadata.len())
            .map_err(|error| explain(name, error, &self.disk_space.folder))
    }

    fn check(&self, mut file: File, bytes: u64) -> Result<VerifiedFile, FileCheckError> {
        let progress = self.terminal.progress("checking", Some(bytes));
        let counted =
            streams::from_fn(move |to| file.read(to).inspect(|count| progress.add(*count as u64)));
        let mut upload = Upload::new(counted, self.disk_space.clone())?;
        let (kind, is_packed, is_wal) = (upload.kind(), upload.is_packed(), upload.is_wal());
        let temp_files = match kind {
            Kind::Empty => return Err(FileCheckError::Text("the file is empty".to_owned())),
            Kind::Database if self.depth == CheckDepth::FewRows => {
                return Err(FileCheckError::Text("the file is not SQL text".to_owned()));
            }
            Kind::Database if is_packed => vec![self.unpack(&mut upload)?],
            Kind::Database => self.check_length(bytes).map(|()| Vec::new())?,
            Kind::Script => self.build_from_sql(upload)?,
        };
        let contents = temp_files.first().map_or(self.path, TempPath::path).to_owned();
        let is_database = kind == Kind::Database;
        let index_damage = if is_database { self.check_contents(&contents)? } else { None };
        let mut form = inventory::form(&contents)?;
        // Unpacking has set the header to WAL mode.
        if is_database && is_packed {
            form.is_wal = is_wal;
        }
        let name = self.name.to_owned();
        let lacks_rows = self.depth == CheckDepth::FewRows;
        Ok(VerifiedFile {
            kind,
            is_packed,
            bytes,
            form,
            name,
            contents,
            temp_files,
            index_damage,
            lacks_rows,
        })
    }

    /// Runs SQL text in a new temporary database, which is the first of the returned files.
    fn build_from_sql(&self, upload: Upload<'_>) -> Result<Vec<TempPath>, FileCheckError> {
        let (_, temp_path) = make_temp_file(&self.disk_space.folder)?;
        let path = temp_path.path().to_owned();
        let mut temp_files = vec![temp_path];
        temp_files.extend(rehearse::files(&path).iter().skip(1).map(|path| TempPath::new(path)));
        // Foreign keys are off (`false`).
        self.run_sql(upload, &path).map(|()| temp_files)
    }

    /// Runs SQL text in the temporary database at `path`.
    fn run_sql(&self, mut upload: Upload<'_>, path: &Path) -> Result<(), FileCheckError> {
        // The upload's read error is more specific than the SQL runner's.
        let mut read_error = None;
        let read = |to: &mut [u8]| {
            upload.read(to).map_err(|error| streams::save_error(error, &mut read_error))
        };
        let mut text = streams::from_fn(read);
        let limit = statement_limit::check_dumped_length;
        let run = |text: &mut dyn io::Read| rehearse::rehearse_limited(text, path, limit);
        let rehearsed = if self.depth == CheckDepth::FewRows {
            run(&mut rehearse::with_few_rows(&mut text, limit))
        } else {
            run(&mut text)
        };
        drop(text);
        if let Some(error) = read_error {
            return Err(LoadError::from(error).into());
        }
        rehearsed.map_err(|error| match error {
            RehearsalError::Failed(message) => FileCheckError::Text(message),
            RehearsalError::Fault(fault) => {
                let mut text = format!("cannot run {} in {}: {fault}", self.name, path.display());
                if fault.kind == crate::engine::run::fault::FaultKind::DiskFull {
                    text = format!("{text}; {}", os::SET_TMPDIR);
                }
                FileCheckError::Local(Failure::local_file(text))
            }
        })?;
        // Check the free space again, because the SQL may have written a lot after the last read.
        let free = os::free_bytes(&self.disk_space.folder).map_err(LoadError::Read)?;
        let needed = self.disk_space.reserve;
        if free < needed { Err(LoadError::NoSpace { free, needed }.into()) } else { Ok(()) }
    }

    /// Rejects a truncated database.
    fn check_length(&self, bytes: u64) -> Result<(), FileCheckError> {
        let head = start_of(self.path, HEADER_BYTES).map_err(LoadError::Read)?;
        Ok(judge_length(&head, bytes).map_or(Ok(()), Err)?)
    }

    /// Returns [`VerifiedFile::index_damage`].
    fn check_contents(&self, path: &Path) -> Result<Option<String>, FileCheckError> {
        if self.depth == CheckDepth::Header {
            return Ok(None);
        }
        let waiting = self.terminal.spinner("checking");
        let IntegrityReport { warnings, index_damage } = if self.depth == CheckDepth::Structure {
            load::examine_structure(path)?
        } else {
            load::examine(path, || true)?
        };
        drop(waiting);
        for warning in warnings {
            self.terminal.remark(format_args!("the database is intact, but: {warning}"));
        }
        Ok(index_damage)
    }

    /// Decompresses a gzipped database into a temporary file.
    fn unpack(&self, upload: &mut Upload<'_>) -> Result<TempPath, FileCheckError> {
        let (mut file, unpacked) = make_temp_file(&self.disk_space.folder)?;
        let mut buffer = vec![0; COPY_BYTES];
        while let count @ 1.. = streams::read(upload, &mut buffer).map_err(LoadError::from)? {
            file.write_all(&buffer[..count]).map_err(|error| {
                let what =
                    format!("cannot unpack {} in {}", self.name, self.disk_space.folder.display());
                Failure::local(what, &error)
            })?;
        }
        Ok(unpacked)
    }
}

/// Returns the paths of the database's WAL and journal, each only if it holds pages.
pub(crate) fn unmerged_journals(database: &Path) -> [Option<PathBuf>; 2] {
    let (wal, journal) = (with_suffix(database, "-wal"), with_suffix(database, "-journal"));
    let is_wal_used = fs::metadata(&wal).is_ok_and(|metadata| metadata.len() > WAL_HEADER_BYTES);
    let is_journal_used =
        start_of(&journal, JOURNAL_MAGIC.len() as u64).is_ok_and(|start| start == JOURNAL_MAGIC);
    [is_wal_used.then_some(wal), is_journal_used.then_some(journal)]
}

/// Reads the first bytes of a file.
pub(crate) fn start_of(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    streams::read_prefix(File::open(path)?, bytes_max)
}

/// Whether `path` is a readable regular file that begins with these bytes.
pub(crate) fn starts_with(path: &Path, magic: &[u8]) -> bool {
    fs::is_file(path) && start_of(path, magic.len() as u64).is_ok_and(|start| start == magic)
}

/// Metadata that changes if a file is replaced or modified: its inode, length and time.
#[derive(PartialEq, Eq)]
pub(crate) struct InodeStamp((u64, u64), u64, (i64, i64));

impl InodeStamp {
    pub(crate) fn from_metadata(metadata: &fs::Metadata) -> InodeStamp {
        InodeStamp(
            (metadata.dev(), metadata.ino()),
            metadata.len(),
            (metadata.mtime(), metadata.mtime_nsec()),
        )
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const QUIET: Terminal = Terminal { is_quiet: true };
    const TEXT: &[u8] = b"BEGIN; CREATE TABLE t(a); INSERT INTO t VALUES(1),(2);
        CREATE VIRTUAL TABLE f USING fts5(x); PRAGMA user_version=5; COMMIT;";

    fn packed(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn valid_files_are_identified_and_leave_no_temp_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let temp_dir = dir.path().join("scratch");
        fs::create_dir(&temp_dir).unwrap();
        rehearse::rehearse(&mut &TEXT[..], &path, None, Default::default()).unwrap();
        let database = fs::read(&path).unwrap();
        for (bytes, kind, is_packed) in [
            (database.clone(), Kind::Database, false),
            (packed(&database), Kind::Database, true),
            (TEXT.to_vec(), Kind::Script, false),
            (packed(TEXT), Kind::Script, true),
        ] {
            fs::write(&path, &bytes).unwrap();
            let verified = examine("file", &path, &temp_dir, QUIET).unwrap();
            assert_eq!((verified.kind, verified.is_packed), (kind, is_packed));
            assert_eq!(verified.bytes, bytes.len() as u64);
            assert_eq!((verified.form.user_version, verified.form.is_wal), (5, false));
            let elements = verified.elements().unwrap();
            let rows: Vec<_> = elements.iter().map(|e| (e.name.as_str(), e.rows)).collect();
            assert_eq!(rows, [("f", Some(0)), ("t", Some(2))]);
            drop(verified);
            assert_eq!(fs::read(&path).unwrap(), bytes);
            assert_eq!(fs::read_dir(&temp_dir).unwrap().count(), 0);
        }
    }

    #[test]
    fn invalid_files_are_rejected_and_leave_no_temp_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        rehearse::rehearse(&mut &TEXT[..], &path, None, Default::default()).unwrap();
        let database = fs::read(&path).unwrap();
        let half = &database[..database.len() / 2];
        let cut = packed(&database);
        for (bytes, words) in [
            (half, "cut short: its header promises"),
            (&packed(half), "cut short: its header promises"),
            (&cut[..cut.len() - 9], "its gzip stream has no end"),
            (&TEXT[..TEXT.len() - 8], "begins a transaction and does not commit"),
            (b"CREATE TABLE t(a); INSERT INTO u VALUES(1);", "no such table: u (statement 2)"),
            (b"\x89PNG\r\n", "neither a SQLite database nor gzip nor SQL text"),
            (b"", "the file is empty"),
        ] {
            fs::write(&path, bytes).unwrap();
            let failure = examine("file", &path, dir.path(), QUIET).unwrap_err();
            assert_eq!(failure.status, Status::BadFile, "{failure}");
            assert!(failure.text.contains(words), "{words} in {failure}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
        let failure = examine("file", dir.path(), dir.path(), QUIET).unwrap_err();
        assert_eq!(failure.status, Status::LocalFile);
    }
}
