//! The HTTPS certificates of a node that `quorlited init` or `join` has set up: additional host
//! names, the operator's own certificate, and `lan-ca.pem`.
//!
//! The cluster's CA certificate, `ca.pem`, cannot have name constraints, because a host may get any
//! name or address later. `lan-ca.pem`, which is meant for browsers, has the same key but is valid
//! only for private domains. One name outside those domains would invalidate a whole certificate,
//! so the private names get a separate certificate, `lan.pem`.

use std::path::PathBuf;

use super::token::digest;
use super::{AUTHORITY_KEY, CERTIFICATE, NODE_NAME, SetupDir, SetupError};
use crate::common::config::{Config, remembered};
use crate::common::tls;
use crate::common::util::hex;

const LAN_AUTHORITY: &str = "lan-ca.pem";
const LAN_CERTIFICATE: &str = "lan.pem";

const IDENTITY_FLAGS: [&str; 2] = ["http-cert", "http-key"];

impl SetupDir {
    /// The files with this host's certificates and their keys, the most restricted first.
    pub(in crate::server) fn certificates(&self) -> Vec<PathBuf> {
        [LAN_CERTIFICATE, CERTIFICATE].map(|name| self.0.join(name)).into()
    }

    /// Reissues `lan-ca.pem` and `lan.pem` unless they already match `names` and the CA's key.
    pub(super) fn certify_lan(&self, names: &[String]) -> Result<(), SetupError> {
        let is_wanted = |name: &&String| tls::is_private_name(name) && *name != NODE_NAME;
        let names: Vec<String> = names.iter().filter(is_wanted).cloned().collect();
        let keys = self.issuing_keys()?;
        // The digest in the first line detects a new key, a damaged file, and a crash between the
        // two writes.
        let head = |authority: &str| {
            let origin = hex::encode(&digest(&format!("lan {}{authority}", keys.concat())));
            format!("# From {origin:.16} for {}\n", names.join(" "))
        };
        let stored = |name| self.read(name).unwrap_or_default();
        if stored(LAN_CERTIFICATE).starts_with(&head(&stored(LAN_AUTHORITY))) {
            return Ok(());
        }
        let authority = tls::constrained_authority(&self.read(AUTHORITY_KEY)?)?;
        self.write(LAN_AUTHORITY, &authority)?;
        self.write(LAN_CERTIFICATE, &(head(&authority) + &tls::issue(&keys, &names)?))
    }

    /// The arguments with which curl reaches this node and is shown a certificate from the
    /// cluster's CA.
    pub(super) fn curl_target(&self, config: &Config) -> String {
        let address = self.local_address().unwrap_or_default();
        if config.http_tls.identity.is_some() {
            format!("--connect-to ::{address} https://{NODE_NAME}")
        } else {
            format!("https://{address}")
        }
    }
}

/// The names of `-http-allow-host` that a certificate can hold.
pub(super) fn extra_host_names(config: &Config) -> impl Iterator<Item = String> {
    config.allowed_hosts.iter().filter_map(|host| tls::certifiable_name(host))
}

/// Fails if `-http-allow-host` has a name that a certificate cannot hold.
pub(super) fn check_names(config: &Config) -> Result<(), SetupError> {
    let is_wrong = |host: &&String| *host != "*" && tls::certifiable_name(host).is_none();
    let wrong = config.allowed_hosts.iter().find(is_wrong);
    wrong.map_or(Ok(()), |host| Err(SetupError::BadName(host.clone())))
}

/// Completes a flag line with an empty `-http-cert` or `-http-key` with the node's issued
/// certificate, because `join` needs HTTPS. Other lines are returned unchanged.
pub(super) fn default_to_issued(line: &str) -> String {
    if sets_identity(line, "") { format!("{line}{CERTIFICATE}") } else { line.to_owned() }
}

/// Whether a flag line refers to the node's issued certificate, which may not exist yet.
pub(super) fn uses_issued(line: &str) -> bool {
    sets_identity(line, CERTIFICATE)
}

fn sets_identity(line: &str, value: &str) -> bool {
    IDENTITY_FLAGS.contains(&remembered::name_of(line))
        && remembered::normalised(line).split_once('=').is_some_and(|(_, given)| given == value)
}
