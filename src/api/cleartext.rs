//! Keeps a request that arrived over TLS off unencrypted links between nodes.
//!
//! The node that the client has called marks such a request with a header, which stays on it when
//! it is forwarded. If the link to the leader has no TLS, a follower redirects the client to the
//! leader instead of forwarding. `-allow-cleartext` turns this off.

use super::cluster::peers::Peers;
use super::encode::reply;
use super::forward::Leader;
use crate::common::http::{Reply, Request};
use crate::common::settings::{ClusterState, TlsOnly};
use crate::node::Handle;

const OVER_TLS_HEADER: &str = "X-QUORLITE-OVER-TLS";

/// The end of every message about a request that was not passed on.
pub(super) const REMEDY: &str =
    "restart all nodes with -node-cert and -node-key, or with -allow-cleartext";

/// Records whether a client's request has arrived over TLS.
pub(super) fn mark_transport(request: &mut Request<'_>, has_tls: bool) {
    request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(OVER_TLS_HEADER));
    // The client of a Unix socket, which has no TLS, has the unspecified address.
    if has_tls && !request.peer.ip().is_unspecified() {
        request.headers.push((OVER_TLS_HEADER.to_owned(), "1".to_owned()));
    }
}

pub(super) fn is_over_tls(request: &Request<'_>) -> bool {
    request.header(OVER_TLS_HEADER).is_some()
}

/// Whether no part of the request may be sent to the node at this Raft address.
pub(super) fn must_not_send_to(request: &Request<'_>, node: &Handle, raft_address: &str) -> bool {
    is_over_tls(request) && node.cluster_settings().would_expose(raft_address)
}

/// Must be called in each change that stores a secret from the request, unless the request
/// allows cleartext.
pub(super) fn protect_secret(request: &Request<'_>, state: &mut ClusterState) {
    if is_over_tls(request) {
        TlsOnly::put(state);
    }
}

/// The response to a request that must not be forwarded to `leader`. Unlike 301, status 307
/// makes HTTP libraries keep the method and the body.
pub(super) fn refer_to(request: &Request<'_>, peers: &Peers, leader: &Leader) -> Reply {
    let text = |step: &str| {
        format!(
            "nothing was done: this node does not forward an HTTPS request to the leader \
             unencrypted. {step}, or {REMEDY}"
        )
    };
    if peers.leader_scheme() != "https" || leader.http_address.is_empty() {
        return reply::text(503, &text("Enable HTTPS on the leader"));
    }
    let Request { path, query, .. } = request;
    reply::text(307, &text(&format!("Send it to {}", leader.http_address)))
        .with("Location", reply::location("https", &leader.http_address, path, query))
}
