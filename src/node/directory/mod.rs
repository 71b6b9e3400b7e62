//! Opens and validates a data directory. Starts no threads.
//!
//! The order is lock, identity, database, log, so each part is checked against the earlier ones.
//! Unexpected content fails the start with an error. Nothing is guessed or repaired silently.

pub(super) mod archive_recovery;
pub(super) mod forget;
mod opening;
mod scan;
pub(super) mod skipped;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use self::archive_recovery::ArchiveSource;
use self::scan::scan_and_compact;
use super::bodies::BodyRefs;
use super::cluster::identity_file::IdentityFile;
use super::cluster::membership::{Member, Membership};
use super::cluster::peers_file;
use super::identity::files::SUPERSEDED;
use super::settings::{BoxSettings, Settings};
use crate::db::state_machine::{self, OpenError, StateMachine};
use crate::db::{mark, past};
use crate::os;
use crate::os::fs;
use crate::raft::{Configuration, EntryId, EntryKind, HardState, Index, Term};
use crate::stats::{self, Stat};
use crate::storage::lock::DirectoryLock;
use crate::storage::outbox::Outbox;
use crate::storage::reserve::Reserve;
use crate::storage::watermark::StoredWatermark;
use crate::storage::{Entry, Log, Options, durable};
use crate::transport::NAME_BYTES_MAX;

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

/// An opened data directory.
pub(super) struct DataDirectory {
    /// Held until the node has stopped.
    pub(super) lock: DirectoryLock,
    pub(super) reserve: Reserve,
    pub(super) identity: IdentityFile,
    pub(super) log: Log,
    pub(super) machine: StateMachine,
    /// The last change that was applied before this start, as far as the log still has it.
    pub(super) changed: EntryId,
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) announces_loads: bool,
    pub(super) box_settings: BoxSettings,
    /// Entries that the operator has listed to be skipped.
    pub(super) skipped: BTreeSet<Index>,
    pub(super) body_refs: Arc<BodyRefs>,
    /// The term of each entry in the log.
    pub(super) terms: Vec<Term>,
    /// Detached bodies that log entries refer to.
    pub(super) named_bodies: Vec<(Index, String)>,
    /// The last stamp in the log, or 0. After a step back of the clock it is not the highest.
    pub(super) clock: i64,
    /// The membership at the log's start, then each one in the log, except those superseded by a
    /// manual recovery. Empty in a new directory.
    pub(super) memberships: Vec<(Index, Membership)>,
    /// The membership was forced by `peers.json` and is not in the log yet.
    pub(super) owes_members: bool,
    /// The forced membership has the same voters as the one before it.
    pub(super) keeps_voters: bool,
}

impl DataDirectory {
    /// Opens the directory, creating it if needed.
    pub(super) fn open(settings: &Settings) -> Result<Self, StartError> {
        Self::open_with(settings, None)
    }

    /// Like [`Self::open`]. A sole voter takes from `archives` what its log has lost.
    pub(super) fn open_with(
        settings: &Settings,
        archives: Option<&dyn ArchiveSource>,
    ) -> Result<Self, StartError> {
        let directory = &settings.directory;
        settings.id.as_ref().map_or(Ok(()), |id| check_length(id))?;
        let lock = DirectoryLock::take(directory).map_err(start_error)?;
        fs::watch_directory(directory);
        durable::sweep(directory).map_err(start_error)?;
        let reserve = open_reserve(settings)?;
        let folder = directory.join("raft");
        let has_log = Log::is_in(&folder).map_err(start_error)?;
        let identity = IdentityFile::open(directory, has_log).map_err(start_error)?;
        // The log is created before the identity and the database, so they show if it is lost.
        if !has_log && identity.is_none() && !fs::is_present(&directory.join("db").join(mark::NAME))
        {
            Log::open(&folder, Options::default()).map_err(start_error)?;
        }
        let mut machine = opening::open_database(settings, identity.as_ref(), archives)?;
        let watermark = StoredWatermark::read(&folder).map_err(start_error)?.watermark();
        let standing = machine.standing();
        let start = opening::LogOpener {
            settings,
            identity: identity.as_ref(),
            standing,
            watermark,
            archives,
        };
        let mut log = start.open()?;
        let skipped = skipped::read(&folder).map_err(start_error)?;
        if machine.applied() != EntryId::default() {
            stats::add(Stat::NumRestoresStartSkipped, 1);
        }
        join_log_and_database(&mut log, &mut machine)?;
        let folder = directory.join("bodies");
        let mut content = scan_and_compact(&mut log, &folder, machine.applied().index)?;
        content.memberships.splice(..0, membership_of_mark(&log, &machine)?);
        let last = content.memberships.last().map(|(_, membership)| membership);
        let identity = identity.map_or_else(|| new_identity(settings, last), Ok)?;
        check_name(settings, &identity.id)?;
        let named = content.bodies.iter().map(|(_, sha256)| sha256.clone());
        let body_refs = BodyRefs::open(&folder, named).map_err(start_error)?;
        let is_held = log.term_at(watermark.changed.index) == Some(watermark.changed.term);
        let changed = if is_held { watermark.changed } else { EntryId::default() };
        let mut opened = Self {
            lock,
            reserve,
            identity,
            log,
            machine,
            changed,
            outbox: None,
            box_settings: BoxSettings::default(),
            announces_loads: false,
            skipped,
            body_refs: Arc::new(body_refs),
            terms: content.terms,
            named_bodies: content.bodies,
            clock: content.clock,
            memberships: content.memberships,
            owes_members: false,
            keeps_voters: false,
        };
        opened.drop_superseded();
        opened.doubt_if_garbled(settings)?;
        opened.apply_peers_file(settings)?;
        opened.check_members()?;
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
        let membership = Membership::alone(cluster.clone(), member);
        let first = EntryId { term: 1, index: 1 };
        self.log.set_hard_state(&HardState { term: first.term, vote: None });
        let body = membership.encode().into_bytes().into();
        self.log.append(&Entry { id: first, kind: EntryKind::Membership, body });
        self.log.sync().map_err(start_error)?;
        self.terms.push(first.term);
        self.memberships.push((first.index, membership));
        self.identity.bind(&cluster).map_err(start_error)
    }

