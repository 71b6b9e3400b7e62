//! A node that a takeover has left out learns of it by asking, and records it in the file
//! `superseded`.
//!
//! From then on it neither votes nor leads, also after a restart while its successor is off. Two
//! nodes that took over without knowing of each other are *rivals*. Both stop, because only the
//! operator knows whose data counts.

use std::time::Duration;

use serde_json::json;

use super::files::{SUPERSEDED, Successor};
use super::rules::View;
use crate::node::directory::Directory;
use crate::node::handle::Handle;
use crate::node::settings::{Settings, TICKS_PER_ELECTION};
use crate::os::{self, lock};
use crate::storage::durable;

/// Interval between questions to the nodes that a takeover has left out. They may be gone for good.
const ASK_FORMER_EVERY: Duration = Duration::from_secs(5);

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
        find(&View { own, membership, last: (0, 0), successor: None }, settings);
    }
}

impl Handle {
    /// Looks for a successor if there is a reason to. Returns whether this node has one.
    pub(in crate::node) fn look_for_successor(&self) -> bool {
        let board = &self.inner.board;
        if board.successor.get().is_none()
            && (self.misses_member() || self.is_former_due())
            && let Some(successor) = find(&self.view(), &self.inner.desk.settings)
        {
            board.supersede(successor);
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
