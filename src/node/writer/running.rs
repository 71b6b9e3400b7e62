//! Runs client requests on the leader, and proposes their changes as log entries.
//!
//! SQL runs only once, on the leader, in the *draft*: a copy-on-write overlay of the database that
//! readers cannot see. Queued requests run there as one batch, and the changed pages become one
//! entry. A request that changes the schema or many rows gets an entry of its own. Callers get
//! their response once the entry is committed and applied, but the next batch does not wait for
//! that, and runs on top of the same draft.
//!
//! The draft becomes outdated if another node leads or a database is loaded in the meantime. The
//! leader then logs an empty entry in place of the changes, and the requests run again once that
//! entry is applied.

use std::io;
use std::sync::Arc;

use super::deposed::{DraftError, watch_leadership};
use super::detaching::DetachedUpload;
use super::disk_space::MARGIN_BYTES;
use super::entry::{ChangesLocation, build_entry};
use super::{Writer, snapshots};
use crate::common::settings::overrides_foreign_keys;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::common::{memory, os};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::StatementResult;
use crate::engine::running::{self, WorkPhase};
use crate::engine::write::apply::{self, Task};
use crate::engine::write::drafting::Drafted;
use crate::engine::write::wiping::draft_wipe;
use crate::node::loads::StagedBody;
use crate::node::messages::ConsensusEvent;
use crate::node::proposals::{
    ExecutedBatch, ExecutedRequest, PreparedEntry, Proposal, ReplyTo, WriteJob, WriterRequest,
};
use crate::node::requests::{Allowance, ProposeError};
use crate::node::sessions::request::SessionRequest;
use crate::node::undo_trimming::UndoTrimming;
use crate::replication::command::RecordedRequest;
use crate::replication::raft::EntryId;

/// Requests per entry. Trades the cost of an entry against the first request's latency.
const REQUESTS_PER_ENTRY: usize = 512;

/// Limit on entries in flight. New entries are built while earlier ones are synced.
const ENTRIES_AHEAD_MAX: usize = 16;

/// The number of waiting requests that justifies another entry while one is in flight. Each entry
/// costs a transaction on every node, so fewer requests are served faster by waiting and sharing
/// the next entry.
const REQUESTS_AHEAD_MIN: usize = 24;

/// Changes above this size go into a detached body (a file outside the log), because an entry is
/// held in memory several times, and the follower with the least memory must be able to apply it.
const CHANGES_IN_ENTRY_MAX: usize = 2 << 20;

/// The same limit under the smallest memory budget.
const CHANGES_IN_ENTRY_MIN: usize = 512 << 10;

/// An entry accepts no more requests once their recorded SQL exceeds this size.
const RECORDS_BYTES_MAX: usize = 1 << 20;

/// The limit on entries in flight under the smallest memory budget.
const ENTRIES_AHEAD_MIN: usize = 2;

/// A draft above this size is evicted so that the WAL can use its disk space, and the next requests
/// wait until its entries are applied. Entries of ordinary size stay below this even with the
/// maximum number in flight.
const DRAFT_BYTES_KEPT_MAX: u64 = 32 << 20;

impl Writer {
    /// Runs queued requests, up to the limit on entries in flight.
    pub(super) fn run_requests(&mut self) {
        let mut saver = self.saver();
        saver.has_new_requests = false;
        saver.drop_overdue();
        drop(saver);
        self.write_hold.take_if(|hold| hold.is_over());
        if self.poll_detached_body() {
            return;
        }
        if self.shared.consensus.is_leading() {
            self.run_as_leader();
        }
        // The leadership may also have ended while those requests ran.
        if self.detaching.is_none() {
            self.release_requests_unless_leading();
        }
    }

    fn run_as_leader(&mut self) {
        if self.serve_transaction() || self.detaching.is_some() {
            return;
        }
        if !self.machine.applied_state().has_chain() {
            self.begin_pages();
        } else {
            self.run_queued();
        }
    }

    fn run_queued(&mut self) {
        // Requests that did not fit into an entry start the next one immediately, so that both
        // entries share a sync.
        let mut is_cut_short = false;
        while self.can_run(is_cut_short) {
            let mut requests = self.next_requests();
            let first = self.propose_if_state(requests.remove(0));
            let first = first.and_then(|first| self.run_if_locks(first));
            let Some(first) = first.and_then(|first| self.refuse_if_stale(first)) else {
                self.put_back(requests);
                continue;
            };
            requests.insert(0, first);
            is_cut_short = self.run_together(requests);
            if self.detaching.is_some() || self.serve_transaction() {
                return;
            }
        }
    }

