//! Listens on the Raft address while a starting node takes lost files from its peers.

use std::sync::Arc;
use std::time::Duration;

use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::error::{ServerError, to_error};
use super::peers::{is_browser, read_question, reply, text};
use super::supervisor;
use crate::http::{Handler, Listener, Reply, Request};
use crate::node::{Refill, Settings};
use crate::transport::{self, Own, SECRET_HEADER};

/// Does a refill if one is needed. Returns false if a signal has ended it.
pub(super) fn run(
    settings: &Settings,
    bind: &dyn Fn() -> Result<Listener, ServerError>,
    signals: &mut Signals,
) -> Result<bool, ServerError> {
    let Some((refill, _lock)) = Refill::needed(settings) else { return Ok(true) };
    let own = Own::new(String::new(), settings.cluster.secret.clone());
    let handler = Arc::new(RefillHandler { refill, own });
    let server = bind()?.start("node", handler.clone()).map_err(to_error)?;
    let mut is_stopped = false;
    supervisor::with_watchdog(|| {
        handler.refill.run(&mut || {
            is_stopped |= signals.pending().any(|signal| signal != SIGHUP);
            is_stopped
        });
    });
    server.shutdown(Duration::ZERO);
    Ok(!is_stopped)
}

struct RefillHandler {
    refill: Refill,
    own: Own,
}

impl Handler for RefillHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let is_peer = self.own.admits(request.header(SECRET_HEADER)) && !is_browser(request);
        let answer = if is_peer
            && let Some(name) = request.path.strip_prefix("/node/").map(str::to_owned)
            && let Some(question) = read_question(request)
            && let Some(answer) = self.refill.answer(&name, &question)
        {
            reply(200, "application/json", answer.to_string())
        } else {
            text(503, "this node is taking lost files from its peers")
        };
        transport::marked(answer)
    }
}
