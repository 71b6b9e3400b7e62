//! Puts the named settings into effect at their entry, so each later write runs with them.

use std::sync::Arc;

use super::Writer;
use crate::db::past::PastLimits;
use crate::db::{connection, redact};
use crate::node::sessions::write_lease::SessionLimits;
use crate::os;
use crate::settings::{ForgottenPast, Setting, SettingValues};

impl Writer {
    fn limit_past(&mut self, values: &SettingValues, forgotten: u64) {
        let number = |setting| values.get(setting).as_u64().unwrap_or(0);
        let percent = os::disk_bytes(self.machine.folder()) / 100;
        let share = percent.saturating_mul(number(Setting::PAST_DISK_PERCENT));
        self.machine.limit_past(PastLimits {
            keep: values.time(Setting::PAST_KEEP).unwrap_or_default(),
            bytes_max: number(Setting::PAST_BYTES).min(share),
            free_bytes_min: self.space.free_bytes_min(),
            forgotten,
        });
    }

    /// Follows the applied cluster state. With `is_at_entry`, its last change is the last entry.
    pub(super) fn follow_settings(&mut self, is_at_entry: bool) {
        let before = self.shared.writer.setting_values.get();
        let state = self.machine.standing().cluster_state();
        let own = &self.box_settings;
        let values = Arc::new(SettingValues::new(&own.flags, own.is_founder, &state));
        self.limit_past(&values, ForgottenPast::entry_in(&state));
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
