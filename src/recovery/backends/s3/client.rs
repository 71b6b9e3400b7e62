//! Signs and sends S3 requests, and classifies the error responses.
//!
//! Requests are signed in the query string (AWS signature version 4, "presigned"), which every
//! compatible service accepts. Bodies are held in memory and have their MD5 in a signed header, so
//! that the service detects corruption.
//!
//! An error message includes the operation, bucket and key, and quotes the service. It never
//! includes the URL, which contains the access key ID and a signature.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use rusty_s3::{Method, signing};
use ureq::http::HeaderMap;

use super::settings::S3Settings;
use super::upload::SOURCE_HEADER;
use super::xml::XmlElement;
use crate::common::fields::{ConfigError, Fields};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::recovery::backends::bucket::{
    BucketError, BucketErrorKind, BucketHttpClient, BucketRequest, BucketResponse,
    COMPLETE_TIMEOUT, printable,
};
use crate::recovery::backends::{BackendPurpose, Link};

/// How long a signature is valid. A request is sent within a minute after it is signed.
const SIGNATURE_SECONDS: u64 = 900;

/// The error code for a conditional write that has collided with a concurrent write.
pub(super) const CONFLICT: &str = "ConditionalRequestConflict";

/// An S3 request before it is signed.
#[derive(Clone)]
pub(super) struct S3Request<'a> {
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(super) context: &'a str,
    pub(super) method: Method,
    /// The object's key; `None` addresses the bucket itself.
    pub(super) key: Option<&'a str>,
    /// Sorted by name.
    pub(super) query: &'a [(&'a str, &'a str)],
    /// In lower case. All are signed.
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) body: &'a [u8],
    /// Idle timeout of this request, if longer than the client's.
    pub(super) idle_timeout: Duration,
}

/// An HTTP client for one bucket.
#[derive(Clone)]
pub(in crate::recovery::backends) struct S3Client {
    pub(super) http: BucketHttpClient,
    pub(super) settings: S3Settings,
    /// IDs of uploads that the service may still be assembling, and when we stopped waiting.
    completing: Arc<Mutex<Vec<(String, Instant)>>>,
}

impl<'a> S3Request<'a> {
    /// A request without query, headers or body.
    pub(super) fn new(context: &'a str, method: Method, key: Option<&'a str>) -> Self {
        let idle_timeout = Duration::ZERO;
        Self { context, method, key, query: &[], headers: &[], body: &[], idle_timeout }
    }

    /// Whether the request stores or copies a whole object, or starts a multipart upload. Only such
    /// a request chooses the encryption: Amazon rejects those headers on a part or a download.
    fn creates_object(&self) -> bool {
        matches!((self.method, self.query), (Method::Put, []) | (Method::Post, [("uploads", _)]))
    }
}

impl S3Client {
    pub(in crate::recovery::backends) fn new(
        sub: Fields,
        purpose: &BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let settings = S3Settings::new(sub)?;
        let http = BucketHttpClient::new(settings.authorities.clone(), purpose, stop)?;
        Ok(Self { http, settings, completing: Arc::default() })
    }

    /// Makes the client use the rate limit and outage handling of `link`.
    pub(in crate::recovery::backends) fn with_link(mut self, link: Link) -> Self {
        self.http.set_link(link);
        self
    }

    /// Records that the service may still be assembling this upload.
    pub(super) fn mark_completing(&self, id: &str) {
        os::lock(&self.completing).push((id.to_owned(), Instant::now()));
    }

    /// Whether the service may still be assembling this upload.
    pub(super) fn may_be_completing(&self, id: &str) -> bool {
        let mut completing = os::lock(&self.completing);
        completing.retain(|(_, since)| since.elapsed() < COMPLETE_TIMEOUT);
        completing.iter().any(|(other, _)| other == id)
    }

    /// Sends a request, retrying transient failures.
    pub(super) fn send(&self, call: &S3Request<'_>) -> Result<BucketResponse, BucketError> {
        self.http.retry(|| self.send_once(call))
    }

    pub(super) fn head(&self, key: &str) -> Result<BucketResponse, BucketError> {
        self.send(&S3Request::new(
            &self.settings.keys.context("look at", key),
            Method::Head,
            Some(key),
        ))
    }

