//! Runs sessions for the API, and waits where they need another thread.

use std::sync::Arc;
use std::time::Duration;

use super::{Handle, Inner, writes};
use crate::command::Statement;
use crate::db::session::{SessionStepResult, SessionStep};
use crate::node::board::Holding;
use crate::node::messages::Order;
use crate::node::proposals::Request;
use crate::node::requests::{Allowance, AnswerReceiver, Level, ProposeError};
use crate::node::sessions::errand::Errand;
use crate::node::sessions::session::{Need, Progress, Session, SessionError, Visit};
use crate::node::sessions::table::SessionKey;
use crate::node::sessions::tenure::SessionLimits;
use crate::stats;

/// The sessions, for `/status`.
pub(crate) struct SessionsStatus {
    pub(crate) limits: SessionLimits,
    pub(crate) kept: usize,
    pub(crate) bytes: u64,
    pub(crate) holding: Option<Holding>,
}

impl Handle {
    pub(crate) fn limit_sessions(&self, limits: SessionLimits) {
        self.inner.sessions.limits.set(limits);
    }

    /// Whether the cluster enforces foreign keys on rqlite's routes.
    pub(crate) fn has_foreign_keys(&self) -> bool {
        self.inner.board.writer.disk().foreign_keys
    }

    /// Keeps a session until its next request.
    pub(crate) fn keep_session(&self, mut session: Session, user: Option<&str>) -> SessionKey {
        if session.is_autocommit() || session.loss().is_some() {
            session.pass = None;
        }
        self.inner.sessions.put(session, user, self.term())
    }

    /// Takes a kept session. Returns `None` if it has expired, or if another leader had it.
    pub(crate) fn take_session(&self, key: SessionKey, user: Option<&str>) -> Option<Session> {
        self.inner.sessions.take(key, user, self.term())
    }

    pub(crate) fn sessions(&self) -> SessionsStatus {
        let (limits, (kept, bytes)) =
            (self.inner.sessions.limits.get(), self.inner.sessions.size());
        SessionsStatus { limits, kept, bytes, holding: self.inner.board.writer.holding.get() }
    }
}

impl Session {
    /// Runs a batch on the leader, and returns a result for each step.
    pub(crate) fn run_steps(
        &mut self,
        node: &Handle,
        steps: Vec<SessionStep>,
        visit: &mut Visit,
        wait_max: Duration,
    ) -> Result<Vec<SessionStepResult>, SessionError> {
        let (Inner { board, readers, .. }, mut progress) = (&*node.inner, Progress::new(steps));
        self.pass.get_or_insert_with(|| board.turnstile.enter());
        // Even a statement that is only compiled needs the tables that earlier leaders made.
        node.await_leader(Level::Weak, wait_max).map_err(SessionError::Read)?;
        loop {
            match self.advance(&mut progress, visit, (board, readers))? {
                Need::Nothing => return Ok(progress.done),
                Need::Freshness => {
                    // A lone node applies each write before it answers, unless a fault stalls it.
                    if board.consensus.needs.get().has_others || board.writer.fault.get().is_some()
                    {
                        let fresh = node.await_leader(Level::Linearizable, wait_max);
                        fresh.map_err(SessionError::Read)?;
                    }
                    visit.is_fresh = true;
                }
                Need::Writer(errand) => {
                    let answer = stats::timed_write(|| have_run(node, &errand, wait_max));
                    self.absorb((&mut progress, visit), &errand, answer)?;
                }
            }
        }
    }

    /// Ends a session. The next write need not wait until the writer notices that.
    pub(crate) fn close(mut self, node: &Handle, visit: &mut Visit, wait_max: Duration) {
        if self.is_writing() {
            let rollback = vec![SessionStep::new(Statement::plain("ROLLBACK"))];
            // If this fails, the transaction ends with the session.
            drop(self.run_steps(node, rollback, visit, wait_max));
        }
    }
}

fn have_run(node: &Handle, errand: &Arc<Errand>, wait_max: Duration) -> Result<(), ProposeError> {
    node.check_ready()?;
    node.check_fault(false)?;
    let commits = errand.call.rest().iter().any(|step| step.class().commits());
    let may_commit = commits || !(errand.call.continues || errand.opens());
    let _under_way = may_commit.then(|| Arc::clone(&node.inner.board.writes));
    let submit = || writes::wait(&node.inner.board, &node.inner.send_errand(errand)?, wait_max);
    let first = submit();
    // A transaction does not survive the first attempt.
    let answer = if writes::is_short_now(&first) && !errand.call.continues {
        crate::memory::lend_to_writer(submit).unwrap_or(first)
    } else {
        first
    };
    answer.map(drop)
}

impl Inner {
    pub(in crate::node) fn send_errand(
        &self,
        errand: &Arc<Errand>,
    ) -> Result<AnswerReceiver, ProposeError> {
        // An open transaction was admitted at its start, and its COMMIT is checked again.
        if !errand.call.continues {
            self.board.admit_bytes(0, Allowance::Usual)?;
        }
        let (reply, answer) = oneshot::channel();
        let request = Request::of_errand(Arc::clone(errand), reply);
        self.orders.send(Order::Run(request)).map_err(|_| ProposeError::Stopped)?;
        Ok(answer)
    }
}
