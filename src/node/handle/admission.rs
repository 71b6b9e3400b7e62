//! Admits a read only if the node has its data, and a write only if there is room for it too.

use super::{Handle, Inner};
use crate::command::{Batch, Work, parse_statements};
use crate::db::fault::{Fault, FaultKind};
use crate::flaw::{Flaw, planted};
use crate::memory::{self, Short};
use crate::node::messages::{Event, Order};
use crate::node::proposals::{Proposal, Request, Terms};
use crate::node::requests::{Answer, ProposeError};

const RESTORING: &str =
    "this node restores its first database; try again when /readyz says that it is ready";

const NOT_RECEIVED: &str =
    "this node does not have its cluster's data yet; try again when /readyz says that it is ready";

const NOT_APPLIED: &str = "this node has its data only in its log, and cannot apply that without a \
                           leader: start the other nodes, or see `quorlite manual rescue`";

impl Handle {
    /// Says why this node answers no read, if it does not hold the data of its cluster.
    pub(in crate::node) fn absent_data(&self) -> Option<String> {
        let is_stranded = || self.is_stranded() && !planted(Flaw::ReadsWithoutData);
        self.awaited_data().or_else(|| is_stranded().then(|| NOT_APPLIED.to_owned()))
    }

    /// Like `absent_data`, for data that is on its way. A survivor may wait for ever, so it still
    /// gives an incomplete copy, and answers a query that reads no table.
    pub(super) fn awaited_data(&self) -> Option<String> {
        let board = &self.inner.board;
        self.astray().or_else(|| {
            let text = match (board.is_restoring(), board.is_caught_up()) {
                _ if planted(Flaw::ReadsWithoutData) => return None,
                (true, _) => RESTORING,
                (_, false) if self.holds_nothing() && self.expects_data() => NOT_RECEIVED,
                _ => return None,
            };
            Some(text.to_owned())
        })
    }

    /// Whether all of this node's data is in entries that it cannot apply yet.
    fn is_stranded(&self) -> bool {
        let board = &self.inner.board;
        !board.is_caught_up() && self.holds_nothing() && board.unapplied_since_start() > 0
    }

    fn expects_data(&self) -> bool {
        let Inner { board, own, .. } = &*self.inner;
        let is_alone = board.consensus.with_raft(|view| view.membership.is_only(own.id()));
        match board.unapplied_since_start() {
            0 => !is_alone,
            _ => is_alone || board.consensus.has_leader(),
        }
    }

    /// Refuses writes until the initial restore is done, and on a node that is astray.
    pub(super) fn check_ready(&self) -> Result<(), ProposeError> {
        if let Some(why) = self.astray() {
            return Err(ProposeError::NotReady(why));
        }
        if !self.inner.board.is_restoring() {
            return Ok(());
        }
        if !self.inner.board.consensus.is_leading() {
            return Err(ProposeError::NotLeader);
        }
        Err(ProposeError::NotReady(RESTORING.to_owned()))
    }

    /// Refuses a write while entries cannot be applied. One that `replaces` the file mends damage.
    pub(super) fn check_fault(&self, replaces: bool) -> Result<(), ProposeError> {
        let prevents = |fault: &Fault| !(replaces && fault.kind == FaultKind::Damaged);
        let Some(fault) = self.inner.board.writer.fault().filter(prevents) else { return Ok(()) };
        let text = format!("this node cannot write now: {fault}");
        Err(match fault.kind {
            FaultKind::DiskFull => ProposeError::NoRoom(text),
            _ => ProposeError::Refused(text),
        })
    }
}

impl Inner {
    /// Sends SQL to the writer of a leader, and anything else to the consensus thread.
    pub(in crate::node) fn submit(
        &self,
        proposal: Proposal,
        terms: Terms,
    ) -> Result<(), ProposeError> {
        let is_run = matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. });
        if is_run && self.board.consensus.is_leading() {
            self.board.admit(&proposal)?;
            let request = Request { terms, ..Request::new(proposal, &self.board) };
            return self.orders.send(Order::Run(request)).map_err(|_| ProposeError::Stopped);
        }
        if terms.key.is_some() {
            return Err(ProposeError::NotLeader);
        }
        self.events.send(Event::Propose(proposal)).map_err(|_| ProposeError::Stopped)
    }
}

/// Submits a write. If the writer thread lacked memory that others held, waits for that memory and
/// submits the write again. `payload` is the JSON of a batch.
pub(super) fn with_memory(
    work: Work,
    payload: &[u8],
    submit: impl Fn(Work) -> Result<Answer, ProposeError>,
) -> Result<Answer, ProposeError> {
    let mut again = match &work {
        Work::Batch(batch) => Work::Batch(Batch { statements: Vec::new(), ..*batch }),
        other => other.clone(),
    };
    let first = submit(work);
    if !is_short_now(&first) {
        return first;
    }
    if let Work::Batch(batch) = &mut again {
        let Ok((statements, _)) = parse_statements(payload) else { return first };
        batch.statements = statements;
    }
    memory::lend_to_writer(|| submit(again)).unwrap_or(first)
}

/// Whether the write has failed for lack of memory that others held.
pub(super) fn is_short_now(answer: &Result<Answer, ProposeError>) -> bool {
    matches!(answer, Err(ProposeError::Refused(why)) if Short::named_in(why) == Some(Short::Now))
}