    /// Like `request_xml_once`, but retries transient failures.
    pub(super) fn request_xml(&self, call: &S3Request<'_>) -> Result<XmlElement, BucketError> {
        self.http.retry(|| self.request_xml_once(call))
    }

    /// Sends a request once and parses its XML response. An error that occurs after the service has
    /// sent the status arrives in the body of a 200 response.
    pub(super) fn request_xml_once(&self, call: &S3Request<'_>) -> Result<XmlElement, BucketError> {
        let response = self.send_once(call)?;
        let (status, headers) = (response.status, response.headers.clone());
        let _watch = (!call.idle_timeout.is_zero()).then(|| self.http.abort_on_shutdown());
        let text = response.whole_text(call.context)?;
        match XmlElement::parse(text.trim()) {
            Some(root) if root.name() == "Error" => {
                Err(response_error(call.context, status, &headers, &text))
            }
            Some(root) => Ok(root),
            None => {
                Err(BucketError::transient(format!("{}: its answer was cut short", call.context)))
            }
        }
    }

    /// Sends a request once. An unsuccessful status is an error.
    pub(super) fn send_once(&self, call: &S3Request<'_>) -> Result<BucketResponse, BucketError> {
        let digest = STANDARD.encode(Md5::digest(call.body));
        let mut headers = call.headers.to_vec();
        // A bucket with object lock requires the digest even for an empty object.
        let is_copy = headers.iter().any(|(name, _)| *name == SOURCE_HEADER);
        if !call.body.is_empty() || call.method == Method::Put && !is_copy {
            headers.push(("content-md5", &digest));
        }
        if call.creates_object() {
            let encryption = self.settings.encryption_headers.iter();
            headers.extend(encryption.map(|(name, value)| (*name, value.as_str())));
        }
        headers.sort_unstable();
        let S3Request { context, body, idle_timeout, .. } = *call;
        let (method, headers, service) = (call.method.to_str(), &*headers, &self.http.link.service);
        let send = |now| {
            let url = &self.signed_url(call, headers, now)?;
            let _watch = (!idle_timeout.is_zero()).then(|| self.http.abort_on_shutdown());
            self.http.send(&BucketRequest { context, method, url, headers, body, idle_timeout })
        };
        let (began, signed_at) = (Instant::now(), service.now());
        let mut response = send(signed_at)?;
        // A wrong clock causes the same rejection as a missing permission. Only the `Date` header
        // distinguishes them.
        let expected = signed_at.saturating_add_unsigned(began.elapsed().as_secs());
        if matches!(response.status, 400 | 401 | 403)
            && service.adjust_clock(&response, expected, &self.settings.keys.bucket)
        {
            response = send(service.now())?;
        }
        if matches!(response.status, 200 | 204 | 206) {
            return Ok(response);
        }
        let (status, headers) = (response.status, response.headers.clone());
        // If the body is unreadable, the status is enough.
        Err(response_error(context, status, &headers, &response.text().unwrap_or_default()))
    }

    fn signed_url(
        &self,
        call: &S3Request<'_>,
        headers: &[(&str, &str)],
        now: i64,
    ) -> Result<String, BucketError> {
        let (bucket, credentials) = (&self.settings.bucket, self.settings.credentials()?);
        let url = call.key.map_or_else(|| bucket.base_url().clone(), |key| bucket.object_url(key));
        let now = jiff::Timestamp::from_second(now)
            .map_err(|_| BucketError::local("the clock of this machine is wrong: set it"))?;
        let url = signing::sign(
            &now,
            call.method,
            url,
            &credentials.id,
            &credentials.secret,
            credentials.token.as_deref(),
            bucket.region(),
            SIGNATURE_SECONDS,
            call.query.iter().copied(),
            headers.iter().copied(),
        );
        Ok(url.into())
    }
}

