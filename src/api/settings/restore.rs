//! `POST /settings/restore`: adds settings from a backup to the replicated cluster state. The
//! client sends them in the body, after reading them from a backup target.
//!
//! The restored users must be in effect before the data is loaded, but they would lock out the
//! client that is about to send the data. With `with_load`, the leader therefore only keeps the
//! settings and returns a ticket. The load that presents this ticket applies them, after it has
//! been authorised and before it reads its body.

use std::sync::Mutex;

use serde::Deserialize;
use serde_json::json;

use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::errors::ApiError;
use crate::api::params::Params;
use crate::common::auth::Users;
use crate::common::os;
use crate::common::settings::ClusterState;
use crate::common::settings::routes::{NEEDS_LOGIN, RestoredSettings};
use crate::node::Handle;
use crate::recovery::restore::StoredSettings;

const UNKNOWN_TICKET: &str = "nothing was loaded: the leader has changed or restarted since it \
    received the users and settings for this restore. Repeat the command";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RestoreSettingsRequest {
    settings: StoredSettings,
    #[serde(default)]
    dry_run: bool,
    #[serde(default)]
    with_load: bool,
}

pub(in crate::api) fn restore(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let RestoreSettingsRequest { settings, dry_run, with_load } = call.settings_request()?;
    let (node, users) = (call.node, &call.api.all_users);
    let (is_own, mut state) =
        (settings.belong_to(node), ClusterState::clone(&node.cluster_state().get()));
    let (mut changes, mut ticket) = (Vec::new(), None);
    if !is_own {
        changes = settings.add_to(&mut state, node, users).map_err(ApiError::from)?;
    }
    if !is_own && !dry_run {
        let author = call.author();
        if with_load {
            let ticket = ticket.insert(os::random_name()).clone();
            let waiting = WaitingSettings { ticket, author, settings };
            *os::lock(&call.api.pending_restore.0) = Some(waiting);
        } else {
            changes = settings.apply::<ApiError>(&author, node, users).map_err(ApiError::from)?;
            call.await_members();
        }
    }
    let anonymous = users.anonymous_access(&state).name().to_owned();
    Ok(call.json(&json!(RestoredSettings { is_own, changes, anonymous, ticket })))
}

/// On the leader, keeps the settings of a restore until its data arrives.
#[derive(Default)]
pub(in crate::api) struct PendingRestore(Mutex<Option<WaitingSettings>>);

struct WaitingSettings {
    ticket: String,
    author: String,
    settings: StoredSettings,
}

impl PendingRestore {
    /// Applies the settings that belong to the load with `params`. Fails if the cluster would then
    /// allow more without a login than the data's own cluster did.
    pub(in crate::api) fn protect_load(
        &self,
        params: &Params,
        node: &Handle,
        users: &Users,
    ) -> Result<(), ApiError> {
        if let Some(ticket) = &params.settings_ticket {
            let waiting = os::lock(&self.0).take_if(|waiting| waiting.ticket == *ticket);
            let waiting = waiting.ok_or_else(|| ApiError::Text(412, UNKNOWN_TICKET.to_owned()))?;
            waiting.settings.apply::<ApiError>(&waiting.author, node, users)?;
        }
        match params.anonymous_max {
            Some(max) if users.anonymous_access(&node.cluster_state().get()) > max => {
                Err(ApiError::Text(412, NEEDS_LOGIN.to_owned()))
            }
            Some(_) | None => Ok(()),
        }
    }
}
