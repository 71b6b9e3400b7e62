//! Tells a node that stands still from one that waits for a change or runs a slow query.
//!
//! TCP cannot tell, because the kernel answers for a frozen process. So a second connection sends
//! `OPTIONS`, which every release answers at once and without a password.

use std::io;
use std::time::Duration;

use ureq::http::{Request, Uri};
use ureq::{Agent, Error, Proxy, SendBody};

/// The silence before a probe, and the time for its answer. Both together are below ten seconds.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct LivenessProbe {
    agent: Agent,
    url: Uri,
    proxy: Option<Proxy>,
}

impl LivenessProbe {
    pub(super) fn new(agent: &Agent, url: &Uri, proxy: Option<Proxy>) -> Self {
        Self { agent: agent.clone(), url: url.clone(), proxy }
    }

    /// Fails unless the node answers in time, with any status.
    pub(super) fn check(&self) -> Result<(), Error> {
        // A node has fewer than two connections for each waiter.
        let request = Request::options(&self.url).header("Connection", "close");
        let request = self.agent.configure_request(request.body(SendBody::none())?);
        let request = request.proxy(self.proxy.clone()).timeout_global(Some(SILENCE_MAX));
        let answered = self.agent.run(request.build());
        answered.map(drop).map_err(|_| Error::Io(io::Error::other("it has stopped answering")))
    }
}