/// Builds the error for a failed response from its status, headers and XML body.
pub(super) fn response_error(
    context: &str,
    status: u16,
    headers: &HeaderMap,
    body: &str,
) -> BucketError {
    let error = XmlElement::parse(body).filter(|root| root.name() == "Error");
    let value = |name: &str| error.as_ref().and_then(|error| error.value(name));
    let code = value("Code").unwrap_or_default().to_owned();
    let message = printable(value("Message").unwrap_or_default());
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let region = value("Region").or_else(|| header("x-amz-bucket-region"));
    let cause = cause(&code, &message);
    let hint = hint(status, cause, region, value("Endpoint"));
    BucketError::from_service_error(context, kind(status, cause, &message), status, &code, &message)
        .with_hint(hint.as_deref())
}

/// Refines the error code. `AccessDenied` can also mean an expired request or an exceeded cap,
/// which must not be mistaken for write-only credentials.
fn cause<'c>(code: &'c str, message: &str) -> &'c str {
    let mentions = |words: &str| code == "AccessDenied" && message.contains(words);
    if ["Request has expired", "not yet valid", "not valid yet"].into_iter().any(mentions) {
        "RequestExpired"
    } else if mentions("cap exceeded") {
        "CapExceeded"
    } else {
        code
    }
}

fn kind(status: u16, code: &str, message: &str) -> BucketErrorKind {
    match (status, code) {
        (_, "RequestTimeout" | "SlowDown" | "InternalError" | "ServiceUnavailable") => {
            BucketErrorKind::Transient
        }
        (_, CONFLICT | "OperationAborted" | "IncompleteBody") => BucketErrorKind::Transient,
        // The body was corrupted in transit, and is still intact in our memory.
        (_, "BadDigest" | "XAmzContentSHA256Mismatch") => BucketErrorKind::Transient,
        _ if is_throttling(code) => BucketErrorKind::Transient,
        // Retrying cannot help, even though the status is 5xx.
        (501, _) | (_, "NotImplemented" | "NotSupported" | "UnsupportedHeader") => {
            BucketErrorKind::Unsupported
        }
        (400, _) if rejects_conditions(message) => BucketErrorKind::Unsupported,
        (408 | 429 | 500..=599, _) => BucketErrorKind::Transient,
        (403, "") | (_, "AccessDenied") => BucketErrorKind::Denied,
        (404, "NoSuchBucket") => BucketErrorKind::NoBucket,
        (404, _) => BucketErrorKind::Missing,
        (412, _) | (_, "PreconditionFailed") => BucketErrorKind::Changed,
        _ => BucketErrorKind::Permanent,
    }
}

/// Whether the code asks for fewer requests. Some of these come with status 400, such as
/// `KMS.ThrottlingException` from a bucket with SSE-KMS.
fn is_throttling(code: &str) -> bool {
    code.contains("Throttl")
        || code.starts_with("TooManyRequests")
        || matches!(code, "RequestLimitExceeded" | "BandwidthLimitExceeded")
}

/// Whether a message reports that conditional writes are unsupported. Not every service has an
/// error code for that.
fn rejects_conditions(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    let has_any = |words: [&str; 3]| words.iter().any(|word| message.contains(word));
    has_any(["if-match", "if-none-match", "conditional"])
        && has_any(["unsupported", "not support", "not implemented"])
}

