//! Checks a data directory and plans the node's start. Dropping the plan leaves all data as it was.
//!
//! Planning takes the lock and then reads the identity, the database and the log, so that each part
//! is checked against the earlier ones. It writes only what is missing or verified: the files of a
//! new node, a repaired page or checksum, and entries from an archive (the log at a backup target).
//! It removes only temporary files and the reserve of disk space.
//!
//! A node normally resumes from its last checkpoint and applies the later entries again, because
//! that rebuilds the undo log and the change data capture events. Doing so discards the rest of
//! SQLite's WAL, which is safe only if the Raft log can reproduce it. Otherwise the node resumes
//! from the state in the WAL.

use std::collections::BTreeSet;
use std::path::Path;

use super::archive_recovery::ArchiveSource;
use super::database::DatabasePlan;
use super::opening::{self, LogOpener, LogRepair};
use super::scan::{self, LogContent};
use super::{StartError, is_full, skipped, start_error};
use crate::common::disk::durable;
use crate::common::disk::lock::DirectoryLock;
use crate::common::os;
use crate::common::os::fs;
use crate::engine::files::checkpoint::Marked;
use crate::engine::files::mark::{self, AppliedState};
use crate::engine::files::recovery::{self, RecoveryError};
use crate::engine::files::wal_state::{UnmarkedFrames, WalState};
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::cluster::peers_file;
use crate::node::settings::Settings;
use crate::replication::raft::{EntryId, Index, LogSummary, Term};
use crate::replication::storage::bodies::Bodies;
use crate::replication::storage::reserve::Reserve;
use crate::replication::storage::watermark::{StoredWatermark, Watermark};
use crate::replication::storage::{Log, Options};
use crate::replication::transport::NAME_BYTES_MAX;

/// A data directory as it will be after [`super::DataDirectory::carry_out`]. Most fields are
/// documented on `DataDirectory`.
pub(in crate::node) struct StartPlan {
    pub(in crate::node) identity: IdentityFile,
    pub(super) stored: StoredState,
    pub(super) reserve: Reserve,
    /// How far the log had been synced and applied, as recorded in a separate file.
    pub(super) watermark: Watermark,
    pub(super) skipped: BTreeSet<Index>,
    pub(super) has_unlogged_membership: bool,
    pub(super) keeps_voters: bool,
    /// The memberships that this start forces through a manual recovery.
    pub(super) forced: Vec<(Membership, ForcedBy)>,
    /// Whether the end of the log is corrupt and may have been acknowledged to other voters.
    has_lost_end: bool,
    /// Declared last, so that the temporary directories are removed before the lock is released.
    pub(super) lock: DirectoryLock,
}

/// The kind of manual recovery that has forced a membership.
#[derive(Clone, Copy)]
pub(in crate::node) enum ForcedBy {
    PeersFile,
    Takeover,
}

/// A database, and a log that continues from it.
pub(super) struct StoredState {
    pub(super) database: DatabasePlan,
    pub(super) log: Log,
    pub(super) repair: LogRepair,
    pub(super) content: LogContent,
}

