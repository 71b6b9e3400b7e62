//! Keeps a session's entry in the node's list of running work, from which users can inspect and
//! kill it.
//!
//! A transaction keeps one work id through all its requests. The statements after a commit or a
//! rollback get a new id. A kill also fails the remaining statements of the request, because they
//! may rely on the work that was killed.

use std::sync::Arc;

use super::batch::BatchProgress;
use crate::common::util::error_code::KILLED_STEP;
use crate::engine::running::{
    self, ListedWork, WorkClient, WorkKind, WorkList, WorkPhase, WorkSql,
};
use crate::engine::session::StepError;

/// A session's entry in the list of running work.
#[derive(Default)]
pub(crate) struct SessionWork {
    /// The client of the current request. `None` between requests.
    client: Option<WorkClient>,
    listed: Option<ListedWork>,
    /// Whether a transaction was open before the latest step.
    pub(super) is_transaction: bool,
    /// After a kill, the error for the remaining steps of the request.
    pub(super) refusal: Option<StepError>,
}

impl SessionWork {
    /// Makes this session's work the current work of this thread, until [`Self::end_request`].
    pub(crate) fn begin_request(&mut self, client: WorkClient) {
        if let Some(work) = &self.listed {
            let mut facts = work.facts();
            (facts.phase, facts.client.tag) = (WorkPhase::Running, client.tag);
        }
        running::set_current(self.listed.as_deref().cloned());
        self.client = Some(client);
    }

    /// Shows the next step in the list. `is_open` is whether that step is part of a transaction.
    pub(super) fn show(&mut self, list: &WorkList, progress: &BatchProgress, is_open: bool) {
        self.is_transaction = is_open;
        let (Some(client), None) = (&self.client, &self.refusal) else { return };
        let work = self.listed.get_or_insert_with(|| list.begin(WorkKind::Query, client.clone()));
        work.note_statement(&progress.steps[progress.done.len()].statement);
        let mut facts = work.facts();
        facts.sql = WorkSql::Steps(Arc::downgrade(&progress.steps));
        if is_open {
            facts.kind = WorkKind::Transaction;
        }
    }

    /// Keeps the last statement of a batch visible in the list while its transaction is idle.
    pub(in crate::node) fn show_last(&self, progress: &BatchProgress) {
        if let Some((work, last)) = self.listed.as_ref().zip(progress.steps.last()) {
            work.show_text(&last.statement.sql);
        }
    }

    /// Removes the work from the list if it was killed, committed or rolled back. Fails if it was
    /// killed.
    pub(super) fn finish_if_over(&mut self, is_open: bool) -> Result<(), String> {
        let Some(work) = &self.listed else { return Ok(()) };
        let has_ended = !is_open && (self.is_transaction || !work.is_open());
        if has_ended || work.is_killed() { self.finish() } else { Ok(()) }
    }

    /// Removes the work from the list. Fails with the kill's message if it was killed.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.listed.take().map_or(Ok(()), |work| work.finish()).inspect_err(|error| {
            self.refusal = self.client.is_some().then(|| StepError::new(KILLED_STEP, error));
        })
    }

    /// Ends a request. A transaction that `is_open` stays in the list as idle.
    pub(in crate::node) fn end_request(&mut self, is_open: bool) {
        (self.client, self.refusal, self.is_transaction) = (None, None, is_open);
        self.listed.take_if(|_| !is_open);
        if let Some(work) = &self.listed {
            let mut facts = work.facts();
            (facts.kind, facts.phase) = (WorkKind::Transaction, WorkPhase::Idle);
        }
        running::set_current(None);
    }
}
