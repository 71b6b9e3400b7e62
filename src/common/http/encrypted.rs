//! TLS handshakes, reads and writes for a server connection. `http::stream` calls these functions
//! on a TLS listener, with the same deadlines as for unencrypted I/O.
//!
//! The socket is read only when no plaintext is buffered. Pending TLS records are sent before each
//! call returns. EOF without `close_notify` is an error.

use std::io::{self, ErrorKind, Write};
use std::time::Instant;

use rustix::net::RecvFlags;

use super::registry::ClientSocket;
use crate::common::tls::Session;

/// The fixed response to plain HTTP on a TLS port.
pub(super) const PLAIN_HTTP_REPLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\nServer: quorlite\r\n\
    Content-Type: text/plain; charset=utf-8\r\nContent-Length: 50\r\nConnection: close\r\n\r\n\
    this port speaks HTTPS: the request was plain HTTP";

/// Whether a response is this server's rejection of plain HTTP on a TLS port. "Clear" means
/// unencrypted.
pub fn is_refusal_of_clear(status: u16, body: &[u8]) -> bool {
    status == 400 && !body.is_empty() && PLAIN_HTTP_REPLY.ends_with(body)
}

/// Why a handshake failed.
#[derive(derive_more::From)]
pub(super) enum TlsAcceptError {
    /// The client sent plain HTTP, so it can be sent an HTTP error.
    PlainHttp,
    /// The client closed without sending anything, as a port probe does.
    PortProbe,
    /// The client disconnected, timed out, was rejected or used another protocol.
    #[from]
    Broken(io::Error),
}

/// Completes the TLS handshake before `deadline`.
pub(super) fn handshake(
    mut session: Session,
    mut socket: &ClientSocket,
    deadline: Instant,
) -> Result<Session, TlsAcceptError> {
    peek_first_byte(socket, deadline)?;
    while session.is_shaking_hands() {
        match session.receive(&mut socket) {
            Ok(0) => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
            Ok(_) => send(&mut session, &mut socket)?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                socket.wait(deadline.saturating_duration_since(Instant::now()))?;
            }
            Err(error) => {
                // Try to send the alert that explains the failure.
                send(&mut session, &mut socket).ok();
                return Err(error.into());
            }
        }
    }
    Ok(session)
}

/// Reads without blocking. Returns `WouldBlock` if no data is available, and 0 at EOF.
pub(super) fn read(
    session: &mut Session,
    mut socket: &ClientSocket,
    buffer: &mut [u8],
) -> io::Result<usize> {
    loop {
        match session.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }
        let received = session.receive(&mut socket);
        // Send any alert or key update response.
        send(session, &mut socket)?;
        received?;
    }
}

/// Sends the pending records.
pub(super) fn send(session: &mut Session, socket: &mut dyn Write) -> io::Result<()> {
    while session.wants_to_send() {
        if session.send(socket)? == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

/// Waits for the client's first byte and peeks at it. A letter means plain HTTP, because a TLS
/// handshake begins with the byte 22.
fn peek_first_byte(socket: &ClientSocket, deadline: Instant) -> Result<(), TlsAcceptError> {
    let mut first = [0];
    loop {
        socket.wait(deadline.saturating_duration_since(Instant::now()))?;
        let flags = RecvFlags::DONTWAIT | RecvFlags::PEEK;
        match rustix::net::recv(&socket.tcp, &mut first[..], flags) {
            Ok((0, _)) => return Err(TlsAcceptError::PortProbe),
            Ok(_) if first[0].is_ascii_alphabetic() => return Err(TlsAcceptError::PlainHttp),
            Ok(_) => return Ok(()),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
            Err(error) => return Err(io::Error::from(error).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_reply_has_correct_content_length() {
        let text = str::from_utf8(PLAIN_HTTP_REPLY).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{}", body.len());
    }
}
