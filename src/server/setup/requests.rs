//! The client side of `/setup/*`: sends the HTTPS requests of `quorlited init`, `join` and `rekey`
//! to a running node.
//!
//! A joining host does not have the cluster's CA certificate yet. It first fetches the certificate
//! without verification, and compares it with the digest in the join token. Secrets are sent only
//! over a connection that is verified against that CA.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::handler::{AUTHORITY_PATH, JOIN_PATH, KEYS_PATH, SetupGrant};
use super::key_steps::{KeyReport, KeyStep};
use super::token::{JoinToken, digest};
use super::{AUTHORITY, AUTHORITY_KEY, NODE_NAME, SetupDir, SetupError};
use crate::common::os::fs::File;
use crate::common::outbound;
use crate::common::tls::Trust;
use crate::common::util::hex;

/// Time limit of a request. The node may itself wait twice for an unresponsive member.
const REQUEST_MAX: Duration = Duration::from_secs(15);

/// Size limit of a response. The users file is its only large part.
const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// The head start of each address of a token over the next one (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// Requests the cluster's files from the members in the token, in the order in which they respond.
/// In the grant's `further` addresses, only the address that responded is kept.
pub(super) fn request_join(token: &JoinToken) -> Result<SetupGrant, SetupError> {
    let (sender, answers) = crossbeam_channel::bounded(token.addresses.len());
    let (mut unasked, mut refusals) = (token.addresses.iter().cloned(), Vec::new());
    while refusals.len() < token.addresses.len() {
        if let Some(address) = unasked.next() {
            let sender = sender.clone();
            crate::common::os::spawn("join", move || {
                drop(sender.send((authority_at(&address), address)));
            })?;
        }
        let Ok((answer, address)) = answers.recv_timeout(HEAD_START) else { continue };
        match answer.and_then(|authority| request_join_at(&address, &authority, token)) {
            Ok(mut grant) => {
                grant.further.retain(|pair| pair.1 == address && !grant.members.contains(pair));
                return Ok(grant);
            }
            Err(error) => refusals.push(format!("  {address}: {error}")),
        }
    }
    Err(SetupError::NotAdmitted(refusals.join("\n")))
}

/// Sends the token's secret to `address`, but only if `authority` is the CA that the token
/// specifies.
fn request_join_at(
    address: &str,
    authority: &str,
    token: &JoinToken,
) -> Result<SetupGrant, SetupError> {
    if digest(authority) != token.authority {
        return Err(SetupError::NotAMember);
    }
    ask(address, JOIN_PATH, &hex::encode(&token.pass), authority)
}

/// Fetches the CA certificate that the host at `address` claims to use, without verifying the host.
pub(super) fn authority_at(address: &str) -> Result<String, SetupError> {
    let anybody = Trust { trusts_any: true, ..Trust::default() };
    Ok(post(address, AUTHORITY_PATH, "", &anybody)?.1)
}

/// The credentials of an operator with access to a member's setup files: the CA certificate, and
/// the digest of its key as proof.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OwnerLogin {
    pub(super) authority: String,
    proof: String,
}

impl OwnerLogin {
    pub(super) fn new(authority: &str, key: &str) -> Self {
        Self { authority: authority.to_owned(), proof: hex::encode(&digest(key)) }
    }

    pub(super) fn key_step(&self, address: &str, step: &KeyStep) -> Result<KeyReport, SetupError> {
        ask(address, KEYS_PATH, &format!("{}{}", self.proof, json!(step)), &self.authority)
    }
}

/// Sends a request to the node on this host.
pub(super) fn call_local_node(setup: &SetupDir, path: &str) -> Result<SetupGrant, SetupError> {
    let login = OwnerLogin::new(&setup.read(AUTHORITY)?, &setup.read(AUTHORITY_KEY)?);
    ask(&setup.local_address().unwrap_or_default(), path, &login.proof, &login.authority)
}

fn ask<T: DeserializeOwned>(
    address: &str,
    path: &str,
    body: &str,
    authority: &str,
) -> Result<T, SetupError> {
    // `Trust` needs a path, so use an in-memory file: nothing may be written to disk before the
    // host is admitted.
    let mut file =
        File::from(memfd_create(AUTHORITY, MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
    file.write_all(authority.as_bytes())?;
    let authorities = Some(format!("/proc/self/fd/{}", file.as_raw_fd()).into());
    let server_name = Some(NODE_NAME.to_owned());
    match post(address, path, body, &Trust { authorities, server_name, ..Trust::default() })? {
        (200, text) => Ok(serde_json::from_str(&text).map_err(io::Error::other)?),
        (401 | 404, _) if path == KEYS_PATH => Err(SetupError::OlderRelease),
        (409, _) => Err(SetupError::OldFlags),
        (410, _) if path != JOIN_PATH => Err(SetupError::Removed),
        (410, _) => Err(SetupError::Refused("it was removed from the cluster".to_owned())),
        (_, text) => Err(SetupError::Refused(text.trim().to_owned())),
    }
}

fn post(address: &str, path: &str, body: &str, trust: &Trust) -> Result<(u16, String), SetupError> {
    let agent =
        outbound::agent(outbound::config().timeout_global(Some(REQUEST_MAX)).build(), trust)?;
    let exchange = || {
        let (head, mut body) =
            agent.post(format!("https://{address}{path}")).send(body)?.into_parts();
        Ok((head.status.as_u16(), body.with_config().limit(ANSWER_BYTES_MAX).read_to_string()?))
    };
    exchange().map_err(|error| match error {
        ureq::Error::Io(error) if crate::common::tls::is_bad_certificate(&error) => {
            SetupError::NotAMember
        }
        error => SetupError::Unreachable(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_and_mistyped_tokens_are_rejected() {
        let addresses = vec!["10.0.0.1:4001".to_owned(), "[::1]:1".to_owned()];
        let text = JoinToken { authority: [1; 32], pass: [2; 16], addresses }.text();
        let folded = format!(" {}\n{}\r\n", &text[..40], &text[40..]);
        assert_eq!(JoinToken::parse(&folded).unwrap().text(), text);
        for at in 0..text.len() {
            let other = if &text[at..=at] == "x" { "y" } else { "x" };
            let mistyped = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            for bad in [&text[..at], &text[at + 1..], &mistyped] {
                assert!(matches!(JoinToken::parse(bad), Err(SetupError::MalformedToken)), "{bad}");
            }
        }
        assert!(matches!(JoinToken::parse("quorlite2.abc"), Err(SetupError::Newer)));
    }
}
