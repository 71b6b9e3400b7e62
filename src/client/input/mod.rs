//! The single entry point for reading a backup that is on the client's machine.
//!
//! Uploads and local databases can be made only from a [`CheckedInput`], so no command can skip its
//! checks. The constructor does everything that a server cannot do: it compares the backup with its
//! *companion files*, reads the backup's ancestry, and decrypts it. Companion files are the sidecar
//! (the metadata file `FILE.json`), the catalogue (the list of scheduled backups in that
//! directory), and a leftover WAL or journal.
//!
//! The contents themselves are checked by `client::inspect`, and again by the server.
//!
//! | file         | purpose                                    |
//! |--------------|--------------------------------------------|
//! | `raw`        | a file or a stream that is not checked yet |
//! | `file_copy`  | copies a file that another program writes  |
//! | `companions` | compares a backup with its companion files |
//! | `provenance` | the cluster that a backup is from          |

mod companions;
pub(super) mod decrypt;
pub(super) mod file_copy;
pub(super) mod inspect;
pub(super) mod local;
mod provenance;
mod raw;
pub(super) mod sidecar;

use std::io;
use std::path::{Path, PathBuf};

use self::sidecar::Sidecar;
use super::connection::OpenedBody;
use super::failure::Failure;
use super::session::Session;
use super::signals::interrupt::TempPath;
use crate::common::encrypt;
use crate::engine::check::upload::{GZIP, check_zstd_window};
use crate::engine::files::lineage::Lineage;
use crate::engine::write::mirror;
use crate::migrate;
use crate::recovery::restore::ScheduledFile;

pub(super) use companions::{check_stdin, described_path, open_text};
pub(super) use provenance::Provenance;
pub(super) use raw::RawInput;

/// How every SQLite file begins.
pub(super) const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";

/// An unencrypted backup that has passed the comparison with its companion files.
pub(super) struct CheckedInput {
    /// The name used in messages.
    pub(super) name: String,
    pub(super) is_stdin: bool,
    pub(super) was_encrypted: bool,
    /// What the file's sidecar records, as far as it still holds.
    pub(super) sidecar: Option<Sidecar>,
    pub(super) provenance: Provenance,
    /// The earlier database states that the backup descends from. Sent with each upload.
    pub(super) origin: Lineage,
    content: RawInput,
    /// Set if `content` is a temporary file.
    copy: Option<TempPath>,
}

impl CheckedInput {
    /// Opens and checks a command-line argument. `-` is standard input.
    pub(super) fn from_argument(path: &Path, session: &Session) -> Result<Self, Failure> {
        Self::new(RawInput::from_argument(path)?, session)
    }

    /// Compares the backup with its companion files, reads its ancestry, and decrypts it. For a
    /// mirror (a file that `quorlite mirror` keeps updating), takes a consistent copy instead.
    pub(super) fn new(raw: RawInput, session: &Session) -> Result<Self, Failure> {
        Self::prepare(raw, true, session)
    }

    /// Opens a backup from which a node takes single pages. The node verifies each of them with its
    /// own checksums, so damage elsewhere in the backup does not matter.
    pub(super) fn for_repair(path: &Path, session: &Session) -> Result<Self, Failure> {
        Self::prepare(RawInput::from_argument(path)?, false, session)
    }

    fn prepare(raw: RawInput, is_compared: bool, session: &Session) -> Result<Self, Failure> {
        let mut input = Self {
            name: raw.name.clone(),
            is_stdin: raw.is_stdin,
            was_encrypted: false,
            sidecar: None,
            provenance: Provenance::Unknown,
            origin: Lineage::default(),
            content: raw,
            copy: None,
        };
        if let Some(copy) = input.path().map(copy_of_mirror).transpose()?.flatten() {
            return input.with_content(copy);
        }
        let start =
            input.start(encrypt::START_BYTES as u64).map_err(|error| input.unreadable(&error))?;
        input.was_encrypted = encrypt::is_encrypted(&start);
        // Without a key decryption will fail anyway, so do not spend time hashing a large file.
        let lacks_key = input.was_encrypted && session.identities()?.is_empty();
        // Compare before decrypting, because a damaged header would look like a wrong key.
        if is_compared && !lacks_key {
            input.sidecar = input.compare(&start, session)?;
        }
        if let Some(path) = input.path() {
            let recorded = input.sidecar.as_ref().map(Sidecar::origin);
            input.origin = recorded.unwrap_or_else(|| migrate::sidecars::origin(path));
        }
        let stored = input.path().map(Path::to_owned);
        if input.was_encrypted {
            let (reader, bytes) = input.open().map_err(|error| input.unreadable(&error))?;
            input = input.with_content(decrypt::copy(&input.name, reader, bytes, session)?)?;
        } else {
            // A node would answer as for an invalid file, although this one may be intact.
            check_zstd_window(&start).map_err(|error| inspect::load_failure(&input.name, error))?;
        }
        input.provenance = input.find_provenance(stored.as_deref())?;
        Ok(input)
    }

