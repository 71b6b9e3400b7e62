//! Waits until a target has the cluster's settings, which `recovery::cluster::carry` stores there.

use std::sync::{Arc, OnceLock};

use crate::recovery::driver::{Driver, Mailbox};

pub(in crate::recovery) const NOT_STORED_YET: &str = "the settings are not stored yet. Try again";

/// A request says whether the target must be asked even if nothing has changed. Its answer is an
/// error message if the target does not have the settings.
pub(in crate::recovery) type SettingsRequests = Mailbox<bool, Option<String>>;

/// Sends requests to the task that stores the cluster's settings at a target, if there is one.
#[derive(Clone, Default)]
pub(in crate::recovery) struct TargetSettings(Arc<OnceLock<SettingsRequests>>);

impl TargetSettings {
    /// Returns the mailbox for the task. Until this is called, nobody waits for the settings.
    pub(in crate::recovery) fn open(&self, driver: &Driver) -> &SettingsRequests {
        self.0.get_or_init(|| Mailbox::new(driver))
    }

    /// Sends a request, and waits for its answer for as long as `keep_waiting` returns true.
    pub(in crate::recovery) fn await_stored(
        &self,
        reads_back: bool,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Option<String> {
        let answer = self.0.get()?.send(reads_back).wait(keep_waiting);
        answer.unwrap_or_else(|| Some(NOT_STORED_YET.to_owned()))
    }
}
