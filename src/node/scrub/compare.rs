//! Compares database digests across nodes. A node that differs from the majority is damaged.
//!
//! The nodes digest at a future entry, so that a busy node can pin a snapshot exactly there. Idle
//! nodes never reach it and digest their current state. Two digests are compared only if their last
//! change is the same entry. A digest reads the whole database, so the caller polls for the result.
//!
//! Releases whose dumps differ have different digests of equal data. Each question and each answer
//! therefore names its version of the dump, and a node of another version is not compared.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::error::{PeerDigestError, RepairRefusal};
use crate::db::dump::TEXT_VERSION;
use crate::node::cluster::membership::Member;
use crate::node::handle::Handle;
use crate::node::handle::digest::Digest;
use crate::node::requests::DigestError;
use crate::node::shared::SharedState;
use crate::node::status::Comparison;
use crate::os::{self, lock};
use crate::raft::{EntryId, Index};

/// How long a node waits for the entry.
const ENTRY_WAIT: Duration = Duration::from_secs(3);

/// Time over which the rate of entries is measured.
const RATE_OVER: Duration = Duration::from_millis(300);

/// Polling interval for a peer's digest.
const ASK_EVERY: Duration = Duration::from_millis(200);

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
        handle: &Handle,
        request: &Value,
    ) -> Result<Value, RepairRefusal> {
        let session =
            request["session"].as_str().ok_or(RepairRefusal::IncompleteDigest("session"))?;
        let index = request["index"].as_u64().ok_or(RepairRefusal::IncompleteDigest("index"))?;
        if !is_comparable(request) {
            return Err(RepairRefusal::OtherRelease);
        }
        let mut slot = lock(&self.job);
        if let Some(job) = slot.as_ref().filter(|job| job.session == session) {
            return match &job.result {
                None => Ok(pending()),
                Some(Ok(digest)) => Ok(to_json(digest)),
                Some(Err(why)) => Err(RepairRefusal::Digest(Arc::clone(why))),
            };
        }
        let is_busy = |job: &DigestJob| job.result.is_none() && job.since.elapsed() < DIGEST_MAX;
        if slot.as_ref().is_some_and(is_busy) {
            return Err(RepairRefusal::Busy);
        }
        let (digests, handle, name) = (Arc::clone(self), handle.clone(), session.to_owned());
        os::spawn("digest", move || {
            os::lower_priority();
            let result = Digest::at(&handle.inner, index, ENTRY_WAIT);
            if let Some(job) = lock(&digests.job).as_mut().filter(|job| job.session == name) {
                job.result = Some(result.map_err(Arc::new));
            }
        })
        .map_err(RepairRefusal::NoThread)?;
        let session = session.to_owned();
        *slot = Some(DigestJob { session, since: Instant::now(), result: None });
        Ok(pending())
    }
}

/// Compares this node with all others.
pub(in crate::node) fn compare(handle: &Handle) -> Comparison {
    let cluster = handle.cluster();
    let others: Vec<_> = cluster.members.values().filter(|one| one.id != cluster.id).collect();
    if others.is_empty() {
        return Comparison::Alone;
    }
    if handle.inner.shared.writer.fault.get().is_some() {
        return Comparison::Unknown("this node applies no entries now".to_owned());
    }
    let mut last = Comparison::Unknown("no other node has answered".to_owned());
    for attempt in 1..=ATTEMPTS {
        last = compare_once(handle, &cluster.id, &others, attempt);
        let is_over = !matches!(last, Comparison::Unknown(_)) || handle.inner.shared.is_stopping();
        if is_over {
            break;
        }
    }
    last
}

