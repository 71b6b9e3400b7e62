//! Compares database digests across nodes. A node that differs from the majority is damaged.
//!
//! A digest is the SHA-256 of a dump of the database. The nodes compute it as of a future log
//! entry, so that a busy node can open a snapshot at exactly that entry. Nodes that do not reach the
//! entry in time use their current state, and an idle cluster first tries its current entry. Two
//! digests are compared only if their last change is the same entry. A digest reads the whole
//! database, so the caller polls for the result.
//!
//! Releases with different dump formats have different digests of equal data. Each request and each
//! response therefore specifies its version of the format, and a node with another version is not
//! compared.
//!
//! A node that is busy with one comparison is left out of another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{PeerDigestError, RepairRefusal};
use crate::common::os::{self, lock};
use crate::engine::export::dump::TEXT_VERSION;
use crate::engine::files::mark::StoredEntryId;
use crate::node::cluster::membership::Member;
use crate::node::handle::Handle;
use crate::node::handle::digest::{Digest, Digests};
use crate::node::requests::DigestError;
use crate::node::shared::SharedState;
use crate::node::status::Comparison;
use crate::replication::raft::{EntryId, Index};

/// How long a node waits for the chosen entry before it uses its current state.
const ENTRY_WAIT: Duration = Duration::from_secs(3);

/// Time over which the rate of entries is measured.
const RATE_OVER: Duration = Duration::from_millis(300);

/// Longest wait for the digest of another node.
const DIGEST_MAX: Duration = Duration::from_secs(6 * 3600);

/// Attempts to get digests at the same entry.
const ATTEMPTS: u64 = 5;

impl Comparison {
    /// Whether the leader found equal data on a majority. Nodes that did not answer do not count.
    pub(super) fn has_majority(&self, voters: &[&str]) -> bool {
        match self {
            Self::Same { with, .. } => {
                let others = with.iter().filter(|id| voters.contains(&id.as_str())).count();
                others + 1 > voters.len() / 2
            }
            Self::Alone | Self::Differ { .. } => true,
            Self::Split { .. } | Self::Unknown(_) => false,
        }
    }
}

/// The request of the call `digest`.
#[derive(Default, Serialize, Deserialize)]
struct DigestQuestion {
    /// A random id for the comparison, which stays the same while the caller polls.
    session: Option<String>,
    /// The log entry as of which the digest is to be computed.
    index: Option<Index>,
    /// The version of the dump format.
    text: Option<u64>,
}

/// The response to the call `digest`.
#[derive(Serialize, Deserialize)]
struct DigestAnswer {
    /// The version of the dump format.
    text: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pending: bool,
    #[serde(flatten)]
    digest: Option<PeerDigest>,
}

#[derive(Serialize, Deserialize)]
struct PeerDigest {
    /// The last entry that changed data before the digest was computed.
    #[serde(with = "StoredEntryId")]
    changed: EntryId,
    sha256: String,
}

impl DigestAnswer {
    /// Builds a response. `digest` is `None` while the job is running.
    fn new(digest: Option<&Digest>) -> Self {
        let digest = digest
            .map(|digest| PeerDigest { changed: digest.changed, sha256: digest.sha256.clone() });
        Self { text: TEXT_VERSION, pending: digest.is_none(), digest }
    }

    /// Parses a response. Fails unless the peer uses the same dump format.
    fn from_json(value: &Value) -> Result<Self, PeerDigestError> {
        let answer = Self::deserialize(value).ok().filter(|answer| answer.text == TEXT_VERSION);
        answer.ok_or(PeerDigestError::OtherRelease)
    }
}

/// The latest digest job that a peer requested.
#[derive(Default)]
pub(in crate::node) struct DigestJobs {
    job: Mutex<Option<DigestJob>>,
}

struct DigestJob {
    session: String,
    since: Instant,
    result: Option<Result<Digest, Arc<DigestError>>>,
}

