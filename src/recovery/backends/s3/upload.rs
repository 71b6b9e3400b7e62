//! Creates an S3 object with a single PUT or a multipart upload, from a stream or by copying
//! another object.
//!
//! The object appears only when the last request succeeds. Parts of interrupted uploads are removed
//! before the next multipart upload, if the credentials allow it.
//!
//! One part at a time is buffered for retries. Services accept 10,000 parts of 5 MiB to 5 GiB, and
//! some (Cloudflare R2) require all but the last to have the same size. Parts are as small as the
//! upload's length, or else the size of the database, allows. Only if neither is known do the parts
//! grow, after the first 39 GiB.
//!
//! An upload must not replace another writer's object, so it sends `If-Match` or `If-None-Match`.
//! Support for these varies: Ceph and DigitalOcean Spaces match an ETag only without its quotes,
//! and other services reject the conditions, or ignore them: Garage always, and some when
//! completing a multipart upload. The client therefore also checks a backup's key with a HEAD
//! request immediately before it creates the object. The other conditional writes need no such
//! check: a log file has a random name, and a version of a list is numbered after a fresh listing.

use std::io::Read;
use std::time::Instant;

use quick_xml::escape::escape;
use rusty_s3::Method;

use super::client::{CONFLICT, S3Client, S3Request};
use super::xml::XmlElement;
use crate::common::os;
use crate::recovery::backends::FileVersion;
use crate::recovery::backends::bucket::{
    ATTEMPTS_MAX, BucketError, BucketErrorKind, BucketResponse, COMPLETE_TIMEOUT, check_total,
    fill, reserve,
};

/// A metadata header with a random value, by which an upload recognises the object that it created.
const TOKEN_HEADER: &str = "x-amz-meta-quorlite-upload";

/// The smallest part that services accept. A broken connection loses a whole part, so this size is
/// used whenever it suffices. A smaller backup is sent in a single PUT.
const PART_BYTES_MIN: u64 = 5 << 20;

/// The size of the first parts of an upload of unknown length. It is above the minimum, so that the
/// upload does not run out of parts.
const STREAM_PART_BYTES: u64 = crate::recovery::backends::PART_BYTES;

/// The largest part that services accept.
const PART_BYTES_MAX: u64 = 5 << 30;

/// Maximum number of parts in an upload.
const PARTS_MAX: u64 = 10_000;

/// The largest object of most services.
const OBJECT_BYTES_MAX: u64 = 5 << 40;

/// Number of equal parts at the start of an upload of unknown length.
const EQUAL_PARTS: u64 = 5_000;

/// Number of later parts between doublings of the size. This fits 6 TiB into `PARTS_MAX` parts.
const PARTS_PER_DOUBLING: u64 = 500;

/// The header that makes a PUT copy another object.
pub(super) const SOURCE_HEADER: &str = "x-amz-copy-source";

/// The most bytes that one request copies. Amazon allows 5 GB, but the connection is silent during
/// the copy.
pub(super) const COPY_BYTES_MAX: u64 = 1 << 30;

/// The upload of one object.
pub(super) struct S3Upload<'a> {
    pub(super) client: &'a S3Client,
    pub(super) key: &'a str,
    /// Additional headers for the object, with lower-case names.
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// The state in which the caller last saw the key. The upload fails if that has changed.
    pub(super) seen: &'a FileVersion,
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(super) context: &'a str,
    /// The value of [`TOKEN_HEADER`].
    pub(super) token: String,
    /// The length, if known in advance.
    pub(super) bytes: Option<u64>,
    /// Whether `seen` may be minutes old, so that even a single PUT must check it again.
    pub(super) rechecks: bool,
}

impl<'a> S3Upload<'a> {
    pub(super) fn new(client: &'a S3Client, key: &'a str, context: &'a str) -> Self {
        let token = os::random_name();
        Self {
            client,
            key,
            headers: &[],
            seen: &FileVersion::Unknown,
            context,
            token,
            bytes: None,
            rechecks: false,
        }
    }

