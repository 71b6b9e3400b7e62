//! A minimal HTTP/1.1 client with keep-alive, without redirects or retries.
//!
//! It must be cheap, because `bench` often shares the machine with the server. Requests are
//! prebuilt, replies take as few reads as possible, and neither allocates.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::url::BenchUrl;
use crate::common::util::streams;

/// Applies to each address of a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of headers in a reply. Servers of this API send about a dozen.
const HEADERS_MAX: usize = 64;

/// Size limit of a buffered reply. Bulk results are far smaller.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A larger chunk size is rejected as malformed.
const CHUNK_BYTES_MAX: u64 = (1 << 60) - 1;

const UNFRAMED: BenchHttpError = BenchHttpError::Malformed("the reply's chunks are not framed");

/// Why an exchange failed. The connection cannot be reused.
#[derive(Debug, thiserror::Error)]
pub(super) enum BenchHttpError {
    /// Connecting, sending or receiving failed.
    #[error("{}", describe_io_error(.0))]
    Io(#[from] io::Error),
    /// The connection ended before the reply did.
    #[error("the server closed the connection before the end")]
    CutShort,
    /// The reply is invalid or unsupported HTTP.
    #[error("{0}")]
    Malformed(&'static str),
}

/// A keep-alive connection. Discard it after any error.
pub(super) struct BenchConnection {
    pub(super) stream: TcpStream,
    buffer: Vec<u8>,
    /// `buffer[start..end]` is received but not yet parsed.
    start: usize,
    end: usize,
}

/// The parsed head of a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReplyHead {
    pub(super) status: u16,
    /// Whether the server ends the connection after this reply.
    pub(super) closes: bool,
    body: BodyFraming,
}

/// Where a body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyFraming {
    Bytes(u64),
    UntilClosed,
    Chunks,
}

/// A parsed part of a reply and its length in bytes, or `None` if more input is needed.
type ParseResult<T> = Result<Option<(T, usize)>, BenchHttpError>;

/// A callback that receives each piece of a body.
type BodySink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), BenchHttpError>;

/// Serialises a whole request.
pub(super) fn request(url: &BenchUrl, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    [&head(url, method, target, body.len() as u64), body].concat()
}

/// Serialises the head of a request whose body has `length` bytes.
pub(super) fn head(url: &BenchUrl, method: &str, target: &str, length: u64) -> Vec<u8> {
    let mut text = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n", url.authority);
    if let Some(authorization) = &url.authorization {
        text.push_str(&format!("Authorization: {authorization}\r\n"));
    }
    if method != "GET" {
        text.push_str(&format!("Content-Type: application/json\r\nContent-Length: {length}\r\n"));
    }
    text.push_str("\r\n");
    text.into_bytes()
}

