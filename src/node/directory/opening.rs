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
//! see `raft::doubt`. A sole voter never continues with fewer entries than it has seen in an
//! archive; see `archive_recovery`.

use std::path::{Path, PathBuf};

use super::archive_recovery::{ArchiveRecovery, ArchiveSource, LogTail, RefillOutcome};
use super::{ScratchFolder, StartError, start_error};
use crate::db::mark::Standing;
use crate::db::stopped;
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::settings::Settings;
use crate::raft::HardState;
use crate::storage::salvage::{self, DAMAGED, REBUILDING, Salvage};
use crate::storage::watermark::Watermark;
use crate::storage::{Entry, Log, OpenError, Options, Recovered};
use crate::util::advice::advice;

/// The pending changes to the files of a log that has been read.
pub(super) struct LogRepair {
    /// The temporary directory that holds the rebuilt log, if the old log is damaged.
    rebuilt: Option<ScratchFolder>,
    warning: Option<String>,
}

impl LogRepair {
    /// Installs `log` in `log_dir`, which drops a torn tail or the damaged segments.
    pub(super) fn carry_out(self, mut log: Log, folder: &Path) -> Result<Log, StartError> {
        if let Some(warning) = &self.warning {
            log::warn!("{warning}");
        }
        if self.rebuilt.is_none() {
            return log.sync().map(|()| log).map_err(start_error);
        }
        salvage::replace(folder, log).map_err(start_error)?;
        Ok(Log::open(folder, Options::default()).map_err(start_error)?.0)
    }
}

/// Returns the name under which the archives store this node's writes.
pub(super) fn timeline<'a>(
    own: &'a IdentityFile,
    members: Option<&'a Membership>,
) -> Option<&'a str> {
    effective_members(own, members).map(Membership::timeline).or_else(|| own.cluster())
}

/// The inputs for opening the log.
pub(super) struct LogOpener<'a> {
    pub(super) settings: &'a Settings,
    pub(super) identity: Option<&'a IdentityFile>,
    /// The applied state of the database.
    pub(super) standing: &'a Standing,
    pub(super) watermark: Watermark,
    pub(super) archives: Option<&'a dyn ArchiveSource>,
}

impl LogOpener<'_> {
    pub(super) fn open(&self) -> Result<(Log, LogRepair), StartError> {
        let (folder, standing) = (self.folder(), self.standing);
        salvage::finish(&folder).map_err(start_error)?;
        // A database that came from the leader need not match the log.
        let checkpoint = (!standing.begins_log).then_some(standing.applied.index);
        let failure = match Log::open_after(&folder, checkpoint) {
            Ok(Some((log, recovered))) if log.start().index <= standing.applied.index => {
                return self.check_end(log, &recovered);
            }
            Ok(_) | Err(OpenError::Damaged { .. }) => None,
            Err(error @ OpenError::Io(_)) => Some(error),
            Err(error @ OpenError::Version { .. }) => return Err(start_error(error)),
        };
        let scratch = ScratchFolder(folder.join(REBUILDING));
        match (Salvage::begin(&folder, standing.applied), failure) {
            (Ok(found), Some(error)) if !found.has_bad_blocks => Err(start_error(error)),
            (Ok(found), _) => self.rebuild(found, scratch),
            (Err(error), failure) => Err(start_error(failure.unwrap_or(error))),
        }
    }

    /// Checks an intact log against the archives. The watermark may lag behind, so it cannot prove
    /// that the end of the log is complete.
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
            (self.members(recovered.memberships.last()), self.standing.applied);
        let fits = log.term_at(applied.index) == Some(applied.term);
        let is_whole = self.watermark.has_ended_at(log.last().index);
        if is_whole || self.has_peers(members.as_ref()) || !fits {
            return Ok((log, repair));
        }
        let refill = self.refill(&mut log, members.as_ref(), LogTail::Intact)?;
        if let Some(last) = refill.lacking(&log) {
            // Record the loss, so that the next start also fails even if the target is unreachable
            // then.
            Watermark::record_loss(&self.folder(), last).map_err(start_error)?;
            let (folder, end) = (self.folder(), log.last().index);
            let loss = format!("the log in {} ends at entry {end}", folder.display());
            return Err(lost_writes_error(&loss, &self.settings.directory, &refill));
        }
        for why in refill.failures {
            log::warn!("the node starts without comparing its log with the archive: {why}");
        }
        Ok((log, repair))
    }

    /// Plans to replace a damaged log with what was salvaged from it. Fails if that would lose
    /// acknowledged writes.
    fn rebuild(
        &self,
        mut found: Salvage,
        scratch: ScratchFolder,
    ) -> Result<(Log, LogRepair), StartError> {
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
                return Err(lost_writes_error(location, &self.settings.directory, &refill));
            }
            if refill.ahead.is_some() {
                what = "what is known to be lost has come from the archive";
            } else if lost.is_some() && !is_whole {
                what = "the last write is dropped, as after a power cut";
            }
        }
        let warning = format!(
            "{location}: {what}; the log is written anew, and the old files in {} may be deleted",
            folder.join(DAMAGED).display()
        );
        Ok((found.log, LogRepair { rebuilt: Some(scratch), warning: Some(warning) }))
    }

    /// Whether the node shut down cleanly with no log entries beyond the database. The salvaged log
    /// must confirm this, because an older release may have run since that shutdown.
    fn has_stopped_at_checkpoint(&self, found: &Salvage) -> bool {
        let applied = self.standing.applied;
        stopped::is_at(&self.settings.directory.join("db"), applied)
            && found.hard_state.term <= applied.term
            && found.known_end.is_none_or(|end| end <= applied.index)
    }

    /// Appends later entries from the archives to `log`. Does nothing if there are no archives.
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
        let (directory, checkpoint) = (&self.settings.directory, self.standing);
        ArchiveRecovery { archives, history, directory, checkpoint }
            .refill(log, end)
            .map_err(start_error)
    }

    /// Returns the membership in `logged`, the log's last membership entry, or the database's
    /// membership if that entry is already applied.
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

/// Returns `members`, unless a manual recovery has forced a later membership.
fn effective_members<'a>(
    own: &'a IdentityFile,
    members: Option<&'a Membership>,
) -> Option<&'a Membership> {
    own.forced().filter(|forced| members.is_none_or(|it| it.since < forced.since)).or(members)
}

/// Whether there is another voter, which may have what this node has lost. `members` is the last
/// membership that this node knows.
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

/// Builds the refusal to start after a loss of writes, with recovery instructions.
fn lost_writes_error(loss: &str, directory: &Path, refill: &RefillOutcome) -> StartError {
    let directory = directory.display();
    let forget = advice!("quorlited forget {}", directory);
    let (state, export) = match &refill.ahead {
        Some(timeline) => (
            format!("The archive has more than this node, up to entry {}", timeline.last().index),
            timeline.restore_command("rescued.db"),
        ),
        None => (
            "This node knows no other that has them".to_owned(),
            advice!("quorlited rescue {} rescued.db", directory),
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
         `{export}`, then `{forget}`, start the node, and run `quorlite restore \
         rescued.db`. A backup or a read replica may hold later writes. If the node was in a \
         cluster, run only `forget`, and start it with -join"
    ))
}
