//! Signs and sends S3 requests.
//!
//! Requests are signed in the query string (AWS signature version 4, "presigned"), which every
//! compatible service accepts. Bodies are held in memory and have their MD5 in a signed header, so
//! that the service detects corruption.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use rusty_s3::{Method, signing};

use super::copy::SOURCE_HEADER;
use super::credentials::Credentials;
use super::failure;
use super::settings::Settings;
use super::xml::Element;
use crate::fields::{ConfigError, Fields};
use crate::os;
use crate::places::Purpose;
use crate::places::bucket::{Answer, Failure, JOIN_MAX, Request, Wire};
use crate::stop::Stop;

/// How long a signature is valid. A request is sent as soon as it is signed.
const SIGNATURE_SECONDS: u64 = 900;

/// A request.
#[derive(Clone)]
pub(super) struct Call<'a> {
    /// Prefix of error messages, such as "cannot store s3://bucket/key".
    pub(super) asked: &'a str,
    pub(super) method: Method,
    /// `None`: the bucket itself.
    pub(super) key: Option<&'a str>,
    /// Sorted by name.
    pub(super) query: &'a [(&'a str, &'a str)],
    /// Lower case and sorted by name. All are signed.
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) body: &'a [u8],
    /// Idle timeout of this request, if longer than the client's.
    pub(super) patience: Duration,
}

/// An HTTP client for one bucket.
#[derive(Clone)]
pub(in crate::places) struct Client {
    pub(super) wire: Wire,
    pub(super) settings: Settings,
    /// IDs of uploads that the service may still be assembling, and when we stopped waiting.
    joining: Arc<Mutex<Vec<(String, Instant)>>>,
}

impl<'a> Call<'a> {
    /// A request without query, headers or body.
    pub(super) fn new(asked: &'a str, method: Method, key: Option<&'a str>) -> Self {
        let patience = Duration::ZERO;
        Self { asked, method, key, query: &[], headers: &[], body: &[], patience }
    }
}

impl Client {
    pub(in crate::places) fn new(
        sub: Fields,
        purpose: &Purpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let settings = Settings::new(sub)?;
        let wire = Wire::new(settings.authorities.clone(), purpose, stop)?;
        Ok(Self { wire, settings, joining: Arc::default() })
    }

    /// Records that the service may still be assembling this upload.
    pub(super) fn leave_joining(&self, id: &str) {
        os::lock(&self.joining).push((id.to_owned(), Instant::now()));
    }

    /// Whether the service may still be assembling this upload.
    pub(super) fn may_be_joining(&self, id: &str) -> bool {
        let mut joining = os::lock(&self.joining);
        joining.retain(|(_, since)| since.elapsed() < JOIN_MAX);
        joining.iter().any(|(other, _)| other == id)
    }

    /// Sends a request, retrying transient failures.
    pub(super) fn send(&self, call: &Call<'_>) -> Result<Answer, Failure> {
        self.wire.retry(|| self.send_once(call))
    }

    pub(super) fn head(&self, key: &str) -> Result<Answer, Failure> {
        self.send(&Call::new(&self.settings.keys.asked("look at", key), Method::Head, Some(key)))
    }

    /// Sends a request once and reads its XML. A late error arrives in the body of a 200 response.
    pub(super) fn ask_once(&self, call: &Call<'_>) -> Result<Element, Failure> {
        let answer = self.send_once(call)?;
        let (status, headers) = (answer.status, answer.headers.clone());
        let _watch = (!call.patience.is_zero()).then(|| self.wire.end_with_node());
        let text = answer.whole_text(call.asked)?;
        match Element::parse(text.trim()) {
            Some(root) if root.name() == "Error" => {
                Err(failure::of_answer(call.asked, status, &headers, &text))
            }
            Some(root) => Ok(root),
            None => Err(Failure::transient(format!("{}: its answer was cut short", call.asked))),
        }
    }

    /// Sends a request once. An unsuccessful status is an error.
    pub(super) fn send_once(&self, call: &Call<'_>) -> Result<Answer, Failure> {
        let credentials = self.settings.credentials()?;
        let digest = STANDARD.encode(Md5::digest(call.body));
        let mut headers = call.headers.to_vec();
        // A bucket with object lock demands the digest of an empty object too.
        let is_copy = headers.iter().any(|(name, _)| *name == SOURCE_HEADER);
        if !call.body.is_empty() || call.method == Method::Put && !is_copy {
            let at = headers.partition_point(|(name, _)| *name < "content-md5");
            headers.insert(at, ("content-md5", &digest));
        }
        let url = self.signed(call, &headers, &credentials)?;
        let Call { asked, body, patience, .. } = *call;
        let request = Request {
            asked,
            method: call.method.to_str(),
            url: &url,
            headers: &headers,
            body,
            patience,
        };
        let watch = (!patience.is_zero()).then(|| self.wire.end_with_node());
        let answer = self.wire.send(&request)?;
        drop(watch);
        judge(call, answer)
    }

    fn signed(
        &self,
        call: &Call<'_>,
        headers: &[(&str, &str)],
        credentials: &Credentials,
    ) -> Result<String, Failure> {
        let bucket = &self.settings.bucket;
        let url = match call.key {
            Some(key) => bucket.object_url(key),
            None => bucket.base_url().clone(),
        };
        let now = i64::try_from(os::wall_clock().as_secs()).unwrap_or(i64::MAX);
        let now = jiff::Timestamp::from_second(now)
            .map_err(|_| Failure::of_ours("the clock of this machine is wrong: set it"))?;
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

/// Turns an unsuccessful response into a `Failure`.
fn judge(call: &Call<'_>, answer: Answer) -> Result<Answer, Failure> {
    if matches!(answer.status, 200 | 204 | 206) {
        return Ok(answer);
    }
    let (status, headers) = (answer.status, answer.headers.clone());
    // If the body is unreadable, the status is enough.
    let text = answer.text().unwrap_or_default();
    Err(failure::of_answer(call.asked, status, &headers, &text))
}
