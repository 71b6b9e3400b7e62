//! Applies log entries to a database outside a running node.
//!
//! `rescue` uses this to bring a stopped node's database up to the end of its log, and a restore
//! uses it to apply archived entries to a backup. The entries go through the same `StateMachine` as
//! on a node, so the result is the same. For speed, consecutive entries that hold their pages
//! inline share one transaction.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::engine::export::snapshot::{self, Limits};
use crate::engine::files::replace;
use crate::engine::legacy::SqlReplayer;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::Outcome;
use crate::engine::state_machine::{Options, PagesTask, StateMachine, Written};
use crate::engine::write::apply::Task;
use crate::engine::write::drafting::Drafter;
use crate::replication::command::{Changes, Command, Pages, Stamp, Work};
use crate::replication::raft::{EntryId, EntryKind, Index};
use crate::replication::storage::Entry;

/// Maximum number of page entries in one transaction. More would hardly save time.
const ENTRIES_AT_ONCE: usize = 1024;

/// The WAL is copied into the database at this size, which limits the disk space of a replay.
const WAL_BYTES_MAX: u64 = 128 << 20;

/// Why an entry was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unapplied {
    /// The entry can never be applied to this database.
    #[error("{0}")]
    Entry(String),
    /// The local disk is full or has failed.
    #[error("{0}")]
    Disk(String),
}

/// Returns the path of the verified detached body (a file that an entry refers to) with this
/// SHA-256.
pub(crate) type BodyOf<'a> = &'a dyn Fn(&str) -> Result<PathBuf, String>;

/// A database in a temporary directory, which no other thread uses.
pub(crate) struct Replay {
    /// Its connection reads through `machine`, and is dropped first.
    sql: SqlReplayer,
    machine: StateMachine,
    /// The indexes of entries that are to be skipped instead of applied.
    pub(crate) skipped: BTreeSet<Index>,
}

impl Replay {
    /// Opens the database in `dir`, or creates an empty database there.
    pub(crate) fn open(dir: &Path) -> Result<Self, String> {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let options = Options { directory: dir.to_owned(), readers_max: 0, backup_limits };
        let machine = StateMachine::open(&options).map_err(|error| error.to_string())?;
        Ok(Self { sql: SqlReplayer::default(), machine, skipped: BTreeSet::new() })
    }

    /// The database and its position in the log.
    pub(crate) fn machine(&mut self) -> &mut StateMachine {
        &mut self.machine
    }

