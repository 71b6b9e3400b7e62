//! The node-to-node calls that the settings routes rely on.
//!
//! `ask_all` sends a call to all members in parallel. The call `settings` lets one member ask
//! another about a user or a value, wait until it has applied a change, or confirm a ticket. A
//! ticket is a token that a member keeps while one of its requests is in flight, so that the
//! receiver can call back and verify the sender.
//!
//! This module also decides whether secrets may be sent between the members.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::founder::FounderStatus;
use crate::api::Api;
use crate::api::encode::errors::ApiError;
use crate::api::forward::NodeCallError;
use crate::common::auth::Users;
use crate::common::os;
use crate::common::settings::calls::{
    RecordsAnswer, SettingsQuery, TicketAnswer, UserAnswer, ValueAnswer,
};
use crate::node::Member;
use crate::recovery::restore::StoredSettings;

const SETTINGS_CALL: &str = "settings";

/// The timeout for a member's response. Applying a change needs a checkpoint, which takes time on a
/// slow SD card, but an unreachable host delays every change by this long.
pub(in crate::api) const SETTINGS_ANSWER_MAX: Duration = Duration::from_secs(3);

/// The polling interval while waiting for a change to be applied. It is negligible compared with
/// the duration of a command.
pub(in crate::api) const POLL_EVERY: Duration = Duration::from_millis(10);

/// Restored settings that wait for their load; see `restore`.
pub(in crate::api) struct WaitingSettings {
    pub(super) ticket: String,
    pub(super) author: String,
    pub(super) settings: StoredSettings,
}

/// Facts that only this node knows, and that other members may ask it about.
#[derive(Default)]
pub(in crate::api) struct LocalFacts {
    /// The tickets of this node's requests in flight: the digests of changes that it is forwarding
    /// for clients on its own host, and the tokens with which it copies undo records from other
    /// members.
    pub(in crate::api) tickets: Mutex<BTreeSet<String>>,
    /// On the host that ran `init`: whether the cluster's copies of its configuration are current.
    pub(in crate::api) founder: FounderStatus,
    /// On the leader: the settings of a restore whose data has not arrived yet.
    pub(in crate::api) waiting_settings: Mutex<Option<WaitingSettings>>,
    /// The user of `-join-as`.
    join_as: OnceLock<String>,
    /// Whether the Raft listener requires a client certificate.
    verifies_nodes: OnceLock<bool>,
}

impl Api {
    /// Returns the users, or `None` if this node has none and so checks no login.
    pub(crate) fn users(&self) -> Option<&Users> {
        self.all_users.are_enforced().then_some(&*self.all_users)
    }

    pub(crate) fn set_join_user(&self, name: &str) {
        self.local_facts.join_as.get_or_init(|| name.to_owned());
    }

    pub(crate) fn set_verifies_nodes(&self, verifies: bool) {
        self.local_facts.verifies_nodes.get_or_init(|| verifies);
    }

    pub(in crate::api) fn is_join_user_refused(&self) -> bool {
        self.local_facts.join_as.get().is_some_and(|name| self.all_users.refuses_join_as(name))
    }

    /// Returns the digests with which members compare their users. A digest of plaintext passwords
    /// would help an attacker to guess them, so it is included only if the passwords themselves
    /// could safely be sent, and if the cluster secret or a certificate prevents outsiders from
    /// requesting it.
    pub(in crate::api) fn user_digests(&self) -> Vec<String> {
        let mut digests = self.all_users.digests().to_vec();
        let is_guarded =
            self.settings.secret.is_some() || self.local_facts.verifies_nodes.get() == Some(&true);
        let is_private = is_guarded && self.check_secret_transit().is_ok();
        if !is_private && self.all_users.has_only_plain_passwords() {
            digests.pop();
        }
        digests
    }