/// Advice for the operator about a known error.
fn hint(status: u16, code: &str, region: Option<&str>, endpoint: Option<&str>) -> Option<String> {
    let text = match code {
        "RequestTimeTooSkewed" | "RequestExpired" => {
            "the clock of this machine is wrong: set it (with NTP, for example)"
        }
        "SignatureDoesNotMatch" => {
            "secret_access_key does not belong to access_key_id, or was altered by expansion \
             (in a file of targets, $NAME stands for an environment variable)"
        }
        "InvalidAccessKeyId" => "access_key_id is unknown at this endpoint",
        "NoSuchBucket" => "make the bucket first, or correct its name or the region",
        "CapExceeded" => "raise the cap of the account",
        "AccessDenied" => "the keys have no right to this",
        "ExpiredToken" | "InvalidToken" => "the session token is expired or invalid: get new keys",
        "InvalidObjectState" => {
            "the object is in an archive class such as Glacier: ask for it with `aws s3api \
             restore-object`, and try again when it is back, which can take hours"
        }
        "InvalidStorageClass" => "this service has no such storage_class",
        "BadDigest" => "the data was corrupted in transit",
        "EntityTooLarge" => "the object is too large for this service",
        "PermanentRedirect"
        | "TemporaryRedirect"
        | "AuthorizationHeaderMalformed"
        | "AuthorizationQueryParametersError"
        | "IllegalLocationConstraintException" => {
            return match (region, endpoint) {
                (Some(region), _) => Some(format!("set region to {region}")),
                (None, Some(endpoint)) => Some(format!("the bucket is at {endpoint}")),
                (None, None) => Some("the bucket is in another region".to_owned()),
            };
        }
        _ => match (status, region) {
            (300..=399, Some(region)) => return Some(format!("set region to {region}")),
            (300..=399, None) => {
                "the service sent a redirect, which is not followed: correct \
                                  the endpoint or the region"
            }
            (403, _) => "the keys are wrong, or have no right to this",
            _ => return None,
        },
    };
    Some(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(status: u16, code: &str, more: &str) -> BucketError {
        let body = format!("<Error><Code>{code}</Code><Message>Why.</Message>{more}</Error>");
        response_error("cannot store s3://b/k", status, &HeaderMap::new(), &body)
    }

    #[test]
    fn error_responses_are_classified_and_get_a_hint() {
        let region = "<Region>eu-west-1</Region>";
        for (status, code, more, kind, word) in [
            (403, "RequestTimeTooSkewed", "", BucketErrorKind::Permanent, "clock"),
            (403, "SignatureDoesNotMatch", "", BucketErrorKind::Permanent, "secret_access_key"),
            (403, "InvalidObjectState", "", BucketErrorKind::Permanent, "Glacier"),
            (403, "AccessDenied", "", BucketErrorKind::Denied, "no right"),
            (404, "NoSuchBucket", "", BucketErrorKind::NoBucket, "make the bucket"),
            (
                301,
                "PermanentRedirect",
                "<Endpoint>x.y</Endpoint>",
                BucketErrorKind::Permanent,
                "is at x.y",
            ),
            (
                400,
                "AuthorizationHeaderMalformed",
                region,
                BucketErrorKind::Permanent,
                "region to eu-west-1",
            ),
            (400, "RequestTimeout", "", BucketErrorKind::Transient, "(400)"),
            (400, "BadDigest", "", BucketErrorKind::Transient, "in transit"),
            (400, "KMS.ThrottlingException", "", BucketErrorKind::Transient, "(400)"),
            (400, "RequestThrottled", "", BucketErrorKind::Transient, "(400)"),
            (400, "TooManyRequests", "", BucketErrorKind::Transient, "(400)"),
            (400, "TooManyBuckets", "", BucketErrorKind::Permanent, "(400)"),
            (503, "SlowDown", "", BucketErrorKind::Transient, "Why"),
            (501, "NotImplemented", "", BucketErrorKind::Unsupported, "Why"),
            (409, CONFLICT, "", BucketErrorKind::Transient, "Why"),
            (200, "PreconditionFailed", "", BucketErrorKind::Changed, "Why"),
            (412, "PreconditionFailed", "", BucketErrorKind::Changed, "Why"),
        ] {
            let failure = error_for(status, code, more);
            assert_eq!(failure.kind, kind, "{code}");
            assert!(failure.text.contains(word), "{}", failure.text);
            assert!(failure.text.starts_with("cannot store s3://b/k: "), "{}", failure.text);
        }
        for (message, word) in [("Request has expired", "clock"), ("cap exceeded", "raise")] {
            let body =
                format!("<Error><Code>AccessDenied</Code><Message>{message}</Message></Error>");
            let BucketError { kind, text, .. } = response_error("a", 403, &HeaderMap::new(), &body);
            assert!(kind == BucketErrorKind::Permanent && text.contains(word), "{text}");
        }
        let bare = response_error("a", 502, &HeaderMap::new(), "<html>");
        assert_eq!(
            (bare.kind, bare.text.as_str()),
            (BucketErrorKind::Transient, "a: it answered 502")
        );
    }
}