    /// Applies the next entries. After an error, all entries before the failing one are applied.
    pub(crate) fn apply(
        &mut self,
        mut entries: &[Entry],
        body_of: BodyOf<'_>,
    ) -> Result<(), Unapplied> {
        while let Some(first) = entries.first() {
            // A shared transaction that fails changes nothing, so retry the first entry alone to
            // find the failing entry and its error.
            let count = match self.write_together(entries) {
                Ok(count @ 1..) => count,
                Ok(0) | Err(_) => self.apply_one(first, body_of).map(|()| 1)?,
            };
            entries = &entries[count..];
            if self.machine.sizes().wal()?.to_copy > WAL_BYTES_MAX {
                self.machine.checkpoint(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    /// Reads every page, and returns whether all pages match their checksums.
    pub(crate) fn is_intact(&mut self) -> bool {
        let readers = self.machine.readers();
        let slice = snapshot::connect(&readers.path())
            .and_then(|reader| self.machine.snapshot_source().take_slice(reader));
        let read = slice.map_err(io::Error::other).and_then(|slice| slice.read(1, u64::MAX));
        !readers.has_unlocated_damage() && read.is_ok_and(|read| read.findings.is_empty())
    }

    /// Closes the database and returns the path of its file, which then needs no WAL.
    pub(crate) fn finish(mut self) -> Result<PathBuf, String> {
        self.sql = SqlReplayer::default();
        let done = self.machine.checkpoint(Duration::ZERO).map_err(|fault| fault.to_string())?;
        if !done.complete {
            return Err("SQLite did not checkpoint the whole WAL: try again".to_owned());
        }
        let database = self.machine.readers().path();
        drop(self);
        replace::end_wal_mode(&database).map_err(|error| error.to_string())?;
        Ok(database)
    }

    /// Applies the leading entries that hold their pages inline, in one transaction. Returns their
    /// number.
    fn write_together(&mut self, entries: &[Entry]) -> Result<usize, Unapplied> {
        let mut run: Vec<_> =
            entries.iter().take(ENTRIES_AT_ONCE).map_while(inline_pages).collect();
        let mut tasks: Vec<PagesTask<'_>> = run
            .iter_mut()
            .map(|(id, stamp, pages, changes)| PagesTask { id: *id, stamp: *stamp, pages, changes })
            .collect();
        let written = self.machine.write_pages(&mut tasks, &mut Drafter::default())?;
        Unapplied::check(&written).map(|()| written.len())
    }

    fn apply_one(&mut self, entry: &Entry, body_of: BodyOf<'_>) -> Result<(), Unapplied> {
        let id = entry.id;
        if entry.kind != EntryKind::Command {
            self.machine.skip(id, None);
            return Ok(());
        }
        let Command { stamp, work } =
            Command::decode(&entry.body).map_err(|error| Unapplied::Entry(error.to_string()))?;
        let body_of = |sha256: &str| body_of(sha256).map_err(Unapplied::Entry);
        match &work {
            _ if should_skip(&self.skipped, id.index, &work) => {
                self.machine.skip(id, Some(stamp));
            }
            Work::Read | Work::State(_) => self.machine.skip(id, Some(stamp)),
            Work::Batch(batch) => {
                drop(self.sql.apply(&mut self.machine, &[Task { id, stamp, batch }])?);
            }
            Work::Load { only_if_empty: true, .. } if !self.machine.is_empty()? => {
                self.machine.skip(id, Some(stamp));
            }
            Work::Load { sha256, .. } => {
                // Copy the body, because it becomes the database and gets modified.
                let copy = self.machine.folder().with_file_name(sha256);
                fs::copy(body_of(sha256)?, &copy)
                    .map_err(|error| Fault::unwritable(&durable::at(&copy, &error)))?;
                // An invalid database file changes nothing, as on every node.
                let replaced = self.machine.replace(id, stamp, &copy, &mut Drafter::default());
                fs::remove_file(&copy).ok();
                drop(replaced?);
            }
            Work::Script { sha256 } => {
                drop(self.sql.run_script(&mut self.machine, id, stamp, &body_of(sha256)?)?);
            }
            Work::Begin { changed, pages } => {
                Unapplied::check(&[self.machine.begin_pages(id, stamp, (*changed, *pages))?])?;
            }
            Work::Pages(Pages { changes: Changes::Here(_), .. }) => {
                self.write_together(std::slice::from_ref(entry))?;
            }
            Work::Pages(pages @ Pages { changes: Changes::InBody(sha256), .. }) => {
                let file = File::open(body_of(sha256)?);
                let changes = &mut BufReader::new(file.map_err(|error| Fault::unreadable(&error))?);
                let task = PagesTask { id, stamp, pages, changes };
                Unapplied::check(&self.machine.write_pages(&mut [task], &mut Drafter::default())?)?;
            }
        }
        Ok(())
    }
}

/// Applies the entries that hold SQL because an old release wrote them.
///
/// Consecutive entries share a connection, as they did in that release. Replace this value after
/// installing a snapshot, because its connection would still see the old database.
#[derive(Default)]
pub(crate) struct OlderEntries(SqlReplayer);

impl OlderEntries {
    /// Applies a prefix of `entries`, the first of which must be such an entry. `body` is its
    /// detached body, if it has one. Returns the stamp and the outcomes of each applied entry.
    pub(crate) fn apply<'c>(
        &mut self,
        machine: &mut StateMachine,
        mut entries: impl Iterator<Item = (EntryId, Cow<'c, Command>)>,
        body: Option<&Path>,
    ) -> Result<Vec<(Stamp, Vec<Outcome>)>, Fault> {
        if let Some(script) = body
            && let Some((id, command)) = entries.next()
        {
            let outcome = self.0.run_script(machine, id, command.stamp, script)?;
            return Ok(vec![(command.stamp, vec![outcome])]);
        }
        let batches = entries.map_while(|(id, command)| match command.into_owned() {
            Command { stamp, work: Work::Batch(batch) } => Some((id, stamp, batch)),
            _ => None,
        });
        let batches: Vec<_> = batches.collect();
        let tasks: Vec<_> = batches
            .iter()
            .map(|(id, stamp, batch)| Task { id: *id, stamp: *stamp, batch })
            .collect();
        let applied = self.0.apply(machine, &tasks)?;
        Ok(tasks.iter().zip(applied).map(|(task, done)| (task.stamp, done.outcomes)).collect())
    }
}

/// Decodes an entry that holds its changed pages inline. Returns `None` for any other entry.
fn inline_pages(entry: &Entry) -> Option<(EntryId, Stamp, Pages, &[u8])> {
    let command = Command::decode(entry.command()?).ok()?;
    let Work::Pages(pages) = command.work else { return None };
    let Changes::Here(range) = pages.changes.clone() else { return None };
    Some((entry.id, command.stamp, pages, &entry.body[range]))
}

impl Unapplied {
    /// Fails if any entry was based on pages that differ from this database's.
    pub(crate) fn check(written: &[Written]) -> Result<(), Self> {
        if written.contains(&Written::Differs) { Err(Self::differs()) } else { Ok(()) }
    }

    pub(crate) fn differs() -> Self {
        Self::Entry("the entry was made from a different database".to_owned())
    }
}

impl From<Fault> for Unapplied {
    fn from(fault: Fault) -> Self {
        let is_disk = fault.kind == FaultKind::DiskFull || fault.needs_restart;
        if is_disk { Self::Disk(fault.to_string()) } else { Self::Entry(fault.to_string()) }
    }
}

/// Whether to skip an entry. Page entries are never skipped, because later ones build on them.
pub(crate) fn should_skip(skipped: &BTreeSet<Index>, index: Index, work: &Work) -> bool {
    skipped.contains(&index) && !matches!(work, Work::Pages(_) | Work::Begin { .. })
}
