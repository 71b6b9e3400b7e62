//! The entry point of the HTTP server: binding, the accept loop and shutdown.
//!
//! `Listener` is a bound socket, and starting it yields a `Server`. One thread accepts connections,
//! registers them in `http::registry` and passes them to `http::pool`. That thread never waits for
//! a read from a client or a write to one. After an accept error, such as running out of file
//! descriptors, it evicts an idle connection, pauses and continues.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};

use super::connection::{self, ListenerState};
use super::counters::{Count, Counters, Tally};
use super::limits::{ACCEPT_PAUSE, ACCEPT_PAUSE_MAX, BACKLOG, KEEPALIVE, Limits, THREADS_SPARE};
use super::pool::{ServeFn, ThreadPool};
use super::registry::{ClientSocket, SocketRegistry};
use super::types::Handler;
use crate::common::os;
use crate::common::tls::Doorkeeper;

/// The response at the connection limit. It is static because memory may be scarce.
const TOO_MANY: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nServer: quorlite\r\n\
    Content-Type: text/plain; charset=utf-8\r\nRetry-After: 1\r\nContent-Length: 46\r\n\
    Connection: close\r\n\r\nthere are too many connections, try again soon";

/// How long a new connection waits at the connection limit for another one to become idle. A burst
/// of new connections briefly fills all slots, although most of their requests finish quickly.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a waiting connection checks for a free slot.
const SLOT_POLL: Duration = Duration::from_millis(1);

/// After a wait for a slot has timed out, connections at the limit are refused without waiting for
/// this long. A client that keeps its slots busy can therefore delay the others only for a small
/// share of the time.
const NO_WAIT_FOR: Duration = Duration::from_secs(30);

/// The placeholder address for a Unix socket and its clients.
const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// A bound socket that is not serving yet.
pub struct Listener {
    sockets: Vec<Socket>,
    address: SocketAddr,
    limits: Limits,
    /// The live counters for metrics.
    tally: Arc<Tally>,
    /// Starts the TLS session of each connection; `None` for plain HTTP.
    tls_acceptor: Option<Arc<Doorkeeper>>,
}

impl Listener {
    /// Binds `host:port`. The host is a name, an IPv4 address, a bracketed IPv6 address, or empty
    /// for all interfaces. A name uses its first address that can be bound, IPv4 before IPv6.
    pub fn bind(address: &str, limits: Limits) -> io::Result<Self> {
        Self::bind_tcp(address, limits, false)
    }

    /// Like `bind`. With `may_be_absent`, the address need not be assigned to this host yet.
    pub(crate) fn bind_tcp(address: &str, limits: Limits, may_be_absent: bool) -> io::Result<Self> {
        let mut last_error = io::Error::new(ErrorKind::NotFound, "the name has no address");
        for candidate in resolve(address).map_err(|error| listen_error(address, &error))? {
            match bind(candidate, may_be_absent) {
                Ok(socket) => {
                    let address = socket.local_addr()?.as_socket().unwrap_or(candidate);
                    let (sockets, tally) = (vec![socket], Arc::default());
                    return Ok(Self { sockets, address, limits, tally, tls_acceptor: None });
                }
                Err(error) => last_error = error,
            }
        }
        Err(listen_error(address, &last_error))
    }

