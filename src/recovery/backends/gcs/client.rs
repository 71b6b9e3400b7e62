//! Sends authenticated requests to Google Cloud Storage.
//!
//! Each request carries an OAuth access token. The client obtains the token with a JWT that it
//! signs with the key of a service account (RFC 7523), caches it, and renews it shortly before it
//! expires or after a 401 response. No error message quotes the key file, because it holds the
//! private key.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::failure;
use super::settings::{AccountKey, GcsSettings, encode, is_url};
use crate::common::fields::{ConfigError, Fields};
use crate::common::os::fs;
use crate::common::tls::{CannotSign, RsaKey};
use crate::common::util::stop::Stop;
use crate::common::{os, text};
use crate::recovery::backends::bucket::{
    BucketError, BucketHttpClient, BucketRequest, BucketResponse, clock_skew_warning, http_seconds,
};
use crate::recovery::backends::{BackendPurpose, Link};

/// A token is renewed this long before it expires, so that it outlasts a slow request.
const RENEW_BEFORE: Duration = Duration::from_secs(600);

/// The status with which the service asks for more bytes of a resumable upload.
pub(super) const INCOMPLETE: u16 = 308;

/// The headers of a request with a JSON body.
pub(super) const JSON: &[(&str, &str)] = &[("content-type", "application/json; charset=UTF-8")];

/// The default `token_uri`. It is the audience of every JWT, even of one sent through a relay.
const TOKEN_URI: &str = "https://oauth2.googleapis.com/token";

/// Allows work on objects and creating a bucket, but no change of permissions.
const SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";

const GRANT: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// The longest lifetime that Google allows for a JWT, and the usual lifetime of an access token.
const LIFE_SECONDS: u64 = 3600;

/// A key file has a few kilobytes. The limit keeps a wrong path from filling the memory.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// An HTTP client for one bucket.
#[derive(Clone)]
pub(in crate::recovery::backends) struct GcsClient {
    pub(super) settings: GcsSettings,
    pub(super) http: BucketHttpClient,
    token: Arc<Mutex<Option<AccessToken>>>,
    /// Whether `prepare` has already checked for the bucket, and created it if necessary.
    pub(super) is_prepared: Arc<AtomicBool>,
}

struct AccessToken {
    /// The value of the `Authorization` header.
    header: String,
    renew_at: Instant,
}

impl GcsClient {
    /// Fails if the key is unusable.
    /// `sub` is the backend's section of the target's configuration.
    pub(in crate::recovery::backends) fn new(
        sub: Fields,
        purpose: &BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let mut settings = GcsSettings::new(sub)?;
        let account = ServiceAccount::read(&settings.credentials).map_err(ConfigError::rule)?;
        settings.project = settings.project.or(account.project);
        let http = BucketHttpClient::new(settings.authorities.clone(), purpose, stop)?;
        Ok(Self { settings, http, token: Arc::default(), is_prepared: Arc::default() })
    }

    /// Makes the client use the rate limit and outage handling of `link`.
    pub(in crate::recovery::backends) fn with_link(mut self, link: Link) -> Self {
        self.http.set_link(link);
        self
    }

    /// Fetches the JSON description of an object.
    pub(super) fn resource(&self, context: &str, key: &str) -> Result<Value, BucketError> {
        self.request_json(&BucketRequest::new(context, "GET", &self.settings.object_url(key)))
    }

    /// Sends a request and reads its JSON response, retrying transient failures.
    pub(super) fn request_json(&self, request: &BucketRequest<'_>) -> Result<Value, BucketError> {
        self.http.retry(|| json(request.context, self.send_once(request)?))
    }

    /// Sends a request once. An unsuccessful status is an error.
    pub(super) fn send_once(
        &self,
        request: &BucketRequest<'_>,
    ) -> Result<BucketResponse, BucketError> {
        // While this guard lives, a shutdown aborts the request.
        let _watch = self.http.abort_on_shutdown();
        let mut response = self.send_with_token(request)?;
        // A token can expire early if it is revoked or the machine was suspended.
        if response.status == 401 {
            *os::lock(&self.token) = None;
            response = self.send_with_token(request)?;
        }
        match response.status {
            200..=299 => Ok(response),
            INCOMPLETE if request.method == "PUT" => Ok(response),
            status => Err(failure::storage_error(
                request.context,
                status,
                &response.text().unwrap_or_default(),
            )),
        }
    }

    fn send_with_token(&self, request: &BucketRequest<'_>) -> Result<BucketResponse, BucketError> {
        let token = self.token(request.context)?;
        let headers = [request.headers, &[("authorization", &token)]].concat();
        self.http.send(&BucketRequest { headers: &headers, ..*request })
    }

    /// Returns the value of the `Authorization` header, fetching a new token if necessary.
    fn token(&self, context: &str) -> Result<String, BucketError> {
        let mut cached = os::lock(&self.token);
        let token = match cached.take() {
            Some(token) if Instant::now() < token.renew_at => token,
            Some(_) | None => self.fetch_token(context)?,
        };
        Ok(cached.insert(token).header.clone())
    }

