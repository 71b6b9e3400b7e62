//! The call `rank`, with which a leader asks a voter whether it should lead; see `ranking`.
//!
//! The request is `{"reached":["3"]}`, the ids of the members that the voter must reach. The
//! response is a [`Report`]. The call changes nothing.
//!
//! A member that starts sends `{"started":"2/9a3e..."}` to the others. The leader then asks again.

use std::thread;

use crossbeam_channel::{Receiver, select};
use serde_json::{Value, json};

use super::calls::{Caller as _, Door as _};
use super::error::Setback;
use super::neighbours::Neighbours;
use crate::node::board::Inquiry;
use crate::node::cluster::membership::Member;
use crate::node::cluster::ranking::Report;
use crate::node::messages::{Event, ask};
use crate::transport::CallError;

/// The status with which a release refuses a call that it does not know.
const UNKNOWN_CALL: u16 = 409;

impl Neighbours {
    /// Tells all other members at once that this node has started.
    pub(super) fn announce(&self) {
        let own = self.doorstep().own();
        let (question, members) = (json!({ "started": own.node_id() }), self.membership().members);
        thread::scope(|scope| {
            for member in members.values().filter(|member| member.id != own.id) {
                // A leader that misses the call also misses a reply to its heartbeats.
                scope.spawn(|| self.call(&member.raft_address, "rank", &question).ok());
            }
        });
    }

    /// Makes the calls that the consensus thread wants, until the node stops.
    pub(super) fn keep_asking(&self, stop: &Receiver<()>) {
        loop {
            let inquiry = select! {
                recv(self.handle.inner.board.inquiries.1) -> inquiry => inquiry.ok(),
                recv(stop) -> _ => None,
            };
            let Some(Inquiry { id, address, reached }) = inquiry else { return };
            let report = match self.call(&address, "rank", &json!({ "reached": reached })) {
                Ok(answer) => serde_json::from_value(answer).ok(),
                Err(Setback::Call(CallError::Refused { status: UNKNOWN_CALL, .. })) => {
                    Some(Report::OF_OLDER_RELEASE)
                }
                Err(_) => None,
            };
            drop(self.handle.inner.events.send(Event::Reported { from: id, report }));
        }
    }

    pub(super) fn answer_rank(&self, question: &Value) -> Result<Value, Setback> {
        if let Some(id) = question["started"].as_str() {
            let event = Event::Restarted { id: id.to_owned() };
            self.handle.inner.events.send(event).map_err(|_| Setback::Stopping)?;
            return Ok(json!({}));
        }
        let ids = question["reached"].as_array().map(Vec::as_slice).unwrap_or_default();
        let members = self.membership().members;
        let answers = |member: &Member| {
            self.info_at(&member.raft_address).is_some_and(|there| there.member.id == member.id)
        };
        let reaches_all = thread::scope(|scope| {
            let named = members.values().filter(|member| ids.iter().any(|id| *id == member.id));
            let asked: Vec<_> = named.map(|member| scope.spawn(move || answers(member))).collect();
            asked.into_iter().all(|asked| asked.join().unwrap_or(false))
        });
        let event = |reply| Event::Report { reply };
        let report = ask(&self.handle.inner.events, event).ok_or(Setback::Stopping)?;
        Ok(json!(Report { reaches_all, ..report }))
    }
}
