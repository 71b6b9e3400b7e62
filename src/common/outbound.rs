//! The settings and the connection code that all outgoing HTTP clients share, on top of ureq.
//!
//! [`CoalescingSocket`] is a transport below ureq and TLS. It sends the head and a small body of a
//! request in one packet.

use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use socket2::{SockRef, TcpKeepalive};
use ureq::config::{AutoHeaderValue, Config, ConfigBuilder};
use ureq::http::Uri;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, Connector, LazyBuffers, NextTimeout, TcpConnector, Transport,
    time,
};
use ureq::{Agent, Error, RequestBuilder, Timeout};

use crate::common::auth::Credentials;
use crate::common::os::{self, SendWindow, SpinWait};
use crate::common::tls;

/// The stack size of a thread that resolves a name.
const STACK_BYTES: usize = 512 << 10;

/// The most bytes that are held back to be sent with the rest of their request. Beyond this,
/// copying costs more than a second packet.
const UNSENT_BYTES_MAX: usize = 16 << 10;

/// Size limit for a response head, and the size of the input buffer. The buffer must not be larger:
/// after a late `100 Continue`, ureq counts all buffered bytes as the head.
const HEAD_BYTES_MAX: usize = 128 << 10;

/// The common settings. The caller adds timeouts, and the proxy from [`super::proxy::find`].
///
/// Redirects are not followed, because credentials are meant for one host.
pub(crate) fn config() -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .http_status_as_error(false)
        .max_response_header_size(HEAD_BYTES_MAX)
        .input_buffer_size(HEAD_BYTES_MAX)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .user_agent(concat!("quorlite/", env!("CARGO_PKG_VERSION")))
        .accept("*/*")
        .proxy(None)
}

/// The settings for a single connection to another node. They add no automatic headers.
pub(crate) fn node_config() -> ConfigBuilder<AgentScope> {
    config()
        .user_agent(AutoHeaderValue::None)
        .accept(AutoHeaderValue::None)
        .accept_encoding(AutoHeaderValue::None)
        .max_idle_connections(1)
        .max_idle_connections_per_host(1)
}

/// Creates a client for http and https. Fails if a file in `trust` is unusable.
pub(crate) fn agent(config: Config, trust: &tls::Trust) -> Result<Agent, tls::Unusable> {
    Ok(agent_with(config, tls::Layer::new(trust)?))
}

pub(crate) fn agent_with(config: Config, layer: tls::Layer) -> Agent {
    Agent::with_parts(config, connector(layer), NameResolver)
}

/// The resolver of ureq, which starts a thread for each request, but only for hosts with a name.
#[derive(Debug)]
pub(crate) struct NameResolver;

impl Resolver for NameResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        mut timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        if uri.host().is_some_and(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()) {
            timeout.after = time::Duration::NotHappening;
        }
        DefaultResolver::default().resolve(uri, config, timeout)
    }
}

/// Parses a URL with `http://` or `https://`.
pub(crate) fn web_url(text: &str) -> Option<Uri> {
    text.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
}

/// Adds an `Authorization` header if the URL contains a user. This is not left to ureq, which would
/// not decode `%40` in a password.
pub(crate) fn log_in<B>(request: RequestBuilder<B>, url: &Uri) -> RequestBuilder<B> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let Some((user, _)) = authority.rsplit_once('@') else { return request };
    request.header("Authorization", authorization(user))
}

/// Converts the percent-encoded `user:password` of a URL to the value of an `Authorization` header.
pub(crate) fn authorization(user: &str) -> String {
    let (name, password) = user.split_once(':').unwrap_or((user, ""));
    let [name, password] =
        [name, password].map(|text| percent_decode_str(text).decode_utf8_lossy());
    Credentials::header(&name, &password)
}

/// Connects directly or through a proxy.
pub(crate) fn connector(layer: tls::Layer) -> impl Connector {
    ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(layer)
}

