//! The state machine: one database, moved from entry to entry.
//!
//! It joins the two halves of this folder: the applier, which runs SQL, and the mark, which says
//! what the files stand for. The writer thread owns it. It must never let an entry be applied
//! while a mark on the disk would have it undone by a crash.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::Connection;

use super::check::scrub::Slice;
use super::copies::snapshot::{Limits, Pins, Snapshot, Unpinned};
use super::files::checkpoint::{self, Checkpoint, Marked};
use super::files::mark::{Standing, State};
use super::files::page_check::Witness;
use super::files::recovery::{self, RecoveryError};
use super::files::replace::{self, ReplaceError};
use super::query::readers::Readers;
use super::run::connection::{self, Pragmas};
use super::run::fault::{Fault, FaultKind};
use super::run::instruction_limit::Interrupter;
use super::run::outcome::Outcome;
use super::write::apply::{Applied, Task};
use super::write::base::Base;
use super::write::changes::Chain;
use super::write::drafting::Drafting;
use crate::command::Stamp;
use crate::os;
use crate::raft::EntryId;
use crate::storage::durable;

/// How long the last checkpoint of a database that is being replaced waits for its readers:
/// without it the undo point keeps a WAL beside it, and with more of it writes would stand still.
const UNDO_PATIENCE: Duration = Duration::from_millis(50);

/// What a state machine is opened with.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where the database file and its mark are.
    pub directory: PathBuf,
    /// Read connections at the most; 0 means no limit.
    pub readers_max: usize,
    /// What ends the oldest backup.
    pub backup_limits: Limits,
}

/// How much the WAL holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wal {
    /// Bytes in use: it grows until it can start over.
    pub bytes: u64,
    /// Of these, bytes that the main file does not hold.
    pub to_copy: u64,
}

/// One database and what it stands for.
pub struct StateMachine {
    /// The database itself.
    pub(super) base: Arc<Mutex<Base>>,
    /// Where SQL runs, once there is any to run.
    pub(super) drafting: Option<Drafting>,
    pub(super) marked: Marked,
    pub(super) standing: Standing,
    pub(super) readers: Arc<Readers>,
    pins: Pins,
    pub(super) interrupter: Interrupter,
    /// A checkpoint failed when it may have been finished but for the mark: that is to be looked
    /// into before anything is applied.
    owes_checkpoint: bool,
}

impl StateMachine {
    /// Recovers the database as its mark says and opens it, or makes an empty one.
    ///
    /// # Errors
    /// A sentence for the one who starts the node.
    pub fn open(options: &Options) -> Result<Self, OpenError> {
        durable::create_folder(&options.directory).map_err(RecoveryError::Files)?;
        let marked = recovery::recover(&options.directory)?;
        let standing = marked.mark().standing.clone();
        let interrupter = Interrupter::default();
        let database = marked.database();
        let base = Base::open(&database)
            .map_err(|fault| OpenError::Fault { database: database.clone(), fault })?;
        let readers = Arc::new(Readers::new(&database, options.readers_max));
        readers.set_foreign_keys(standing.settings.foreign_keys);
        let pins = Pins::new(options.backup_limits);
        let owes_checkpoint = false;
        Ok(Self {
            base: Arc::new(Mutex::new(base)),
            drafting: None,
            marked,
            standing,
            readers,
            pins,
            interrupter,
            owes_checkpoint,
        })
    }

    /// Runs batches and commits them: all, or those before one that met a fault.
    ///
    /// # Errors
    /// This node's own trouble, met in the first of them; nothing of it is left.
    ///
    /// # Panics
    /// When they do not follow the entry applied last: what lies between would be lost.
    pub fn apply(&mut self, tasks: &[Task<'_>]) -> Result<Vec<Applied>, Fault> {
        for (task, place) in tasks.iter().zip(1..) {
            self.expect(task.id, place);
        }
        self.pay_checkpoint()?;
        let applied = self.level_drafting()?.applier().apply(tasks);
        // What a part of a request has done goes with the draft.
        let applied = applied.inspect_err(|_| self.drop_draft())?;
        self.write_draft()?;
        // A checkpoint or a backup may come next: what is committed is what they stand for.
        let last = applied.len().checked_sub(1).and_then(|at| tasks.get(at));
        if let (Some(task), Some(last)) = (last, applied.last()) {
            self.standing.settings.foreign_keys = last.foreign_keys;
            self.standing.chain = None;
            self.readers.set_foreign_keys(last.foreign_keys);
            self.advance(task.id, Some(task.stamp), true);
        }
        Ok(applied)
    }

    /// Runs the SQL text in a file: all of it or nothing.
    ///
    /// # Errors
    /// This node's own trouble; nothing is answered.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn run_script(&mut self, id: EntryId, stamp: Stamp, path: &Path) -> Result<Outcome, Fault> {
        self.expect(id, 1);
        self.pay_checkpoint()?;
        let unreadable =
            |error| Fault::new(FaultKind::InputOutput, durable::at(path, &error).to_string());
        let mut file = File::open(path).map_err(unreadable)?;
        let outcome = self.level_drafting()?.applier().apply_script(stamp, &mut file);
        let outcome = outcome.inspect_err(|_| self.drop_draft())?;
        self.write_draft()?;
        self.standing.chain = None;
        self.advance(id, Some(stamp), true);
        Ok(outcome)
    }

