//! Tracks the sockets of all open HTTP connections, so that the listener can enforce connection
//! limits, evict idle connections and shut down.
//!
//! A connection is *idle* until a complete request head has arrived, and then *busy* until its
//! response has been sent. Other threads close only idle connections, until the grace period of a
//! shutdown ends. Eviction skips a connection that has unread input, or that is too new to have
//! sent a request. One atomic state word per socket decides the race between closing the connection
//! and starting a request on it.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::RecvFlags;
use rustix::net::sockopt::set_socket_linger;

use super::counters::{Count, Tally};
use super::limits::Limits;
use crate::common::os;
use crate::common::os::network::address_group;

/// The state of a socket is `BUSY`, `CLOSED`, or the millisecond at which it became idle.
const BUSY: u64 = u64::MAX;
const CLOSED: u64 = u64::MAX - 1;

/// How long a new connection is safe from eviction. A client sends its request within this time
/// even on a busy host, and would not repeat a request that fails on a new connection.
const NEW_FOR_MILLISECONDS: u64 = 100;

/// A connection's socket and state, shared between threads.
pub(super) struct ClientSocket {
    pub(super) tcp: TcpStream,
    pub(super) peer: SocketAddr,
    /// Whether the current request uses HTTP/1.0.
    pub(super) is_http_1_0: AtomicBool,
    /// A value that a handler has attached with `Client::keep`. It is dropped with the connection.
    pub(super) attachment: OnceLock<Arc<dyn Any + Send + Sync>>,
    pub(super) tally: Arc<Tally>,
    id: u64,
    /// When the connection was accepted, in milliseconds since the server started.
    opened: u64,
    state: AtomicU64,
}

impl ClientSocket {
    /// Checks without blocking whether the client has closed or reset the connection.
    pub(super) fn is_gone(&self) -> bool {
        let gone = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
        self.poll(PollFlags::RDHUP, Duration::ZERO).is_ok_and(|events| events.intersects(gone))
    }

    /// Whether bytes have arrived that the connection's thread has yet to read.
    fn has_input(&self) -> bool {
        rustix::io::ioctl_fionread(&self.tcp).is_ok_and(|bytes| bytes > 0)
    }