    /// Whether the next queued requests should run now. `is_cut_short` means that they were left
    /// over from the previous entry.
    fn can_run(&mut self, is_cut_short: bool) -> bool {
        if !self.shared.consensus.is_leading() || self.delays_writes() {
            return false;
        }
        self.saver().drop_overdue();
        if self.holds_writes() {
            return false;
        }
        let saver = self.saver();
        let (waiting, first) =
            (saver.requests.len(), saver.requests.front().and_then(WriterRequest::session_request));
        // Begin a new transaction immediately, so that its client's round trips overlap with the
        // sync of the last entry.
        let is_urgent = is_cut_short || first.is_some_and(SessionRequest::opens_transaction);
        let has_read = first.is_some_and(|session_request| session_request.read_at.is_some());
        let is_lock_request =
            saver.requests.front().is_some_and(|request| request.options.is_lock_request);
        drop(saver);
        if has_read || is_lock_request {
            // A transaction that has read and a lock request both depend on the committed database,
            // so no entry may be in flight.
            self.drop_draft_if_orphaned();
            return self.is_idle() && self.is_ready_to_run();
        }
        let waiting_min = if self.is_idle() || is_urgent { 1 } else { REQUESTS_AHEAD_MIN };
        waiting >= waiting_min && self.is_ready_to_run()
    }

