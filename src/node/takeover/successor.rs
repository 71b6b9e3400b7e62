//! A node that a takeover has left out learns of it by asking, and records it in the file
//! `superseded`.
//!
//! The survivor may have moved, or the old members may have removed it. So it asks them too, and its
//! question says where it is. That only makes them ask there.
//!
//! From then on it neither votes nor leads, also after a restart while its successor is off. Two
//! nodes that took over without knowing of each other are *rivals*. Both stop, because only the
//! operator knows whose data counts.

use std::time::Duration;

use serde_json::{Value, json};

use super::files::{SUPERSEDED, Successor};
use super::rules::View;
use crate::node::cluster::membership::is_address;
use crate::node::directory::Directory;
use crate::node::handle::Handle;
use crate::node::settings::{Settings, TICKS_PER_ELECTION};
use crate::os::{self, lock};
use crate::storage::durable;

/// Interval between questions to the nodes that a takeover has left out. They may be gone for good.
const ASK_FORMER_EVERY: Duration = Duration::from_secs(2);

impl View {
    /// The question of this node's `info` calls.
    pub(super) fn news(&self) -> Value {
        let Some(takeover) = &self.membership.takeover else { return json!({}) };
        let (cluster, address) = (&self.membership.cluster, &self.own.raft_address);
        json!({ "cluster": cluster, "history": takeover.history, "raft": address })
    }
}

/// Asks the other nodes, and records a successor that they name.
fn find(view: &View, settings: &Settings) -> Option<Successor> {
    let (successor, _) = view.successor_in(&view.ask(settings))?;
    let text = json!(successor).to_string();
    if let Err(error) = durable::replace(&settings.directory.join(SUPERSEDED), text.as_bytes()) {
        log::warn!("the next start must learn of the takeover again: {error}");
    }
    Some(successor)
}

/// Looks for a successor before a node starts that needs nobody's vote to accept writes.
pub(in crate::node) fn look_at_start(directory: &Directory, settings: &Settings) {
    if let Some((_, membership)) = directory.membership() {
        let (own, membership) = (settings.own_member(&directory.identity), membership.clone());
        find(&View { own, membership, last: (0, 0), successor: None, told: None }, settings);
    }
}

impl Handle {
    /// Notes the address of a caller that has a history of which this node knows nothing.
    pub(in crate::node) fn hear_of_takeover(&self, news: &Value) {
        let Some((history, address)) = news["history"].as_str().zip(news["raft"].as_str()) else {
            return;
        };
        let is_news = self.inner.board.consensus.with_raft(|view| {
            news["cluster"] == view.membership.cluster && view.membership.is_foreign(history)
        });
        if is_news && is_address(address) {
            *lock(&self.inner.desk.told) = Some(address.to_owned());
        }
    }

    /// Looks for a successor if there is a reason to. Returns whether this node has one.
    pub(in crate::node) fn look_for_successor(&self) -> bool {
        let (board, desk) = (&self.inner.board, &self.inner.desk);
        if let Some(successor) = board.successor.get() {
            // The rival must stop too.
            if successor.is_rival && self.is_former_due() {
                self.view().ask(&desk.settings);
            }
            return true;
        }
        let is_told = lock(&desk.told).is_some();
        if is_told || self.misses_member() || self.is_former_due() {
            match find(&self.view(), &desk.settings) {
                Some(successor) => board.supersede(successor),
                // A survivor says it again.
                None if is_told => *lock(&desk.told) = None,
                None => {}
            }
        }
        board.successor.get().is_some()
    }

    fn misses_member(&self) -> bool {
        let consensus = &self.inner.board.consensus;
        if consensus.is_leading() {
            return consensus.needs().has_silent;
        }
        let timeout = self.inner.tick * TICKS_PER_ELECTION;
        consensus.leader_silent_for().is_none_or(|silence| silence > timeout)
    }

    fn is_former_due(&self) -> bool {
        let consensus = &self.inner.board.consensus;
        let mut asked_at = lock(&self.inner.desk.asked_former_at);
        let is_due = consensus.with_raft(|view| view.membership.left_out().next().is_some())
            && asked_at.is_none_or(|at| os::since(at) >= ASK_FORMER_EVERY);
        if is_due {
            *asked_at = Some(os::now());
        }
        is_due
    }
}
