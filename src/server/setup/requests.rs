//! Sends the requests of `init` and `join` to a running node.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use super::handler::{AUTHORITY_PATH, JOIN_PATH, SetupGrant};
use super::token::{JoinToken, digest};
use super::{AUTHORITY, AUTHORITY_KEY, NODE_NAME, SetupError, SetupFolder};
use crate::os::fs::File;
use crate::outbound;
use crate::tls::Trust;
use crate::util::hex;

/// Time limit of a request. The node may itself wait twice for a silent member.
const REQUEST_MAX: Duration = Duration::from_secs(15);

/// Size limit of an answer. The users file is its only large part.
const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// Asks the token's members in turn for the files of the cluster.
pub(super) fn request_join(token: &JoinToken) -> Result<SetupGrant, SetupError> {
    let mut refusals = Vec::new();
    for address in &token.addresses {
        match request_join_at(address, token) {
            Ok(grant) => return Ok(grant),
            Err(why) => refusals.push(format!("  {address}: {why}")),
        }
    }
    Err(SetupError::NotAdmitted(refusals.join("\n")))
}

/// Sends the secret only over a connection that the token's authority vouches for.
fn request_join_at(address: &str, token: &JoinToken) -> Result<SetupGrant, SetupError> {
    let anybody = Trust { trusts_any: true, ..Trust::default() };
    let (_, authority) = post(address, AUTHORITY_PATH, "", &anybody)?;
    if digest(&authority) != token.authority {
        return Err(SetupError::NotAMember);
    }
    // `Trust` takes a file, and nothing is to be written before the admission.
    let mut file =
        File::from(memfd_create(AUTHORITY, MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
    file.write_all(authority.as_bytes())?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    ask(address, JOIN_PATH, &hex::encode(&token.secret), Path::new(&path))
}

/// Asks the node on this box. Knowing the authority's key shows that the caller is a member's
/// owner.
pub(super) fn own_node(setup: &SetupFolder, path: &str) -> Result<SetupGrant, SetupError> {
    let proof = hex::encode(&digest(&setup.read(AUTHORITY_KEY)?));
    ask(&setup.local_address().unwrap_or_default(), path, &proof, &setup.0.join(AUTHORITY))
}

fn ask(address: &str, path: &str, proof: &str, authority: &Path) -> Result<SetupGrant, SetupError> {
    let (authorities, server_name) = (Some(authority.to_owned()), Some(NODE_NAME.to_owned()));
    match post(address, path, proof, &Trust { authorities, server_name, ..Trust::default() })? {
        (200, text) => Ok(serde_json::from_str(&text).map_err(io::Error::other)?),
        (409, _) => Err(SetupError::OldFlags),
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
        ureq::Error::Io(error) if crate::tls::is_bad_certificate(&error) => SetupError::NotAMember,
        error => SetupError::Unreachable(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cut_and_every_wrong_letter_is_noticed() {
        let addresses = vec!["10.0.0.1:4001".to_owned(), "[::1]:1".to_owned()];
        let text = JoinToken { authority: [1; 32], secret: [2; 16], addresses }.text();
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