    /// Uploads all of `source` and returns the number of bytes.
    pub(super) fn run(&self, source: &mut dyn Read) -> Result<u64, BucketError> {
        let _memory = reserve(self.bytes.unwrap_or(u64::MAX).min(STREAM_PART_BYTES))?;
        let mut part = Vec::new();
        let database = self.client.http.link.database_bytes();
        let total = self.bytes.or(database.map(packed_bytes_max));
        let mut read_part = |part: &mut Vec<u8>, number| {
            let bytes = part_bytes(number, total)
                .map_err(|error| BucketError::permanent(self.context, error))?;
            debug_assert!(bytes >= PART_BYTES_MIN, "services refuse smaller parts");
            fill(part, source, bytes)
        };
        let mut is_last = read_part(&mut part, 1)?;
        let mut sent = part.len() as u64;
        if is_last {
            check_total(self.context, self.bytes, sent)?;
            self.put_whole(&part)?;
            return Ok(sent);
        }
        self.multipart(|id| {
            let (mut part, mut tags) = (part, Vec::new());
            while !part.is_empty() {
                let number = tags.len() as u64 + 1;
                tags.push(self.send_part(id, number, &part)?);
                part.clear();
                is_last = is_last || read_part(&mut part, number + 1)?;
                sent += part.len() as u64;
            }
            check_total(self.context, self.bytes, sent).map(|()| tags)
        })?;
        Ok(sent)
    }

    /// Runs a multipart upload. `send` receives the upload ID, stores the parts and returns their
    /// ETags.
    pub(super) fn multipart(
        &self,
        send: impl FnOnce(&str) -> Result<Vec<String>, BucketError>,
    ) -> Result<(), BucketError> {
        self.remove_leftovers();
        let id = self.begin()?;
        let result = send(&id).and_then(|tags| {
            self.check_unchanged()?;
            self.commit(|condition| self.complete(&id, &tags, condition))
        });
        match &result {
            Err(failure) if failure.kind == BucketErrorKind::Unknown => {
                self.client.mark_completing(&id);
            }
            Err(_) => self.abort(&id),
            Ok(()) => {}
        }
        result
    }

