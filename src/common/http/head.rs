//! Parses request heads (the request line and the headers) for `http::connection`. Does no I/O.
//!
//! Parsers that disagree about where a request ends allow request smuggling. This module therefore
//! adds stricter checks to httparse, and rejects everything that RFC 9112 permits a server to
//! reject.

use std::borrow::Cow;
use std::mem::MaybeUninit;

use super::body::Framing;
use super::limits::{HEADERS_MAX, Limits};
use super::types::Method;

/// A parsed head, apart from the strings in `HeadFields`.
pub(super) struct RequestHead {
    pub(super) method: Method,
    pub(super) is_http_1_0: bool,
    /// Whether the client wants to keep the connection open.
    pub(super) keeps_alive: bool,
    pub(super) framing: Framing,
    /// Whether the client waits for `100 Continue`.
    pub(super) expects_continue: bool,
}

/// The strings of a head. The connection reuses their allocations.
#[derive(Default)]
pub(super) struct HeadFields {
    pub(super) path: String,
    pub(super) query: String,
    pub(super) headers: Vec<(String, String)>,
}

/// The status and message for a rejected request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeadError {
    pub(super) status: u16,
    pub(super) reason: &'static str,
}

/// Builds the error with which a request is rejected.
const fn refusal(status: u16, reason: &'static str) -> HeadError {
    HeadError { status, reason }
}

const fn bad_request(reason: &'static str) -> HeadError {
    refusal(400, reason)
}

/// An incremental search for the end of a head. It scans each byte once, however the input is
/// split.
#[derive(Default)]
pub(super) struct HeadScanner {
    /// Offset of the first byte that has not been scanned yet.
    scanned: usize,
    line_start: usize,
    /// Length of the request line including CRLF, once it is complete.
    request_line: Option<usize>,
}

impl HeadScanner {
    /// Returns the length of the head at the start of `bytes`, or `None` if it is still incomplete.
    pub(super) fn find_end(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, HeadError> {
        if bytes.first().is_some_and(|byte| !byte.is_ascii_graphic() && *byte != b'\r') {
            return Err(bad_request(
                "this is not HTTP (a TLS handshake on a plain port looks like this)",
            ));
        }
        let mut end = None;
        while let Some(offset) = bytes[self.scanned..].iter().position(|byte| *byte == b'\n') {
            let line_end = self.scanned + offset;
            if line_end == self.line_start || bytes[line_end - 1] != b'\r' {
                return Err(bad_request("a line of the head ends without a carriage return"));
            }
            let is_blank = line_end - 1 == self.line_start;
            self.scanned = line_end + 1;
            self.line_start = self.scanned;
            if is_blank {
                end = Some(self.scanned);
                break;
            }
            self.request_line.get_or_insert(self.scanned);
        }
        let length = end.unwrap_or(bytes.len());
        self.scanned = length;
        match self.request_line {
            None if end.is_some() => Err(bad_request("the request line is empty")),
            None if length > limits.request_line_bytes_max => Err(LINE_TOO_LONG),
            Some(line) if line > limits.request_line_bytes_max => Err(LINE_TOO_LONG),
            Some(line) if length - line > limits.headers_bytes_max => Err(HEADERS_TOO_LONG),
            None | Some(_) => Ok(end),
        }
    }
}

const LINE_TOO_LONG: HeadError = refusal(414, "the request line is too long");
const HEADERS_TOO_LONG: HeadError = refusal(431, "the headers are too long");

/// Parses a complete head and stores its strings in `fields`.
pub(super) fn parse(head: &[u8], fields: &mut HeadFields) -> Result<RequestHead, HeadError> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut []);
    match parsed.parse_with_uninit_headers(head, &mut headers) {
        Ok(httparse::Status::Complete(length)) if length == head.len() => {}
        Ok(_) => return Err(bad_request("the head does not end where its blank line is")),
        Err(error) => return Err(to_head_error(error, head)),
    }
    let (Some(method), Some(target)) = (parsed.method, parsed.path) else {
        return Err(bad_request("the request line is not complete"));
    };
    let method: Method = method.parse().map_err(|()| bad_request("the method is not ASCII"))?;
    let (path, query) = split_target(&method, target)?;
    overwrite(&mut fields.path, path);
    overwrite(&mut fields.query, query);

    let is_http_1_0 = parsed.version == Some(0);
    let mut control = ControlHeaders::default();
    fields.headers.truncate(parsed.headers.len());
    for (index, header) in parsed.headers.iter().enumerate() {
        let value = match str::from_utf8(header.value) {
            Ok(value) if value.is_ascii() => {
                control.record(header.name, value.trim())?;
                Cow::Borrowed(value)
            }
            _ if ControlHeaders::includes(header.name) => {
                return Err(bad_request("a header is not ASCII"));
            }
            _ => String::from_utf8_lossy(header.value),
        };
        let value = value.trim_matches([' ', '\t']);
        match fields.headers.get_mut(index) {
            Some((old_name, old_value)) => {
                overwrite(old_name, header.name);
                overwrite(old_value, value);
            }
            None => fields.headers.push((header.name.to_owned(), value.to_owned())),
        }
    }
    if control.hosts == 0 && !is_http_1_0 {
        return Err(bad_request("the request needs a Host header"));
    }
    Ok(RequestHead {
        method,
        is_http_1_0,
        keeps_alive: !control.closes && (!is_http_1_0 || control.keeps_alive),
        framing: control.framing(is_http_1_0)?,
        expects_continue: control.expects_continue && !is_http_1_0,
    })
}