    /// Binds a Unix socket that only this user can open. Its clients have the address 0.0.0.0, which no
    /// other client has.
    pub(crate) fn bind_unix(path: &Path, limits: Limits) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        os::socket_file::with_short_path(path, |path| socket.bind(&SockAddr::unix(path)?))?;
        // Nobody can connect before `listen`.
        os::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        socket.listen(BACKLOG)?;
        let sockets = vec![socket];
        Ok(Self {
            sockets,
            address: UNIX_ADDRESS,
            limits,
            tally: Arc::default(),
            tls_acceptor: None,
        })
    }

    /// Also listens on 127.0.0.1, unless the bound address is a loopback or wildcard address.
    pub(crate) fn add_localhost(&mut self) -> io::Result<()> {
        let (ip, local) = (self.address.ip(), (Ipv4Addr::LOCALHOST, self.address.port()));
        if !ip.is_loopback() && !ip.is_unspecified() {
            self.sockets.push(bind(local.into(), false)?);
        }
        Ok(())
    }

    /// Enables TLS for all connections.
    #[must_use]
    pub fn encrypted(self, doorkeeper: Arc<Doorkeeper>) -> Self {
        Self { tls_acceptor: Some(doorkeeper), ..self }
    }

    /// Returns the bound address, with the actual port if 0 was requested.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the live counters.
    pub fn tally(&self) -> Arc<Tally> {
        Arc::clone(&self.tally)
    }

    /// Starts serving until the server is shut down or dropped. `name` prefixes the thread names.
    pub fn start(self, name: &str, handler: Arc<dyn Handler>) -> io::Result<Server> {
        self.serve(name, handler, false)
    }

    /// Like [`Self::start`], but large responses do not delay other traffic on a slow link.
    pub(crate) fn start_paced(self, name: &str, handler: Arc<dyn Handler>) -> io::Result<Server> {
        self.serve(name, handler, true)
    }

    fn serve(self, name: &str, handler: Arc<dyn Handler>, is_paced: bool) -> io::Result<Server> {
        let Self { sockets, limits, tally, tls_acceptor, .. } = self;
        let registry = SocketRegistry::new(Arc::clone(&tally));
        let shared =
            Arc::new(ListenerState { handler, limits, registry, tally, tls_acceptor, is_paced });
        let worker = Arc::clone(&shared);
        let threads_max = shared.limits.connections_max + THREADS_SPARE;
        // `link` is an accepted connection, a `ClientSocket`.
        let work: ServeFn = Box::new(move |link, head| connection::serve(&worker, &link, head));
        let pool = ThreadPool::new(name, threads_max, Arc::clone(&shared.tally), work);
        // Dropping `waker` makes `stop_signal` reach EOF, which stops the accept thread.
        let (waker, stop_signal) = UnixStream::pair()?;
        let acceptor = Acceptor {
            listeners: sockets,
            stop_signal,
            shared: Arc::clone(&shared),
            pool: Arc::clone(&pool),
            spare: File::open("/dev/null").ok(),
            wait_timed_out_at: None,
        };
        let thread = os::spawn_small(&format!("{name}-accept"), move || acceptor.run())?;
        Ok(Server { shared, pool, running: Some((thread, waker)) })
    }
}

/// A running listener. Dropping it shuts it down with no grace period.
pub struct Server {
    shared: Arc<ListenerState>,
    pool: Arc<ThreadPool>,
    /// The accept thread, and the socket that is closed to stop that thread.
    running: Option<(JoinHandle<()>, UnixStream)>,
}

impl Server {
    /// Returns a snapshot of the counters.
    pub fn counters(&self) -> Counters {
        self.shared.tally.snapshot()
    }

    /// Stops accepting and closes idle connections. Requests in flight get up to `grace` to finish,
    /// with `Connection: close`. Any remaining connections are then closed.
    pub fn shutdown(mut self, grace: Duration) {
        self.stop(grace);
    }

    fn stop(&mut self, grace: Duration) {
        let Some((acceptor, waker)) = self.running.take() else { return };
        drop(waker);
        if acceptor.join().is_err() {
            log::error!("the accept thread panicked");
        }
        self.shared.registry.close(grace);
        self.pool.close();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop(Duration::ZERO);
    }
}

/// State of the accept thread.
struct Acceptor {
    listeners: Vec<Socket>,
    /// Reaches EOF when the server stops.
    stop_signal: UnixStream,
    shared: Arc<ListenerState>,
    pool: Arc<ThreadPool>,
    /// A reserved file descriptor. It is released when the process runs out of descriptors, so that
    /// clients can still get a 503.
    spare: Option<File>,
    /// When a wait for a connection slot last timed out.
    wait_timed_out_at: Option<Instant>,
}

