//! Serves the transaction that is open in the draft, and takes it away when it must end.
//!
//! The draft alone knows whether a transaction is open. Whatever drops the draft, such as a restore
//! or another leader's entry, so rolls the transaction back.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Writer;
use crate::command::Asked;
use crate::db::calls::{CallResult, CallEnd};
use crate::db::session::{SessionStepResult, StepError};
use crate::injected_bug::{InjectedBug, planted};
use crate::node::board::Holding;
use crate::node::proposals::Request;
use crate::node::requests::ProposeError;
use crate::node::sessions::errand::{Errand, LOST, Ticket, lost};
use crate::node::sessions::tenure::{Next, Tenure};
use crate::os;
use crate::raft::Term;

/// The waiting writes that `/status` names.
const WAITERS_SHOWN: usize = 16;

const DROPPED: &str = "the database was restored, the leader has changed, or the disk was full";

const STALE: &str = "database is locked: another write has committed since this transaction began \
                     to read; roll back and run it again, or use BEGIN IMMEDIATE";

/// How often the writer looks at an open transaction while somebody waits.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

/// The transaction that has the right to write.
pub(super) struct OpenTransaction {
    ticket: Weak<Ticket>,
    term: Term,
    tenure: Tenure,
    /// Its first call. That has read entries in flight, so its answer waits until they are applied.
    unanswered: Option<Request>,
    /// The number of waiting writes in the shared state.
    shown: usize,
}

impl OpenTransaction {
    fn is(&self, ticket: &Arc<Ticket>) -> bool {
        self.ticket.as_ptr() == Arc::as_ptr(ticket)
    }
}

impl Writer {
    /// Runs the calls of the open transaction. Returns whether one is still open.
    pub(super) fn serve_transaction(&mut self) -> bool {
        loop {
            self.watch_transaction();
            let next = self.saver().continuing.pop_front();
            let Some(request) = next else {
                // No write has begun behind an open transaction, so a read need not wait for it.
                if self.transaction.is_some() {
                    self.saver().drop_old_looks();
                }
                break;
            };
            let ticket = &request.errand().expect("only sessions continue").ticket;
            if !self.transaction.as_ref().is_some_and(|open| open.is(ticket)) {
                request.refuse(&self.board, ProposeError::Refused(DROPPED.to_owned()));
            } else if self.shows_only_committed() {
                self.run_together(vec![request]);
            } else {
                self.saver().continuing.push_front(request);
                break;
            }
        }
        self.transaction.is_some()
    }

    fn shows_only_committed(&self) -> bool {
        self.machine.is_caught_up() || planted(InjectedBug::ShowsUncommitted)
    }

    /// Deals with a call that has run and is in no entry.
    pub(super) fn note_unlogged(&mut self, request: Request) {
        let errand = request.errand().expect("only a session's call stays out of the entry");
        let now = os::now();
        if errand.call.continues
            && let Some(open) = &mut self.transaction
        {
            open.tenure.note_answer(now);
            return request.answer_without_entry();
        }
        let ticket = Arc::downgrade(&errand.ticket);
        let (sender, since) = (errand.ticket.sender.clone(), os::wall_clock());
        let holding = Holding { sender, since, waiting: 0, waiters: Vec::new() };
        self.board.writer.holding.set(Some(holding));
        let shows_nothing = errand.call.rest().iter().all(|step| step.class().is_control());
        let (term, tenure) = (self.board.consensus.with_raft(|view| view.term), Tenure::new(now));
        let mut open =
            OpenTransaction { ticket, term, tenure, unanswered: Some(request), shown: 0 };
        if shows_nothing && let Some(request) = open.unanswered.take() {
            request.answer_without_entry();
        }
        self.transaction = Some(open);
    }

    /// Answers, ends or forgets the transaction as its state asks.
    pub(super) fn watch_transaction(&mut self) {
        let Some(mut open) = self.transaction.take() else { return };
        self.drop_draft_if_orphaned();
        let is_own_term = self.board.consensus.with_raft(|view| view.term) == open.term;
        let ticket = open.ticket.upgrade();
        let loss = if self.machine.is_in_transaction() && is_own_term && ticket.is_some() {
            self.time(&mut open)
        } else {
            Some(lost(LOST, DROPPED))
        };
        let Some(loss) = loss else {
            self.transaction = Some(open);
            return;
        };
        if self.machine.is_in_transaction() {
            self.machine.drop_draft();
        }
        self.board.writer.holding.set(None);
        if let Some(request) = open.unanswered {
            // Its client has seen nothing, so it can simply run again.
            self.put_back(vec![request]);
        } else if let Some(ticket) = ticket
            && loss.code != LOST
        {
            log::warn!("a client at {}: {}", ticket.sender.address, loss.message);
            ticket.loss.get_or_init(|| loss);
        }
    }

    /// Returns the loss of a transaction that has exceeded a limit.
    fn time(&self, open: &mut OpenTransaction) -> Option<StepError> {
        let now = os::now();
        if open.unanswered.is_some()
            && self.shows_only_committed()
            && let Some(request) = open.unanswered.take()
        {
            open.tenure.note_answer(now);
            request.answer_without_entry();
        }
        let saver = self.saver();
        open.tenure.note_waiters(!saver.requests.is_empty(), now);
        if std::mem::replace(&mut open.shown, saver.requests.len()) != open.shown {
            let waiters = saver.requests.iter().take(WAITERS_SHOWN).map(Request::user).collect();
            if let Some(shown) = &mut *self.board.writer.holding.edit() {
                (shown.waiting, shown.waiters) = (open.shown, waiters);
            }
        }
        let mut calls = saver.continuing.iter().filter_map(Request::errand);
        let next = match calls.find(|errand| open.is(&errand.ticket)).map(|it| &it.call.rest()[0]) {
            _ if open.unanswered.is_some() => return None,
            None => Next::Nothing,
            Some(step) if step.class().is_end() => Next::End,
            Some(_) => Next::Statement,
        };
        let overrun = open.tenure.overrun(&self.sessions.limits.get(), next, now)?;
        Some(lost("TRANSACTION_TIMEOUT", &overrun.to_string()))
    }

    /// Drops a draft that builds on an entry which the log has refused.
    pub(super) fn drop_draft_if_orphaned(&mut self) {
        if self.is_idle() && self.detaching.is_none() && !self.machine.is_caught_up() {
            self.machine.drop_draft();
        }
    }

    /// Whether somebody waits for what becomes of the open transaction.
    pub(super) fn is_transaction_awaited(&self) -> bool {
        self.transaction.as_ref().is_some_and(|open| {
            open.shown > 0 || open.unanswered.is_some() || !self.saver().continuing.is_empty()
        })
    }

    /// Fails the first write of a transaction whose snapshot is outdated. Returns it if it may run.
    /// No entry may be in flight.
    pub(super) fn refuse_if_stale(&self, request: Request) -> Option<Request> {
        let changed = self.machine.standing().changed;
        let is_stale = |it: &&Errand| it.read_at.is_some_and(|read_at| read_at != changed);
        let stale = request.errand().filter(is_stale);
        let Some(Errand { call, called, .. }) = stale else { return Some(request) };
        if planted(InjectedBug::WritesOnStaleRead) {
            return Some(request);
        }
        *os::lock(called) = Some(CallResult {
            done: vec![SessionStepResult::Failed(StepError::new("SQLITE_BUSY", STALE))],
            context: call.context.after_failure(&call.rest()[0].statement.sql),
            results: call.results,
            end: CallEnd::Stale,
            asked: Asked::default(),
        });
        request.answer_without_entry();
        None
    }
}
