//! Provides the historical states and statements that a revert needs.
//!
//! They come either from the undo log (a node's local record of old page versions) or from an
//! archive (the Raft log stored with the backups). `RevertHost` abstracts what differs between
//! running the revert in a node and in the client.
//!
//! With the undo log, normally only the changed pages are read. A whole table is read if thousands
//! of its rows or its definition have changed, if it has no primary key, or if a foreign key or a
//! trigger has no index to use. A changed row that is longer than a page may require reading the
//! whole database.
//!
//! An archive cannot show that a load (a replacement of the whole database) was undone.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::refusal::{RevertFailure, RevertRefusal};
use super::sql::{Rehearsed, RevertTarget, SharedEntry};
use crate::common::os::fs;
use crate::engine::compare::Comparison;
use crate::engine::history::{self, HistoryPage, LoggedStatement};
use crate::engine::undo_log::{UndoKind, UndoReader};
use crate::engine::virtual_file::{self, TempCopy, VirtualDatabase};
use crate::node::TimeTravel;
use crate::recovery::restore::format::log_file::is_load;
use crate::recovery::restore::reading::store::ArchiveError;
use crate::recovery::restore::{Archive, ArchiveHistory, StateSteps};
use crate::replication::command::{Command, Work};
use crate::replication::storage::checked_file::CheckedFile;

/// The client or node that runs a revert. The files that it returns must exist until the revert
/// ends.
pub(crate) trait RevertHost {
    type Error: From<ArchiveError>;

    /// Returns one page of the leader's history, from the entry `last` backwards.
    fn page(&mut self, last: u64) -> Result<HistoryPage, Self::Error>;
    /// Rebuilds the state after `entry` from the archive.
    fn rebuild(&mut self, archive: &Archive, entry: u64) -> Result<TempCopy, Self::Error>;
    /// Makes a copy of the live database for the dry run to modify.
    fn copy_live(&mut self) -> Result<TempCopy, Self::Error>;
    /// Returns the path of a temporary file that the revert may write.
    fn temp_path(&mut self) -> Result<PathBuf, Self::Error>;
    /// Reports the next step to the user. Fails if nobody is waiting for the result any more.
    fn begin_step(&mut self, step: &str) -> HostResult<(), Self>;
    /// Blocks other writes until a script has run, unless they are blocked already.
    fn hold_writes(&mut self) -> HostResult<(), Self>;
    /// Stores the file for `--conflicts`, replacing any earlier one.
    fn keep_conflicts(&mut self, file: CheckedFile) -> HostResult<(), Self>;
    /// Runs a script on the live database. Returns its log entry, if that is known.
    fn apply(&mut self, script: &Path, rehearsed: &Rehearsed) -> HostResult<Option<u64>, Self>;
    fn describe(error: Self::Error) -> String;
}

pub(crate) type HostResult<T, H> = Result<T, RevertFailure<<H as RevertHost>::Error>>;

/// The source of historical states and statements for one revert.
pub(crate) struct RevertSource {
    records: HistoryStore,
    /// The last entry that has been checked for loads.
    checked: u64,
    /// Keeps alive the states whose paths have been returned to callers.
    states: Vec<VirtualDatabase>,
    /// The copy of the live database, kept until other writes have outdated it.
    live: Option<TempCopy>,
    /// Ranges of entries without lasting effect. Each begins with a load and ends with the load
    /// that restored the previous database.
    undone: Vec<RangeInclusive<u64>>,
    /// The undo log is read as if it ended at this entry.
    end: u64,
}

enum HistoryStore {
    /// The node's undo log. The dry run's changes spill into `dir`.
    Local {
        undo_log: UndoReader,
        time_travel: Arc<TimeTravel>,
        dir: PathBuf,
    },
    Archive(Box<Archive>),
    /// The archive of a protected file, which has no statements.
    File(Box<StateSteps>),
}

impl RevertSource {
    pub(crate) fn local(undo_log: UndoReader, time_travel: Arc<TimeTravel>, dir: PathBuf) -> Self {
        Self::new(HistoryStore::Local { undo_log, time_travel, dir })
    }

