//! Ensures that the history routes list every write that was acknowledged before the request.
//!
//! A follower or a newly elected leader may not have applied the latest writes. Before listing
//! them, a leader therefore confirms its leadership, and a follower forwards the request to the
//! leader. A node that cannot reach a leader lists what it has, because the history is needed most
//! during an outage.

use std::time::Duration;

use crate::api::call::RouteCall;
use crate::api::params::{Params, QueryFlag};
use crate::api::remote::{ForwardBody, ForwardKind};
use crate::common::http::Reply;
use crate::node::Level;

/// The timeout for confirming leadership. A leader that takes longer is about to lose its
/// leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// How long a follower waits for the leader to confirm its leadership and return the page.
const FORWARD_MAX: Duration = Duration::from_secs(5);

/// Returns `Ok` if this node should serve the requested page of history itself. `Err` holds the
/// page as returned by the leader.
pub(super) fn ensure_current(call: &mut RouteCall<'_, '_>) -> Result<(), Reply> {
    let (_, applied) = call.node.progress();
    if (1..=applied).contains(&call.params.index) || call.has(QueryFlag::NoLeader) {
        return Ok(());
    }
    // A new leader may not have applied the latest writes yet, and an old leader may have been
    // replaced without knowing it.
    if call.node.is_leader() && call.node.await_leader(Level::Linearizable, CONFIRM_MAX).is_ok() {
        return Ok(());
    }
    if !call.node.has_leader() {
        return Ok(());
    }
    let mut params = Params::default();
    (params.given_timeout, params.origin) = (Some(FORWARD_MAX), call.params.origin);
    let mut call = RouteCall { request: call.request, params: &params, admission: None, ..*call };
    match call.forward_unless_leader(ForwardBody::AsSent(&[]), ForwardKind::Small) {
        Err(page) if page.status == 200 => Err(page),
        Ok(()) | Err(_) => Ok(()),
    }
}