impl StartPlan {
    /// Plans the start, and creates the directory if needed. A sole voter recovers lost data from
    /// `archives`.
    pub(in crate::node) fn new(
        settings: &Settings,
        archives: Option<&dyn ArchiveSource>,
    ) -> Result<Self, StartError> {
        let directory = &settings.directory;
        settings.id.as_ref().map_or(Ok(()), |id| check_length(id))?;
        let lock = DirectoryLock::take(directory).map_err(start_error)?;
        fs::watch_directory(directory);
        durable::sweep(directory).map_err(start_error)?;
        let reserve = open_reserve(settings)?;
        let log_dir = directory.join("raft");
        let has_log = Log::is_in(&log_dir).map_err(start_error)?;
        let identity = IdentityFile::open(directory, has_log).map_err(start_error)?;
        identity.as_ref().map_or(Ok(()), |identity| check_name(settings, &identity.id))?;
        // The log is created before the identity and the database, so if either exists without a
        // log, the log has been lost.
        if !has_log && identity.is_none() && !fs::is_present(&directory.join("db").join(mark::NAME))
        {
            Log::open(&log_dir, Options::default()).map_err(start_error)?;
        }
        let skipped = skipped::read(&log_dir).map_err(start_error)?;
        let watermark = StoredWatermark::read(&log_dir).map_err(start_error)?.watermark();
        let stored = StateChooser { settings, identity: identity.as_ref(), archives }.choose()?;
        let last = stored.content.memberships.last().map(|(_, membership)| membership);
        let identity = identity.map_or_else(|| new_identity(settings, last), Ok)?;
        let mut plan = Self {
            identity,
            stored,
            reserve,
            watermark,
            skipped,
            has_unlogged_membership: false,
            keeps_voters: false,
            forced: Vec::new(),
            has_lost_end: false,
            lock,
        };
        if let Some(forced) = plan.identity.forced().cloned() {
            plan.drop_superseded(&forced);
        }
        plan.has_lost_end = plan.stored.log.was_garbled()
            && opening::has_peers(settings, &plan.identity, plan.membership());
        plan.apply_peers_file(settings)?;
        plan.check_members()?;
        Ok(plan)
    }

    pub(in crate::node) fn membership(&self) -> Option<&Membership> {
        self.stored.content.memberships.last().map(|(_, membership)| membership)
    }

    /// Returns the applied state of the database.
    pub(in crate::node) fn applied_state(&self) -> &AppliedState {
        self.stored.database.applied_state()
    }

    /// The last entry of the log.
    pub(in crate::node) fn last(&self) -> EntryId {
        self.stored.content.last()
    }

    pub(in crate::node) fn log_summary(&self) -> LogSummary {
        let StoredState { log, content, .. } = &self.stored;
        let Watermark { changed, committed, .. } = self.watermark;
        let known = [changed, committed].into_iter().filter(|entry| scan::holds(log, *entry));
        let committed = known.fold(self.applied_state().applied, EntryId::max);
        LogSummary::new(content.history(self.applied_state()), committed.index)
    }

    /// The highest term that this node knows.
    pub(in crate::node) fn term(&self) -> Term {
        let forced = self.forced.iter().map(|(members, _)| members.since);
        forced.fold(self.stored.log.hard_state().term.max(self.last().term), Term::max)
    }

    /// Whether the node may have lost log entries or its vote. A forced membership clears this,
    /// because it begins a new term.
    pub(in crate::node) fn distrusts_log(&self) -> bool {
        let hard_state = self.stored.log.hard_state();
        (self.has_lost_end || hard_state.distrusts_log())
            && self.forced.iter().all(|(members, _)| members.since <= hard_state.term)
    }

    /// Adds a membership from a manual recovery to the plan.
    pub(in crate::node) fn force(&mut self, forced: Membership, forced_by: ForcedBy) {
        self.drop_superseded(&forced);
        self.forced.push((forced, forced_by));
    }

    /// Drops the memberships that predate a manual recovery.
    fn drop_superseded(&mut self, forced: &Membership) {
        let StoredState { log, content, .. } = &mut self.stored;
        // The first membership is listed at `start`, and the entry that created it is unknown.
        let start = content.start.index;
        let is_later =
            |index| index > start && log.term_at(index).is_some_and(|term| term >= forced.since);
        let is_old = |(index, members): &&(Index, Membership)| {
            members.since < forced.since && !is_later(*index)
        };
        self.keeps_voters = content.memberships.iter().rfind(is_old).is_some_and(|(_, before)| {
            before.configuration().voters() == forced.configuration().voters()
        });
        content
            .memberships
            .retain(|(index, members)| members.since >= forced.since || is_later(*index));
        for (_, members) in &mut content.memberships {
            members.since = members.since.max(forced.since);
        }
        self.has_unlogged_membership = content.memberships.is_empty();
        if content.memberships.first().is_none_or(|(index, _)| *index > start) {
            content.memberships.insert(0, (start, forced.clone()));
        }
    }

