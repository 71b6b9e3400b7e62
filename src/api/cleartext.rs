//! Keeps a request that arrived over TLS off unencrypted links between nodes.
//!
//! The node that the client has called marks such a request with a header, which stays on it when
//! it is forwarded. If the link to the leader has no TLS, a follower redirects the client to the
//! leader instead of forwarding. `-allow-cleartext` turns this off.

use super::Api;
use super::call::RouteCall;
use super::encode::reply;
use super::forward::Leader;
use super::remote::location;
use crate::common::http::{Reply, Request};
use crate::common::settings::{ClusterState, TlsOnly};

const OVER_TLS_HEADER: &str = "X-QUORLITE-OVER-TLS";

/// The end of every message about a request that was not passed on.
pub(super) const REMEDY: &str =
    "restart all nodes with -node-cert and -node-key, or with -allow-cleartext";

impl Api {
    /// Records whether a client's request has arrived over TLS.
    pub(super) fn mark_transport(&self, request: &mut Request<'_>) {
        request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(OVER_TLS_HEADER));
        // The client of a Unix socket, which has no TLS, has the unspecified address.
        if self.settings.tls.is_some() && !request.peer.ip().is_unspecified() {
            request.headers.push((OVER_TLS_HEADER.to_owned(), "1".to_owned()));
        }
    }
}

impl RouteCall<'_, '_> {
    pub(super) fn is_over_tls(&self) -> bool {
        self.request.header(OVER_TLS_HEADER).is_some()
    }

    /// Whether no part of this request may be sent to the node at this Raft address.
    pub(super) fn must_not_send_to(&self, raft_address: &str) -> bool {
        self.is_over_tls() && self.node.cluster_settings().would_expose(raft_address)
    }

    /// Must be called in each change that stores a secret from this request, unless the request
    /// allows cleartext.
    pub(super) fn protect_secret(&self, state: &mut ClusterState) {
        if self.is_over_tls() {
            TlsOnly::put(state);
        }
    }

    /// The response to a request that must not be forwarded to `leader`. Unlike 301, status 307
    /// makes HTTP libraries keep the method and the body.
    pub(super) fn refer_to(&self, leader: &Leader) -> Reply {
        let text = |step: &str| {
            format!(
                "nothing was done: this node does not forward an HTTPS request to the leader \
                 unencrypted. {step}, or {REMEDY}"
            )
        };
        if self.api.leader_scheme() != "https" || leader.http_address.is_empty() {
            return reply::text(503, &text("Enable HTTPS on the leader"));
        }
        let Request { path, query, .. } = &*self.request;
        reply::text(307, &text(&format!("Send it to {}", leader.http_address)))
            .with("Location", location("https", &leader.http_address, path, query))
    }
}
