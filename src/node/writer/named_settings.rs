//! Puts the named settings into effect at their entry, so each later write runs with them.

use std::sync::Arc;

use super::Writer;
use crate::db::{connection, redact};
use crate::node::sessions::write_lease::SessionLimits;
use crate::settings::{Setting, SettingValues};

impl Writer {
    /// Follows the applied cluster state. With `is_at_entry`, its last change is the last entry.
    pub(super) fn follow_settings(&mut self, is_at_entry: bool) {
        let before = self.shared.writer.setting_values.get();
        let state = self.machine.standing().cluster_state();
        let own = &self.box_settings;
        let values = Arc::new(SettingValues::new(&own.flags, own.is_founder, &state));
        if values == before {
            return;
        }
        let recurses = values.is_on(Setting::RECURSIVE_TRIGGERS);
        if recurses != before.is_on(Setting::RECURSIVE_TRIGGERS) {
            connection::set_recursive_triggers(recurses);
            // Only new connections get it. No request runs while a change is on its way.
            self.machine.drop_draft();
            let readers = self.machine.readers();
            readers.switch(&readers.path());
        }
        redact::set_keeps_parameters(!values.is_on(Setting::NO_PARAMETERS));
        self.sessions.limits.set(SessionLimits {
            idle_max: values.time(Setting::IDLE_TIMEOUT),
            blocking_idle_max: values.time(Setting::BLOCKING_IDLE_TIMEOUT),
            blocking_max: values.time(Setting::BLOCKING_TIMEOUT),
        });
        for (_, why) in values.overridden().filter(|it| before.overridden().all(|old| old != *it)) {
            log::warn!("{why}");
        }
        self.shared.writer.setting_values.set(Arc::clone(&values));
        if values.of_cluster(Setting::CDC) != before.of_cluster(Setting::CDC) {
            self.change_capture(&values.get(Setting::CDC), is_at_entry);
        }
    }
}
