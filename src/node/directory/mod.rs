//! Opens and validates a node's data directory at startup. Starts no threads.
//!
//! A refused start must not destroy data, so a start has two phases. `plan` reads the files and
//! finds every reason to refuse, without removing, truncating or moving anything that may hold
//! data. Only [`DataDirectory::carry_out`] then makes such changes.
//!
//! | file | purpose |
//! |---|---|
//! | `plan` | the first phase, which produces a `StartPlan` |
//! | `database` | checks the database, and plans the replacement of a damaged one |
//! | `opening` | opens the Raft log, and plans the repair of a damaged one |
//! | `archive_recovery` | recovers lost data from the archive (the log at a backup target) |
//! | `scan` | reads the terms, memberships and detached bodies from the log |
//! | `skipped` | `raft/skip.json`, the entries that an operator wants skipped |
//! | `forget` | moves all data aside, so that the node starts as a new node |

pub(super) mod archive_recovery;
mod database;
pub(super) mod forget;
mod opening;
pub(super) mod plan;
mod scan;
pub(super) mod skipped;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::plan::{ForcedBy, StartPlan, StoredState};
use super::bodies::BodyRefs;
use super::cluster::identity_file::IdentityFile;
use super::cluster::membership::{Member, Membership};
use super::cluster::peers_file;
use super::identity::files::{DISPUTED, SUPERSEDED};
use super::settings::{Capture, HostSettings, Settings};
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os::fs;
use crate::common::os::{self, SpaceSource};
use crate::common::stats::{self, Stat};
use crate::engine::state_machine::StateMachine;
use crate::engine::write::drafting::Drafter;
use crate::engine::{locks, undo_log};
use crate::replication::command::{Command, Pages, Work};
use crate::replication::raft::{
    Configuration, EntryId, EntryKind, HardState, Index, Leaderships, NO_ID, Term,
};
use crate::replication::storage::outbox::{Opening, Outbox};
use crate::replication::storage::reserve::Reserve;
use crate::replication::storage::{Entry, Log};

/// Bytes read at a time when scanning the log at startup.
const SCAN_BYTES: usize = 4 << 20;

/// Free disk space that is enough to start.
const START_BYTES: u64 = 1 << 20;

/// A message that tells the operator why a node did not start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(pub(super) String);

pub(super) fn start_error(error: impl fmt::Display) -> StartError {
    StartError(error.to_string())
}

/// A temporary directory that is removed on drop.
struct TempDirGuard(PathBuf);

impl Drop for TempDirGuard {
    fn drop(&mut self) {
        // An error can be ignored, because the next use of the directory removes any leftovers.
        durable::remove_dir_tree(&self.0).ok();
    }
}

/// An opened data directory.
pub(super) struct DataDirectory {
    /// Held until the node has stopped.
    pub(super) lock: DirectoryLock,
    /// Disk space that is set aside, and released when the disk is full.
    pub(super) reserve: Reserve,
    /// The source of free space, which only measures until the node's threads start.
    pub(super) space: SpaceSource,
    pub(super) identity: IdentityFile,
    pub(super) log: Log,
    /// The database, to which committed entries are applied.
    pub(super) machine: StateMachine,
    /// Runs SQL on that database while this node leads.
    pub(super) drafter: Drafter,
    /// The last entry that changed the database before this start, or the default id if the log no
    /// longer has it.
    pub(super) changed: EntryId,
    /// The last entry that is known to be committed. The node applies the log up to here without
    /// waiting for a leader.
    pub(super) committed: EntryId,
    /// The change data capture events that await delivery, if capture is on.
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) host_settings: HostSettings,
    /// Entries that the operator has listed to be skipped.
    pub(super) skipped: BTreeSet<Index>,
    pub(super) body_refs: Arc<BodyRefs>,
    /// The term of each entry in the log.
    pub(super) terms: Vec<Term>,
    /// Which leadership wrote each part of the log. It is used to detect forks; see `raft::forks`.
    pub(super) history: Leaderships,
    /// The SHA-256 of each detached body (a large payload stored outside the log), with the index
    /// of the entry that refers to it.
    pub(super) referenced_bodies: Vec<(Index, String)>,
    /// The timestamp of the last command in the log in Unix milliseconds, or 0. It is not the
    /// highest timestamp if the clock has stepped back.
    pub(super) clock: i64,
    /// The membership at the log's start, then each one in the log, except those superseded by a
    /// manual recovery. Empty in a new directory.
    pub(super) memberships: Vec<(Index, Membership)>,
    /// Whether a manual recovery has forced a membership that is not in the log yet.
    pub(super) has_unlogged_membership: bool,
    /// Whether the forced membership has the same voters as the one before it.
    pub(super) keeps_voters: bool,
}

