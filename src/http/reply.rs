//! Sends responses. `tiny_http` formats the head, and this file frames the body.
//!
//! `tiny_http` has its own chunking rules, buffers HTTP/1.0 bodies, and ends a chunked body cleanly
//! even if its source failed. So it is given a length of 0, and that last header line is then
//! replaced with the real framing.

use std::io::{self, ErrorKind, IoSlice, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tiny_http::{HTTPVersion, Response, StatusCode};

use super::limits::STREAM_BYTES;
use super::outlet::{Outlet, State};
use super::stream::Stream;
use super::types::{Content, Header, Reply};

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

/// The end of each head that tiny_http prints for us.
const PRINTED_END: &[u8] = b"Content-Length: 0\r\n\r\n";

/// How a reply is to be sent.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// Whether the request was HEAD, so that no body is sent.
    pub(super) is_head: bool,
    pub(super) is_http_1_0: bool,
    /// Whether to keep the connection open. An HTTP/1.0 body of unknown length overrides this.
    pub(super) keeps_alive: bool,
}

/// Why a response was not fully sent. The caller must reset the connection.
#[derive(Debug)]
pub(super) enum SendError {
    /// The client went away, or did not accept bytes in time.
    Client,
    /// The body's source failed, panicked or ended early.
    Source(io::Error),
}

/// The framing of a response body.
pub(super) enum Ending {
    /// The status forbids a body: 204 or 304.
    NoBody,
    Length(u64),
    Chunks,
    Close,
}

/// Sends `reply` and returns whether the connection can be kept alive. `scratch` buffers the head.
pub(super) fn send(
    stream: &mut Stream,
    scratch: &mut Vec<u8>,
    reply: Reply,
    terms: Terms,
) -> Result<bool, SendError> {
    let Reply { status, headers, content } = reply;
    stream.begin_reply();
    let content = match content {
        Content::Pushed(make) if !terms.is_head && !matches!(status, 204 | 304) => {
            let (head, headers, state) = (scratch, headers.as_slice(), State::NotBegun);
            return Outlet { stream, head, status, headers, terms, state }.run(make);
        }
        content => content,
    };
    let ending = match &content {
        _ if matches!(status, 204 | 304) => Ending::NoBody,
        Content::Empty => Ending::Length(0),
        Content::Bytes(bytes) => Ending::Length(bytes.len() as u64),
        Content::Stream { length: Some(length), .. } => Ending::Length(*length),
        Content::Stream { length: None, .. } | Content::Pushed(_) if terms.is_http_1_0 => {
            Ending::Close
        }
        Content::Stream { length: None, .. } | Content::Pushed(_) => Ending::Chunks,
    };
    let keeps_alive = terms.keeps_alive && !matches!(ending, Ending::Close);
    let terms = Terms { keeps_alive, ..terms };
    let Some(()) = print_head(scratch, status, &headers, &ending, terms) else {
        log::error!("a reply was not sent: a header or the status ({status}) is not valid");
        let reply = text(500, "the reply has an invalid header").of_unknown_outcome();
        return send(stream, scratch, reply, terms);
    };
    let is_bare = terms.is_head || matches!(ending, Ending::NoBody);
    match content {
        Content::Stream { source, .. } if !is_bare => {
            Streaming { stream, head: scratch, source }.send(&ending)?;
        }
        Content::Bytes(bytes) if !is_bare => write(stream, &[scratch, &bytes])?,
        Content::Empty | Content::Bytes(_) | Content::Stream { .. } | Content::Pushed(_) => {
            write(stream, &[scratch])?;
        }
    }
    Ok(keeps_alive)
}

/// A plain-text response.
pub(super) fn text(status: u16, sentence: &str) -> Reply {
    Reply {
        status,
        headers: vec![("Content-Type", "text/plain; charset=utf-8".into())],
        content: Content::Bytes(format!("{sentence}\n").into_bytes()),
    }
}