    pub(crate) fn archive(archive: Archive) -> Self {
        Self::new(HistoryStore::Archive(Box::new(archive)))
    }

    pub(crate) fn file(steps: StateSteps) -> Self {
        Self::new(HistoryStore::File(Box::new(steps)))
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self.records, HistoryStore::File(_))
    }

    /// Returns the archive of a protected file, and the state after the target once it is planned.
    pub(crate) fn file_state(&self) -> Option<(&Archive, &Path)> {
        let HistoryStore::File(steps) = &self.records else { return None };
        Some((&steps.archive, self.states.last()?.path()))
    }

    fn new(records: HistoryStore) -> Self {
        Self {
            records,
            checked: 0,
            states: Vec::new(),
            live: None,
            undone: Vec::new(),
            end: u64::MAX,
        }
    }

    /// Returns the last entry of the undo log that is not ignored, or `None` for an archive.
    pub(super) fn newest(&self) -> Option<u64> {
        self.undo_log().map(|undo_log| undo_log.newest().entry.min(self.end))
    }

    /// Ignores `entry` and all later entries. Returns false for an archive, which does not support
    /// this.
    pub(super) fn end_before(&mut self, entry: u64) -> bool {
        let is_local = self.undo_log().is_some();
        if is_local {
            self.end = entry - 1;
            self.discard_live();
        }
        is_local
    }

    /// Drops the copy of the live database, and deletes its file if it has one.
    pub(super) fn discard_live(&mut self) {
        if let Some(TempCopy::File(path)) = self.live.take() {
            fs::remove_file(path).ok();
        }
    }

    fn undo_log(&self) -> Option<&UndoReader> {
        match &self.records {
            HistoryStore::Local { undo_log, .. } => Some(undo_log),
            HistoryStore::Archive(_) | HistoryStore::File(_) => None,
        }
    }

    /// Picks up the entries written in the meantime, and returns the last available entry.
    pub(super) fn catch_up<H: RevertHost>(&mut self) -> HostResult<u64, H> {
        Ok(match &mut self.records {
            HistoryStore::Local { undo_log, time_travel, .. } => {
                *undo_log = time_travel.open()?;
                undo_log.newest().entry
            }
            HistoryStore::Archive(archive) => archive.catch_up()?,
            // Later entries do not matter, because the file itself shows their result.
            HistoryStore::File(_) if self.checked > 0 => self.checked,
            HistoryStore::File(steps) => steps.archive.catch_up()?,
        })
    }

    /// Catches up, and then refuses unless the target and all later entries are readable and none
    /// of them has permanently replaced the database.
    pub(crate) fn check<H: RevertHost>(
        &mut self,
        target: RevertTarget,
        host: &mut H,
    ) -> HostResult<(), H> {
        let (end, entry) = (self.catch_up::<H>()?, target.last);
        self.checked = match &self.records {
            HistoryStore::Local { .. } if end < entry => {
                return Err(RevertRefusal::NoEntry { entry, source_name: "the log", end }.into());
            }
            HistoryStore::Local { undo_log, .. } => {
                let mut loads = Vec::new();
                for step in undo_log.walk(self.checked.max(target.first - 1), end)? {
                    let record = step?.entry;
                    if matches!(record.kind, UndoKind::Load) {
                        loads.push(record.id.index);
                    }
                }
                while let Some(&load) = loads.last() {
                    let mut undoing_loads = loads.iter().filter(|later| {
                        load > target.last && has_same_rows(undo_log, [load - 1, **later])
                    });
                    let undoing_load =
                        *undoing_loads.next().ok_or(RevertRefusal::for_load(load, target))?;
                    self.undone.push(load..=undoing_load);
                    loads.retain(|later| *later > undoing_load);
                }
                end
            }
            HistoryStore::Archive(archive) => {
                let log = NodeLog::read(end.max(self.checked), u64::MAX, host, &mut drop)?;
                log.check(target, archive, end)?
            }
            HistoryStore::File(_) if end < entry => {
                let source_name = "the archive";
                return Err(RevertRefusal::NoEntry { entry, source_name, end }.into());
            }
            HistoryStore::File(steps) if target.first <= steps.archive.first().entry => {
                return Err(RevertRefusal::NoEarlierState(steps.archive.first().entry).into());
            }
            HistoryStore::File(_) => end,
        };
        Ok(())
    }

    /// Returns the paths of the states before and after the target's entries.
    pub(super) fn states<H: RevertHost>(
        &mut self,
        target: RevertTarget,
        host: &mut H,
    ) -> HostResult<[PathBuf; 2], H> {
        let (before, after) = (target.first - 1, target.last);
        match &mut self.records {
            HistoryStore::File(steps) => {
                let both = steps.around(target.first, after)?;
                Ok(both.map(|state| self.states.push_mut(state).path().to_owned()))
            }
            HistoryStore::Local { undo_log, .. } => {
                let both = [undo_log.state(before)?, undo_log.state(after)?]
                    .map(VirtualDatabase::read_only);
                if let Some(changed) = undo_log.changed_pages(before, after)? {
                    virtual_file::relate([both[0].path(), both[1].path()], changed);
                }
                Ok(both.map(|state| self.states.push_mut(state).path().to_owned()))
            }
            HistoryStore::Archive(archive) => {
                let mut rebuild = |entry| host.rebuild(archive, entry).map_err(RevertFailure::Host);
                Ok([rebuild(before)?, rebuild(after)?].map(|copy| match copy {
                    TempCopy::File(path) => path,
                    TempCopy::Virtual(state) => self.states.push_mut(state).path().to_owned(),
                }))
            }
        }
    }

    /// Returns the path of a copy of the live database that the dry run may modify.
    pub(super) fn live<H: RevertHost>(&mut self, host: &mut H) -> HostResult<PathBuf, H> {
        let live = match (self.live.take(), &self.records) {
            (Some(live), _) => live,
            (None, HistoryStore::Local { undo_log, dir, .. }) => {
                let state = undo_log.state(undo_log.newest().entry.min(self.end))?;
                TempCopy::Virtual(VirtualDatabase::writable(state, dir))
            }
            (None, HistoryStore::Archive(_) | HistoryStore::File(_)) => {
                host.copy_live().map_err(RevertFailure::Host)?
            }
        };
        Ok(self.live.insert(live).path().to_owned())
    }

    /// Fails if a page of any state could not be read, which invalidates all results derived from
    /// the states.
    pub(super) fn check_reads(&self) -> Result<(), RevertRefusal> {
        let live = if let Some(TempCopy::Virtual(live)) = &self.live { Some(live) } else { None };
        let failure = self.states.iter().chain(live).find_map(VirtualDatabase::failure);
        let refusal =
            if self.is_file() { RevertRefusal::TemporaryFile } else { RevertRefusal::UndoLog };
        failure.map_or(Ok(()), |error| Err(refusal(error.to_string())))
    }

    /// Reads the requests of an entry. An entry without a write has none.
    pub(super) fn requests<H: RevertHost>(&self, entry: u64) -> HostResult<SharedEntry, H> {
        match &self.records {
            HistoryStore::Local { undo_log, .. } => {
                let record = undo_log.entry(entry)?;
                let (stamp, foreign_keys) = (record.stamp, record.foreign_keys);
                Ok(SharedEntry { requests: record.requests(), stamp, foreign_keys })
            }
            HistoryStore::Archive(archive) => Ok(archived_requests(archive, entry)?),
            HistoryStore::File(_) => Ok(SharedEntry::default()),
        }
    }

    /// Visits the statements of the entries in `(after, up_to]`, newest first. A gap in an archive
    /// is visited as a truncated request.
    pub(super) fn visit<H: RevertHost>(
        &self,
        (after, up_to): (u64, u64),
        host: &mut H,
        visit: &mut dyn FnMut(LoggedStatement),
    ) -> HostResult<(), H> {
        let archive = match &self.records {
            HistoryStore::Local { undo_log, .. } => {
                for step in
                    undo_log.walk(after, up_to.min(undo_log.newest().entry).min(self.end))?
                {
                    let entry = step?.entry;
                    if !self.undone.iter().any(|range| range.contains(&entry.id.index)) {
                        entry.requests().into_iter().flatten().rev().for_each(&mut *visit);
                    }
                }
                return Ok(());
            }
            HistoryStore::Archive(archive) => archive,
            HistoryStore::File(_) => return Ok(()),
        };
        let log = NodeLog::read(after, up_to, host, visit)?;
        if log.compacted > 0 {
            ArchiveHistory::new(archive).visit_statements(Some(log.compacted), &mut |change| {
                let change = change.unwrap_or_else(|_| LoggedStatement::gap());
                let is_later = change.is_gap() || change.entry > after;
                if is_later {
                    visit(change);
                }
                is_later
            })?;
        }
        Ok(())
    }
}

