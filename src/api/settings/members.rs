//! The node-to-node call `settings`, with which one member asks another about a user or a value,
//! waits until it has applied a change, or confirms a ticket (see `cluster::tickets`).
//!
//! This module also decides whether secrets may be sent between the members.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::cluster::peers::{Peers, SETTINGS_ANSWER_MAX, SETTINGS_CALL};
use crate::api::cluster::tickets::MemberTickets;
use crate::api::encode::errors::ApiError;
use crate::common::auth::Users;
use crate::common::settings::calls::{
    RecordsAnswer, SettingsQuery, TicketAnswer, UserAnswer, ValueAnswer,
};
use crate::common::settings::{ClusterState, Setting, SettingValues};
use crate::integrations::cdc;
use crate::node::{Handle, Member, Network, RaftStatus, StateStore};

/// The polling interval while waiting for a change to be applied. It is negligible compared with
/// the duration of a command.
pub(in crate::api) const POLL_EVERY: Duration = Duration::from_millis(10);

/// Answers questions about this node's own users and values, and puts them to all members.
pub(crate) struct SettingsQueries {
    raft: Arc<RaftStatus>,
    network: Arc<Network>,
    cluster_state: Arc<StateStore>,
    peers: Arc<Peers>,
    tickets: Arc<MemberTickets>,
    users: Arc<Users>,
    /// Whether the Raft listener requires the cluster secret.
    has_secret: bool,
    /// Whether the Raft listener requires a client certificate.
    verifies_nodes: OnceLock<bool>,
    /// The user of `-join-as`.
    join_as: OnceLock<String>,
}

impl SettingsQueries {
    pub(in crate::api) fn new(
        node: &Handle,
        peers: Arc<Peers>,
        tickets: Arc<MemberTickets>,
        users: Arc<Users>,
        has_secret: bool,
    ) -> Self {
        let (verifies_nodes, join_as) = (OnceLock::new(), OnceLock::new());
        Self {
            raft: Arc::clone(node.raft()),
            network: Arc::clone(node.network()),
            cluster_state: Arc::clone(node.cluster_state()),
            peers,
            tickets,
            users,
            has_secret,
            verifies_nodes,
            join_as,
        }
    }

    pub(crate) fn set_join_user(&self, name: &str) {
        self.join_as.get_or_init(|| name.to_owned());
    }

    pub(crate) fn set_verifies_nodes(&self, verifies: bool) {
        self.verifies_nodes.get_or_init(|| verifies);
    }

    pub(in crate::api) fn is_join_user_refused(&self) -> bool {
        self.join_as.get().is_some_and(|name| self.users.refuses_join_as(name))
    }

    /// Returns the digests with which members compare their users. A digest of plaintext passwords
    /// would help an attacker to guess them, so it is included only if the passwords themselves
    /// could safely be sent, and if the cluster secret or a certificate prevents outsiders from
    /// requesting it.
    pub(in crate::api) fn user_digests(&self) -> Vec<String> {
        let mut digests = self.users.digests().to_vec();
        let is_guarded = self.has_secret || self.verifies_nodes.get() == Some(&true);
        let is_private = is_guarded && check_secret_transit(&self.network, &self.raft).is_ok();
        if !is_private && self.users.has_only_plain_passwords() {
            digests.pop();
        }
        digests
    }

    /// Returns the values that are effective on this node under `state`, without secrets, so that
    /// the members can compare them.
    pub(in crate::api) fn value_summaries(&self, state: &ClusterState) -> BTreeMap<String, String> {
        let local = self.cluster_state.setting_values();
        let values = SettingValues::new(&local.flags, local.is_founder, state);
        let summary =
            |value: Value| if value.is_object() { cdc::summary(&value) } else { value.to_string() };
        Setting::ALL
            .iter()
            .map(|setting| (setting.name.to_owned(), summary(values.get(*setting))))
            .collect()
    }

    /// Handles the call `settings`.
    pub(in crate::api) fn answer(&self, request: &Value) -> Value {
        match SettingsQuery::deserialize(request) {
            Ok(SettingsQuery::Ticket { ticket }) => {
                json!(TicketAnswer { is_own: self.tickets.is_held(&ticket) })
            }
            Ok(SettingsQuery::Records { records }) => {
                let differ = self.cluster_state.get().differing_records(&records);
                json!(RecordsAnswer { differ })
            }
            Ok(SettingsQuery::Value { value: name }) => {
                let value = self.value_summaries(&self.cluster_state.get()).remove(&name);
                json!(ValueAnswer { value })
            }
            Ok(SettingsQuery::User { user }) => json!(UserAnswer {
                is_in_file: self.users.is_in_file(&user),
                joins_as: self.join_as.get() == Some(&user),
                is_open: !self.users.are_enforced(),
            }),
            Ok(SettingsQuery::Version { version }) => {
                await_state(&self.cluster_state, version);
                json!({})
            }
            Err(_) => json!({}),
        }
    }

    /// Sends the call `settings` to all members, and returns the responses of those that replied.
    pub(super) fn ask_all<T: DeserializeOwned>(&self, request: &SettingsQuery) -> Vec<(Member, T)> {
        let request = &json!(request);
        let local_response = || self.answer(request);
        let responses = self
            .peers
            .ask_all(SETTINGS_CALL, request, SETTINGS_ANSWER_MAX, &local_response)
            .into_iter();
        responses
            .filter_map(|(member, response)| Some((member, T::deserialize(response).ok()?)))
            .collect()
    }
}

/// Fails unless the members communicate over TLS or loopback, so that secrets can be sent
/// safely.
pub(in crate::api) fn check_secret_transit(
    network: &Network,
    raft: &RaftStatus,
) -> Result<(), ApiError> {
    match network.cleartext_address() {
        Some(address) if raft.cluster().members.len() > 1 => {
            let message = format!(
                "nothing was changed: a secret would cross the network unencrypted, because \
                 the Raft address {address} has no TLS. Set -node-cert and -node-key, or \
                 override this check with --allow-cleartext"
            );
            Err(ApiError::Text(409, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Waits for a limited time until this node has applied version `wanted` of the cluster state.
pub(super) fn await_state(store: &StateStore, wanted: u64) {
    let began = Instant::now();
    while store.get().version() < wanted && began.elapsed() < SETTINGS_ANSWER_MAX {
        thread::sleep(POLL_EVERY);
    }
}
