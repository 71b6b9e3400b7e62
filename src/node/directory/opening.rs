//! Opens the Raft log at startup, and plans the repair of a damaged log.
//!
//! The outcome depends on what the damage may have destroyed, and on whether other voters can
//! supply it. The *watermark* is a separate file that records how far the log has been synced, and
//! an *archive* is a copy of the committed log at a backup target.
//!
//! | possibly lost | with other voters | as the sole voter |
//! |---|---|---|
//! | only entries that the checkpoint covers | continues | continues |
//! | anything, after a clean shutdown | distrusts its log | continues |
//! | a vote, or records after the watermark | distrusts its log | continues |
//! | other entries after the checkpoint | distrusts its log | reads an archive, or stops |
//!
//! A node that distrusts its log starts, but fetches the missing entries before it votes normally;
//! see `raft::log_loss`. A sole voter never continues with fewer entries than it has seen in an
//! archive; see `archive_recovery`.

use std::path::{Path, PathBuf};

use super::archive_recovery::{ArchiveComparison, ArchiveRecovery, ArchiveSource, LogTail};
use super::{StartError, TempDirGuard, start_error};
use crate::common::util::advice::advice;
use crate::engine::files::mark::AppliedState;
use crate::engine::files::stopped;
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::identity::files::pending_rejoin_address;
use crate::node::settings::Settings;
use crate::replication::raft::HardState;
use crate::replication::storage::salvage::{self, DAMAGED, REBUILDING, Salvage};
use crate::replication::storage::watermark::Watermark;
use crate::replication::storage::{Entry, Log, OpenError, Options, Recovered};

/// The pending changes to the files of a log that has been read.
pub(super) struct LogRepair {
    /// The temporary directory that holds the rebuilt log, if the old log is damaged.
    rebuilt: Option<TempDirGuard>,
    warning: Option<String>,
}

impl LogRepair {
    /// Installs `log` in `log_dir`, which drops a torn tail or the damaged segments.
    pub(super) fn carry_out(self, mut log: Log, log_dir: &Path) -> Result<Log, StartError> {
        if let Some(warning) = &self.warning {
            log::warn!("{warning}");
        }
        if self.rebuilt.is_none() {
            return log.sync().map(|()| log).map_err(start_error);
        }
        salvage::replace(log_dir, log).map_err(start_error)?;
        Ok(Log::open(log_dir, Options::default()).map_err(start_error)?.0)
    }
}

/// Returns the name under which the archives store this node's writes.
pub(super) fn timeline_name<'a>(
    identity: &'a IdentityFile,
    members: Option<&'a Membership>,
) -> Option<&'a str> {
    effective_members(identity, members).map(Membership::timeline).or_else(|| identity.cluster())
}

/// The inputs for opening the log.
pub(super) struct LogOpener<'a> {
    pub(super) settings: &'a Settings,
    pub(super) identity: Option<&'a IdentityFile>,
    /// The applied state of the database.
    pub(super) applied_state: &'a AppliedState,
    pub(super) archives: Option<&'a dyn ArchiveSource>,
}