/// Whether the states after two entries are known to be equal.
fn has_same_rows(undo_log: &UndoReader, entries: [u64; 2]) -> bool {
    let [Ok(first), Ok(second)] =
        entries.map(|entry| undo_log.state(entry).map(VirtualDatabase::read_only))
    else {
        return false;
    };
    Comparison::exact([first.path(), second.path()], &[]).is_ok_and(|diff| diff.is_empty())
        && first.failure().or(second.failure()).is_none()
}

/// A summary of the entries in the leader's Raft log that the archive does not have yet.
#[derive(Default)]
struct NodeLog {
    /// The newest entry that changed data, or 0.
    newest: u64,
    /// The newest such entry that the node no longer has, or 0. A load truncates the log, so these
    /// entries may include a load until the archive has caught up with this entry.
    compacted: u64,
    /// The entries that replaced the database, newest first.
    loads: Vec<u64>,
}

impl NodeLog {
    /// Reads the log from the entry `last` backwards, and visits the statements after `known`.
    fn read<H: RevertHost>(
        known: u64,
        mut last: u64,
        host: &mut H,
        visit: &mut dyn FnMut(LoggedStatement),
    ) -> HostResult<Self, H> {
        let mut log = Self::default();
        loop {
            let (changes, next, has_more) = host.page(last).map_err(RevertFailure::Host)?;
            for change in changes {
                let at = change.entry;
                log.newest = log.newest.max(at);
                if change.is_load() {
                    log.loads.push(at);
                }
                if at > known {
                    visit(change);
                }
            }
            if next <= known {
                return Ok(log);
            }
            if !has_more {
                return Ok(Self { compacted: next, ..log });
            }
            last = next;
        }
    }

