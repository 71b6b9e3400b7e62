//! Opens the database and the log, and decides what becomes of a damaged one.
//!
//! With other voters, a node starts without a database that cannot be opened. It keeps its log and
//! its vote, and repairs itself as from any other damage. A sole voter builds the database of its
//! mark from an archive. A lost mark or identity is left to `refill`.
//!
//! | the log's damage may have cost | with other voters | without |
//! |---|---|---|
//! | only entries that the checkpoint covers | goes on | goes on |
//! | anything, after an orderly stop | goes on in doubt | goes on |
//! | a vote, or records behind the watermark | goes on in doubt | goes on |
//! | other entries after the checkpoint | goes on in doubt | takes them from an archive, or stops |
//!
//! A node in doubt fetches what it lacks before it votes as usual; see `raft::doubt`. A sole
//! voter never goes on with less than an archive is seen to have; see `archive_recovery`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::archive_recovery::{ArchiveRecovery, ArchiveSource, LogTail, RefillOutcome, SCRATCH};
use super::{DataDirectory, SCAN_BYTES, StartError, open_machine, start_error};
use crate::command::{Command, Pages, Work};
use crate::db::mark::{Mark, Standing};
use crate::db::partial::ASIDE;
use crate::db::state_machine::StateMachine;
use crate::db::{recovery, replace, stopped};
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::settings::{Capture, Settings};
use crate::os::fs;
use crate::raft::HardState;
use crate::storage::outbox::{Opening, Outbox};
use crate::storage::salvage::{self, DAMAGED, Salvage};
use crate::storage::watermark::Watermark;
use crate::storage::{Entry, Log, OpenError, Options, Recovered, durable};

pub(super) fn open_database(
    settings: &Settings,
    identity: Option<&IdentityFile>,
    archives: Option<&dyn ArchiveSource>,
) -> Result<StateMachine, StartError> {
    let opened = open_machine(settings);
    let cause = match &opened {
        Err(error) if error.is_damage() => error.cause(),
        Ok(machine) if machine.readers().is_unproven() => "the database is damaged".to_owned(),
        Ok(_) | Err(_) => return opened.map_err(start_error),
    };
    let directory = &settings.directory;
    let (folder, aside) = (directory.join("db"), directory.join(ASIDE));
    let (Some(own), Ok(Mark { standing, .. })) = (identity, Mark::read(&folder)) else {
        return opened.map_err(start_error);
    };
    let members = Membership::decode(standing.membership.as_bytes());
    let scratch = directory.join("raft").join(SCRATCH);
    let has_peers = has_peers(settings, own, members.as_ref());
    let built = match (archives, timeline(own, members.as_ref())) {
        (Some(archives), Some(history)) if !has_peers => {
            ArchiveRecovery { archives, history, directory, checkpoint: &standing }
                .database(&scratch)
        }
        _ => None,
    };
    let replace = || {
        // A member whose database opens is repaired while it runs.
        let has_source = built.is_some() || (has_peers && opened.is_err());
        if !has_source || !recovery::quarantine(&folder, &aside).map_err(start_error)? {
            return opened.map_err(start_error);
        }
        drop(opened);
        log::warn!(
            "{cause}: this node takes the database from the {}; its own files in {} may be \
             deleted once it is ready",
            if has_peers { "leader" } else { "archive" },
            aside.display()
        );
        let mut machine = open_machine(settings).map_err(start_error)?;
        if let Some(file) = built {
            // In another mode it would be copied, which needs room.
            replace::write_journal_bytes(&file, replace::WAL_BYTES).map_err(start_error)?;
            machine.install(&file, standing).map_err(start_error)?;
        }
        Ok(machine)
    };
    let machine = replace();
    durable::remove_folder(&scratch).map_err(start_error).and(machine)
}

/// The name under which the archives have this node's writes.
fn timeline<'a>(own: &'a IdentityFile, members: Option<&'a Membership>) -> Option<&'a str> {
    effective_members(own, members).map(Membership::timeline).or_else(|| own.cluster())
}

/// What a node knows when it opens its log.
pub(super) struct LogOpener<'a> {
    pub(super) settings: &'a Settings,
    pub(super) identity: Option<&'a IdentityFile>,
    /// The state of the database.
    pub(super) standing: &'a Standing,
    pub(super) watermark: Watermark,
    pub(super) archives: Option<&'a dyn ArchiveSource>,
}