impl BenchConnection {
    /// Connects to the first address that answers; a read or write that takes longer than
    /// `timeout` fails.
    pub(super) fn open(
        addresses: &[SocketAddr],
        timeout: Duration,
        buffer_bytes: usize,
    ) -> io::Result<BenchConnection> {
        let connect = |address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT);
        let none = Err(io::ErrorKind::AddrNotAvailable.into());
        let stream = addresses.iter().fold(none, |last, next| last.or_else(|_| connect(next)))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(BenchConnection { stream, buffer: vec![0; buffer_bytes], start: 0, end: 0 })
    }

    /// Sends a request and receives the whole reply. The reply's body replaces the contents of
    /// `body`.
    pub(super) fn exchange(
        &mut self,
        request: &[u8],
        body: &mut Vec<u8>,
    ) -> Result<ReplyHead, BenchHttpError> {
        self.stream.write_all(request)?;
        let head = self.receive_head()?;
        body.clear();
        self.receive_body(&head, &mut |bytes| {
            if body.len() + bytes.len() > BODY_BYTES_MAX {
                return Err(BenchHttpError::Malformed("the reply is too large"));
            }
            body.extend_from_slice(bytes);
            Ok(())
        })?;
        Ok(head)
    }

    /// Receives the head of a reply, skipping interim (1xx) replies.
    pub(super) fn receive_head(&mut self) -> Result<ReplyHead, BenchHttpError> {
        loop {
            let head = self.receive(parse_head)?;
            if head.status >= 200 {
                return Ok(head);
            }
        }
    }

    /// Reads from the socket until `parse` succeeds, and consumes the parsed bytes.
    fn receive<T>(&mut self, parse: fn(&[u8]) -> ParseResult<T>) -> Result<T, BenchHttpError> {
        loop {
            if let Some((part, length)) = parse(&self.buffer[self.start..self.end])? {
                self.start += length;
                return Ok(part);
            }
            if self.end - self.start == self.buffer.len() {
                return Err(BenchHttpError::Malformed("the head of the reply is too large"));
            }
            self.fill()?;
        }
    }

    /// Receives the body that belongs to `head`, passing each piece to `sink`.
    pub(super) fn receive_body(
        &mut self,
        head: &ReplyHead,
        sink: BodySink<'_>,
    ) -> Result<(), BenchHttpError> {
        match head.body {
            BodyFraming::Bytes(count) => self.pass_on(count, sink)?,
            BodyFraming::UntilClosed => match self.pass_on(u64::MAX, sink) {
                Err(BenchHttpError::CutShort) => {}
                passed => passed?,
            },
            BodyFraming::Chunks => {
                while let count @ 1.. = self.receive(parse_chunk_size)? {
                    self.pass_on(count, sink)?;
                    if !self.receive(is_empty_line)? {
                        return Err(UNFRAMED);
                    }
                }
                // Trailers may follow the last chunk.
                while !self.receive(is_empty_line)? {}
            }
        }
        if self.start != self.end {
            return Err(BenchHttpError::Malformed("bytes follow the reply"));
        }
        Ok(())
    }

    /// Passes the next `left` bytes of the body to `sink`.
    fn pass_on(&mut self, mut left: u64, sink: BodySink<'_>) -> Result<(), BenchHttpError> {
        while left > 0 {
            if self.start == self.end {
                self.fill()?;
            }
            let count = usize::try_from(left).unwrap_or(usize::MAX).min(self.end - self.start);
            sink(&self.buffer[self.start..][..count])?;
            self.start += count;
            left -= count as u64;
        }
        Ok(())
    }

    /// Moves the unparsed bytes to the front of the buffer, and reads once.
    fn fill(&mut self) -> Result<(), BenchHttpError> {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        let count = streams::read(&mut self.stream, &mut self.buffer[self.end..])?;
        self.end += count;
        if count == 0 { Err(BenchHttpError::CutShort) } else { Ok(()) }
    }
}

fn parse_head(bytes: &[u8]) -> ParseResult<ReplyHead> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let parsed =
        response.parse(bytes).map_err(|_| BenchHttpError::Malformed("the reply is not HTTP"))?;
    let httparse::Status::Complete(length) = parsed else { return Ok(None) };
    let status = response.code.unwrap_or(0);
    let mut closes = response.version == Some(0);
    let mut body = BodyFraming::UntilClosed;
    for header in response.headers.iter() {
        if header.name.eq_ignore_ascii_case("content-length") && body == BodyFraming::UntilClosed {
            body = BodyFraming::Bytes(parse_length(header.value)?);
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            if !header.value.eq_ignore_ascii_case(b"chunked") {
                return Err(BenchHttpError::Malformed(
                    "the reply has an unknown transfer encoding",
                ));
            }
            body = BodyFraming::Chunks;
        } else if header.name.eq_ignore_ascii_case("connection") {
            closes |= header.value.eq_ignore_ascii_case(b"close");
        }
    }
    if status < 200 || matches!(status, 204 | 304) {
        body = BodyFraming::Bytes(0);
    }
    closes |= body == BodyFraming::UntilClosed;
    Ok(Some((ReplyHead { status, closes, body }, length)))
}

