//! TLS I/O for a server connection, with the same deadlines as plain I/O.
//!
//! The socket is read only when no plaintext is buffered. Pending records are sent before each call
//! returns. EOF without `close_notify` is an error.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};
use rustix::net::RecvFlags;

use super::counters::{Count, Tally};
use super::registry::Link;
use super::stream::timespec;
use super::writing::Writing;
use crate::tls::Session;

/// The first byte of every TLS connection: the record type "handshake".
const FIRST_BYTE: u8 = 22;

/// The fixed response to plain HTTP on a TLS port.
pub(super) const IN_CLEAR: &[u8] = b"HTTP/1.1 400 Bad Request\r\nServer: quorlite\r\n\
    Content-Type: text/plain; charset=utf-8\r\nContent-Length: 50\r\nConnection: close\r\n\r\n\
    this port speaks HTTPS: the request was plain HTTP";

/// Whether a response is this server's rejection of plain HTTP on a TLS port.
pub fn is_refusal_of_clear(status: u16, body: &[u8]) -> bool {
    status == 400 && !body.is_empty() && IN_CLEAR.ends_with(body)
}

/// Why a handshake failed.
pub(super) enum Refusal {
    /// The client sent plain HTTP, so it can be sent an HTTP error.
    InClear,
    /// The client closed without sending anything, as a port probe does.
    Looked,
    /// The client disconnected, timed out, was rejected or used another protocol.
    Broken(io::Error),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// An established TLS session.
pub(super) struct Encrypted {
    session: Session,
}

impl Encrypted {
    /// Completes the handshake before `deadline`.
    pub(super) fn new(
        mut session: Session,
        link: &Link,
        tally: &Tally,
        deadline: Instant,
    ) -> Result<Self, Refusal> {
        wait_for_first(link, deadline)?;
        let socket = &mut Socket { link, tally };
        while session.is_shaking_hands() {
            match session.receive(socket) {
                Ok(0) => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    wait(link, deadline)?;
                    continue;
                }
                Err(error) => {
                    // Try to send the alert that explains the failure.
                    send(&mut session, socket).ok();
                    return Err(error.into());
                }
            }
            send(&mut session, socket)?;
        }
        Ok(Self { session })
    }

    /// Reads without blocking. Returns `WouldBlock` if no data is available, and 0 at EOF.
    pub(super) fn read_at_once(
        &mut self,
        link: &Link,
        tally: &Tally,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let socket = &mut Socket { link, tally };
        loop {
            match self.session.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done,
            }
            let received = self.session.receive(socket);
            // Send any alert or key update response.
            send(&mut self.session, socket)?;
            received?;
        }
    }

    pub(super) fn write_all(
        &mut self,
        writing: &mut Writing<'_>,
        mut parts: &mut [IoSlice<'_>],
    ) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let count = self.session.write(parts)?;
            send(&mut self.session, writing)?;
            IoSlice::advance_slices(&mut parts, count);
        }
        Ok(())
    }

    /// Sends `close_notify`.
    pub(super) fn close(&mut self, link: &Link, tally: &Tally) {
        self.session.close();
        // The client may already be gone.
        send(&mut self.session, &mut Socket { link, tally }).ok();
    }
}

fn send(session: &mut Session, socket: &mut dyn Write) -> io::Result<()> {
    while session.wants_to_send() {
        match session.send(socket) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Waits for the first byte and peeks at it. A letter means plain HTTP.
fn wait_for_first(link: &Link, deadline: Instant) -> Result<(), Refusal> {
    let mut first = [0];
    loop {
        wait(link, deadline)?;
        let flags = RecvFlags::DONTWAIT | RecvFlags::PEEK;
        match rustix::net::recv(&link.socket, &mut first[..], flags) {
            Ok((0, _)) => return Err(Refusal::Looked),
            Ok(_) if first[0] != FIRST_BYTE && first[0].is_ascii_alphabetic() => {
                return Err(Refusal::InClear);
            }
            Ok(_) => return Ok(()),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(io::Error::from(error).into()),
        }
    }
}

/// Waits until the socket is readable or at EOF.
fn wait(link: &Link, deadline: Instant) -> io::Result<()> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left == Duration::ZERO {
            return Err(ErrorKind::TimedOut.into());
        }
        let mut polled = [PollFd::new(&link.socket, PollFlags::IN)];
        match rustix::event::poll(&mut polled, Some(&timespec(left))) {
            Ok(0) => {}
            Ok(_) => return Ok(()),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// The socket under TLS. Reads never block. Writes carry only TLS messages and block briefly.
struct Socket<'s> {
    link: &'s Link,
    tally: &'s Tally,
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let received = rustix::net::recv(&self.link.socket, buffer, RecvFlags::DONTWAIT);
        let (count, _) = received?;
        self.tally.add(Count::BytesIn, count as u64);
        Ok(count)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buffer)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = loop {
            match (&self.link.socket).write_vectored(parts) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                done => break done?,
            }
        };
        self.tally.add(Count::BytesOut, count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_plain_http_announces_its_own_length() {
        let text = str::from_utf8(IN_CLEAR).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{}", body.len());
    }
}