/// Replaces `out` with a response head. Returns `None` if the status or a header is invalid.
pub(super) fn print_head(
    out: &mut Vec<u8>,
    status: u16,
    headers: &[Header],
    ending: &Ending,
    terms: Terms,
) -> Option<()> {
    out.clear();
    if !(200..=599).contains(&status) {
        return None;
    }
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

    match ending {
        Ending::Length(length) => {
            out.extend_from_slice(b"Content-Length: ");
            out.extend_from_slice(length.to_string().as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        Ending::Chunks => out.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
        Ending::NoBody | Ending::Close => {}
    }
    if !terms.keeps_alive {
        out.extend_from_slice(b"Connection: close\r\n");
    } else if terms.is_http_1_0 {
        out.extend_from_slice(b"Connection: keep-alive\r\n");
    }
    out.extend_from_slice(b"\r\n");
    Some(())
}

/// Builds a header, rejecting characters that would allow header injection.
fn header(name: &str, value: &str) -> Option<tiny_http::Header> {
    // Without an early exit, the compiler checks many bytes at a time.
    let all =
        |text: &str, is_fine: fn(u8) -> bool| text.bytes().fold(true, |all, it| all & is_fine(it));
    let is_sound = !name.is_empty()
        && all(name, |byte| byte.is_ascii_graphic() & (byte != b':'))
        && all(value, |byte| (byte == b'\t') | (b' '..=b'~').contains(&byte));
    if !is_sound {
        return None;
    }
    tiny_http::Header::from_bytes(name, value).ok()
}

/// Copies a body from its source to the client. The head is sent with the first bytes.
struct Streaming<'s> {
    stream: &'s mut Stream,
    head: &'s mut Vec<u8>,
    source: Box<dyn Read + Send>,
}

impl Streaming<'_> {
    fn send(mut self, ending: &Ending) -> Result<(), SendError> {
        let mut buffer = vec![0; STREAM_BYTES];
        match *ending {
            Ending::NoBody => {}
            Ending::Length(length) => self.send_sized(&mut buffer, length)?,
            Ending::Chunks => {
                while let count @ 1.. = self.read(&mut buffer)? {
                    let size = format!("{count:x}\r\n");
                    self.write(&[size.as_bytes(), &buffer[..count], b"\r\n"])?;
                }
                self.write(&[b"0\r\n\r\n"])?;
            }
            Ending::Close => {
                while let count @ 1.. = self.read(&mut buffer)? {
                    self.write(&[&buffer[..count]])?;
                }
            }
        }
        self.write(&[])
    }

    fn send_sized(&mut self, buffer: &mut [u8], length: u64) -> Result<(), SendError> {
        let mut left = length;
        while left > 0 {
            let wanted = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
            let count = self.read(&mut buffer[..wanted])?;
            if count == 0 {
                return Err(SendError::Source(ErrorKind::UnexpectedEof.into()));
            }
            self.write(&[&buffer[..count]])?;
            left -= count as u64;
        }
        Ok(())
    }

    /// Reads from the source, treating a panic as an error.
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, SendError> {
        loop {
            let source = &mut self.source;
            match catch_unwind(AssertUnwindSafe(|| source.read(buffer))) {
                Ok(Err(error)) if error.kind() == ErrorKind::Interrupted => {}
                Ok(done) => return done.map_err(SendError::Source),
                Err(_) => return Err(SendError::Source(io::Error::other("the source panicked"))),
            }
        }
    }

    fn write(&mut self, parts: &[&[u8]]) -> Result<(), SendError> {
        let all: Vec<&[u8]> = [self.head.as_slice()].iter().chain(parts).copied().collect();
        write(self.stream, &all)?;
        self.head.clear();
        Ok(())
    }
}

pub(super) fn write(stream: &mut Stream, parts: &[&[u8]]) -> Result<(), SendError> {
    write_while(stream, parts, &|| true).map_err(|_| SendError::Client)
}

/// Like `write`, but fails with `Interrupted` if `is_wanted` returns false while blocked.
pub(super) fn write_while(
    stream: &mut Stream,
    parts: &[&[u8]],
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut slices = [IoSlice::new(&[]); 4];
    for (slice, part) in slices.iter_mut().zip(parts) {
        *slice = IoSlice::new(part);
    }
    stream.write_all(&mut slices[..parts.len()], is_wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(headers: &[Header], ending: &Ending, terms: Terms) -> Option<String> {
        let mut out = b"old".to_vec();
        print_head(&mut out, 200, headers, ending, terms)?;
        Some(String::from_utf8(out).unwrap())
    }

    const PLAIN: Terms = Terms { is_head: false, is_http_1_0: false, keeps_alive: true };

    #[test]
    fn a_head_carries_our_framing_and_no_library_name() {
        let printed = head(&[("X-A", "b".into())], &Ending::Length(7), PLAIN).unwrap();
        assert!(printed.starts_with("HTTP/1.1 200 OK\r\n"), "{printed}");
        assert!(printed.contains("Server: quorlite\r\n"), "{printed}");
        assert!(printed.ends_with("X-A: b\r\nContent-Length: 7\r\n\r\n"), "{printed}");
        assert!(!printed.contains("tiny"), "{printed}");
        let terms = Terms { keeps_alive: false, ..PLAIN };
        let printed = head(&[], &Ending::Chunks, terms).unwrap();
        assert!(printed.ends_with("Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n"));
    }

    #[test]
    fn a_header_cannot_become_two() {
        for value in ["a\r\nX: y", "a\nb", "a\rb", "\0", "\u{e9}"] {
            assert!(head(&[("Location", value.into())], &Ending::NoBody, PLAIN).is_none());
        }
        let reserved = [("Content-Length", "98765".into()), ("server", "x".into())];
        assert!(!head(&reserved, &Ending::NoBody, PLAIN).unwrap().contains("98765"));
    }
}
