//! Examines the database at startup, and plans how to replace it if it is damaged.
//!
//! If there are other voters, a node whose database cannot be opened starts without it. The node
//! keeps its log and its vote, and repairs itself as after any other damage. A sole voter instead
//! rebuilds the database as of its checkpoint record (`Mark`) from an archive, the log and backups
//! stored at a backup target. `node::refill` handles the loss of the checkpoint record or of the
//! identity file.

use std::path::PathBuf;

use super::archive_recovery::{ArchiveRecovery, ArchiveSource};
use super::opening::{has_peers, timeline_name};
use super::{StartError, TempDirGuard, start_error};
use crate::common::os;
use crate::common::stats::{self, Stat};
use crate::engine::files::checkpoint::Marked;
use crate::engine::files::mark::{AppliedState, Mark};
use crate::engine::files::partial::QUARANTINE_DIR;
use crate::engine::files::recovery::{self, RecoveryError};
use crate::engine::files::replace;
use crate::engine::state_machine::{self, OpenError, Options, StateMachine};
use crate::engine::write::drafting::Drafter;
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::Membership;
use crate::node::page_source;
use crate::node::settings::Settings;

/// The temporary directory in which the database is built from an archive.
const BUILD_DIR: &str = "raft/database";

/// The database that a node would start with.
pub(super) enum DatabasePlan {
    /// Start with the existing files. `Marked` is the examined database with its checkpoint record.
    Keep(Marked),
    /// Move the damaged files aside. `built` is the replacement from an archive, with its temporary
    /// directory. If it is `None`, the database comes from the leader.
    Replace { mark: Mark, cause: String, built: Option<(PathBuf, TempDirGuard)> },
}

impl DatabasePlan {
    /// Plans from the result of `recovery::examine`. Fails if the database can be neither opened
    /// nor replaced.
    pub(super) fn new(
        examined: Result<Marked, RecoveryError>,
        settings: &Settings,
        identity: Option<&IdentityFile>,
        archives: Option<&dyn ArchiveSource>,
    ) -> Result<Self, StartError> {
        let opened =
            examined.map_err(OpenError::from).and_then(|marked| check_opens(marked, settings));
        let keep = |opened: Result<Marked, OpenError>| opened.map(Self::Keep).map_err(start_error);
        let cause = match &opened {
            Err(error) if error.is_damage() => error.cause(),
            Ok(marked) if marked.is_unverified() => "the database is damaged".to_owned(),
            Ok(_) | Err(_) => return keep(opened),
        };
        let (directory, db_dir) = (&settings.directory, settings.directory.join("db"));
        let (Some(identity), Ok(mark), true) =
            (identity, Mark::read(&db_dir), recovery::can_quarantine(&db_dir))
        else {
            return keep(opened);
        };
        let members = Membership::decode(mark.applied_state.membership.as_bytes());
        if has_peers(settings, identity, members.as_ref()) {
            // A member whose database opens is repaired while it runs.
            return Ok(opened.map_or(Self::Replace { mark, cause, built: None }, Self::Keep));
        }
        let Some((archives, timeline_name)) =
            archives.zip(timeline_name(identity, members.as_ref()))
        else {
            return keep(opened);
        };
        let temp_dir = TempDirGuard(directory.join(BUILD_DIR));
        let source =
            ArchiveRecovery { archives, timeline_name, directory, checkpoint: &mark.applied_state };
        match source.build_database(&temp_dir.0) {
            Some(file) => Ok(Self::Replace { mark, cause, built: Some((file, temp_dir)) }),
            None => keep(opened),
        }
    }

    /// Returns the applied state that the database will have.
    pub(super) fn applied_state(&self) -> &AppliedState {
        match self {
            Self::Keep(marked) => &marked.mark().applied_state,
            Self::Replace { mark, .. } => &mark.applied_state,
        }
    }

    pub(super) fn carry_out(self, settings: &Settings) -> Result<StateMachine, StartError> {
        let options = Options {
            directory: settings.directory.join("db"),
            readers_max: settings.readers_max,
            backup_limits: settings.backup_limits,
        };
        let began = os::now();
        let machine = match self {
            Self::Keep(marked) => {
                StateMachine::open_examined(marked, &options).map_err(start_error)?
            }
            Self::Replace { mark, cause, built } => {
                let aside = settings.directory.join(QUARANTINE_DIR);
                recovery::quarantine(&options.directory, &aside).map_err(start_error)?;
                log::warn!(
                    "{cause}: this node takes the database from the {}; its own files in {} may be \
                     deleted once it is ready",
                    if built.is_some() { "archive" } else { "leader" },
                    aside.display()
                );
                let mut machine = StateMachine::open(&options).map_err(start_error)?;
                if let Some((file, _)) = &built {
                    // A file in another journal mode would be copied, which needs free space.
                    replace::write_journal_bytes(file, replace::WAL_BYTES).map_err(start_error)?;
                    machine
                        .install(file, mark.applied_state, &mut Drafter::default())
                        .map_err(start_error)?;
                }
                machine
            }
        };
        stats::set_duration(Stat::DbOpenDuration, os::since(began));
        Ok(machine)
    }
}

/// Checks that the database can be opened, with the members in its checkpoint record as a source
/// for damaged pages.
fn check_opens(marked: Marked, settings: &Settings) -> Result<Marked, OpenError> {
    let members = Membership::decode(marked.mark().applied_state.membership.as_bytes());
    let peers =
        page_source::peers(&settings.cluster, &settings.raft_address, move || members.clone());
    state_machine::check_opens(&marked, peers).map(|()| marked)
}