impl LogOpener<'_> {
    pub(super) fn open(&self) -> Result<Log, StartError> {
        let (folder, standing) = (self.folder(), self.standing);
        salvage::finish(&folder).map_err(start_error)?;
        // A database from the leader need not fit the log.
        let checkpoint = (!standing.begins_log).then_some(standing.applied.index);
        let failure = match Log::open_after(&folder, checkpoint) {
            Ok(Some((log, recovered))) if log.start().index <= standing.applied.index => {
                return self.check_end(log, &recovered);
            }
            Ok(_) | Err(OpenError::Damaged { .. }) => None,
            Err(error @ OpenError::Io(_)) => Some(error),
            Err(error @ OpenError::Version { .. }) => return Err(start_error(error)),
        };
        match (Salvage::begin(&folder, standing.applied), failure) {
            (Ok(found), Some(error)) if !found.has_bad_blocks => {
                found.discard(&folder).map_err(start_error)?;
                Err(start_error(error))
            }
            (Ok(found), _) => self.rebuild(found),
            (Err(error), failure) => Err(start_error(failure.unwrap_or(error))),
        }
    }

    /// Compares a log that has opened with the archives, because its watermark may be behind.
    fn check_end(&self, mut log: Log, recovered: &Recovered) -> Result<Log, StartError> {
        if let Some(cut) = &recovered.cut {
            log::warn!(
                "{}: the data after byte {} was not written whole, as after a power cut, or is \
                 corrupt, and is dropped",
                cut.path.display(),
                cut.offset
            );
        }
        let (members, applied) =
            (self.members(recovered.memberships.last()), self.standing.applied);
        let fits = log.term_at(applied.index) == Some(applied.term);
        let is_whole = self.watermark.has_ended_at(log.last().index);
        if is_whole || self.has_peers(members.as_ref()) || !fits {
            return Ok(log);
        }
        let refill = self.refill(&mut log, members.as_ref(), LogTail::Intact)?;
        if let Some(last) = refill.lacking(&log) {
            // The next start must not go on only because the target is away by then.
            Watermark::record_loss(&self.folder(), last).map_err(start_error)?;
            let (folder, end) = (self.folder(), log.last().index);
            let loss = format!("the log in {} ends at entry {end}", folder.display());
            return Err(lost_writes_error(&loss, &self.settings.directory, &refill));
        }
        for why in refill.failures {
            log::warn!("the node starts without comparing its log with the archive: {why}");
        }
        Ok(log)
    }

    /// Replaces a damaged log with what was `found` of it, unless that would lose writes.
    fn rebuild(&self, mut found: Salvage) -> Result<Log, StartError> {
        let (folder, members) = (self.folder(), self.members(found.membership.as_ref()));
        let lost = found.loss.clone().or_else(|| found.garbled.clone());
        let location = lost.clone().or_else(|| found.damage.clone());
        let location = location.as_deref().unwrap_or("a header in the log has a flipped bit");
        let mut what = "no entry after the checkpoint is lost";
        found.log.set_hard_state(&found.hard_state);
        if self.has_peers(members.as_ref()) {
            if lost.is_some() {
                what = "what is lost comes from the other nodes";
            }
            if lost.is_some() || !found.is_vote_known {
                found.log.set_hard_state(&HardState::in_doubt(found.hard_state.term));
            }
        } else {
            let is_whole = self.has_stopped_at_checkpoint(&found);
            let end =
                if found.loss.is_some() && !is_whole { LogTail::Damaged } else { LogTail::Intact };
            let refill = self.refill(&mut found.log, members.as_ref(), end)?;
            let is_made_up = refill.ahead.is_some()
                && found.known_end.is_some_and(|end| found.log.last().index >= end);
            if (end == LogTail::Damaged && !is_made_up) || refill.lacking(&found.log).is_some() {
                found.discard(&folder).map_err(start_error)?;
                return Err(lost_writes_error(location, &self.settings.directory, &refill));
            }
            if refill.ahead.is_some() {
                what = "what is known to be lost has come from the archive";
            } else if lost.is_some() && !is_whole {
                what = "the last write is dropped, as after a power cut";
            }
        }
        log::warn!(
            "{location}: {what}; the log is written anew, and the old files in {} may be deleted",
            folder.join(DAMAGED).display()
        );
        let hard_state = found.log.hard_state().clone();
        found.replace(&folder, &hard_state).map_err(start_error)?;
        Ok(Log::open(&folder, Options::default()).map_err(start_error)?.0)
    }

    /// Whether the log had nothing beyond the database. What is left of it must agree, because an
    /// older release may have run since that stop.
    fn has_stopped_at_checkpoint(&self, found: &Salvage) -> bool {
        let applied = self.standing.applied;
        stopped::is_at(&self.settings.directory.join("db"), applied)
            && found.hard_state.term <= applied.term
            && found.known_end.is_none_or(|end| end <= applied.index)
    }

    fn refill(
        &self,
        log: &mut Log,
        members: Option<&Membership>,
        end: LogTail,
    ) -> Result<RefillOutcome, StartError> {
        let history = self.identity.and_then(|own| timeline(own, members));
        let Some((archives, history)) = self.archives.zip(history) else {
            return Ok(RefillOutcome::default());
        };
        // A write that does not fit takes all buffered records with it.
        log.sync().map_err(start_error)?;
        let (directory, checkpoint) = (&self.settings.directory, self.standing);
        ArchiveRecovery { archives, history, directory, checkpoint }
            .refill(log, end)
            .map_err(start_error)
    }

    /// The members of the log's last such entry, or those of the database if they are later.
    fn members(&self, logged: Option<&Entry>) -> Option<Membership> {
        let logged = logged.filter(|entry| entry.id.index > self.standing.applied.index);
        logged
            .and_then(|entry| Membership::decode(&entry.body))
            .or_else(|| Membership::decode(self.standing.membership.as_bytes()))
    }

    fn has_peers(&self, members: Option<&Membership>) -> bool {
        self.identity.is_some_and(|own| has_peers(self.settings, own, members))
    }

    fn folder(&self) -> PathBuf {
        self.settings.directory.join("raft")
    }
}