/// The parsed headers that control framing and the connection.
#[derive(Default)]
struct ControlHeaders {
    /// The number of `Host` headers.
    hosts: usize,
    length: Option<u64>,
    is_chunked: bool,
    closes: bool,
    keeps_alive: bool,
    expects_continue: bool,
}

impl ControlHeaders {
    const NAMES: [&str; 5] =
        ["host", "content-length", "transfer-encoding", "connection", "expect"];

    fn includes(name: &str) -> bool {
        Self::NAMES.iter().any(|control| name.eq_ignore_ascii_case(control))
    }

    fn record(&mut self, name: &str, value: &str) -> Result<(), HeadError> {
        if name.eq_ignore_ascii_case("host") {
            self.hosts += 1;
            if self.hosts > 1 || !is_host(value) {
                return Err(bad_request("there must be one Host header, with a host"));
            }
        } else if name.eq_ignore_ascii_case("content-length") {
            if self.length.is_some() {
                return Err(bad_request("there is more than one Content-Length"));
            }
            self.length = Some(parse_length(value)?);
        } else if name.eq_ignore_ascii_case("transfer-encoding") {
            if self.is_chunked {
                return Err(bad_request("there is more than one Transfer-Encoding"));
            }
            check_coding(value)?;
            self.is_chunked = true;
        } else if name.eq_ignore_ascii_case("connection") {
            for option in value.split(',').map(str::trim) {
                self.closes |= option.eq_ignore_ascii_case("close");
                self.keeps_alive |= option.eq_ignore_ascii_case("keep-alive");
            }
        } else if name.eq_ignore_ascii_case("expect") {
            if !value.eq_ignore_ascii_case("100-continue") {
                return Err(refusal(417, "Expect must be 100-continue"));
            }
            self.expects_continue = true;
        }
        Ok(())
    }

    /// Returns the initial state of the body decoder. A chunked body starts in
    /// `Framing::ChunkSize`.
    fn framing(&self, is_http_1_0: bool) -> Result<Framing, HeadError> {
        if !self.is_chunked {
            Ok(Framing::Sized { left: self.length.unwrap_or(0) })
        } else if self.length.is_some() {
            Err(bad_request("there are both Content-Length and Transfer-Encoding"))
        } else if is_http_1_0 {
            Err(bad_request("HTTP/1.0 has no Transfer-Encoding"))
        } else {
            Ok(Framing::ChunkSize)
        }
    }
}

fn to_head_error(error: httparse::Error, head: &[u8]) -> HeadError {
    match error {
        httparse::Error::TooManyHeaders => refusal(431, "there are too many headers"),
        httparse::Error::Version if has_other_version(head) => {
            refusal(505, "only HTTP/1.0 and HTTP/1.1 are supported")
        }
        httparse::Error::Version => bad_request("the request line does not end with HTTP/1.1"),
        httparse::Error::HeaderName => bad_request("a header has no valid name"),
        httparse::Error::HeaderValue => bad_request("a header holds a control character"),
        httparse::Error::NewLine | httparse::Error::Status | httparse::Error::Token => {
            bad_request("the request line is not valid")
        }
    }
}

/// Whether the request line is valid except for its version number.
fn has_other_version(head: &[u8]) -> bool {
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let mut words = line.split(|byte| *byte == b' ').skip(2);
    let (version, more) = (words.next().unwrap_or_default(), words.next());
    more.is_none()
        && matches!(version, [b'H', b'T', b'T', b'P', b'/', major, b'.', minor]
            if major.is_ascii_digit() && minor.is_ascii_digit())
}

/// Path and query of a request target (RFC 9112, section 3.2).
fn split_target<'t>(method: &Method, target: &'t str) -> Result<(&'t str, &'t str), HeadError> {
    // Allow raw UTF-8 in the query. The grammar forbids it, but hand-typed queries contain it.
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
    if !path.bytes().all(is_allowed)
        || !query.bytes().all(|byte| is_allowed(byte) || !byte.is_ascii())
    {
        return Err(bad_request("the target holds a character that must be percent-encoded"));
    }
    if *method == Method::Connect {
        return Err(refusal(501, "this is not a proxy"));
    }
    if target == "*" && *method == Method::Options {
        return Ok((target, ""));
    }
    let local = if target.starts_with('/') { target } else { strip_authority(target)? };
    let (path, query) = local.split_once('?').unwrap_or((local, ""));
    Ok((if path.is_empty() { "/" } else { path }, query))
}

