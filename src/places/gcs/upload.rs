//! Uploads an object: a small one in one request, a large one as a resumable upload.
//!
//! The last request carries the CRC32C of all bytes. The object appears only if that matches.
//! Google drops an unfinished upload after a week, so a crash leaves nothing to remove.

use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{self, Client, INCOMPLETE, JSON};
use super::settings::encode;
use crate::fields::whole;
use crate::os;
use crate::places::bucket::{Failure, Kind, PART_BYTES, Request, check_total, fill, reserve};

/// The generation of a name that holds no object.
pub(super) const ABSENT: &str = "0";

/// The metadata that tells the object of one upload from all others.
const TOKEN_FIELD: &str = "quorlite-upload";

/// An object to create.
pub(super) struct Upload<'a> {
    client: &'a Client,
    key: &'a str,
    /// Prefix of error messages, such as "cannot store gs://bucket/key".
    asked: &'a str,
    /// The type of its content.
    mime: &'a str,
    /// The object's description in the JSON API.
    pub(super) resource: Value,
    /// The only generation that may be replaced.
    pub(super) generation: Option<&'a str>,
    /// The length, if known in advance.
    pub(super) bytes: Option<u64>,
}

/// The bytes that were read from the source, but that the service has not confirmed.
#[derive(Default)]
struct Chunk {
    /// The number of confirmed bytes.
    start: u64,
    bytes: Vec<u8>,
    is_last: bool,
    /// Covers the confirmed bytes too.
    crc32c: u32,
}

/// The state of a resumable upload at the service.
enum Progress {
    /// It has this many bytes.
    Has(u64),
    /// It has created this object.
    Done(Value),
}

impl<'a> Upload<'a> {
    pub(super) fn new(client: &'a Client, key: &'a str, asked: &'a str, mime: &'a str) -> Self {
        let metadata = json!({TOKEN_FIELD: os::random_name()});
        let resource = json!({"name": key, "contentType": mime, "metadata": metadata});
        Self { client, key, asked, mime, resource, generation: None, bytes: None }
    }

    /// Uploads all of `source`.
    pub(super) fn run(&self, source: &mut dyn Read) -> Result<(), Failure> {
        let Err(failure) = self.send(source) else { return Ok(()) };
        // An account that may not overwrite can get a 403 for a name that is taken.
        let may_be_taken = failure.kind == Kind::Denied && self.generation == Some(ABSENT);
        if failure.kind != Kind::Changed && !may_be_taken {
            return Err(failure);
        }
        let token = &self.resource["metadata"][TOKEN_FIELD];
        match self.client.resource(self.asked, self.key) {
            // An earlier attempt has succeeded although its response was lost.
            Ok(it) if it["metadata"][TOKEN_FIELD] == *token => Ok(()),
            Ok(_) => Err(Failure { kind: Kind::Changed, ..failure }),
            Err(_) => Err(failure),
        }
    }

    fn send(&self, source: &mut dyn Read) -> Result<(), Failure> {
        let _memory = reserve(PART_BYTES)?;
        let mut chunk = Chunk::default();
        self.refill(&mut chunk, source)?;
        if chunk.is_last {
            return self.send_whole(chunk);
        }
        let session = self.begin()?;
        let sent = self.send_chunks(&session, chunk, source);
        if sent.is_err() && !self.client.wire.stop.is_set() {
            // Even success has an error status, 499.
            drop(self.client.send_once(&Request::new(self.asked, "DELETE", &session)));
        }
        sent
    }

    fn refill(&self, chunk: &mut Chunk, source: &mut dyn Read) -> Result<(), Failure> {
        let held = chunk.bytes.len();
        chunk.is_last = chunk.is_last || fill(&mut chunk.bytes, source, PART_BYTES)?;
        chunk.crc32c = crc32c::crc32c_append(chunk.crc32c, &chunk.bytes[held..]);
        if chunk.is_last { check_total(self.asked, self.bytes, chunk.end()) } else { Ok(()) }
    }

    fn send_whole(&self, chunk: Chunk) -> Result<(), Failure> {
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
        let request = Request::new(self.asked, "POST", &url);
        let request = Request { headers: &[("content-type", &kind)], body: &body, ..request };
        self.check(&self.client.ask(&request)?, bytes, &checksum)
    }