/// Resolves `host:port` within `wait_max`. A name is resolved on a separate thread, because the
/// system resolver has no timeout parameter.
pub(crate) fn resolve(address: &str, wait_max: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (name, (sender, receiver)) = (address.to_owned(), oneshot::channel());
    os::spawn_with_stack("resolve", STACK_BYTES, move || {
        drop(sender.send(name.to_socket_addrs()));
    })?;
    let addresses = receiver.recv_timeout(wait_max).unwrap_or(Err(ErrorKind::TimedOut.into()))?;
    let addresses = Vec::from_iter(addresses);
    if addresses.is_empty() { Err(ErrorKind::NotFound.into()) } else { Ok(addresses) }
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

/// A TCP transport for ureq that combines small writes.
#[derive(Debug)]
pub(crate) struct CoalescingSocket {
    pub(crate) stream: Arc<TcpStream>,
    buffers: LazyBuffers,
    /// Buffered output, which is sent before the next read. ureq writes the head and the body
    /// separately, and each write would wake the peer.
    unsent: Vec<u8>,
    /// The timeouts currently set on the socket, cached because setting one is a system call.
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
    spin: SpinWait,
    window: SendWindow,
}

impl CoalescingSocket {
    pub(crate) fn new(stream: TcpStream, config: &Config) -> Self {
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        let (stream, unsent, spin) = (Arc::new(stream), Vec::new(), SpinWait::default());
        Self {
            stream,
            buffers,
            unsent,
            read_timeout: None,
            write_timeout: None,
            spin,
            window: SendWindow::default(),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let sent = send(&self.stream, &mut self.window, &self.unsent, self.write_timeout);
        self.unsent.clear();
        sent
    }
}

impl Drop for CoalescingSocket {
    fn drop(&mut self) {
        // Send what is left, because no read follows a TLS alert, and the alert tells the peer why
        // the handshake failed.
        if !self.unsent.is_empty() {
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            rustix::net::send(&*self.stream, &self.unsent, flags).ok();
        }
    }
}

impl Transport for CoalescingSocket {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let timeout = timeout.for_write();
        let time = timeout.not_zero().map(|time| *time);
        if time != self.write_timeout {
            self.stream.set_write_timeout(time)?;
            self.write_timeout = time;
        }
        if self.unsent.len() + amount <= UNSENT_BYTES_MAX {
            self.unsent.extend_from_slice(&self.buffers.output()[..amount]);
            return Ok(());
        }
        self.flush().map_err(|error| failure(error, timeout))?;
        let sent = send(&self.stream, &mut self.window, &self.buffers.output()[..amount], time);
        sent.map_err(|error| failure(error, timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let timeout = timeout.for_read();
        self.flush().map_err(|error| failure(error, timeout))?;
        let time = timeout.not_zero().map(|time| *time);
        if time != self.read_timeout {
            self.stream.set_read_timeout(time)?;
            self.read_timeout = time;
        }
        let count = loop {
            match self.spin.read(&self.stream, self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read.map_err(|error| failure(error, timeout))?,
            }
        };
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    /// Whether the connection is reusable: not closed, and without unexpected input.
    fn is_open(&mut self) -> bool {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        rustix::net::recv(&*self.stream, &mut [0], flags) == Err(Errno::AGAIN)
    }
}

/// Writes all of `bytes` as fast as `window` allows. `timeout` applies to each part.
fn send(
    mut stream: &TcpStream,
    window: &mut SendWindow,
    mut bytes: &[u8],
    timeout: Option<Duration>,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = window.reserve(stream, bytes.len(), timeout.unwrap_or(Duration::MAX));
        let (part, rest) = bytes.split_at(count.ok_or(ErrorKind::WouldBlock)?);
        stream.write_all(part)?;
        bytes = rest;
    }
    Ok(())
}

fn failure(error: io::Error, timeout: NextTimeout) -> Error {
    match error.kind() {
        ErrorKind::WouldBlock => Error::Timeout(timeout.reason),
        _ => Error::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use ureq::unversioned::transport::TransportAdapter;
    use ureq::unversioned::transport::time::Instant;

    use super::*;

    #[test]
    fn body_after_100_continue_does_not_count_as_head() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let serve = move || {
            let mut stream = listener.accept().unwrap().0;
            let head =
                b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 999999\r\n\r\n";
            stream.write_all(&[&head[..], &vec![7; 999_999]].concat()).unwrap();
            io::copy(&mut stream, &mut io::sink()).ok();
        };
        drop(os::spawn("service", serve).unwrap());
        let config = config().build();
        assert!(config.input_buffer_size() <= config.max_response_header_size());
        let answer = agent(config, &tls::Trust::default()).unwrap().get(url).call().unwrap();
        assert_eq!(answer.into_body().read_to_vec().unwrap().len(), 999_999);
    }

    #[test]
    fn a_password_in_the_url_is_decoded() {
        let url = Uri::from_static("http://u:p%40x@host/");
        let request = log_in(ureq::get(&url), &url);
        assert_eq!(request.headers_ref().unwrap()["Authorization"], "Basic dTpwQHg=");
    }

    #[test]
    fn small_and_large_writes_arrive_in_order_also_without_a_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = CoalescingSocket::new(stream, &config().build());
        let mut socket = TransportAdapter::new(socket.boxed(), Arc::new(Instant::now));
        let parts = [vec![1; 100], vec![2; UNSENT_BYTES_MAX], vec![3; 7]];
        parts.iter().for_each(|part| socket.write_all(part).unwrap());
        drop(socket);
        let mut arrived = Vec::new();
        listener.accept().unwrap().0.read_to_end(&mut arrived).unwrap();
        assert_eq!(arrived, parts.concat());
    }
}
