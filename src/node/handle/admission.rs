//! Admits a write only if there is enough memory and disk space.

use std::sync::Arc;

use super::Inner;
use crate::command::Work;
use crate::node::messages::{Event, Order};
use crate::node::proposals::{Proposal, Request};
use crate::node::requests::ProposeError;

impl Inner {
    /// Sends a write to the writer if it has to run first, otherwise to the consensus thread.
    pub(in crate::node) fn submit(&self, proposal: Proposal) -> Result<(), ProposeError> {
        let is_run = matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. });
        if is_run && self.board.is_leading() && self.writes_pages() {
            self.board.admit(&proposal)?;
            let request = Request::new(proposal, None, &Arc::clone(&self.board));
            return self.orders.send(Order::Run(request)).map_err(|_| ProposeError::Stopped);
        }
        self.events.send(Event::Propose(proposal)).map_err(|_| ProposeError::Stopped)
    }

    /// Whether writes are replicated as changed pages rather than as SQL.
    pub(super) fn writes_pages(&self) -> bool {
        self.board.with_raft(|view| view.membership.write_pages())
    }
}