    /// Starts a resumable upload and returns its URL.
    fn begin(&self) -> Result<String, Failure> {
        let (url, body) = (self.url("resumable"), self.resource.to_string());
        let request = Request::new(self.asked, "POST", &url);
        let request = Request { headers: JSON, body: body.as_bytes(), ..request };
        let answer = self.client.wire.retry(|| self.client.send_once(&request))?;
        // The query identifies the upload. Data and token go to no host but the endpoint.
        let location = answer.header("location").and_then(|url| url.split_once('?'));
        let (_, query) = location.ok_or_else(|| self.failure("the answer names no upload"))?;
        Ok(self.client.settings.upload_url(query))
    }

    fn send_chunks(
        &self,
        session: &str,
        mut chunk: Chunk,
        source: &mut dyn Read,
    ) -> Result<(), Failure> {
        loop {
            match self.advance(session, &chunk)? {
                Progress::Done(object) if chunk.is_last => {
                    return self.check(&object, chunk.end(), &chunk.checksum());
                }
                Progress::Done(_) => return Err(self.failure("the service ended the upload early")),
                Progress::Has(bytes) => chunk.confirm(bytes).ok_or_else(|| {
                    self.failure(&format!("the service has {bytes} of {} bytes sent", chunk.end()))
                })?,
            }
            self.refill(&mut chunk, source)?;
        }
    }

    /// Sends a chunk until the service takes some of it. So only failures without progress add up.
    fn advance(&self, session: &str, chunk: &Chunk) -> Result<Progress, Failure> {
        let (range, hash) = (chunk.range(), format!("crc32c={}", chunk.checksum()));
        let mut headers = vec![("content-range", range.as_str())];
        headers.extend(chunk.is_last.then_some(("x-goog-hash", hash.as_str())));
        let mut is_retry = false;
        self.client.wire.retry(|| {
            if std::mem::replace(&mut is_retry, true) {
                // With a total, this question could complete the upload without its checksum.
                match self.put(session, &[("content-range", "bytes */*")], &[])? {
                    Progress::Has(bytes) if bytes == chunk.start => {}
                    progress => return Ok(progress),
                }
            }
            match self.put(session, &headers, &chunk.bytes)? {
                Progress::Has(bytes) if bytes == chunk.start => {
                    Err(Failure::transient(format!("{}: it stalls at byte {bytes}", self.asked)))
                }
                progress => Ok(progress),
            }
        })
    }

    fn put(&self, url: &str, headers: &[(&str, &str)], body: &[u8]) -> Result<Progress, Failure> {
        let request = Request { headers, body, ..Request::new(self.asked, "PUT", url) };
        let answer = self.client.send_once(&request)?;
        if answer.status != INCOMPLETE {
            return client::json(self.asked, answer).map(Progress::Done);
        }
        let Some(range) = answer.header("range") else { return Ok(Progress::Has(0)) };
        let bytes =
            range.rsplit_once('-').and_then(|(_, last)| last.parse::<u64>().ok()?.checked_add(1));
        bytes.map(Progress::Has).ok_or_else(|| self.failure("the answer has an invalid Range"))
    }

    /// Compares the service's description of the object with what was sent.
    fn check(&self, object: &Value, bytes: u64, checksum: &str) -> Result<(), Failure> {
        if whole(&object["size"]) == Some(bytes) && object["crc32c"] == checksum {
            return Ok(());
        }
        Err(self.failure("the service reports another length or CRC32C than was sent"))
    }

    fn url(&self, kind: &str) -> String {
        let url = self.client.settings.upload_url(&format!("uploadType={kind}"));
        match self.generation {
            Some(generation) => format!("{url}&ifGenerationMatch={}", encode(generation)),
            None => url,
        }
    }

    fn failure(&self, why: &str) -> Failure {
        Failure::of(self.asked, why)
    }
}

impl Chunk {
    /// Drops what lies before byte `end` of the object; `None` if that is outside the chunk.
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

    /// The value of the `Content-Range` header. A total tells the service that the object ends.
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