    /// Whether the database holds nothing at all: no table, no view.
    ///
    /// # Errors
    /// SQLite's.
    pub fn is_empty(&mut self) -> Result<bool, Fault> {
        let sql = "SELECT NOT EXISTS(SELECT 1 FROM sqlite_schema)";
        let empty = self.on_base(|writer| writer.query_row(sql, [], |row| row.get(0)));
        empty.map_err(|error| Fault::of(&error))
    }

    /// Makes the file the database. The inner error is a result: every node would find it so.
    ///
    /// # Errors
    /// This node's own trouble; the old database is in place.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn replace(
        &mut self,
        id: EntryId,
        stamp: Stamp,
        file: &Path,
    ) -> Result<Result<(), String>, Fault> {
        self.expect(id, 1);
        self.pay_checkpoint()?;
        let before = self.standing.clone();
        self.advance(id, Some(stamp), true);
        // All nodes have the very same file.
        self.standing.chain = Some(Chain::begun_by(id).0);
        let after = std::mem::replace(&mut self.standing, before);
        let old = self.run_checkpoint(UNDO_PATIENCE)?;
        let path = match replace::replace(&mut self.marked, Some(&old), file, after.clone()) {
            Ok(path) => path,
            Err(ReplaceError::Unusable(error)) => {
                self.advance(id, Some(stamp), false);
                return Ok(Err(error.to_string()));
            }
            Err(error) => return Err(error.fault()),
        };
        self.switch_to(&path, after)?;
        Ok(Ok(()))
    }

    /// Makes a copy of another node's database this node's own. The old one is not kept: what
    /// it stood for is behind the new one.
    ///
    /// # Errors
    /// This node's own trouble. Unless it says that only a restart helps, the old database is in
    /// place, and this may be tried again.
    pub fn install(&mut self, file: &Path, standing: Standing) -> Result<(), Fault> {
        let path = replace::replace(&mut self.marked, None, file, standing.clone())
            .map_err(|error| error.fault())?;
        self.owes_checkpoint = false;
        self.switch_to(&path, standing)
    }

    /// Goes on with another file, which the mark names by now.
    fn switch_to(&mut self, path: &Path, standing: Standing) -> Result<(), Fault> {
        self.standing = standing;
        self.drafting = None;
        // The old database is no longer what the mark names: only a restart can go on from here.
        let base = Base::open(path).map_err(|fault| Fault { needs_restart: true, ..fault })?;
        self.base = Arc::new(Mutex::new(base));
        self.readers.switch(path);
        self.readers.set_foreign_keys(self.standing.settings.foreign_keys);
        Ok(())
    }

    /// Passes over an entry that changes nothing.
    ///
    /// # Panics
    /// As for [`Self::apply`].
    pub fn skip(&mut self, id: EntryId, stamp: Option<Stamp>) {
        self.expect(id, 1);
        self.advance(id, stamp, false);
    }

    /// Notes the members as of the next entry.
    pub fn set_membership(&mut self, membership: String) {
        self.standing.membership = membership;
    }

    /// Notes that the log holds what the database stands for: later marks ask nothing of it.
    pub fn note_log_begun(&mut self) {
        self.standing.begins_log = false;
    }

    /// Folds the WAL into the main file, as far as readers allow, and marks how far. With
    /// `patience` it waits that long for readers, so that the WAL can start over.
    ///
    /// # Errors
    /// This node's own trouble; the mark on the disk is a true one.
    pub fn checkpoint(&mut self, patience: Duration) -> Result<Checkpoint, Fault> {
        self.run_checkpoint(patience)
    }

    fn run_checkpoint(&mut self, patience: Duration) -> Result<Checkpoint, Fault> {
        let (marked, standing) = (&mut self.marked, &self.standing);
        let done = marked.checkpoint(os::lock(&self.base).connection(), standing, patience);
        // Whatever failed, all may have been copied by then, and the mark does not say so.
        self.owes_checkpoint = done.is_err();
        done.map_err(|error| error.fault())
    }

    /// Opens the read transaction of a backup at exactly the entry applied last.
    ///
    /// # Errors
    /// SQLite's.
    pub fn pin(&mut self, connection: Unpinned) -> Result<Snapshot, Fault> {
        let connection = connection.to(&self.marked.database())?;
        let witness = self.witness()?;
        connection.pin(self.standing.applied, &self.pins).map(|pinned| pinned.witnessed(witness))
    }

    /// The same for a look at the main file's pages, a few at a time.
    ///
    /// # Errors
    /// SQLite's.
    pub fn pin_slice(&mut self, connection: Unpinned) -> Result<Slice, Fault> {
        let connection = connection.to(&self.marked.database())?;
        let witness = self.witness()?;
        Ok(Slice::new(connection.pin(self.standing.applied, &self.pins)?, witness))
    }

    /// Knows the main file's pages as they are now.
    fn witness(&mut self) -> Result<Arc<Witness>, Fault> {
        let counted = self.on_base(|writer| checkpoint::count(writer));
        let (frames, copied) = counted.map_err(|error| Fault::of(&error))?;
        let frames = if frames == copied { 0 } else { frames };
        Ok(Arc::new(Witness::new(self.marked.database(), frames, self.marked.sums().clone())))
    }

    /// Whether somebody has copied a page, since this was last asked, that is not what it was.
    pub fn take_alarm(&self) -> bool {
        self.marked.sums().take_alarm()
    }

    /// Keeps what is known of the main file's pages for the next start, and learns the rest where there
    /// is little of it: a file that was loaded.
    pub fn save_sums(&self) {
        if let State::Whole(_) = self.marked.mark().state {
            os::lock(&self.base).learn_sums(self.marked.sums(), &self.marked.mark().database);
        }
        if let Err(error) = self.marked.save_sums() {
            log::warn!("the checksums of pages are not kept: {error}; they will be learned anew");
        }
    }

    /// The last entry applied.
    pub fn applied(&self) -> EntryId {
        self.standing.applied
    }

    /// What the database stands for.
    pub fn standing(&self) -> &Standing {
        &self.standing
    }

    /// How the write connection works.
    ///
    /// # Errors
    /// SQLite's.
    pub fn pragmas(&mut self) -> Result<Pragmas, Fault> {
        let pragmas = self.on_base(|writer| connection::pragmas(writer));
        pragmas.map_err(|error| Fault::of(&error))
    }

    /// The folder of the database.
    pub fn folder(&self) -> &Path {
        self.marked.folder()
    }

    /// The pool of read connections.
    pub fn readers(&self) -> Arc<Readers> {
        Arc::clone(&self.readers)
    }

    /// The registry of backups.
    pub fn pins(&self) -> Pins {
        self.pins.clone()
    }

    /// Ends the oldest backup if what it pins costs too much.
    pub fn end_costly_backups(&self, wal_bytes: u64) {
        // What cannot be asked is no reason to end anything.
        let free_bytes = || os::free_bytes(self.marked.folder()).unwrap_or(u64::MAX);
        if self.pins.status().pinned > 0
            && let Some(breach) = self.pins.enforce(wal_bytes, free_bytes())
        {
            log::warn!("the oldest copy that is being sent was ended: {breach}");
        }
    }

    /// Ends what the write connection is doing, for good.
    pub fn interrupter(&self) -> Interrupter {
        self.interrupter.clone()
    }

    /// The connection to the database, between transactions.
    pub(super) fn on_base<T>(&mut self, work: impl FnOnce(&mut Connection) -> T) -> T {
        work(os::lock(&self.base).connection())
    }

    pub(super) fn pay_checkpoint(&mut self) -> Result<(), Fault> {
        if !self.owes_checkpoint {
            return Ok(());
        }
        let (marked, standing) = (&mut self.marked, &self.standing);
        let paid = marked.mark_if_copied(os::lock(&self.base).connection(), standing);
        self.owes_checkpoint = paid.is_err();
        paid.map_err(|error| error.fault())
    }

    /// Entries are applied one behind the other, and none is passed over without a word.
    pub(super) fn expect(&self, id: EntryId, place: u64) {
        let applied = self.standing.applied.index;
        assert!(
            id.index == applied + place,
            "entry {} cannot be applied {place} behind entry {applied}: entries are missing",
            id.index
        );
    }

    pub(super) fn advance(&mut self, id: EntryId, stamp: Option<Stamp>, changes: bool) {
        self.standing.applied = id;
        if changes {
            self.standing.changed = id;
            self.standing.changed_seed = stamp.map_or(0, |stamp| stamp.seed);
        }
        if let Some(stamp) = stamp {
            // The leader's clock, which only a person sets back.
            self.standing.clock = stamp.unix_milliseconds;
        }
    }
}

