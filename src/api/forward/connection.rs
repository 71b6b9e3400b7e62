//! A ureq transport for forwarding requests to the leader, which tracks how much of a request was
//! sent.
//!
//! ureq formats and parses the HTTP messages, and this module does the socket I/O and TLS. A custom
//! transport is needed because a retry is safe only if the request was not fully sent, and because
//! waits must be cancellable. It resolves names only when connecting, uses no proxy and never
//! retries.
//!
//! The leader may respond before it has read a whole upload (invalid file, disk full). The
//! connection then stops relaying the upload, still reads the response, and is not reused.
//!
//! With TLS the guarantees are the same. Sending starts when the kernel accepts the first encrypted
//! byte. The leader cannot read a request whose last bytes were not accepted, because a partial
//! record cannot be decrypted. Records without application data, such as session tickets, are
//! consumed and not mistaken for a response.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Error, Timeout};

use crate::common::tls::{self, Caller, Session};
use crate::common::{os, outbound};

/// Interval between cancellation checks while waiting.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Timeout for a body transfer without progress. Even a slow backup sends some bytes, so a leader
/// that is silent this long has stopped or is unreachable.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Idle time before TCP keepalive probes, and the interval between them.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The errors of a connection that the other side has closed.
const CLOSED_BY_PEER: [ErrorKind; 3] =
    [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset, ErrorKind::ConnectionAborted];

/// A cancellation check, called with the target node's address. An error cancels the request.
pub type Watch = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// State shared between a connection and its user.
#[derive(Default)]
pub(super) struct SendSignals {
    /// A byte was handed to the kernel.
    pub(super) has_sent: AtomicBool,
    /// A write failed: the leader cannot have the whole request.
    has_failed_to_send: AtomicBool,
    /// Sending has stopped, but the response is still read.
    has_stopped_sending: AtomicBool,
    /// The response may arrive before the body is fully sent.
    is_upload: AtomicBool,
    /// The cancellation check of the current request, and the address to call it with.
    watch: Mutex<Option<(Watch, String)>>,
}

impl SendSignals {
    /// Resets the state for a new request.
    pub(super) fn begin(&self, is_upload: bool, watch: Option<(Watch, String)>) {
        self.has_sent.store(false, Ordering::Relaxed);
        self.has_failed_to_send.store(false, Ordering::Relaxed);
        self.has_stopped_sending.store(false, Ordering::Relaxed);
        self.is_upload.store(is_upload, Ordering::Relaxed);
        *os::lock(&self.watch) = watch;
    }

    /// Drops the cancellation check when the connection becomes idle.
    pub(super) fn set_idle(&self) {
        *os::lock(&self.watch) = None;
    }

    pub(super) fn has_sent(&self) -> bool {
        self.has_sent.load(Ordering::Relaxed)
    }

    pub(super) fn has_failed_to_send(&self) -> bool {
        self.has_failed_to_send.load(Ordering::Relaxed)
    }

    pub(super) fn has_stopped_sending(&self) -> bool {
        self.has_stopped_sending.load(Ordering::Relaxed)
    }

    /// Repeats `poll`, which may wait for the given time. Fails on timeout or cancellation.
    fn wait<T>(
        &self,
        timeout: NextTimeout,
        mut poll: impl FnMut(Duration) -> io::Result<Option<T>>,
    ) -> Result<T, Error> {
        let time_max = timeout.not_zero().map_or(STALL_MAX, |time| *time);
        let began = Instant::now();
        loop {
            let left = time_max.saturating_sub(began.elapsed());
            if let Some(result) = poll(left.min(POLL_EVERY))? {
                return Ok(result);
            }
            if began.elapsed() >= time_max {
                return Err(Error::Timeout(timeout.reason));
            }
            self.check_cancelled()?;
        }
    }

    fn check_cancelled(&self) -> Result<(), Error> {
        let watch = os::lock(&self.watch).clone();
        let result = watch.map_or(Ok(()), |(watch, address)| watch(&address));
        result.map_err(|reason| Error::Io(io::Error::other(reason)))
    }
}

