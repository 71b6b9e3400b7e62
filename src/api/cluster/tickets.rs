//! Lets a member verify who has sent a call, as anybody may be able to reach its Raft address.
//!
//! A *ticket* is a token that the sender keeps while its request is in flight: either a digest of
//! the request or a random value in it. The receiver calls the claimed sender back, with the call
//! `settings`, and asks whether it holds that ticket.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::peers::{Peers, SETTINGS_ANSWER_MAX, SETTINGS_CALL};
use crate::api::forward::NodeCallError;
use crate::common::os;
use crate::common::settings::calls::{SettingsQuery, TicketAnswer};
use crate::common::util::hex;
use crate::node::{Member, RaftStatus};

/// How long `confirm_sender` waits for the sender.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// Holds the tickets of this node's requests in flight, and has other members confirm theirs.
pub(in crate::api) struct MemberTickets {
    raft: Arc<RaftStatus>,
    peers: Arc<Peers>,
    held: Mutex<BTreeSet<String>>,
}

impl MemberTickets {
    pub(in crate::api) fn new(raft: Arc<RaftStatus>, peers: Arc<Peers>) -> Self {
        Self { raft, peers, held: Mutex::default() }
    }

    /// Holds `ticket` while `send` runs.
    pub(in crate::api) fn hold<T>(&self, ticket: &str, send: impl FnOnce() -> T) -> T {
        os::lock(&self.held).insert(ticket.to_owned());
        let response = send();
        os::lock(&self.held).remove(ticket);
        response
    }

    pub(in crate::api) fn is_held(&self, ticket: &str) -> bool {
        os::lock(&self.held).contains(ticket)
    }

    /// Asks the member with this id whether it holds `ticket`. Returns false for an unknown id.
    pub(in crate::api) fn is_held_by(
        &self,
        id: &[u8],
        ticket: &str,
    ) -> Result<bool, NodeCallError> {
        let mut members = self.raft.cluster().members.into_values();
        let Some(member) = members.find(|member| member.id.as_bytes() == id) else {
            return Ok(false);
        };
        self.ask(&member, ticket.to_owned(), SETTINGS_ANSWER_MAX)
    }

    /// Adds this node's id and a random value to `request`, and passes it to `send`. While `send`
    /// runs, a receiver can verify the request with [`Self::confirm_sender`].
    pub(in crate::api) fn with_ticket<T>(
        &self,
        mut request: Value,
        send: impl FnOnce(&Value) -> T,
    ) -> T {
        request["sender"] = json!(self.raft.cluster().id);
        request["name"] = json!(os::random_name());
        self.hold(&ticket_for(&request), || send(&request))
    }

    /// Calls back the member that `request` claims to come from. Returns `Some` if that member
    /// confirms it.
    pub(in crate::api) fn confirm_sender(&self, request: &Value) -> Option<()> {
        let sender = self.raft.cluster().members.remove(request["sender"].as_str()?)?;
        self.ask(&sender, ticket_for(request), CONFIRM_MAX).ok()?.then_some(())
    }

    fn ask(
        &self,
        member: &Member,
        ticket: String,
        timeout: Duration,
    ) -> Result<bool, NodeCallError> {
        let request = json!(SettingsQuery::Ticket { ticket });
        let response =
            self.peers.ask_within(&member.raft_address, SETTINGS_CALL, &request, timeout)?;
        Ok(TicketAnswer::deserialize(response).is_ok_and(|response| response.is_own))
    }
}

fn ticket_for(request: &Value) -> String {
    hex::encode(&Sha256::digest(request.to_string()))
}
