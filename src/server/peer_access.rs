//! Decides who may use the Raft address. Every request there passes through this module.
//!
//! A caller without the `-cluster-secret`, if one is set, is refused outright. Any other caller has
//! a `PeerTrust`. A stranger is refused everything except `hello` and `info`, which return no data,
//! and the membership calls, for which it needs a login with the right permission.
//!
//! Members need that login too if this node has `-auth`, as in rqlite. Otherwise a member can move,
//! leave or replace its disk without one, but cannot add another node id.

use std::sync::Arc;

use serde_json::Value;

use super::components::Components;
use super::peers::text;
use crate::api::Api;
use crate::common::auth::{CDC, CLOSED, Credentials, Needed, Permission, Users, Verdict};
use crate::common::config::Config;
use crate::common::http::{Reply, Request};
use crate::common::stats::{self, Stat};
use crate::node::{Neighbours, Node, Reach};
use crate::replication::transport::{HELLO_PATH, LocalNode, Proved, SECRET_HEADER, UNKNOWN_HEADER};

/// This and the next three lists hold the permissions of which a caller needs one: to add a voter,
/// to add a replica, and to remove either.
const VOTERS: &[Permission] = &[Permission::Join];
const REPLICAS: &[Permission] =
    &[Permission::Join, Permission::JoinReadOnly, Permission::JoinReadReplica];
const LEAVING_VOTER: &[Permission] = &[Permission::Join, Permission::Remove];
const LEAVING_REPLICA: &[Permission] =
    &[Permission::Join, Permission::JoinReadOnly, Permission::JoinReadReplica, Permission::Remove];

/// How far a caller is trusted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerTrust {
    /// It has the cluster secret or a verified certificate, or this node requires no login.
    Trusted,
    /// It has proved that it has a member's key.
    Member,
    Stranger,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the secret of this cluster (-cluster-secret) is missing or does not match")]
    Secret,
    #[error(
        "this node requires a login, and the calling node is not a member of its cluster. A new \
         node joins with -join and -join-as: see quorlite help users. If both are members, \
         stop the one that was offline, run quorlited forget DIR there, and start it with -join"
    )]
    Stranger,
    #[error("{0}")]
    Removed(String),
    #[error(
        "not authorized: this requires a user with the permission {0}. Start the node with \
         -join-as NAME, and with that user's password in its -auth file or in \
         -join-password-file FILE. To create such a user: quorlite users add NAME --perms join \
         > FILE"
    )]
    Login(&'static str),
    #[error(
        "not authorized: this requires a user with the permission cdc-hwm-update; specify one with \
         -cdc-as"
    )]
    CdcLogin,
    #[error("{0}")]
    Busy(&'static str),
    #[error("{}", CLOSED)]
    Throttled,
}

impl Refusal {
    pub(super) fn reply(&self) -> Reply {
        stats::add(Stat::TransportRefused, 1);
        let status = match self {
            Self::Secret | Self::Stranger | Self::Removed(_) => 403,
            Self::Login(_) | Self::CdcLogin => 401,
            Self::Busy(_) => 503,
            Self::Throttled => 429,
        };
        text(status, &self.to_string())
    }
}

/// Marks the reply to a caller that was not recognised, and whose request has had no effect.
pub(super) fn unrecognised(mut reply: Reply) -> Reply {
    reply.headers.push((UNKNOWN_HEADER, "1".into()));
    reply
}

pub(super) struct PeerAccess {
    own: Arc<LocalNode>,
    neighbours: Arc<Neighbours>,
    users: Arc<Users>,
    has_users_file: bool,
    /// Whether the listener requires a client certificate.
    pub(super) verifies_certificates: bool,
    /// Whether `/node/cdc` requires a login.
    guards_cdc: bool,
}

impl PeerAccess {
    pub(super) fn new(config: &Config, components: &Components, node: &Node, api: &Api) -> Self {
        let tls = &config.node_tls;
        Self {
            own: node.neighbours().own(),
            neighbours: node.neighbours(),
            users: Arc::clone(&api.all_users),
            has_users_file: components.users.is_some(),
            verifies_certificates: tls.identity.is_some() && tls.verifies_clients,
            guards_cdc: components.cdc_as.is_some(),
        }
    }