/// Opens connections whose state is in `signals`.
#[derive(derive_more::Debug)]
#[debug("LeaderConnector")]
pub(super) struct LeaderConnector {
    pub(super) signals: Arc<SendSignals>,
    /// TLS configuration; `None` for plain TCP.
    pub(super) caller: Option<Arc<Caller>>,
}

impl Connector for LeaderConnector {
    type Out = LeaderConnection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<LeaderConnection>, Error> {
        let authority = details.uri.authority().ok_or(Error::HostNotFound)?;
        let time = details.timeout.not_zero().map_or(STALL_MAX, |time| *time);
        let deadline = Instant::now() + time;
        let stream = connect_first(authority.as_str(), deadline)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        let session = self.caller.as_ref().map(|caller| caller.session(authority.host()));
        let session = session.transpose()?.map(Box::new);
        let mut connection = LeaderConnection {
            stream,
            session,
            buffers,
            signals: Arc::clone(&self.signals),
            window: os::SendWindow::default(),
        };
        connection.handshake(deadline).map_err(|error| tls::not_begun(&error))?;
        Ok(Some(connection))
    }
}

/// Connects to the first reachable address of `host:port`, trying IPv4 addresses first.
fn connect_first(authority: &str, deadline: Instant) -> Result<TcpStream, Error> {
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut addresses =
        outbound::resolve(authority, left()).map_err(|error| match error.kind() {
            ErrorKind::TimedOut => Error::Timeout(Timeout::Resolve),
            // No thread could be started.
            ErrorKind::WouldBlock => Error::Io(error),
            _ => Error::HostNotFound,
        })?;
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut reached = Err(Error::HostNotFound);
    for address in &addresses {
        reached = reached.or_else(|_| match left() {
            Duration::ZERO => Err(Error::Timeout(Timeout::Connect)),
            left => outbound::dial(address, left, KEEPALIVE),
        });
    }
    reached
}

/// Leaves name resolution to [`LeaderConnector`], so that reused connections skip it.
#[derive(Debug)]
pub(super) struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// One connection.
#[derive(derive_more::Debug)]
#[debug("LeaderConnection({stream:?})")]
pub(super) struct LeaderConnection {
    pub(super) stream: TcpStream,
    /// The TLS session; `None` for plain TCP.
    pub(super) session: Option<Box<Session>>,
    pub(super) buffers: LazyBuffers,
    /// Limits how many bytes are handed to the kernel at a time.
    window: os::SendWindow,
    pub(super) signals: Arc<SendSignals>,
}

impl LeaderConnection {
    /// Waits until the socket is ready. Fails on timeout or cancellation.
    pub(super) fn wait(&self, flags: PollFlags, timeout: NextTimeout) -> Result<(), Error> {
        self.signals.wait(timeout, |time| Ok(self.is_ready(flags, time)?.then_some(())))
    }