    /// A request about the object.
    fn call<'c>(
        &'c self,
        method: Method,
        query: &'c [(&str, &str)],
        body: &'c [u8],
    ) -> S3Request<'c> {
        S3Request { query, body, ..S3Request::new(self.context, method, Some(self.key)) }
    }

    /// Stores the object with a single PUT. Once a service has rejected a condition as unsupported,
    /// as Backblaze B2 does, a HEAD request replaces that condition. Otherwise each file would be
    /// sent twice.
    fn put_whole(&self, body: &[u8]) -> Result<(), BucketError> {
        let Some((name, _)) = self.condition() else { return self.put(body, None) };
        let unsupported = &self.client.http.link.service.unsupported_conditions;
        let is_unsupported = os::lock(unsupported).contains(name);
        let state =
            (is_unsupported || self.rechecks).then(|| self.check_unchanged()).transpose()?;
        if is_unsupported && state == Some(ObjectState::Same) {
            return self.put(body, None);
        }
        self.commit(|condition| {
            self.put(body, condition)?;
            os::lock(unsupported).extend(condition.is_none().then(|| name.to_owned()));
            Ok(())
        })
    }

    fn condition(&self) -> Precondition<'a> {
        match self.seen {
            FileVersion::Unknown => None,
            FileVersion::Absent => Some(("if-none-match", "*")),
            FileVersion::Marked(tag) => Some(("if-match", tag.as_str())),
        }
    }

    fn put(&self, body: &[u8], condition: Precondition<'_>) -> Result<(), BucketError> {
        let call =
            S3Request { headers: &self.headers(condition), ..self.call(Method::Put, &[], body) };
        self.client.send(&call).map(drop)
    }

    fn headers<'b>(&'b self, condition: Precondition<'b>) -> Vec<(&'b str, &'b str)> {
        let mut headers = self.headers.to_vec();
        headers.push((TOKEN_HEADER, &self.token));
        headers.extend(condition);
        headers
    }

    /// Starts a multipart upload and returns its ID.
    fn begin(&self) -> Result<String, BucketError> {
        let call = self.call(Method::Post, &[("uploads", "")], &[]);
        let response = self.client.send(&S3Request { headers: &self.headers(None), ..call })?;
        let root = XmlElement::parse(&response.whole_text(self.context)?);
        let id = root.and_then(|root| root.value("UploadId").map(str::to_owned));
        id.ok_or_else(|| BucketError::permanent(self.context, "no UploadId in the response"))
    }

    fn send_part(&self, id: &str, number: u64, body: &[u8]) -> Result<String, BucketError> {
        let number = number.to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", id)];
        let response = self.client.send(&self.call(Method::Put, &query, body))?;
        let tag = response.header("etag").map(str::to_owned);
        tag.ok_or_else(|| {
            BucketError::local(format!("{}: no ETag for part {number}", self.context))
        })
    }

    /// Completes the multipart upload.
    ///
    /// This can take minutes, and the service continues even if the response is lost or a proxy
    /// times out. In that case, checks for the object and repeats the idempotent request for up to
    /// [`COMPLETE_TIMEOUT`]. Fails with [`BucketErrorKind::Unknown`] if the service may still be
    /// working.
    fn complete(
        &self,
        id: &str,
        tags: &[String],
        condition: Precondition<'_>,
    ) -> Result<(), BucketError> {
        let parts = (1_u64..).zip(tags).map(|(number, tag)| {
            let tag = escape(tag.as_str());
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
        });
        let parts: String = parts.collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let query = [("uploadId", id)];
        let call = self.call(Method::Post, &query, body.as_bytes());
        let call =
            S3Request { headers: condition.as_slice(), idle_timeout: COMPLETE_TIMEOUT, ..call };
        let (began, mut may_be_working) = (Instant::now(), false);
        for count in 1.. {
            let Err(failure) = self.client.request_xml_once(&call) else { return Ok(()) };
            if self.client.http.stop.is_set() {
                return Err(BucketError { kind: BucketErrorKind::Unknown, ..failure });
            }
            // An error without a code comes from a proxy, so the service may still be working.
            may_be_working |= failure.is_transient() && failure.code.is_empty();
            // An earlier attempt may have succeeded although its response was lost.
            if (may_be_working || count > 1) && self.object_state() == ObjectState::Ours {
                return Ok(());
            }
            // After a conflict, this upload can never be completed. The caller must start a new
            // one.
            if !failure.is_transient() || failure.code == CONFLICT {
                return Err(failure);
            }
            // Allow at least two attempts, because `object_state` may have spent the whole timeout
            // waiting for the end of an outage.
            let is_over = if may_be_working {
                count > 1 && began.elapsed() >= COMPLETE_TIMEOUT
            } else {
                count >= ATTEMPTS_MAX
            };
            let kind = if may_be_working { BucketErrorKind::Unknown } else { failure.kind };
            if is_over {
                return Err(BucketError { kind, ..failure }.with_attempts(count, began.elapsed()));
            }
            log::debug!("{}; trying again", failure.text);
            self.client
                .http
                .pause(count - 1)
                .map_err(|stopping| BucketError { kind, ..stopping })?;
        }
        unreachable!("attempts end with their time")
    }

    /// Whether the object's length and metadata match this upload. Fails if the HEAD request does.
    pub(super) fn matches_stored_object(&self, bytes: u64) -> Result<bool, BucketError> {
        let response = self.client.head(self.key)?;
        let mut metadata = self.headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-"));
        let is_match = metadata
            .all(|(name, value)| response.header(name).is_none_or(|stored| stored == *value));
        Ok(is_match && response.length().is_none_or(|length| length == bytes))
    }

    /// Aborts a multipart upload. If that fails, the next upload tries again.
    fn abort(&self, id: &str) {
        let query = [("uploadId", id)];
        let call = S3Request::new("cannot end an upload", Method::Delete, Some(self.key));
        if let Err(failure) = self.client.send_once(&S3Request { query: &query, ..call }) {
            log::debug!("parts of an upload are left at the service: {}", failure.text);
        }
    }

    /// Aborts unfinished uploads of this key, whose parts cost money and appear in no object
    /// listing. Without permission, leaves them to the bucket's lifecycle rules. Uploads of other
    /// keys may belong to another cluster and are left alone.
    pub(super) fn remove_leftovers(&self) {
        let query = [("prefix", self.key), ("uploads", "")];
        let call = S3Request::new("cannot list uploads", Method::Get, None);
        let listed = self.client.send_once(&S3Request { query: &query, ..call });
        let listed = listed.and_then(|response| response.whole_text("cannot list uploads"));
        let root = match listed {
            Ok(text) => XmlElement::parse(&text),
            Err(failure) => return log::debug!("{}", failure.text),
        };
        for upload in root.iter().flat_map(|root| root.all("Upload")) {
            if upload.raw_value("Key") == Some(self.key)
                && let Some(id) = upload.value("UploadId")
                && !self.client.may_be_completing(id)
            {
                log::info!("aborting an unfinished upload of {}", self.key);
                self.abort(id);
            }
        }
    }

    /// Calls `send`, the request that creates the object, with the upload's precondition. If the
    /// service does not understand the condition, tries again with an unquoted ETag or without a
    /// condition.
    pub(super) fn commit(
        &self,
        send: impl Fn(Precondition<'_>) -> Result<(), BucketError>,
    ) -> Result<(), BucketError> {
        let mut condition = self.condition();
        loop {
            let Err(failure) = send(condition) else { return Ok(()) };
            // Credentials that may not overwrite get a 403. `If-Match` gets a 404 if the object is
            // gone.
            let may_be_taken = matches!(
                failure.kind,
                BucketErrorKind::Changed
                    | BucketErrorKind::Denied
                    | BucketErrorKind::Missing
                    | BucketErrorKind::Unsupported
            );
            if !may_be_taken {
                return Err(failure);
            }
            let Some((name, value)) = condition else { return Err(failure) };
            condition = match (self.object_state(), failure.kind) {
                (ObjectState::Ours, _) => return Ok(()),
                (ObjectState::Other, _) => {
                    return Err(BucketError { kind: BucketErrorKind::Changed, ..failure });
                }
                // Drop the quotes only after a HEAD request has shown the object to be unchanged,
                // because a strict service might ignore an unquoted ETag.
                (ObjectState::Same, BucketErrorKind::Changed) if value.starts_with('"') => {
                    Some((name, value.trim_matches('"')))
                }
                (ObjectState::Same | ObjectState::Unknown, BucketErrorKind::Unsupported) => None,
                (ObjectState::Same | ObjectState::Unknown, _) => return Err(failure),
            };
            log::debug!("{}; trying with the condition {condition:?}", failure.text);
        }
    }

    /// Fails if the key is known to have changed since the caller saw it. Otherwise returns its
    /// state.
    fn check_unchanged(&self) -> Result<ObjectState, BucketError> {
        let state = self.condition().map_or(ObjectState::Unknown, |_| self.object_state());
        if state != ObjectState::Other {
            return Ok(state);
        }
        let text = format!("{}: another writer has changed it meanwhile", self.context);
        Err(BucketError::new(BucketErrorKind::Changed, text))
    }

    pub(super) fn object_state(&self) -> ObjectState {
        let now = match self.client.head(self.key) {
            Ok(response) if response.header(TOKEN_HEADER) == Some(&self.token) => {
                return ObjectState::Ours;
            }
            Ok(response) => {
                FileVersion::Marked(response.header("etag").unwrap_or_default().to_owned())
            }
            Err(failure) if failure.kind == BucketErrorKind::Missing => FileVersion::Absent,
            Err(_) => return ObjectState::Unknown,
        };
        if now == *self.seen { ObjectState::Same } else { ObjectState::Other }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a backup of more than 5 TiB cannot be one object")]
pub(super) struct ObjectTooLarge;

/// An upper bound on the size of a database after compression and encryption. Deflate needs at most
/// 9 bits per byte, and the age format adds far less.
fn packed_bytes_max(database_bytes: u64) -> u64 {
    database_bytes.saturating_add(database_bytes / 4).min(OBJECT_BYTES_MAX)
}

/// The size of part `number`, counted from 1. Fails if the backup is too large for one object.
pub(super) fn part_bytes(number: u64, total: Option<u64>) -> Result<u64, ObjectTooLarge> {
    match total {
        Some(total) if total > OBJECT_BYTES_MAX => Err(ObjectTooLarge),
        Some(total) => Ok(PART_BYTES_MIN.max(total.div_ceil(PARTS_MAX))),
        None if number > PARTS_MAX => Err(ObjectTooLarge),
        None if number <= EQUAL_PARTS => Ok(STREAM_PART_BYTES),
        None => {
            let doubled = (number - EQUAL_PARTS).div_ceil(PARTS_PER_DOUBLING);
            Ok((STREAM_PART_BYTES << doubled).min(PART_BYTES_MAX))
        }
    }
}

/// The name and value of a precondition header; `None` for an unconditional write.
pub(super) type Precondition<'a> = Option<(&'a str, &'a str)>;

/// What the key of an upload holds now, according to a HEAD request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectState {
    /// The object of this upload. An attempt has succeeded although its response was lost.
    Ours,
    /// The same as before the upload.
    Same,
    /// Another writer has created, replaced or deleted the object.
    Other,
    /// The state could not be determined.
    Unknown,
}

impl S3Client {
    /// Copies the object `from` to `to`, in parts if it has more than `bytes_max`.
    pub(super) fn copy(&self, from: &str, to: &str, bytes_max: u64) -> Result<(), BucketError> {
        let context = &self.settings.keys.context("keep a copy of", from);
        let source = &self.settings.copy_source(from);
        let call = S3Request {
            idle_timeout: COMPLETE_TIMEOUT,
            ..S3Request::new(context, Method::Put, Some(to))
        };
        let original = self.head(from)?;
        let Some(bytes) = original.length().filter(|&bytes| bytes > bytes_max) else {
            let call = S3Request { headers: &[(SOURCE_HEADER, source)], ..call };
            return self.request_xml(&call).map(drop);
        };
        let upload =
            S3Upload { headers: &metadata_headers(&original), ..S3Upload::new(self, to, context) };
        let step = bytes_max.max(bytes.div_ceil(PARTS_MAX));
        upload.multipart(|id| {
            let tags = (0..bytes.div_ceil(step)).map(|at| {
                let range = format!("bytes={}-{}", at * step, bytes.min((at + 1) * step) - 1);
                let number = (at + 1).to_string();
                let query = &[("partNumber", number.as_str()), ("uploadId", id)];
                let headers = &[(SOURCE_HEADER, &**source), ("x-amz-copy-source-range", &range)];
                let done = self.request_xml(&S3Request { query, headers, ..call.clone() })?;
                let tag = done.value("ETag").map(str::to_owned);
                tag.ok_or_else(|| {
                    BucketError::local(format!("{context}: no ETag for part {number}"))
                })
            });
            let tags = tags.collect::<Result<_, _>>()?;
            // All parts must come from one version of the source, and not every service supports a
            // precondition for that.
            if self.head(from)?.header("etag") != original.header("etag") {
                let text = format!("{context}: another writer has changed it meanwhile");
                return Err(BucketError::new(BucketErrorKind::Changed, text));
            }
            Ok(tags)
        })
    }
}

/// The content type and metadata headers of an object, which a multipart copy does not inherit.
fn metadata_headers(object: &BucketResponse) -> Vec<(&str, &str)> {
    let names = object.headers.keys().map(ureq::http::HeaderName::as_str);
    let is_metadata = |name: &&str| *name == "content-type" || name.starts_with("x-amz-meta-");
    let names = names.filter(is_metadata).filter(|name| *name != TOKEN_HEADER);
    names.filter_map(|name| Some((name, object.header(name)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_database_of_any_size_has_equal_parts() {
        for bytes in [0, 25 << 30, 100 << 30, 4 << 40] {
            let part = |number| part_bytes(number, Some(packed_bytes_max(bytes))).unwrap();
            assert!((2..=PARTS_MAX).all(|number| part(number) == part(1)), "{bytes}");
            assert!(part(1) * PARTS_MAX > bytes + bytes / 8, "{bytes}");
        }
    }

    #[test]
    fn every_backup_up_to_the_largest_object_fits_the_part_limit() {
        let whole = |total: Option<u64>| {
            let sizes = (1..=PARTS_MAX).map(|number| part_bytes(number, total).unwrap());
            let (mut sum, mut needed) = (0, 0);
            for size in sizes {
                assert!(size <= PART_BYTES_MAX, "{total:?}: {size}");
                needed += u64::from(sum < total.unwrap_or(OBJECT_BYTES_MAX));
                sum += size;
            }
            (sum, needed)
        };
        for total in [1, PART_BYTES_MIN, 100 << 30, OBJECT_BYTES_MAX] {
            let (sum, needed) = whole(Some(total));
            assert!(sum >= total && needed <= PARTS_MAX, "{total}: {sum} {needed}");
        }
        assert_eq!(part_bytes(1, Some(100 << 30)).unwrap(), 10_737_419);
        assert!(whole(None).0 >= OBJECT_BYTES_MAX, "{}", whole(None).0);
        assert_eq!(part_bytes(EQUAL_PARTS, None), Ok(STREAM_PART_BYTES));
        assert_eq!(part_bytes(EQUAL_PARTS + 1, None), Ok(2 * STREAM_PART_BYTES));
        assert!(part_bytes(1, Some(OBJECT_BYTES_MAX + 1)).is_err());
    }
}
