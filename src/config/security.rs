//! Flags for authentication and TLS.
//!
//! Only paths are stored here, because the files may change while the node runs.

use std::path::PathBuf;

use super::arguments::Values;
use super::rules::Addresses;

/// The users of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// The users file; `None` disables authentication.
    pub file: Option<PathBuf>,
    /// The user this node joins a cluster as.
    pub join_as: Option<String>,
}

/// TLS settings for a listener, and for connections to the same listener on other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// This node's certificate; `None` means plain HTTP.
    pub identity: Option<Identity>,
    /// CA file for verifying peers; `None` uses the system's CAs.
    pub authorities: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub verifies_clients: bool,
    /// The common name that a caller's certificate must have.
    pub client_common_name: Option<String>,
    /// Whether to skip verifying server certificates.
    pub trusts_any_server: bool,
    /// The name required in server certificates, instead of the host name.
    pub server_name: Option<String>,
}

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Users {
    pub(super) fn new(values: &Values) -> Self {
        Self { file: path(values, "auth"), join_as: text(values, "join-as") }
    }
}

impl Tls {
    /// Returns the URL scheme, `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        if self.identity.is_some() { "https" } else { "http" }
    }

    /// Reads the settings for the HTTP API.
    pub(super) fn of_clients(values: &Values) -> Self {
        Self {
            identity: identity(values, "http-cert", "http-key"),
            authorities: path(values, "http-ca-cert"),
            verifies_clients: values.switch("http-verify-client"),
            client_common_name: text(values, "http-verify-common-name"),
            trusts_any_server: false,
            server_name: None,
        }
    }

    /// Reads the settings for traffic between nodes.
    pub(super) fn of_nodes(values: &Values) -> Self {
        Self {
            identity: identity(values, "node-cert", "node-key"),
            authorities: path(values, "node-ca-cert"),
            verifies_clients: values.switch("node-verify-client"),
            client_common_name: text(values, "node-verify-common-name"),
            trusts_any_server: values.switch("node-no-verify"),
            server_name: text(values, "node-verify-server-name"),
        }
    }
}

/// Returns startup warnings about addresses that other machines reach, and that lack protection.
pub(super) fn gaps(values: &Values, addresses: &Addresses) -> Vec<String> {
    let Addresses { http, raft, .. } = addresses;
    let has = |name| !values.text(name).is_empty();
    let knows_nodes = has("cluster-secret") || values.switch("node-verify-client");
    let open = has("auth") && !knows_nodes;
    let open = open.then(|| {
        format!(
            "ANYBODY who reaches the Raft address {raft} can write without a password by posing \
             as a node: set -cluster-secret, or -node-verify-client with -node-cert"
        )
    });
    let clear = has("http-cert") && !has("node-cert");
    let clear = clear.then(|| {
        format!(
            "HTTPS requests, including passwords, are forwarded to other nodes IN CLEAR (Raft \
             address {raft}): set -node-cert and -node-key"
        )
    });
    let knows_clients = has("auth") || values.switch("http-verify-client");
    let bare =
        [(http, !knows_clients, "-auth"), (raft, !has("auth") && !knows_nodes, "-cluster-secret")];
    let bare = bare.into_iter().filter(|(address, is_bare, _)| *is_bare && !address.is_loopback());
    let bare = bare.map(|(address, _, flag)| {
        format!(
            "ANYBODY who reaches {address} can read and change all data without a password: set \
             {flag}, or see quorlited help three-boxes"
        )
    });
    open.into_iter().chain(clear).filter(|_| !raft.is_loopback()).chain(bare).collect()
}

pub(super) fn identity(values: &Values, certificate: &str, key: &str) -> Option<Identity> {
    Some(Identity { certificate: path(values, certificate)?, key: path(values, key)? })
}

pub(super) fn path(values: &Values, name: &str) -> Option<PathBuf> {
    text(values, name).map(PathBuf::from)
}

fn text(values: &Values, name: &str) -> Option<String> {
    Some(values.text(name)).filter(|text| !text.is_empty()).map(str::to_owned)
}