    /// Puts the node in doubt if the end of its log may have been acknowledged before it was cut
    /// off.
    fn doubt_if_garbled(&mut self, settings: &Settings) -> Result<(), StartError> {
        let members = self.membership().map(|(_, members)| members);
        if self.log.was_garbled() && opening::has_peers(settings, &self.identity, members) {
            self.log.set_hard_state(&HardState::in_doubt(self.log.hard_state().term));
            self.log.sync().map_err(start_error)?;
        }
        Ok(())
    }

    /// Drops the memberships that predate a manual recovery.
    fn drop_superseded(&mut self) {
        let Some(forced) = self.identity.forced() else { return };
        // The entry that created the first membership is unknown.
        let start = self.log.start().index;
        let is_later = |index| {
            index > start && self.log.term_at(index).is_some_and(|term| term >= forced.since)
        };
        let is_old = |(index, members): &&(Index, Membership)| {
            members.since < forced.since && !is_later(*index)
        };
        self.keeps_voters = self.memberships.iter().rfind(is_old).is_some_and(|(_, before)| {
            before.configuration().voters() == forced.configuration().voters()
        });
        self.memberships
            .retain(|(index, members)| members.since >= forced.since || is_later(*index));
        for (_, members) in &mut self.memberships {
            members.since = members.since.max(forced.since);
        }
        self.owes_members = self.memberships.is_empty();
        if self.memberships.first().is_none_or(|(index, _)| *index > start) {
            self.memberships.insert(0, (start, forced.clone()));
        }
    }

    fn apply_peers_file(&mut self, settings: &Settings) -> Result<(), StartError> {
        let folder = settings.directory.join("raft");
        let refused = |why| StartError(peers_file::refusal(&why));
        let Some(text) = peers_file::read(&folder).map_err(refused)? else { return Ok(()) };
        let known = self.membership().map(|(_, known)| known.clone()).unwrap_or_default();
        let own = settings.own_member(&self.identity);
        let term = self.log.hard_state().term.max(self.log.last().term);
        let mut forced = peers_file::membership(&text, &known, &own, term).map_err(refused)?;
        // If a crash interrupted this recovery, keep its term: all survivors must use the same one.
        if self.identity.forced() == Some(&known) && known.members == forced.members {
            forced = known;
        } else if let Some(why) = peers_file::find_live_leader(&known, &forced, settings) {
            let text = format!("{why}: remove the file, and start this node normally");
            return Err(StartError(peers_file::refusal(&text)));
        }
        self.force(&forced, &settings.directory, "peers.json")?;
        peers_file::set_aside(&folder).map_err(start_error)
    }

    /// Durably sets the members by hand. The caller repeats this after a crash.
    pub(super) fn force(
        &mut self,
        forced: &Membership,
        directory: &Path,
        means: &str,
    ) -> Result<(), StartError> {
        self.identity.force(forced.clone()).map_err(start_error)?;
        if self.log.hard_state().term < forced.since {
            self.log.set_hard_state(&HardState { term: forced.since, vote: None });
            self.log.sync().map_err(start_error)?;
        }
        if durable::unlink(&directory.join(SUPERSEDED)).map_err(start_error)? {
            durable::sync_folder(directory).map_err(start_error)?;
        }
        stats::add(Stat::Recoveries, 1);
        let ids: Vec<&str> = forced.members.keys().map(String::as_str).collect();
        log::warn!("the members were set by hand, by {means}: {}", ids.join(", "));
        self.drop_superseded();
        Ok(())
    }

