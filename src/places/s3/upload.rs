//! Uploads a copy with a single PUT or as a multipart upload.
//!
//! The object appears only when the last request succeeds. Parts of interrupted uploads are removed
//! before the next multipart upload, if the credentials allow it.

use std::io::Read;
use std::time::Instant;

use quick_xml::escape::escape;
use rusty_s3::Method;

use super::client::{Call, Client};
use super::condition::{Condition, Found};
use super::failure::CONFLICT;
use super::parts::{PART_BYTES_MIN, part_bytes};
use super::xml::Element;
use crate::os;
use crate::places::Seen;
use crate::places::bucket::{ATTEMPTS_MAX, Failure, JOIN_MAX, Kind, check_total, fill, reserve};

/// The metadata that tells the object of one upload from all others.
pub(super) const TOKEN_HEADER: &str = "x-amz-meta-quorlite-upload";

/// Describes the object to create.
pub(super) struct Object<'a> {
    pub(super) key: &'a str,
    /// Lower case.
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// The upload fails if the key no longer holds this.
    pub(super) seen: &'a Seen,
}

pub(super) struct Upload<'a> {
    pub(super) client: &'a Client,
    pub(super) object: Object<'a>,
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(super) asked: &'a str,
    /// The value of [`TOKEN_HEADER`].
    pub(super) token: String,
    /// The length, if known in advance.
    pub(super) bytes: Option<u64>,
}

impl<'a> Upload<'a> {
    pub(super) fn new(client: &'a Client, object: Object<'a>, asked: &'a str) -> Self {
        Self { client, object, asked, token: os::random_name(), bytes: None }
    }

    /// Uploads all of `source` and returns the number of bytes.
    pub(super) fn run(&self, source: &mut dyn Read) -> Result<u64, Failure> {
        let _memory = reserve(self.bytes.unwrap_or(u64::MAX).min(PART_BYTES_MIN))?;
        let mut part = Vec::new();
        let is_last = self.fill(&mut part, source, 1)?;
        let mut sent = part.len() as u64;
        if is_last {
            check_total(self.asked, self.bytes, sent)?;
            self.commit(|condition| self.put(&part, condition))?;
            return Ok(sent);
        }
        self.in_parts(|id| {
            let tags;
            (sent, tags) = self.send_parts(id, part, source)?;
            check_total(self.asked, self.bytes, sent).map(|()| tags)
        })?;
        Ok(sent)
    }

    /// Makes the object from the parts that `send` stores under an upload's ID. It returns ETags.
    pub(super) fn in_parts(
        &self,
        send: impl FnOnce(&str) -> Result<Vec<String>, Failure>,
    ) -> Result<(), Failure> {
        self.remove_leftovers();
        let id = self.begin()?;
        let joined = send(&id).and_then(|tags| {
            self.check_unchanged()?;
            self.commit(|condition| self.join(&id, &tags, condition))
        });
        match &joined {
            Err(failure) if failure.kind == Kind::Unknown => self.client.leave_joining(&id),
            Err(_) => self.abort(self.object.key, &id),
            Ok(()) => {}
        }
        joined
    }

    fn put(&self, body: &[u8], condition: Condition<'_>) -> Result<(), Failure> {
        let call = Call::new(self.asked, Method::Put, Some(self.object.key));
        self.client.send(&Call { headers: &self.headers(condition), body, ..call }).map(drop)
    }

