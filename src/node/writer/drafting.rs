//! Runs requests in the draft, the leader's copy-on-write overlay of the database, for as long as
//! this node leads.
//!
//! The writer applies no entries while it runs a statement. A former leader that continued a long
//! statement would fall behind while it still looked healthy, and could even be elected again.
//!
//! A cancelled request has written nothing, so it fails with `NotLeader` and is forwarded to the
//! next leader. The exception is a statement that has blocked the writer throughout an operator's
//! `stepdown`. Such a statement is killed, because it would block the next leader too.
//!
//! A script whose upload is not complete is cancelled in the same way whenever the writer is needed
//! for something else. Its uploader then submits it again (see `uploaded_script`).

use std::time::Duration;

use super::inbox::Inbox;
use super::store::Store;
use crate::common::settings::overrides_foreign_keys;
use crate::common::{memory, os};
use crate::engine::run::fault::Fault;
use crate::engine::running::{self, RunningWork};
use crate::engine::write::apply::{ClientOptions, DraftRequest, Task};
use crate::engine::write::drafting::{DraftBase, Drafted, Drafter, PauseHook};
use crate::engine::write::wiping::draft_wipe;
use crate::node::shared::SharedState;
use crate::node::write_request::{SqlOptions, WriteKind, WriteRequest};
use crate::replication::raft::EntryId;

/// Changes above this size go into a detached body (a file outside the log), because an entry is
/// held in memory several times, and the follower with the least memory must be able to apply it.
const CHANGES_IN_ENTRY_MAX: usize = 2 << 20;

/// The same limit under the smallest memory budget.
const CHANGES_IN_ENTRY_MIN: usize = 512 << 10;

/// How long a statement keeps running while no new leader is known. A cancelled request cannot be
/// forwarded before then, and there is nothing to apply. This is enough for an election with the
/// default timeout.
const SUCCESSOR_WAIT_MAX: Duration = Duration::from_secs(3);

/// The reason why running requests produced no entries.
pub(super) enum DraftError {
    /// The leadership ended while the requests ran, or an incomplete script had to stop.
    Cancelled,
    Fault(Fault),
}

/// The changes and outcomes of the first `count` of some requests.
pub(super) struct Draft {
    /// One part for each entry. There are two if the last request needs an entry of its own, and
    /// each follow-up adds one.
    pub(super) parts: Vec<Drafted>,
    /// The writes that have followed the only request. See `leader::series`.
    pub(super) follow_ups: Vec<WriteRequest>,
    /// How many requests have run. The last one is in no part if its transaction is still open.
    pub(super) count: usize,
}

impl Draft {
    /// Returns how many requests the parts contain, without the follow-ups.
    pub(super) fn logged(&self) -> usize {
        self.parts.iter().map(|part| part.applied.len()).sum::<usize>() - self.follow_ups.len()
    }
}

/// Whether changes of this size are too large for an entry, and go into a detached body.
pub(super) fn needs_body(bytes: u64) -> bool {
    bytes > memory::scaled(CHANGES_IN_ENTRY_MAX).max(CHANGES_IN_ENTRY_MIN) as u64
}

/// Runs as many of `requests` as fit into one entry. A statement that fails is part of the result,
/// not an error.
pub(super) fn run(
    store: &mut Store,
    shared: &SharedState,
    requests: &[WriteRequest],
) -> Result<Draft, DraftError> {
    let watch = watch_upload(requests, store.inbox().received());
    let drafted = store.run_sql(watch, watch_leadership(shared), |drafter, base, pause| {
        run_in(drafter, base, pause, shared, requests)
    });
    // A script can fail before its upload does, and an upload that fails must leave no entry.
    let mut was_interrupted = requests.iter().any(|request| request.incomplete_script().is_some());
    for work in requests.iter().filter_map(|request| request.work.as_ref()) {
        was_interrupted |= work.take_interruption();
    }
    // Even a successful result cannot be used, because a virtual table may have ignored the
    // interruption.
    if was_interrupted {
        store.discard_draft();
        return Err(DraftError::Cancelled);
    }
    drafted.map_err(DraftError::Fault)
}

