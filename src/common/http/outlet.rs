//! Sends a response body while it is being generated, so that a large body need not fit in memory.
//!
//! A handler returns a producer (`Push`), which the connection's thread runs with an `Outlet` to
//! write to. The response head is sent with the first bytes. If the producer finishes without
//! sending anything, the body that it returns is sent with a `Content-Length`. An unfinished body
//! never looks complete to the client.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::counters::Count;
use super::reply::{self, CachedHead, ReplyFraming, SendError, SendOptions};
use super::stream::ClientStream;
use super::types::{Header, Push};

/// The sink that a body's producer writes to.
pub struct Outlet<'o> {
    pub(super) stream: &'o mut ClientStream,
    /// Buffer for the response head.
    pub(super) head: &'o mut Vec<u8>,
    pub(super) last_head: &'o mut CachedHead,
    pub(super) status: u16,
    pub(super) headers: &'o [Header],
    pub(super) options: SendOptions,
    pub(super) state: OutletState,
}

/// Progress of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutletState {
    /// Not even the head was sent.
    NotBegun,
    /// Part of the body was sent.
    Begun,
    /// The producer cancelled a write in progress.
    Broken,
    /// The client disconnected or timed out.
    Gone,
}

impl Outlet<'_> {
    /// Sends part of the body. Polls `is_wanted` while the write is blocked.
    ///
    /// Fails if the client is gone or too slow, or if `is_wanted` returns false. The body cannot be
    /// finished after an error.
    pub fn send(&mut self, part: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
        if part.is_empty() {
            return Ok(()); // An empty chunk would be the end.
        }
        let framing = self.options.streamed_framing();
        if self.state == OutletState::NotBegun && self.print_head(&framing).is_none() {
            return Err(ErrorKind::InvalidInput.into());
        }
        let sent = reply::write_part(self.stream, self.head, part, &framing, is_wanted);
        self.state = match &sent {
            Ok(()) => OutletState::Begun,
            Err(error) if error.kind() == ErrorKind::Interrupted => OutletState::Broken,
            Err(_) => OutletState::Gone,
        };
        sent
    }

    /// Whether sending has started, which makes the status final.
    pub fn has_begun(&self) -> bool {
        self.state != OutletState::NotBegun
    }

    /// Changes the status. Has no effect once sending has started.
    pub fn set_status(&mut self, status: u16) {
        self.status = status;
    }

    /// Runs `producer` and returns whether the connection can be kept alive.
    pub(super) fn run(mut self, producer: Push) -> Result<bool, SendError> {
        let result = catch_unwind(AssertUnwindSafe(|| producer(&mut self)));
        match result {
            Ok(Ok(rest)) if self.has_begun() => self.finish(&rest),
            Ok(Ok(body)) => self.send_whole(&body),
            Ok(Err(_)) if self.state == OutletState::Gone => Err(SendError::Client),
            Ok(Err(error)) if self.has_begun() => Err(SendError::Source(error)),
            Ok(Err(error)) => self.send_internal_error(&error.to_string()),
            Err(_) => {
                self.stream.socket.tally.increment(Count::Panics);
                if self.has_begun() {
                    return Err(SendError::Source(io::Error::other("the body producer panicked")));
                }
                self.send_internal_error("the body producer panicked")
            }
        }
    }

    fn send_whole(mut self, body: &[u8]) -> Result<bool, SendError> {
        if self.print_head(&ReplyFraming::Length(body.len() as u64)).is_none() {
            return self.send_internal_error("a header or the status is not valid");
        }
        reply::write(self.stream, &[self.head, body])?;
        Ok(self.options.keeps_alive)
    }

    fn finish(self, rest: &[u8]) -> Result<bool, SendError> {
        if matches!(self.options.streamed_framing(), ReplyFraming::Close) {
            reply::write(self.stream, &[rest])?;
            return Ok(false);
        }
        let size = format!("{:x}\r\n", rest.len());
        if rest.is_empty() {
            reply::write(self.stream, &[b"0\r\n\r\n"])?;
        } else {
            reply::write(self.stream, &[size.as_bytes(), rest, b"\r\n0\r\n\r\n"])?;
        }
        Ok(self.options.keeps_alive)
    }

    fn send_internal_error(self, reason: &str) -> Result<bool, SendError> {
        log::error!("a reply was not sent: {reason}");
        let options = SendOptions { keeps_alive: false, ..self.options };
        let reply = reply::text(500, "the request could not be answered: internal error");
        reply::send(self.stream, self.head, self.last_head, reply, options)
    }

    /// Formats the response head into `self.head`. Returns `None` if the status or a header is
    /// invalid.
    fn print_head(&mut self, framing: &ReplyFraming) -> Option<()> {
        let keeps_alive = self.options.keeps_alive && !matches!(framing, ReplyFraming::Close);
        let options = SendOptions { keeps_alive, ..self.options };
        reply::print_head(self.head, self.last_head, self.status, self.headers, framing, options)
    }
}