/// Returns the part of `http://host/...` after the host.
fn strip_authority(target: &str) -> Result<&str, HeadError> {
    let (scheme, rest) = target.split_once("://").unwrap_or_default();
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    if !is_http || end == 0 || !is_host(&rest[..end]) {
        return Err(bad_request("the target is neither a path nor a URL"));
    }
    Ok(&rest[end..])
}

fn is_host(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_graphic() && !b"/?#@,\\\"<>".contains(&byte))
}

fn parse_length(value: &str) -> Result<u64, HeadError> {
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(bad_request("Content-Length is not a number"));
    }
    value.parse().map_err(|_| refusal(413, "Content-Length is too large"))
}

/// Accepts only the transfer coding `chunked`. Known codings followed by `chunked` get a 501,
/// because the framing is still valid. Anything else gets a 400.
fn check_coding(value: &str) -> Result<(), HeadError> {
    if value.eq_ignore_ascii_case("chunked") {
        return Ok(());
    }
    let mut codings = value.split(',').rev().map(str::trim);
    let is_framed = codings.next().is_some_and(|last| last.eq_ignore_ascii_case("chunked"));
    let is_known = |coding: &str| {
        ["gzip", "x-gzip", "deflate", "compress"].iter().any(|k| coding.eq_ignore_ascii_case(k))
    };
    if is_framed && codings.all(is_known) {
        return Err(refusal(501, "the only supported Transfer-Encoding is chunked"));
    }
    Err(bad_request("Transfer-Encoding is not chunked"))
}

/// Replaces the contents of `string`, reusing its allocation.
fn overwrite(string: &mut String, text: &str) {
    string.clear();
    string.push_str(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(head: &str) -> u16 {
        let mut scan = HeadScanner::default();
        let end = scan.find_end(head.as_bytes(), &Limits::default());
        let parsed = end.and_then(|end| {
            parse(&head.as_bytes()[..end.expect("the head is whole")], &mut HeadFields::default())
        });
        parsed.map_or_else(|refusal| refusal.status, |_| 200)
    }

    #[test]
    fn scanner_finds_head_that_arrives_bytewise() {
        let head = b"GET / HTTP/1.1\r\nHost: a\r\n\r\nrest";
        let mut scan = HeadScanner::default();
        for cut in 0..27 {
            assert_eq!(scan.find_end(&head[..cut], &Limits::default()), Ok(None), "{cut}");
        }
        assert_eq!(scan.find_end(head, &Limits::default()), Ok(Some(27)));
    }

    #[test]
    fn reused_fields_keep_nothing_from_previous_head() {
        let mut fields = HeadFields::default();
        parse(b"GET /long/path?q=1 HTTP/1.1\r\nHost: a\r\nX: yes\r\n\r\n", &mut fields).unwrap();
        parse(b"GET / HTTP/1.0\r\nY: n\r\n\r\n", &mut fields).unwrap();
        assert_eq!((fields.path.as_str(), fields.query.as_str()), ("/", ""));
        assert_eq!(fields.headers, [("Y".to_owned(), "n".to_owned())]);
    }

    #[test]
    fn only_control_headers_must_be_ascii() {
        let mut fields = HeadFields::default();
        let head =
            b"GET / HTTP/1.1\r\nHost: a\r\nX-City: Z\xc3\xbcrich \r\nX-Old: Z\xfcrich\r\n\r\n";
        assert!(parse(head, &mut fields).is_ok());
        let values: Vec<&str> = fields.headers.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["a", "Z\u{fc}rich", "Z\u{fffd}rich"]);
        for line in
            ["Content-Length: \u{a0}5", "Connection: \u{fc}", "Transfer-Encoding: chunked\u{a0}"]
        {
            assert_eq!(
                status(&format!("POST / HTTP/1.1\r\nHost: a\r\n{line}\r\n\r\n")),
                400,
                "{line}"
            );
        }
        assert_eq!(status("GET / HTTP/1.1\r\nHost: \u{fc}\r\n\r\n"), 400);
    }

    #[test]
    fn unsupported_version_differs_from_malformed_line() {
        assert_eq!(status("PRI * HTTP/2.0\r\n\r\n"), 505);
        assert_eq!(status("GET / HTTP/1.2\r\nHost: a\r\n\r\n"), 505);
        assert_eq!(status("GET / HTTP/1.1 x\r\nHost: a\r\n\r\n"), 400);
        assert_eq!(status("GET /\r\n\r\n"), 400);
    }

    #[test]
    fn codings_and_lengths_are_parsed_strictly() {
        assert_eq!(check_coding("Chunked"), Ok(()));
        for (value, status) in [("gzip, chunked", 501), ("chunked, gzip", 400), ("xchunked", 400)] {
            assert_eq!(check_coding(value).unwrap_err().status, status, "{value}");
        }
        assert_eq!(parse_length("007"), Ok(7));
        assert_eq!(parse_length("+7").unwrap_err().status, 400);
        assert_eq!(parse_length("99999999999999999999").unwrap_err().status, 413);
    }
}
