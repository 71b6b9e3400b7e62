//! A session's request to the writer thread, and the token that identifies its write transaction.
//!
//! The session and the writer share a `SessionRequest`: the session describes the steps
//! (statements) to run, and the writer stores their results in it. The writer keeps only a weak
//! reference to the token, so dropping a session rolls its transaction back.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};

use super::receipt::{ActiveTicket, CommitReceipt};
use crate::common::os;
use crate::engine::locks::SeenLocks;
use crate::engine::session::StepError;
use crate::engine::write::calls::{CallEnd, CallResult, SessionCall};
use crate::replication::command::RecordedRequest;
use crate::replication::command::sender::{WriteSender, insert_record};
use crate::replication::raft::EntryId;

/// A session's request that the writer thread run the remaining steps of a batch.
pub(crate) struct SessionRequest {
    pub(in crate::node) call: SessionCall,
    /// The value of `SessionCall::recorded_bytes`. It is computed in advance, because it walks all
    /// steps and would slow the writer.
    pub(in crate::node) recorded_bytes: usize,
    pub(in crate::node) token: Arc<TransactionToken>,
    /// The nonce of the request's baton (the Hrana protocol's session token), which the log stores
    /// with the commit.
    pub(super) baton: Option<u64>,
    /// The id, issued in advance, with which the client can look up the outcome; see `receipt`.
    pub(in crate::node) ticket: Option<Arc<ActiveTicket>>,
    /// The last entry that changed data in the transaction's snapshot, if the transaction has read.
    pub(in crate::node) read_at: Option<EntryId>,
    /// The named locks as that snapshot saw them.
    pub(in crate::node) locks: SeenLocks,
    /// The writer stores the result here each time it runs the call. The result is final only once
    /// the caller has received its answer.
    pub(in crate::node) result: Mutex<Option<CallResult>>,
}

impl SessionRequest {
    /// Whether the call begins a transaction and leaves it open, and so keeps the write lease (the
    /// exclusive right to write).
    pub(in crate::node) fn opens_transaction(&self) -> bool {
        let rest = self.call.rest();
        rest[0].class().begins() && !rest.iter().any(|step| step.class().commits())
    }

    /// Returns the request for the next write, if this one has run and its series continues.
    pub(in crate::node) fn follow_up(&self) -> Option<Self> {
        let call = self.call.next_in_series(os::lock(&self.result).as_ref()?)?;
        let mut sender = self.token.sender.clone();
        sender.recorded.iter_mut().for_each(WriteSender::mark_continuing);
        Some(Self {
            recorded_bytes: call.recorded_bytes(),
            call,
            token: Arc::new(TransactionToken { sender, loss: OnceLock::new() }),
            baton: None,
            ticket: self.ticket.clone(),
            read_at: None,
            locks: SeenLocks::default(),
            result: Mutex::new(None),
        })
    }

    /// Returns the memory used by the rows that the call has returned.
    pub(in crate::node) fn result_bytes(&self) -> u64 {
        let result = os::lock(&self.result);
        result.as_ref().map_or(0, |result| result.results.bytes - self.call.results.bytes)
    }

    /// Takes the statements to record in the log entry, and adds their sender. A commit under a
    /// ticket also gets its receipt.
    pub(in crate::node) fn take_logged_request(&self) -> RecordedRequest {
        let mut result = os::lock(&self.result);
        let logged = result.as_mut().map(|result| std::mem::take(&mut result.recorded));
        let mut logged = logged.unwrap_or_default();
        let anonymous = WriteSender::default();
        let sender = self.token.sender.recorded.as_ref().unwrap_or(&anonymous);
        sender.append_with(self.baton, &mut logged.payload);
        if let (Some(ticket), Some(result)) = (&self.ticket, &*result)
            && result.end == CallEnd::Committed
        {
            let receipt = CommitReceipt::new(&self.call, result);
            insert_record(&mut logged.payload, &receipt.encode(ticket.id));
        }
        logged
    }
}

/// Identifies a write transaction. The writer rolls the transaction back once the session has
/// dropped this token.
#[derive(Debug)]
pub(in crate::node) struct TransactionToken {
    pub(in crate::node) sender: SessionClient,
    /// The reason why the writer has rolled the transaction back, if it has.
    pub(in crate::node) loss: OnceLock<StepError>,
}

/// The client that sends a session's requests.
#[derive(Clone, Debug)]
pub(crate) struct SessionClient {
    /// The authenticated user. `None` if no name was verified.
    pub(crate) user: Option<String>,
    /// The description of the sender that the log stores with its writes.
    pub(crate) recorded: Option<WriteSender>,
    /// The address of the client, or of the node that forwards its requests.
    pub(crate) address: SocketAddr,
}

/// Builds the error for every statement of a lost transaction, which is one that the node has
/// rolled back.
pub(crate) fn lost(code: &'static str, reason: &str) -> StepError {
    let message = format!(
        "the transaction was rolled back, and nothing of it was written: {reason}; send ROLLBACK, \
         and run all of it again"
    );
    StepError::new(code, &message)
}

/// The error code of a transaction that was lost for a reason other than a timeout.
pub(crate) const LOST: &str = "TRANSACTION_LOST";
