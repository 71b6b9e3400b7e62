//! `POST /settings/restore`: adds settings from a backup to the replicated cluster state. The
//! client sends them in the body, after reading them from an encrypted backup target.

use serde::Deserialize;
use serde_json::json;

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::common::settings::ClusterState;
use crate::common::settings::routes::RestoredSettings;
use crate::recovery::restore::StoredSettings;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RestoreSettingsRequest {
    settings: StoredSettings,
    #[serde(default)]
    dry_run: bool,
}

pub(in crate::api) fn restore(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let RestoreSettingsRequest { settings, dry_run } = call.settings_request()?;
    let (node, users) = (&call.api.node, &call.api.all_users);
    let edit =
        |state: &mut ClusterState| settings.add_to(state, node, users).map_err(ApiError::from);
    let is_own = settings.belong_to(node);
    let changes = if is_own {
        Vec::new()
    } else if dry_run {
        edit(&mut ClusterState::clone(&node.cluster_state().get()))?
    } else {
        let changes = call.change_state(edit)?;
        changes.iter().for_each(|line| log::info!("restored from a backup target: {line}"));
        if settings.foreign_keys {
            node.set_foreign_keys(Some(true)).map_err(ApiError::from)?;
        }
        changes
    };
    Ok(call.json(&json!(RestoredSettings { is_own, changes })))
}
