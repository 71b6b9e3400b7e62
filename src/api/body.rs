//! Reads request bodies and parses the statements in them.
//!
//! The body's buffer is reused as the payload of the log entry. The buffer grows with the bytes
//! received, never with the declared length. Memory is reserved from the node's budget before each
//! of the two steps: reading the body, and parsing it.

use std::io::Read;
use std::sync::Arc;

use super::Limits;
use super::encode::json::push_string;
use super::encode::reply;
use super::guards::memory::{self, refusal};
use crate::common::http::{Reply, Request};
use crate::common::memory::{MemoryPool, MemoryTimeout, Reservation};
use crate::common::text::{self, Utf8};
use crate::replication::command::{BadBody, Statement, parse_statements_up_to};

/// Body size limit for cluster management requests, which carry only a name or two.
const SMALL_BODY_BYTES_MAX: u64 = 64 * 1024;
/// Size of each read, and the largest initial capacity of the body buffer.
const CHUNK_BYTES: u64 = 64 * 1024;
/// A request that needs at most this much memory reserves none, because the fixed allowance of its
/// connection covers it. Such a request therefore never waits behind a slow upload.
pub(super) const UNRESERVED_BYTES_MAX: u64 = 4 * 1024;

/// The body formats that an endpoint accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyFormat {
    /// JSON, regardless of `Content-Type`.
    Json,
    /// JSON, or with `Content-Type: text/plain` one statement.
    JsonOrText,
}

/// A fully received request body.
pub(super) struct BufferedBody {
    pub(super) bytes: Vec<u8>,
    /// Memory reservation, kept while the bytes or anything derived from them are in use.
    pub(super) held: Reservation,
}

/// Statements with the JSON they were read from.
pub(super) struct Submission {
    pub(super) statements: Vec<Statement>,
    /// The JSON array, without trailing data.
    pub(super) payload: Vec<u8>,
    /// Memory reservation taken over from the body.
    pub(super) held: Reservation,
}

impl Submission {
    pub(super) fn without_body(statements: Vec<Statement>, pool: &Arc<MemoryPool>) -> Self {
        Self { statements, payload: Vec::new(), held: pool.hold() }
    }
}

impl BufferedBody {
    /// Reserves the memory that parsing needs, waiting if necessary. Set `outlives_response` for a
    /// request that stays in memory after its response, which must reserve memory however small it
    /// is.
    pub(super) fn reserve_for_parsing(
        self,
        format: BodyFormat,
        timeout: &MemoryTimeout,
        outlives_response: bool,
    ) -> Result<Self, Reply> {
        let mut body = decoded(self).map_err(|bad| refuse(&bad))?;
        let estimate =
            if format == BodyFormat::Json { memory::estimate_json } else { memory::estimate_text };
        let bytes = estimate(&body.bytes);
        if outlives_response || bytes > UNRESERVED_BYTES_MAX {
            body.held.grow_to(bytes, timeout).map_err(refusal)?;
            body.held.shrink_to(bytes);
        }
        Ok(body)
    }
}

pub(super) fn refuse(bad: &BadBody) -> Reply {
    let status = if matches!(bad, BadBody::TooManyStatements(_)) { 413 } else { 400 };
    reply::text(status, &bad.to_string())
}

/// Reads the body of a cluster management request, or returns the error response.
pub(super) fn read_small(request: &mut Request<'_>) -> Result<Vec<u8>, Reply> {
    read_up_to(request, SMALL_BODY_BYTES_MAX, "", |_| Ok(()))
}

