//! Reads request bodies and parses the statements in them.
//!
//! The body's buffer is reused as the payload of the log entry. Memory grows with the bytes
//! received, never with the declared length.

use std::io::{ErrorKind, Read};

use super::json::push_string;
use super::memory::{Held, Memory};
use super::{Limits, reply};
use crate::command::{BadBody, Statement, parse_statements_up_to};
use crate::http::{Reply, Request};
use crate::text::{self, Utf8};

/// Body size limit for cluster management requests, which carry only a name or two.
const SMALL_BODY_BYTES_MAX: u64 = 64 * 1024;
/// Overhead charged per statement, in body bytes. The shortest statement takes 200 bytes of memory,
/// and each body byte takes five.
const STATEMENT_BYTES: usize = 40;
/// Size of each read, and the largest initial capacity of the body buffer.
const PIECE_BYTES: u64 = 64 * 1024;

/// The body formats that an endpoint accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// JSON, regardless of `Content-Type`.
    Json,
    /// JSON, or with `Content-Type: text/plain` one statement.
    JsonOrText,
}

/// A fully received request body.
pub(super) struct Body {
    pub(super) bytes: Vec<u8>,
    /// Memory reservation, kept while the bytes or anything derived from them are in use.
    held: Held,
}

/// Statements with the JSON they were read from.
pub(super) struct Submission {
    pub(super) statements: Vec<Statement>,
    /// The JSON array, without trailing data.
    pub(super) payload: Vec<u8>,
    /// Memory reservation taken over from the body.
    pub(super) held: Held,
}

impl Submission {
    pub(super) fn without_body(statements: Vec<Statement>, memory: &Memory) -> Self {
        Self { statements, payload: Vec::new(), held: memory.hold() }
    }

    /// Reserves memory for the statements' overhead and results, or returns a 503 response.
    pub(super) fn weighed(mut self) -> Result<Self, Reply> {
        let bytes = (self.payload.len() + self.statements.len() * STATEMENT_BYTES) as u64;
        if self.held.grow_to(bytes) { Ok(self) } else { Err(no_memory()) }
    }
}

/// Parses the statements in a body, or returns the error response.
pub(super) fn submission(
    request: &Request<'_>,
    body: Body,
    form: Form,
    limits: &Limits,
) -> Result<Submission, Reply> {
    let is_text = form == Form::JsonOrText
        && request.header("Content-Type").is_some_and(|kind| kind.starts_with("text/plain"));
    let parsed = if is_text { parse_text(body) } else { parse_json(body, limits) };
    parsed.map_err(|bad| refuse(&bad))?.weighed()
}

pub(super) fn refuse(bad: &BadBody) -> Reply {
    let status = if matches!(bad, BadBody::TooManyStatements(_)) { 413 } else { 400 };
    reply::text(status, &bad.to_string())
}

/// The response when the memory budget for request bodies is exhausted.
fn no_memory() -> Reply {
    reply::busy(
        "requests in progress have reached this node's memory limit (-http-max-bodies): try \
         again, or send fewer statements at once",
    )
}

/// Reads a whole body of statements, or returns the error response.
pub(super) fn read(
    request: &mut Request<'_>,
    limits: &Limits,
    memory: &Memory,
) -> Result<Body, Reply> {
    let way_out = ": send fewer statements at once, or use /db/load";
    let bytes_max = limits.body_bytes_max.min(memory.bytes_max());
    read_up_to(request, bytes_max, way_out, memory.hold())
}

/// Reads the body of a cluster management request, or returns the error response.
pub(super) fn read_small(request: &mut Request<'_>) -> Result<Vec<u8>, Reply> {
    let held = Memory::new(u64::MAX).hold();
    read_up_to(request, SMALL_BODY_BYTES_MAX, "", held).map(|body| body.bytes)
}

