//! Turns a draft into log entries, hands them to Raft, and counts those that are in flight.
//!
//! Once its entry is proposed, a write can no longer be killed, and a failure may leave its outcome
//! unknown. Its caller's reply channel and its outcomes travel with the entry until it is applied.

use std::io;
use std::sync::Arc;

use super::detaching::DetachedUpload;
use super::entry::{ChangesLocation, encode_entry};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::common::{memory, os};
use crate::engine::run::fault::Fault;
use crate::engine::running::WorkPhase;
use crate::engine::write::drafting::Drafted;
use crate::node::consensus::{ConsensusDriver, EventSender};
use crate::node::loads::StagedBody;
use crate::node::messages::NodeChannels;
use crate::node::proposals::{ExecutedBatch, ExecutedRequest, Proposal, ReplyTo};
use crate::node::requests::{Allowance, ProposeError};
use crate::node::shared::SharedState;
use crate::node::write_request::WriteRequest;
use crate::node::writer::drafting::{Draft, needs_body};
use crate::node::writer::store::Store;
use crate::replication::command::{Command, Stamp, Work};
use crate::replication::raft::Term;

/// Limit on entries in flight. New entries are built while earlier ones are synced.
const ENTRIES_AHEAD_MAX: usize = 16;

/// The same limit under the smallest memory budget.
const ENTRIES_AHEAD_MIN: usize = 2;

/// Why the changes of a large entry have not reached a majority.
pub(super) enum UploadFailure {
    /// One of its requests was killed.
    Killed,
    Refused(ProposeError),
}

/// Proposes the writer's entries, and knows which of them are not applied yet.
pub(super) struct Proposer {
    consensus: ConsensusDriver,
    events: EventSender,
    /// Each entry in flight holds a clone, so the reference count counts those entries.
    in_flight: Arc<()>,
    /// An entry whose changes are too large for the log, and are being sent to the peers before it
    /// is proposed.
    upload: Option<DetachedUpload>,
    /// The last request changes the cluster state (users, settings and locks).
    has_proposed_state: bool,
    /// The term in which that request saw the cluster state. Its entry must be proposed in the same
    /// term.
    required_term: Option<Term>,
    /// The random seed that was last issued for a request or an entry.
    seed: u64,
    shared: Arc<SharedState>,
}

impl Proposer {
    pub(super) fn new(consensus: ConsensusDriver, channels: &NodeChannels) -> Self {
        Self {
            events: consensus.sender(&channels.events),
            consensus,
            in_flight: Arc::new(()),
            upload: None,
            has_proposed_state: false,
            required_term: None,
            seed: os::random_u64(),
            shared: Arc::clone(&channels.shared),
        }
    }

    pub(super) fn next_stamp(&mut self) -> Stamp {
        self.shared.next_stamp(&mut self.seed)
    }

