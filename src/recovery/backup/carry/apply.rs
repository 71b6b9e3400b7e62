//! Applies the users and settings that a lost cluster stored at a backup target to this cluster.
//! Values that this cluster has already set take precedence.

use crate::common::auth::{UserError, Users};
use crate::common::settings::{ClusterState, ClusterValue, Setting};
use crate::node::Handle;
use crate::recovery::restore::StoredSettings;

impl StoredSettings {
    /// Whether the settings come from this node's own cluster, including under a name that it had
    /// before a takeover (a manual failover).
    pub(crate) fn belong_to(&self, node: &Handle) -> bool {
        self.cluster == node.cluster_name()
            || node.monitor().replaced_timelines().contains(&self.cluster)
    }

    /// Adds the users and the named settings to `state`. Returns a report line for each of them,
    /// and one for foreign key enforcement, which the caller must turn on itself.
    pub(crate) fn add_to(
        &self,
        state: &mut ClusterState,
        node: &Handle,
        users: &Users,
    ) -> Result<Vec<String>, UserError> {
        let mut lines = users.restore(&self.users, &self.file_users, state)?;
        for (name, text) in &self.values {
            let setting = Setting::named(name).ok().filter(|setting| *setting != Setting::CDC);
            let parsed =
                setting.and_then(|setting| Some((setting.name, setting.parse(text).ok()?)));
            let Some((name, value)) = parsed else {
                lines.push(format!(
                    "setting {name:?}: skipped, because this node does not accept it"
                ));
                continue;
            };
            let has_flag = node.setting_values().flags.contains_key(name);
            if has_flag || state.get::<ClusterValue>(name).is_some() {
                lines.push(format!("setting {name}: stays as it is here; it was {value} there"));
            } else {
                lines.push(format!("setting {name}: {value}"));
                state.put(name, &ClusterValue { value, is_from_init: false });
            }
        }
        lines.extend(self.foreign_keys.then(|| "foreign keys: on".to_owned()));
        Ok(lines)
    }
}
