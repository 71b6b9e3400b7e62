//! Waits until a target has the cluster's settings, which `recovery::cluster::carry` stores there.

use crate::recovery::backup::target_status::TargetStatus;
use crate::recovery::driver::Mailbox;

pub(in crate::recovery) const NOT_STORED_YET: &str = "the settings are not stored yet. Try again";

/// A request says whether the target must be asked even if nothing has changed. Its answer is an
/// error message if the target does not have the settings.
pub(in crate::recovery) type SettingsRequests = Mailbox<bool, Option<String>>;

impl TargetStatus {
    /// Sends a request, and waits for its answer for as long as `keep_waiting` returns true.
    pub(in crate::recovery) fn await_settings(
        &self,
        reads_back: bool,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Option<String> {
        let answer = self.settings.get()?.send(reads_back).wait(keep_waiting);
        answer.unwrap_or_else(|| Some(NOT_STORED_YET.to_owned()))
    }
}