    fn headers<'b>(&'b self, condition: Condition<'b>) -> Vec<(&'b str, &'b str)> {
        let mut headers = self.object.headers.to_vec();
        headers.push((TOKEN_HEADER, &self.token));
        headers.extend(condition);
        headers.sort_unstable();
        headers
    }

    fn begin(&self) -> Result<String, Failure> {
        let call = Call::new(self.asked, Method::Post, Some(self.object.key));
        let call = Call { query: &[("uploads", "")], headers: &self.headers(None), ..call };
        let answer = self.client.send(&call)?;
        let id = answer.whole_text(self.asked)?;
        let id = Element::parse(&id);
        let id = id.as_ref().and_then(|root| root.value("UploadId"));
        id.map(str::to_owned)
            .ok_or_else(|| Failure::of_ours(format!("{}: no UploadId in the response", self.asked)))
    }

    /// Sends the buffered first part and all others. Returns the total bytes and the ETags.
    fn send_parts(
        &self,
        id: &str,
        mut part: Vec<u8>,
        source: &mut dyn Read,
    ) -> Result<(u64, Vec<String>), Failure> {
        let (mut sent, mut tags) = (0, Vec::new());
        let mut is_last = false;
        while !part.is_empty() {
            let number = tags.len() as u64 + 1;
            tags.push(self.send_part(id, number, &part)?);
            sent += part.len() as u64;
            part.clear();
            if !is_last {
                is_last = self.fill(&mut part, source, number + 1)?;
            }
        }
        Ok((sent, tags))
    }

    fn send_part(&self, id: &str, number: u64, body: &[u8]) -> Result<String, Failure> {
        let number = number.to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", id)];
        let call = Call::new(self.asked, Method::Put, Some(self.object.key));
        let answer = self.client.send(&Call { query: &query, body, ..call })?;
        let tag = answer.header("etag").map(str::to_owned);
        tag.ok_or_else(|| Failure::of_ours(format!("{}: no ETag for part {number}", self.asked)))
    }

    /// Completes the multipart upload.
    ///
    /// This can take minutes, and the service continues even if the response is lost or a proxy
    /// times out. In that case, checks for the object and repeats the idempotent request for up to
    /// [`JOIN_MAX`]. Fails with [`Kind::Unknown`] if the service may still be working.
    fn join(&self, id: &str, tags: &[String], condition: Condition<'_>) -> Result<(), Failure> {
        let parts = tags.iter().enumerate().map(|(at, tag)| {
            let number = at + 1;
            let tag = escape(tag.as_str());
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
        });
        let parts: String = parts.collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let query = [("uploadId", id)];
        let call = Call::new(self.asked, Method::Post, Some(self.object.key));
        let call = Call { query: &query, body: body.as_bytes(), patience: JOIN_MAX, ..call };
        let call = Call { headers: condition.as_slice(), ..call };
        let (began, mut may_go_on) = (Instant::now(), false);
        for count in 1.. {
            let Err(failure) = self.client.ask_once(&call) else { return Ok(()) };
            if self.client.wire.is_stopping() {
                return Err(Failure { kind: Kind::Unknown, ..failure });
            }
            may_go_on |= failure.is_transient() && !failure.is_of_service();
            // An earlier attempt may have succeeded although its response was lost.
            if (may_go_on || count > 1) && self.look() == Found::Ours {
                return Ok(());
            }
            // After a conflict these parts can never be joined. The caller must begin anew.
            if !failure.is_transient() || failure.code == CONFLICT {
                return Err(failure);
            }
            let is_over =
                if may_go_on { began.elapsed() >= JOIN_MAX } else { count >= ATTEMPTS_MAX };
            let kind = if may_go_on { Kind::Unknown } else { failure.kind };
            if is_over {
                return Err(Failure { kind, ..failure }.after(count, began.elapsed()));
            }
            log::debug!("{}; trying again", failure.text);
            self.client.wire.pause(count - 1).map_err(|stopping| Failure { kind, ..stopping })?;
        }
        unreachable!("attempts end with their time")
    }

    /// Whether the object's length and metadata match this upload. Fails if the HEAD request does.
    pub(super) fn is_there(&self, bytes: u64) -> Result<bool, Failure> {
        let answer = self.client.head(self.object.key)?;
        let mut notes =
            self.object.headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-"));
        let is_this = notes.all(|(name, value)| answer.header(name).is_none_or(|is| is == *value));
        Ok(is_this && answer.length().is_none_or(|length| length == bytes))
    }

    /// Aborts a multipart upload. If that fails, the next upload tries again.
    fn abort(&self, key: &str, id: &str) {
        let query = [("uploadId", id)];
        let call = Call::new("cannot end an upload", Method::Delete, Some(key));
        if let Err(failure) = self.client.send_once(&Call { query: &query, ..call }) {
            log::debug!("parts of an upload are left at the service: {}", failure.text);
        }
    }

    /// Aborts unfinished uploads of this key, whose parts cost money and appear in no object
    /// listing. Without permission, leaves them to the bucket's lifecycle rules. Uploads of other
    /// keys may belong to another cluster and are left alone.
    pub(super) fn remove_leftovers(&self) {
        let query = [("prefix", self.object.key), ("uploads", "")];
        let call = Call::new("cannot list uploads", Method::Get, None);
        let listed = self.client.send_once(&Call { query: &query, ..call });
        let listed = listed.and_then(|answer| answer.whole_text("cannot list uploads"));
        let root = match listed {
            Ok(text) => Element::parse(&text),
            Err(failure) => return log::debug!("{}", failure.text),
        };
        for upload in root.iter().flat_map(|root| root.all("Upload")) {
            let (Some(key), Some(id)) = (upload.exact("Key"), upload.value("UploadId")) else {
                continue;
            };
            if key == self.object.key && !self.client.may_be_joining(id) {
                log::info!("aborting an unfinished upload of {key}");
                self.abort(key, id);
            }
        }
    }

    /// Reads part `number` into the buffer. Returns whether the source has ended.
    fn fill(
        &self,
        part: &mut Vec<u8>,
        source: &mut dyn Read,
        number: u64,
    ) -> Result<bool, Failure> {
        let bytes = part_bytes(number, self.bytes)
            .map_err(|why| Failure::of_ours(format!("{}: {why}", self.asked)))?;
        debug_assert!(bytes >= PART_BYTES_MIN, "services refuse smaller parts");
        fill(part, source, bytes)
    }
}