    /// Fails unless the members communicate over TLS or loopback, so that secrets can be sent
    /// safely.
    pub(in crate::api) fn check_secret_transit(&self) -> Result<(), ApiError> {
        match self.node.cleartext_address() {
            Some(address) if self.node.cluster().members.len() > 1 => {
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

    pub(crate) fn answer_settings(&self, request: &Value) -> Value {
        match SettingsQuery::deserialize(request) {
            Ok(SettingsQuery::Ticket { ticket }) => {
                json!(TicketAnswer {
                    is_own: os::lock(&self.local_facts.tickets).contains(&ticket)
                })
            }
            Ok(SettingsQuery::Records { records }) => {
                let differ = self.node.cluster_state().get().differing_records(&records);
                json!(RecordsAnswer { differ })
            }
            Ok(SettingsQuery::Value { value: name }) => {
                let value = self.value_summaries(&self.node.cluster_state().get()).remove(&name);
                json!(ValueAnswer { value })
            }
            Ok(SettingsQuery::User { user }) => json!(UserAnswer {
                is_in_file: self.all_users.is_in_file(&user),
                joins_as: self.local_facts.join_as.get() == Some(&user),
                is_open: self.users().is_none(),
            }),
            Ok(SettingsQuery::Version { version }) => {
                self.await_state(version);
                json!({})
            }
            Err(_) => json!({}),
        }
    }

    /// Waits for a limited time until this node has applied version `wanted` of the cluster state.
    pub(super) fn await_state(&self, wanted: u64) {
        let began = Instant::now();
        while self.node.cluster_state().get().version() < wanted
            && began.elapsed() < SETTINGS_ANSWER_MAX
        {
            thread::sleep(POLL_EVERY);
        }
    }

    /// Asks the member with this id whether it has issued `ticket`. Returns false for an unknown
    /// id.
    pub(in crate::api) fn has_ticket(
        &self,
        id: &[u8],
        ticket: &str,
    ) -> Result<bool, NodeCallError> {
        let mut members = self.node.cluster().members.into_values();
        let Some(member) = members.find(|member| member.id.as_bytes() == id) else {
            return Ok(false);
        };
        self.ask_ticket(&member, ticket.to_owned(), SETTINGS_ANSWER_MAX)
    }

    pub(super) fn ask_ticket(
        &self,
        member: &Member,
        ticket: String,
        timeout: Duration,
    ) -> Result<bool, NodeCallError> {
        let request = json!(SettingsQuery::Ticket { ticket });
        let response = self.ask_within(&member.raft_address, SETTINGS_CALL, &request, timeout)?;
        Ok(TicketAnswer::deserialize(response).is_ok_and(|response| response.is_own))
    }

    /// Sends the call `settings` to all members, and returns the responses of those that replied.
    pub(super) fn ask_about_settings<T: DeserializeOwned>(
        &self,
        request: &SettingsQuery,
    ) -> Vec<(Member, T)> {
        let request = &json!(request);
        let local_response = || self.answer_settings(request);
        let responses =
            self.ask_all(SETTINGS_CALL, request, SETTINGS_ANSWER_MAX, &local_response).into_iter();
        responses
            .filter_map(|(member, response)| Some((member, T::deserialize(response).ok()?)))
            .collect()
    }

    /// Sends a call to all members in parallel, using `local_response` for this node. Returns each
    /// member with its response, or with `null` if the call failed.
    pub(in crate::api) fn ask_all(
        &self,
        call: &str,
        request: &Value,
        timeout: Duration,
        local_response: &(dyn Fn() -> Value + Sync),
    ) -> Vec<(Member, Value)> {
        let cluster = self.node.cluster();
        let ask = |member: &Member| {
            if member.id == cluster.id {
                return local_response();
            }
            self.ask_within(&member.raft_address, call, request, timeout).unwrap_or_default()
        };
        thread::scope(|scope| {
            let all = cluster.members.values();
            let threads: Vec<_> =
                all.map(|member| (member.clone(), scope.spawn(move || ask(member)))).collect();
            threads
                .into_iter()
                .map(|(member, handle)| (member, handle.join().unwrap_or_default()))
                .collect()
        })
    }
}
