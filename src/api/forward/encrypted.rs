//! TLS I/O on a connection to the leader.
//!
//! The guarantees of `wire` also hold here. Sending starts when the kernel accepts the first
//! encrypted byte. The leader cannot read a request whose last bytes were not accepted, because a
//! partial record cannot be decrypted. Records without application data, such as session tickets,
//! are consumed and not mistaken for a response.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::PollFlags;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};
use ureq::Error;
use ureq::unversioned::transport::{Buffers as _, NextTimeout};

use super::wire::Line;
use crate::tls::Session;

impl Line {
    /// Completes the TLS handshake, if TLS is on, before `deadline`. Sends no request data.
    pub(super) fn shake_hands(&mut self, deadline: Instant) -> io::Result<()> {
        let Some(mut session) = self.session.take() else { return Ok(()) };
        let socket = &mut Socket { stream: &self.stream, has_sent: None };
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

    pub(super) fn send_encrypted(
        &mut self,
        amount: usize,
        timeout: NextTimeout,
    ) -> Result<(), Error> {
        let mut taken = 0;
        while taken < amount {
            let Some(session) = &mut self.session else { return Ok(()) };
            taken += session.write(&[IoSlice::new(&self.buffers.output()[taken..amount])])?;
            self.flush(timeout)?;
        }
        Ok(())
    }

    /// Sends all pending TLS records.
    fn flush(&mut self, timeout: NextTimeout) -> Result<(), Error> {
        loop {
            let Some(session) = &mut self.session else { return Ok(()) };
            let has_sent = Some(&self.signals.has_sent);
            match send(session, &mut Socket { stream: &self.stream, has_sent }) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.wait(PollFlags::OUT, timeout)?;
                }
                Err(error) => return Err(Error::Io(error)),
            }
        }
    }

    /// Receives without blocking. Returns whether data or the end of the stream is available.
    pub(super) fn has_encrypted_input(&mut self) -> io::Result<bool> {
        let Some(session) = &mut self.session else { return Ok(true) };
        let socket = &mut Socket { stream: &self.stream, has_sent: None };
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

    pub(super) fn receive_encrypted(&mut self, timeout: NextTimeout) -> Result<usize, Error> {
        loop {
            let Some(session) = &mut self.session else { return Ok(0) };
            match session.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done.map_err(Error::Io),
            }
            match session.receive(&mut Socket { stream: &self.stream, has_sent: None }) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.wait(PollFlags::IN, timeout)?;
                }
                Err(error) => return Err(Error::Io(error)),
            }
        }
    }
}

/// Sends pending TLS records until the socket would block.
fn send(session: &mut Session, socket: &mut Socket<'_>) -> io::Result<()> {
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
struct Socket<'s> {
    stream: &'s TcpStream,
    /// Set when the kernel accepts the first byte.
    has_sent: Option<&'s AtomicBool>,
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::net::recv(self.stream, buffer, RecvFlags::DONTWAIT)?.0)
    }
}

impl Write for Socket<'_> {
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
