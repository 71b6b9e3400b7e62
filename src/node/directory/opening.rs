//! Opens the database and the log, and decides what becomes of a damaged one.
//!
//! With other voters, a node starts without a database that cannot be opened. It keeps its log and
//! its vote, and repairs itself as from any other damage.
//!
//! | the log's damage may have cost | with other voters | without |
//! |---|---|---|
//! | only entries that the checkpoint covers | goes on | goes on |
//! | a vote, or the last batch | goes on in doubt | goes on |
//! | other entries after the checkpoint | goes on in doubt | stops, and changes nothing |
//!
//! A node in doubt fetches what it lacks before it votes as usual; see `raft::doubt`.

use std::path::Path;
use std::sync::Arc;

use super::{Directory, SCAN_BYTES, StartError, open_machine, sentence};
use crate::command::{Command, Pages, Work};
use crate::db::mark::{Mark, Standing};
use crate::db::recovery;
use crate::db::state_machine::StateMachine;
use crate::node::cluster::identity::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::settings::{Capture, Settings};
use crate::raft::HardState;
use crate::storage::outbox::{Opening, Outbox};
use crate::storage::salvage::{self, DAMAGED, Salvage};
use crate::storage::{Entry, Log, OpenError, Options, Recovered};

/// The folder in the data directory for a database that could not be opened.
const ASIDE: &str = "damaged-database";

pub(super) fn open_database(
    settings: &Settings,
    identity: Option<&IdentityFile>,
) -> Result<StateMachine, StartError> {
    let damage = match open_machine(settings) {
        Err(error) if error.is_damage() => error,
        opened => return opened.map_err(sentence),
    };
    let (folder, aside) = (settings.directory.join("db"), settings.directory.join(ASIDE));
    let mark = Mark::read(&folder).ok();
    let members = mark.and_then(|mark| Membership::decode(mark.standing.membership.as_bytes()));
    let has_peers = identity.is_some_and(|own| has_peers(settings, own, members.as_ref()));
    if !has_peers || !recovery::give_up(&folder, &aside).map_err(sentence)? {
        return Err(sentence(damage));
    }
    log::warn!(
        "{}: this node takes the database from the leader; its own files in {} may be deleted once \
         it is ready",
        damage.cause(),
        aside.display()
    );
    open_machine(settings).map_err(sentence)
}

/// Opens the log of a node that has run before. Its database is at `standing`.
pub(super) fn open_log(
    settings: &Settings,
    identity: Option<&IdentityFile>,
    standing: &Standing,
) -> Result<(Log, Recovered), StartError> {
    let folder = settings.directory.join("raft");
    salvage::finish(&folder).map_err(sentence)?;
    // A database from the leader need not fit the log.
    let checkpoint = Some(standing.applied.index).filter(|_| !standing.begins_log);
    let failure = match Log::open_after(&folder, checkpoint) {
        Ok(Some(opened)) => return Ok(opened),
        Ok(None) | Err(OpenError::Damaged { .. }) => None,
        Err(error @ OpenError::Io(_)) => Some(error),
        Err(error @ OpenError::Version { .. }) => return Err(sentence(error)),
    };
    let found = Salvage::beside(&folder, standing.applied);
    let found = match (found, failure) {
        (Ok(found), Some(error)) if !found.has_bad_blocks => {
            found.discard(&folder).map_err(sentence)?;
            return Err(sentence(error));
        }
        (found, failure) => found.map_err(|error| sentence(failure.unwrap_or(error)))?,
    };
    let logged = found.membership.as_ref().filter(|entry| entry.id.index > standing.applied.index);
    let members = logged
        .and_then(|entry| Membership::decode(&entry.body))
        .or_else(|| Membership::decode(standing.membership.as_bytes()));
    let has_peers = identity.is_some_and(|own| has_peers(settings, own, members.as_ref()));
    if let Some(loss) = found.loss.clone().filter(|_| !has_peers) {
        found.discard(&folder).map_err(sentence)?;
        return Err(way_out(&loss, &settings.directory));
    }
    let lost = found.loss.as_ref().or(found.garbled.as_ref());
    let what = match (lost, has_peers) {
        (None, _) => "no entry after the checkpoint is lost",
        (Some(_), true) => "what is lost comes from the other nodes",
        (Some(_), false) => "the last write is dropped, as after a power cut",
    };
    log::warn!(
        "{}: {what}; the log is written anew, and the old files in {} may be deleted",
        lost.or(found.damage.as_ref()).map_or("a header in the log has a flipped bit", |it| it),
        folder.join(DAMAGED).display()
    );
    let hard_state = match has_peers && (lost.is_some() || !found.is_vote_known) {
        true => HardState::in_doubt(found.hard_state.term),
        false => found.hard_state.clone(),
    };
    found.replace(&folder, &hard_state).map_err(sentence)?;
    Log::open(&folder, Options::default()).map_err(sentence)
}

/// Whether another voter can have what this node has lost. `members` are the last that it knows.
pub(super) fn has_peers(
    settings: &Settings,
    own: &IdentityFile,
    members: Option<&Membership>,
) -> bool {
    let forced = own.forced().filter(|forced| members.is_none_or(|it| it.since < forced.since));
    let Some(members) = forced.or(members) else {
        let is_other = |address: &String| *address != settings.raft_address;
        return own.cluster().is_some() && settings.cluster.join.iter().any(is_other);
    };
    own.cluster() == Some(&members.cluster)
        && members.configuration().voters().iter().any(|id| *id != own.node_id())
}

fn way_out(loss: &str, directory: &Path) -> StartError {
    let directory = directory.display();
    StartError(format!(
        "{loss}. Acknowledged writes may be lost, and this node knows no other that has them. To \
         keep all that is left, run `quorlited rescue {directory} rescued.db`, then `quorlited \
         forget {directory}`, start the node, and run `quorlite restore rescued.db`. A backup or \
         an archive may hold later writes. If the node was in a cluster, run only `forget`, and \
         start it with -join"
    ))
}

impl Directory {
    /// Turns on change data capture.
    pub(in crate::node) fn capture(
        &mut self,
        settings: &Settings,
        capture: &Capture,
    ) -> Result<(), StartError> {
        let folder = settings.directory.join("cdc");
        let opening = Opening {
            applied: self.machine.applied().index,
            last: self.log.last().index,
            had_events: folder.exists() || self.has_applied_events()?,
            bytes_max: capture.wanted.bytes_max,
            // Writes stop at the limit itself, and resume only well above it.
            free_bytes_min: settings.disk.free_bytes_min.saturating_mul(2),
        };
        self.outbox = Some(Arc::new(Outbox::open(&folder, opening).map_err(sentence)?));
        self.announces_loads = capture.announces_loads;
        self.machine.capture(capture.wanted.clone());
        Ok(())
    }

    /// Whether a leader captured changes before this node did.
    fn has_applied_events(&self) -> Result<bool, StartError> {
        let (mut next, applied) = (self.log.start().index + 1, self.machine.applied().index);
        while next <= applied {
            let entries = self.log.reader().entries(next, SCAN_BYTES).map_err(sentence)?;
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
