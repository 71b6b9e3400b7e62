//! Distinguishes a frozen node from one that is waiting for a change or running a slow query.
//!
//! TCP cannot tell the difference, because the kernel keeps answering for a frozen process. When a
//! request with `TimeoutPolicy::WhileAlive` has received nothing for a while, a second connection
//! therefore sends `OPTIONS`, which every release answers immediately and without a password.

use std::io;
use std::time::Duration;

use ureq::http::{Request, Uri};
use ureq::{Agent, Error, Proxy, SendBody};

/// How long a node may be silent before it is probed, and also the timeout of the probe. Together
/// they detect a frozen node in under ten seconds.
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
        // Close the probe's connection, because a node does not allow enough connections for every
        // waiting client to hold two.
        let request = Request::options(&self.url).header("Connection", "close");
        let request = self.agent.configure_request(request.body(SendBody::none())?);
        let request = request.proxy(self.proxy.clone()).timeout_global(Some(SILENCE_MAX));
        let answered = self.agent.run(request.build());
        answered.map(drop).map_err(|_| Error::Io(io::Error::other("it has stopped answering")))
    }
}
