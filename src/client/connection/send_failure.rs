//! Classifies requests that got no response by whether they are safe to retry, and turns `ureq` and
//! TLS errors into messages for the user.

use std::fmt::Display;
use std::io;

use rustls::{AlertDescription, CertificateError};
use ureq::{Error, Timeout};

use super::client::{CONNECT_TIMEOUT, TRANSFER_IDLE_TIMEOUT};
use crate::client::failure::{Failure, Status};
use crate::common::duration;
use crate::common::tls::{NOTHING_IN_COMMON, is_of_handshake};

/// How far a failed request got, which decides whether it can be retried.
#[derive(Debug)]
pub(super) enum SendFailure {
    /// The request was not sent or not executed. Another node may be tried.
    Unsent(String),
    /// The request was sent but not answered, so its outcome is unknown.
    Unanswered(String),
    /// A local error. Another node would not help.
    Local(Failure),
}

/// Returns the failure for a write that may or may not have been applied.
pub(in crate::client) fn unknown(reason: &str) -> Failure {
    let text = format!("the outcome is unknown, so check before you retry: {reason}");
    Failure::new(Status::Unknown, text)
}

/// Whether an error shows that the server refused this client before it accepted any request. With
/// TLS 1.3, the refusal of a client certificate arrives only after the first request has been sent.
pub(super) fn is_refused_by_tls(error: &Error) -> bool {
    matches!(rustls_error(error), Some(rustls::Error::AlertReceived(alert)) if is_of_handshake(*alert))
}

fn rustls_error(error: &Error) -> Option<&rustls::Error> {
    let Error::Io(error) = error else { return None };
    error.get_ref()?.downcast_ref()
}

/// Formats an error for the user.
pub(super) fn describe(error: &Error) -> String {
    if let Some(error) = rustls_error(error) {
        return describe_tls(error);
    }
    match error {
        Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the connection was closed without an answer".to_owned()
        }
        Error::Io(error) => error.to_string(),
        Error::HostNotFound => "there is no such host".to_owned(),
        Error::Timeout(Timeout::Connect | Timeout::Resolve) => {
            format!("no connection within {}", duration::print(CONNECT_TIMEOUT))
        }
        Error::Timeout(Timeout::PerRead | Timeout::PerWrite) => {
            format!("no data was transferred for {}", duration::print(TRANSFER_IDLE_TIMEOUT))
        }
        Error::Timeout(_) => "no answer in time (--http-timeout)".to_owned(),
        Error::Protocol(error) => {
            format!("the server does not speak HTTP (perhaps -s https): {error}")
        }
        Error::ConnectProxyFailed(reason) => format!("the proxy does not connect: {reason}"),
        error => error.to_string(),
    }
}

fn describe_tls(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => describe_certificate(error),
        rustls::Error::InvalidMessage(_) => {
            "the server does not speak TLS (perhaps -s http)".to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate (-d and -k)".to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            format!("the server refuses this client: {NOTHING_IN_COMMON}")
        }
        rustls::Error::AlertReceived(alert) if is_of_handshake(*alert) => {
            format!("the server refuses this client: {error}")
        }
        error => format!("TLS: {error}"),
    }
}

fn describe_certificate(error: &CertificateError) -> String {
    let (problem, reason): (_, &dyn Display) = match error {
        // A bad signature usually means a different CA with the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            ("is of an unknown issuer", &"-c FILE names one")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            ("has expired", error)
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            ("is not valid yet", error)
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            ("is for another name", error)
        }
        CertificateError::Other(reason) => ("is not valid", reason),
        error => ("is not valid", error),
    };
    format!("the server cannot be trusted: its certificate {problem} ({reason})")
}
