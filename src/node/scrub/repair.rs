//! Replaces a damaged database with the leader's, and answers the calls of peers that need data.
//!
//! The node's log and vote are intact and are kept, so it cannot vote twice. A leader first
//! transfers leadership. The writer thread then stops applying entries, the leader sends its
//! database as it would to a lagging follower, and the writer resumes from the snapshot's entry.
//! Finally the content is compared with the other nodes again.
//!
//! A peer requests the database with the call `state`, and a detached body (an entry's payload that
//! is stored outside the log) with `body`. It may also request a single page with `page`, and ask
//! with `sound` whether this node is free of damage.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{RepairError, RepairRefusal};
use super::{Scrubber, damage};
use crate::engine::files::checksum::PageId;
use crate::engine::query::readers::Readers;
use crate::node::handle::Handle;
use crate::node::joining::messages::MemberRequest;
use crate::node::messages::{
    ApplyHold, ConsensusEvent, NodeChannels, TaskReply, WriterMessage, ask,
};
use crate::node::page_source::{PageRequest, PageResponse};
use crate::node::shared::SharedState;
use crate::replication::raft::{EntryId, Index};

/// Interval between requests to the leader. Each response reports the progress.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Time without progress after which a repair fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Longest wait for another node to lead.
const LEAD_MAX: Duration = Duration::from_secs(30);

/// Polling interval while waiting for a new leader or for the snapshot.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// The request of the calls `state` and `body`.
#[derive(Default, Serialize, Deserialize)]
struct RepairRequest {
    #[serde(flatten)]
    caller: Option<MemberRequest>,
    /// For `state`: the database must be at this entry or a later one.
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<Index>,
    /// For `body`: the SHA-256 that identifies the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    sha256: Option<String>,
}

/// The response to `state`.
#[derive(Serialize, Deserialize)]
struct RepairProgress {
    /// The bytes of the database that have been sent so far.
    sent: u64,
}

/// The response to `sound`: the last applied entry, and the last entry that changed the database.
/// Both are `None` on a damaged node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct HealthAnswer {
    pub(super) applied: Option<Index>,
    pub(super) changed: Option<Index>,
}

/// Handles a member's request for this node's database.
pub(in crate::node) fn answer_state(
    handle: &Handle,
    request: &Value,
) -> Result<Value, RepairRefusal> {
    let RepairRequest { caller, applied, .. } =
        RepairRequest::deserialize(request).unwrap_or_default();
    let member = caller.ok_or(RepairRefusal::Incomplete("valid member field"))?.member;
    let applied = applied.ok_or(RepairRefusal::Incomplete("applied index"))?;
    let NodeChannels { events, shared, .. } = handle.channels();
    if let Some(damage) = shared.damage() {
        return Err(RepairRefusal::Damaged(damage));
    }
    let own = shared.writer.applied();
    if own < applied {
        return Err(RepairRefusal::Behind { own, wanted: applied });
    }
    let to = member.node_id();
    let event = |reply| ConsensusEvent::SendSnapshot { to: to.clone(), reply };
    ask(events, event).ok_or(RepairRefusal::Stopping)??;
    let peers = handle.raft().peers();
    let sent = peers.iter().find(|peer| peer.link.id == to).and_then(|peer| peer.link.snapshot);
    Ok(json!(RepairProgress { sent: sent.map_or(0, |(sent, _)| sent) }))
}

/// Handles a member's request for a detached body.
pub(in crate::node) fn answer_body(
    handle: &Handle,
    request: &Value,
) -> Result<Value, RepairRefusal> {
    let RepairRequest { caller, sha256, .. } =
        RepairRequest::deserialize(request).unwrap_or_default();
    let to = caller.ok_or(RepairRefusal::Incomplete("valid member field"))?.member.node_id();
    let sha256 = sha256.ok_or(RepairRefusal::Incomplete("sha256"))?;
    if handle.loads().uploads().body_refs.path_of(&sha256).is_none() {
        return Err(RepairRefusal::NoBody);
    }
    handle
        .channels()
        .events
        .send(ConsensusEvent::SendBody { to, sha256 })
        .map_err(|_| RepairRefusal::Stopping)?;
    Ok(json!({}))
}

impl Scrubber {
    /// Asks each peer for a body until one agrees to send it.
    pub(in crate::node) fn fetch_body(&self, sha256: &str) {
        let cluster = self.handle.raft().cluster();
        let caller = Some(self.handle.monitor().join_state.introduction());
        let request =
            json!(RepairRequest { caller, applied: None, sha256: Some(sha256.to_owned()) });
        for other in cluster.members.values().filter(|member| member.id != cluster.id) {
            match self.handle.monitor().caller.call(&other.raft_address, "body", &request) {
                Ok(_) => {
                    log::warn!("{} has supplied body {sha256}, which was damaged here", other.id);
                    return;
                }
                Err(error) => log::warn!("{} does not supply body {sha256}: {error}", other.id),
            }
        }
    }

