//! A minimal HTTP/1.1 client over one keep-alive connection.
//!
//! It exposes details that HTTP libraries hide: whether a response matched its framing, and which
//! bytes arrived before a disconnect. It never retries or follows redirects. A truncated response
//! is an error.

use std::io::{self, BufRead, BufReader, Error, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

/// Default read and write timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(180);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// How a response body is delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// The response has no body.
    None,
    Length(u64),
    Chunked,
    /// The body ends with the connection, so truncation is undetectable.
    Close,
}

/// The status and headers of a response.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub(crate) status: u16,
    /// The headers as sent, in order.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) framing: Framing,
}

impl Head {
    /// Returns the first header with this name, ignoring case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        header.map(|(_, value)| value.as_str())
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) head: Head,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn status(&self) -> u16 {
        self.head.status
    }

    /// The first header of this name, or the empty string.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.header(name).unwrap_or("")
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON. Returns null if it is invalid.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Whether it is a 200 in which neither the request nor any statement failed.
    pub(crate) fn is_success(&self) -> bool {
        let json = self.json();
        let failed = |result: &Value| result.get("error").is_some();
        self.status() == 200
            && !failed(&json)
            && !json["results"].as_array().is_none_or(|results| results.iter().any(failed))
    }

    /// Whether the response has an error status, a request error or a statement error.
    pub(crate) fn is_refusal(&self) -> bool {
        self.status() >= 400
            || (self.status() == 200 && !self.is_success() && self.text().contains("\"error\""))
    }
}

/// One connection.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    host: String,
}

impl Client {
    /// Connects with the default timeout.
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Self> {
        Self::connect_within(address, IO_TIMEOUT)
    }

    /// Connects with this read and write timeout.
    pub(crate) fn connect_within(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout.min(CONNECT_TIMEOUT))?;
        Self::with_timeout(stream, address, timeout)
    }

    /// Wraps an existing connection to `address`.
    pub(crate) fn from_stream(stream: TcpStream, address: SocketAddr) -> io::Result<Self> {
        Self::with_timeout(stream, address, IO_TIMEOUT)
    }

    fn with_timeout(stream: TcpStream, address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream: BufReader::new(stream), host: address.to_string() })
    }

    /// Returns the socket, for sending raw bytes or disconnecting early.
    pub(crate) fn raw(&mut self) -> &mut TcpStream {
        self.stream.get_mut()
    }

    /// Sends a request and reads the whole response.
    pub(crate) fn request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Reply> {
        self.send(method, target, headers, Some(body))?;
        self.reply(method)
    }

    /// Reads the whole response to a request with this method.
    pub(crate) fn reply(&mut self, method: &str) -> io::Result<Reply> {
        let head = self.head(method)?;
        let mut body = Vec::new();
        self.body(&head, &mut body)?;
        Ok(Reply { head, body })
    }

    /// Sends a request. Without `body`, the caller supplies the framing header and any body.
    pub(crate) fn send(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<()> {
        let mut text = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n", self.host);
        for (name, value) in headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        if let Some(body) = body
            && (!body.is_empty() || !matches!(method, "GET" | "HEAD" | "OPTIONS"))
        {
            text.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        text.push_str("\r\n");
        let mut bytes = text.into_bytes();
        bytes.extend_from_slice(body.unwrap_or_default());
        self.raw().write_all(&bytes)
    }

    /// Reads the response head for a request with this method, skipping `100 Continue`.
    pub(crate) fn head(&mut self, method: &str) -> io::Result<Head> {
        loop {
            let mut head = self.read_head()?;
            if head.status != 100 {
                head.framing = framing(&head, method)?;
                return Ok(head);
            }
        }
    }

    fn read_head(&mut self) -> io::Result<Head> {
        let first = self.line()?;
        let status = first.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.ok_or_else(|| invalid(&first))?;
        let mut headers = Vec::new();
        loop {
            let line = self.line()?;
            if line.is_empty() {
                return Ok(Head { status, headers, framing: Framing::None });
            }
            let (name, value) = line.split_once(':').ok_or_else(|| invalid(&line))?;
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
    }

    /// Streams the body to `sink`. Fails if it is truncated.
    pub(crate) fn body(&mut self, head: &Head, sink: &mut dyn Write) -> io::Result<u64> {
        match head.framing {
            Framing::None => Ok(0),
            Framing::Length(length) => self.copy_exact(length, sink),
            Framing::Close => io::copy(&mut self.stream, sink),
            Framing::Chunked => {
                let mut total = 0;
                loop {
                    let line = self.line()?;
                    let size = line.split(';').next().unwrap_or_default();
                    let size = u64::from_str_radix(size, 16).map_err(|_| invalid(&line))?;
                    total += self.copy_exact(size, sink)?;
                    if !self.line()?.is_empty() {
                        return Err(invalid("no line end after a chunk"));
                    }
                    if size == 0 {
                        return Ok(total);
                    }
                }
            }
        }
    }

    fn copy_exact(&mut self, length: u64, sink: &mut dyn Write) -> io::Result<u64> {
        let copied = io::copy(&mut self.stream.by_ref().take(length), sink)?;
        if copied == length {
            return Ok(copied);
        }
        Err(Error::new(ErrorKind::UnexpectedEof, format!("{copied} of {length} bytes of a body")))
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(Error::new(ErrorKind::UnexpectedEof, format!("line cut short: {line:?}")));
        };
        Ok(line.to_owned())
    }
}

fn framing(head: &Head, method: &str) -> io::Result<Framing> {
    if method == "HEAD" || matches!(head.status, 204 | 304) {
        return Ok(Framing::None);
    }
    if let Some(coding) = head.header("Transfer-Encoding") {
        return if coding == "chunked" { Ok(Framing::Chunked) } else { Err(invalid(coding)) };
    }
    match head.header("Content-Length") {
        Some(text) => Ok(Framing::Length(text.parse().map_err(|_| invalid(text))?)),
        None => Ok(Framing::Close),
    }
}

fn invalid(what: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("not HTTP: {what:?}"))
}

/// Sends raw bytes on a new connection and reads until it closes. A reset after a response is not
/// an error.
pub(crate) fn exchange(address: SocketAddr, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(bytes)?;
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
        _ => Ok(answer),
    }
}
