//! What all HTTP clients share: their settings, and how they connect.

mod socket;

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use crossbeam_channel::bounded;
use percent_encoding::percent_decode_str;
use socket2::{SockRef, TcpKeepalive};
use ureq::config::{AutoHeaderValue, Config, ConfigBuilder};
use ureq::http::Uri;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, Error, Timeout};

use crate::auth::Credentials;
use crate::{os, proxy, tls};

pub(crate) use socket::Socket;

/// The stack of a thread that resolves a name.
const STACK_BYTES: usize = 512 << 10;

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

/// The settings for one connection to another node. They add no header.
pub(crate) fn node_config() -> ConfigBuilder<AgentScope> {
    config()
        .user_agent(AutoHeaderValue::None)
        .accept(AutoHeaderValue::None)
        .accept_encoding(AutoHeaderValue::None)
        .max_idle_connections(1)
        .max_idle_connections_per_host(1)
}

/// Creates a client for http and https. Fails if a file of `trust` is unusable.
pub(crate) fn agent(config: Config, trust: &tls::Trust) -> Result<Agent, tls::Unusable> {
    Ok(Agent::with_parts(config, connector(tls::Layer::new(trust)?), DefaultResolver::default()))
}

/// Parses a URL with `http://` or `https://`.
pub(crate) fn web_url(text: &str) -> Option<Uri> {
    text.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
}

/// Builds the header for a URL with a user. ureq would not decode `%40` in a password.
pub(crate) fn login(url: &Uri) -> Option<String> {
    let (user, _) = url.authority()?.as_str().rsplit_once('@')?;
    let (name, password) = user.split_once(':').unwrap_or((user, ""));
    let [name, password] =
        [name, password].map(|text| percent_decode_str(text).decode_utf8_lossy());
    Some(Credentials::header(&name, &password))
}

/// Connects directly or through a proxy.
pub(crate) fn connector(layer: tls::Layer) -> impl Connector {
    ().chain(proxy::Forwarding)
        .chain(ConnectProxyConnector::default())
        .chain(TcpConnector::default())
        .chain(layer)
}

/// Resolves `host:port`. A name needs a thread, because the system resolver takes no timeout.
pub(crate) fn resolve(address: &str, wait_max: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (name, (sender, receiver)) = (address.to_owned(), bounded(1));
    os::spawn_with_stack("resolve", STACK_BYTES, move || {
        drop(sender.send(name.to_socket_addrs()));
    })?;
    let found = receiver.recv_timeout(wait_max).unwrap_or(Err(ErrorKind::TimedOut.into()))?;
    let found = Vec::from_iter(found);
    if found.is_empty() { Err(ErrorKind::NotFound.into()) } else { Ok(found) }
}

/// Connects to another node. The kernel probes an idle connection every `keepalive`.
pub(crate) fn dial(
    address: &SocketAddr,
    wait_max: Duration,
    keepalive: Duration,
) -> Result<TcpStream, Error> {
    let stream =
        TcpStream::connect_timeout(address, wait_max).map_err(|error| match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => Error::Timeout(Timeout::Connect),
            _ => Error::Io(error),
        })?;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(keepalive).with_interval(keepalive);
    SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_the_url_is_decoded() {
        assert_eq!(login(&Uri::from_static("http://u:p%40x@host/")).unwrap(), "Basic dTpwQHg=");
    }
}