    /// Waits up to `time` for the socket to become readable, or fails with `TimedOut`. A signal
    /// also ends the wait, so the next read may still find no data.
    pub(super) fn wait(&self, time: Duration) -> io::Result<()> {
        if time.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        match self.poll(PollFlags::IN, time) {
            Ok(events) if events.is_empty() => Err(ErrorKind::TimedOut.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Polls the socket for events. The timeout is capped at one day, which no caller reaches.
    fn poll(&self, wanted: PollFlags, time: Duration) -> rustix::io::Result<PollFlags> {
        let time = Timespec::try_from(time.min(Duration::from_secs(86_400))).expect("a day fits");
        let mut polled = [PollFd::new(&self.tcp, wanted)];
        rustix::event::poll(&mut polled, Some(&time)).map(|_| polled[0].revents())
    }

    /// Shuts down both directions, which wakes any blocked reader or writer.
    pub(super) fn shutdown(&self) {
        // This fails harmlessly if the client has already closed.
        self.tcp.shutdown(Shutdown::Both).ok();
    }

    /// Sends a TCP reset, which clients cannot mistake for the end of a message.
    pub(super) fn reset(&self) {
        if rustix::net::connect_unspec(&self.tcp).is_err() {
            // The reset then follows when the socket is dropped.
            self.reset_on_close(true).ok();
            self.tcp.shutdown(Shutdown::Read).ok();
        }
    }

    /// Sets whether closing the socket sends a reset. This also applies if the process is killed.
    pub(super) fn reset_on_close(&self, resets: bool) -> io::Result<()> {
        Ok(set_socket_linger(&self.tcp, resets.then_some(Duration::ZERO))?)
    }

    /// Closes the connection if it has stayed idle since `since`, and returns whether it was
    /// closed. A request that races with the close is not executed.
    fn close_if_idle(&self, since: u64) -> bool {
        let state = &self.state;
        let swapped = state.compare_exchange(since, CLOSED, Ordering::SeqCst, Ordering::SeqCst);
        if swapped.is_ok() {
            self.shutdown();
        }
        swapped.is_ok()
    }
}

/// Reads never block.
impl Read for &ClientSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (count, _) = rustix::net::recv(&self.tcp, buffer, RecvFlags::DONTWAIT)?;
        self.tally.add(Count::BytesIn, count as u64);
        Ok(count)
    }
}

/// These writes carry only TLS protocol messages, and block at most briefly. Responses go through
/// `TimedWriter`.
impl Write for &ClientSocket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buffer)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = loop {
            match (&self.tcp).write_vectored(parts) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        self.tally.add(Count::BytesOut, count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// All open connections of one server.
pub(super) struct SocketRegistry {
    open: Mutex<OpenSockets>,
    changed: Condvar,
    closing: AtomicBool,
    start: Instant,
    tally: Arc<Tally>,
}

#[derive(Default)]
struct OpenSockets {
    sockets: BTreeMap<u64, Arc<ClientSocket>>,
    /// The number of connections for each `address_group`.
    by_origin: BTreeMap<IpAddr, usize>,
    next_id: u64,
}

impl SocketRegistry {
    pub(super) fn new(tally: Arc<Tally>) -> Self {
        Self {
            open: Mutex::default(),
            changed: Condvar::new(),
            closing: AtomicBool::new(false),
            start: Instant::now(),
            tally,
        }
    }

    /// Registers a connection. At a limit, evicts the connection that has been idle longest, or
    /// returns the socket as the error if none can be evicted.
    pub(super) fn admit(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
        limits: &Limits,
    ) -> Result<Arc<ClientSocket>, TcpStream> {
        let origin = address_group(peer.ip());
        let mut open = os::lock(&self.open);
        let origin_count = open.by_origin.get(&origin).copied().unwrap_or(0);
        let has_capacity = if origin_count >= limits.connections_per_address_max {
            self.evict(&mut open, Some(origin))
        } else {
            open.sockets.len() < limits.connections_max || self.evict(&mut open, None)
        };
        if !has_capacity {
            return Err(socket);
        }
        let id = open.next_id;
        open.next_id += 1;
        let opened = self.now();
        let (attachment, state) = (OnceLock::new(), AtomicU64::new(opened));
        let link = Arc::new(ClientSocket {
            tcp: socket,
            peer,
            is_http_1_0: AtomicBool::new(false),
            attachment,
            tally: Arc::clone(&self.tally),
            id,
            opened,
            state,
        });
        open.sockets.insert(id, Arc::clone(&link));
        *open.by_origin.entry(origin).or_default() += 1;
        self.tally.increment(Count::Open);
        Ok(link)
    }

    /// Evicts the connection that has been idle longest, to free a file descriptor. Returns false
    /// if none can be evicted.
    pub(super) fn evict_idle(&self) -> bool {
        self.evict(&mut os::lock(&self.open), None)
    }

    fn evict(&self, open: &mut OpenSockets, origin_wanted: Option<IpAddr>) -> bool {
        let mut idle: Vec<(u64, u64)> = open
            .sockets
            .values()
            .filter(|socket| {
                origin_wanted.is_none_or(|wanted| address_group(socket.peer.ip()) == wanted)
            })
            .map(|socket| (socket.state.load(Ordering::SeqCst), socket.id))
            .filter(|&(since, _)| since < CLOSED)
            .collect();
        idle.sort();
        let now = self.now();
        for (since, id) in idle {
            let socket = &open.sockets[&id];
            let is_new = since == socket.opened && now - since < NEW_FOR_MILLISECONDS;
            if !is_new && !socket.has_input() && socket.close_if_idle(since) {
                self.tally.increment(Count::Evicted);
                self.forget(open, id);
                return true;
            }
        }
        false
    }

    /// Unregisters a connection. Its own thread calls this, even after an eviction.
    pub(super) fn remove(&self, socket: &ClientSocket) {
        self.forget(&mut os::lock(&self.open), socket.id);
    }

    fn forget(&self, open: &mut OpenSockets, id: u64) {
        let Some(socket) = open.sockets.remove(&id) else { return };
        let origin = address_group(socket.peer.ip());
        let left = open.by_origin.get(&origin).map_or(0, |count| count - 1);
        if left == 0 {
            open.by_origin.remove(&origin);
        } else {
            open.by_origin.insert(origin, left);
        }
        self.tally.decrement(Count::Open);
        self.changed.notify_all();
    }

    /// Marks a connection busy. Returns false if it was already closed.
    pub(super) fn mark_busy(&self, socket: &ClientSocket) -> bool {
        if socket.state.swap(BUSY, Ordering::SeqCst) == CLOSED {
            socket.state.store(CLOSED, Ordering::SeqCst);
            return false;
        }
        true
    }

    /// Marks a connection idle. Returns false during shutdown. The state is stored before `closing`
    /// is read, so a shutdown that is missed here sees the connection as idle.
    pub(super) fn mark_idle(&self, socket: &ClientSocket) -> bool {
        socket.state.store(self.now(), Ordering::SeqCst);
        !self.is_closing()
    }

    /// Whether the server is shutting down, in which case responses carry `Connection: close`.
    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    /// Closes idle connections, waits up to `grace` for busy ones, and resets any that are still
    /// busy.
    pub(super) fn close(&self, grace: Duration) {
        self.closing.store(true, Ordering::SeqCst);
        let open = os::lock(&self.open);
        for socket in open.sockets.values() {
            let since = socket.state.load(Ordering::SeqCst);
            if since < CLOSED {
                socket.close_if_idle(since);
            }
        }
        let waited = self.changed.wait_timeout_while(open, grace, |open| !open.sockets.is_empty());
        let (open, _) = waited.unwrap_or_else(PoisonError::into_inner);
        for socket in open.sockets.values() {
            if socket.state.load(Ordering::SeqCst) == BUSY {
                socket.reset();
            } else {
                socket.shutdown();
            }
        }
    }

    /// Milliseconds since the server started.
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(CLOSED - 1)
    }
}
