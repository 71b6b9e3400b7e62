//! This node's identity and credentials towards its peers (`LocalNode`), and the cluster secret
//! (`Secret`).
//!
//! The outbound side of the transport reads them to address and authenticate its requests, and the
//! inbound side to decide which requests to accept. `LocalNode` also fences off leaders and
//! candidates that predate a manual change of the membership, and logs rate-limited warnings about
//! refused peers.
//!
//! The secret is never printed and is compared in constant time.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::keys::{NodeKeys, id_of};
use super::limits::NAME_BYTES_MAX;
use super::quiescence::Quiescence;
use crate::common::os;
use crate::common::tls::Caller;
use crate::common::util::hex;
use crate::replication::raft::{NodeId, Term};

/// The header that carries the secret, on every request from node to node.
pub const SECRET_HEADER: &str = "x-quorlite-secret";

/// The header that carries the term of the last manual recovery (`peers.json`) known to the sender.
pub(super) const RECOVERY_HEADER: &str = "x-quorlite-recovery";

/// The header that carries a [`crate::replication::raft::ProvenanceTag`], in requests and
/// responses. The tag is not part of the frame, because release 0.7.0 refuses a frame with
/// additional fields.
pub(super) const HISTORY_HEADER: &str = "x-quorlite-history";

/// The minimum interval between two warnings of one kind, so that they cannot fill the disk.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// This node's identity and credentials towards its peers.
#[derive(Debug)]
pub struct LocalNode {
    id: NodeId,
    secret: Option<Secret>,
    keys: NodeKeys,
    /// The TLS client settings; `None` for plaintext.
    tls: Option<Arc<Caller>>,
    /// The cluster ID; empty until the node belongs to a cluster.
    cluster: Mutex<Arc<str>>,
    /// The time of the last warning about a bad secret.
    secret_warned_at: Mutex<Option<Instant>>,
    /// The time of the last warning about another cluster.
    cluster_warned_at: Mutex<Option<Instant>>,
    /// The first node of another cluster that has addressed this node as its own member with the
    /// same id.
    missed_by: OnceLock<String>,
    /// The term of the last known manual recovery; 0 if none.
    recovery: AtomicU64,
    /// Candidates and leaders that send a lower recovery term are refused.
    fence: AtomicU64,
    quiescence: Quiescence,
}

impl LocalNode {
    /// A node that belongs to no cluster yet.
    ///
    /// # Panics
    /// When the name is longer than [`NAME_BYTES_MAX`].
    pub fn new(id: NodeId, secret: Option<Secret>) -> Self {
        assert!(id.len() <= NAME_BYTES_MAX, "names of nodes are checked where they are given");
        Self {
            id,
            secret,
            keys: NodeKeys::default(),
            tls: None,
            cluster: Mutex::new(Arc::from("")),
            secret_warned_at: Mutex::default(),
            cluster_warned_at: Mutex::default(),
            missed_by: OnceLock::new(),
            recovery: AtomicU64::new(0),
            fence: AtomicU64::new(0),
            quiescence: Quiescence::new(),
        }
    }

    /// Sets the TLS settings for connections to peers.
    #[must_use]
    pub fn encrypted(self, tls: Option<Arc<Caller>>) -> Self {
        Self { tls, ..self }
    }

    /// Sets the keys by which this node and its peers recognise each other.
    #[must_use]
    pub(crate) fn with_keys(self, keys: NodeKeys) -> Self {
        Self { keys, ..self }
    }

    pub(crate) fn keys(&self) -> &NodeKeys {
        &self.keys
    }

    /// The TLS client settings, if any.
    pub fn tls(&self) -> Option<&Arc<Caller>> {
        self.tls.as_ref()
    }

    /// Sets the cluster ID.
    ///
    /// # Panics
    /// If the ID is longer than [`NAME_BYTES_MAX`].
    pub fn set_cluster(&self, cluster: &str) {
        assert!(cluster.len() <= NAME_BYTES_MAX, "clusters get short names");
        *os::lock(&self.cluster) = Arc::from(cluster);
    }

    /// The cluster ID; empty until the node belongs to a cluster.
    pub fn cluster(&self) -> Arc<str> {
        Arc::clone(&os::lock(&self.cluster))
    }

    /// Records a manual recovery. Candidates and leaders unaware of it are refused from now on.
    pub fn set_recovery(&self, since: Term) {
        if self.recovery.swap(since, Ordering::AcqRel) != since {
            self.fence.store(since, Ordering::Release);
        }
    }

    /// Accepts nodes that are unaware of the recovery. This is safe if the recovery changed no
    /// voter, because majorities then still overlap.
    pub fn waive_recovery(&self) {
        self.fence.store(0, Ordering::Release);
    }

    /// The term of the last known manual recovery; 0 if none.
    pub fn recovery(&self) -> Term {
        self.recovery.load(Ordering::Acquire)
    }

    /// Whether the sender of this [`RECOVERY_HEADER`] value knows of the last manual recovery. A
    /// missing or invalid value is accepted.
    pub(super) fn shares_recovery(&self, header: Option<&str>) -> bool {
        let known = header.and_then(|text| text.parse::<Term>().ok());
        known.is_none_or(|known| known >= self.fence.load(Ordering::Acquire))
    }

