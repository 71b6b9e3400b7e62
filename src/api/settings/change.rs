//! The steps that are common to all routes that change the cluster state (the replicated users,
//! backup targets and settings): parse the request, authorise it, forward it to the leader, and
//! commit the change.
//!
//! A change needs a user with the permission `settings`. If anonymous callers have that permission,
//! as on a node without users, a caller without a login must also be on the host of a member. Only
//! the node that the client has called can check that.
//!
//! The leader cannot trust a header that claims this, because anybody may be able to reach its Raft
//! address. The forwarding member therefore records a *ticket*, which is a digest of the request,
//! for as long as it forwards the request. The leader computes the same digest and calls that
//! member back to confirm it.

use serde::de::{DeserializeOwned, IgnoredAny};
use sha2::{Digest as _, Sha256};

use super::members::check_secret_transit;
use crate::api::call::{EarlyReturn, RouteCall};
use crate::api::encode::errors::ApiError;
use crate::api::params::RequestOrigin;
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::auth::{Credentials, SETTINGS};
use crate::common::os;
use crate::common::settings::calls::SettingsQuery;
use crate::common::settings::{ClusterState, STATE_BYTES_MAX};
use crate::common::util::hex;
use crate::node::{Patience, StateError};

/// The header of a forwarded request. Its value is a random string, a space, and the hex-encoded id
/// of the forwarding member.
const TICKET_HEADER: &str = "X-QUORLITE-TICKET";

const ONLY_FROM_HOST: &str = "nothing was changed: without a login, users and settings can only be \
    changed from a member's own machine, and not through a proxy or a browser. Run the command \
    there, or log in as a user with the permission settings";

const UNCONFIRMED: &str = "nothing was changed: the leader cannot reach the member that has \
    forwarded this request. Try again, or run the command on the leader's machine";

/// Parses a JSON body, treating an empty body as `{}`. The error never quotes a value, because that
/// may be a secret.
pub(super) fn parse_request<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(if body.is_empty() { b"{}" } else { body })
        .map_err(|error| bad_json(&error))
}

fn bad_json(error: &serde_json::Error) -> ApiError {
    let mut message = error.to_string();
    let about_fields = ["missing field", "unknown field", "duplicate field"];
    if error.is_data() && !about_fields.iter().any(|start| message.starts_with(start)) {
        message =
            format!("a value of the wrong kind at line {} column {}", error.line(), error.column());
    }
    ApiError::Text(
        400,
        format!("nothing was changed: the body is not the expected JSON: {message}"),
    )
}

impl RouteCall<'_, '_> {
    /// Parses the JSON body, and checks that the caller may change settings. On a follower,
    /// forwards the request and returns the leader's response as `Err`.
    pub(super) fn settings_request<T: DeserializeOwned>(&mut self) -> Result<T, EarlyReturn> {
        Ok(self.secret_settings_request(|_| false)?.0)
    }

    /// Like [`Self::settings_request`], but a request for which `needs_privacy` is true is refused
    /// unless the members communicate over TLS or loopback. Also returns that value.
    pub(super) fn secret_settings_request<T: DeserializeOwned>(
        &mut self,
        needs_privacy: fn(&T) -> bool,
    ) -> Result<(T, bool), EarlyReturn> {
        let body = self.body()?;
        let request = parse_request(&body.bytes)?;
        let is_private = needs_privacy(&request);
        if is_private {
            check_secret_transit(self.node.network(), self.node.raft())?;
        }
        self.forward_settings(&body.bytes)?;
        Ok((request, is_private))
    }

    /// Returns `Ok` if the caller may change settings and this node is the leader. Otherwise `Err`
    /// holds the refusal, or the leader's response to the forwarded request.
    pub(super) fn forward_settings(&mut self, body: &[u8]) -> Result<(), EarlyReturn> {
        let is_client = self.params.origin == RequestOrigin::Client;
        let is_local = is_client && self.request.is_from_this_machine();
        if is_client {
            self.request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(TICKET_HEADER));
        }
        if is_local {
            let id = hex::encode(self.node.raft().cluster().id.as_bytes());
            self.request
                .headers
                .push((TICKET_HEADER.to_owned(), format!("{} {id}", os::random_name())));
        } else if !self.is_administrator() {
            self.check_ticket(body)?;
        }
        let (api, ticket) = (self.api, is_local.then(|| self.ticket(body)));
        let mut forward =
            || self.forward_unless_leader(ForwardBody::AsSent(body), ForwardKind::Settings);
        match ticket {
            Some(ticket) => Ok(api.tickets.hold(&ticket, forward)?),
            None => Ok(forward()?),
        }
    }

    fn is_administrator(&self) -> bool {
        let caller = Credentials::read(self.request.headers_named("Authorization"));
        self.api.all_users.grants_by_name(&caller, self.request.peer.ip(), SETTINGS)
    }

    /// Computes the request's ticket: a digest of the ticket header, method, path and body.
    fn ticket(&self, body: &[u8]) -> String {
        let header = self.request.header(TICKET_HEADER).unwrap_or_default();
        let head = format!("{header}\n{} {}\n", self.request.method, self.request.path);
        hex::encode(&Sha256::new_with_prefix(head).chain_update(body).finalize())
    }

    /// Asks the member specified in the ticket header to confirm that it is forwarding this
    /// request.
    fn check_ticket(&self, body: &[u8]) -> Result<(), ApiError> {
        let refusal = || ApiError::Text(403, ONLY_FROM_HOST.to_owned());
        let id = self
            .request
            .header(TICKET_HEADER)
            .and_then(|header| hex::decode(header.split_once(' ')?.1));
        match self.api.tickets.is_held_by(&id.ok_or_else(refusal)?, &self.ticket(body)) {
            Ok(true) => Ok(()),
            Ok(false) => Err(refusal()),
            Err(_) => Err(ApiError::NotDone(UNCONFIRMED.to_owned())),
        }
    }

    /// Changes the cluster state with one log entry. `edit` may run several times.
    pub(in crate::api) fn change_state<T>(
        &self,
        edit: impl FnMut(&mut ClusterState) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let patience = Patience {
            begin_by: os::now().checked_add(self.params.timeout()),
            client: Some((os::now(), self.gone())),
        };
        let result = self.node.cluster_state().change(
            self.node.request(),
            &self.author(),
            &patience,
            edit,
        )?;
        self.await_members();
        Ok(result)
    }

    /// Describes the caller for the log line of a change.
    pub(in crate::api) fn author(&self) -> String {
        let audit = self.audit.expect("only administrative routes change the cluster state");
        audit.author()
    }

    /// Waits for all members to apply a change, because the caller's next request may go to any of
    /// them.
    pub(super) fn await_members(&self) {
        let version = self.node.cluster_state().get().version();
        self.api.settings_queries.ask_all::<IgnoredAny>(&SettingsQuery::Version { version });
    }
}

impl From<StateError<Self>> for ApiError {
    fn from(error: StateError<Self>) -> Self {
        let message = match error {
            StateError::Refused(error) => return error,
            StateError::Propose(error) => return error.into(),
            StateError::TooLarge => format!(
                "users, targets and locks may use {STATE_BYTES_MAX} bytes together. Remove some"
            ),
        };
        Self::Text(409, format!("nothing was changed: {message}"))
    }
}
