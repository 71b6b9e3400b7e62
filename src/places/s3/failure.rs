//! Classifies failed S3 requests and builds their error messages.
//!
//! A message names the operation, bucket and key, and quotes the service. It never shows the URL,
//! which contains the access key ID and a signature.

use ureq::http::HeaderMap;

use super::xml::Element;
use crate::places::bucket::{Failure, Kind, printable};

/// The code for a conditional write that has met another write.
pub(super) const CONFLICT: &str = "ConditionalRequestConflict";

/// An error response, read from its status, headers and XML body.
pub(super) fn of_answer(asked: &str, status: u16, headers: &HeaderMap, body: &str) -> Failure {
    let error = Element::parse(body).filter(|root| root.name() == "Error");
    let value = |name: &str| error.as_ref().and_then(|error| error.value(name));
    let code = value("Code").unwrap_or_default().to_owned();
    let message = printable(value("Message").unwrap_or_default());
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let region = value("Region").or_else(|| header("x-amz-bucket-region"));
    let hint = hint(status, &code, region, value("Endpoint"));
    Failure::of_service(asked, kind(status, &code, &message), status, &code, &message)
        .advise(hint.as_deref())
}

fn kind(status: u16, code: &str, message: &str) -> Kind {
    match (status, code) {
        (_, "RequestTimeout" | "SlowDown" | "InternalError" | "ServiceUnavailable") => {
            Kind::Transient
        }
        (_, CONFLICT | "OperationAborted") => Kind::Transient,
        // Retrying cannot help, even though the status is 5xx.
        (501, _) | (_, "NotImplemented" | "NotSupported" | "UnsupportedHeader") => {
            Kind::Unsupported
        }
        (400, _) if disowns_conditions(message) => Kind::Unsupported,
        (408 | 429 | 500..=599, _) => Kind::Transient,
        (403, "") | (_, "AccessDenied") => Kind::Denied,
        (404, "NoSuchBucket") => Kind::NoBucket,
        (404, _) => Kind::Missing,
        (412, _) | (_, "PreconditionFailed") => Kind::Changed,
        _ => Kind::Final,
    }
}

/// Whether a message says that conditions are unsupported. Not every service has a code for that.
fn disowns_conditions(message: &str) -> bool {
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
             ($NAME in the file stands for an environment variable)"
        }
        "InvalidAccessKeyId" => "access_key_id is unknown at this endpoint",
        "NoSuchBucket" => "make the bucket first, or correct its name or the region",
        "AccessDenied" => "the keys have no right to this",
        "ExpiredToken" | "InvalidToken" => "the session token is expired or invalid: get new keys",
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

    fn of(status: u16, code: &str, more: &str) -> Failure {
        let body = format!("<Error><Code>{code}</Code><Message>Why.</Message>{more}</Error>");
        of_answer("cannot store s3://b/k", status, &HeaderMap::new(), &body)
    }

    #[test]
    fn services_words_become_sentences_with_a_hint() {
        let region = "<Region>eu-west-1</Region>";
        for (status, code, more, kind, word) in [
            (403, "RequestTimeTooSkewed", "", Kind::Final, "clock"),
            (403, "SignatureDoesNotMatch", "", Kind::Final, "secret_access_key"),
            (403, "AccessDenied", "", Kind::Denied, "no right"),
            (404, "NoSuchBucket", "", Kind::NoBucket, "make the bucket"),
            (301, "PermanentRedirect", "<Endpoint>x.y</Endpoint>", Kind::Final, "is at x.y"),
            (400, "AuthorizationHeaderMalformed", region, Kind::Final, "region to eu-west-1"),
            (400, "RequestTimeout", "", Kind::Transient, "(400)"),
            (503, "SlowDown", "", Kind::Transient, "Why"),
            (501, "NotImplemented", "", Kind::Unsupported, "Why"),
            (409, CONFLICT, "", Kind::Transient, "Why"),
            (200, "PreconditionFailed", "", Kind::Changed, "Why"),
            (412, "PreconditionFailed", "", Kind::Changed, "Why"),
        ] {
            let failure = of(status, code, more);
            assert_eq!(failure.kind, kind, "{code}");
            assert!(failure.text.contains(word), "{}", failure.text);
            assert!(failure.text.starts_with("cannot store s3://b/k: "), "{}", failure.text);
        }
        let bare = of_answer("a", 502, &HeaderMap::new(), "<html>");
        assert_eq!((bare.kind, bare.text.as_str()), (Kind::Transient, "a: it answered 502"));
    }
}