    /// Repairs the node, publishes the outcome, and returns whether it has succeeded.
    pub(super) fn repair_and_report(&mut self, reply: Option<TaskReply<RepairError>>) -> bool {
        self.publish(|state| state.status.is_repairing = true);
        let result = self.repair();
        self.publish(|state| {
            state.status.is_repairing = false;
            state.status.repair_failure = result.as_ref().err().map(ToString::to_string);
        });
        match &result {
            Ok(()) => self.mismatch = None,
            Err(error) => log::error!("this node was not repaired: {error}"),
        }
        let is_done = result.is_ok();
        // The caller may have stopped waiting.
        reply.and_then(|reply| reply.send(result).ok());
        is_done
    }

    /// Replaces the database and compares the result with the peers.
    fn repair(&mut self) -> Result<(), RepairError> {
        self.transfer_leadership()?;
        self.save_database().map_err(|error| RepairError::NotSaved(error.to_string()))?;
        let NodeChannels { events, writer_queue, shared, .. } = self.handle.channels();
        let (done, result) = bounded(1);
        let hold =
            |begun| WriterMessage::ApplyHold { hold: ApplyHold { done, snapshot: None }, begun };
        let applied = ask(writer_queue, hold).ok_or(RepairError::Stopping)?;
        log::warn!(
            "the database is to be replaced with the leader's, from entry {} on",
            applied.index
        );
        drop(events.send(ConsensusEvent::AwaitSnapshot { is_awaited: true }));
        let outcome = self.await_snapshot(applied, &result);
        drop(events.send(ConsensusEvent::AwaitSnapshot { is_awaited: false }));
        drop(writer_queue.send(WriterMessage::Resume));
        let last = outcome?;
        shared.set_damage(None);
        damage::clear(self.handle.folder());
        let comparison = self.compare();
        if let Some(finding) = self.evaluate_comparison(&comparison) {
            shared.set_damage(Some(finding.to_string()));
            return Err(RepairError::StillDiffers(finding));
        }
        log::warn!("the database was replaced with the leader's as of entry {}", last.index);
        Ok(())
    }

    fn transfer_leadership(&self) -> Result<(), RepairError> {
        let shared = &self.shared;
        let until = Instant::now() + LEAD_MAX;
        let mut last_error = RepairError::NoLeader;
        while Instant::now() < until && !shared.is_stopping() {
            if shared.consensus.is_leading() {
                if let Err(error) = self.handle.admin().step_down(None) {
                    last_error = RepairError::StillLeads(error);
                }
            } else if shared.consensus.has_leader() {
                return Ok(());
            }
            std::thread::sleep(POLL_EVERY);
        }
        Err(last_error)
    }

    /// Polls the leader until the snapshot is installed.
    fn await_snapshot(
        &self,
        applied: EntryId,
        result: &Receiver<Result<EntryId, RepairError>>,
    ) -> Result<EntryId, RepairError> {
        let mut sent = 0;
        let mut progressed_at = Instant::now();
        let mut last_error = RepairError::NoLeader;
        'asking: while progressed_at.elapsed() < STALL_TIMEOUT {
            match self.ask_leader(applied) {
                Ok(bytes) if bytes != sent => (sent, progressed_at) = (bytes, Instant::now()),
                Ok(_) => {}
                Err(error) => last_error = error,
            }
            let until = Instant::now() + ASK_EVERY;
            while Instant::now() < until {
                if self.shared.is_stopping() {
                    break 'asking;
                }
                match result.recv_timeout(POLL_EVERY) {
                    Err(RecvTimeoutError::Timeout) => {}
                    outcome => return outcome.unwrap_or(Err(RepairError::Stopping)),
                }
            }
        }
        Err(RepairError::NotArrived(Box::new(last_error)))
    }

    /// Requests the leader's database, and returns the bytes sent so far.
    fn ask_leader(&self, applied: EntryId) -> Result<u64, RepairError> {
        let cluster = self.handle.raft().cluster();
        let leader = cluster.leader().ok_or(RepairError::NoLeader)?;
        let caller = Some(self.handle.monitor().join_state.introduction());
        let request = json!(RepairRequest { caller, applied: Some(applied.index), sha256: None });
        let answer = self.handle.monitor().caller.call(&leader.raft_address, "state", &request)?;
        Ok(RepairProgress::deserialize(answer).map_or(0, |progress| progress.sent))
    }
}

/// Handles a member's request for a page. A damaged node answers too, because the page is verified
/// against the requested checksum.
pub(in crate::node) fn answer_page(
    readers: &Readers,
    request: &Value,
) -> Result<Value, RepairRefusal> {
    let PageRequest { page, sum } = PageRequest::deserialize(request).unwrap_or_default();
    let page = page.ok_or(RepairRefusal::Incomplete("page"))?;
    let id = PageId { page, sum: sum.ok_or(RepairRefusal::Incomplete("sum"))? };
    let bytes = readers.find_page(id).ok_or(RepairRefusal::NoBody)?;
    Ok(json!(PageResponse { bytes: STANDARD.encode(bytes) }))
}

/// Handles the call `sound`. Returns the last applied entry, if the database has no known damage.
pub(in crate::node) fn answer_health(shared: &SharedState, readers: &Readers) -> Value {
    let is_intact = shared.damage().is_none() && readers.unhealed().is_empty();
    let disk = is_intact.then(|| shared.writer.disk());
    let (applied, changed) = disk.map(|disk| (disk.applied.index, disk.changed.index)).unzip();
    json!(HealthAnswer { applied, changed })
}