    /// Adds the manual recovery that `raft/peers.json` requests to the plan, if that file exists.
    /// Fails if the file is invalid, or if a peer reports that the cluster still has a leader.
    fn apply_peers_file(&mut self, settings: &Settings) -> Result<(), StartError> {
        let log_dir = settings.directory.join("raft");
        let refused = |error| StartError(peers_file::refusal(&error));
        let Some(text) = peers_file::read(&log_dir).map_err(refused)? else { return Ok(()) };
        let known = self.membership().cloned().unwrap_or_default();
        let own = settings.local_member(&self.identity);
        let term = self.term();
        let mut forced =
            peers_file::forced_membership(&text, &known, &own, term).map_err(refused)?;
        // If a crash interrupted this recovery, keep its term: all survivors must use the same one.
        if self.identity.forced() == Some(&known) && known.members == forced.members {
            forced = known;
        } else if let Some(reason) = peers_file::find_live_leader(&known, &forced, settings) {
            let text = format!("{reason}: remove the file, and start this node normally");
            return Err(StartError(peers_file::refusal(&text)));
        }
        self.force(forced, ForcedBy::PeersFile);
        Ok(())
    }

    /// Checks that a non-empty log has a membership, and that it is of the identity file's cluster.
    fn check_members(&mut self) -> Result<(), StartError> {
        let Some(membership) = self.membership() else {
            if self.last() == EntryId::default() {
                return Ok(());
            }
            let text = "the log has entries but names no members: files of the data directory are \
                        missing; restore a backup into a new one";
            return Err(StartError(text.to_owned()));
        };
        let own = membership.members.get(&self.identity.id);
        if own.is_some_and(|own| own.incarnation != self.identity.incarnation) {
            // Another data directory has taken over this id. This node no longer votes, which it
            // will learn from its peers.
            log::warn!("node {} has another data directory by now", self.identity.id);
        }
        if self.identity.cluster().is_none() {
            return Ok(());
        }
        // The identity already names a cluster, so `bind` only compares and writes nothing.
        let cluster = membership.cluster.clone();
        self.identity.bind(&cluster).map_err(start_error)
    }
}

/// Chooses whether the node resumes from its checkpoint or from the state in the WAL.
struct StateChooser<'a> {
    settings: &'a Settings,
    identity: Option<&'a IdentityFile>,
    archives: Option<&'a dyn ArchiveSource>,
}

impl StateChooser<'_> {
    fn choose(&self) -> Result<StoredState, StartError> {
        let directory = &self.settings.directory;
        let examined = recovery::examine(&directory.join("db"));
        let in_wal = match &examined {
            Ok(marked) => UnmarkedFrames::read(marked).map_err(start_error)?.verified,
            Err(_) => None,
        };
        let Some(in_wal) = in_wal else { return self.plan_from(examined) };
        if !in_wal.covers_damage
            && let Ok(stored) = self.plan_from(examined)
            && stored.can_replay_to(&in_wal, directory)
        {
            return Ok(stored);
        }
        let stored = self.plan_from(Ok(in_wal.into_marked(&directory.join("db"))))?;
        if let DatabasePlan::Keep(marked) = &stored.database {
            log::warn!(
                "the log, a body or a page is damaged, so the entries up to {} are taken from the \
                 WAL; check the hardware",
                marked.mark().applied_state.applied.index
            );
        }
        Ok(stored)
    }

    /// Plans a start from the database state `examined`, and checks that the log continues from it.
    fn plan_from(
        &self,
        examined: Result<Marked, RecoveryError>,
    ) -> Result<StoredState, StartError> {
        let Self { settings, identity, archives } = *self;
        let database = DatabasePlan::new(examined, settings, identity, archives)?;
        let state = database.applied_state();
        let (log, repair) =
            LogOpener { settings, identity, applied_state: state, archives }.open()?;
        if !state.begins_log && !scan::holds(&log, state.applied) {
            return Err(StartError(format!(
                "the database stands at entry {} of term {}, the log holds entries {} to {}: they \
                 do not belong together; {}",
                state.applied.index,
                state.applied.term,
                log.start().index + 1,
                log.last().index,
                recovery::remedy(&settings.directory.join("db"))
            )));
        }
        let mut content = scan::scan(&log, &settings.directory.join("bodies"), state.applied)?;
        let first = checkpoint_membership(state)?.map(|members| (content.start.index, members));
        content.memberships.splice(..0, first);
        Ok(StoredState { database, log, repair, content })
    }
}

