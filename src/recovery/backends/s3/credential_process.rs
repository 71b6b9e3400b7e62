//! Gets S3 keys from a profile's `credential_process`, a command that prints them as JSON. That is
//! how roles and single sign-on work without an AWS SDK.
//!
//! All targets of a program share the keys. The first request after half of their lifetime renews
//! them in the background, so a command that fails or hangs stops no upload until they expire.

use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use serde::Deserialize;

use super::credentials::S3Credentials;
use crate::common::os;
use crate::recovery::backends::bucket::{BucketError, BucketErrorKind};
use crate::recovery::backends::command;

/// How long the command may print nothing. Without valid keys, every request waits for it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A session token has a few kilobytes.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;

/// Keys are renewed at least this often, so that a rotation takes effect.
const RENEW_MS_MAX: i64 = 15 * 60_000;

/// The pause between two attempts to renew valid keys. It is longer than `TIMEOUT`.
const RETRY_MS: i64 = 40_000;

/// Keys stop being used at most this long before they expire, because a request takes time.
const MARGIN_MS_MAX: i64 = 30_000;

/// Without valid keys, the lock is held while the command runs, so that it runs once for all requests.
static CACHE: Mutex<Option<CachedKeys>> = Mutex::new(None);

/// All times are in milliseconds since 1970.
#[derive(Clone)]
pub(super) struct IssuedKeys {
    pub(super) keys: S3Credentials,
    pub(super) expires_at: Option<i64>,
}

struct CachedKeys {
    command: String,
    issued: IssuedKeys,
    /// A clock that is set back leaves these times too.
    usable: Range<i64>,
    renew_at: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Output {
    version: u32,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl CachedKeys {
    fn new(command: &str, issued: IssuedKeys, now: i64) -> Result<Self, &'static str> {
        let expiry = issued.expires_at.unwrap_or(i64::MAX);
        let lifetime = expiry.saturating_sub(now);
        if lifetime <= 0 {
            return Err("those that it printed have expired, unless this machine's clock is wrong");
        }
        let usable = now..expiry - MARGIN_MS_MAX.min(lifetime / 10);
        let renew_at = now + RENEW_MS_MAX.min(lifetime / 2);
        Ok(Self { command: command.to_owned(), issued, usable, renew_at })
    }

    /// Returns the keys if they can be used, and whether the caller must start their renewal.
    fn borrow_at(&mut self, command: &str, now: i64) -> Option<(IssuedKeys, bool)> {
        if self.command != command || !self.usable.contains(&now) {
            return None;
        }
        let is_due = now >= self.renew_at;
        if is_due {
            self.renew_at = now + RETRY_MS;
        }
        Some((self.issued.clone(), is_due))
    }
}

pub(super) fn keys(command: &str) -> Result<IssuedKeys, BucketError> {
    let (mut cache, now) = (os::lock(&CACHE), os::unix_milliseconds());
    let Some((issued, is_due)) = cache.as_mut().and_then(|cached| cached.borrow_at(command, now))
    else {
        // The command may depend on the network, and readers take a lasting failure to mean that
        // the target does not offer what they asked for.
        let renewed =
            run(command).map_err(|text| BucketError::new(BucketErrorKind::Transient, text));
        return Ok(cache.insert(renewed?).issued.clone());
    };
    if is_due {
        let command = command.to_owned();
        // If the thread cannot start, a later request tries again.
        drop(os::spawn("s3-keys", move || {
            if let Ok(renewed) = run(&command) {
                *os::lock(&CACHE) = Some(renewed);
            }
        }));
    }
    Ok(issued)
}

/// A failure is logged at once, because a request may try for minutes before it reports one.
fn run(command: &str) -> Result<CachedKeys, String> {
    // What the command says may hold a key, for example after `set -x`.
    let silent = format!("exec 2>/dev/null\n{command}");
    let cached = match command::shell_output(&silent, TIMEOUT, OUTPUT_BYTES_MAX) {
        Ok(output) => parse(&output)
            .and_then(|issued| CachedKeys::new(command, issued, os::unix_milliseconds()))
            .map_err(str::to_owned),
        Err(error) => Err(format!("{error}. Run it by hand to see why")),
    };
    cached
        .map_err(|reason| {
            format!("the credential_process of the AWS profile gave no keys: {reason}")
        })
        .inspect_err(|text| log::warn!("{text}"))
}

/// No error quotes the output, which may hold a key.
fn parse(output: &[u8]) -> Result<IssuedKeys, &'static str> {
    let output = serde_json::from_slice::<Output>(output).ok().filter(|output| {
        output.version == 1
            && !output.access_key_id.is_empty()
            && !output.secret_access_key.is_empty()
    });
    let Output { access_key_id: id, secret_access_key: secret, session_token, expiration, .. } =
        output.ok_or("it must print JSON with Version 1, AccessKeyId and SecretAccessKey")?;
    let expiry = expiration.map(|time| time.parse::<jiff::Timestamp>()).transpose();
    let expiry = expiry.map_err(|_| "its Expiration must be like 2027-01-31T12:00:00Z")?;
    let keys = S3Credentials { id, secret, token: session_token.filter(|token| !token.is_empty()) };
    Ok(IssuedKeys { keys, expires_at: expiry.map(jiff::Timestamp::as_millisecond) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_renewed_early_and_used_until_shortly_before_they_expire() {
        let cache = |expiry: Option<i64>| {
            let keys = S3Credentials { id: "a".into(), secret: "b".into(), token: None };
            CachedKeys::new(
                "command",
                IssuedKeys { keys, expires_at: expiry.map(|at| at * 1000) },
                0,
            )
        };
        // For each second: `None` if the keys are not used, or else whether a renewal starts.
        let uses = |expiry, seconds: &[i64]| {
            let mut cached = cache(expiry).unwrap();
            assert!(cached.borrow_at("other", 0).is_none());
            Vec::from_iter(seconds.iter().map(|at| Some(cached.borrow_at("command", at * 1000)?.1)))
        };
        let (kept, renewed) = (Some(false), Some(true));
        assert_eq!(uses(Some(20), &[9, 10, 17, 18, -1]), [kept, renewed, kept, None, None]);
        assert_eq!(
            uses(Some(3600), &[899, 900, 939, 940, 3569, 3570]),
            [kept, renewed, kept, renewed, renewed, None]
        );
        assert_eq!(uses(None, &[899, 1 << 40]), [kept, renewed]);
        assert!(cache(Some(0)).is_err());
    }

    #[test]
    fn a_failure_does_not_repeat_what_the_command_has_said() {
        let error = run("echo hush; echo hush >&2; exit 3").err().unwrap();
        assert!(error.contains("exit status 3") && !error.contains("hush"), "{error}");
    }

    #[test]
    fn the_output_is_checked() {
        let output =
            |rest: &str| format!(r#"{{"AccessKeyId": "a", "SecretAccessKey": "b", {rest}}}"#);
        let whole =
            r#""Version": 1, "SessionToken": "t", "Expiration": "1970-01-01T01:00:01+01:00""#;
        let issued = parse(output(whole).as_bytes()).unwrap();
        assert_eq!((issued.keys.token.as_deref(), issued.expires_at), (Some("t"), Some(1000)));
        assert_eq!(parse(output(r#""Version": 1"#).as_bytes()).unwrap().expires_at, None);
        for rest in [r#""Version": 2"#, r#""Version": 1, "Expiration": "soon""#, ""] {
            assert!(parse(output(rest).as_bytes()).is_err(), "{rest}");
        }
    }
}