    /// Checks that the archive, which ends at `end`, has the target and all later entries that are
    /// missing from the log. Returns the entry up to which no load has occurred.
    fn check(
        &self,
        target: RevertTarget,
        archive: &Archive,
        end: u64,
    ) -> Result<u64, RevertRefusal> {
        let RevertTarget { first, last, .. } = target;
        let (wanted, newest) = (last.max(self.compacted), end.max(self.newest));
        match self.loads.iter().copied().rfind(|at| *at >= first).or(archive.load_since(first)) {
            Some(load) => Err(RevertRefusal::for_load(load, target)),
            None if self.compacted == 0 && newest < last => {
                Err(RevertRefusal::NoEntry { entry: last, source_name: "the archive", end })
            }
            None if wanted > archive.last_shared() => Err(RevertRefusal::Takeover(first)),
            None if end < wanted => Err(RevertRefusal::Behind { end, wanted }),
            None => Ok(newest),
        }
    }
}

fn archived_requests(archive: &Archive, entry: u64) -> Result<SharedEntry, ArchiveError> {
    let mut cursor = archive.after(entry.saturating_sub(1))?;
    let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.missing_reason()));
    let entries = entries.map_err(|error| {
        ArchiveError::Damaged(format!("the archive does not have entry {entry}: {error}"))
    })?;
    let body = entries
        .first()
        .filter(|first| !is_load(first))
        .and_then(crate::replication::storage::Entry::command);
    let Some((body, Ok(command))) = body.map(|body| (body, Command::decode(body))) else {
        return Ok(SharedEntry::default());
    };
    let foreign_keys = matches!(command.work, Work::Pages(pages) if pages.foreign_keys);
    let (requests, stamp) = (history::requests(entry, body), command.stamp);
    Ok(SharedEntry { requests, stamp, foreign_keys })
}
