//! Socket I/O with timeouts for one connection. TLS is delegated to `encrypted`.
//!
//! Writes and the first read of a head use socket timeouts, which saves a system call per request.
//! Other reads call `poll`, and only when no data is available.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::RecvFlags;

use super::counters::{Count, Tally};
use super::encrypted::{Encrypted, IN_CLEAR, Refusal};
use super::limits::{LINGER_BYTES_MAX, Limits, WRITE_LOOK_EVERY};
use super::pace::Pace;
use super::registry::Link;
use super::writing::Writing;
use crate::os::Eager;
use crate::tls::{self, Doorkeeper};

/// Reads and writes of one connection.
pub(super) struct Stream {
    link: Arc<Link>,
    tally: Arc<Tally>,
    pace: Pace,
    /// How long `read_at_rest` waits.
    rest: Duration,
    eager: Eager,
    encrypted: Option<Box<Encrypted>>,
}

impl Stream {
    /// Sets the socket timeouts. A new connection may stay silent for `head_timeout`.
    pub(super) fn new(link: Arc<Link>, tally: Arc<Tally>, limits: &Limits) -> io::Result<Self> {
        link.socket.set_read_timeout(Some(limits.head_timeout))?;
        link.socket.set_write_timeout(Some(WRITE_LOOK_EVERY.min(limits.write_timeout)))?;
        let pace = Pace::new(limits);
        Ok(Self {
            link,
            tally,
            pace,
            rest: limits.head_timeout,
            eager: Eager::default(),
            encrypted: None,
        })
    }

    /// Performs the TLS handshake. Returns false if it failed, which ends the connection.
    pub(super) fn encrypt(&mut self, doorkeeper: &Doorkeeper, limits: &Limits) -> bool {
        let Self { link, tally, .. } = self;
        let deadline = Instant::now() + limits.handshake_timeout;
        let session = doorkeeper.welcome().map_err(Refusal::Broken);
        match session.and_then(|session| Encrypted::new(session, link, tally, deadline)) {
            Ok(encrypted) => {
                tally.one(Count::Handshakes);
                self.encrypted = Some(Box::new(encrypted));
                return true;
            }
            Err(Refusal::Looked) => {
                link.cut();
                return false;
            }
            Err(Refusal::InClear) => {
                doorkeeper.note_refusal(link.peer, "it speaks plain HTTP");
                if self.write_all(&mut [IoSlice::new(IN_CLEAR)], &|| true).is_ok() {
                    self.close_gently(limits.linger);
                }
            }
            Err(Refusal::Broken(error)) => {
                doorkeeper.note_refusal(link.peer, &tls::describe(&error));
                // Linger, or data in flight could trigger a reset that discards our alert.
                let is_told = error.kind() == ErrorKind::InvalidData;
                self.close_gently(if is_told { limits.linger / 8 } else { Duration::ZERO });
            }
        }
        self.tally.one(Count::FailedHandshakes);
        false
    }

    pub(super) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Sets the timeout of `read_at_rest`.
    pub(super) fn set_rest(&mut self, rest: Duration) -> io::Result<()> {
        self.rest = rest;
        self.link.socket.set_read_timeout(Some(rest))
    }

    /// Reads with the idle timeout. Returns 0 at EOF, and `TimedOut` on timeout.
    pub(super) fn read_at_rest(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.encrypted.is_some() {
            return self.read_until(buffer, Instant::now() + self.rest);
        }
        loop {
            match self.eager.read(&self.link.socket, buffer) {
                Ok(count) => return Ok(self.counted(count)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(ErrorKind::TimedOut.into());
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads without blocking. Returns `WouldBlock` if no data is available, and 0 at EOF.
    pub(super) fn read_at_once(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(encrypted) = &mut self.encrypted {
            return encrypted.read_at_once(&self.link, &self.tally, buffer);
        }
        let (count, _) = rustix::net::recv(&self.link.socket, buffer, RecvFlags::DONTWAIT)?;
        Ok(self.counted(count))
    }

    /// Reads with a deadline. Returns 0 at EOF, and `TimedOut` on timeout.
    pub(super) fn read_until(&mut self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        loop {
            match self.read_at_once(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                done => return done,
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.wait(left)? {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }

    /// Waits until the socket is readable or at EOF. Returns false on timeout.
    pub(super) fn wait(&self, time: Duration) -> io::Result<bool> {
        let mut polled = [PollFd::new(&self.link.socket, PollFlags::IN)];
        match rustix::event::poll(&mut polled, Some(&timespec(time))) {
            Ok(ready) => Ok(ready > 0),
            Err(rustix::io::Errno::INTR) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Resets the slow-client timers for a new response.
    pub(super) fn begin_reply(&mut self) {
        self.pace.begin();
        self.eager.note_request();
    }

    /// Sends all of `parts`, in one write if possible. Fails with `TimedOut` if the client is too
    /// slow, and with `Interrupted` if `is_wanted` returns false while the write is blocked.
    pub(super) fn write_all(
        &mut self,
        parts: &mut [IoSlice<'_>],
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let Self { link, tally, pace, encrypted, .. } = self;
        let mut writing = Writing { link, tally, pace, is_wanted };
        match encrypted {
            Some(encrypted) => encrypted.write_all(&mut writing, parts),
            None => writing.write_all_parts(parts),
        }
    }

    /// Closes the connection cleanly.
    pub(super) fn close(&mut self) {
        if let Some(mut encrypted) = self.encrypted.take() {
            encrypted.close(&self.link, &self.tally);
        }
        self.link.cut();
    }

    /// Shuts down the write side, then discards input for up to `linger`, so that the client can
    /// still read the response.
    pub(super) fn close_gently(&mut self, linger: Duration) {
        if let Some(mut encrypted) = self.encrypted.take() {
            encrypted.close(&self.link, &self.tally);
        }
        if self.link.socket.shutdown(Shutdown::Write).is_ok() {
            let deadline = Instant::now() + linger;
            let mut left = LINGER_BYTES_MAX;
            let mut dropped = [0; 16 * 1024];
            while left > 0 && Instant::now() < deadline {
                match self.read_until(&mut dropped, deadline) {
                    Ok(count) if count > 0 => left = left.saturating_sub(count),
                    Ok(_) | Err(_) => break,
                }
            }
        }
        self.link.cut();
    }

    fn counted(&self, count: usize) -> usize {
        self.tally.add(Count::BytesIn, count as u64);
        count
    }
}

/// Converts a timeout, capped at one day. No caller waits that long.
pub(super) fn timespec(time: Duration) -> Timespec {
    Timespec::try_from(time.min(Duration::from_secs(86_400))).expect("a day fits a timespec")
}
