//! Provides a backup, a historical state (the database at an earlier point in time) or the live
//! database as a plain SQLite file on this machine.
//!
//! `query --in`, `diff` and `restore --table` get their files only from here, so they need not know
//! where a database came from. Broken indexes can be rebuilt in a temporary copy.

use std::io::Write as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::connection::{ClientCall, ServerResponse, TimeoutPolicy};
use super::failure::Failure;
use super::input::{CheckedInput, FilesBeside, RawInput};
use super::inspect::{self, VerifiedFile, unwritable};
use super::interrupt::TempPath;
use super::point_in_time::{PastState, StateGuard};
use super::session::Session;
use super::terminal::{Terminal, warn};
use crate::db::load;
use crate::os::fs::File;
use crate::util::streams;

/// The argument that means the cluster's database. A file of this name must be given as `./live`.
pub(super) const LIVE: &str = "live";

/// How long a server may take to start sending a backup. rqlite first writes all of it to its disk.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) const COPY_BYTES: usize = 256 << 10;

/// A closed SQLite file.
pub(super) struct LocalDatabase {
    /// The name used in messages.
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// Temporary files, removed on drop.
    scratch: Vec<TempPath>,
    _state: Option<StateGuard>,
}

impl LocalDatabase {
    /// Rebuilds a historical state from an archive of the log, or finds it in the local cache.
    pub(super) fn past(state: &PastState) -> Result<LocalDatabase, Failure> {
        let (path, guard) = state.cached()?;
        Ok(LocalDatabase {
            name: state.point.to_string(),
            path,
            scratch: Vec::new(),
            _state: Some(guard),
        })
    }

    /// Opens a database or a dump, which may be compressed or encrypted, and checks it as a restore
    /// does.
    pub(super) fn verified(
        path: &Path,
        on_broken_index: OnBrokenIndex,
        session: &Session,
    ) -> Result<LocalDatabase, Failure> {
        LocalDatabase::file(path, FilesBeside::Compare, session, |name, clear| {
            check_reindexed(name, clear, on_broken_index, session.terminal)
        })
    }

    /// Like `verified`, but does not check the pages and indexes, which is slow for a large file.
    pub(super) fn unverified(
        path: &Path,
        beside: FilesBeside,
        session: &Session,
    ) -> Result<LocalDatabase, Failure> {
        LocalDatabase::file(path, beside, session, |name, clear| {
            inspect::check_header(name, clear, session.terminal)
        })
    }

    fn file(
        path: &Path,
        beside: FilesBeside,
        session: &Session,
        check: impl FnOnce(&str, &Path) -> Result<VerifiedFile, Failure>,
    ) -> Result<LocalDatabase, Failure> {
        require_file(path)?;
        let input = CheckedInput::new(RawInput::of(path)?, beside, session)?;
        let mut local = LocalDatabase::of(check(&input.name, input.path().unwrap_or(path))?);
        local.scratch.extend(input.into_copy());
        Ok(local)
    }

    /// Copies the leader's database into a temporary file.
    pub(super) fn live(session: &mut Session) -> Result<LocalDatabase, Failure> {
        let call =
            ClientCall::get("db/backup").with_timeout(TimeoutPolicy::Transfer(RESPONSE_TIMEOUT));
        let response = session.client.send(call)?.successful()?;
        LocalDatabase::received(response, LIVE, &inspect::scratch_folder(), session.terminal)
    }

    /// Copies the body of a response into a temporary file in `dir`.
    pub(super) fn received(
        mut response: ServerResponse,
        name: &str,
        folder: &Path,
        terminal: Terminal,
    ) -> Result<LocalDatabase, Failure> {
        let (mut file, copy) = inspect::make_scratch(folder)?;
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
        let mut local = LocalDatabase::of(inspect::check_header(name, copy.path(), terminal)?);
        local.scratch.push(copy);
        Ok(local)
    }

    fn of(found: VerifiedFile) -> LocalDatabase {
        LocalDatabase {
            name: found.name,
            path: found.contents,
            scratch: found.scratch,
            _state: None,
        }
    }
}

fn require_file(path: &Path) -> Result<(), Failure> {
    let is_pipe = path.metadata().is_ok_and(|found| found.file_type().is_fifo());
    if is_pipe || path.as_os_str() == "-" {
        let text = "this command cannot read a database from a pipe; save it in a file first";
        return Err(Failure::usage(text));
    }
    if path.exists() && !path.is_file() {
        return Err(Failure::local_file(format!("cannot read {}: it is no file", path.display())));
    }
    Ok(())
}

/// What to do with a database whose indexes disagree with its tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnBrokenIndex {
    Refuse,
    Reindex,
}

/// Verifies a file. If [`VerifiedFile::index_damage`] is set, [`VerifiedFile::contents`] is the
/// reindexed copy.
pub(super) fn check_reindexed(
    name: &str,
    path: &Path,
    on_broken_index: OnBrokenIndex,
    terminal: Terminal,
) -> Result<VerifiedFile, Failure> {
    let folder = inspect::scratch_folder();
    let mut found = inspect::examine(name, path, &folder, terminal)?;
    if on_broken_index == OnBrokenIndex::Refuse {
        return found.loadable();
    }
    let Some(how) = &found.index_damage else { return Ok(found) };
    let waiting = terminal.spinner("building the indexes");
    // An unpacked file is already a temporary copy, and can be changed in place.
    if found.scratch.is_empty() {
        let (file, copy) = inspect::make_scratch(&folder)?;
        let unreadable = |error| Failure::unreadable(name, &error);
        let original = File::open(path).map_err(unreadable)?;
        original.copy_to(&file).map_err(|error| unwritable(&copy, &error))?;
        found.contents = copy.path().to_owned();
        found.scratch.push(copy);
    }
    load::reindex(&found.contents, || true).map_err(|error| inspect::load_failure(name, error))?;
    drop(waiting);
    warn(format_args!("{name}: an index is broken ({how}); a copy with new indexes is used"));
    Ok(found)
}
