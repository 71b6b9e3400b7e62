//! The receipt that a log entry records for a batch of statements that was sent with a ticket.
//!
//! A ticket is an id that a client obtains before it sends a batch. If the response is lost, any
//! later leader can search its log for that id and return the receipt. Error messages and returned
//! values other than integers are omitted, because they may quote values that never reached the
//! database. See `api::hrana::tickets` for the protocol.

use serde::{Deserialize, Serialize};

use crate::engine::session::{SessionStepResult, StepOutput};
use crate::engine::write::calls::{CallResult, SessionCall};
use crate::replication::command::Value;
use crate::replication::raft::Term;

/// Limit on recorded values. It is enough for the keys of a small `INSERT ... RETURNING`, and adds
/// little to an entry.
const RETURNED_VALUES_MAX: usize = 100;

/// A ticket whose batch is running. The batch can commit only while a reference to this exists.
#[derive(Debug)]
pub(crate) struct ActiveTicket {
    pub(crate) id: u64,
    /// The only term in which the batch may commit.
    pub(crate) term: Term,
}

/// The progress of a batch at one of its commits. The short serialised names save space in the log.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CommitReceipt {
    /// The number of steps that had succeeded, since the start of the batch.
    #[serde(rename = "s")]
    pub(crate) steps: usize,
    #[serde(rename = "r")]
    pub(crate) rows_changed: u64,
    #[serde(rename = "i", skip_serializing_if = "Option::is_none")]
    pub(crate) last_insert_id: Option<i64>,
    /// The code and the extended code of a failed step, which may have kept rows with `OR FAIL`.
    #[serde(rename = "e", skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<(String, Option<String>)>,
    /// Whether the last step has result columns.
    #[serde(rename = "c", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_columns: bool,
    /// The values of those columns, row by row, if they are recorded.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    pub(crate) values: Option<Vec<i64>>,
}

/// What the log shows about a ticket's batch.
pub(crate) enum TicketOutcome {
    Committed(CommitReceipt),
    NotCommitted,
    /// Entries that could hold a receipt are no longer in the log, or there are too many to search.
    Unknown,
}

impl CommitReceipt {
    pub(super) fn new(call: &SessionCall, result: &CallResult) -> Self {
        let steps = call.succeeded.iter().filter(|has_succeeded| **has_succeeded).count();
        let mut receipt = Self { steps, ..Self::default() };
        for done in &result.done {
            receipt.steps += usize::from(done.has_succeeded());
            match done {
                SessionStepResult::Ran(output) => {
                    receipt.rows_changed += output.rows_changed;
                    receipt.last_insert_id = output.last_insert_id.or(receipt.last_insert_id);
                }
                SessionStepResult::Failed(error) => {
                    receipt.rows_changed += error.progress.rows_changed;
                    receipt.last_insert_id =
                        error.progress.last_insert_id.or(receipt.last_insert_id);
                    let extended_code = error.extended_code.map(str::to_owned);
                    receipt.error = Some((error.code.to_owned(), extended_code));
                }
                SessionStepResult::Skipped | SessionStepResult::Described(_) => {}
            }
        }
        if let Some(SessionStepResult::Ran(output)) = result.done.last()
            && call.steps[call.succeeded.len() + result.done.len() - 1].wants_rows
            && !output.rows.columns.is_empty()
        {
            (receipt.has_columns, receipt.values) = (true, returned_integers(output));
        }
        receipt
    }

    /// Encodes this receipt as a field of the request's record in the log entry.
    pub(super) fn encode(&self, ticket_id: u64) -> String {
        field_prefix(ticket_id) + &serde_json::to_string(self).expect("it has no map")
    }

    /// Reads the receipt at the start of `bytes`, which follow a [`field_prefix`].
    pub(in crate::node) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::Deserializer::from_slice(bytes).into_iter().next()?.ok()
    }

    /// Combines this with the receipt of the same batch's next commit.
    pub(in crate::node) fn followed_by(self, next: Self) -> Self {
        Self {
            rows_changed: self.rows_changed + next.rows_changed,
            last_insert_id: next.last_insert_id.or(self.last_insert_id),
            error: next.error.or(self.error),
            ..next
        }
    }
}

/// Returns the prefix that precedes each receipt of this ticket in an entry.
pub(in crate::node) fn field_prefix(ticket_id: u64) -> String {
    format!("t{ticket_id:016x}")
}

fn returned_integers(output: &StepOutput) -> Option<Vec<i64>> {
    if output.rows.values.len() > RETURNED_VALUES_MAX || output.spool.is_some() {
        return None;
    }
    let integer = |value: &Value| if let Value::Integer(n) = value { Some(*n) } else { None };
    output.rows.values.iter().map(integer).collect()
}
