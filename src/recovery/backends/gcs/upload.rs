//! Uploads an object to Google Cloud Storage: a small object in one request, a large object as a
//! resumable upload in chunks.
//!
//! The last request carries the CRC32C of all bytes, and the object appears only if that matches.
//! Google drops an unfinished upload after a week, so a crash leaves nothing to clean up.

use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{self, GcsClient, INCOMPLETE, JSON};
use crate::common::fields::whole;
use crate::common::os;
use crate::recovery::backends::bucket::{
    BucketError, BucketErrorKind, BucketRequest, PART_BYTES, check_total, fill, reserve,
};

/// The `ifGenerationMatch` value that requires that no object has the name.
pub(super) const ABSENT: &str = "0";

/// A metadata field with a random value, by which an upload recognises the object that it created.
const TOKEN_FIELD: &str = "quorlite-upload";

/// The largest object that is sent in one request. Google saves an interrupted upload in steps of
/// this size, so a smaller upload could not be resumed anyway.
const WHOLE_BYTES_MAX: u64 = 256 << 10;

/// An object to create.
pub(super) struct GcsUpload<'a> {
    client: &'a GcsClient,
    key: &'a str,
    /// Prefix of error messages, such as "cannot store gs://bucket/key".
    context: &'a str,
    /// The object's content type.
    mime: &'a str,
    /// The object's description in the JSON API.
    pub(super) resource: Value,
    /// The only generation that may be replaced; `None` makes the write unconditional.
    pub(super) generation: Option<&'a str>,
    /// The length, if known in advance.
    pub(super) bytes: Option<u64>,
}

/// The bytes that were read from the source, but that the service has not confirmed.
#[derive(Default)]
struct UploadChunk {
    /// The number of confirmed bytes.
    start: u64,
    bytes: Vec<u8>,
    is_last: bool,
    /// The checksum of everything read so far, including the confirmed bytes.
    crc32c: u32,
}

/// The state of a resumable upload at the service.
enum ResumableState {
    /// The service has stored this many bytes.
    Received(u64),
    /// The service has created the object with this description.
    Done(Value),
}

impl<'a> GcsUpload<'a> {
    pub(super) fn new(
        client: &'a GcsClient,
        key: &'a str,
        context: &'a str,
        mime: &'a str,
    ) -> Self {
        let metadata = json!({TOKEN_FIELD: os::random_name()});
        let resource = json!({"name": key, "contentType": mime, "metadata": metadata});
        Self { client, key, context, mime, resource, generation: None, bytes: None }
    }

    /// Uploads all of `source`.
    pub(super) fn run(&self, source: &mut dyn Read) -> Result<(), BucketError> {
        let Err(failure) = self.send(source) else { return Ok(()) };
        // An account that may not overwrite objects can get a 403 if the name already exists.
        let may_be_taken =
            failure.kind == BucketErrorKind::Denied && self.generation == Some(ABSENT);
        if failure.kind != BucketErrorKind::Changed && !may_be_taken {
            return Err(failure);
        }
        let token = &self.resource["metadata"][TOKEN_FIELD];
        match self.client.resource(self.context, self.key) {
            // An earlier attempt has succeeded although its response was lost.
            Ok(object) if object["metadata"][TOKEN_FIELD] == *token => Ok(()),
            Ok(_) => Err(BucketError { kind: BucketErrorKind::Changed, ..failure }),
            Err(_) => Err(failure),
        }
    }

    fn send(&self, source: &mut dyn Read) -> Result<(), BucketError> {
        let _memory = reserve(PART_BYTES)?;
        let mut chunk = UploadChunk::default();
        self.refill(&mut chunk, source)?;
        if chunk.is_last && chunk.end() <= WHOLE_BYTES_MAX {
            return self.send_whole(chunk);
        }
        let session = self.begin()?;
        let sent = self.send_chunks(&session, chunk, source);
        if sent.is_err() && !self.client.http.stop.is_set() {
            // Cancel the upload. The result is ignored, because even success has an error
            // status, 499.
            drop(self.client.send_once(&BucketRequest::new(self.context, "DELETE", &session)));
        }
        sent
    }

    /// Tops up `chunk` from `source`. At EOF, checks the total against the announced length.
    fn refill(&self, chunk: &mut UploadChunk, source: &mut dyn Read) -> Result<(), BucketError> {
        let held = chunk.bytes.len();
        chunk.is_last = chunk.is_last || fill(&mut chunk.bytes, source, PART_BYTES)?;
        chunk.crc32c = crc32c::crc32c_append(chunk.crc32c, &chunk.bytes[held..]);
        if chunk.is_last { check_total(self.context, self.bytes, chunk.end()) } else { Ok(()) }
    }

    fn send_whole(&self, chunk: UploadChunk) -> Result<(), BucketError> {
        let (bytes, checksum) = (chunk.end(), chunk.checksum());
        let mut resource = self.resource.clone();
        resource["crc32c"] = json!(checksum);
        // The boundary is random, so that no row of the database can contain it.
        let boundary = os::random_name();
        let part = |kind: &str| format!("--{boundary}\r\nContent-Type: {kind}\r\n\r\n");
        let head = format!("{}{resource}\r\n{}", part("application/json"), part(self.mime));
        let mut body = chunk.bytes;
        body.splice(..0, head.bytes());
        body.extend(format!("\r\n--{boundary}--\r\n").bytes());
        let (url, kind) =
            (self.url("multipart"), format!("multipart/related; boundary={boundary}"));
        let request = BucketRequest::new(self.context, "POST", &url);
        let request = BucketRequest { headers: &[("content-type", &kind)], body: &body, ..request };
        self.check(&self.client.request_json(&request)?, bytes, &checksum)
    }