    fn check_members(&mut self) -> Result<(), StartError> {
        let Some((_, membership)) = self.memberships.last() else {
            if self.log.last() == EntryId::default() {
                return Ok(());
            }
            let text = "the log has entries but names no members: files of the data directory are \
                        missing; restore a backup into a new one";
            return Err(StartError(text.to_owned()));
        };
        let own = membership.members.get(&self.identity.id);
        if own.is_some_and(|own| own.incarnation != self.identity.incarnation) {
            // Another directory took over this id. This node no longer votes; its peers will tell
            // it.
            log::warn!("node {} has another data directory by now", self.identity.id);
        }
        let cluster = membership.cluster.clone();
        self.identity.bind(&cluster).map_err(start_error)
    }
}

/// Opens the disk reserve, and releases it if the disk is too full for the writes at startup.
fn open_reserve(settings: &Settings) -> Result<Reserve, StartError> {
    let directory = &settings.directory;
    let mut reserve = Reserve::open(directory, settings.disk.reserve_bytes).map_err(start_error)?;
    let is_full = || os::free_bytes(directory).is_ok_and(|free| free < START_BYTES);
    if is_full()
        && let Err(error) = durable::remove_folder(&directory.join(past::FOLDER))
    {
        log::warn!("the disk is full, and the local past cannot be removed: {error}");
    }
    if is_full() && reserve.is_held() {
        log::warn!("the disk is full: the reserve is given up so that the node can start");
        reserve.give_up().map_err(start_error)?;
    }
    Ok(reserve)
}

fn open_machine(settings: &Settings) -> Result<StateMachine, OpenError> {
    let options = state_machine::Options {
        directory: settings.directory.join("db"),
        readers_max: settings.readers_max,
        backup_limits: settings.backup_limits,
    };
    let began = os::now();
    let peers = |standing: &mark::Standing| {
        let members = Membership::decode(standing.membership.as_bytes());
        Some(super::page_source::peers(&settings.cluster, &settings.raft_address, move || {
            members.clone()
        }))
    };
    let machine = StateMachine::open_healing(&options, peers)?;
    machine.readers().healer().set_source(None);
    stats::set_duration(Stat::DbOpenDuration, os::since(began));
    Ok(machine)
}

/// Checks that the log holds the database's last applied entry. If the database was just installed
/// from a leader, resets the log to that entry instead.
fn join_log_and_database(log: &mut Log, machine: &mut StateMachine) -> Result<(), StartError> {
    let applied = machine.applied();
    let is_held = log.term_at(applied.index) == Some(applied.term);
    if !is_held {
        if !machine.standing().begins_log {
            return Err(StartError(format!(
                "the database stands at entry {} of term {}, the log holds entries {} to {}: they \
                 do not belong together; restore a backup into a new data directory",
                applied.index,
                applied.term,
                log.start().index + 1,
                log.last().index
            )));
        }
        log::info!("the log restarts after entry {} to match the database", applied.index);
        // A database that came before the start may be of a term that this node has never seen.
        if log.hard_state().term < applied.term {
            let vote = log.hard_state().vote.clone();
            log.set_hard_state(&HardState { term: applied.term, vote });
        }
        log.reset(applied).map_err(start_error)?;
    }
    machine.note_log_begun();
    Ok(())
}

/// Reads the membership from the database's mark. It can serve as the membership at the log's
/// start, because applied entries are committed and no earlier membership can return.
fn membership_of_mark(
    log: &Log,
    machine: &StateMachine,
) -> Result<Option<(Index, Membership)>, StartError> {
    let text = &machine.standing().membership;
    if text.is_empty() {
        return Ok(None);
    }
    let Some(membership) = Membership::decode(text.as_bytes()) else {
        let text = "the mark of the database names no members: it was written by another version";
        return Err(StartError(text.to_owned()));
    };
    Ok(Some((log.start().index, membership)))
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
                let text = "the data directory has lost its file identity: bring it back, or \
                            run `quorlited forget DIR` and let the node join again";
                return Err(StartError(text.to_owned()));
            }
        },
    };
    IdentityFile::create(&settings.directory, id.clone(), incarnation).map_err(start_error)
}

/// Checks that the id and incarnation together fit the name length that peers accept.
fn check_length(id: &str) -> Result<(), StartError> {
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
