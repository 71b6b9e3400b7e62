//! Calls a URL after each good backup, so that a monitor notices when the calls end.

use std::io;
use std::time::Duration;

use ureq::Agent;
use ureq::http::Uri;

use crate::fields::ConfigError;
use crate::os::{Sleeper, Worker};
use crate::{outbound, proxy, tls};

/// A monitor answers at once. A stop waits no longer than [`STOP_MAX`] for it.
const CALL_MAX: Duration = Duration::from_secs(10);
const STOP_MAX: Duration = Duration::from_secs(1);

/// A lost call would raise a false alarm, so it is repeated after these pauses.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(20)];

#[derive(Clone)]
pub(super) struct Heartbeat {
    agent: Agent,
    /// It is a secret, because whoever knows it can silence the monitor.
    url: Uri,
}

#[derive(Debug, thiserror::Error)]
enum Unheard {
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error("it answers with status {0}")]
    Status(u16),
}

impl Heartbeat {
    pub(super) fn new(url: &str) -> Result<Self, ConfigError> {
        let url = outbound::web_url(url.trim())
            .ok_or_else(|| ConfigError::rule("heartbeat must be a URL with http:// or https://"))?;
        let proxy = proxy::find(&url).map_err(ConfigError::rule)?;
        let config = outbound::config().proxy(proxy).timeout_global(Some(CALL_MAX));
        let agent = outbound::agent(config.max_idle_connections(0).build(), &tls::Trust::default());
        Ok(Self { agent: agent.map_err(ConfigError::rule)?, url })
    }

    /// Starts a thread that calls the URL whenever it is woken. `report` gets each failure, and
    /// `None` for a success.
    pub(super) fn start(
        self,
        report: impl Fn(Option<String>) + Send + 'static,
    ) -> io::Result<Worker> {
        Worker::spawn("heartbeat", STOP_MAX, move |sleeper: &Sleeper| {
            while sleeper.0.recv().is_ok() {
                let (mut called, mut pauses) = (self.call(), PAUSES.into_iter());
                while called.is_err() && pauses.next().is_some_and(|pause| sleeper.sleep(pause)) {
                    called = self.call();
                }
                let host = self.url.host().unwrap_or_default();
                let failure = called.err().map(|why| {
                    format!("the backup is good, but its heartbeat did not reach {host}: {why}")
                });
                failure.iter().for_each(|failure| log::warn!("{failure}"));
                report(failure);
            }
        })
    }

    fn call(&self) -> Result<(), Unheard> {
        let mut request = self.agent.get(&self.url);
        if let Some(login) = outbound::login(&self.url) {
            request = request.header("Authorization", login);
        }
        let status = request.call()?.status();
        if status.is_success() { Ok(()) } else { Err(Unheard::Status(status.as_u16())) }
    }
}
