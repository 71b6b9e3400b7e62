//! Gets S3 keys from a profile's `credential_process`, a command that prints them as JSON. That is
//! how roles and single sign-on work without an AWS SDK.
//!
//! All targets of a program share the keys, and the first request after half of their lifetime renews
//! them. If that fails, the old keys stay in use until they expire.

use std::sync::Mutex;
use std::time::Duration;

use serde::Deserialize;

use super::credentials::S3Credentials;
use crate::common::os;
use crate::recovery::backends::bucket::{BucketError, BucketErrorKind};
use crate::recovery::backends::command;

/// How long the command may print nothing. Every request waits for it.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A session token has a few kilobytes.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;

/// Keys are renewed at least this often, so that a rotation takes effect.
const RENEW_MS_MAX: i64 = 15 * 60_000;

/// The longest pause after a failed renewal.
const RETRY_MS_MAX: i64 = 30_000;

/// The lock is held while the command runs, so that it runs once for all waiting requests.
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
    /// The times at which the command need not run. A clock that is set back leaves them too.
    fresh: std::ops::Range<i64>,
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

pub(super) fn keys(command: &str) -> Result<IssuedKeys, BucketError> {
    let run = || {
        let output = command::shell_output(command, TIMEOUT, OUTPUT_BYTES_MAX);
        parse(&output.map_err(|error| error.to_string())?).map_err(str::to_owned)
    };
    // The command may depend on the network.
    let failed =
        |reason| format!("the credential_process of the AWS profile gave no keys: {reason}");
    cached_or_renewed(&mut os::lock(&CACHE), command, os::unix_milliseconds, run)
        .map_err(|reason| BucketError::new(BucketErrorKind::Transient, failed(reason)))
}

fn cached_or_renewed(
    cache: &mut Option<CachedKeys>,
    command: &str,
    clock: impl Fn() -> i64,
    run: impl FnOnce() -> Result<IssuedKeys, String>,
) -> Result<IssuedKeys, String> {
    cache.take_if(|cached| cached.command != command);
    if let Some(cached) = cache.as_ref().filter(|cached| cached.fresh.contains(&clock())) {
        return Ok(cached.issued.clone());
    }
    let (renewed, now) = (run(), clock());
    let lifetime = |issued: &IssuedKeys| issued.expires_at.unwrap_or(i64::MAX).saturating_sub(now);
    let renewed = renewed.and_then(|issued| match lifetime(&issued) {
        1.. => Ok(issued),
        _ => Err("those that it printed have expired, unless this machine's clock is wrong".into()),
    });
    let (issued, pause_max) = match (renewed, cache.take()) {
        (Ok(issued), _) => (issued, RENEW_MS_MAX),
        (Err(reason), Some(old)) if lifetime(&old.issued) > 0 => {
            log::warn!(
                "the credential_process gave no keys, so the old ones stay in use: {reason}"
            );
            (old.issued, RETRY_MS_MAX)
        }
        (Err(reason), _) => return Err(reason),
    };
    let fresh = now..now.saturating_add(pause_max.min(lifetime(&issued) / 2));
    *cache = Some(CachedKeys { command: command.to_owned(), issued: issued.clone(), fresh });
    Ok(issued)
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

    const MINUTE: i64 = 60_000;

    #[test]
    fn keys_are_renewed_early_and_outlast_a_failed_renewal_until_they_expire() {
        let mut cache = None;
        // Each row has the minute, the expiry of the keys that the command would print, and that of
        // the keys that are then used.
        for (minute, printed, used) in [
            (0, Some(20), Some(20)),
            (9, Some(29), Some(20)),
            (10, Some(30), Some(30)),
            (25, None, Some(30)),
            (25, Some(45), Some(30)),
            (29, Some(28), Some(30)),
            (30, None, None),
            (31, Some(30), None),
            (32, Some(600), Some(600)),
            (46, Some(700), Some(600)),
            (47, Some(700), Some(700)),
            (5, Some(60), Some(60)),
        ] {
            let keys = S3Credentials { id: "a".into(), secret: "b".into(), token: None };
            let issued = printed.map(|at| IssuedKeys { keys, expires_at: Some(at * MINUTE) });
            let run = || issued.ok_or_else(String::new);
            let result = cached_or_renewed(&mut cache, "command", || minute * MINUTE, run);
            assert_eq!(result.ok().and_then(|keys| keys.expires_at), used.map(|at| at * MINUTE));
        }
        assert!(
            cached_or_renewed(&mut cache, "other", || 6 * MINUTE, || Err(String::new())).is_err()
        );
    }

    #[test]
    fn the_output_is_checked_and_never_quoted() {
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
