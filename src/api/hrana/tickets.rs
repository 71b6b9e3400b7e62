//! Lets a Hrana client find out what a batch has committed after the response was lost.
//!
//! This is Quorlite's extension to the protocol. A response carries a ticket (a one-time token) if
//! the client requests one. The client sends its next committing batch with that ticket, and each
//! log entry of the batch then contains a [`CommitReceipt`]. After a lost response, the client asks
//! any leader for the outcome of the ticket, and the leader searches its log from the position
//! stored in the ticket.
//!
//! The reported outcome must be final, although the batch may still be in a socket buffer, on a
//! forwarding node or on a deposed leader. Four rules ensure that:
//!
//! * Only the process that issued a ticket accepts it, and only once. Asking for the outcome also
//!   consumes the ticket.
//! * The batch commits only in the Raft term of the ticket, which the writer thread and the
//!   consensus thread check. A later leader therefore has all of the batch's entries once it has
//!   committed an entry of its own.
//! * In the ticket's own term, the leader responds only after the writer thread has finished with
//!   the batch, and after a later entry has committed.
//! * The body of such a batch has no `requests` field, so a release without tickets refuses it.
//!
//! A body with `"wants_ticket":true` requests a ticket. A body with `baton`, `ticket` and `batch`
//! uses it, and one with `"requests":[]` and `outcome_of` asks for its outcome, which is
//! `committed`, `not_committed`, or `unknown` if the log no longer has the entries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::baton;
use super::stream::{HranaCaller, PipelineError};
use crate::common::os;
use crate::engine::session::StepError;
use crate::node::{ActiveTicket, CommitReceipt, ReadError, SessionError, TicketOutcome};

/// The number of used tickets that are remembered, at about 80 bytes each. Older tickets expire,
/// which costs their clients one more request.
const USED_MAX: usize = 8 << 10;

const STILL_RUNNING: &str = "the request with this ticket is still running: ask again";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Ticket {
    /// Identifies the process that issued the ticket.
    issuer: u64,
    /// The sequence number of the ticket within that process.
    serial: u64,
    /// Random, so that a client cannot guess another client's ticket.
    id: u64,
    /// The issuer's term and last applied entry.
    position: (u64, u64),
}

/// Issues this process's tickets, and tracks which of them have been used.
pub(super) struct Tickets {
    issuer: u64,
    table: Mutex<TicketTable>,
}

#[derive(Default)]
struct TicketTable {
    last_serial: u64,
    /// Tickets up to this serial are refused, because `used` may have forgotten them.
    expired_serial: u64,
    /// The used tickets, by serial and id. A ticket's batch is running for as long as the weak
    /// reference is alive.
    used: BTreeMap<(u64, u64), Weak<ActiveTicket>>,
}

#[derive(Debug, PartialEq, Eq)]
enum TicketRefusal {
    Expired,
    Used,
    Running,
}

impl Tickets {
    pub(super) fn new() -> Self {
        Self { issuer: os::random_u64(), table: Mutex::default() }
    }

    fn issue(&self, position: (u64, u64)) -> Ticket {
        let id = os::random_u64();
        let mut table = os::lock(&self.table);
        table.last_serial += 1;
        Ticket { issuer: self.issuer, serial: table.last_serial, id, position }
    }

    /// Marks a ticket as used. After this call, no later call succeeds for the same ticket.
    fn redeem(&self, ticket: Ticket, term: u64) -> Result<Arc<ActiveTicket>, TicketRefusal> {
        let mut table = os::lock(&self.table);
        let key = (ticket.serial, ticket.id);
        if ticket.issuer != self.issuer || ticket.position.0 != term {
            return Err(TicketRefusal::Expired);
        }
        if let Some(batch) = table.used.get(&key) {
            let is_running = batch.strong_count() > 0;
            return Err(if is_running { TicketRefusal::Running } else { TicketRefusal::Used });
        }
        if ticket.serial <= table.expired_serial || ticket.serial > table.last_serial {
            return Err(TicketRefusal::Expired);
        }
        let active = Arc::new(ActiveTicket { id: ticket.id, term });
        table.used.insert(key, Arc::downgrade(&active));
        while table.used.len() > USED_MAX
            && let Some((&oldest, _)) =
                table.used.iter().find(|(_, batch)| batch.strong_count() == 0)
        {
            table.used.remove(&oldest);
            table.expired_serial = table.expired_serial.max(oldest.0);
        }
        Ok(active)
    }
}