    /// `stored` is the path of the backup before it was decrypted.
    fn find_provenance(&self, stored: Option<&Path>) -> Result<Provenance, Failure> {
        if let Some(sidecar) = &self.sidecar {
            return Ok(Provenance::from_sidecar(sidecar));
        }
        let start = |count| self.start(count).map_err(|error| self.unreadable(&error));
        // Only gzip has its label at the start, so other streams need not be waited for.
        let mut head = start(encrypt::START_BYTES as u64)?;
        if head.starts_with(&GZIP) {
            head = start(ScheduledFile::START_BYTES)?;
        }
        let file = ScheduledFile::recognise(stored, self.path(), &head);
        Ok(file.map_or_default(|file| Provenance::Scheduled(Box::new(file))))
    }

    /// Compares the backup with its companion files, and returns the sidecar if the backup matches
    /// it. `start` holds the backup's first bytes. A stream has no companion files.
    fn compare(&self, start: &[u8], session: &Session) -> Result<Option<Sidecar>, Failure> {
        let Some(path) = self.path() else { return Ok(None) };
        let sidecar = companions::check_sidecar(path, session.terminal)?;
        if self.is_database()? {
            companions::check_closed(path)?;
        }
        // A catalogue may be stale, so it does not overrule the checksums of gzip and age.
        if sidecar.is_none() && !self.was_encrypted && !start.starts_with(&GZIP) {
            companions::check_catalogue(path, session.terminal)?;
        }
        Ok(sidecar)
    }

    /// Returns the same backup with its content replaced by a derived file, such as a delta or a
    /// reindexed copy.
    pub(super) fn with_content(&self, copy: TempPath) -> Result<Self, Failure> {
        Ok(Self {
            name: self.name.clone(),
            sidecar: self.sidecar.clone(),
            provenance: self.provenance.clone(),
            origin: self.origin.clone(),
            content: RawInput::from_argument(copy.path())?,
            copy: Some(copy),
            ..*self
        })
    }

    /// Copies a stream to a temporary file, so that it can be read twice.
    pub(super) fn spooled(self) -> Result<Self, Failure> {
        if self.path().is_some() {
            return Ok(self);
        }
        let (mut file, copy) = inspect::make_temp_file(&inspect::temp_file_dir())?;
        let copied = self.open().and_then(|(mut reader, _)| io::copy(&mut reader, &mut file));
        copied.map_err(|error| Failure::local(format!("cannot copy {}", self.name), &error))?;
        self.with_content(copy)
    }

    /// Returns the path of the content, or `None` for a stream.
    pub(super) fn path(&self) -> Option<&Path> {
        self.content.path()
    }

    /// Returns ownership of the file at [`Self::path`], if that file is temporary.
    pub(super) fn into_copy(self) -> Option<TempPath> {
        self.copy
    }

    /// Returns up to `count` leading bytes without consuming them.
    pub(super) fn start(&self, count: u64) -> io::Result<Vec<u8>> {
        self.content.start(count)
    }

    /// Fails if the file has changed since its check, or the stream was already read.
    pub(super) fn open(&self) -> io::Result<OpenedBody> {
        self.content.open()
    }

    pub(super) fn check_is_database(&self) -> Result<(), Failure> {
        if self.is_database()? {
            return Ok(());
        }
        Err(Failure::bad_file(format!("{} is not a valid SQLite file", self.name)))
    }

    fn is_database(&self) -> Result<bool, Failure> {
        let start = self.start(SQLITE_MAGIC.len() as u64);
        Ok(start.map_err(|error| self.unreadable(&error))? == SQLITE_MAGIC)
    }

    pub(super) fn unreadable(&self, error: &io::Error) -> Failure {
        Failure::local(format!("cannot read {}, nothing was changed", self.name), error)
    }
}

/// Takes a consistent copy of a mirror, which may change at any time and has pages in its WAL.
/// Returns `None` if `path` is not a mirror.
fn copy_of_mirror(path: &Path) -> Result<Option<TempPath>, Failure> {
    let is_mirror = |real: &PathBuf| {
        [mirror::LOCK_ENDING, "-wal"]
            .iter()
            .all(|ending| mirror::with_suffix(real, ending).exists())
    };
    let Some(real) = path.canonicalize().ok().filter(is_mirror) else { return Ok(None) };
    let (_, copy) = inspect::make_temp_file(&inspect::temp_file_dir())?;
    mirror::copy_live(&real, copy.path()).map_err(|error| {
        let text = format!("cannot copy the mirror {}: {error}", path.display());
        match error.into() {
            mirror::MirrorError::Unusable => Failure::bad_file(text),
            _ => Failure::local_file(
                text + "; its -wal and -shm must be readable, and TMPDIR needs free space",
            ),
        }
    })?;
    Ok(Some(copy))
}
