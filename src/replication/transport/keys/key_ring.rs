//! The public keys that a node accepts, and the rule by which a lagging node accepts newer ones. No
//! I/O happens here.
//!
//! A node that was offline may not know its cluster's present leader, and so could never receive
//! the log entries that list that leader. Each leader therefore signs a *voucher* for the key of
//! each new voter. For example, if A admits D, and D later admits E, the two vouchers prove E to a
//! node that knows only A. A voucher counts only if it is newer than the node's own list, so a
//! removed node's voucher means nothing to a node that has seen the removal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::pair::{KeyPair, PublicKey, has_signed};
use crate::replication::raft::{Index, Term};

/// How many vouchers a membership keeps. Each adds 220 bytes to every checkpoint record.
const VOUCHERS_MAX: usize = 16;

/// The term of the last manual recovery, and a log index. The term comes first, because a node that
/// takes over reuses the indexes of entries that it never received.
pub(crate) type LogPosition = (Term, Index);

/// A leader's signed statement that it has recorded a member's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Voucher {
    key: PublicKey,
    at: LogPosition,
    by: PublicKey,
    signature: String,
}

impl Voucher {
    pub(super) fn new(cluster: &str, key: &str, at: LogPosition, leader: &KeyPair) -> Self {
        let signature = leader.sign(&voucher_text(cluster, key, at));
        Self { key: key.to_owned(), at, by: leader.public.clone(), signature }
    }
}

/// Keeps the vouchers for `voters`, and for the former leaders that have signed those.
pub(crate) fn prune_vouchers(vouchers: &mut Vec<Voucher>, mut voters: BTreeSet<PublicKey>) {
    vouchers.reverse();
    vouchers.retain(|voucher| {
        let is_needed = voters.contains(&voucher.key);
        voters.extend(is_needed.then(|| voucher.by.clone()));
        is_needed
    });
    vouchers.truncate(VOUCHERS_MAX);
    vouchers.reverse();
}

fn voucher_text(cluster: &str, key: &str, (since, index): LogPosition) -> String {
    format!("Quorlite voucher\n{cluster}\n{key}\n{since}\n{index}")
}

/// The keys of one membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRing {
    pub(crate) cluster: String,
    pub(crate) at: LogPosition,
    pub(crate) keys: BTreeSet<PublicKey>,
    /// Oldest first.
    pub(crate) vouchers: Vec<Voucher>,
    /// Whether a member may still run release 0.8.0, and so needs the shared key.
    pub(crate) is_upgrading: bool,
}

impl KeyRing {
    /// Returns the keys that this ring lacks, and that a chain of `vouchers` proves.
    pub(super) fn vouched_for(&self, vouchers: &[Voucher]) -> BTreeSet<PublicKey> {
        let mut proved = BTreeSet::new();
        for Voucher { key, at, by, signature } in vouchers.iter().take(VOUCHERS_MAX) {
            if *at > self.at
                && !self.keys.contains(key)
                && (self.keys.contains(by) || proved.contains(by))
                && has_signed(by, &voucher_text(&self.cluster, key, *at), signature)
            {
                proved.insert(key.clone());
            }
        }
        proved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_vouchers_from_known_keys_count() {
        let [a, d, e] = [(); 3].map(|()| KeyPair::generate());
        let ring = |at| KeyRing {
            cluster: "c".to_owned(),
            at,
            keys: [a.public.clone()].into(),
            ..KeyRing::default()
        };
        let chain =
            [Voucher::new("c", &d.public, (0, 10), &a), Voucher::new("c", &e.public, (0, 20), &d)];
        assert_eq!(ring((0, 5)).vouched_for(&chain), [d.public.clone(), e.public.clone()].into());
        assert!(ring((0, 15)).vouched_for(&chain).is_empty(), "D was removed");
        assert!(ring((9, 5)).vouched_for(&chain).is_empty(), "a takeover has dropped both");
        let gone = (30..60).map(|index| Voucher::new("c", &index.to_string(), (0, index), &e));
        let mut kept = Vec::from_iter(chain.iter().cloned().chain(gone));
        prune_vouchers(&mut kept, [e.public.clone()].into());
        assert_eq!(kept, chain);
        for invalid in [
            chain[1].clone(),
            Voucher::new("c", &d.public, (0, 99), &d),
            Voucher::new("other", &d.public, (0, 99), &a),
            Voucher { at: (0, 99), ..chain[0].clone() },
            Voucher { key: e.public.clone(), ..chain[0].clone() },
        ] {
            assert!(ring((0, 5)).vouched_for(&[invalid]).is_empty());
        }
    }
}
