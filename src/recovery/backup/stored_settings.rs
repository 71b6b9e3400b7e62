//! Waits until a target has the cluster's settings, which `recovery::cluster::carry` stores there.

use crossbeam_channel::{RecvTimeoutError, bounded};

use super::target_status::TargetStatus;
use crate::recovery::driver::POLL_EVERY;

impl TargetStatus {
    /// Waits until the settings are stored, for as long as `keep_waiting` returns true. Returns an
    /// error message if the target does not have them. With `reads_back`, the target is asked even
    /// if nothing has changed.
    pub(in crate::recovery) fn await_settings(
        &self,
        reads_back: bool,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Option<String> {
        let (reply, done) = bounded(1);
        self.with(|state| state.request_settings.clone())?.send((reads_back, reply)).ok();
        loop {
            match done.recv_timeout(POLL_EVERY) {
                Ok(()) => return self.with(|state| state.settings_error.clone()),
                Err(RecvTimeoutError::Timeout) if keep_waiting() => {}
                Err(_) => return Some("the settings are not stored yet. Try again".to_owned()),
            }
        }
    }
}