impl LogOpener<'_> {
    pub(super) fn open(&self) -> Result<(Log, LogRepair), StartError> {
        let (log_dir, state) = (self.log_dir(), self.applied_state);
        salvage::finish(&log_dir).map_err(start_error)?;
        // A database that came from the leader need not match the log.
        let checkpoint = (!state.begins_log).then_some(state.applied.index);
        let failure = match Log::open_after(&log_dir, checkpoint) {
            Ok(Some((log, recovered))) if log.start().index <= state.applied.index => {
                return self.check_end(log, &recovered);
            }
            Ok(_) | Err(OpenError::Damaged { .. }) => None,
            Err(error @ OpenError::Io(_)) => Some(error),
            Err(error @ OpenError::Version { .. }) => return Err(start_error(error)),
        };
        let temp_dir = TempDirGuard(log_dir.join(REBUILDING));
        match (Salvage::begin(&log_dir, state.applied), failure) {
            (Ok(salvage), Some(error)) if !salvage.has_bad_blocks => Err(start_error(error)),
            (Ok(salvage), _) => self.rebuild(salvage, temp_dir),
            (Err(error), failure) => Err(start_error(failure.unwrap_or(error))),
        }
    }

    /// Checks an intact log against the archives. No local file can show that the end of the log is
    /// complete, because an image of the disk rolls all of them back.
    fn check_end(
        &self,
        mut log: Log,
        recovered: &Recovered,
    ) -> Result<(Log, LogRepair), StartError> {
        let warning = recovered.cut.as_ref().map(|cut| {
            format!(
                "{}: the data after byte {} was not written whole, as after a power cut, or is \
                 corrupt, and is dropped",
                cut.path.display(),
                cut.offset
            )
        });
        let repair = LogRepair { rebuilt: None, warning };
        let (members, applied) =
            (self.members(recovered.memberships.last()), self.applied_state.applied);
        let matches_database = log.term_at(applied.index) == Some(applied.term);
        // A new member has an empty log, and may know its cluster without -join.
        let order = pending_rejoin_address(&self.settings.directory).map_err(start_error)?;
        let is_joining =
            members.is_none() && (order.is_some() || self.settings.cluster.discovery.is_some());
        if is_joining || self.has_peers(members.as_ref()) || !matches_database {
            return Ok((log, repair));
        }
        let is_final = log.last() == applied
            && log.hard_state().term <= applied.term
            && stopped::is_at(&self.settings.directory.join("db"), applied);
        let tail = if is_final { LogTail::Final } else { LogTail::Intact };
        let comparison = self.recover_from_archives(&mut log, members.as_ref(), tail)?;
        if let Some(last) = comparison.missing_from(&log) {
            // Record the loss, so that the next start also fails even if the target is unreachable
            // then.
            Watermark::record_loss(&self.log_dir(), last).map_err(start_error)?;
            let (log_dir, end) = (self.log_dir(), log.last().index);
            let loss = format!("the log in {} ends at entry {end}", log_dir.display());
            return Err(lost_writes_error(&loss, &self.settings.directory, &comparison));
        }
        for error in comparison.failures {
            log::warn!("the node starts without comparing its log with the archive: {error}");
        }
        Ok((log, repair))
    }

    /// Plans to replace a damaged log with what was salvaged from it. Fails if that would lose
    /// acknowledged writes.
    fn rebuild(
        &self,
        mut salvage: Salvage,
        temp_dir: TempDirGuard,
    ) -> Result<(Log, LogRepair), StartError> {
        let (log_dir, members) = (self.log_dir(), self.members(salvage.membership.as_ref()));
        let lost = salvage.loss.clone().or_else(|| salvage.garbled.clone());
        let location = lost.clone().or_else(|| salvage.damage.clone());
        let location = location.as_deref().unwrap_or("a header in the log has a flipped bit");
        let mut outcome = "no entry after the checkpoint is lost";
        salvage.log.set_hard_state(&salvage.hard_state);
        if self.has_peers(members.as_ref()) {
            if lost.is_some() {
                outcome = "what is lost comes from the other nodes";
            }
            if lost.is_some() || !salvage.is_vote_known {
                salvage.log.set_hard_state(&HardState::after_loss(salvage.hard_state.term));
            }
        } else {
            let is_complete = self.has_stopped_at_checkpoint(&salvage);
            let tail = if salvage.loss.is_some() && !is_complete {
                LogTail::Damaged
            } else {
                LogTail::Intact
            };
            let comparison =
                self.recover_from_archives(&mut salvage.log, members.as_ref(), tail)?;
            let is_recovered = comparison.ahead.is_some()
                && salvage.known_end.is_some_and(|end| salvage.log.last().index >= end);
            if (tail == LogTail::Damaged && !is_recovered)
                || comparison.missing_from(&salvage.log).is_some()
            {
                return Err(lost_writes_error(location, &self.settings.directory, &comparison));
            }
            if comparison.ahead.is_some() {
                outcome = "what is known to be lost has come from the archive";
            } else if lost.is_some() && !is_complete {
                outcome = "the last write is dropped, as after a power cut";
            }
        }
        let warning = format!(
            "{location}: {outcome}; the log is rewritten, and the old files in {} may be deleted",
            log_dir.join(DAMAGED).display()
        );
        Ok((salvage.log, LogRepair { rebuilt: Some(temp_dir), warning: Some(warning) }))
    }

    /// Whether the node shut down cleanly with no log entries beyond the database. The salvaged log
    /// must confirm this, because an older release may have run since that shutdown.
    fn has_stopped_at_checkpoint(&self, salvage: &Salvage) -> bool {
        let applied = self.applied_state.applied;
        stopped::is_at(&self.settings.directory.join("db"), applied)
            && salvage.hard_state.term <= applied.term
            && salvage.known_end.is_none_or(|end| end <= applied.index)
    }

    /// Appends later entries from the archives to `log`. Does nothing if there are no archives.
    fn recover_from_archives(
        &self,
        log: &mut Log,
        members: Option<&Membership>,
        tail: LogTail,
    ) -> Result<ArchiveComparison, StartError> {
        let name = self.identity.and_then(|identity| timeline_name(identity, members));
        let Some((archives, timeline_name)) = self.archives.zip(name) else {
            return Ok(ArchiveComparison::default());
        };
        let (directory, checkpoint) = (&self.settings.directory, self.applied_state);
        ArchiveRecovery { archives, timeline_name, directory, checkpoint }
            .recover_log(log, tail)
            .map_err(start_error)
    }

    /// Returns the membership in `logged`, the log's last membership entry, or the database's
    /// membership if that entry is already applied.
    fn members(&self, logged: Option<&Entry>) -> Option<Membership> {
        let logged = logged.filter(|entry| entry.id.index > self.applied_state.applied.index);
        logged
            .and_then(|entry| Membership::decode(&entry.body))
            .or_else(|| Membership::decode(self.applied_state.membership.as_bytes()))
    }

    fn has_peers(&self, members: Option<&Membership>) -> bool {
        self.identity.is_some_and(|identity| has_peers(self.settings, identity, members))
    }

    fn log_dir(&self) -> PathBuf {
        self.settings.directory.join("raft")
    }
}

