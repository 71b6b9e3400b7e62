//! Asks all members at once, and answers their call `settings`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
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
use crate::auth::Users;
use crate::node::Member;
use crate::os;
use crate::settings::calls::{
    RecordsAnswer, SettingsQuestion, TicketAnswer, UserAnswer, ValueAnswer,
};

const SETTINGS_CALL: &str = "settings";

/// Applying a change takes a checkpoint on a slow card. A box that is off costs this each time.
pub(in crate::api) const SETTINGS_ANSWER_MAX: Duration = Duration::from_secs(3);

/// Far less than a command takes anyway.
pub(in crate::api) const LOOK_EVERY: Duration = Duration::from_millis(10);

/// What only this node can tell the leader.
#[derive(Default)]
pub(in crate::api) struct BoxFacts {
    /// The digests of the changes that this node is forwarding for clients on its own box, and
    /// the names under which it asks for the past of others.
    pub(in crate::api) tickets: Mutex<BTreeSet<String>>,
    pub(in crate::api) founder: FounderStatus,
    join_as: OnceLock<String>,
    /// Whether the Raft address demands a certificate.
    verifies_nodes: OnceLock<bool>,
}

impl Api {
    /// The users, unless this node is open.
    pub(crate) fn users(&self) -> Option<&Users> {
        self.all_users.are_enforced().then_some(&*self.all_users)
    }

    pub(crate) fn set_join_user(&self, name: &str) {
        self.box_facts.join_as.get_or_init(|| name.to_owned());
    }

    pub(crate) fn set_verifies_nodes(&self, verifies: bool) {
        self.box_facts.verifies_nodes.get_or_init(|| verifies);
    }

    pub(in crate::api) fn is_join_user_refused(&self) -> bool {
        self.box_facts.join_as.get().is_some_and(|name| self.all_users.refuses_join_of(name))
    }

    /// A digest of plain passwords would help to guess them. So it travels only as they may, and
    /// only where the cluster secret or a certificate keeps strangers from asking for it.
    pub(in crate::api) fn user_digests(&self) -> Vec<String> {
        let mut digests = self.all_users.digests().to_vec();
        let is_guarded =
            self.settings.secret.is_some() || self.box_facts.verifies_nodes.get() == Some(&true);
        let is_private = is_guarded && self.check_secret_transit().is_ok();
        if !is_private && self.all_users.has_only_plain_passwords() {
            digests.pop();
        }
        digests
    }

    /// Fails unless the members reach each other over TLS or loopback.
    pub(in crate::api) fn check_secret_transit(&self) -> Result<(), ApiError> {
        match self.address_in_clear() {
            Some(address) if self.node.cluster().members.len() > 1 => {
                let why = format!(
                    "nothing was changed: a secret would cross the network in the clear, because \
                     the Raft address {address} has no TLS. Set -node-cert and -node-key, or \
                     insist with --allow-cleartext"
                );
                Err(ApiError::Text(409, why))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The Raft address of a member that is on the network without TLS.
    pub(super) fn address_in_clear(&self) -> Option<String> {
        let mut addresses = self.node.cluster().members.into_values().map(|it| it.raft_address);
        addresses.find(|address| self.settings.caller.is_none() && !is_loopback(address))
    }

    pub(crate) fn answer_settings(&self, question: &Value) -> Value {
        match SettingsQuestion::deserialize(question) {
            Ok(SettingsQuestion::Ticket { ticket }) => {
                json!(TicketAnswer { is_own: os::lock(&self.box_facts.tickets).contains(&ticket) })
            }
            Ok(SettingsQuestion::Records { records }) => {
                let differ = self.node.cluster_state().get().differing_records(&records);
                json!(RecordsAnswer { differ })
            }
            Ok(SettingsQuestion::Value { value: name }) => {
                let value = self.value_summaries(&self.node.cluster_state().get()).remove(&name);
                json!(ValueAnswer { value })
            }
            Ok(SettingsQuestion::User { user }) => json!(UserAnswer {
                knows: self.all_users.knows(&user),
                joins_as: self.box_facts.join_as.get() == Some(&user),
                is_open: self.users().is_none(),
            }),
            Ok(SettingsQuestion::Version { version }) => {
                self.await_state(version);
                json!({})
            }
            Err(_) => json!({}),
        }
    }

    /// Waits a while for this node to apply that version of the state.
    pub(super) fn await_state(&self, wanted: u64) {
        let began = Instant::now();
        while self.node.cluster_state().get().version() < wanted
            && began.elapsed() < SETTINGS_ANSWER_MAX
        {
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Asks the member with this id whether a ticket is its own.
    pub(in crate::api) fn has_ticket(
        &self,
        id: &[u8],
        ticket: &str,
    ) -> Result<bool, NodeCallError> {
        let mut members = self.node.cluster().members.into_values();
        let Some(member) = members.find(|it| it.id.as_bytes() == id) else { return Ok(false) };
        self.ask_ticket(&member, ticket.to_owned(), SETTINGS_ANSWER_MAX)
    }

    pub(super) fn ask_ticket(
        &self,
        member: &Member,
        ticket: String,
        timeout: Duration,
    ) -> Result<bool, NodeCallError> {
        let question = json!(SettingsQuestion::Ticket { ticket });
        let answer = self.ask_within(&member.raft_address, SETTINGS_CALL, &question, timeout)?;
        Ok(TicketAnswer::deserialize(answer).is_ok_and(|it| it.is_own))
    }

    /// Returns the members that have answered.
    pub(super) fn ask_about_settings<T: DeserializeOwned>(
        &self,
        question: &SettingsQuestion,
    ) -> Vec<(Member, T)> {
        let question = &json!(question);
        let own = || self.answer_settings(question);
        let answers = self.ask_all(SETTINGS_CALL, question, SETTINGS_ANSWER_MAX, &own).into_iter();
        answers.filter_map(|(it, answer)| Some((it, T::deserialize(answer).ok()?))).collect()
    }

    /// Asks all members at once. Returns each with its answer, or with `null`.
    pub(in crate::api) fn ask_all(
        &self,
        call: &str,
        question: &Value,
        timeout: Duration,
        own_answer: &(dyn Fn() -> Value + Sync),
    ) -> Vec<(Member, Value)> {
        let cluster = self.node.cluster();
        let ask = |member: &Member| {
            if member.id == cluster.id {
                return own_answer();
            }
            self.ask_within(&member.raft_address, call, question, timeout).unwrap_or_default()
        };
        thread::scope(|scope| {
            let all = cluster.members.values();
            let asked: Vec<_> = all.map(|it| (it.clone(), scope.spawn(move || ask(it)))).collect();
            asked.into_iter().map(|(it, asked)| (it, asked.join().unwrap_or_default())).collect()
        })
    }
}

pub(in crate::api) fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().to_canonical().is_loopback())
}
