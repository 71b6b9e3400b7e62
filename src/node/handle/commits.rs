//! Finds out whether a request whose response was lost has committed.
//!
//! Such a request is identified by its baton (the Hrana protocol's session token) or by its ticket
//! (an id issued in advance for a batch), which is recorded in the entry.

use std::sync::Arc;
use std::time::Duration;

use super::leadership::Leadership;
use super::raft::RaftStatus;
use super::reads::Reads;
use crate::node::messages::NodeChannels;
use crate::node::request_context::RequestContext;
use crate::node::requests::{Level, ReadError};
use crate::node::sessions::receipt::{self, CommitReceipt, TicketOutcome};
use crate::node::shared::SharedState;
use crate::replication::command::sender::recorded_baton;
use crate::replication::raft::{Index, Term};
use crate::replication::storage::{Entry, Reader};

/// Limit on the log bytes that are searched for a baton's commit, which bounds the search time. A
/// client repeats a request within seconds, so its commit is near the start of the search.
const SEARCHED_BYTES_MAX: usize = 64 << 20;

/// Limit on the log bytes that are searched for a ticket. It is larger because this search must
/// reach the end of the log, and covers the whole time for which the batch waited.
const RECEIPT_SEARCH_BYTES_MAX: usize = 1 << 30;

/// Searches the log for the commit of a request whose response was lost.
pub(crate) struct CommitSearch {
    shared: Arc<SharedState>,
    /// Reads the Raft log.
    log: Reader,
    raft: Arc<RaftStatus>,
    leadership: Arc<Leadership>,
    reads: Arc<Reads>,
}

impl CommitSearch {
    pub(super) fn new(
        channels: &NodeChannels,
        log: &Reader,
        raft: &Arc<RaftStatus>,
        leadership: &Arc<Leadership>,
        reads: &Arc<Reads>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            log: log.clone(),
            raft: Arc::clone(raft),
            leadership: Arc::clone(leadership),
            reads: Arc::clone(reads),
        }
    }

    /// Whether a request with `baton`, which was issued at the log position `position`, has
    /// committed. Returns `None` if that cannot be determined from the log.
    pub(crate) fn has_committed(
        &self,
        request: &RequestContext,
        baton: u64,
        position: (Term, Index),
        wait_max: Duration,
    ) -> Result<Option<bool>, ReadError> {
        let (recorded, mut bytes) = (recorded_baton(baton), 0);
        for entry in self.settled_entries(request, position, wait_max)? {
            let Some(entry) = entry else { return Ok(None) };
            if memchr::memmem::rfind(&entry.body, recorded.as_bytes()).is_some() {
                return Ok(Some(true));
            }
            bytes += entry.body.len();
            if bytes > SEARCHED_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(false))
    }

    /// Searches the log for the commits of the ticket that was issued at `position`. The caller
    /// must have ensured that the ticket's batch is not running and can no longer start on this
    /// node.
    pub(crate) fn find_receipts(
        &self,
        request: &RequestContext,
        ticket_id: u64,
        position: (Term, Index),
        wait_max: Duration,
    ) -> Result<TicketOutcome, ReadError> {
        let prefix = format!("#{}", receipt::field_prefix(ticket_id));
        let (mut receipts, mut bytes) = (Vec::new(), 0);
        for entry in self.settled_entries(request, position, wait_max)? {
            let Some(entry) = entry.filter(|_| bytes <= RECEIPT_SEARCH_BYTES_MAX) else {
                return Ok(TicketOutcome::Unknown);
            };
            bytes += entry.body.len();
            // A batch waits for each commit, so an entry holds at most one of its receipts.
            if let Some(start) = memchr::memmem::rfind(&entry.body, prefix.as_bytes()) {
                match CommitReceipt::decode(&entry.body[start + prefix.len()..]) {
                    Some(receipt) => receipts.push(receipt),
                    None => return Ok(TicketOutcome::Unknown),
                }
            }
        }
        let receipt = receipts.into_iter().reduce(CommitReceipt::followed_by);
        Ok(receipt.map_or(TicketOutcome::NotCommitted, TicketOutcome::Committed))
    }

    /// Waits until all proposals of `term` are either committed or lost, and returns that term's
    /// entries after `applied`. An item is `None` if the log no longer has that entry.
    fn settled_entries(
        &self,
        request: &RequestContext,
        (term, applied): (Term, Index),
        wait_max: Duration,
    ) -> Result<impl Iterator<Item = Option<Entry>>, ReadError> {
        let last = if term == self.raft.term() {
            // A request may still be on its way to the log.
            self.reads.log_read(request, &[], wait_max)?
        } else {
            self.leadership.await_leader(Level::Linearizable, wait_max)?;
            self.shared.writer.applied()
        };
        let entries = (applied.saturating_add(1)..=last).map(|index| self.log.read(index).ok());
        // Neither a session nor a ticket outlives its term.
        Ok(entries
            .take_while(move |entry| entry.as_ref().is_none_or(|entry| entry.id.term <= term)))
    }
}