impl StoredState {
    /// Whether the log has all entries up to `state`, and their detached bodies (payloads stored
    /// outside the log) are intact.
    fn can_replay_to(&self, state: &WalState, directory: &Path) -> bool {
        let end = state.applied_state().applied;
        let needed = self.database.applied_state().applied.index + 1..=end.index;
        let mut referenced = self.content.bodies.iter().filter(|(index, _)| needed.contains(index));
        scan::holds(&self.log, end)
            && Bodies::open(&directory.join("bodies")).is_ok_and(|bodies| {
                referenced.all(|(_, name)| bodies.is_whole(name).unwrap_or(false))
            })
    }
}

/// Opens the disk reserve, and releases it if the disk is too full for the writes at startup.
fn open_reserve(settings: &Settings) -> Result<Reserve, StartError> {
    let directory = &settings.directory;
    let mut reserve = Reserve::open(directory, settings.disk.reserve_bytes).map_err(start_error)?;
    if is_full(directory) && reserve.is_held() {
        log::warn!("the disk is full: the disk reserve is released so that the node can start");
        reserve.give_up().map_err(start_error)?;
    }
    Ok(reserve)
}

/// Reads the membership from the checkpoint record. It can serve as the membership at the log's
/// start, because applied entries are committed and no earlier membership can return.
fn checkpoint_membership(state: &AppliedState) -> Result<Option<Membership>, StartError> {
    let text = &state.membership;
    if text.is_empty() {
        return Ok(None);
    }
    let Some(membership) = Membership::decode(text.as_bytes()) else {
        let text = "the mark of the database names no members: it was written by another version";
        return Err(StartError(text.to_owned()));
    };
    Ok(Some(membership))
}

/// Creates the identity for a new directory, or for one from an older, single-node release.
fn new_identity(
    settings: &Settings,
    membership: Option<&Membership>,
) -> Result<IdentityFile, StartError> {
    let wanted =
        settings.id.as_ref().or(settings.cluster.new_id.as_ref()).unwrap_or(&settings.raft_address);
    let (id, incarnation) = match membership {
        None => {
            check_length(wanted)?;
            (wanted, None)
        }
        Some(membership) => match membership.members.values().next() {
            Some(only) if membership.members.len() == 1 && only.incarnation.is_empty() => {
                check_name(settings, &only.id)?;
                (&only.id, Some(String::new()))
            }
            Some(_) | None => {
                return Err(StartError(format!(
                    "the data directory has lost its file identity: bring it back, or, {}",
                    recovery::remedy(&settings.directory.join("db"))
                )));
            }
        },
    };
    IdentityFile::create(&settings.directory, id.clone(), incarnation).map_err(start_error)
}

/// Checks that the id and incarnation together fit the name length that peers accept.
fn check_length(id: &str) -> Result<(), StartError> {
    // The 1 is for the slash between the id and the incarnation.
    let bytes_max = NAME_BYTES_MAX - os::RANDOM_NAME_BYTES - 1;
    if id.len() <= bytes_max {
        return Ok(());
    }
    Err(StartError(format!(
        "the name of this node has {} bytes, and may have {bytes_max}: give it a shorter one by \
         -node-id",
        id.len()
    )))
}

/// Checks that the configured id matches the one stored in the directory.
fn check_name(settings: &Settings, id: &str) -> Result<(), StartError> {
    match &settings.id {
        Some(wanted) if wanted != id => Err(StartError(format!(
            "this data directory belongs to node {id}, not to {wanted}: start it with -node-id of \
             that name, or give {wanted} a directory of its own"
        ))),
        Some(_) | None => Ok(()),
    }
}
