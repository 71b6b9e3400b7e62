//! The state of one session.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::errand::{LOST, Ticket, lost};
use crate::db::class::Class;
use crate::db::session::{Context, Description, Done, Failure, Kind, Step, Yield};
use crate::db::view::View;
use crate::node::board::Pass;
use crate::raft::EntryId;

/// A session and its entry in the table, without what they point to.
const SESSION_BYTES: u64 = 1 << 10;

/// A client's logical connection. Dropping it rolls its transaction back.
pub(crate) struct Session {
    pub(crate) context: Context,
    /// The SQL that the client has stored, by its number.
    pub(crate) texts: BTreeMap<i32, String>,
    pub(super) transaction: Transaction,
    /// Keeps the leadership here during a request, and between those of a transaction.
    pub(in crate::node) pass: Option<Pass>,
}

pub(super) enum Transaction {
    None,
    /// It has not written.
    Reading(Reading),
    /// It is open in the draft.
    Writing(Arc<Ticket>),
    /// The node has rolled it back, and the client has not ended it.
    Lost(Failure),
}

pub(super) struct Reading {
    /// Its BEGIN, savepoints and their ends. They give any connection the same transaction.
    pub(super) opening: Vec<String>,
    pub(super) is_read_only: bool,
    /// The database file. A restore gives it another name.
    pub(super) file: PathBuf,
    /// Set from its first read on.
    pub(super) snapshot: Option<Box<Snapshot>>,
}

pub(super) struct Snapshot {
    pub(super) view: View,
    /// The last change before it. In a race it may hold a later one, which only fails its write.
    pub(super) changed: EntryId,
}

impl Session {
    pub(crate) fn new(context: Context) -> Self {
        Self { context, texts: BTreeMap::new(), transaction: Transaction::None, pass: None }
    }

    /// Stands for a session that this leader does not have, until its client ends the transaction.
    pub(crate) fn lost(context: Context, loss: Failure) -> Self {
        Self { transaction: Transaction::Lost(loss), ..Self::new(context) }
    }

    /// False also for a lost transaction, so that its client does not take it for committed.
    pub(crate) fn is_autocommit(&self) -> bool {
        matches!(self.transaction, Transaction::None)
    }

    pub(crate) fn loss(&self) -> Option<&Failure> {
        if let Transaction::Lost(loss) = &self.transaction { Some(loss) } else { None }
    }

    /// Answers a step of a lost transaction. Returns `None` if the step belongs to none.
    ///
    /// A failed COMMIT ends the transaction, because pools send nothing more. Other clients send
    /// ROLLBACK then, whose error would hide the first one.
    pub(super) fn answer_lost(&mut self, step: &Step) -> Option<Done> {
        let class = step.class();
        let loss = match self.loss() {
            Some(loss) => loss.clone(),
            None if self.context.has_failed_commit && class.is_end() => {
                lost(LOST, "its COMMIT has failed before")
            }
            None => {
                self.context.has_failed_commit &= class == Class::Blank;
                return None;
            }
        };
        self.end_lost(class);
        Some(if class == Class::Rollback {
            Done::Ran(Yield::default())
        } else {
            Done::Failed(loss)
        })
    }

    /// Ends a lost transaction if the statement that was just answered is its COMMIT or ROLLBACK.
    pub(super) fn end_lost(&mut self, class: Class) {
        if class.is_end() {
            self.transaction = Transaction::None;
            self.context.has_failed_commit = class == Class::Commit;
        }
    }

    /// Answers steps without a leader. Only the ROLLBACK of a lost transaction succeeds.
    pub(crate) fn refuse_steps(&mut self, steps: &[Step], unserved: &Failure) -> Vec<Done> {
        let mut succeeded = Vec::with_capacity(steps.len());
        let answer = |step: &Step| {
            let done = if !step.is_due(&succeeded, self.is_autocommit()) {
                Done::Skipped
            } else if step.kind == Kind::Describe && Class::of(&step.statement.sql).is_control() {
                Done::Described(Description::default())
            } else {
                self.answer_lost(step).unwrap_or_else(|| Done::Failed(unserved.clone()))
            };
            succeeded.push(done.has_succeeded());
            done
        };
        steps.iter().map(answer).collect()
    }

    /// Whether it holds the right to write, as far as it knows.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(&self.transaction, Transaction::Writing(ticket) if ticket.loss.get().is_none())
    }

    /// Whether all of it fits into a token.
    pub(crate) fn is_portable(&self) -> bool {
        self.is_autocommit() && self.texts.is_empty() && !self.context.has_temporary()
    }

    pub(super) fn view(&self) -> Option<&View> {
        let Transaction::Reading(reading) = &self.transaction else { return None };
        reading.snapshot.as_ref().map(|snapshot| &snapshot.view)
    }

    /// Whether it keeps files open.
    pub(super) fn has_connection(&self) -> bool {
        self.view().is_some() || self.context.has_temporary()
    }

    /// The memory that it takes between two requests.
    pub(super) fn bytes(&self) -> u64 {
        let opening = match &self.transaction {
            Transaction::Reading(reading) => reading.opening.as_slice(),
            _ => &[],
        };
        let texts = self.texts.values().chain(opening).map(|text| size_of::<String>() + text.len());
        let view = self.view().map_or(0, View::bytes);
        SESSION_BYTES + texts.sum::<usize>() as u64 + view + self.context.bytes()
    }
}