fn run_in(
    drafter: &mut Drafter,
    base: DraftBase<'_>,
    pause: PauseHook<'_>,
    shared: &SharedState,
    requests: &[WriteRequest],
) -> Result<Draft, Fault> {
    let alone = |drafted| Draft { parts: vec![drafted], follow_ups: Vec::new(), count: 1 };
    let mut all = Vec::with_capacity(requests.len());
    for request @ &WriteRequest { stamp, ref kind, ref work, .. } in requests {
        let task = |batch| Task { id: EntryId::default(), stamp, batch };
        all.push(match kind {
            WriteKind::Sql(statements, SqlOptions { key: Some(key), client, .. }) => {
                DraftRequest::Keyed(task(&statements.batch), key, *client, work)
            }
            WriteKind::Sql(statements, options) | WriteKind::Locks(statements, options) => {
                DraftRequest::Batch(task(&statements.batch), options.client, work)
            }
            WriteKind::Barrier(statements, _) => {
                DraftRequest::Batch(task(&statements.batch), None, work)
            }
            WriteKind::ForeignKeysFlag(statements) => {
                // Decided here, because only the writer has applied all earlier entries.
                let applies = !overrides_foreign_keys(&shared.writer.cluster_state.get());
                let client = ClientOptions { new_foreign_keys: Some(true), stops_on_error: false };
                DraftRequest::Batch(task(&statements.batch), applies.then_some(client), work)
            }
            WriteKind::Call(session_request) => {
                DraftRequest::Call(stamp, &session_request.call, work)
            }
            WriteKind::Wipe(statements) => {
                let label = DraftRequest::Batch(task(&statements.batch), None, work);
                return draft_wipe(drafter, base, label, &|| request.is_killed(), pause).map(alone);
            }
            WriteKind::Script(script, options, _) => {
                running::write_for(work.clone());
                let (mut text, existing) = (script.reader(), options.existing_tables);
                let drafted = drafter.draft_script_with(base, stamp, &mut text, existing, pause);
                return drafted.map(alone);
            }
            WriteKind::State(_) => unreachable!("it needs no draft"),
        });
    }
    // `true` gives a request that changes the schema or many rows an entry of its own.
    let (parts, results) = drafter.draft_entries(base, &all, true, pause)?;
    let mut draft = Draft { parts, follow_ups: Vec::new(), count: 0 };
    let logged = draft.logged();
    let logged_calls = requests[..logged].iter().filter_map(WriteRequest::session_request).count();
    draft.count = logged + results.len() - logged_calls;
    for (session_request, result) in
        requests.iter().filter_map(WriteRequest::session_request).zip(results)
    {
        *os::lock(&session_request.result) = Some(result);
    }
    Ok(draft)
}

/// Returns a closure to call in each pause. Until the upload of a script is complete, it cancels
/// that script if the upload fails or the writer is needed. The inbox has `received` messages now.
fn watch_upload(requests: &[WriteRequest], received: u64) -> impl FnMut(&Inbox) {
    let mut incomplete = requests.first().and_then(WriteRequest::incomplete_script);
    move |inbox: &Inbox| {
        if incomplete.take_if(|script| script.is_complete()).is_some() {
            // The work was shown as receiving, and blocks other writes from now on.
            running::write_for(running::current());
        } else if incomplete
            .is_some_and(|script| script.has_failed() || !inbox.is_idle_since(received))
        {
            running::with_current(RunningWork::interrupt);
        }
    }
}

/// Returns a closure to call periodically during a statement. It cancels the statement once the
/// current leadership has ended.
fn watch_leadership(shared: &SharedState) -> impl FnMut() {
    let current_term = || shared.consensus.with_raft(|view| view.term);
    let (term, mut deposed_at) = (current_term(), None);
    move || {
        if shared.consensus.is_leading() && current_term() == term {
            return;
        }
        let waited = os::since(*deposed_at.get_or_insert_with(os::now));
        if shared.consensus.has_leader() || waited >= SUCCESSOR_WAIT_MAX {
            cancel_current_work(shared);
        }
    }
}

fn cancel_current_work(shared: &SharedState) {
    running::with_current(|work: &RunningWork| {
        if shared.blocker_at_stepdown.get() == Some(work.id) {
            log::warn!("killing the write {}, because it has outlasted a stepdown", work.id);
            shared.running.kill(work, running::KillCause::Transfer);
        } else {
            work.interrupt();
        }
    });
}
