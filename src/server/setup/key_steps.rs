//! A running node's part in `quorlited rekey`, which replaces the cluster's keys after a host is
//! lost or stolen.
//!
//! The command sends each kept member the steps of `KeyStep` in order, by `POST /setup/keys`, and
//! gets a `KeyReport` for each. `server::setup::rekey` describes the whole procedure.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::keys::{FIRST_USERS, SetupFiles};
use super::{AUTHORITY, SetupDir, SetupError};
use crate::api::Api;
use crate::common::auth::ClusterUser;
use crate::common::config::{Config, Tls};
use crate::common::os;
use crate::common::settings::{CDC_OFF, ClusterState, Setting};
use crate::node::{Handle, Member, Patience};
use crate::recovery::backup::TargetSpec;

#[derive(Serialize, Deserialize)]
pub(super) enum KeyStep {
    /// Changes nothing, and only requests a report.
    Report,
    /// Executes the queued writes, and accepts no more until the restart.
    Drain,
    /// Stores the new keys, after which the node restarts.
    Take(SetupFiles),
    /// The leader removes all but the `kept` members, and sets the password hashes of
    /// [`FIRST_USERS`].
    Finish { kept: Vec<String>, hashes: [String; 2] },
}

/// The response to each step. It contains no secret.
#[derive(Serialize, Deserialize)]
pub(super) struct KeyReport {
    pub(super) id: String,
    pub(super) members: Vec<Member>,
    /// Whether the node has completed the work of [`KeyStep::Drain`] or [`KeyStep::Finish`].
    pub(super) is_finished: bool,
    /// For [`KeyStep::Report`]: why the node would be unable to store new keys or to restart.
    pub(super) obstacle: Option<String>,
    /// Whether the node's Raft address accepts only certificates from the cluster's CA.
    pub(super) is_guarded: bool,
    /// A line for each secret that `rekey` does not replace.
    pub(super) other_secrets: BTreeSet<String>,
}

/// Carries out the steps on this node.
pub(super) struct KeySteps {
    setup: SetupDir,
    node: Handle,
    api: Arc<Api>,
    /// See `KeyReport::is_guarded`.
    is_guarded: bool,
    /// A line for each flag whose secrets `rekey` does not replace.
    flag_secrets: BTreeSet<String>,
    /// Held during each step, so that only one of two concurrent commands stores its keys.
    storing: Mutex<()>,
}

impl KeySteps {
    pub(super) fn new(config: &Config, setup: SetupDir, node: Handle, api: Arc<Api>) -> Self {
        let tls = &config.node_tls;
        let is_guarded = tls.verifies_clients
            && !tls.trusts_any_server
            && tls.authorities == Some(setup.0.join(AUTHORITY));
        let is_custom =
            |path: Option<&PathBuf>, name| path.is_some_and(|path| *path != setup.0.join(name));
        let has_key = |tls: &Tls| {
            is_custom(tls.identity.as_ref().map(|identity| &identity.key), super::CERTIFICATE)
        };
        let flags = [
            ("-auth", is_custom(config.users.file.as_ref(), super::USERS)),
            ("-auto-backup", config.auto_backup.is_some()),
            ("-auto-restore", config.auto_restore.is_some()),
            ("-cluster-secret", config.cluster.secret.is_some()),
            ("-disco-config", config.cluster.discovery.is_some()),
            ("-http-key", has_key(&config.http_tls)),
            ("-otlp-key", config.otlp.iter().flat_map(|otlp| &otlp.tls).any(has_key)),
        ];
        let line =
            |(flag, _)| format!("the secrets of {flag}, if the lost machine had that flag too");
        let flag_secrets = flags.into_iter().filter(|(_, has)| *has).map(line).collect();
        Self { setup, node, api, is_guarded, flag_secrets, storing: Mutex::default() }
    }

    pub(super) fn answer(&self, step: &KeyStep) -> Result<KeyReport, SetupError> {
        let _storing = os::lock(&self.storing);
        if self.setup.has_next_keys() {
            return Err(SetupError::KeysWait);
        }
        let is_finished = match step {
            KeyStep::Report => false,
            KeyStep::Drain => self.api.queue.drain(),
            KeyStep::Take(files) => self.setup.store_next_keys(files).map(|()| false)?,
            KeyStep::Finish { kept, hashes } => self.finish(kept, hashes)?,
        };
        let (cluster, other_secrets) = (self.node.raft().cluster(), self.other_secrets());
        let (id, members) = (cluster.id, cluster.members.into_values().collect());
        let obstacle = if matches!(step, KeyStep::Report) { self.obstacle() } else { None };
        let is_guarded = self.is_guarded;
        Ok(KeyReport { id, members, is_finished, obstacle, is_guarded, other_secrets })
    }

    fn obstacle(&self) -> Option<String> {
        let unwritable = self.setup.check_space_for_keys().err().map(|error| error.to_string());
        unwritable.or_else(|| Some(self.node.monitor().restart_error()?.trim_end().to_owned()))
    }

    /// Performs [`KeyStep::Finish`]. Returns `true` once this node sees the step as complete; the
    /// command repeats the step until then.
    fn finish(&self, kept: &[String], hashes: &[String; 2]) -> Result<bool, SetupError> {
        // Change the passwords in the replicated cluster state too, because a user's record there
        // overrides the new users file.
        let set_passwords = |state: &mut ClusterState| {
            for (name, hash) in FIRST_USERS.into_iter().zip(hashes) {
                ClusterUser::replace_password(state, name, hash);
            }
            Ok::<(), SetupError>(())
        };
        let mut others = self.node.raft().cluster().members;
        others.retain(|id, _| !kept.contains(id));
        if self.node.raft().is_leader() {
            if self
                .node
                .cluster_state()
                .change(self.node.request(), "rekey", &Patience::default(), set_passwords)
                .is_err()
            {
                return Ok(false);
            }
            for id in others.keys() {
                self.node
                    .admin()
                    .remove(id)
                    .map_err(|error| SetupError::Refused(error.to_string()))?;
            }
        }
        let state = self.node.cluster_state().get();
        let mut wanted = ClusterState::clone(&state);
        set_passwords(&mut wanted)?;
        let is_current =
            self.node.raft().cluster().leader.is_some() && self.node.raft().is_caught_up();
        Ok(is_current && others.is_empty() && wanted == *state)
    }

    fn other_secrets(&self) -> BTreeSet<String> {
        let mut lines = self.flag_secrets.clone();
        for user in self.api.all_users.listing().users {
            let name = user.username.as_str();
            if name != crate::common::auth::EVERYBODY && !FIRST_USERS.contains(&name) {
                lines.insert(format!(
                    "the password of user {name:?}, or its hash: quorlite users password NAME"
                ));
            }
            if user.tokens != 0 {
                lines.insert(format!(
                    "hashes of the tokens of user {name:?}: quorlite users token NAME --revoke all"
                ));
            }
        }
        let targets = TargetSpec::all_in(&self.node.cluster_state().get());
        lines.extend(targets.iter().filter(|target| target.has_secret()).map(|target| {
            format!(
                "the keys of the target {}: revoke them, then quorlite backups add",
                target.place()
            )
        }));
        if self.node.cluster_state().setting_values().get(Setting::CDC) != CDC_OFF {
            lines.insert("the credentials for the cdc-config endpoint".to_owned());
        }
        lines
    }
}