    /// Whether no entry is in flight.
    pub(super) fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_flight) == 1
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.upload.is_some()
    }

    /// Whether a request may run now, as far as the entries in flight are concerned.
    pub(super) fn can_propose(&self, store: &Store) -> bool {
        let (in_flight, applied) =
            (Arc::strong_count(&self.in_flight) - 1, store.machine().applied());
        // A new draft starts from the database, so all proposed entries must be applied first.
        let has_room = if store.drafter().can_draft_ahead() {
            in_flight < memory::scaled(ENTRIES_AHEAD_MAX).max(ENTRIES_AHEAD_MIN)
        } else {
            in_flight == 0 && applied.index >= store.saver().commit()
        };
        // The log must be certain to contain no unapplied change of the cluster state.
        has_room
            && applied.term == self.shared.consensus.with_raft(|view| view.term)
            && (!self.has_proposed_state || self.is_idle())
    }

    /// Drops a draft that builds on an entry that was refused and will never be applied.
    pub(super) fn drop_orphaned_draft(&self, store: &mut Store) {
        if self.is_idle() && !self.is_uploading() && !store.drafter().is_caught_up() {
            store.discard_draft();
        }
    }

    /// Prepares for requests from the queue. They see the cluster state as of `term`, so their
    /// entry is refused if another leader may have changed it since.
    pub(super) fn begin_requests(&mut self, term: Term, changes_state: bool) {
        self.has_proposed_state = changes_state;
        let depends_on_state = changes_state || self.shared.writer.cluster_state.get().has_begun();
        self.required_term = depends_on_state.then_some(term);
    }

    /// Proposes an entry for each part of a draft. If their changes cannot be stored, discards the
    /// draft and returns the requests.
    pub(super) fn propose_draft(
        &mut self,
        store: &mut Store,
        mut requests: Vec<WriteRequest>,
        Draft { mut parts, follow_ups, .. }: Draft,
    ) -> Result<(), (Vec<WriteRequest>, Fault)> {
        let Some(drafted) = parts.pop() else { return Ok(()) };
        // Only one entry at a time can wait for its detached body, so the earlier parts store their
        // changes inline.
        let inline: io::Result<Vec<_>> = parts.iter().map(Drafted::all_changes).collect();
        let (inline, location) = match (inline, store_changes(store, &drafted)) {
            (Ok(inline), Ok(location)) => (inline, location),
            (Err(error), _) | (_, Err(error)) => {
                store.discard_draft();
                return Err((requests, Fault::unwritable(&error)));
            }
        };
        let is_series = !follow_ups.is_empty();
        requests.extend(follow_ups);
        let (mut bodies, mut ran) = (Vec::new(), Vec::new());
        for (part, changes) in parts.into_iter().zip(inline) {
            let requests = requests.drain(..part.applied.len()).collect();
            let (body, own) = encode_entry(requests, part, &ChangesLocation::Inline(changes));
            if is_series {
                bodies.push(body);
                ran.extend(own);
            } else {
                self.propose(vec![body], own, None);
            }
        }
        let (body, own) = encode_entry(requests, drafted, &location);
        bodies.push(body);
        ran.extend(own);
        if is_series {
            for follow_up in ran.split_off(1) {
                ran[0].request.take_results_of(&follow_up.request);
            }
        }
        if planted(InjectedBug::CommitAnsweredEarly) {
            let commits = ran.extract_if(.., |ran| ran.request.continues());
            commits.for_each(|ran| ran.request.answer_without_entry());
        }
        match location {
            ChangesLocation::Inline(_) => self.propose(bodies, ran, None),
            ChangesLocation::InBody(staged) => {
                // Make the requests killable again, because on a slow link the transfer blocks
                // other writes for a long time.
                ran.iter().for_each(|ran| ran.request.cancel_commit(WorkPhase::Writing));
                self.upload = Some(DetachedUpload::start(bodies, ran, staged, &self.events));
            }
        }
        Ok(())
    }

    /// Proposes an entry without pages, for the requests in `ran`.
    pub(super) fn propose_work(&mut self, work: Work, ran: Vec<ExecutedRequest>) {
        self.has_proposed_state |= matches!(work, Work::State(_));
        self.propose(vec![Command { stamp: Stamp::default(), work }.encode(&[])], ran, None);
    }

    /// Proposes the large entry once a majority holds its changes. Returns its requests if the
    /// transfer has failed.
    pub(super) fn poll_upload(&mut self) -> Option<(Vec<WriteRequest>, UploadFailure)> {
        let upload = self.upload.as_mut()?;
        let is_held = upload.is_held(&self.events);
        let is_killed = upload.requests().any(|request| {
            if is_held == Ok(true) { !request.begin_commit() } else { request.is_killed() }
        });
        let failure = match is_held {
            _ if is_killed => {
                upload.withdraw(&self.events);
                Some(UploadFailure::Killed)
            }
            Ok(false) => return None,
            Ok(true) => None,
            Err(error) => Some(UploadFailure::Refused(error)),
        };
        let (bodies, ran, staged) = self.upload.take()?.finish();
        let Some(failure) = failure else {
            self.propose(bodies, ran, Some(staged));
            return None;
        };
        Some((ran.into_iter().map(|ran| ran.request).collect(), failure))
    }

    /// Proposes the encoded entries `bodies`, of which Raft accepts all or none. The requests in
    /// `ran` wait for the last one, and `staged` is its detached body, if it has one.
    fn propose(
        &mut self,
        bodies: Vec<Vec<u8>>,
        ran: Vec<ExecutedRequest>,
        staged: Option<Arc<StagedBody>>,
    ) {
        // Use the current time, because no reader has seen these changes yet, and so the historical
        // state at an earlier time must not include them.
        let now = self.next_stamp().unix_milliseconds;
        ran.iter().for_each(|ran| ran.request.end_flight(&self.shared));
        let ticket_terms = ran.iter().filter_map(|ran| ran.request.ticket_term());
        let required_term = ticket_terms.chain(self.required_term).min();
        // Keep a reference, so that a refused entry's file is not deleted under the consensus lock.
        let _kept = staged.as_ref().map(Arc::clone);
        let (count, mut of_last) = (bodies.len(), Some((ran, staged)));
        let proposal = |(number, body): (usize, Vec<u8>)| {
            let mut command = Command::decode(&body).expect("it was just encoded");
            command.stamp.unix_milliseconds = now;
            let (ran, staged) = of_last.take_if(|_| number == count).unwrap_or_default();
            let _memory = memory::work().record(ran.iter().map(ExecutedRequest::bytes).sum());
            let under_way = Some(Arc::clone(&self.in_flight));
            let batch =
                ExecutedBatch { ran, under_way, required_term, is_outdated: false, _memory };
            let (reply, allowance) = (ReplyTo::Each(batch), Allowance::Reserve);
            Proposal { command, body, reply, staged, allowance }
        };
        self.consensus.propose((1..).zip(bodies).map(proposal).collect());
    }
}

fn store_changes(store: &Store, drafted: &Drafted) -> io::Result<ChangesLocation> {
    if needs_body(drafted.bytes()?) {
        let staged =
            StagedBody::from_changes(store.saver().bodies().refs(), &mut drafted.changes());
        return staged.map(ChangesLocation::InBody);
    }
    drafted.all_changes().map(ChangesLocation::Inline)
}
