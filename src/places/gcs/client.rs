//! Sends requests with an access token, and renews the token.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::account::{Account, LIFE_SECONDS};
use super::failure;
use super::settings::Settings;
use crate::fields::{ConfigError, Fields};
use crate::os;
use crate::places::Purpose;
use crate::places::bucket::{Answer, Failure, Request, Wire};
use crate::stop::Stop;

/// A token is renewed this long before it expires, so that it outlasts a slow request.
const RENEW_BEFORE: Duration = Duration::from_secs(600);

/// The status with which an upload asks for more bytes.
pub(super) const INCOMPLETE: u16 = 308;

/// The headers of a request with a JSON body.
pub(super) const JSON: &[(&str, &str)] = &[("content-type", "application/json; charset=UTF-8")];

/// An HTTP client for one bucket.
#[derive(Clone)]
pub(in crate::places) struct Client {
    pub(super) settings: Settings,
    pub(super) wire: Wire,
    token: Arc<Mutex<Option<Token>>>,
    /// Whether the bucket was looked for, and created if need be.
    pub(super) is_prepared: Arc<AtomicBool>,
}

struct Token {
    /// The value of the `Authorization` header.
    header: String,
    renew_at: Instant,
}

impl Client {
    /// Fails if the key is unusable.
    pub(in crate::places) fn new(
        sub: Fields,
        purpose: &Purpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let mut settings = Settings::new(sub)?;
        let account = Account::read(&settings.credentials).map_err(ConfigError::rule)?;
        settings.project = settings.project.or(account.project);
        let wire = Wire::new(settings.authorities.clone(), purpose, stop)?;
        Ok(Self { settings, wire, token: Arc::default(), is_prepared: Arc::default() })
    }

    /// Fetches the description of an object.
    pub(super) fn resource(&self, asked: &str, key: &str) -> Result<Value, Failure> {
        self.ask(&Request::new(asked, "GET", &self.settings.object_url(key)))
    }

    /// Sends a request and reads its JSON response, retrying transient failures.
    pub(super) fn ask(&self, request: &Request<'_>) -> Result<Value, Failure> {
        self.wire.retry(|| json(request.asked, self.send_once(request)?))
    }

    /// Sends a request once. An unsuccessful status is an error.
    pub(super) fn send_once(&self, request: &Request<'_>) -> Result<Answer, Failure> {
        let _watch = self.wire.end_with_node();
        let mut answer = self.send_with_token(request)?;
        // A token can end early: it is revoked, or the machine was suspended.
        if answer.status == 401 {
            *os::lock(&self.token) = None;
            answer = self.send_with_token(request)?;
        }
        match answer.status {
            200..=299 => Ok(answer),
            INCOMPLETE if request.method == "PUT" => Ok(answer),
            status => {
                Err(failure::of_answer(request.asked, status, &answer.text().unwrap_or_default()))
            }
        }
    }

    fn send_with_token(&self, request: &Request<'_>) -> Result<Answer, Failure> {
        let token = self.token(request.asked)?;
        let headers = [request.headers, &[("authorization", &token)]].concat();
        self.wire.send(&Request { headers: &headers, ..*request })
    }

    fn token(&self, asked: &str) -> Result<String, Failure> {
        let mut held = os::lock(&self.token);
        let token = match held.take() {
            Some(token) if Instant::now() < token.renew_at => token,
            Some(_) | None => self.fetch_token(asked)?,
        };
        Ok(held.insert(token).header.clone())
    }

    /// Reads the key file each time, so that a new key needs no restart.
    fn fetch_token(&self, asked: &str) -> Result<Token, Failure> {
        let ours = |why| Failure::of_ours(format!("{asked}: {why}"));
        let account = Account::read(&self.settings.credentials).map_err(ours)?;
        let (began, now) = (Instant::now(), os::wall_clock().as_secs());
        let form = account.form(now).map_err(ours)?;
        let asked = format!("{asked}: {} gets no token", account.email);
        let headers = &[("content-type", "application/x-www-form-urlencoded")];
        let request = Request::new(&asked, "POST", &account.token_uri);
        let answer = self.wire.send(&Request { headers, body: form.as_bytes(), ..request })?;
        if answer.status != 200 {
            let clock = answer.header("date").and_then(|date| failure::wrong_clock(now, date));
            let (status, body) = (answer.status, answer.text().unwrap_or_default());
            return Err(failure::of_token(&asked, status, &body, clock.as_deref()));
        }
        let granted = json(&asked, answer)?;
        let token = granted["access_token"].as_str().ok_or_else(|| {
            Failure::of_ours(format!("{asked}: the answer has no access_token; check token_uri"))
        })?;
        let life = granted["expires_in"].as_u64().unwrap_or(LIFE_SECONDS).min(LIFE_SECONDS);
        let renew_at = began + Duration::from_secs(life).saturating_sub(RENEW_BEFORE);
        Ok(Token { header: format!("Bearer {token}"), renew_at })
    }
}

/// Reads the body of a successful response.
pub(super) fn json(asked: &str, answer: Answer) -> Result<Value, Failure> {
    serde_json::from_str(&answer.whole_text(asked)?).map_err(|_| {
        Failure::of_ours(format!("{asked}: the answer is not JSON; check endpoint and token_uri"))
    })
}
