//! The baton: the token that identifies a Hrana session between two HTTP requests. Each response
//! has a new baton, which the client sends with its next request.
//!
//! The baton contains the session's context, such as its pragmas, so a session without other state
//! can continue on any leader at any time. For a session with more state, such as an open
//! transaction, the baton also contains the secret key of the session in the leader's table.
//!
//! A checksum ties the baton to its cluster and its user. The checksum is not a signature, and need
//! not be one: the context grants nothing that SQL could not set, and every request is
//! authenticated separately.

use std::collections::{HashSet, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::common::os;
use crate::engine::session::SessionContext;
use crate::node::SessionKey;

const CHECKSUM_BYTES: usize = 12;

/// The length limit for a baton. Even a baton with all pragmas set is shorter.
const BYTES_MAX: usize = 4 << 10;

/// The number of used batons that are remembered, at 50 bytes each.
const USED_MAX: usize = 4 << 10;

/// How long a used baton is refused. Afterwards, a client that has missed a response can continue
/// with its old baton.
const USED_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct Baton {
    /// A random value that makes each baton unique.
    pub(super) nonce: u64,
    pub(super) context: SessionContext,
    /// Set if the leader keeps state for the session that `context` does not hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<SessionRef>,
}

/// A reference to session state that exists only on the leader that issued the baton.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SessionRef {
    pub(super) key: SessionKey,
    pub(super) is_in_transaction: bool,
    /// Whether the session has temporary tables or other temporary objects.
    pub(super) has_temporary: bool,
    /// Whether the session's transaction has only read, or has been lost.
    #[serde(default)]
    pub(super) has_no_writes: bool,
    /// The node's term and last applied entry when it issued the baton.
    pub(super) given_at: Option<(u64, u64)>,
}

impl Baton {
    /// `owner` identifies the cluster and the user.
    pub(in crate::api) fn encode(&self, owner: &str) -> String {
        seal(self, owner)
    }

    pub(in crate::api) fn decode(text: &str, owner: &str) -> Option<Self> {
        unseal(text, owner)
    }
}

/// Encodes a token with a checksum that ties it to its owner.
pub(super) fn seal(token: &impl Serialize, owner: &str) -> String {
    let mut bytes = serde_json::to_vec(token).expect("it has only texts as keys");
    bytes.extend(checksum(&bytes, owner));
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn unseal<T: DeserializeOwned>(text: &str, owner: &str) -> Option<T> {
    if text.len() > BYTES_MAX {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (json, stored_checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if checksum(json, owner) != *stored_checksum {
        return None;
    }
    serde_json::from_slice(json).ok()
}

fn checksum(json: &[u8], owner: &str) -> [u8; CHECKSUM_BYTES] {
    let digest = Sha256::new().chain_update(json).chain_update([0]).chain_update(owner).finalize();
    *digest.first_chunk().expect("a digest is longer")
}

/// The nonces of the most recently used batons, for refusing their reuse.
#[derive(Default)]
pub(super) struct UsedBatons(Mutex<Nonces>);

#[derive(Default)]
struct Nonces {
    all: HashSet<u64>,
    /// The nonces with the time of their use, oldest first.
    in_order: VecDeque<(u64, Instant)>,
}

impl UsedBatons {
    /// Records a baton as used. Returns false if it is already in use or has been used.
    pub(super) fn mark_used(&self, nonce: u64) -> bool {
        let Nonces { all, in_order } = &mut *os::lock(&self.0);
        let is_old = |(_, at): &(u64, Instant)| os::since(*at) >= USED_FOR;
        while in_order.len() >= USED_MAX || in_order.front().is_some_and(is_old) {
            all.remove(&in_order.pop_front().expect("it has one").0);
        }
        let is_new = all.insert(nonce);
        if is_new {
            in_order.push_back((nonce, os::now()));
        }
        is_new
    }

    /// Makes a baton usable again, because its request has failed without returning a new baton.
    pub(super) fn mark_unused(&self, nonce: u64) {
        os::lock(&self.0).all.remove(&nonce);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::session::SessionKind;

    #[test]
    fn baton_decodes_only_if_intact_and_for_its_owner() {
        let text =
            Baton { nonce: 7, context: SessionContext::new(SessionKind::LibSql, true), kept: None }
                .encode("c ann");
        assert!(Baton::decode(&text, "c ann").unwrap().context.foreign_keys);
        assert!(Baton::decode(&text, "c bob").is_none());
        for position in 0..text.len() {
            let other = if &text[position..=position] == "A" { "B" } else { "A" };
            let changed = [&text[..position], other, &text[position + 1..]].concat();
            assert!(Baton::decode(&changed, "c ann").is_none(), "{position}");
            assert!(Baton::decode(&text[..position], "c ann").is_none(), "{position}");
        }
    }

    #[test]
    fn baton_can_be_used_once() {
        let spent = UsedBatons::default();
        assert!(spent.mark_used(1) && !spent.mark_used(1));
        spent.mark_unused(1);
        assert!((1..=3 * USED_MAX as u64).all(|nonce| spent.mark_used(nonce)));
        assert!(os::lock(&spent.0).all.len() <= USED_MAX);
    }
}
