//! Starts page replication, which a leader must do before it runs the first write.
//!
//! All nodes must have identical pages at that point, so the leader proposes an entry with the
//! checksum of its own pages. Nodes whose checksum differs receive the leader's database.
//!
//! A new cluster starts from an empty database. A cluster that release 0.1.0 has written has data
//! already, and any of its nodes may be missing rows without having detected it. Its leader must
//! not replace the other databases, or accept a write, until its own matches that of a majority.

use super::Writer;
use crate::node::proposals::PreparedEntry;
use crate::node::requests::ProposeError;
use crate::replication::command::Work;

const NOT_COMPARED: &str = "nothing was written: after an upgrade from release 0.1.0, the leader \
    must first find its data on a majority of the nodes. Start all nodes and try again. If \
    `quorlite scrub` finds no majority, restore the backup of the node that has the right data";

impl Writer {
    /// Proposes the entry that starts page replication, if it is needed and safe. The queued
    /// requests wait until that entry is applied.
    pub(super) fn begin_pages(&mut self) {
        let changed = self.machine.applied_state().changed.index;
        let has_data = changed > 0;
        let has_requests = !self.saver().requests.is_empty();
        if !(self.is_ready_to_run() && (has_data || has_requests)) {
            return;
        }
        let has_peers = self.shared.consensus.with_raft(|view| view.membership.members.len() > 1);
        if has_data && has_peers && !self.shared.matches_majority() {
            self.maintenance.request_comparison();
            let requests = std::mem::take(&mut self.saver().requests);
            for request in requests {
                request.refuse(&self.shared, ProposeError::NotReady(NOT_COMPARED.to_owned()));
            }
            return;
        }
        match self.machine.sum_pages() {
            Ok(pages) => {
                self.propose(PreparedEntry::new(Work::Begin { changed, pages }, Vec::new()), None);
            }
            Err(fault) => {
                let requests = std::mem::take(&mut self.saver().requests);
                self.refuse_first(requests.into(), &fault);
            }
        }
    }
}