impl DataDirectory {
    /// Opens the directory, creating it if needed.
    pub(super) fn open(settings: &Settings) -> Result<Self, StartError> {
        Self::carry_out(StartPlan::new(settings, None)?, settings)
    }

    /// Changes the files as planned. From here on, only a disk failure can abort the start.
    pub(super) fn carry_out(plan: StartPlan, settings: &Settings) -> Result<Self, StartError> {
        let (directory, distrusts_log) = (&settings.directory, plan.distrusts_log());
        let StoredState { database, log, repair, content } = plan.stored;
        if is_full(directory)
            && let Err(error) = durable::remove_dir_tree(&directory.join(undo_log::DIR_NAME))
        {
            log::warn!("the disk is full, and the undo log cannot be removed: {error}");
        }
        // Write the checkpoint record first, because the log may begin at a state that only the WAL
        // has.
        let mut machine = database.carry_out(settings)?;
        let mut log = repair.carry_out(log, &directory.join("raft"))?;
        if distrusts_log && !log.hard_state().distrusts_log() {
            log.set_hard_state(&HardState::after_loss(log.hard_state().term));
            log.sync().map_err(start_error)?;
        }
        begin_log(&mut log, content.start)?;
        // The log has reached the position of the database, so it needs no reset.
        machine.applied_state_mut().begins_log = false;
        if machine.applied() != EntryId::default() {
            stats::add(Stat::NumRestoresStartSkipped, 1);
        }
        let referenced = content.bodies.iter().map(|(_, sha256)| sha256.clone());
        let body_refs =
            BodyRefs::open(&directory.join("bodies"), referenced).map_err(start_error)?;
        let if_in_log = |entry| if scan::holds(&log, entry) { entry } else { EntryId::default() };
        let changed = if_in_log(plan.watermark.changed);
        let mut committed = machine.applied();
        // Entries cannot be applied to a database that awaits repair.
        if !machine.readers().has_unlocated_damage() {
            committed = committed.max(changed).max(if_in_log(plan.watermark.committed));
        }
        let history = content.history(machine.applied_state());
        let mut opened = Self {
            lock: plan.lock,
            reserve: plan.reserve,
            space: SpaceSource::default(),
            identity: plan.identity,
            log,
            drafter: Drafter::new(locks::show_in_draft(machine.readers())),
            machine,
            changed,
            committed,
            outbox: None,
            host_settings: HostSettings::default(),
            skipped: plan.skipped,
            body_refs: Arc::new(body_refs),
            terms: content.terms,
            history,
            referenced_bodies: content.bodies,
            clock: content.clock,
            memberships: content.memberships,
            has_unlogged_membership: plan.has_unlogged_membership,
            keeps_voters: plan.keeps_voters,
        };
        for (forced, forced_by) in &plan.forced {
            opened.force(forced, directory, *forced_by)?;
        }
        if let Some((_, membership)) = opened.memberships.last() {
            opened.identity.bind(&membership.cluster).map_err(start_error)?;
        }
        Ok(opened)
    }

    /// Returns the current membership and the index of its entry, if any.
    pub(super) fn membership(&self) -> Option<&(Index, Membership)> {
        self.memberships.last()
    }

    /// Returns the memberships as Raft configurations, beginning with the one at the log's start.
    pub(super) fn configurations(&self) -> Vec<(Index, Configuration)> {
        let all = self.memberships.iter().map(|(index, members)| (*index, members.configuration()));
        let mut all: Vec<_> = all.collect();
        let start = self.log.start().index;
        if all.first().is_none_or(|(index, _)| *index > start) {
            all.insert(0, (start, Configuration::default()));
        }
        all
    }