/// Reads a body of at most `bytes_max` bytes. `admit` is called with the declared length first, and
/// then with the length received so far, and can refuse the body. `advice` is appended to the error
/// for a body that is too large.
pub(super) fn read_up_to(
    request: &mut Request<'_>,
    bytes_max: u64,
    advice: &str,
    mut admit: impl FnMut(u64) -> Result<(), Reply>,
) -> Result<Vec<u8>, Reply> {
    let too_large = || reply::text(413, &format!("request body exceeds {bytes_max} bytes{advice}"));
    let announced = request.body.length().unwrap_or(CHUNK_BYTES);
    if announced > bytes_max {
        return Err(too_large());
    }
    admit(announced)?;
    let capacity = announced.min(CHUNK_BYTES);
    let mut bytes = Vec::with_capacity(usize::try_from(capacity).expect("64 KiB at most"));
    loop {
        let before = bytes.len();
        if let Err(error) = (&mut request.body).take(CHUNK_BYTES).read_to_end(&mut bytes) {
            return Err(reply::text(400, &format!("cannot read the request body: {error}")));
        }
        let length = bytes.len() as u64;
        if length > bytes_max {
            return Err(too_large());
        }
        admit(length)?;
        if length - (before as u64) < CHUNK_BYTES {
            return Ok(bytes);
        }
    }
}

/// Converts UTF-16 to UTF-8 and strips a byte order mark. Uploaded files may have either.
fn decoded(body: BufferedBody) -> Result<BufferedBody, BadBody> {
    if !body.bytes.starts_with(b"\xef\xbb\xbf") && !text::is_utf16(&body.bytes) {
        return Ok(body);
    }
    let mut bytes = Vec::new();
    let read = Utf8::new(&body.bytes[..]).read_to_end(&mut bytes);
    read.map(|_| BufferedBody { bytes, ..body }).map_err(|_| BadBody::NotUtf8)
}

pub(super) fn parse_json(body: BufferedBody, limits: &Limits) -> Result<Submission, BadBody> {
    let BufferedBody { bytes: mut payload, held } = decoded(body)?;
    let parsed = parse_statements_up_to(&payload, limits.statements_max);
    let (statements, used) = parsed.map_err(|bad| match bad {
        BadBody::InvalidJson if str::from_utf8(&payload).is_err() => BadBody::NotUtf8,
        bad => bad,
    })?;
    payload.truncate(used);
    Ok(Submission { statements, payload, held })
}

pub(super) fn parse_text(body: BufferedBody) -> Result<Submission, BadBody> {
    let BufferedBody { bytes, held } = decoded(body)?;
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
impl From<&[u8]> for BufferedBody {
    fn from(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), held: crate::common::memory::work().hold() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::command::parse_statements;

    #[test]
    fn payload_is_the_json_array_as_received() {
        let body = BufferedBody::from(&b" [\"a\", \"\"] and more"[..]);
        let submission = parse_json(body, &Limits::default()).ok().unwrap();
        assert_eq!(submission.payload, b" [\"a\", \"\"]");
        assert_eq!(submission.statements, [Statement::plain("a".to_owned())]);
    }

    #[test]
    fn utf16_and_byte_order_marks_are_accepted() {
        let text = "\u{feff}[\"a\"]";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let submission = parse_json(bytes.into(), &Limits::default()).ok().unwrap();
            assert_eq!(submission.payload, b"[\"a\"]");
        }
        assert_eq!(parse_text(utf16[2..].into()).err(), Some(BadBody::NotUtf8));
        let sql = parse_text("\u{feff}SELECT 1".as_bytes().into()).ok().unwrap();
        assert_eq!(sql.statements, [Statement::plain("SELECT 1")]);
    }

    #[test]
    fn text_is_one_statement_and_its_payload_reads_back() {
        let sql = "SELECT '\u{e9}<\"'\n;";
        let submission = parse_text(sql.as_bytes().into()).ok().unwrap();
        assert_eq!(submission.statements, [Statement::plain(sql.to_owned())]);
        assert_eq!(parse_statements(&submission.payload).unwrap().0, submission.statements);
        assert_eq!(parse_text(BufferedBody::from(&b""[..])).ok().unwrap().statements, []);
        assert_eq!(parse_text(BufferedBody::from(&b"\xff"[..])).err(), Some(BadBody::NotUtf8));
        let saved_as_ansi =
            parse_json(BufferedBody::from(&b"[\"Z\xfcrich\"]"[..]), &Limits::default());
        assert_eq!(saved_as_ansi.err(), Some(BadBody::NotUtf8));
    }
}