    pub(super) fn trust(&self, request: &Request<'_>) -> Result<PeerTrust, Refusal> {
        let secret = request.header(SECRET_HEADER);
        if !self.own.admits(secret) {
            self.own.complain(request.peer.ip(), secret);
            return Err(Refusal::Secret);
        }
        let has_secret = secret.is_some() && self.own.secret().is_some();
        let is_trusted = has_secret || self.verifies_certificates || !self.users.requires_login();
        // Even an open node checks the keys, because during an upgrade it may have to adopt the
        // shared key. The timeout of `info` is too short for a call in the other direction.
        let is_urgent = is_trusted || request.path == "/node/info";
        let is_member = request.path != HELLO_PATH && self.is_from_member(request, is_urgent);
        Ok(match (is_trusted, is_member) {
            (true, _) => PeerTrust::Trusted,
            (false, true) => PeerTrust::Member,
            (false, false) => PeerTrust::Stranger,
        })
    }

    /// Unless the answer `is_urgent`, finding it may take a call.
    fn is_from_member(&self, request: &Request<'_>, is_urgent: bool) -> bool {
        let keys = self.neighbours.keys();
        match keys.check(&self.own.cluster(), request) {
            Proved::Member => true,
            Proved::UnknownKey { key, address }
                if !is_urgent && self.neighbours.finds_key(&key, &address) =>
            {
                keys.add_guest(key);
                true
            }
            Proved::UnknownKey { .. } | Proved::Nothing => false,
        }
    }

    /// Whether a caller without any credentials can act as a member.
    pub(super) fn is_open(&self) -> bool {
        let cluster = self.own.cluster();
        let has_keys = cluster.is_empty() || self.neighbours.keys().can_refuse(&cluster);
        !self.verifies_certificates
            && self.own.admits(None)
            && !(has_keys && self.users.requires_login())
    }

    /// Checks the call `/node/<name>`.
    pub(super) fn authorize(
        &self,
        trust: PeerTrust,
        name: &str,
        question: &Value,
        request: &Request<'_>,
    ) -> Result<(), Refusal> {
        let (permissions, shown) = match self.neighbours.reach(name, question) {
            Reach::Nobody if trust == PeerTrust::Stranger => return Err(Refusal::Stranger),
            Reach::Nobody if name == "cdc" && self.guards_cdc => {
                return self.check_login(request, CDC, Refusal::CdcLogin);
            }
            Reach::Nobody => return Ok(()),
            Reach::Replicas => (REPLICAS, "join-read-only (or join)"),
            Reach::Voters => (VOTERS, "join"),
            Reach::LeavingReplica => (LEAVING_REPLICA, "join-read-only (or join, or remove)"),
            Reach::LeavingVoter => (LEAVING_VOTER, "join (or remove)"),
        };
        let is_exempt = match trust {
            PeerTrust::Trusted => true,
            PeerTrust::Member => self.neighbours.is_about_member(question),
            PeerTrust::Stranger => false,
        };
        // The founder has no `-join-as`, and must still get its key recorded after an upgrade.
        let needs_login = self.has_users_file && !self.neighbours.is_only_about_key(name, question);
        if needs_login || !is_exempt {
            let removal = self.neighbours.explain_removal(question);
            let refusal = removal.map_or(Refusal::Login(shown), Refusal::Removed);
            self.check_login(request, Needed::OneOf(permissions), refusal)?;
        }
        Ok(())
    }

    fn check_login(
        &self,
        request: &Request<'_>,
        needed: Needed<'_>,
        refusal: Refusal,
    ) -> Result<(), Refusal> {
        let caller = Credentials::read(request.headers_named("Authorization"));
        match self.users.check(&caller, request.peer.ip(), needed) {
            Verdict::Allowed => Ok(()),
            Verdict::Refused => Err(refusal),
            Verdict::Busy(reason) => Err(Refusal::Busy(reason)),
            Verdict::Closed(_) => Err(Refusal::Throttled),
        }
    }
}