impl Acceptor {
    fn run(mut self) {
        let mut failures = 0;
        for turn in (0..self.listeners.len()).cycle() {
            if !self.wait_for_client() {
                return;
            }
            // Reopening the spare descriptor can fail if another thread holds the last free one, so
            // retry here, before the next accept. Otherwise a new connection could take the next
            // free descriptor, and without a spare, later clients could be neither accepted nor
            // refused.
            if self.spare.is_none() {
                self.spare = File::open("/dev/null").ok();
            }
            match self.listeners[turn].accept() {
                Ok((socket, peer)) => {
                    failures = 0;
                    self.shared.tally.increment(Count::Accepted);
                    // A Unix socket supports the same calls as a TCP socket, so both use
                    // `TcpStream`.
                    self.admit(socket.into(), peer.as_socket().unwrap_or(UNIX_ADDRESS));
                }
                Err(error) if is_transient(error.kind()) => {}
                Err(error) => {
                    self.shared.tally.increment(Count::AcceptErrors);
                    if failures == 0 {
                        log::warn!("cannot accept connections: {error}");
                    }
                    if !self.shared.registry.evict_idle() {
                        self.refuse_with_spare();
                    }
                    if self.is_stopped_within(os::backoff(ACCEPT_PAUSE, ACCEPT_PAUSE_MAX, failures))
                    {
                        return;
                    }
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Registers a connection and hands it to a thread, or rejects it.
    fn admit(&mut self, socket: TcpStream, peer: SocketAddr) {
        let registered = self.register(socket, peer);
        let registry = &self.shared.registry;
        match registered {
            Ok(link) => {
                if let Err(link) = self.pool.serve(link) {
                    self.refuse(&link.tcp);
                    registry.remove(&link);
                    // Free the thread of an idle connection for the client's next attempt.
                    registry.evict_idle();
                }
            }
            Err(socket) => self.refuse(&socket),
        }
    }

    /// Registers a connection, waiting briefly for a slot if the limit is reached. Returns the
    /// socket as the error if no slot becomes free.
    fn register(
        &mut self,
        mut socket: TcpStream,
        peer: SocketAddr,
    ) -> Result<Arc<ClientSocket>, TcpStream> {
        let ListenerState { registry, limits, .. } = &*self.shared;
        let began = Instant::now();
        let may_wait = self.wait_timed_out_at.is_none_or(|at| began - at >= NO_WAIT_FOR);
        loop {
            socket = match registry.admit(socket, peer, limits) {
                Err(socket) if may_wait => socket,
                registered => return registered,
            };
            if began.elapsed() >= SLOT_WAIT_MAX || self.is_stopped_within(SLOT_POLL) {
                self.wait_timed_out_at = Some(Instant::now());
                return Err(socket);
            }
        }
    }

    /// Sends a 503 without blocking. Sends nothing on a TLS listener, which would need a handshake.
    fn refuse(&self, mut socket: &TcpStream) {
        self.shared.tally.increment(Count::Refused);
        if self.shared.tls_acceptor.is_some() {
            return;
        }
        let written = socket.set_nonblocking(true).and_then(|()| socket.write_all(TOO_MANY));
        if written.is_ok() {
            // Read pending input, because closing with unread bytes sends a reset that may overtake
            // the response. Errors do not matter here.
            let _discarded = socket.read(&mut [0; 4096]);
            socket.shutdown(Shutdown::Write).ok();
        }
    }

    /// Uses the spare descriptor to reject waiting clients that would otherwise hang. Called when
    /// there is no descriptor left and no idle connection to evict.
    fn refuse_with_spare(&mut self) {
        self.spare = None;
        for _ in 0..BACKLOG {
            let waiting = self.listeners.iter().find_map(|listener| listener.accept().ok());
            let Some((socket, _)) = waiting else { break };
            self.refuse(&socket.into());
        }
        self.spare = File::open("/dev/null").ok();
    }

    /// Waits for a connection. Returns false when the server stops.
    fn wait_for_client(&self) -> bool {
        let mut polled = vec![PollFd::new(&self.stop_signal, PollFlags::IN)];
        polled.extend(self.listeners.iter().map(|listener| PollFd::new(listener, PollFlags::IN)));
        // If `poll` is interrupted or out of memory, continue and let `accept` report the error.
        rustix::event::poll(&mut polled, None).is_err() || polled[0].revents().is_empty()
    }

    fn is_stopped_within(&self, pause: Duration) -> bool {
        let mut polled = [PollFd::new(&self.stop_signal, PollFlags::IN)];
        let pause = Timespec::try_from(pause).expect("a pause is under a second");
        rustix::event::poll(&mut polled, Some(&pause)).is_ok_and(|ready| ready > 0)
    }
}

/// Whether an accept error is transient or affects only one client.
fn is_transient(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::WouldBlock
            | ErrorKind::Interrupted
            | ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
    )
}

/// The addresses that `host:port` may mean, in the order in which to try them.
fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some(port) = address.strip_prefix(':') {
        let port = port.parse().map_err(|_| ErrorKind::InvalidInput)?;
        let all = [IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::UNSPECIFIED)];
        return Ok(all.map(|host| SocketAddr::new(host, port)).to_vec());
    }
    let mut addresses: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    Ok(addresses)
}

/// Creates the listening socket. Accepted sockets inherit its options on Linux and the BSDs.
fn bind(address: SocketAddr, may_be_absent: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    if may_be_absent {
        // Linux applies IP_FREEBIND to sockets of IPv6 too.
        socket.set_freebind_v4(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn listen_error(address: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_host_means_all_interfaces() {
        let addresses = resolve(":4001").unwrap();
        assert_eq!(addresses[0].to_string(), "[::]:4001");
        assert_eq!(addresses[1].to_string(), "0.0.0.0:4001");
        assert_eq!(resolve("[::1]:4001").unwrap()[0].to_string(), "[::1]:4001");
        assert!(resolve("4001").is_err());
        assert!(resolve(":x").is_err());
    }

    #[test]
    fn overload_reply_has_correct_content_length() {
        let text = str::from_utf8(TOO_MANY).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{}", body.len());
    }
}