impl HranaCaller<'_> {
    fn tickets(&self) -> &Tickets {
        &self.api.session_tokens.tickets
    }

    pub(super) fn issue_ticket(&self) -> String {
        let ticket = self.tickets().issue(self.api.node.raft().log_position());
        baton::seal(&ticket, &self.owner())
    }

    /// Consumes a ticket for the batch that is about to run.
    pub(super) fn redeem_ticket(&self, text: &str) -> Result<Arc<ActiveTicket>, PipelineError> {
        let redeemed = baton::unseal(text, &self.owner())
            .ok_or(TicketRefusal::Expired)
            .and_then(|ticket| self.tickets().redeem(ticket, self.api.node.raft().term()));
        redeemed.map_err(|refusal| {
            PipelineError::Refused(match refusal {
                TicketRefusal::Expired => StepError::new(
                    "TICKET_EXPIRED",
                    "this leader does not accept the ticket: send the batch with a new one",
                ),
                TicketRefusal::Used | TicketRefusal::Running => StepError::new(
                    "TICKET_USED",
                    "the ticket has been used already: ask for its outcome",
                ),
            })
        })
    }

    /// Builds the response to a request for a ticket's outcome. After this, the ticket's batch can
    /// no longer commit anything.
    pub(super) fn ticket_outcome(&self, text: &str) -> Result<Value, PipelineError> {
        let outcome = match baton::unseal(text, &self.owner()) {
            Some(ticket) => self
                .settle_ticket(ticket)
                .map_err(|error| PipelineError::Session(SessionError::Read(error)))?,
            None => TicketOutcome::Unknown,
        };
        let outcome = match outcome {
            TicketOutcome::Committed(receipt) => encode_receipt(receipt),
            TicketOutcome::NotCommitted => json!({ "type": "not_committed" }),
            TicketOutcome::Unknown => json!({ "type": "unknown" }),
        };
        Ok(json!({ "outcome": outcome, "ticket": self.issue_ticket() }))
    }

    /// Consumes the ticket, and searches the log for its receipts. Fails while its batch is
    /// running.
    fn settle_ticket(&self, ticket: Ticket) -> Result<TicketOutcome, ReadError> {
        let node = &self.api.node;
        if self.tickets().redeem(ticket, node.raft().term()).err() == Some(TicketRefusal::Running) {
            return Err(ReadError::Unavailable(STILL_RUNNING.to_owned()));
        }
        node.commits().find_receipts(
            node.request(),
            ticket.id,
            ticket.position,
            self.api.settings.apply_timeout,
        )
    }
}

/// Encodes a receipt. 64-bit integers are JSON strings, as elsewhere in the protocol.
fn encode_receipt(receipt: CommitReceipt) -> Value {
    let CommitReceipt { steps, rows_changed, last_insert_id, error, has_columns, values } = receipt;
    json!({
        "type": "committed",
        "steps": steps,
        "affected_row_count": rows_changed,
        "last_insert_rowid": last_insert_id.map(|id| id.to_string()),
        "error": error.map(|(code, extended)| json!({ "code": code, "extended_code": extended })),
        "has_columns": has_columns,
        "values": values.map(|values| values.iter().map(i64::to_string).collect::<Vec<_>>()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_works_once_on_its_issuer_and_in_its_term() {
        let tickets = Tickets::new();
        let ticket = tickets.issue((3, 9));
        assert_eq!(Tickets::new().redeem(ticket, 3).err(), Some(TicketRefusal::Expired));
        assert_eq!(tickets.redeem(ticket, 4).err(), Some(TicketRefusal::Expired));
        let active = tickets.redeem(ticket, 3).unwrap();
        assert_eq!(tickets.redeem(ticket, 3).err(), Some(TicketRefusal::Running));
        drop(active);
        assert_eq!(tickets.redeem(ticket, 3).err(), Some(TicketRefusal::Used));
    }

    #[test]
    fn a_forgotten_ticket_stays_refused_and_a_running_one_is_not_forgotten() {
        let tickets = Tickets::new();
        let [running, used] = [(); 2].map(|()| tickets.issue((1, 0)));
        let _active = tickets.redeem(running, 1).unwrap();
        tickets.redeem(used, 1).unwrap();
        for _ in 0..USED_MAX {
            tickets.redeem(tickets.issue((1, 0)), 1).unwrap();
        }
        assert_eq!(os::lock(&tickets.table).used.len(), USED_MAX);
        assert_eq!(tickets.redeem(used, 1).err(), Some(TicketRefusal::Expired));
        assert_eq!(tickets.redeem(running, 1).err(), Some(TicketRefusal::Running));
    }
}
