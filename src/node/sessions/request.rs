//! A session's request to the writer thread, and the token that identifies its write transaction.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};

use super::receipt::{ActiveTicket, CommitReceipt};
use crate::command::Asked;
use crate::command::sender::{WriteSender, insert_record};
use crate::db::calls::{CallEnd, CallResult, SessionCall};
use crate::db::locks::SeenLocks;
use crate::db::session::StepError;
use crate::os;
use crate::raft::EntryId;

/// A session's call to the writer.
pub(in crate::node) struct SessionRequest {
    pub(in crate::node) call: SessionCall,
    /// `SessionCall::recorded_bytes`, which walks all steps and so is not left to the writer.
    pub(in crate::node) recorded_bytes: usize,
    pub(in crate::node) token: Arc<TransactionToken>,
    pub(super) baton: Option<u64>,
    pub(in crate::node) ticket: Option<Arc<ActiveTicket>>,
    /// The last change that the transaction's snapshot holds, if it has read one.
    pub(in crate::node) read_at: Option<EntryId>,
    /// The locks of that snapshot.
    pub(in crate::node) locks: SeenLocks,
    /// The writer fills this each time it runs the call. It counts once the caller has its answer.
    pub(in crate::node) called: Mutex<Option<CallResult>>,
}

impl SessionRequest {
    /// Whether it takes the write lease and keeps it.
    pub(in crate::node) fn opens(&self) -> bool {
        let rest = self.call.rest();
        rest[0].class().begins() && !rest.iter().any(|step| step.class().commits())
    }

    /// The memory of the rows that the call has returned.
    pub(in crate::node) fn result_bytes(&self) -> u64 {
        let called = os::lock(&self.called);
        called.as_ref().map_or(0, |called| called.results.bytes - self.call.results.bytes)
    }

    /// Takes the statements for the log entry, and adds their sender and the receipt of a commit.
    pub(in crate::node) fn take_asked(&self) -> Asked {
        let mut called = os::lock(&self.called);
        let asked = called.as_mut().map(|called| std::mem::take(&mut called.asked));
        let mut asked = asked.unwrap_or_default();
        let nobody = WriteSender::default();
        let sender = self.token.sender.recorded.as_ref().unwrap_or(&nobody);
        sender.append_with(self.baton, &mut asked.payload);
        if let (Some(ticket), Some(called)) = (&self.ticket, &*called)
            && called.end == CallEnd::Committed
        {
            let receipt = CommitReceipt::new(&self.call, called);
            insert_record(&mut asked.payload, &receipt.encode(ticket.id));
        }
        asked
    }
}

/// Names a write transaction. The writer rolls it back once its session has dropped this.
#[derive(Debug)]
pub(in crate::node) struct TransactionToken {
    pub(in crate::node) sender: SessionClient,
    /// Why the writer has rolled it back.
    pub(in crate::node) loss: OnceLock<StepError>,
}

/// Who sends a session's requests.
#[derive(Clone, Debug)]
pub(crate) struct SessionClient {
    /// `None` if nobody has verified a name.
    pub(crate) user: Option<String>,
    /// What the log keeps with its writes.
    pub(crate) recorded: Option<WriteSender>,
    /// That of the client, or of the node that forwards its requests.
    pub(crate) address: SocketAddr,
}

/// The error for every statement of a transaction that the node has rolled back.
pub(crate) fn lost(code: &'static str, why: &str) -> StepError {
    let message = format!(
        "the transaction was rolled back, and nothing of it was written: {why}; send ROLLBACK, \
         and run all of it again"
    );
    StepError::new(code, &message)
}

/// The code of a loss that was no time-out.
pub(crate) const LOST: &str = "TRANSACTION_LOST";