fn read_up_to(
    request: &mut Request<'_>,
    bytes_max: u64,
    way_out: &str,
    mut held: Held,
) -> Result<Body, Reply> {
    let too_large =
        || reply::text(413, &format!("request body exceeds {bytes_max} bytes{way_out}"));
    let announced = request.body.length().unwrap_or(PIECE_BYTES);
    if announced > bytes_max {
        return Err(too_large());
    }
    let capacity = announced.min(PIECE_BYTES);
    let mut bytes = Vec::with_capacity(usize::try_from(capacity).expect("64 KiB at most"));
    loop {
        let before = bytes.len();
        let read = (&mut request.body).take(PIECE_BYTES).read_to_end(&mut bytes);
        if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::OutOfMemory) {
            return Err(no_memory());
        }
        if let Err(error) = read {
            return Err(reply::text(400, &format!("cannot read the request body: {error}")));
        }
        let length = bytes.len() as u64;
        if length > bytes_max {
            return Err(too_large());
        }
        if !held.grow_to(length) {
            return Err(no_memory());
        }
        if length - (before as u64) < PIECE_BYTES {
            return Ok(Body { bytes, held });
        }
    }
}

/// Converts UTF-16 to UTF-8 and strips a byte order mark. Uploaded files may have either.
fn decoded(body: Body) -> Result<Body, BadBody> {
    if !body.bytes.starts_with(b"\xef\xbb\xbf") && !text::is_utf16(&body.bytes) {
        return Ok(body);
    }
    let mut bytes = Vec::new();
    let read = Utf8::new(&body.bytes[..]).read_to_end(&mut bytes);
    read.map(|_| Body { bytes, ..body }).map_err(|_| BadBody::NotUtf8)
}

pub(super) fn parse_json(body: Body, limits: &Limits) -> Result<Submission, BadBody> {
    let Body { bytes: mut payload, held } = decoded(body)?;
    let parsed = parse_statements_up_to(&payload, limits.statements_max);
    let (statements, used) = parsed.map_err(|bad| match bad {
        BadBody::InvalidJson if str::from_utf8(&payload).is_err() => BadBody::NotUtf8,
        bad => bad,
    })?;
    payload.truncate(used);
    Ok(Submission { statements, payload, held })
}

pub(super) fn parse_text(body: Body) -> Result<Submission, BadBody> {
    let Body { bytes, held } = decoded(body)?;
    if bytes.is_empty() {
        return Ok(Submission { statements: Vec::new(), payload: b"[]".to_vec(), held });
    }
    let sql = String::from_utf8(bytes).map_err(|_| BadBody::NotUtf8)?;
    let mut payload = vec![b'['];
    push_string(&mut payload, &sql);
    payload.push(b']');
    Ok(Submission { statements: vec![Statement::plain(sql)], payload, held })
}

#[cfg(any(test, fuzzing))]
impl From<&[u8]> for Body {
    fn from(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), held: Memory::new(u64::MAX).hold() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::parse_statements;

    #[test]
    fn the_payload_is_the_array_as_it_came() {
        let body = Body::from(&b" [\"a\", \"\"] and more"[..]);
        let submission = parse_json(body, &Limits::default()).ok().unwrap();
        assert_eq!(submission.payload, b" [\"a\", \"\"]");
        assert_eq!(submission.statements, [Statement::plain("a".to_owned())]);
    }

    #[test]
    fn a_body_is_read_however_its_file_was_saved() {
        let text = "\u{feff}[\"a\"]";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16, &utf16[2..]] {
            let submission = parse_json(bytes.into(), &Limits::default()).ok().unwrap();
            assert_eq!(submission.payload, b"[\"a\"]");
        }
        let sql = parse_text("\u{feff}SELECT 1".as_bytes().into()).ok().unwrap();
        assert_eq!(sql.statements, [Statement::plain("SELECT 1")]);
    }

    #[test]
    fn text_is_one_statement_and_its_payload_reads_back() {
        let sql = "SELECT '\u{e9}<\"'\n;";
        let submission = parse_text(sql.as_bytes().into()).ok().unwrap();
        assert_eq!(submission.statements, [Statement::plain(sql.to_owned())]);
        assert_eq!(parse_statements(&submission.payload).unwrap().0, submission.statements);
        assert_eq!(parse_text(Body::from(&b""[..])).ok().unwrap().statements, []);
        assert_eq!(parse_text(Body::from(&b"\xff"[..])).err(), Some(BadBody::NotUtf8));
        let saved_as_ansi = parse_json(Body::from(&b"[\"Z\xfcrich\"]"[..]), &Limits::default());
        assert_eq!(saved_as_ansi.err(), Some(BadBody::NotUtf8));
    }
}