    pub(super) fn is_ready(&self, flags: PollFlags, wait: Duration) -> io::Result<bool> {
        let mut polled = [PollFd::new(&self.stream, flags)];
        let wait = Timespec::try_from(wait).expect("half a second at most");
        match rustix::event::poll(&mut polled, Some(&wait)) {
            Ok(ready) => Ok(ready > 0),
            Err(Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn send(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let mut sent = 0;
        while sent < amount {
            let reserve = |time| Ok(self.window.reserve(&self.stream, amount - sent, time));
            let allowed = self.signals.wait(timeout, reserve)?;
            let rest = &self.buffers.output()[sent..sent + allowed];
            if let Some(session) = &mut self.session {
                sent += session.write(&[IoSlice::new(rest)])?;
                self.flush(timeout)?;
                continue;
            }
            match rustix::net::send(&self.stream, rest, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(count) => {
                    self.signals.has_sent.store(true, Ordering::Relaxed);
                    sent += count;
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => self.wait(PollFlags::OUT, timeout)?,
                Err(error) => return Err(Error::Io(error.into())),
            }
        }
        Ok(())
    }

    /// Completes the TLS handshake, if TLS is on, before `deadline`. Sends no request data.
    fn handshake(&mut self, deadline: Instant) -> io::Result<()> {
        let Some(mut session) = self.session.take() else { return Ok(()) };
        let socket = &mut NonBlockingSocket { stream: &self.stream, has_sent: None };
        loop {
            let flags = match send(&mut session, socket).and_then(|_| session.receive(socket)) {
                _ if !session.is_shaking_hands() && !session.wants_to_send() => break,
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => continue,
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if session.wants_to_send() => PollFlags::OUT,
                Err(_) => PollFlags::IN,
            };
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            self.is_ready(flags, left.min(Duration::from_millis(500)))?;
        }
        self.session = Some(session);
        Ok(())
    }

    /// Sends all pending TLS records.
    fn flush(&mut self, timeout: NextTimeout) -> Result<(), Error> {
        loop {
            let Some(session) = &mut self.session else { return Ok(()) };
            let has_sent = Some(&self.signals.has_sent);
            match send(session, &mut NonBlockingSocket { stream: &self.stream, has_sent }) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.wait(PollFlags::OUT, timeout)?;
                }
                Err(error) => return Err(Error::Io(error)),
            }
        }
    }

    /// Receives without blocking. Returns whether data or the end of the stream is available.
    fn has_input(&mut self) -> io::Result<bool> {
        let Some(session) = &mut self.session else {
            return self.is_ready(PollFlags::IN, Duration::ZERO);
        };
        let socket = &mut NonBlockingSocket { stream: &self.stream, has_sent: None };
        while !session.has_input() {
            match session.receive(socket) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                // A broken session counts as the end of the stream.
                Err(_) => return Ok(true),
            }
        }
        Ok(true)
    }

    fn receive(&mut self, timeout: NextTimeout) -> Result<usize, Error> {
        loop {
            let Some(session) = &mut self.session else {
                self.wait(PollFlags::IN, timeout)?;
                return (&self.stream).read(self.buffers.input_append_buf()).map_err(Error::Io);
            };
            match session.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done.map_err(Error::Io),
            }
            match session.receive(&mut NonBlockingSocket { stream: &self.stream, has_sent: None }) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.wait(PollFlags::IN, timeout)?;
                }
                Err(error) => return Err(Error::Io(error)),
            }
        }
    }
}

impl Transport for LeaderConnection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let signals = Arc::clone(&self.signals);
        let is_under_way = signals.is_upload.load(Ordering::Relaxed) && signals.has_sent();
        if is_under_way && !signals.has_stopped_sending() && self.has_input()? {
            signals.has_stopped_sending.store(true, Ordering::Relaxed);
        }
        if signals.has_stopped_sending() {
            return Ok(());
        }
        if let Err(error) = self.send(amount, timeout) {
            signals.has_failed_to_send.store(true, Ordering::Relaxed);
            // The leader may have sent an error response before it closed the connection.
            let is_closed =
                matches!(&error, Error::Io(error) if CLOSED_BY_PEER.contains(&error.kind()));
            if !is_closed || !signals.has_sent() {
                return Err(error);
            }
            signals.has_stopped_sending.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let received = self.receive(timeout);
        // On this timeout ureq would send the body anyway, so return a different error.
        if matches!(received, Err(Error::Timeout(Timeout::Await100))) {
            return Err(Error::Io(ErrorKind::TimedOut.into()));
        }
        let count = received?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    /// Whether the connection is reusable: not closed, and without unexpected input.
    fn is_open(&mut self) -> bool {
        !self.signals.has_stopped_sending() && self.has_input().is_ok_and(|has| !has)
    }
}

/// Sends pending TLS records until the socket would block.
fn send(session: &mut Session, socket: &mut NonBlockingSocket<'_>) -> io::Result<()> {
    while session.wants_to_send() {
        match session.send(socket) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The non-blocking socket under TLS.
struct NonBlockingSocket<'s> {
    stream: &'s TcpStream,
    /// Set when the kernel accepts the first byte.
    has_sent: Option<&'s AtomicBool>,
}

impl Read for NonBlockingSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::net::recv(self.stream, buffer, RecvFlags::DONTWAIT)?.0)
    }
}

impl Write for NonBlockingSocket<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buffer)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let nothing = &mut SendAncillaryBuffer::default();
        let count = rustix::net::sendmsg(self.stream, parts, nothing, flags)?;
        if let Some(has_sent) = self.has_sent {
            has_sent.store(true, Ordering::Relaxed);
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