/// The `members`, unless later ones were set by hand.
fn effective_members<'a>(
    own: &'a IdentityFile,
    members: Option<&'a Membership>,
) -> Option<&'a Membership> {
    own.forced().filter(|forced| members.is_none_or(|it| it.since < forced.since)).or(members)
}

/// Whether another voter can have what this node has lost. `members` are the last that it knows.
pub(super) fn has_peers(
    settings: &Settings,
    own: &IdentityFile,
    members: Option<&Membership>,
) -> bool {
    let Some(members) = effective_members(own, members) else {
        let is_other = |address: &String| *address != settings.raft_address;
        return own.cluster().is_some() && settings.cluster.join.iter().any(is_other);
    };
    own.cluster() == Some(&members.cluster)
        && members.configuration().voters().iter().any(|id| *id != own.node_id())
}

fn lost_writes_error(loss: &str, directory: &Path, refill: &RefillOutcome) -> StartError {
    let directory = directory.display();
    let (state, export) = match &refill.ahead {
        Some(timeline) => (
            format!("The archive has more than this node, up to entry {}", timeline.last().index),
            timeline.restore_command("rescued.db"),
        ),
        None => (
            "This node knows no other that has them".to_owned(),
            format!("quorlited rescue {directory} rescued.db"),
        ),
    };
    let failures: Vec<String> = refill.failures.iter().map(ToString::to_string).collect();
    let retry = if failures.is_empty() {
        String::new()
    } else {
        format!(
            " The node cannot take them from the archive: {}. If you can mend that, do so and start \
             the node again.",
            failures.join("; ")
        )
    };
    StartError(format!(
        "{loss}. Acknowledged writes may be lost. {state}.{retry} To keep all that is left, run \
         `{export}`, then `quorlited forget {directory}`, start the node, and run `quorlite restore \
         rescued.db`. A backup or a read replica may hold later writes. If the node was in a \
         cluster, run only `forget`, and start it with -join"
    ))
}

impl DataDirectory {
    /// Turns on change data capture.
    pub(in crate::node) fn capture(
        &mut self,
        settings: &Settings,
        capture: &Capture,
    ) -> Result<(), StartError> {
        let folder = settings.outbox_folder();
        let opening = Opening {
            applied: self.machine.applied().index,
            last: self.log.last().index,
            had_events: fs::is_present(&folder) || self.has_applied_events()?,
            bytes_max: capture.wanted.bytes_max,
            free_bytes_min: settings.outbox_free_bytes_min(),
        };
        self.outbox = Some(Arc::new(Outbox::open(&folder, opening).map_err(start_error)?));
        self.announces_loads = capture.announces_loads;
        self.machine.capture(capture.wanted.clone());
        Ok(())
    }

    /// Whether a leader captured changes before this node did.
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