fn parse_length(value: &[u8]) -> Result<u64, BenchHttpError> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.parse()
        .map_err(|_| BenchHttpError::Malformed("the reply's Content-Length is not a number"))
}

fn parse_chunk_size(bytes: &[u8]) -> ParseResult<u64> {
    let parsed = httparse::parse_chunk_size(bytes).or(Err(UNFRAMED))?;
    let httparse::Status::Complete((length, size)) = parsed else { return Ok(None) };
    // httparse would parse a line without digits as the size 0.
    let is_size = bytes[0].is_ascii_hexdigit() && size <= CHUNK_BYTES_MAX;
    if is_size { Ok(Some((size, length))) } else { Err(UNFRAMED) }
}

fn is_empty_line(bytes: &[u8]) -> ParseResult<bool> {
    Ok(memchr::memchr(b'\n', bytes).map(|at| (matches!(bytes[..at], [] | [b'\r']), at + 1)))
}

fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            "the server did not answer in time".to_owned()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Receives `reply` over a real connection, which sends it in pieces of `step` bytes and then
    /// closes.
    fn receive(reply: &[u8], step: usize) -> Result<(ReplyHead, Vec<u8>), BenchHttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut connection = BenchConnection::open(&[address], CONNECT_TIMEOUT, 256).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                server.set_nodelay(true).unwrap();
                // The client may disconnect early.
                let sent = reply.chunks(step).try_for_each(|piece| server.write_all(piece));
                let ended = sent.and_then(|()| server.shutdown(std::net::Shutdown::Write));
                ended.and_then(|()| io::copy(&mut server, &mut io::sink())).ok();
            });
            let mut body = b"the last one".to_vec();
            let head = connection.exchange(b"GET / HTTP/1.1\r\n\r\n", &mut body);
            drop(connection);
            head.map(|head| (head, body))
        })
    }

    #[test]
    fn replies_are_parsed_however_they_are_split() {
        let table: &[(&str, u16, bool, &str)] = &[
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", 200, false, "hello"),
            ("HTTP/1.1 204 No Content\r\n\r\n", 204, false, ""),
            (
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 X\r\ncontent-length:0\r\n\r\n",
                404,
                false,
                "",
            ),
            ("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nto the end", 200, true, "to the end"),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n9;x=y\r\n, \
                 worlds!\r\n0\r\nX: y\r\n\r\n",
                200,
                false,
                "hello, worlds!",
            ),
        ];
        for (reply, status, closes, expected) in table {
            for step in [1, 2, 7, 1000] {
                let (head, body) = receive(reply.as_bytes(), step).unwrap();
                assert_eq!((head.status, head.closes), (*status, *closes), "{reply:?}");
                assert_eq!(String::from_utf8_lossy(&body), *expected, "{reply:?} by {step}");
            }
        }
    }

    #[test]
    fn a_reply_cut_at_any_byte_is_an_error() {
        for reply in [
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        ] {
            for end in 1..reply.len() {
                let result = receive(&reply.as_bytes()[..end], 1000);
                assert!(
                    matches!(result, Err(BenchHttpError::CutShort)),
                    "{end} bytes of {reply:?}"
                );
            }
        }
    }

    #[test]
    fn malformed_replies_are_errors() {
        for reply in [
            "SSH-2.0-OpenSSH\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nab",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\ng\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1111111111111111\r\n",
        ] {
            let result = receive(reply.as_bytes(), 1000);
            assert!(matches!(result, Err(BenchHttpError::Malformed(_))), "{reply:?}");
        }
        let endless = format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(300));
        assert!(
            matches!(receive(endless.as_bytes(), 1000), Err(BenchHttpError::Malformed(_))),
            "head"
        );
    }
}
