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
//! With an archive, only the statements show whether a key was reused. An archive also cannot show
//! that a load (a replacement of the whole database) was undone.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::refusal::{RevertFailure, RevertRefusal};
use super::sql::{RevertTarget, SharedEntry};
use crate::command::{Command, Work};
use crate::compare::Comparison;
use crate::db::history::{self, HistoryPage, LoggedStatement};
use crate::db::past::{LocalPast, PastKind};
use crate::db::virtual_file::{self, ScratchCopy, VirtualDatabase};
use crate::node::Handle;
use crate::os::fs;
use crate::restore::Archive;
use crate::restore::log_file::is_load;
use crate::restore::store::ArchiveError;
use crate::storage::checked_file::CheckedFile;

/// The client or node that runs a revert. The files that it returns must exist until the revert
/// ends.
pub(crate) trait RevertHost {
    type Error: From<ArchiveError>;

    /// Returns one page of the leader's history, from the entry `last` backwards.
    fn page(&mut self, last: u64) -> Result<HistoryPage, Self::Error>;
    /// Rebuilds the state after `entry` from the archive.
    fn rebuild(&mut self, archive: &Archive, entry: u64) -> Result<ScratchCopy, Self::Error>;
    /// Makes a copy of the live database for the dry run to modify.
    fn copy_live(&mut self) -> Result<PathBuf, Self::Error>;
    /// Returns the path of a temporary file that the revert may write.
    fn scratch(&mut self) -> Result<PathBuf, Self::Error>;
    /// Reports the next step to the user. Fails if nobody is waiting for the result any more.
    fn begin_step(&mut self, step: &str) -> HostResult<(), Self>;
    /// Blocks other writes until a script has run, if this implementation is able to.
    fn hold_writes(&mut self) -> HostResult<(), Self>;
    /// Stores the file for `--conflicts`, replacing any earlier one.
    fn keep_conflicts(&mut self, file: CheckedFile) -> HostResult<(), Self>;
    /// Runs a script on the cluster. Returns its log entry, if that is known.
    fn apply(&mut self, script: &Path) -> HostResult<Option<u64>, Self>;
    fn describe(error: Self::Error) -> String;
}

pub(crate) type HostResult<T, H> = Result<T, RevertFailure<<H as RevertHost>::Error>>;

/// The source of historical states and statements for one revert.
pub(crate) struct RevertSource {
    records: PastRecords,
    /// The last entry that has been checked for loads.
    checked: u64,
    /// Keeps alive the states whose paths have been returned to callers.
    states: Vec<VirtualDatabase>,
    /// The copy of the live database, kept until a dry run has modified it.
    live: Option<ScratchCopy>,
    /// Ranges of entries without lasting effect. Each begins with a load and ends with the load
    /// that restored the previous database.
    undone: Vec<RangeInclusive<u64>>,
    /// The undo log is read as if it ended at this entry.
    end: u64,
}

enum PastRecords {
    /// The node's undo log. The dry run's changes spill into `dir`.
    Local {
        past: LocalPast,
        node: Handle,
        folder: PathBuf,
    },
    Archive(Box<Archive>),
}

impl RevertSource {
    pub(crate) fn local(past: LocalPast, node: Handle, folder: PathBuf) -> Self {
        Self::of(PastRecords::Local { past, node, folder })
    }

    pub(crate) fn archive(archive: Archive) -> Self {
        Self::of(PastRecords::Archive(Box::new(archive)))
    }

    fn of(records: PastRecords) -> Self {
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
        self.local_past().map(|past| past.newest().entry.min(self.end))
    }

    pub(super) fn undone(&self) -> &[RangeInclusive<u64>] {
        &self.undone
    }

    /// Ignores `entry` and all later entries. Returns false for an archive, which does not support
    /// this.
    pub(super) fn end_before(&mut self, entry: u64) -> bool {
        self.end = entry - 1;
        self.discard_live();
        self.local_past().is_some()
    }

    pub(super) fn discard_live(&mut self) {
        if let Some(ScratchCopy::File(path)) = self.live.take() {
            fs::remove_file(path).ok();
        }
    }

    pub(super) fn local_past(&self) -> Option<&LocalPast> {
        match &self.records {
            PastRecords::Local { past, .. } => Some(past),
            PastRecords::Archive(_) => None,
        }
    }

