//! Gives a cluster the settings of a lost one. What it has set itself stays.

use crate::auth::{UserError, Users};
use crate::node::Handle;
use crate::restore::StoredSettings;
use crate::settings::{ClusterState, ClusterValue, Setting};

impl StoredSettings {
    /// Whether they are from this node's own cluster, also from before a takeover.
    pub(crate) fn are_of(&self, node: &Handle) -> bool {
        self.cluster == node.cluster_name()
            || node.monitor().replaced_timelines().contains(&self.cluster)
    }

    /// Adds the users and the named settings. Returns a line for each, and one for the foreign
    /// keys, which the caller turns on.
    pub(crate) fn add_to(
        &self,
        state: &mut ClusterState,
        node: &Handle,
        users: &Users,
    ) -> Result<Vec<String>, UserError> {
        let mut lines = users.restore(&self.users, &self.file_users, state)?;
        for (name, given) in &self.values {
            let setting = Setting::named(name).ok().filter(|it| *it != Setting::CDC);
            let parsed = setting.and_then(|it| Some((it.name, it.parse(given).ok()?)));
            let Some((name, value)) = parsed else {
                lines.push(format!("setting {name:?}: left out, because this node cannot take it"));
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