impl DigestJobs {
    /// Handles a `digest` call: starts a job, or reports its state.
    pub(in crate::node) fn answer(
        self: &Arc<Self>,
        database: &Arc<Digests>,
        request: &Value,
    ) -> Result<Value, RepairRefusal> {
        let DigestQuestion { session, index, text } =
            DigestQuestion::deserialize(request).unwrap_or_default();
        let session = session.ok_or(RepairRefusal::IncompleteDigest("session"))?;
        let index = index.ok_or(RepairRefusal::IncompleteDigest("index"))?;
        if text != Some(TEXT_VERSION) {
            return Err(RepairRefusal::OtherRelease);
        }
        let mut slot = lock(&self.job);
        if let Some(job) = slot.as_ref().filter(|job| job.session == session) {
            return match &job.result {
                None => Ok(json!(DigestAnswer::new(None))),
                Some(Ok(digest)) => Ok(json!(DigestAnswer::new(Some(digest)))),
                Some(Err(error)) => Err(RepairRefusal::Digest(Arc::clone(error))),
            };
        }
        let is_busy = |job: &DigestJob| job.result.is_none() && job.since.elapsed() < DIGEST_MAX;
        if slot.as_ref().is_some_and(is_busy) {
            return Err(RepairRefusal::Busy);
        }
        let (digests, database, name) = (Arc::clone(self), Arc::clone(database), session.clone());
        os::spawn("digest", move || {
            os::lower_priority();
            let result = database.at(index, ENTRY_WAIT);
            if let Some(job) = lock(&digests.job).as_mut().filter(|job| job.session == name) {
                job.result = Some(result.map_err(Arc::new));
            }
        })
        .map_err(RepairRefusal::NoThread)?;
        *slot = Some(DigestJob { session, since: Instant::now(), result: None });
        Ok(json!(DigestAnswer::new(None)))
    }
}

/// Compares this node with all others.
pub(in crate::node) fn compare(handle: &Handle) -> Comparison {
    let cluster = handle.raft().cluster();
    let others: Vec<_> =
        cluster.members.values().filter(|member| member.id != cluster.id).collect();
    if others.is_empty() {
        return Comparison::Alone;
    }
    if handle.channels().shared.writer.fault.get().is_some() {
        return Comparison::Unknown("this node applies no entries now".to_owned());
    }
    let mut last = Comparison::Unknown("no other node has answered".to_owned());
    for attempt in 1..=ATTEMPTS {
        last = compare_once(handle, &cluster.id, &others, attempt);
        let is_over =
            !matches!(last, Comparison::Unknown(_)) || handle.channels().shared.is_stopping();
        if is_over {
            break;
        }
    }
    last
}

fn compare_once(handle: &Handle, own_id: &str, others: &[&Member], attempt: u64) -> Comparison {
    let index = choose_index(&handle.channels().shared, attempt);
    let session = Some(os::random_name());
    let request = json!(DigestQuestion { session, index: Some(index), text: Some(TEXT_VERSION) });
    let mut failures = Vec::new();
    let mut accepted = Vec::new();
    for Member { id, raft_address: address, .. } in others {
        match call_digest(handle, address, &request) {
            Ok(_) => accepted.push((id, address)),
            Err(error) => failures.push(format!("{id}: {error}")),
        }
    }
    if accepted.is_empty() {
        return Comparison::Unknown(failures.join("; "));
    }
    let own_digest = match handle.digests().at(index, ENTRY_WAIT) {
        Ok(own_digest) => own_digest,
        Err(error) => return Comparison::Unknown(format!("this node has no digest: {error}")),
    };
    let mut digests = BTreeMap::from([(own_id.to_owned(), own_digest.sha256.clone())]);
    // Healthy nodes can stop at different entries if a write arrives between their snapshots. The
    // first attempt therefore counts only if it has the digest of every peer that accepted.
    // `peers_min` does not count this node's own digest.
    let peers_min = if attempt == 1 { accepted.len() } else { 1 };
    for (id, address) in accepted {
        match await_digest(handle, address, &request) {
            Ok(PeerDigest { changed, sha256 }) if changed == own_digest.changed => {
                drop(digests.insert(id.clone(), sha256));
            }
            Ok(_) => failures.push(format!("{id}: it did not stop at the same entry")),
            Err(error) => failures.push(format!("{id}: {error}")),
        }
    }
    if digests.len() <= peers_min {
        return Comparison::Unknown(failures.join("; "));
    }
    failures.iter().for_each(|failure| log::warn!("the database was not compared with {failure}"));
    compare_digests(own_id, &digests, others.len() + 1, own_digest.id.index)
}

/// Measures the rate of entries, and picks the index of the digests.
fn choose_index(shared: &SharedState, attempt: u64) -> Index {
    let before = shared.writer.applied();
    std::thread::sleep(RATE_OVER);
    let now = shared.writer.applied().max(shared.consensus.with_raft(|view| view.commit));
    index_after(now, now.saturating_sub(before), attempt)
}

/// Returns an index that no node has passed and that the cluster reaches soon, if `arrived` entries
/// have led up to `now` during [`RATE_OVER`].
fn index_after(now: Index, arrived: u64, attempt: u64) -> Index {
    // An idle cluster would wait in vain for a later entry. If a write does come between the nodes'
    // snapshots, their last changes differ, and the next attempt follows.
    if arrived == 0 && attempt == 1 {
        return now;
    }
    // Allow for twice the entries that have arrived, and for more with each attempt.
    now + 2 + arrived * attempt * 2
}

