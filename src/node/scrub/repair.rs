//! Exchanging a damaged database for the leader's, on request.
//!
//! The log and the votes of this node are good: only what was made of the log is not. So nothing
//! is promised anew and nobody votes twice: the writer stops applying, the leader is asked for its
//! database, which it sends as it would to a node that has fallen too far behind, and the writer
//! goes on from the entry that the copy stands for (`holding`). A node that leads lets another lead
//! first. Afterwards the content is compared with the others' once more.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use serde_json::{Value, json};

use super::{Scrub, damage};
use crate::node::board::Board;
use crate::node::cluster::membership::member_from_json;
use crate::node::handle::Handle;
use crate::node::messages::{Event, Hold, Order};
use crate::raft::EntryId;

/// Time between two questions to the leader, which also says how far it is.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Time without any progress after which it is given up.
const PATIENCE: Duration = Duration::from_secs(120);

/// Longest wait for another node to lead.
const LEAD_MAX: Duration = Duration::from_secs(30);

/// Time between two looks at that.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Answers a member that asks for this node's database.
///
/// # Errors
/// A sentence for it.
pub(in crate::node) fn answer(handle: &Handle, question: &Value) -> Result<Value, String> {
    let member = question.get("member").and_then(member_from_json);
    let member = member.ok_or("whoever asks must say who it is")?;
    let applied = question["applied"].as_u64().ok_or("and where its own database stands")?;
    let inner = &handle.inner;
    if let Some(damage) = inner.board.damage() {
        return Err(format!("the database of the leader is damaged too: {damage}"));
    }
    let own = inner.board.disk().applied.index;
    if own < applied {
        return Err(format!("the leader has applied {own} entries so far, not {applied}"));
    }
    let to = member.node_id();
    let (reply, answer) = bounded(1);
    let stopping = || "the node is stopping".to_owned();
    inner.events.send(Event::SendCopy { to: to.clone(), reply }).map_err(|_| stopping())?;
    answer.recv().map_err(|_| stopping())??;
    let peers = handle.peers();
    let sent = peers.iter().find(|peer| peer.link.id == to).and_then(|peer| peer.link.snapshot);
    Ok(json!({ "sent": sent.map_or(0, |(sent, _)| sent) }))
}

/// Answers a member that asks for a body.
///
/// # Errors
/// A sentence for it.
pub(in crate::node) fn answer_body(handle: &Handle, question: &Value) -> Result<Value, String> {
    let member = question.get("member").and_then(member_from_json);
    let to = member.ok_or("whoever asks must say who it is")?.node_id();
    let sha256 = question["sha256"].as_str().ok_or("and which body it wants")?.to_owned();
    if !handle.inner.loads.holds(&sha256) {
        return Err("this node does not hold it".to_owned());
    }
    let stopping = |_| "the node is stopping".to_owned();
    handle.inner.events.send(Event::SendBody { to, sha256 }).map_err(stopping)?;
    Ok(json!({}))
}

impl Scrub {
    /// Asks all others for a body until one hands it over.
    pub(in crate::node) fn fetch_body(&self, sha256: &str) {
        let cluster = self.handle.cluster();
        let mut question = self.neighbours.introduction();
        question["sha256"] = json!(sha256);
        for other in cluster.members.values().filter(|member| member.id != cluster.id) {
            match self.neighbours.ask(&other.raft_address, "body", &question) {
                Ok(_) => {
                    log::warn!("{} hands over body {sha256}, which was damaged here", other.id);
                    return;
                }
                Err(why) => log::warn!("{} does not hand over body {sha256}: {why}", other.id),
            }
        }
    }

    /// Exchanges the database, and compares it.
    ///
    /// # Errors
    /// A sentence. The database is the old one, unless the sentence says otherwise.
    pub(in crate::node) fn repair(&mut self) -> Result<(), String> {
        self.let_another_lead()?;
        let inner = &self.handle.inner;
        let stopping = |_| "the node is stopping".to_owned();
        let (begun, held) = bounded(1);
        let (done, result) = bounded(1);
        let hold = Hold { begun, done, copy: None };
        inner.orders.send(Order::Hold(hold)).map_err(stopping)?;
        let stands_at = held.recv().map_err(|_| "the node is stopping".to_owned())?;
        log::warn!(
            "the database is to be exchanged for the leader's, from entry {} on",
            stands_at.index
        );
        drop(inner.events.send(Event::AwaitCopy { is_awaited: true }));
        let outcome = self.fetch(stands_at, &result);
        drop(inner.events.send(Event::AwaitCopy { is_awaited: false }));
        drop(inner.orders.send(Order::GoOn));
        let last = outcome?;
        inner.board.post_damage(None);
        damage::clear(&self.directory);
        let comparison = self.compare();
        if let Some(finding) = self.verdict(&comparison) {
            let what = finding.to_string();
            inner.board.post_damage(Some(what.clone()));
            return Err(format!("the database was exchanged, but {what}"));
        }
        log::warn!("the database was exchanged for the leader's as of entry {}", last.index);
        Ok(())
    }

    fn let_another_lead(&self) -> Result<(), String> {
        let board = &self.handle.inner.board;
        let until = Instant::now() + LEAD_MAX;
        let mut why = "no leader is known".to_owned();
        while Instant::now() < until && !board.is_stopping() {
            if board.is_leading() {
                if let Err(error) = self.handle.step_down(None) {
                    why = format!("this node leads and no other can: {error:?}");
                }
            } else if board.has_leader() {
                return Ok(());
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Err(why)
    }

    /// Asks the leader until the copy is in its place.
    fn fetch(
        &self,
        stands_at: EntryId,
        result: &Receiver<Result<EntryId, String>>,
    ) -> Result<EntryId, String> {
        let mut sent = 0;
        let mut moved = Instant::now();
        let mut why = "no leader is known".to_owned();
        while moved.elapsed() < PATIENCE {
            match self.ask_leader(stands_at) {
                Ok(now) if now != sent => (sent, moved) = (now, Instant::now()),
                Ok(_) => {}
                Err(error) => why = error,
            }
            match self.wait_for(result) {
                Some(outcome) => return outcome,
                None if self.handle.inner.board.is_stopping() => break,
                None => {}
            }
        }
        Err(format!("the leader's database has not come: {why}"))
    }

    fn wait_for(
        &self,
        result: &Receiver<Result<EntryId, String>>,
    ) -> Option<Result<EntryId, String>> {
        let until = Instant::now() + ASK_EVERY;
        while Instant::now() < until && !self.board().is_stopping() {
            match result.recv_timeout(LOOK_EVERY) {
                Ok(outcome) => return Some(outcome),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Some(Err("the node is stopping".to_owned()));
                }
            }
        }
        None
    }

    fn board(&self) -> &Board {
        &self.handle.inner.board
    }

    /// How many bytes it has sent so far.
    fn ask_leader(&self, stands_at: EntryId) -> Result<u64, String> {
        let cluster = self.handle.cluster();
        let leader = cluster.leader().ok_or("no leader is known")?;
        let mut question = self.neighbours.introduction();
        question["applied"] = json!(stands_at.index);
        let answer = self.neighbours.ask(&leader.raft_address, "state", &question)?;
        Ok(answer["sent"].as_u64().unwrap_or(0))
    }
}