    /// Writes the first log entry of a single-node cluster.
    pub(super) fn bootstrap(&mut self, member: Member) -> Result<(), StartError> {
        let cluster = os::random_name();
        let first = EntryId { term: 1, index: 1 };
        let membership =
            Membership { changed: first.index, ..Membership::alone(cluster.clone(), member) };
        self.log.set_hard_state(&HardState { term: first.term, vote: None });
        let body = membership.encode().into_bytes().into();
        self.log.append(&Entry { id: first, kind: EntryKind::Membership, body });
        self.log.sync().map_err(start_error)?;
        self.terms.push(first.term);
        self.history.push(first.term, NO_ID);
        self.memberships.push((first.index, membership));
        self.identity.bind(&cluster).map_err(start_error)
    }

    /// Durably installs the membership from a manual recovery. If a crash interrupts this, the next
    /// start repeats it.
    fn force(
        &mut self,
        forced: &Membership,
        directory: &Path,
        forced_by: ForcedBy,
    ) -> Result<(), StartError> {
        self.identity.force(forced.clone()).map_err(start_error)?;
        if self.log.hard_state().term < forced.since {
            self.log.set_hard_state(&HardState { term: forced.since, vote: None });
            self.log.sync().map_err(start_error)?;
        }
        for name in [SUPERSEDED, DISPUTED] {
            if durable::unlink(&directory.join(name)).map_err(start_error)? {
                durable::sync_folder(directory).map_err(start_error)?;
            }
        }
        stats::add(Stat::Recoveries, 1);
        let ids: Vec<&str> = forced.members.keys().map(String::as_str).collect();
        let source = match forced_by {
            ForcedBy::Takeover => "a takeover",
            ForcedBy::PeersFile => {
                peers_file::mark_applied(&directory.join("raft")).map_err(start_error)?;
                "peers.json"
            }
        };
        log::warn!("the members were set by hand, by {source}: {}", ids.join(", "));
        Ok(())
    }

    /// Turns on change data capture.
    pub(super) fn capture(
        &mut self,
        settings: &Settings,
        capture: &Capture,
    ) -> Result<(), StartError> {
        let outbox_dir = settings.outbox_dir();
        let opening = Opening {
            applied: self.machine.applied().index,
            last: self.log.last().index,
            had_events: fs::is_present(&outbox_dir) || self.has_applied_events()?,
            bytes_max: capture.wanted.bytes_max,
            free_bytes_min: settings.outbox_free_bytes_min(),
        };
        let outbox = Outbox::open(&outbox_dir, opening, self.space.clone()).map_err(start_error)?;
        self.outbox = Some(Arc::new(outbox));
        self.drafter.capture(Some(capture.wanted.clone().spilling_to(&self.space)));
        Ok(())
    }

    /// Whether any applied entry carries change events, which shows that a leader captured changes
    /// before this node did.
    fn has_applied_events(&self) -> Result<bool, StartError> {
        let (mut next, applied) = (self.log.start().index + 1, self.machine.applied().index);
        while next <= applied {
            let entries = self.log.reader().entries(next, SCAN_BYTES).map_err(start_error)?;
            if entries.iter().any(|entry| entry.id.index <= applied && has_events(entry)) {
                return Ok(true);
            }
            next = entries.last().map_or(applied, |entry| entry.id.index) + 1;
        }
        Ok(false)
    }
}

fn has_events(entry: &Entry) -> bool {
    let work = entry.command().and_then(|body| Some(Command::decode(body).ok()?.work));
    matches!(work, Some(Work::Pages(Pages { event_bytes: Some(1..), .. })))
}

/// Whether the disk is too full for the writes at startup.
fn is_full(directory: &Path) -> bool {
    os::free_bytes(directory).is_ok_and(|free| free < START_BYTES)
}

/// Makes the log begin after `start`. The log is reset if it does not have that entry, which
/// happens if the database came from a leader.
fn begin_log(log: &mut Log, start: EntryId) -> Result<(), StartError> {
    if scan::holds(log, start) {
        return log.compact(start).map_err(start_error);
    }
    log::info!("the log restarts after entry {} to match the database", start.index);
    // A database that was fetched before startup may be from a term that this node has never seen.
    if log.hard_state().term < start.term {
        let vote = log.hard_state().vote.clone();
        log.set_hard_state(&HardState { term: start.term, vote });
    }
    log.reset(start).map_err(start_error)
}