/// Calls `digest` once. Checks the format version of every response, because the peer may have
/// restarted with another release.
fn call_digest(
    handle: &Handle,
    address: &str,
    request: &Value,
) -> Result<DigestAnswer, PeerDigestError> {
    DigestAnswer::from_json(&handle.monitor().caller.call(address, "digest", request)?)
}

fn await_digest(
    handle: &Handle,
    address: &str,
    request: &Value,
) -> Result<PeerDigest, PeerDigestError> {
    let began = Instant::now();
    while began.elapsed() < DIGEST_MAX && !handle.channels().shared.is_stopping() {
        if let Some(digest) = call_digest(handle, address, request)?.digest {
            return Ok(digest);
        }
        std::thread::sleep(os::poll_pause(began));
    }
    Err(PeerDigestError::TooSlow)
}

/// Finds the nodes that differ from a majority of all `members`.
fn compare_digests(
    own_id: &str,
    digests: &BTreeMap<String, String>,
    members: usize,
    index: Index,
) -> Comparison {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (id, sha256) in digests {
        groups.entry(sha256).or_default().push(id);
    }
    if groups.len() == 1 {
        let with = digests.keys().filter(|id| *id != own_id).cloned().collect();
        return Comparison::Same { with, index };
    }
    let majority = groups.values().find(|group| group.len() > members / 2);
    let Some(majority) = majority else {
        return Comparison::Split { nodes: digests.keys().cloned().collect(), index };
    };
    let differs = |id: &&String| !majority.contains(&id.as_str());
    Comparison::Differ { nodes: digests.keys().filter(differs).cloned().collect(), index }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(digests: &[(&str, &str)], members: usize) -> Comparison {
        let digests = digests.iter().map(|(id, sum)| ((*id).to_owned(), (*sum).to_owned()));
        compare_digests("1", &digests.collect(), members, 9)
    }

    fn names(nodes: &[&str]) -> Vec<String> {
        nodes.iter().map(|&id| id.to_owned()).collect()
    }

    #[test]
    fn only_a_majority_of_all_members_identifies_the_differing_node() {
        let all = [("1", "a"), ("2", "a"), ("3", "a")];
        assert_eq!(verdict(&all, 3), Comparison::Same { with: names(&["2", "3"]), index: 9 });
        let other = [("1", "a"), ("2", "b"), ("3", "a")];
        assert_eq!(verdict(&other, 3), Comparison::Differ { nodes: names(&["2"]), index: 9 });
        let own = [("1", "b"), ("2", "a"), ("3", "a")];
        assert_eq!(verdict(&own, 3), Comparison::Differ { nodes: names(&["1"]), index: 9 });
        let two = [("1", "b"), ("2", "a")];
        let split = Comparison::Split { nodes: names(&["1", "2"]), index: 9 };
        assert_eq!(verdict(&two, 2), split);
        assert_eq!(verdict(&two, 3), split);
        let few = [("1", "b"), ("2", "a"), ("3", "a")];
        assert!(matches!(verdict(&few, 5), Comparison::Split { .. }), "two of five");
    }

    #[test]
    fn only_the_first_attempt_of_an_idle_cluster_waits_for_no_entry() {
        assert_eq!(index_after(9, 0, 1), 9);
        assert!(index_after(9, 0, 2) > 9 && index_after(9, 1, 1) > 9);
    }

    #[test]
    fn a_release_with_another_dump_is_not_compared() {
        let is_comparable = |answer| DigestAnswer::from_json(&answer).is_ok();
        assert!(is_comparable(json!(DigestAnswer::new(None))));
        assert!(!is_comparable(json!({ "pending": true })));
        assert!(!is_comparable(json!({ "pending": true, "text": TEXT_VERSION + 1 })));
    }

    #[test]
    fn the_encoding_of_answers_matches_release_0_5_0() {
        let done = json!({"changed": {"term": 2, "index": 7}, "sha256": "s", "text": TEXT_VERSION});
        for answer in [done, json!({ "pending": true, "text": TEXT_VERSION })] {
            assert_eq!(json!(DigestAnswer::from_json(&answer).unwrap()), answer);
        }
    }

    #[test]
    fn two_equal_nodes_of_five_are_no_majority() {
        let same = Comparison::Same { with: vec!["b".into(), "replica".into()], index: 1 };
        assert!(same.has_majority(&["a", "b", "c"]));
        assert!(!same.has_majority(&["a", "b", "c", "d", "e"]));
    }
}