/// Why the database cannot be opened.
#[derive(Debug)]
pub enum OpenError {
    /// What the files are is not what they should be.
    Recovery(RecoveryError),
    /// SQLite cannot open them.
    Fault {
        /// The database file.
        database: PathBuf,
        /// Why.
        fault: Fault,
    },
}

impl std::fmt::Display for OpenError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Recovery(error) => error.fmt(f),
            Self::Fault { database, fault } if fault.kind == FaultKind::Damaged => write!(
                f,
                "{}: {fault}; restore a backup into an empty data directory, or, in a cluster, set \
                 this node's data aside by quorlited forget and the data directory, and let it \
                 join again by -join",
                database.display()
            ),
            Self::Fault { database, fault } => write!(f, "{}: {fault}", database.display()),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<RecoveryError> for OpenError {
    fn from(error: RecoveryError) -> Self {
        Self::Recovery(error)
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::ffi;

    use super::*;
    use crate::command::{Batch, Parameters, Statement};
    use crate::db::run::vfs;

    fn options(folder: &Path) -> Options {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        Options { directory: folder.to_owned(), readers_max: 0, backup_limits }
    }

    fn batch(sql: &str) -> Batch {
        let parameters = Parameters::Positional(Vec::new());
        let statements = vec![Statement { sql: sql.to_owned(), parameters }];
        Batch {
            statements,
            transaction: false,
            returns_rows: false,
            qualify_columns: false,
            instructions_max: 0,
        }
    }

    fn apply_all(machine: &mut StateMachine, batches: &[Batch]) -> Result<(), Fault> {
        let next = usize::try_from(machine.applied().index).unwrap();
        let tasks: Vec<Task<'_>> = (1..)
            .zip(batches)
            .skip(next)
            .map(|(index, batch)| {
                let id = EntryId { term: 1, index };
                Task { id, stamp: Stamp::default(), batch }
            })
            .collect();
        if tasks.is_empty() { Ok(()) } else { machine.apply(&tasks).map(drop) }
    }

    /// A checkpoint may come while the disk is full, and make room; what it marks must be exactly
    /// what the files hold.
    #[test]
    fn a_checkpoint_amid_a_fault_does_not_have_entries_applied_twice() {
        let batches = [
            batch("CREATE TABLE t(a)"),
            batch("INSERT INTO t VALUES(1)"),
            // Runs alone, so that what is before it has been committed when the last one fails.
            batch("PRAGMA user_version=7"),
            batch("INSERT INTO t VALUES(zeroblob(100000))"),
        ];
        for writes in 0..40 {
            let folder = tempfile::tempdir().unwrap();
            let mut machine = StateMachine::open(&options(folder.path())).unwrap();
            apply_all(&mut machine, &batches[..1]).unwrap();
            vfs::fail_after(writes, ffi::SQLITE_FULL);
            let faulty = apply_all(&mut machine, &batches).is_err();
            vfs::fail_after(u64::MAX, ffi::SQLITE_FULL);
            machine.checkpoint(Duration::ZERO).unwrap();
            drop(machine);

            let mut machine = StateMachine::open(&options(folder.path())).unwrap();
            while usize::try_from(machine.applied().index).unwrap() < batches.len() {
                apply_all(&mut machine, &batches).unwrap();
            }
            let sql = "SELECT count(*) FROM t";
            let rows: i64 =
                machine.on_base(|writer| writer.query_row(sql, [], |row| row.get(0)).unwrap());
            assert_eq!(rows, 2, "{writes} writes, faulty {faulty}");
        }
    }
}
