//! Sends a handler's response to the client. `tiny_http` formats the head, and this module frames
//! the body.
//!
//! `tiny_http` cannot be used for bodies: it has its own chunking rules, buffers HTTP/1.0 bodies,
//! and ends a chunked body cleanly even if its source failed. It is therefore given an empty body,
//! and the `Content-Length: 0` that it prints last is replaced with the real framing.

use std::io::{self, ErrorKind, Read, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tiny_http::{HTTPVersion, Response, StatusCode};

use super::body::at_most;
use super::limits::STREAM_BYTES;
use super::outlet::{Outlet, OutletState};
use super::stream::ClientStream;
use super::types::{Content, Header, Reply};
use crate::common::os;
use crate::common::util::streams;

/// Value of the `Server` header. It omits the version, which scanners look for.
const SERVER: &str = "quorlite";

/// Headers that handlers may not set.
const RESERVED: [&str; 8] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "server",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The end of every head that `tiny_http` formats. It is replaced with the real framing.
const PRINTED_END: &[u8] = b"Content-Length: 0\r\n\r\n";

/// Size limit for a cached head. Longer heads are unusual, and every connection would keep one.
const CACHED_BYTES_MAX: usize = 512;

/// The last response head that a thread formatted. The next head is usually identical until the
/// `Date` header changes, which happens once a second, even if it is for another connection.
#[derive(Default)]
pub(super) struct CachedHead {
    /// The Unix time, in seconds, at which the head was formatted.
    second: u64,
    status: u16,
    headers: Vec<Header>,
    printed: Vec<u8>,
}

impl CachedHead {
    /// Like [`print_fields`], but copies the last head if that is the same. `out` must be empty.
    fn print_fields(&mut self, out: &mut Vec<u8>, status: u16, headers: &[Header]) -> Option<()> {
        let second = os::wall_clock().as_secs();
        if (self.second, self.status) == (second, status) && self.headers == headers {
            out.extend_from_slice(&self.printed);
            return Some(());
        }
        print_fields(out, status, headers)?;
        if out.len() <= CACHED_BYTES_MAX {
            *self = Self { second, status, headers: headers.to_vec(), printed: out.clone() };
        }
        Some(())
    }
}

/// How a reply is to be sent.
#[derive(Clone, Copy)]
pub(super) struct SendOptions {
    /// Whether the request was HEAD, so that no body is sent.
    pub(super) is_head: bool,
    pub(super) is_http_1_0: bool,
    /// Whether to keep the connection open. An HTTP/1.0 body of unknown length overrides this.
    pub(super) keeps_alive: bool,
}

impl SendOptions {
    /// Returns the framing for a body of unknown length.
    pub(super) fn streamed_framing(self) -> ReplyFraming {
        if self.is_http_1_0 { ReplyFraming::Close } else { ReplyFraming::Chunks }
    }
}

/// Why a response was not fully sent. The caller must reset the connection.
#[derive(Debug)]
pub(super) enum SendError {
    /// The client disconnected, or did not accept bytes in time.
    Client,
    /// The body's source failed, panicked or ended early.
    Source(io::Error),
}

/// The framing of a response body.
pub(super) enum ReplyFraming {
    /// The status forbids a body: 204 or 304.
    NoBody,
    Length(u64),
    Chunks,
    /// Closing the connection ends the body (HTTP/1.0).
    Close,
}

/// Sends `reply` and returns whether the connection can be kept alive. The response head is
/// formatted in `head_buffer`.
pub(super) fn send(
    stream: &mut ClientStream,
    head_buffer: &mut Vec<u8>,
    last_head: &mut CachedHead,
    reply: Reply,
    options: SendOptions,
) -> Result<bool, SendError> {
    let Reply { status, headers, content } = reply;
    stream.begin_reply();
    let framing = match content {
        _ if matches!(status, 204 | 304) => ReplyFraming::NoBody,
        Content::Pushed(producer) if !options.is_head => {
            let (head, headers, state) = (head_buffer, headers.as_slice(), OutletState::NotBegun);
            return Outlet { stream, head, last_head, status, headers, options, state }
                .run(producer);
        }
        Content::Empty => ReplyFraming::Length(0),
        Content::Bytes(ref bytes) => ReplyFraming::Length(bytes.len() as u64),
        Content::Stream { length: Some(length), .. } => ReplyFraming::Length(length),
        Content::Stream { length: None, .. } | Content::Pushed(_) => options.streamed_framing(),
    };
    let keeps_alive = options.keeps_alive && !matches!(framing, ReplyFraming::Close);
    let options = SendOptions { keeps_alive, ..options };
    let Some(()) = print_head(head_buffer, last_head, status, &headers, &framing, options) else {
        log::error!("a reply was not sent: a header or the status ({status}) is not valid");
        let reply = text(500, "the reply has an invalid header").of_unknown_outcome();
        return send(stream, head_buffer, last_head, reply, options);
    };
    let omits_body = options.is_head || matches!(framing, ReplyFraming::NoBody);
    match content {
        Content::Stream { mut source, .. } if !omits_body => {
            copy(stream, head_buffer, &mut source, &framing)?;
        }
        Content::Bytes(bytes) if !omits_body => write(stream, &[head_buffer, &bytes])?,
        Content::Empty | Content::Bytes(_) | Content::Stream { .. } | Content::Pushed(_) => {
            write(stream, &[head_buffer])?;
        }
    }
    Ok(keeps_alive)
}

/// A plain-text response.
pub(super) fn text(status: u16, message: &str) -> Reply {
    Reply {
        status,
        headers: vec![("Content-Type", "text/plain; charset=utf-8".into())],
        content: Content::Bytes(format!("{message}\n").into_bytes()),
    }
}

/// Replaces `out` with a response head. Returns `None` if the status or a header is invalid.
pub(super) fn print_head(
    out: &mut Vec<u8>,
    last_head: &mut CachedHead,
    status: u16,
    headers: &[Header],
    framing: &ReplyFraming,
    options: SendOptions,
) -> Option<()> {
    out.clear();
    if !(200..=599).contains(&status) {
        return None;
    }
    last_head.print_fields(out, status, headers)?;
    match framing {
        ReplyFraming::Length(length) => write!(out, "Content-Length: {length}\r\n").ok()?,
        ReplyFraming::Chunks => out.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
        ReplyFraming::NoBody | ReplyFraming::Close => {}
    }
    if !options.keeps_alive {
        out.extend_from_slice(b"Connection: close\r\n");
    } else if options.is_http_1_0 {
        out.extend_from_slice(b"Connection: keep-alive\r\n");
    }
    out.extend_from_slice(b"\r\n");
    Some(())
}

/// Formats the status line and all headers except those for framing and `Connection`.
fn print_fields(out: &mut Vec<u8>, status: u16, headers: &[Header]) -> Option<()> {
    let mut printed = Vec::with_capacity(headers.len() + 1);
    printed.push(header("Server", SERVER)?);
    for (name, value) in headers {
        if !RESERVED.iter().any(|reserved| name.eq_ignore_ascii_case(reserved)) {
            printed.push(header(name, value)?);
        }
    }
    let response = Response::new(StatusCode(status), printed, io::empty(), Some(0), None);
    response.raw_print(&mut *out, HTTPVersion(1, 1), &[], true, None).ok()?;
    assert!(out.ends_with(PRINTED_END), "tiny_http prints the length last");
    out.truncate(out.len() - PRINTED_END.len());
    Some(())
}

/// Builds a header. `tiny_http` rejects the characters that would allow header injection.
fn header(name: &str, value: &str) -> Option<tiny_http::Header> {
    tiny_http::Header::from_bytes(name, value).ok()
}

/// Copies a body from its source to the client. The head is sent with the first bytes.
fn copy(
    stream: &mut ClientStream,
    head: &mut Vec<u8>,
    source: &mut dyn Read,
    framing: &ReplyFraming,
) -> Result<(), SendError> {
    let mut buffer = vec![0; STREAM_BYTES];
    let mut left = if let ReplyFraming::Length(length) = framing { *length } else { u64::MAX };
    while left > 0 {
        let chunk = &mut buffer[..at_most(STREAM_BYTES, left)];
        let read = catch_unwind(AssertUnwindSafe(|| streams::read(source, chunk)));
        let read = read.unwrap_or_else(|_| Err(io::Error::other("the source panicked")));
        let count @ 1.. = read.map_err(SendError::Source)? else { break };
        write_part(stream, head, &chunk[..count], framing, &|| true).or(Err(SendError::Client))?;
        left -= count as u64;
    }
    match framing {
        ReplyFraming::Length(_) if left > 0 => {
            Err(SendError::Source(ErrorKind::UnexpectedEof.into()))
        }
        ReplyFraming::Chunks => write(stream, &[head, b"0\r\n\r\n"]),
        ReplyFraming::NoBody | ReplyFraming::Length(_) | ReplyFraming::Close => {
            write(stream, &[head])
        }
    }
}

/// Sends `head` and a part of the body, which must not be empty. Leaves `head` empty.
pub(super) fn write_part(
    stream: &mut ClientStream,
    head: &mut Vec<u8>,
    part: &[u8],
    framing: &ReplyFraming,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let sent = if matches!(framing, ReplyFraming::Chunks) {
        let size = format!("{:x}\r\n", part.len());
        stream.write_all(&[head, size.as_bytes(), part, b"\r\n"], is_wanted)
    } else {
        stream.write_all(&[head, part], is_wanted)
    };
    head.clear();
    sent
}

pub(super) fn write(stream: &mut ClientStream, parts: &[&[u8]]) -> Result<(), SendError> {
    stream.write_all(parts, &|| true).map_err(|_| SendError::Client)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(headers: &[Header], framing: &ReplyFraming, options: SendOptions) -> Option<String> {
        let mut out = b"old".to_vec();
        print_head(&mut out, &mut CachedHead::default(), 200, headers, framing, options)?;
        Some(String::from_utf8(out).unwrap())
    }

    const PLAIN: SendOptions =
        SendOptions { is_head: false, is_http_1_0: false, keeps_alive: true };

    #[test]
    fn head_has_our_framing_and_no_library_name() {
        let printed = head(&[("X-A", "b".into())], &ReplyFraming::Length(7), PLAIN).unwrap();
        assert!(printed.starts_with("HTTP/1.1 200 OK\r\n"), "{printed}");
        assert!(printed.contains("Server: quorlite\r\n"), "{printed}");
        assert!(printed.ends_with("X-A: b\r\nContent-Length: 7\r\n\r\n"), "{printed}");
        assert!(!printed.contains("tiny"), "{printed}");
        let options = SendOptions { keeps_alive: false, ..PLAIN };
        let printed = head(&[], &ReplyFraming::Chunks, options).unwrap();
        assert!(printed.ends_with("Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n"));
    }

    #[test]
    fn invalid_and_reserved_headers_are_not_sent() {
        for value in ["a\r\nX: y", "a\nb", "a\rb", "\0", "\u{e9}"] {
            assert!(head(&[("Location", value.into())], &ReplyFraming::NoBody, PLAIN).is_none());
        }
        let reserved = [("Content-Length", "98765".into()), ("server", "x".into())];
        assert!(!head(&reserved, &ReplyFraming::NoBody, PLAIN).unwrap().contains("98765"));
    }
}