/// Returns `members`, unless a manual recovery has forced a later membership.
fn effective_members<'a>(
    identity: &'a IdentityFile,
    members: Option<&'a Membership>,
) -> Option<&'a Membership> {
    identity
        .forced()
        .filter(|forced| members.is_none_or(|members| members.since < forced.since))
        .or(members)
}

/// Whether there is another voter, which may have what this node has lost. `members` is the last
/// membership that this node knows.
pub(super) fn has_peers(
    settings: &Settings,
    identity: &IdentityFile,
    members: Option<&Membership>,
) -> bool {
    let Some(members) = effective_members(identity, members) else {
        let is_other = |address: &String| *address != settings.raft_address;
        return identity.cluster().is_some() && settings.cluster.join.iter().any(is_other);
    };
    identity.cluster() == Some(&members.cluster)
        && members.configuration().voters().iter().any(|id| *id != identity.node_id())
}

/// Builds the refusal to start after a loss of writes, with recovery instructions.
fn lost_writes_error(loss: &str, directory: &Path, comparison: &ArchiveComparison) -> StartError {
    let directory = directory.display();
    let forget = advice!("quorlited forget {}", directory);
    let (state, export) = match &comparison.ahead {
        Some(timeline) => (
            format!("The archive has more than this node, up to entry {}", timeline.last().index),
            timeline.restore_command("rescued.db"),
        ),
        None => (
            "This node knows of no other node that has them".to_owned(),
            advice!("quorlited rescue {} rescued.db", directory),
        ),
    };
    let failures: Vec<String> = comparison.failures.iter().map(ToString::to_string).collect();
    let retry = if failures.is_empty() {
        String::new()
    } else {
        format!(
            " The node cannot recover them from the archive: {}. If you can fix that, do so and \
             start the node again.",
            failures.join("; ")
        )
    };
    StartError(format!(
        "{loss}. Acknowledged writes may be lost. {state}.{retry} To keep all that is left, run \
         `{export}`, then `{forget}`, start the node, and run `quorlite restore \
         rescued.db`. A backup or a read replica may hold later writes. If the node was in a \
         cluster, run only `forget`, and start it with -join"
    ))
}
