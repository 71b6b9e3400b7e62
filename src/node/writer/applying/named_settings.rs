//! Puts the named settings, such as the undo log's limits and the transaction timeouts, into effect
//! on this node.
//!
//! The settings are part of the replicated cluster state. The writer thread applies them at the
//! entry that changes them, so that every later write runs with the new values.

use std::sync::Arc;

use crate::common::os;
use crate::common::settings::{Setting, SettingValues, UndoLogCutoff};
use crate::engine::run::connection;
use crate::engine::undo_log::UndoLimits;
use crate::engine::write::redact;
use crate::node::sessions::table::Sessions;
use crate::node::sessions::write_lease::SessionLimits;
use crate::node::settings::HostSettings;
use crate::node::shared::SharedState;
use crate::node::writer::store::Store;

/// Combines this host's flags with the cluster's settings, and puts the result into effect.
pub(in crate::node::writer) struct NamedSettings {
    host: HostSettings,
    /// The value of `-disk-free-min`.
    free_bytes_min: u64,
    sessions: Arc<Sessions>,
    shared: Arc<SharedState>,
}

impl NamedSettings {
    pub(super) fn new(
        host: HostSettings,
        free_bytes_min: u64,
        sessions: Arc<Sessions>,
        shared: Arc<SharedState>,
    ) -> Self {
        Self { host, free_bytes_min, sessions, shared }
    }

    /// Sets the undo log's limits on age and size. Records up to the entry `forgotten` are
    /// discarded.
    fn limit_undo_log(&self, store: &mut Store, values: &SettingValues, forgotten: u64) {
        let number = |setting| values.get(setting).as_u64().unwrap_or(0);
        let percent = os::disk_bytes(store.machine().folder()) / 100;
        let share = percent.saturating_mul(number(Setting::PAST_DISK_PERCENT));
        let limits = UndoLimits {
            keep: values.time(Setting::PAST_KEEP).unwrap_or_default(),
            bytes_max: number(Setting::PAST_BYTES).min(share),
            free_bytes_min: self.free_bytes_min,
            forgotten,
        };
        store.change(|machine, _| machine.set_undo_limits(limits));
    }

    /// Applies the settings in the current cluster state. `is_at_entry` means that the last applied
    /// entry changed them, as opposed to a startup or a snapshot.
    pub(in crate::node::writer) fn apply(&self, store: &mut Store, is_at_entry: bool) {
        let before = self.shared.writer.setting_values.get();
        let state = store.machine().applied_state().cluster_state();
        let host = &self.host;
        let values = Arc::new(SettingValues::new(&host.flags, host.is_founder, &state));
        self.limit_undo_log(store, &values, UndoLogCutoff::entry_in(&state));
        if values == before {
            return;
        }
        let recurses = values.is_on(Setting::RECURSIVE_TRIGGERS);
        if recurses != before.is_on(Setting::RECURSIVE_TRIGGERS) {
            connection::set_recursive_triggers(recurses);
            // Only new connections get this setting, so replace the existing ones. That is safe
            // because no request runs while a settings change is in flight.
            store.discard_draft();
            let readers = store.machine().readers();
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
            let capture =
                self.host.parse_capture.and_then(|parse| parse(&values.get(Setting::CDC)));
            store.set_capture(capture, is_at_entry);
        }
    }
}
