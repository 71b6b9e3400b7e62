//! Socket I/O with timeouts for one HTTP connection. `ClientStream` hides from the request loop
//! whether the connection uses TLS, which is implemented in `http::encrypted`.
//!
//! Writes and the first read of a request head use socket timeouts, which saves a system call per
//! request. Other reads call `poll`, but only when no data is available.

use std::io::{self, ErrorKind, IoSlice, Read as _, Write as _};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::counters::Count;
use super::encrypted::{self, PLAIN_HTTP_REPLY, TlsAcceptError};
use super::limits::{LINGER_BYTES_MAX, Limits, WRITE_POLL_EVERY};
use super::registry::ClientSocket;
use super::writing::{TimedWriter, WriteTimeout};
use crate::common::os::{SendWindow, SpinWait};
use crate::common::tls::{self, Doorkeeper, Session};

/// The maximum number of slices in one write: the response head, a chunk's size line, its data and
/// its closing CRLF.
const PARTS_MAX: usize = 4;

/// Reads and writes of one connection.
pub(super) struct ClientStream {
    pub(super) socket: Arc<ClientSocket>,
    write_timeout: WriteTimeout,
    /// Limits how many bytes may be sent at a time, if the listener was started with pacing.
    pub(super) window: Option<SendWindow>,
    /// How long `read_idle` waits.
    idle_timeout: Duration,
    /// Remembers whether the previous wait was short, in which case polling may avoid a sleep.
    spin: SpinWait,
    /// The TLS session; `None` for plain HTTP.
    session: Option<Box<Session>>,
}

impl ClientStream {
    /// Sets the socket timeouts. A new connection may stay silent for `head_timeout`.
    pub(super) fn new(socket: Arc<ClientSocket>, limits: &Limits) -> io::Result<Self> {
        socket.tcp.set_read_timeout(Some(limits.head_timeout))?;
        socket.tcp.set_write_timeout(Some(WRITE_POLL_EVERY.min(limits.write_timeout)))?;
        let write_timeout = WriteTimeout::new(limits);
        Ok(Self {
            socket,
            write_timeout,
            window: None,
            idle_timeout: limits.head_timeout,
            spin: SpinWait::default(),
            session: None,
        })
    }

    /// Performs the TLS handshake, with a session that `acceptor` creates (`welcome`). Returns
    /// false if it failed, which ends the connection.
    pub(super) fn encrypt(&mut self, acceptor: &Doorkeeper, limits: &Limits) -> bool {
        let socket = &self.socket;
        let deadline = Instant::now() + limits.handshake_timeout;
        let session = acceptor.welcome().map_err(TlsAcceptError::Broken);
        match session.and_then(|session| encrypted::handshake(session, socket, deadline)) {
            Ok(session) => {
                socket.tally.increment(Count::Handshakes);
                self.session = Some(Box::new(session));
                return true;
            }
            Err(TlsAcceptError::PortProbe) => {
                socket.shutdown();
                return false;
            }
            Err(TlsAcceptError::PlainHttp) => {
                acceptor.note_refusal(socket.peer, "it speaks plain HTTP");
                if self.write_all(&[PLAIN_HTTP_REPLY], &|| true).is_ok() {
                    self.close_lingering(limits.linger);
                }
            }
            Err(TlsAcceptError::Broken(error)) => {
                acceptor.note_refusal(socket.peer, &tls::describe(&error));
                // Linger, or data in flight could trigger a reset that discards our alert.
                let sent_alert = error.kind() == ErrorKind::InvalidData;
                self.close_lingering(if sent_alert { limits.linger / 8 } else { Duration::ZERO });
            }
        }
        self.socket.tally.increment(Count::FailedHandshakes);
        false
    }

    /// Sets the timeout of `read_idle`.
    pub(super) fn set_idle_timeout(&mut self, idle_timeout: Duration) -> io::Result<()> {
        self.idle_timeout = idle_timeout;
        self.socket.tcp.set_read_timeout(Some(idle_timeout))
    }

    /// Reads with the idle timeout. Returns 0 at EOF, and `TimedOut` on timeout.
    pub(super) fn read_idle(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.session.is_some() {
            return self.read_until(buffer, Instant::now() + self.idle_timeout);
        }
        loop {
            match self.spin.read(&self.socket.tcp, buffer) {
                Ok(count) => {
                    self.socket.tally.add(Count::BytesIn, count as u64);
                    return Ok(count);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(ErrorKind::TimedOut.into());
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads without blocking. Returns `WouldBlock` if no data is available, and 0 at EOF.
    pub(super) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.session {
            Some(session) => encrypted::read(session, &self.socket, buffer),
            None => (&*self.socket).read(buffer),
        }
    }

    /// Reads with a deadline. Returns 0 at EOF, and `TimedOut` on timeout.
    pub(super) fn read_until(&mut self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        loop {
            match self.try_read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => return result,
            }
            self.socket.wait(deadline.saturating_duration_since(Instant::now()))?;
        }
    }

    /// Resets the slow-client timers for a new response.
    pub(super) fn begin_reply(&mut self) {
        self.write_timeout.begin();
        self.spin.note_request();
    }

    /// Sends all of `parts`, in one write if possible. Fails with `TimedOut` if the client is too
    /// slow, and with `Interrupted` if `is_wanted` returns false while the write is blocked.
    pub(super) fn write_all(
        &mut self,
        parts: &[&[u8]],
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut slices = [IoSlice::new(&[]); PARTS_MAX];
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
        }
        let mut parts = &mut slices[..parts.len()];
        let mut writer = TimedWriter {
            socket: &self.socket,
            timeout: &mut self.write_timeout,
            window: self.window.as_mut(),
            is_wanted,
        };
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let count = match &mut self.session {
                Some(session) => {
                    let count = session.write(parts)?;
                    encrypted::send(session, &mut writer)?;
                    count
                }
                None => writer.write_vectored(parts)?,
            };
            IoSlice::advance_slices(&mut parts, count);
        }
        Ok(())
    }

    /// Sends `close_notify`, if the connection has TLS.
    fn end_session(&mut self) {
        if let Some(mut session) = self.session.take() {
            session.close();
            // The client may already be gone.
            encrypted::send(&mut session, &mut &*self.socket).ok();
        }
    }

    /// Closes the connection cleanly.
    pub(super) fn close(&mut self) {
        self.end_session();
        self.socket.shutdown();
    }

    /// Shuts down the write side, then discards input for up to `linger`, so that the client can
    /// still read the response.
    pub(super) fn close_lingering(&mut self, linger: Duration) {
        self.end_session();
        if self.socket.tcp.shutdown(Shutdown::Write).is_ok() {
            let deadline = Instant::now() + linger;
            let mut left = LINGER_BYTES_MAX;
            let mut discarded = [0; 16 * 1024];
            while left > 0 && Instant::now() < deadline {
                let Ok(count @ 1..) = self.read_until(&mut discarded, deadline) else { break };
                left = left.saturating_sub(count);
            }
        }
        self.socket.shutdown();
    }
}