fn compare_once(handle: &Handle, own_id: &str, others: &[&Member], attempt: u64) -> Comparison {
    let index = choose_index(&handle.inner.shared, attempt);
    let request = json!({ "session": os::random_name(), "index": index, "text": TEXT_VERSION });
    let mut failures = Vec::new();
    let mut asked = Vec::new();
    for Member { id, raft_address: address, .. } in others {
        match handle.monitor().caller.call(address, "digest", &request) {
            Ok(answer) if is_comparable(&answer) => asked.push((id, address)),
            Ok(_) => failures.push(format!("{id}: {}", PeerDigestError::OtherRelease)),
            Err(why) => failures.push(format!("{id}: {why}")),
        }
    }
    if asked.is_empty() {
        return Comparison::Unknown(failures.join("; "));
    }
    let own = match Digest::at(&handle.inner, index, ENTRY_WAIT) {
        Ok(own) => own,
        Err(why) => return Comparison::Unknown(format!("this node has no digest: {why}")),
    };
    let mut digests = BTreeMap::from([(own_id.to_owned(), own.sha256.clone())]);
    // Healthy nodes can stop at different entries if a write arrives just as `ENTRY_WAIT` ends.
    // So the first attempt counts only if it has the digest of every peer that accepted.
    let peers_min = if attempt == 1 { asked.len() } else { 1 };
    for (id, address) in asked {
        match fetch(handle, address, &request) {
            Ok((changed, sha256)) if changed == own.changed => {
                drop(digests.insert(id.clone(), sha256));
            }
            Ok(_) => failures.push(format!("{id}: it did not stop at the same entry")),
            Err(why) => failures.push(format!("{id}: {why}")),
        }
    }
    if digests.len() <= peers_min {
        return Comparison::Unknown(failures.join("; "));
    }
    failures.iter().for_each(|why| log::warn!("the database was not compared with {why}"));
    compare_digests(own_id, &digests, others.len() + 1, own.id.index)
}

/// Picks an index that no node has applied yet and that a busy cluster reaches soon.
fn choose_index(shared: &SharedState, attempt: u64) -> Index {
    let before = shared.writer.applied();
    std::thread::sleep(RATE_OVER);
    let now = shared.writer.applied().max(shared.consensus.with_raft(|view| view.commit));
    now + 2 + (now - before.min(now)) * attempt * 2
}

fn fetch(
    handle: &Handle,
    address: &str,
    request: &Value,
) -> Result<(EntryId, String), PeerDigestError> {
    let began = Instant::now();
    while began.elapsed() < DIGEST_MAX && !handle.inner.shared.is_stopping() {
        let answer = handle.monitor().caller.call(address, "digest", request)?;
        // The peer may have restarted with another release.
        if !is_comparable(&answer) {
            return Err(PeerDigestError::OtherRelease);
        }
        if let Some(digest) = from_json(&answer) {
            return Ok(digest);
        }
        std::thread::sleep(ASK_EVERY);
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

/// Whether a question or an answer is about the same text of the dump. Up to 0.2.0, none is named.
fn is_comparable(message: &Value) -> bool {
    message["text"] == TEXT_VERSION
}

fn pending() -> Value {
    json!({ "pending": true, "text": TEXT_VERSION })
}

fn to_json(digest: &Digest) -> Value {
    let EntryId { term, index } = digest.changed;
    let changed = json!({ "term": term, "index": index });
    json!({ "changed": changed, "sha256": digest.sha256, "text": TEXT_VERSION })
}

fn from_json(value: &Value) -> Option<(EntryId, String)> {
    let changed = &value["changed"];
    let entry = EntryId { term: changed["term"].as_u64()?, index: changed["index"].as_u64()? };
    Some((entry, value["sha256"].as_str()?.to_owned()))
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
    fn only_a_majority_of_all_members_can_say_who_is_wrong() {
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
    fn a_release_with_another_dump_is_not_compared() {
        assert!(is_comparable(&pending()));
        assert!(!is_comparable(&json!({ "pending": true })));
        assert!(!is_comparable(&json!({ "session": "s", "index": 1, "text": TEXT_VERSION + 1 })));
    }

    #[test]
    fn two_equal_nodes_of_five_are_no_majority() {
        let same = Comparison::Same { with: vec!["b".into(), "replica".into()], index: 1 };
        assert!(same.has_majority(&["a", "b", "c"]));
        assert!(!same.has_majority(&["a", "b", "c", "d", "e"]));
    }
}