    /// Starts a resumable upload and returns its URL.
    fn begin(&self) -> Result<String, BucketError> {
        let (url, body) = (self.url("resumable"), self.resource.to_string());
        let request = BucketRequest::new(self.context, "POST", &url);
        let request = BucketRequest { headers: JSON, body: body.as_bytes(), ..request };
        let response = self.client.http.retry(|| self.client.send_once(&request))?;
        // Use only the query, which identifies the upload, so that the data and the access token go
        // to no host but the configured endpoint.
        let location = response.header("location").and_then(|url| url.split_once('?'));
        let (_, query) = location.ok_or_else(|| self.failure("the answer names no upload"))?;
        Ok(self.client.settings.upload_url(query))
    }

    fn send_chunks(
        &self,
        session: &str,
        mut chunk: UploadChunk,
        source: &mut dyn Read,
    ) -> Result<(), BucketError> {
        loop {
            match self.advance(session, &chunk)? {
                ResumableState::Done(object) if chunk.is_last => {
                    return self.check(&object, chunk.end(), &chunk.checksum());
                }
                ResumableState::Done(_) => {
                    return Err(self.failure("the service ended the upload early"));
                }
                ResumableState::Received(bytes) => chunk.confirm(bytes).ok_or_else(|| {
                    self.failure(&format!("the service has {bytes} of {} bytes sent", chunk.end()))
                })?,
            }
            self.refill(&mut chunk, source)?;
        }
    }

    /// Sends a chunk, retrying until the service accepts at least part of it. Only failures without
    /// progress therefore count towards the retry limit.
    fn advance(&self, session: &str, chunk: &UploadChunk) -> Result<ResumableState, BucketError> {
        let (range, hash) = (chunk.range(), format!("crc32c={}", chunk.checksum()));
        let mut headers = vec![("content-range", range.as_str())];
        headers.extend(chunk.is_last.then_some(("x-goog-hash", hash.as_str())));
        let mut is_retry = false;
        self.client.http.retry(|| {
            if std::mem::replace(&mut is_retry, true) {
                // Ask how much has arrived. The query omits the total length, because with it the
                // query could complete the upload without its checksum.
                match self.put(session, &[("content-range", "bytes */*")], &[])? {
                    ResumableState::Received(bytes) if bytes == chunk.start => {}
                    progress => return Ok(progress),
                }
            }
            match self.put(session, &headers, &chunk.bytes)? {
                ResumableState::Received(bytes) if bytes == chunk.start => Err(
                    BucketError::transient(format!("{}: it stalls at byte {bytes}", self.context)),
                ),
                progress => Ok(progress),
            }
        })
    }

    /// Sends one request of a resumable upload, and returns the state that the service reports.
    fn put(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<ResumableState, BucketError> {
        let request =
            BucketRequest { headers, body, ..BucketRequest::new(self.context, "PUT", url) };
        let response = self.client.send_once(&request)?;
        if response.status != INCOMPLETE {
            return client::json(self.context, response).map(ResumableState::Done);
        }
        let Some(range) = response.header("range") else { return Ok(ResumableState::Received(0)) };
        let bytes =
            range.rsplit_once('-').and_then(|(_, last)| last.parse::<u64>().ok()?.checked_add(1));
        bytes
            .map(ResumableState::Received)
            .ok_or_else(|| self.failure("the answer has an invalid Range"))
    }

    /// Compares the service's description of the object with what was sent.
    fn check(&self, object: &Value, bytes: u64, checksum: &str) -> Result<(), BucketError> {
        if whole(&object["size"]) == Some(bytes) && object["crc32c"] == checksum {
            return Ok(());
        }
        Err(self.failure("the service reports another length or CRC32C than was sent"))
    }

    fn url(&self, kind: &str) -> String {
        self.client.settings.new_upload_url(kind, self.generation)
    }

    fn failure(&self, reason: &str) -> BucketError {
        BucketError::permanent(self.context, reason)
    }
}

impl UploadChunk {
    /// Drops the bytes before offset `end` of the object. Returns `None` if `end` is outside the
    /// chunk.
    fn confirm(&mut self, end: u64) -> Option<()> {
        let count = usize::try_from(end.checked_sub(self.start)?).ok()?;
        if count > self.bytes.len() {
            return None;
        }
        self.bytes.drain(..count);
        self.start = end;
        Some(())
    }

    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn checksum(&self) -> String {
        STANDARD.encode(self.crc32c.to_be_bytes())
    }

    /// The value of the `Content-Range` header. A total length marks the end of the object.
    fn range(&self) -> String {
        let (start, end) = (self.start, self.end());
        if !self.is_last {
            format!("bytes {start}-{}/*", end - 1)
        } else if self.bytes.is_empty() {
            format!("bytes */{end}")
        } else {
            format!("bytes {start}-{}/{end}", end - 1)
        }
    }
}
