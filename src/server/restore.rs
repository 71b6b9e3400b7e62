//! Runs `-auto-restore` as part of startup.
//!
//! `begin` fetches the backup before the node starts, on a separate thread so that a signal can
//! cancel a long download. `install` loads the backup once the node runs, and `end` collects the
//! result at shutdown.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use oneshot::RecvTimeoutError;
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::error::{ServerError, to_error};
use crate::common::auth::Users;
use crate::common::config::Config;
use crate::common::os;
use crate::common::util::target_url::url_in;
use crate::node::Node;
use crate::recovery::backup::Stop;
use crate::recovery::cluster::{Installing, Restore};
use crate::recovery::restore;

/// Interval between checks for signals.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Appended to advice that is worded for a configuration file, if the user has given a URL instead.
const URL_FIELDS: &str = "A URL accepts fields as parameters, such as ?identity_file=FILE. ";

/// Fails if the restore would run the command that stores the backups.
pub(super) fn check_command(config: &Config) -> Result<(), ServerError> {
    let Some(file) = &config.auto_restore else { return Ok(()) };
    let checked = Restore::check_command(file, config.auto_backup.as_deref(), &config.folder);
    checked.map_err(failed)
}

/// Fetches the backup if `-auto-restore` asks for one. SIGINT or SIGTERM sets `stop`, which cancels
/// the fetch. The fetch may still succeed, so the caller must check `stop`.
pub(super) fn begin(
    config: &Config,
    signals: &mut Signals,
    stop: &Stop,
) -> Result<Option<Restore>, ServerError> {
    let joins = joins(config);
    let (file, dir) = (config.auto_restore.clone(), config.folder.clone());
    let (backup, fetch_stop) = (config.auto_backup.clone(), stop.clone());
    let (send, outcome) = oneshot::channel();
    let work = move || {
        drop(send.send(Restore::begin(
            joins,
            file.as_deref(),
            backup.as_deref(),
            &dir,
            &fetch_stop,
        )));
    };
    let thread = os::spawn("restore-fetch", work).map_err(to_error)?;
    loop {
        match outcome.recv_timeout(POLL_EVERY) {
            Ok(outcome) => {
                thread.join().map_err(|_| failed("its thread panicked"))?;
                return outcome.map_err(|error| match &config.auto_restore {
                    Some(file) if error.points_to_backups() => {
                        let fields = if url_in(file).is_some() { URL_FIELDS } else { "" };
                        failed(format!("{error}\n{fields}{}", restore::backups_hint(file)))
                    }
                    _ => failed(error),
                });
            }
            Err(RecvTimeoutError::Disconnected) => return Err(failed("its thread ended")),
            Err(RecvTimeoutError::Timeout) => {}
        }
        if signals.pending().any(|signal| signal != SIGHUP) {
            stop.set();
        }
    }
}

/// Starts the thread that loads the fetched backup, if there is one.
pub(super) fn install(
    restore: Option<Restore>,
    node: &Node,
    users: Arc<Users>,
) -> Result<Option<Installing>, ServerError> {
    let Some(restore) = restore else { return Ok(None) };
    restore.install(node.handle(), users, Stop::default()).map(Some).map_err(to_error)
}

/// Whether the node may become part of a cluster that another node leads.
pub(super) fn joins(config: &Config) -> bool {
    !config.cluster.join.is_empty() || config.cluster.discovery.is_some()
}

/// Ends the restore. Fails if the node was stopped because its backup was not available.
pub(super) fn end(installing: Option<Installing>) -> Result<(), ServerError> {
    installing.and_then(Installing::end).map_or(Ok(()), |reason| Err(failed(reason)))
}

fn failed(reason: impl Display) -> ServerError {
    ServerError(format!("failed to start auto-restore: {reason}"))
}
