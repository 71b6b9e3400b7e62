//! Provides a backup, a historical state (the database at an earlier point in time) or the live
//! database as a plain SQLite file on this machine.
//!
//! `query --in`, `diff` and `restore --table` get their files only from here, so they need not know
//! where a database came from. Broken indexes can be rebuilt in a temporary copy.

use std::io::Write as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::file_copy::FileCopy;
use super::inspect::{self, CheckDepth, VerifiedFile, unwritable};
use super::{CheckedInput, Provenance};
use crate::client::connection::{ClientCall, ServerResponse, TimeoutPolicy};
use crate::client::failure::Failure;
use crate::client::point_in_time::{StateGuard, StateInArchive};
use crate::client::session::Session;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::{Terminal, warn};
use crate::common::os::fs::File;
use crate::common::util::streams;
use crate::engine::check::load;
use crate::engine::virtual_file::VirtualDatabase;

/// The argument that means the cluster's database. A file of this name must be given as `./live`.
pub(crate) const LIVE: &str = "live";

/// How long a server may take to start sending a backup. rqlite first writes all of it to its disk.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// The size of the buffer for copying a file.
pub(crate) const COPY_BYTES: usize = 256 << 10;

/// A constructor of [`CheckedInput`].
type OpenInput = fn(&Path, &Session) -> Result<CheckedInput, Failure>;

/// A closed SQLite file.
pub(crate) struct LocalDatabase {
    /// The name used in messages.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(in crate::client) provenance: Provenance,
    /// Temporary files, removed on drop.
    temp_files: Vec<TempPath>,
    /// For a historical state, the guard of its file in the local cache.
    _state: Option<StateGuard>,
    /// For an application's file, its copy, and the database at `path` if that is not the copy itself.
    copy: Option<(Option<VirtualDatabase>, FileCopy)>,
}

impl LocalDatabase {
    /// Rebuilds a historical state from an archive of the log, or finds it in the local cache.
    pub(crate) fn historical(state: &StateInArchive) -> Result<LocalDatabase, Failure> {
        let (path, guard) = state.cached()?;
        Ok(LocalDatabase {
            name: state.point.to_string(),
            path,
            provenance: Provenance::Unknown,
            temp_files: Vec::new(),
            _state: Some(guard),
            copy: None,
        })
    }

    /// Opens a database or a dump, which may be compressed or encrypted, and checks it as a restore
    /// does.
    pub(crate) fn verified(
        path: &Path,
        on_broken_index: OnBrokenIndex,
        session: &Session,
    ) -> Result<LocalDatabase, Failure> {
        LocalDatabase::file(path, CheckedInput::from_argument, session, |name, plain| {
            check_reindexed(name, plain, on_broken_index, session.terminal)
        })
    }

    /// Like `verified`, for a backup of an application's file, which keeps its indexes.
    pub(crate) fn intact(path: &Path, session: &Session) -> Result<LocalDatabase, Failure> {
        LocalDatabase::file(path, CheckedInput::from_argument, session, |name, plain| {
            inspect::examine_to_depth(name, plain, CheckDepth::Structure, session.terminal)?
                .loadable()
        })
    }

    /// Copies and checks a file that an application may be writing, for our own queries.
    pub(crate) fn in_use(path: &Path, terminal: Terminal) -> Result<LocalDatabase, Failure> {
        let (name, copy) = (path.display().to_string(), FileCopy::take(path, terminal)?);
        let (_waiting, path) = (terminal.spinner("checking"), copy.pages.path().to_owned());
        load::examine_structure(&path)
            .and_then(|_| load::adapt_indexes(&path, || true))
            .map_err(|error| inspect::load_failure(&name, error))?;
        Ok(Self {
            name,
            path,
            provenance: Provenance::Unknown,
            temp_files: Vec::new(),
            _state: None,
            copy: Some((None, copy)),
        })
    }

    /// Presents the copy of an application's file as a database that a dry run may change.
    pub(crate) fn scratch(name: String, copy: FileCopy) -> LocalDatabase {
        let database = copy.to_scratch();
        let (path, copy) = (database.path().to_owned(), Some((Some(database), copy)));
        Self {
            name,
            path,
            provenance: Provenance::Unknown,
            temp_files: Vec::new(),
            _state: None,
            copy,
        }
    }

    /// Fails if a page of [`Self::scratch`] could not be read, which invalidates all results.
    pub(crate) fn check_reads(&self) -> Result<(), Failure> {
        let failure = self.copy.as_ref().and_then(|(database, _)| database.as_ref()?.failure());
        failure.map_or(Ok(()), |error| {
            Err(Failure::unreadable(format!("the copy of {}", self.name), &error))
        })
    }

