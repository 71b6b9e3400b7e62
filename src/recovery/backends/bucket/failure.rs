//! The error type for requests to an object store: a class and a message for the operator.
//!
//! The S3 and GCS clients need finer classes than the users of a backend, for example to decide
//! whether to retry or to abort an upload. Errors are converted to [`BackendError`] when they leave
//! the backend.

use std::fmt::Display;
use std::time::Duration;

use crate::common::duration;
use crate::recovery::backends::BackendError;

/// The maximum number of characters that are quoted from a service's message.
const MESSAGE_MAX: usize = 300;

/// The class of a failure, which decides what the caller does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::recovery::backends) enum BucketErrorKind {
    /// A later retry may succeed.
    Transient,
    /// There is no such object or upload.
    Missing,
    /// There is no such bucket.
    NoBucket,
    /// The credentials do not permit the request.
    Denied,
    /// A precondition failed: the object has changed.
    Changed,
    /// The service reports that it does not support a feature that the request uses.
    Unsupported,
    /// Any other failure. It is not retried.
    Permanent,
    /// The outcome is unknown. The service may still be working on the request, so the upload must
    /// not be aborted.
    Unknown,
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::recovery::backends) struct BucketError {
    pub(in crate::recovery::backends) kind: BucketErrorKind,
    /// The service's error code; empty if there is none.
    pub(in crate::recovery::backends) code: String,
    /// The message, without a final period.
    pub(in crate::recovery::backends) text: String,
}

impl BucketError {
    pub(in crate::recovery::backends) fn new(kind: BucketErrorKind, text: String) -> Self {
        Self { kind, code: String::new(), text }
    }

    /// A permanent failure that arose on this host, not at the service.
    pub(in crate::recovery::backends) fn local(text: impl Display) -> Self {
        Self::new(BucketErrorKind::Permanent, text.to_string())
    }

    /// A permanent failure of the operation that `context` describes.
    pub(in crate::recovery::backends) fn permanent(context: &str, reason: impl Display) -> Self {
        Self::new(BucketErrorKind::Permanent, format!("{context}: {reason}"))
    }

    /// A connection error or timeout.
    pub(in crate::recovery::backends) fn from_connection_error(
        context: &str,
        host: &str,
        error: &ureq::Error,
    ) -> Self {
        let reason = match error {
            ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => {
                format!("{host} cannot be reached: the connection timed out")
            }
            ureq::Error::Timeout(_) => format!("{host} stopped responding"),
            ureq::Error::HostNotFound => format!("there is no host {host}"),
            ureq::Error::ConnectProxyFailed(reason) => {
                format!("the proxy does not connect: {reason}")
            }
            ureq::Error::Io(error) if crate::common::tls::is_not_tls(error) => {
                format!("{host} does not speak TLS: for plain HTTP, write http://{host}")
            }
            error => format!("{host}: {error}"),
        };
        // If our clock is far off, certificate validation fails before the service can report it.
        let is_clock_error = reason.contains("not valid yet") || reason.contains("expired");
        let hint = is_clock_error.then_some("check the clock of this machine");
        Self::transient(format!("{context}: {reason}")).with_hint(hint)
    }

    pub(in crate::recovery::backends) fn transient(text: String) -> Self {
        Self::new(BucketErrorKind::Transient, text)
    }

    /// An error response from the service. The message quotes its status, code and text.
    pub(in crate::recovery::backends) fn from_service_error(
        context: &str,
        kind: BucketErrorKind,
        status: u16,
        code: &str,
        message: &str,
    ) -> Self {
        let detail = match (code, message.trim_end_matches('.')) {
            ("", "") => format!("it answered {status}"),
            ("", message) => format!("it answered {status}: {message}"),
            (code, "") => format!("{code} ({status})"),
            (code, message) => format!("{code} ({status}): {message}"),
        };
        Self { kind, code: code.to_owned(), text: format!("{context}: {detail}") }
    }

    /// Adds advice for the operator to the message.
    pub(in crate::recovery::backends) fn with_hint(mut self, hint: Option<&str>) -> Self {
        if let Some(hint) = hint {
            self.text = format!("{}; {hint}", self.text);
        }
        self
    }

    pub(in crate::recovery::backends) fn is_transient(&self) -> bool {
        self.kind == BucketErrorKind::Transient
    }

    /// Adds the number of attempts and their total time to the message.
    pub(in crate::recovery::backends) fn with_attempts(
        mut self,
        attempts: u32,
        time: Duration,
    ) -> Self {
        if attempts > 1 {
            let time = duration::print(Duration::from_secs(time.as_secs()));
            self.text = format!("{} (tried {attempts} times in {time})", self.text);
        }
        self
    }
}

impl From<BucketError> for BackendError {
    fn from(BucketError { kind, text, .. }: BucketError) -> Self {
        match kind {
            BucketErrorKind::Missing => Self::Missing(text),
            BucketErrorKind::Denied => Self::Denied(text),
            BucketErrorKind::Changed => Self::Changed(text),
            BucketErrorKind::Transient | BucketErrorKind::Unknown => Self::Temporary(text),
            BucketErrorKind::NoBucket
            | BucketErrorKind::Unsupported
            | BucketErrorKind::Permanent => Self::Permanent(text),
        }
    }
}

/// For optional requests: turns every non-transient failure, such as a missing permission or an
/// unsupported feature, into `None`.
pub(in crate::recovery::backends) fn if_available<T>(
    result: Result<T, BucketError>,
) -> Result<Option<T>, BucketError> {
    match result {
        Err(failure) if failure.is_transient() => Err(failure),
        result => Ok(result.ok()),
    }
}

/// Truncates a service's message and replaces its control characters, which could inject terminal
/// escapes into the log.
pub(in crate::recovery::backends) fn printable(message: &str) -> String {
    message.chars().take(MESSAGE_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_endpoint_without_tls_suggests_http() {
        let error = ureq::Error::Io(crate::common::tls::plain_http_error());
        assert!(
            BucketError::from_connection_error("list", "nas:9000", &error)
                .text
                .contains("http://nas:9000")
        );
    }
}
