//! Applies the users and settings that a lost cluster stored at a backup target to this cluster.
//! Values that this cluster has already set take precedence.
//!
//! An `-auth` file on the new node replaces the old leader's file, so users that were deleted from
//! it stay deleted. Users are restored only if the cluster then has an administrator. Members and
//! locks are never carried over, and targets and `cdc-config` only by an explicit command.

use super::authority;
use crate::common::auth::{UserError, Users};
use crate::common::settings::{ClusterState, ClusterValue, Setting, overrides_foreign_keys};
use crate::node::{Handle, Patience, StateError};
use crate::recovery::restore::{SourceSettings, StoredSettings};

impl SourceSettings {
    /// The present settings of this node's cluster.
    pub(crate) fn in_effect(node: &Handle, users: &Users) -> Self {
        Self {
            anonymous: users.anonymous_access(&node.cluster_state().get()),
            // The flag `-fk` takes effect only with the first SQL.
            foreign_keys: node.foreign_keys().are_enforced() || node.foreign_keys().are_wanted(),
            is_protected_file: false,
        }
    }
}

impl StoredSettings {
    /// Whether a restore applies stored settings to this cluster. It must never have been written
    /// to, as opposed to being empty because its tables were dropped.
    pub(crate) fn are_wanted_by(node: &Handle) -> bool {
        node.database().is_empty() == Ok(true) && node.history().restore_log().changed == 0
    }

    /// Whether the settings come from this node's own cluster, including under a name that it had
    /// before a takeover (a manual failover).
    pub(crate) fn belong_to(&self, node: &Handle) -> bool {
        self.cluster == node.raft().cluster_name()
            || node.monitor().replaced_timelines().contains(&self.cluster)
    }

    /// Puts the settings into effect, and logs them. A restore must call this before it loads the
    /// data, so that no node ever serves the data without the users that protect it.
    pub(crate) fn apply<E: From<UserError>>(
        &self,
        author: &str,
        node: &Handle,
        users: &Users,
    ) -> Result<Vec<String>, StateError<E>> {
        let edit = |state: &mut ClusterState| Ok(self.add_to(state, node, users)?);
        let lines =
            node.cluster_state().change(node.request(), author, &Patience::default(), edit)?;
        if self.enables_foreign_keys(&node.cluster_state().get()) {
            node.foreign_keys().set(node.request(), Some(true)).map_err(StateError::Propose)?;
        }
        lines.iter().for_each(|line| log::info!("restored from a backup target: {line}"));
        Ok(lines)
    }

    fn enables_foreign_keys(&self, state: &ClusterState) -> bool {
        self.foreign_keys && !overrides_foreign_keys(state)
    }

    /// Makes the changes of [`Self::apply`] in `state`, and returns a report line for each. Foreign
    /// key enforcement is only reported, because it is not part of the cluster state.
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
            let has_flag = node.cluster_state().setting_values().flags.contains_key(name);
            if has_flag || state.get::<ClusterValue>(name).is_some() {
                lines.push(format!("setting {name}: stays as it is here; it was {value} there"));
            } else {
                lines.push(format!("setting {name}: {value}"));
                state.put(name, &ClusterValue { value, is_from_init: false });
            }
        }
        lines.extend(self.enables_foreign_keys(state).then(|| "foreign keys: on".to_owned()));
        lines.extend(authority::inherit(&self.authorities, node.folder(), state));
        Ok(lines)
    }
}
