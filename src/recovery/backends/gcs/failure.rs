//! Converts the error responses of Google Cloud Storage and of its OAuth token service to
//! `BucketError`s, with a hint for the operator where the cause is known.

use serde_json::Value;

use crate::recovery::backends::bucket::{BucketError, BucketErrorKind, SET_CLOCK, printable};

/// Classifies an error response of the storage API.
pub(in crate::recovery::backends) fn storage_error(
    context: &str,
    status: u16,
    body: &str,
) -> BucketError {
    let (reason, message) = match serde_json::from_str::<Value>(body) {
        Ok(json) => (
            printable_string(&json["error"]["errors"][0]["reason"]),
            printable_string(&json["error"]["message"]),
        ),
        Err(_) if body.trim_start().starts_with('<') => (String::new(), String::new()),
        // Downloads report their errors as plain text.
        Err(_) => (String::new(), printable(body.trim())),
    };
    let (kind, hint) = match (status, reason.as_str()) {
        _ if is_transient(status) => (BucketErrorKind::Transient, None),
        (403, "rateLimitExceeded" | "userRateLimitExceeded") => (BucketErrorKind::Transient, None),
        (300..=399, _) => {
            (BucketErrorKind::Permanent, Some("a redirect is not followed: correct the endpoint"))
        }
        (400, _) if message.contains("CRC32C") => {
            (BucketErrorKind::Permanent, Some("the data was corrupted in transit"))
        }
        (401, _) => (
            BucketErrorKind::Permanent,
            Some("the endpoint accepts no token of this service account"),
        ),
        (403, "" | "forbidden" | "insufficientPermissions") => {
            (BucketErrorKind::Denied, Some("check the roles of the service account"))
        }
        // Only the message distinguishes a missing bucket from a missing object.
        (404, _) if message.starts_with("The specified bucket does not exist") => {
            (BucketErrorKind::NoBucket, Some("make the bucket first, or correct its name"))
        }
        (404, _) => (BucketErrorKind::Missing, None),
        (412, _) => (BucketErrorKind::Changed, None),
        _ => (BucketErrorKind::Permanent, None),
    };
    BucketError::from_service_error(context, kind, status, &reason, &message).with_hint(hint)
}

/// Classifies an error response of the token service. The result is never `Missing` or `Denied`,
/// because it implies nothing about an object. `clock` is a warning about our clock, if the
/// response's date shows that it is wrong.
pub(in crate::recovery::backends) fn token_error(
    context: &str,
    status: u16,
    body: &str,
    clock: Option<&str>,
) -> BucketError {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let (code, message) =
        (printable_string(&json["error"]), printable_string(&json["error_description"]));
    if is_transient(status) {
        return BucketError::from_service_error(
            context,
            BucketErrorKind::Transient,
            status,
            &code,
            &message,
        );
    }
    let hint = match (code.as_str(), clock) {
        ("", _) => "check token_uri in the key file",
        ("invalid_grant", Some(clock)) => clock,
        _ if message.contains("timeframe") => {
            &format!("the clock of this machine is wrong: {SET_CLOCK}")
        }
        _ => "the key or its account may be deleted or disabled: put a new key at credentials_path",
    };
    BucketError::from_service_error(context, BucketErrorKind::Permanent, status, &code, &message)
        .with_hint(Some(hint))
}

fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..=599)
}

fn printable_string(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default())
}
