//! Puts the named settings, such as the undo log's limits and the transaction timeouts, into effect
//! on this node.
//!
//! The settings are part of the replicated cluster state. The writer thread applies them at the
//! entry that changes them, so that every later write runs with the new values.

use std::sync::Arc;

use super::Writer;
use crate::common::os;
use crate::common::settings::{Setting, SettingValues, UndoLogCutoff};
use crate::engine::run::connection;
use crate::engine::undo_log::UndoLimits;
use crate::engine::write::redact;
use crate::node::sessions::write_lease::SessionLimits;

impl Writer {
    /// Sets the undo log's limits on age and size. Records up to the entry `forgotten` are
    /// discarded.
    fn limit_undo_log(&mut self, values: &SettingValues, forgotten: u64) {
        let number = |setting| values.get(setting).as_u64().unwrap_or(0);
        let percent = os::disk_bytes(self.machine.folder()) / 100;
        let share = percent.saturating_mul(number(Setting::PAST_DISK_PERCENT));
        self.machine.set_undo_limits(UndoLimits {
            keep: values.time(Setting::PAST_KEEP).unwrap_or_default(),
            bytes_max: number(Setting::PAST_BYTES).min(share),
            free_bytes_min: self.space.free_bytes_min(),
            forgotten,
        });
    }

    /// Applies the settings in the current cluster state. `is_at_entry` means that the last applied
    /// entry changed them, as opposed to a startup or a snapshot.
    pub(super) fn apply_settings(&mut self, is_at_entry: bool) {
        let before = self.shared.writer.setting_values.get();
        let state = self.machine.applied_state().cluster_state();
        let host = &self.host_settings;
        let values = Arc::new(SettingValues::new(&host.flags, host.is_founder, &state));
        self.limit_undo_log(&values, UndoLogCutoff::entry_in(&state));
        if values == before {
            return;
        }
        let recurses = values.is_on(Setting::RECURSIVE_TRIGGERS);
        if recurses != before.is_on(Setting::RECURSIVE_TRIGGERS) {
            connection::set_recursive_triggers(recurses);
            // Only new connections get this setting, so replace the existing ones. That is safe
            // because no request runs while a settings change is in flight.
            self.drafter.discard();
            let readers = self.machine.readers();
            readers.switch(&readers.path());
        }
        redact::set_keeps_parameters(!values.is_on(Setting::NO_PARAMETERS));
        self.sessions.limits.set(SessionLimits {
            idle_max: values.time(Setting::IDLE_TIMEOUT),
            blocking_idle_max: values.time(Setting::BLOCKING_IDLE_TIMEOUT),
            blocking_max: values.time(Setting::BLOCKING_TIMEOUT),
        });
        for (_, warning) in
            values.overridden().filter(|item| before.overridden().all(|old| old != *item))
        {
            log::warn!("{warning}");
        }
        self.shared.writer.setting_values.set(Arc::clone(&values));
        if values.cluster_value(Setting::CDC) != before.cluster_value(Setting::CDC) {
            self.change_capture(&values.get(Setting::CDC), is_at_entry);
        }
    }
}
