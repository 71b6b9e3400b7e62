//! Builds the HTTP client for calls to other services, such as object stores and collectors.

use ureq::Agent;
use ureq::config::{Config, ConfigBuilder};
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};

use crate::{proxy, tls};

/// The common settings. The caller adds timeouts, and the proxy from [`proxy::find`].
///
/// Redirects are not followed, because credentials are meant for one host.
pub(crate) fn config() -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .user_agent(concat!("quorlite/", env!("CARGO_PKG_VERSION")))
        .accept("*/*")
        .proxy(None)
}

/// Creates a client for http and https. Fails if a file of `trust` is unusable.
pub(crate) fn agent(config: Config, trust: &tls::Trust) -> Result<Agent, tls::Unusable> {
    let layer = tls::Layer::new(trust)?;
    let chain =
        ().chain(proxy::Forwarding)
            .chain(ConnectProxyConnector::default())
            .chain(TcpConnector::default())
            .chain(layer);
    Ok(Agent::with_parts(config, chain, DefaultResolver::default()))
}
