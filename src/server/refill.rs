//! Runs a *refill* before the node starts: a member that has lost its database or identity fetches
//! them from its peers (see `node::refill`).
//!
//! A peer calls the member's Raft address back before it sends any data, so this module serves that
//! address in the meantime. All other requests get a 503.

use std::sync::Arc;
use std::time::Duration;

use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::error::{ServerError, to_error};
use super::peer_access::unrecognised;
use super::peers::{is_browser, json_reply, read_question, text};
use super::restart::AfterStop;
use super::supervisor;
use crate::common::http::{Handler, Listener, Reply, Request};
use crate::node::{Refill, Settings};
use crate::replication::transport::{self, LocalNode, Proved, SECRET_HEADER};

const RECOVERING: &str = "this node is recovering lost files from its peers";

/// Runs a refill if one is needed. Returns `None` if startup can continue. A signal interrupts the
/// refill with `Stop`, and a change of this host's address interrupts it with `Restart`.
pub(super) fn run(
    settings: &Settings,
    bind: &dyn Fn() -> Result<Listener, ServerError>,
    has_moved: &dyn Fn() -> bool,
    signals: &mut Signals,
) -> Result<Option<AfterStop>, ServerError> {
    let Some((refill, _lock)) = Refill::if_needed(settings) else { return Ok(None) };
    let own = LocalNode::new(String::new(), settings.cluster.secret.clone());
    let own = own.with_keys(settings.cluster.keys.clone());
    let handler = Arc::new(RefillHandler { refill, own });
    let server = bind()?.start("node", handler.clone()).map_err(to_error)?;
    let mut end = None;
    supervisor::with_watchdog(|| {
        handler.refill.run(&mut || {
            if signals.pending().any(|signal| signal != SIGHUP) {
                end = Some(AfterStop::Stop);
            } else if end.is_none() && has_moved() {
                log::warn!("this machine's address has changed: restarting");
                end = Some(AfterStop::Restart);
            }
            end.is_some()
        });
    });
    server.shutdown(Duration::ZERO);
    Ok(end)
}

struct RefillHandler {
    refill: Refill,
    /// Checks the cluster's secret and keys in each request.
    own: LocalNode,
}

impl RefillHandler {
    fn answer_peer(&self, request: &mut Request<'_>) -> Option<Reply> {
        let name = request.path.strip_prefix("/node/")?.to_owned();
        let (question, keys) = (read_question(request)?, self.own.keys());
        if name == "hello" {
            return Some(json_reply(&keys.answer_hello(&question)));
        }
        // `info` gives this node the address of a source for its database.
        let cluster = self.refill.cluster().unwrap_or_default();
        if name != "ticket" && keys.check(&cluster, request) != Proved::Member {
            return Some(unrecognised(text(503, RECOVERING)));
        }
        Some(json_reply(&self.refill.answer(&name, &question)?))
    }
}

impl Handler for RefillHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let is_peer = self.own.admits(request.header(SECRET_HEADER)) && !is_browser(request);
        let answer = if is_peer { self.answer_peer(request) } else { None };
        transport::marked(answer.unwrap_or_else(|| text(503, RECOVERING)))
    }
}