    /// Like `verified`, but does not check the pages and indexes, which is slow for a large file.
    pub(crate) fn unverified(
        path: &Path,
        open: OpenInput,
        session: &Session,
    ) -> Result<LocalDatabase, Failure> {
        LocalDatabase::file(path, open, session, |name, plain| {
            inspect::check_header(name, plain, session.terminal)
        })
    }

    /// Opens and decrypts the file at `path`, and passes its name and the unencrypted file to
    /// `check`.
    fn file(
        path: &Path,
        open: OpenInput,
        session: &Session,
        check: impl FnOnce(&str, &Path) -> Result<VerifiedFile, Failure>,
    ) -> Result<LocalDatabase, Failure> {
        require_file(path)?;
        let input = open(path, session)?;
        let mut local =
            LocalDatabase::from_verified(check(&input.name, input.path().unwrap_or(path))?);
        local.provenance.clone_from(&input.provenance);
        local.temp_files.extend(input.into_copy());
        Ok(local)
    }

    /// Copies the leader's database into a temporary file.
    pub(crate) fn live(session: &mut Session) -> Result<LocalDatabase, Failure> {
        let call =
            ClientCall::get("db/backup").with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT));
        let response = session.client.send(call)?.successful()?;
        LocalDatabase::received(response, LIVE, &inspect::temp_file_dir(), session.terminal)
    }

    /// Copies the body of a response into a temporary file in `dir`.
    pub(crate) fn received(
        mut response: ServerResponse,
        name: &str,
        dir: &Path,
        terminal: Terminal,
    ) -> Result<LocalDatabase, Failure> {
        let (mut file, copy) = inspect::make_temp_file(dir)?;
        let progress = terminal.progress("copying", response.length());
        let (mut reader, mut buffer) = (response.reader(), vec![0; COPY_BYTES]);
        let cut = |error| {
            let text = format!("the copy of the database was cut short: {error}; try again");
            Failure::unreachable(text)
        };
        while let count @ 1.. = streams::read(&mut reader, &mut buffer).map_err(cut)? {
            file.write_all(&buffer[..count]).map_err(|error| unwritable(&copy, &error))?;
            progress.add(count as u64);
        }
        drop(progress);
        let mut local =
            LocalDatabase::from_verified(inspect::check_header(name, copy.path(), terminal)?);
        local.temp_files.push(copy);
        Ok(local)
    }

    fn from_verified(verified: VerifiedFile) -> LocalDatabase {
        LocalDatabase {
            name: verified.name,
            path: verified.contents,
            provenance: Provenance::Unknown,
            temp_files: verified.temp_files,
            _state: None,
            copy: None,
        }
    }
}

pub(crate) fn require_file(path: &Path) -> Result<(), Failure> {
    let is_pipe = path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    if is_pipe || path.as_os_str() == "-" {
        let text = "this command cannot read a database from a pipe; save it in a file first";
        return Err(Failure::usage(text));
    }
    if path.exists() && !path.is_file() {
        return Err(Failure::local_file(format!(
            "cannot read {}: it is not a file",
            path.display()
        )));
    }
    Ok(())
}

/// What to do with a database whose indexes disagree with its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBrokenIndex {
    Refuse,
    Reindex,
}

/// Verifies a file. If [`VerifiedFile::index_damage`] is set, [`VerifiedFile::contents`] is the
/// reindexed copy.
pub(crate) fn check_reindexed(
    name: &str,
    path: &Path,
    on_broken_index: OnBrokenIndex,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    let dir = inspect::temp_file_dir();
    let mut verified = inspect::examine(name, path, &dir, terminal)?;
    if on_broken_index == OnBrokenIndex::Refuse {
        return verified.loadable();
    }
    let Some(damage) = &verified.index_damage else { return Ok(verified) };
    let spinner = terminal.spinner("building the indexes");
    // An unpacked file is already a temporary copy, and can be changed in place.
    if verified.temp_files.is_empty() {
        let (file, copy) = inspect::make_temp_file(&dir)?;
        let unreadable = |error| Failure::unreadable(name, &error);
        let original = File::open(path).map_err(unreadable)?;
        original.copy_to(&file).map_err(|error| unwritable(&copy, &error))?;
        verified.contents = copy.path().to_owned();
        verified.temp_files.push(copy);
    }
    load::reindex(&verified.contents, || true)
        .map_err(|error| inspect::load_failure(name, error))?;
    drop(spinner);
    warn(format_args!("{name}: an index is broken ({damage}); a copy with new indexes is used"));
    Ok(verified)
}
