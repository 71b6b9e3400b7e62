//! Fetches the `-auto-restore` copy before the node starts.

use std::path::PathBuf;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::{ServerError, sentence};
use crate::backup::{Restore, Stop};
use crate::config::Config;
use crate::os;

/// Interval between checks for signals.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Fetches the copy if `-auto-restore` asks for one. SIGINT or SIGTERM sets `stop`, which cancels
/// the fetch. The fetch may still succeed, so the caller must check `stop`.
pub(super) fn begin(
    config: &Config,
    signals: &mut Signals,
    stop: &Stop,
) -> Result<Option<Restore>, ServerError> {
    let failed = |why: String| ServerError(format!("failed to start auto-restore: {why}"));
    let (file, folder): (Option<PathBuf>, PathBuf) =
        (config.auto_restore.clone(), config.folder.clone());
    let seen = stop.clone();
    let (send, outcome) = bounded(1);
    let work = move || drop(send.send(Restore::begin(file.as_deref(), &folder, &seen)));
    let thread = os::spawn("restore-fetch", work).map_err(sentence)?;
    loop {
        match outcome.recv_timeout(LOOK_EVERY) {
            Ok(outcome) => {
                thread.join().map_err(|_| failed("its thread panicked".to_owned()))?;
                return outcome.map_err(failed);
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err(failed("its thread ended".to_owned()));
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
        if signals.pending().any(|signal| signal != SIGHUP) {
            stop.set();
        }
    }
}
