//! Applies archived Raft entries to a downloaded backup, for `rebuild`.
//!
//! Most entries hold changed pages, which are written straight into the file. At the first entry
//! that needs SQLite, such as SQL in the log of an old release, the file is opened with the
//! database engine (`Replay`), which then applies all remaining entries.

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::protected_file::RestoredFile;
use crate::common::os::fs::{self, File};
use crate::common::util::stop::Stop;
use crate::engine::export::snapshot;
use crate::engine::export::start::{self, Start};
use crate::engine::files::mark::AppliedState;
use crate::engine::replay::{BodyOf, Replay, Unapplied};
use crate::engine::state_machine::PagesTask;
use crate::engine::state_pages::StatePages;
use crate::engine::virtual_file::VirtualDatabase;
use crate::engine::write::drafting::Drafter;
use crate::engine::write::patched_file::PatchedFile;
use crate::recovery::restore::choosing::moment::Point;
use crate::replication::command::{Changes, Command, Work};
use crate::replication::storage::Entry;
use crate::replication::storage::checked_file::{CheckedFile, TemporaryDamage};

pub(super) struct ReplayedBackup {
    path: PathBuf,
    file: PatchedFile,
    /// Set once the database engine has taken over from `file`.
    replay: Option<Replay>,
    /// Set if the state is that of a protected file.
    pub(super) protected: Option<RestoredFile>,
    /// A database on top of [`Self::pages`], which keeps its content while entries are applied.
    pub(super) earlier: Option<VirtualDatabase>,
}

impl ReplayedBackup {
    /// Opens the backup at `path`, which was taken at `time`. Working files are created in the same
    /// directory.
    pub(super) fn open(
        path: &Path,
        file: CheckedFile,
        start: &Start,
        time: i64,
        protected: Option<RestoredFile>,
    ) -> io::Result<Self> {
        let mut file = PatchedFile::open(file, start)?;
        file.applied_state.clock = time;
        Ok(Self { path: path.to_owned(), file, replay: None, protected, earlier: None })
    }

    /// Applies the next entries. After an error, only [`Self::reached`] may still be used.
    pub(super) fn apply(&mut self, entries: &[Entry], body: BodyOf<'_>) -> Result<(), Unapplied> {
        for body in entries.iter().filter_map(Entry::command) {
            RestoredFile::follow(&mut self.protected, body);
        }
        for (count, entry) in entries.iter().enumerate() {
            if self.replay.is_some() || !self.patch(entry, body)? {
                let replay = self.take_replay().map_err(Unapplied::Disk)?;
                return self.replay.insert(replay).apply(&entries[count..], body);
            }
        }
        Ok(())
    }

    /// Writes the entry's pages into the file. Returns false if the entry needs SQLite.
    fn patch(&mut self, entry: &Entry, body_of: BodyOf<'_>) -> Result<bool, Unapplied> {
        let (stamp, pages) = match entry.command().map(Command::decode).transpose() {
            Ok(Some(Command { stamp, work: Work::Pages(pages) })) => (stamp, pages),
            Ok(idle @ (None | Some(Command { work: Work::Read | Work::State(_), .. }))) => {
                self.file.applied_state.advance(entry.id, idle.map(|command| command.stamp), false);
                return Ok(true);
            }
            Ok(Some(_)) | Err(_) => return Ok(false),
        };
        let changes: &mut dyn BufRead = match &pages.changes {
            Changes::Here(range) => &mut &entry.body[range.clone()],
            Changes::InBody(sha256) => {
                let body = body_of(sha256).map_err(Unapplied::Entry)?;
                &mut BufReader::new(File::open(body).map_err(|error| unapplied(&error))?)
            }
        };
        let task = &mut PagesTask { id: entry.id, stamp, pages: &pages, changes };
        let written =
            self.file.write(task, self.earlier.as_ref()).map_err(|error| unapplied(&error))?;
        Unapplied::check(written.as_slice()).map(|()| written.is_some())
    }

    /// The pages of the present state. Fails if an entry has needed SQLite, which those of a
    /// protected file never do.
    pub(super) fn pages(&self) -> io::Result<Arc<dyn StatePages>> {
        if self.replay.is_some() {
            return Err(io::Error::other("the log is not that of a protected file"));
        }
        self.file.pages()
    }

    /// Closes the database, and returns it as a single self-contained file.
    pub(super) fn finish(self) -> io::Result<(PathBuf, CheckedFile)> {
        let Some(mut replay) = self.replay else { return Ok((self.path, self.file.finish()?)) };
        // The new checksums are computed from the file, so verify it against the old ones first.
        if !replay.is_intact() {
            return Err(io::Error::other(TemporaryDamage(self.path.with_file_name(""))));
        }
        let path = replay.finish().map_err(io::Error::other)?;
        CheckedFile::adopt(&path).map(|file| (path, file))
    }

    /// Returns the digest that a backup of this state would have.
    pub(super) fn digest(mut self, stop: &Stop) -> io::Result<String> {
        // Our SQLite may be unable to open a protected file.
        if self.protected.is_some() && self.replay.is_none() {
            return self.file.digest(stop);
        }
        let mut replay = self.take_replay().map_err(io::Error::other)?;
        let connection = snapshot::connect(&replay.machine().readers().path());
        let connection = connection.map_err(io::Error::other)?;
        let snapshot = replay
            .machine()
            .snapshot_source()
            .take_snapshot(connection)
            .map_err(io::Error::other)?;
        start::digest(&snapshot, &stop.should_continue())
    }

    /// Takes the database engine out of `self`. If it is not open yet, opens it, installs the
    /// patched file into it, and removes that file's old path.
    fn take_replay(&mut self) -> Result<Replay, String> {
        if let Some(replay) = self.replay.take() {
            return Ok(replay);
        }
        self.file.release().map_err(|error| error.to_string())?;
        let mut replay = Replay::open(&self.path.with_file_name("db"))?;
        let state = self.file.applied_state.clone();
        replay
            .machine()
            .install(&self.path, state, &mut Drafter::default())
            .map_err(|fault| fault.to_string())?;
        fs::remove_file(&self.path).map_err(|error| error.to_string())?;
        Ok(replay)
    }

    fn applied_state(&mut self) -> &AppliedState {
        self.replay
            .as_mut()
            .map_or(&self.file.applied_state, |replay| replay.machine().applied_state())
    }

    /// The state after the last entry that was applied.
    pub(super) fn reached(&mut self) -> Point {
        let state = self.applied_state();
        Point { entry: state.applied.index, time: state.clock }
    }

    /// Whether the cluster enforced foreign keys in that state.
    pub(super) fn has_foreign_keys(&mut self) -> bool {
        self.applied_state().settings.foreign_keys
    }

    pub(super) fn chain(&mut self) -> u64 {
        self.applied_state().chain.unwrap_or_default()
    }

    /// The bytes that a checkpoint may add to the file.
    pub(super) fn pending_bytes(&mut self) -> Result<u64, Unapplied> {
        self.replay.as_mut().map_or(Ok(0), |replay| Ok(replay.machine().sizes().wal()?.to_copy))
    }
}

/// Classifies an I/O error as a failure of the local disk or as an unreadable entry.
fn unapplied(error: &io::Error) -> Unapplied {
    let is_damage = matches!(error.get_ref(), Some(inner) if inner.is::<TemporaryDamage>());
    if is_damage || error.raw_os_error().is_some() {
        return Unapplied::Disk(error.to_string());
    }
    Unapplied::Entry(format!("changes cannot be read: {error}"))
}
