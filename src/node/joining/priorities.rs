//! The call `rank`, with which a leader asks a voter for its priority and whether it could lead.
//!
//! `cluster::ranking` uses the answers to decide on a leadership transfer. The request is
//! `{"reached":["3"]}`, the ids of the members that the voter must be able to reach. The response
//! is a [`RankReport`]. The call changes nothing.
//!
//! A member that starts sends the same call to the others, with
//! `{"started":"2/9a3e...","upgraded":true}`. The leader then asks that member for a new report.

use std::thread;

use crossbeam_channel::{Receiver, select};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::calls::{JoinHost as _, PeerCaller as _};
use super::error::JoinError;
use super::neighbours::Neighbours;
use crate::node::cluster::membership::Member;
use crate::node::cluster::ranking::RankReport;
use crate::node::messages::{ConsensusEvent, ask};
use crate::node::shared::RankQuery;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RankQuestion {
    /// The ids of the members that the leader reaches, and that the voter must reach too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reached: Vec<String>,
    /// The caller's Raft id, if the call announces that the caller has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    started: Option<String>,
    /// Only a leader of release 0.7.0 reads this. It takes a caller without it for 0.4.0 or older.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    upgraded: bool,
}

impl Neighbours {
    /// Notifies all other members concurrently that this node has started.
    pub(super) fn announce_start(&self) {
        let own = self.join_state().own();
        let started = Some(own.node_id());
        let question = json!(RankQuestion { started, upgraded: true, reached: Vec::new() });
        let members = self.membership().members;
        thread::scope(|scope| {
            for member in members.values().filter(|member| member.id != own.id) {
                // A failure can be ignored, because a leader that misses this call also misses a
                // reply to its heartbeats.
                scope.spawn(|| self.call(&member.raft_address, "rank", &question).ok());
            }
        });
    }

    /// Makes the `rank` calls that the consensus thread requests, until the node stops.
    pub(super) fn run_rank_queries(&self, stop: &Receiver<()>) {
        loop {
            let query = select! {
                recv(self.shared.rank_queue.1) -> query => query.ok(),
                recv(stop) -> _ => None,
            };
            let Some(RankQuery { id, address, reached }) = query else { return };
            let question = json!(RankQuestion { reached, ..RankQuestion::default() });
            let answer = self.call(&address, "rank", &question).ok();
            let report = answer.and_then(|answer| serde_json::from_value(answer).ok());
            drop(self.events.send(ConsensusEvent::Reported { from: id, report }));
        }
    }

    pub(super) fn answer_rank(&self, question: &Value) -> Result<Value, JoinError> {
        let RankQuestion { reached, started, .. } =
            RankQuestion::deserialize(question).unwrap_or_default();
        if let Some(id) = started {
            let event = ConsensusEvent::Restarted { id };
            self.events.send(event).map_err(|_| JoinError::Stopping)?;
            return Ok(json!({}));
        }
        let members = self.membership().members;
        let is_reachable = |member: &Member| {
            self.info_at(&member.raft_address).is_some_and(|info| info.member.id == member.id)
        };
        let reaches_all = thread::scope(|scope| {
            let required = members.values().filter(|member| reached.contains(&member.id));
            let probes: Vec<_> =
                required.map(|member| scope.spawn(move || is_reachable(member))).collect();
            probes.into_iter().all(|probe| probe.join().unwrap_or(false))
        });
        let event = |reply| ConsensusEvent::Report { reply };
        let report = ask(&self.events, event).ok_or(JoinError::Stopping)?;
        Ok(json!(RankReport { reaches_all, ..report }))
    }
}