    /// Whether no entry that this writer proposed is in flight.
    pub(super) fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_flight) == 1
    }

    /// Whether the writer may run a request now.
    pub(super) fn is_ready_to_run(&self) -> bool {
        let commit = self.saver().commit;
        let in_flight = Arc::strong_count(&self.in_flight) - 1;
        // A new draft starts from the database, so all proposed entries must be applied first.
        let is_ready = if self.drafter.can_draft_ahead() {
            in_flight < memory::scaled(ENTRIES_AHEAD_MAX).max(ENTRIES_AHEAD_MIN)
        } else {
            in_flight == 0 && self.machine.applied().index >= commit
        };
        is_ready
            && self.has_applied_cluster_state()
            && self.retry_at.is_none()
            && self.apply_pause.is_none()
    }

    /// Takes the next requests that can share an entry. A script runs alone.
    fn next_requests(&self) -> Vec<WriterRequest> {
        let mut saver = self.saver();
        let mut recorded = 0;
        let shares = |(position, request): &(usize, &WriterRequest)| {
            recorded += match &request.job {
                WriteJob::Batch(_) if request.options.is_lock_request || request.options.wipes => {
                    return false;
                }
                WriteJob::Batch(batch) => {
                    RecordedRequest::bytes(request.payload.len(), batch.statements.len())
                }
                WriteJob::Call(session_request)
                    if *position == 0 || session_request.read_at.is_none() =>
                {
                    session_request.recorded_bytes
                }
                WriteJob::Call(_) | WriteJob::Script(_) | WriteJob::State(_) => return false,
            };
            recorded <= memory::scaled(RECORDS_BYTES_MAX)
                && !request.is_killed()
                && !request.options.is_abandoned()
        };
        let count_max = if self.one_by_one > 0 { 1 } else { REQUESTS_PER_ENTRY };
        let count = saver.requests.iter().enumerate().take(count_max).take_while(shares).count();
        saver.requests.drain(..count.max(1)).collect()
    }

    /// Runs requests and proposes their entry. Returns whether some of them did not fit into it and
    /// were queued again.
    pub(super) fn run_together(&mut self, mut requests: Vec<WriterRequest>) -> bool {
        self.refuse_expired_tickets(&mut requests);
        if requests.is_empty() {
            return false;
        }
        for request in &mut requests {
            request.stamp = self.shared.next_stamp(&mut self.seed);
        }
        let began = os::now();
        self.shared.running.note_writing(began);
        self.space.failed_space_check = false;
        let drafted = self.draft(&requests).and_then(|(parts, count)| {
            let admitted = self.admit(&parts, &requests[..count]).map_err(DraftError::Fault);
            admitted.inspect_err(|_| self.drafter.discard()).map(|()| (parts, count))
        });
        running::write_for(None);
        self.checkpoints.add_apply_time(os::since(began));
        let (parts, count) = match drafted {
            Ok((parts, count))
                if requests[..request_count(&parts)].iter().all(WriterRequest::begin_commit) =>
            {
                (parts, count)
            }
            // The changes of a killed request cannot be separated from those of the others.
            _ if requests.iter().any(WriterRequest::is_killed) => {
                self.roll_back_killed(requests);
                return false;
            }
            Err(DraftError::Deposed) => {
                self.refuse_as_deposed(requests);
                return false;
            }
            Err(DraftError::Fault(fault)) if requests.len() == 1 => {
                self.refuse_first(requests, &fault);
                return false;
            }
            _ => {
                // Run them one by one to find the request that caused the fault.
                self.one_by_one = requests.len();
                self.put_back(requests);
                return false;
            }
        };
        self.one_by_one = self.one_by_one.saturating_sub(1);
        let is_cut_short = count < requests.len();
        self.put_back(requests.split_off(count));
        if request_count(&parts) < count
            && let Some(unlogged) = requests.pop()
        {
            self.keep_transaction_open(unlogged);
        }
        self.propose_parts(requests, parts);
        is_cut_short
    }

    /// Drops the draft in which the requests ran. Killed requests fail, and the others are queued
    /// again.
    fn roll_back_killed(&mut self, mut requests: Vec<WriterRequest>) {
        self.drafter.discard();
        for killed in requests.extract_if(.., |request| request.is_killed()) {
            killed.refuse_killed(&self.shared);
        }
        self.put_back(requests);
    }

    /// Proposes an entry for each of the one or two parts of a draft.
    fn propose_parts(&mut self, mut requests: Vec<WriterRequest>, mut parts: Vec<Drafted>) {
        let Some(drafted) = parts.pop() else { return };
        // Only one entry at a time can wait for its detached body, so the first part stores its
        // changes inline.
        let before =
            parts.pop().map(|before| before.all_changes().map(|changes| (before, changes)));
        let (before, location) = match (before.transpose(), self.store_changes(&drafted)) {
            (Ok(before), Ok(location)) => (before, location),
            (Err(error), _) | (_, Err(error)) => {
                self.drafter.discard();
                drop(drafted);
                return self.refuse_first(requests, &Fault::unwritable(&error));
            }
        };
        if let Some((before, changes)) = before {
            let requests = requests.drain(..before.applied.len()).collect();
            self.propose(build_entry(requests, before, &ChangesLocation::Inline(changes)), None);
        }
        let mut prepared = build_entry(requests, drafted, &location);
        if planted(InjectedBug::CommitAnsweredEarly) {
            let commits = prepared.ran.extract_if(.., |ran| ran.request.continues());
            commits.for_each(|ran| ran.request.answer_without_entry());
        }
        match location {
            ChangesLocation::Inline(_) => self.propose(prepared, None),
            ChangesLocation::InBody(staged) => {
                // Make the requests killable again, because on a slow link the transfer blocks
                // other writes for a long time.
                prepared.ran.iter().for_each(|ran| ran.request.cancel_commit(WorkPhase::Writing));
                self.detaching =
                    Some(DetachedUpload::start(prepared, staged, &os::lock(&self.saver)));
            }
        }
    }

    /// Checks that the disk has space for the entries of a draft.
    fn admit(&mut self, parts: &[Drafted], requests: &[WriterRequest]) -> Result<(), Fault> {
        let [before @ .., drafted] = parts else { return Ok(()) };
        let bytes_of = |part: &Drafted| part.bytes().map_err(|error| Fault::unreadable(&error));
        let bytes = bytes_of(drafted)?;
        if self.drafter.disk_bytes()
            > DRAFT_BYTES_KEPT_MAX.min(self.shared.writer.disk_space().free_bytes / 8)
        {
            self.drafter.evict();
        }
        let body_bytes = if bytes > changes_in_entry_max() { bytes } else { 0 };
        let logged_bytes = bytes + before.first().map_or(Ok(0), bytes_of)?;
        // A rolled-back statement leaves its rows in free pages, which are not worth trimming the
        // undo log for.
        let last = drafted.applied.last().and_then(|applied| applied.outcomes.last());
        let has_failed =
            last.is_some_and(|outcome| matches!(outcome.result, StatementResult::Failed(_)));
        let keeps_undo = (has_failed && bytes > MARGIN_BYTES)
            || requests.iter().any(|request| request.undo_use == UndoTrimming::Keep);
        let undo_policy = if keeps_undo { UndoTrimming::Keep } else { UndoTrimming::MayShorten };
        self.check_space_for(drafted, (logged_bytes, body_bytes), undo_policy)
    }

    fn store_changes(&self, drafted: &Drafted) -> io::Result<ChangesLocation> {
        if drafted.bytes()? > changes_in_entry_max() {
            let body_refs = Arc::clone(&self.saver().bodies.body_refs);
            return StagedBody::from_changes(&body_refs, &mut drafted.changes())
                .map(ChangesLocation::InBody);
        }
        drafted.all_changes().map(ChangesLocation::Inline)
    }

    /// The implementation of [`Self::draft`], which must check afterwards whether the requests were
    /// interrupted.
    pub(super) fn run_in_draft(
        &mut self,
        requests: &[WriterRequest],
    ) -> Result<(Vec<Drafted>, usize), Fault> {
        let state = self.shared.writer.cluster_state.get();
        let (base, source) = self.machine.split();
        let callback =
            &mut snapshots::statement_callback(&self.saver, source, watch_leadership(&self.shared));
        let mut all = Vec::with_capacity(requests.len());
        for &WriterRequest { stamp, ref job, ref options, ref work, .. } in requests {
            all.push(match job {
                WriteJob::Batch(batch) if options.wipes => {
                    let task = Task { id: EntryId::default(), stamp, batch };
                    let request = apply::DraftRequest::Batch(task, None, work);
                    let is_killed = || requests[0].is_killed();
                    let drafted =
                        draft_wipe(&mut self.drafter, base, request, &is_killed, callback)?;
                    return Ok((vec![drafted], 1));
                }
                WriteJob::Batch(batch) => {
                    let (task, key) = (Task { id: EntryId::default(), stamp, batch }, &options.key);
                    // Decided here, because only the writer has applied all earlier entries.
                    let is_overridden = options.is_from_flag && overrides_foreign_keys(&state);
                    let client = options.client_options.filter(|_| !is_overridden);
                    let keyed = |key| apply::DraftRequest::Keyed(task, key, client, work);
                    key.as_deref().map_or(apply::DraftRequest::Batch(task, client, work), keyed)
                }
                WriteJob::Call(session_request) => {
                    apply::DraftRequest::Call(stamp, &session_request.call, work)
                }
                WriteJob::Script(staged) => {
                    running::write_for(work.clone());
                    let drafted = self.drafter.draft_script_with(
                        base,
                        stamp,
                        staged.path(),
                        options.existing_tables,
                        callback,
                    )?;
                    return Ok((vec![drafted], 1));
                }
                WriteJob::State(_) => unreachable!("it needs no draft"),
            });
        }
        // `true` gives a request that changes the schema or many rows an entry of its own.
        let (parts, results) = self.drafter.draft_entries(base, &all, true, callback)?;
        let logged = request_count(&parts);
        let logged_calls =
            requests[..logged].iter().filter_map(WriterRequest::session_request).count();
        let count = logged + results.len() - logged_calls;
        for (session_request, result) in
            requests.iter().filter_map(WriterRequest::session_request).zip(results)
        {
            *os::lock(&session_request.result) = Some(result);
        }
        Ok((parts, count))
    }

    /// Proposes a prepared entry. `staged` is its detached body, if it has one.
    pub(super) fn propose(&mut self, prepared: PreparedEntry, staged: Option<Arc<StagedBody>>) {
        let PreparedEntry { mut command, body, ran } = prepared;
        // Use the current time, because no reader has seen these changes yet, and so the historical
        // state at an earlier time must not include them.
        command.stamp.unix_milliseconds = self.shared.next_stamp(&mut self.seed).unix_milliseconds;
        for ExecutedRequest { request, .. } in &ran {
            self.shared.remove_in_flight(request.bytes);
        }
        let results = ran.iter().map(ExecutedRequest::bytes).sum();
        let (_memory, in_flight) = (memory::work().record(results), Arc::clone(&self.in_flight));
        let ticket_terms = ran.iter().filter_map(|ran| ran.request.ticket_term());
        let required_term = ticket_terms.chain(self.required_term).min();
        let reply = ReplyTo::Each(ExecutedBatch {
            ran,
            under_way: Some(in_flight),
            required_term,
            is_outdated: false,
            _memory,
        });
        let allowance = Allowance::Reserve;
        // Keep a reference, so that a refused entry's file is not deleted under the consensus lock.
        let _kept = staged.as_ref().map(Arc::clone);
        let proposal = Proposal { command, body, reply, staged, allowance };
        self.consensus.propose(proposal);
    }

    /// Proposes or fails the entry whose detached body was being sent, if that transfer has ended.
    /// Returns true while it is still running.
    fn poll_detached_body(&mut self) -> bool {
        let Some(mut detaching) = self.detaching.take() else { return false };
        let is_held = detaching.is_held(&self.saver());
        let mut requests = detaching.entry.ran.iter().map(|ran| &ran.request);
        if requests.any(|request| {
            if is_held == Ok(true) { !request.begin_commit() } else { request.is_killed() }
        }) {
            let sha256 = detaching.staged.sha256().to_owned();
            self.saver().send_event(ConsensusEvent::WithdrawBody { sha256 });
            self.roll_back_killed(detaching.entry.ran.into_iter().map(|ran| ran.request).collect());
            return false;
        }
        match is_held {
            Ok(false) => self.detaching = Some(detaching),
            Ok(true) => self.propose(detaching.entry, Some(detaching.staged)),
            // Small writes may have shared the entry with the write that does not fit, so retry
            // them one by one.
            Err(ProposeError::NoRoom(_)) if detaching.entry.ran.len() > 1 => {
                self.drafter.discard();
                self.one_by_one = detaching.entry.ran.len();
                self.put_back(detaching.entry.ran.into_iter().map(|ran| ran.request).collect());
            }
            Err(error) => {
                self.drafter.discard();
                for ExecutedRequest { request, .. } in detaching.entry.ran {
                    request.refuse(&self.shared, error.clone());
                }
            }
        }
        self.detaching.is_some()
    }

    /// Requeues requests whose draft was outdated.
    pub(super) fn run_again(&mut self, runs: ExecutedBatch) {
        self.drafter.discard();
        let requests = runs.ran.into_iter().map(|ran| ran.request).collect::<Vec<_>>();
        for request in &requests {
            self.shared.add_in_flight(request.bytes);
        }
        self.put_back(requests);
    }

    /// Puts requests back at the front of their queues, in their original order.
    pub(super) fn put_back(&mut self, requests: Vec<WriterRequest>) {
        let mut saver = self.saver();
        for request in requests.into_iter().rev() {
            request.cancel_commit(WorkPhase::Waiting);
            saver.queue_of(&request).push_front(request);
        }
    }

    /// Fails the first request and requeues the others, which may still succeed. If the disk was
    /// full and space could be freed, the first request is requeued too, unless it belonged to an
    /// open transaction.
    pub(super) fn refuse_first(&mut self, mut requests: Vec<WriterRequest>, fault: &Fault) {
        self.put_back(requests.split_off(requests.len().min(1)));
        let Some(mut request) = requests.pop() else { return };
        let is_full = fault.kind == FaultKind::DiskFull;
        let lacks_advice = is_full && !self.space.failed_space_check;
        if is_full && self.gain_space(&mut request) && !request.continues() {
            return self.put_back(vec![request]);
        }
        let advice = lacks_advice.then(|| self.shared.space.manager_advice(&self.space.dir));
        let text = format!("nothing was written: {fault}{}", advice.unwrap_or_default());
        let error = match fault.kind {
            FaultKind::Stopped => ProposeError::Stopped,
            _ => ProposeError::from_fault(fault, text),
        };
        request.refuse(&self.shared, error);
    }
}

/// Returns how many requests the parts contain.
fn request_count(parts: &[Drafted]) -> usize {
    parts.iter().map(|part| part.applied.len()).sum()
}

fn changes_in_entry_max() -> u64 {
    memory::scaled(CHANGES_IN_ENTRY_MAX).max(CHANGES_IN_ENTRY_MIN) as u64
}