    pub(crate) fn quiescence(&self) -> &Quiescence {
        &self.quiescence
    }

    /// This node's Raft ID.
    pub fn id(&self) -> &NodeId {
        &self.id
    }

    /// The cluster secret, if any.
    pub fn secret(&self) -> Option<&Secret> {
        self.secret.as_ref()
    }

    /// Whether a request with this [`SECRET_HEADER`] value is allowed.
    pub fn admits(&self, header: Option<&str>) -> bool {
        self.secret.as_ref().is_none_or(|secret| secret.check(header))
    }

    /// Logs a rate-limited warning about a bad secret. The sender may be a misconfigured member,
    /// which this node can call but whose own requests are all refused.
    pub fn complain(&self, address: IpAddr, header: Option<&str>) {
        if !is_due(&self.secret_warned_at) {
            return;
        }
        let what = if header.is_some() { "another secret" } else { "no secret" };
        log::warn!(
            "a node at {address} is refused because it sends {what}: all nodes need the same \
             -cluster-secret; while they are restarted one by one, -cluster-secret-also lets in the \
             others"
        );
    }

    /// Returns a node of another cluster that has mistaken this node for its member with the same
    /// id.
    pub(crate) fn missed_by(&self) -> Option<&str> {
        self.missed_by.get().map(String::as_str)
    }

    /// Records that the node `from` of another cluster has mistaken this node for its member `to`,
    /// and logs a rate-limited warning.
    pub(crate) fn warn_other_cluster(&self, from: &str, to: &str) {
        if id_of(to) == id_of(&self.id) {
            self.missed_by.get_or_init(|| id_of(from).to_owned());
        }
        if is_due(&self.cluster_warned_at) {
            log::warn!(
                "{from:?} of another cluster expects its member {to:?} at this address, and is \
                 refused. If this node has lost its disk, it is now a second cluster: restart it \
                 with -join and the Raft address of one of the others. If not, remove that member \
                 from the other cluster"
            );
        }
    }
}

/// Whether a warning may be logged now. If so, records the time.
fn is_due(last: &Mutex<Option<Instant>>) -> bool {
    let mut last = os::lock(last);
    let is_due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

/// The shared secret that authenticates the nodes of a cluster.
#[derive(Clone, derive_more::Debug)]
#[debug("Secret")]
pub struct Secret {
    /// The SHA-256 of the secret in hexadecimal, so that the secret may contain any bytes.
    header: String,
    /// The hash of a second accepted secret.
    other: Option<String>,
    /// Whether requests without a secret are accepted too.
    is_optional: bool,
}

impl Secret {
    /// Creates a secret from its raw bytes.
    pub fn new(bytes: &[u8]) -> Self {
        let header = hex::encode(&Sha256::digest(bytes));
        Self { header, other: None, is_optional: false }
    }

    /// Also accepts requests that carry `other`.
    #[must_use]
    pub fn or(self, other: &Self) -> Self {
        Self { other: Some(other.header.clone()), ..self }
    }

    /// Also accepts requests without a secret.
    #[must_use]
    pub fn or_none(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// The value of [`SECRET_HEADER`].
    pub fn header(&self) -> &str {
        &self.header
    }

    /// Whether this header value is accepted. The time taken depends only on the value's length.
    pub fn check(&self, header: Option<&str>) -> bool {
        let Some(header) = header else { return self.is_optional };
        let is_equal = |expected: &String| bool::from(expected.as_bytes().ct_eq(header.as_bytes()));
        is_equal(&self.header) | self.other.as_ref().is_some_and(is_equal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_accepted_secrets_are_admitted() {
        let secret = Secret::new(b"correct horse battery");
        let local = LocalNode::new("a/1".to_owned(), Some(secret.clone()));
        assert!(local.admits(Some(Secret::new(b"correct horse battery").header())));
        assert!(!local.admits(Some(Secret::new(b"correct horse batterz").header())));
        assert!(!local.admits(Some(&secret.header()[..63])));
        assert!(!local.admits(Some(&format!("{}0", secret.header()))));
        assert!(!local.admits(Some("")) && !local.admits(None));
        assert!(LocalNode::new("a/1".to_owned(), None).admits(None));
        let old = Secret::new(b"the one before");
        let either = LocalNode::new("a/1".to_owned(), Some(secret.clone().or(&old)));
        assert!(either.admits(Some(old.header())) && either.admits(Some(secret.header())));
        assert!(!either.admits(None) && !either.admits(Some(Secret::new(b"third").header())));
        let open = LocalNode::new("a/1".to_owned(), Some(secret.clone().or_none()));
        assert!(open.admits(None) && !open.admits(Some(old.header())));
        local.set_recovery(7);
        let shares = ["6", "7", "8", "x"].map(|known| local.shares_recovery(Some(known)));
        assert_eq!((shares, local.shares_recovery(None)), ([false, true, true, true], true));
        local.waive_recovery();
        local.set_recovery(7);
        assert!(local.shares_recovery(Some("0")), "the same again is no news");
        assert_eq!(format!("{secret:?}"), "Secret");
    }
}