    /// Picks up the entries written in the meantime, and returns the last available entry.
    pub(super) fn catch_up<H: RevertHost>(&mut self) -> HostResult<u64, H> {
        Ok(match &mut self.records {
            PastRecords::Local { past, node, .. } => {
                *past = node.past()?;
                past.newest().entry
            }
            PastRecords::Archive(archive) => archive.catch_up()?,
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
            PastRecords::Local { .. } if end < entry => {
                return Err(RevertRefusal::NoEntry { entry, source_name: "the log", end }.into());
            }
            PastRecords::Local { past, .. } => {
                let mut loads = Vec::new();
                for step in past.walk(self.checked.max(target.first - 1), end)? {
                    let found = step?.entry;
                    if matches!(found.kind, PastKind::Load) {
                        loads.push(found.id.index);
                    }
                }
                while let Some(&load) = loads.last() {
                    let mut back = loads
                        .iter()
                        .filter(|it| load > target.last && has_same_rows(past, [load - 1, **it]));
                    let back = *back.next().ok_or(RevertRefusal::of_load(load, target))?;
                    self.undone.push(load..=back);
                    loads.retain(|it| *it > back);
                }
                end
            }
            PastRecords::Archive(archive) => {
                let log = NodeLog::read(end.max(self.checked), u64::MAX, host, &mut drop)?;
                log.check(target, archive, end)?
            }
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
        match &self.records {
            PastRecords::Local { past, .. } => {
                let both =
                    [past.state(before)?, past.state(after)?].map(VirtualDatabase::read_only);
                if let Some(changed) = past.changed_pages(before, after)? {
                    virtual_file::relate([both[0].path(), both[1].path()], changed);
                }
                Ok(both.map(|state| self.states.push_mut(state).path().to_owned()))
            }
            PastRecords::Archive(archive) => {
                let mut rebuild = |entry| host.rebuild(archive, entry).map_err(RevertFailure::Host);
                Ok([rebuild(before)?, rebuild(after)?].map(|copy| match copy {
                    ScratchCopy::File(path) => path,
                    ScratchCopy::Virtual(state) => self.states.push_mut(state).path().to_owned(),
                }))
            }
        }
    }

    /// Returns the path of a copy of the live database that the dry run may modify.
    pub(super) fn live<H: RevertHost>(&mut self, host: &mut H) -> HostResult<PathBuf, H> {
        let live = match (self.live.take(), &self.records) {
            (Some(live), _) => live,
            (None, PastRecords::Local { past, folder, .. }) => {
                let state = past.state(past.newest().entry.min(self.end))?;
                ScratchCopy::Virtual(VirtualDatabase::writable(state, folder))
            }
            (None, PastRecords::Archive(_)) => {
                ScratchCopy::File(host.copy_live().map_err(RevertFailure::Host)?)
            }
        };
        Ok(self.live.insert(live).path().to_owned())
    }

    /// Fails if a page of any state could not be read, which invalidates all results derived from
    /// the states.
    pub(super) fn check_reads(&self) -> Result<(), RevertRefusal> {
        let live =
            if let Some(ScratchCopy::Virtual(live)) = &self.live { Some(live) } else { None };
        let failure = self.states.iter().chain(live).find_map(VirtualDatabase::failure);
        failure.map_or(Ok(()), |why| Err(RevertRefusal::Past(why.to_string())))
    }

    /// Reads the requests of an entry. An entry without a write has none.
    pub(super) fn requests<H: RevertHost>(&self, entry: u64) -> HostResult<SharedEntry, H> {
        match &self.records {
            PastRecords::Local { past, .. } => {
                let found = past.entry(entry)?;
                let (stamp, foreign_keys) = (found.stamp, found.foreign_keys);
                Ok(SharedEntry { requests: found.requests(), stamp, foreign_keys })
            }
            PastRecords::Archive(archive) => Ok(archived_requests(archive, entry)?),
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
            PastRecords::Local { past, .. } => {
                for step in past.walk(after, up_to.min(past.newest().entry).min(self.end))? {
                    let entry = step?.entry;
                    if !self.undone.iter().any(|it| it.contains(&entry.id.index)) {
                        entry.requests().into_iter().flatten().rev().for_each(&mut *visit);
                    }
                }
                return Ok(());
            }
            PastRecords::Archive(archive) => archive,
        };
        let log = NodeLog::read(after, up_to, host, visit)?;
        if log.forgotten > 0 {
            archive.visit_statements(Some(log.forgotten), &mut |change| {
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
fn has_same_rows(past: &LocalPast, entries: [u64; 2]) -> bool {
    let [Ok(one), Ok(other)] = entries.map(|it| past.state(it).map(VirtualDatabase::read_only))
    else {
        return false;
    };
    Comparison::exact([one.path(), other.path()], &[]).is_ok_and(|it| it.is_empty())
        && one.failure().or(other.failure()).is_none()
}

/// A summary of the entries in the leader's Raft log that the archive does not have yet.
#[derive(Default)]
struct NodeLog {
    /// The newest entry that changed data, or 0.
    newest: u64,
    /// The newest such entry that the node no longer has, or 0. A load truncates the log, so these
    /// entries may include a load until the archive has caught up with this entry.
    forgotten: u64,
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
                return Ok(Self { forgotten: next, ..log });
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
        let (wanted, newest) = (last.max(self.forgotten), end.max(self.newest));
        match self.loads.iter().copied().rfind(|at| *at >= first).or(archive.load_since(first)) {
            Some(load) => Err(RevertRefusal::of_load(load, target)),
            None if self.forgotten == 0 && newest < last => {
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
    let entries = cursor.next()?.unwrap_or_else(|| Err(cursor.why_missing()));
    let entries = entries
        .map_err(|why| ArchiveError::Damaged(format!("the archive lacks entry {entry}: {why}")))?;
    let body =
        entries.first().filter(|found| !is_load(found)).and_then(crate::storage::Entry::command);
    let Some((body, Ok(command))) = body.map(|body| (body, Command::decode(body))) else {
        return Ok(SharedEntry::default());
    };
    let foreign_keys = matches!(command.work, Work::Pages(pages) if pages.foreign_keys);
    let (requests, stamp) = (history::requests(entry, body), command.stamp);
    Ok(SharedEntry { requests, stamp, foreign_keys })
}
