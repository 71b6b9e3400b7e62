//! Flags for pushing metrics to an OpenTelemetry collector.

use std::time::Duration;

use super::address::Address;
use super::arguments::Values;
use super::security::{self, Tls};

/// Where and how often to push metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Otlp {
    /// The collector.
    pub endpoint: Address,
    /// Time between pushes; more than zero.
    pub interval: Duration,
    /// The client's side of TLS; `None` sends in clear.
    pub tls: Option<Tls>,
}

impl Otlp {
    pub(super) fn new(values: &Values) -> Option<Self> {
        let mut endpoint: Address = values.text("otlp-endpoint").parse().ok()?;
        // gRPC reads ":4317" like this.
        if endpoint.host.is_empty() {
            "localhost".clone_into(&mut endpoint.host);
        }
        let tls = (!values.switch("otlp-insecure")).then(|| Tls {
            identity: security::identity(values, "otlp-cert", "otlp-key"),
            authorities: security::path(values, "otlp-ca-cert"),
            trusts_any_server: values.switch("otlp-no-verify"),
            ..Tls::default()
        });
        Some(Self { endpoint, interval: values.span("otlp-interval").or_zero(), tls })
    }
}