    /// Requests a new access token. The key file is read each time, so that a new key needs no
    /// restart.
    fn fetch_token(&self, context: &str) -> Result<AccessToken, BucketError> {
        let key_error = |error| BucketError::permanent(context, error);
        let account = ServiceAccount::read(&self.settings.credentials).map_err(key_error)?;
        let (began, now) = (Instant::now(), os::wall_clock().as_secs());
        let form = account.token_request_body(now).map_err(key_error)?;
        let context = format!("{context}: {} gets no token", account.email);
        let headers = &[("content-type", "application/x-www-form-urlencoded")];
        let request = BucketRequest::new(&context, "POST", &account.token_uri);
        let response =
            self.http.send(&BucketRequest { headers, body: form.as_bytes(), ..request })?;
        if response.status != 200 {
            let clock = response.header("date").and_then(http_seconds).and_then(clock_skew_warning);
            let (status, body) = (response.status, response.text().unwrap_or_default());
            return Err(failure::token_error(&context, status, &body, clock.as_deref()));
        }
        let granted = json(&context, response)?;
        let missing =
            || BucketError::permanent(&context, "the answer has no access_token; check token_uri");
        let token = granted["access_token"].as_str().ok_or_else(missing)?;
        let life = granted["expires_in"].as_u64().unwrap_or(LIFE_SECONDS).min(LIFE_SECONDS);
        let renew_at = began + Duration::from_secs(life).saturating_sub(RENEW_BEFORE);
        Ok(AccessToken { header: format!("Bearer {token}"), renew_at })
    }
}

/// Reads the body of a successful response.
pub(super) fn json(context: &str, response: BucketResponse) -> Result<Value, BucketError> {
    serde_json::from_str(&response.whole_text(context)?).map_err(|_| {
        BucketError::permanent(context, "the answer is not JSON; check endpoint and token_uri")
    })
}

/// A service account with its key.
pub(super) struct ServiceAccount {
    pub(super) email: String,
    pub(super) token_uri: String,
    pub(super) project: Option<String>,
    key_id: Option<String>,
    key: RsaKey,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum AccountKeyError {
    #[error("cannot read credentials_path {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    #[error(
        "credentials_path {} must be the JSON key of a service account, but {}", .0.display(), .1
    )]
    Invalid(PathBuf, &'static str),
    #[error("credentials must be the JSON key of a service account, but {0}")]
    Inline(&'static str),
    #[error(transparent)]
    Signing(#[from] CannotSign),
}

impl ServiceAccount {
    pub(super) fn read(key: &AccountKey) -> Result<Self, AccountKeyError> {
        let path = match key {
            AccountKey::File(path) => path.as_path(),
            AccountKey::Inline(text) => return Self::parse(text).map_err(AccountKeyError::Inline),
        };
        let unreadable = |error| AccountKeyError::Unreadable(path.to_owned(), error);
        let file = fs::metadata(path).map_err(unreadable)?;
        let account = if file.is_file() && file.len() <= FILE_BYTES_MAX {
            Self::parse(&text::read(path).map_err(unreadable)?)
        } else {
            Err("it is not a small file")
        };
        account.map_err(|reason| AccountKeyError::Invalid(path.to_owned(), reason))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let file: Value = serde_json::from_str(text).map_err(|_| "it is not JSON")?;
        let field = |name: &str| file[name].as_str().filter(|text| !text.is_empty());
        if field("type").is_some_and(|kind| kind != "service_account") {
            return Err("its type is not service_account");
        }
        let email = field("client_email").ok_or("it has no client_email")?.to_owned();
        let key = RsaKey::parse(field("private_key").ok_or("it has no private_key")?);
        let key = key.ok_or("its private_key is not an RSA key of 2048 to 4096 bits in PEM")?;
        let token_uri = field("token_uri").unwrap_or(TOKEN_URI).to_owned();
        if !is_url(&token_uri) {
            return Err("its token_uri is not like https://HOST/PATH");
        }
        let project = field("project_id").map(str::to_owned);
        let key_id = field("private_key_id").map(str::to_owned);
        Ok(Self { email, token_uri, project, key_id, key })
    }

    /// Builds the form body of a token request, which holds the signed JWT. `now` is in seconds
    /// since 1970.
    pub(super) fn token_request_body(&self, now: u64) -> Result<String, AccountKeyError> {
        let mut header = json!({"alg": "RS256", "typ": "JWT"});
        if let Some(id) = &self.key_id {
            header["kid"] = json!(id);
        }
        let claims = json!({
            "iss": self.email, "scope": SCOPE, "aud": TOKEN_URI,
            "iat": now, "exp": now + LIFE_SECONDS,
        });
        let signed =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes())?);
        Ok(format!("grant_type={}&assertion={signed}.{signature}", encode(GRANT)))
    }
}
