//! Proposes client writes and the leader's own entries to the Raft core.
//!
//! A request that contains SQL is first sent to the writer thread, which runs it and comes back
//! with a proposal of the changed pages. The core only assigns an index, so the entry's body and
//! its waiting caller are kept here until the core lists the entry in a `Ready` (its batch of
//! pending work).
//!
//! Each entry has a stamp: the leader's time and a random seed. Point-in-time recovery finds states
//! by the time, and the content tags that identify backups include the seed. A page entry keeps the
//! stamp that the writer gave it. Other entries are stamped here.

use std::time::Duration;

use oneshot::TryRecvError;

use super::Consensus;
use crate::node::cluster::membership::Member;
use crate::node::messages::WriterMessage;
use crate::node::proposals::{
    NewEntry, PendingReply, Proposal, ReplyTo, WriteOptions, WriterRequest, foreign_keys_pragma,
    internal_statement,
};
use crate::node::requests::{Allowance, AnswerReceiver, MemberError, ProposeError};
use crate::replication::command::{Command, Stamp, Work, clock_step, restamp};
use crate::replication::raft::{EntryId, EntryKind, Index, NO_ID, Refusal, noop_body};
use crate::replication::storage::Entry;

/// An entry that the core has accepted but not yet listed in a `Ready`.
pub(super) struct AcceptedEntry {
    pub(super) id: EntryId,
    pub(super) body: Vec<u8>,
    /// The local caller that waits for the entry's outcome, if any.
    pub(super) waiting: Option<PendingReply>,
}

impl Consensus {
    /// On a leader, proposes an entry that records a step of the clock, if there has been one.
    pub(super) fn watch_clock(&mut self) {
        if self.core.check_leads().is_err() {
            return;
        }
        let (term, next) = (self.core.term(), self.core.last().index + 1);
        if let Some(step) = self.state.clock_watch.read(term, || self.shared.sql_time(), next) {
            let (payload, reply) = (clock_step::payload(&step), oneshot::channel().0);
            self.propose_as_is(Proposal::new(Work::Read, &payload, reply, Allowance::Reserve));
        }
    }

    /// Admits a proposal, then sends SQL to the writer thread and appends anything else to the log.
    pub(super) fn propose(&mut self, proposal: Proposal) {
        self.propose_with(proposal, WriteOptions::default());
    }

    fn propose_with(&mut self, proposal: Proposal, options: WriteOptions) {
        // The requests that produced a page entry were already admitted before they ran.
        if !matches!(proposal.command.work, Work::Pages(_))
            && let Err(error) = self.shared.admit(&proposal)
        {
            return proposal.refuse(error);
        }
        if matches!(proposal.command.work, Work::Batch(_) | Work::Script { .. }) {
            return self.send_to_writer(proposal, options);
        }
        self.propose_as_is(proposal);
    }

    /// Appends a command to the log without running it first.
    fn propose_as_is(&mut self, mut proposal: Proposal) {
        if let ReplyTo::Each(batch) = &proposal.reply
            && batch.required_term.is_some_and(|term| term != self.core.term())
        {
            return proposal.refuse(ProposeError::NotLeader);
        }
        if proposal.follows().is_some_and(|last| last != self.core.last()) {
            return proposal.refuse(ProposeError::LogHasGrown);
        }
        match self.core.propose() {
            Err(refusal) => proposal.refuse(to_propose_error(refusal)),
            Ok(id) => {
                if self.is_outdated(&proposal.command.work) {
                    proposal.discard_draft();
                }
                self.state.pending_pages.record(id, &proposal.command.work);
                if !matches!(proposal.command.work, Work::Pages(_)) {
                    proposal.command.stamp = self.stamp();
                }
                self.state.clock_watch.record_stamped(id);
                restamp(&mut proposal.body, proposal.command.stamp);
                let Proposal { command, body, reply, staged, .. } = proposal;
                self.accept(id, body, Some(PendingReply { command, reply, staged }));
            }
        }
    }

    /// Whether `work` contains page changes that do not start from the state at the end of the log.
    fn is_outdated(&mut self, work: &Work) -> bool {
        let Work::Pages(pages) = work else { return false };
        let disk = self.shared.writer.disk();
        let applied = (disk.applied, disk.chain);
        self.state.pending_pages.chain_at_end(self.core.term(), applied) != Some(pages.from)
    }

    /// Sends a request to the writer thread, which runs it and proposes its entry.
    fn send_to_writer(&mut self, proposal: Proposal, options: WriteOptions) {
        if let Err(refusal) = self.core.check_leads() {
            return proposal.refuse(to_propose_error(refusal));
        }
        let request = WriterRequest { options, ..WriterRequest::new(proposal, &self.shared) };
        self.notify_writer(WriterMessage::Run(request));
    }

    /// Keeps an accepted entry's body until the core asks for it to be written.
    pub(super) fn accept(&mut self, id: EntryId, body: Vec<u8>, waiting: Option<PendingReply>) {
        self.shared.add_in_flight(body.len() as u64);
        self.state.accepted.push_back(AcceptedEntry { id, body, waiting });
    }

    /// Refuses the accepted entries after `last` that no `Ready` has listed. This is a definite
    /// failure, because no peer has seen them.
    pub(super) fn refuse_accepted(&mut self, last: Index, error: &ProposeError) {
        for accepted in std::mem::take(&mut self.state.accepted) {
            if accepted.id.index <= last {
                self.state.accepted.push_back(accepted);
                continue;
            }
            self.shared.remove_in_flight(accepted.body.len() as u64);
            if let Some(waiting) = accepted.waiting {
                waiting.answer(Err(error.clone()));
            }
        }
    }

    /// Attaches the body to an entry from a `Ready`: a local proposal, a received entry or a no-op.
    pub(super) fn entry(&mut self, id: EntryId, kind: EntryKind) -> NewEntry {
        // A `Ready` lists entries in the order in which they were proposed.
        let accepted = self.state.accepted.pop_front_if(|accepted| accepted.id == id);
        let new = if let Some(AcceptedEntry { body, waiting, .. }) = accepted {
            NewEntry { entry: Entry { id, kind, body: body.into() }, is_local: true, waiting }
        } else {
            let body = self.peers.take_arrived(id).unwrap_or_else(|| {
                let point = self.core.history().point_at(id.index);
                noop_body(point.and_then(|point| point.leadership).unwrap_or(NO_ID)).into()
            });
            if kind == EntryKind::Command
                && let Ok(outline) = Command::outline(&body)
            {
                self.shared.follow_time(outline.stamp.unix_milliseconds);
            }
            NewEntry { entry: Entry { id, kind, body }, is_local: false, waiting: None }
        };
        let is_read =
            new.waiting.as_ref().is_some_and(|reply| matches!(reply.command.work, Work::Read));
        self.state.read_only_tail.record(id.index, is_read || kind == EntryKind::Membership);
        self.peers.keep_recent(&new.entry, self.core.durable());
        new
    }

    /// Proposes the changes that the command-line flags require, once this node is the leader. They
    /// go through the log, because a replay must not depend on how the node was started.
    pub(super) fn propose_flags(&mut self) {
        if !self.core.is_established() || self.state.flags_proposed_at.is_some() {
            return;
        }
        let members = self.memberships.latest();
        let listed = members.members.get(&self.own_member.id);
        let updated = listed.map(|listed| Member {
            is_voter: listed.is_voter,
            is_joining: listed.is_joining,
            ..self.own_member.clone()
        });
        if (updated.as_ref() != listed || self.has_unlogged_members)
            && let Some(updated) = updated
        {
            let mut members = members.clone();
            members.members.insert(updated.id.clone(), updated);
            let is_forced = self.has_unlogged_members && self.memberships.latest() == &members;
            let reason = if is_forced {
                "the members were set by a takeover or by peers.json"
            } else {
                "the leader was started that way"
            };
            if !self.propose_members(members, reason) {
                return;
            }
        }
        if self.wants_foreign_keys {
            let options =
                WriteOptions { is_from_flag: true, ..WriteOptions::setting_foreign_keys(true) };
            self.state.flags_answer =
                Some(self.propose_internal(foreign_keys_pragma(true), options));
        }
        self.state.flags_proposed_at = Some(self.core.last().index);
    }

    /// Drops all entries after `last` when an append fails, even those the writer has not seen.
    pub(super) fn on_append_failed(&mut self, last: EntryId) {
        self.core.append_failed(last);
        let text = "the disk was full when this was to be written";
        self.refuse_accepted(last.index, &ProposeError::NoRoom(text.to_owned()));
        self.peers.forget_recent(last.index);
        self.state.pending_pages.drop_after(self.core.last().index);
        self.members_dropped();
        self.state.flags_proposed_at.take_if(|index| *index > last.index);
    }

    /// Resets the time that SQL sees to the present, even if entries have later timestamps.
    pub(super) fn set_clock_back(&mut self, reply: oneshot::Sender<Result<(), MemberError>>) {
        let result = if self.core.is_established() {
            let ahead = Duration::from_millis(self.shared.reset_time());
            log::warn!("time in SQL is set back by {ahead:?}, to the time of the clocks");
            // Append an entry so that later leaders learn the new time.
            drop(self.propose_internal("SELECT 1", WriteOptions::default()));
            Ok(())
        } else {
            Err(MemberError::NotLeader)
        };
        // The caller may have stopped waiting.
        drop(reply.send(result));
    }

    /// Checks the request that `propose_flags` submitted, and schedules a retry if it failed.
    pub(super) fn poll_flags_answer(&mut self) {
        let Some(answer) = &self.state.flags_answer else { return };
        match answer.try_recv() {
            Err(TryRecvError::Empty) => {}
            Ok(Ok(_)) => self.state.flags_answer = None,
            Ok(Err(_)) | Err(TryRecvError::Disconnected) => {
                (self.state.flags_answer, self.state.flags_proposed_at) = (None, None);
            }
        }
    }

    /// Proposes a statement on the leader's own behalf. It may use the reserved disk space.
    fn propose_internal(&mut self, sql: &str, options: WriteOptions) -> AnswerReceiver {
        let ((batch, payload), (reply, answer)) = (internal_statement(sql), oneshot::channel());
        let proposal = Proposal::new(Work::Batch(batch), &payload, reply, Allowance::Reserve);
        self.propose_with(proposal, options);
        answer
    }

    /// Returns the time and the random seed for the next entry.
    fn stamp(&mut self) -> Stamp {
        self.shared.next_stamp(&mut self.seed)
    }
}

fn to_propose_error(refusal: Refusal) -> ProposeError {
    match refusal {
        Refusal::Transferring => ProposeError::Transferring,
        _ => ProposeError::NotLeader,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use crossbeam_channel::{Receiver, unbounded};

    use super::*;
    use crate::engine::query::readers::Readers;
    use crate::node::bodies::BodyRefs;
    use crate::node::clocks::{self, SkewReading};
    use crate::node::cluster::membership::Membership;
    use crate::node::consensus::WorkingState;
    use crate::node::consensus::peers::PeerTracker;
    use crate::node::consensus::reconfiguration::ChangeQueue;
    use crate::node::consensus::tracking::Memberships;
    use crate::node::messages::{ConsensusEvent, IncomingMessage, WriterMessage};
    use crate::node::peer_requests::{PeerInbox, SnapshotProvider};
    use crate::replication::raft::{
        Content, Core, HardState, Head, Message, Payload, ProvenanceTag, Start,
    };
    use crate::replication::storage::{Log, Options};
    use crate::replication::transport::{Links, LocalNode};

    /// Creates the leader of a single-node cluster. Its log is fully saved and ends with its no-op,
    /// entry 2.
    fn leader(dir: &std::path::Path) -> (Consensus, Receiver<WriterMessage>) {
        let member = Member {
            id: "a".to_owned(),
            incarnation: "i".to_owned(),
            raft_address: "localhost:2".to_owned(),
            http_address: "localhost:1".to_owned(),
            is_voter: true,
            is_joining: false,
            writes_pages: true,
            key: None,
        };
        let membership = Membership::alone("c".to_owned(), member.clone());
        let core = Core::new(Start {
            id: member.node_id(),
            hard_state: HardState { term: 1, vote: None },
            log_start: EntryId::default(),
            terms: vec![1],
            commit: 1,
            configurations: vec![(1, membership.configuration())],
            election_ticks: 10,
            heartbeat_ticks: 1,
            seed: 0,
        });
        let (writer, writer_queue) = unbounded();
        let (events, event_queue) = unbounded();
        let shared = Arc::default();
        let body_refs = Arc::new(BodyRefs::open(&dir.join("bodies"), []).unwrap());
        let events = crate::node::consensus::ConsensusDriver::default().sender(&events);
        let inbox =
            PeerInbox { events, shared: Arc::clone(&shared), body_refs: Arc::clone(&body_refs) };
        let readers = Arc::new(Readers::new(&dir.join("db"), 1));
        let snapshots =
            SnapshotProvider { writer_queue: writer.clone(), readers, shared: Arc::clone(&shared) };
        let (log, _) = Log::open(&dir.join("raft"), Options::default()).unwrap();
        let transport = Arc::new(LocalNode::new(member.node_id(), None));
        let links = Links::new(
            Arc::clone(&transport),
            log.reader(),
            Arc::new(snapshots),
            body_refs,
            Arc::new(inbox),
        );
        let mut consensus = Consensus {
            transfer: crate::node::consensus::LeaderTransferState::default(),
            core,
            events: event_queue,
            writer,
            shared,
            memberships: Memberships::new(vec![(1, membership)]),
            own_member: member,
            wants_foreign_keys: true,
            has_unlogged_members: false,
            seed: 0,
            tick: Duration::from_secs(1),
            transport,
            links: Box::new(links),
            peers: PeerTracker::default(),
            changed_before_start: crate::engine::files::lineage::TermRange::default(),
            changes: ChangeQueue::default(),
            state: WorkingState::default(),
        };
        for _ in 0..2 {
            consensus.core.tick();
            let ready = consensus.core.take_ready().expect("an election, then a no-op");
            consensus.core.saved(ready.number);
        }
        (consensus, writer_queue)
    }

    fn propose(consensus: &mut Consensus) -> AnswerReceiver {
        let (batch, payload) = internal_statement("PRAGMA foreign_keys=ON");
        let (reply, answer) = oneshot::channel();
        let proposal = Proposal::new(Work::Batch(batch), &payload, reply, Allowance::Usual);
        consensus.step(ConsensusEvent::Propose(proposal));
        answer
    }

    /// Acts as the writer thread, but proposes an empty entry in place of each request.
    fn run_requests(consensus: &mut Consensus, writer_queue: &Receiver<WriterMessage>) {
        for order in writer_queue.try_iter() {
            if let WriterMessage::Run(WriterRequest { reply, bytes, .. }) = order {
                consensus.shared.remove_in_flight(bytes);
                let proposal = Proposal::new(Work::Read, b"[]", reply, Allowance::Reserve);
                consensus.step(ConsensusEvent::Propose(proposal));
            }
        }
    }

    #[test]
    fn impossible_messages_are_dropped_and_do_not_end_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, _writer_queue) = leader(dir.path());
        consensus.process_ready();
        let (own_term, last) = (consensus.core.term(), consensus.core.last());
        assert_eq!((own_term, consensus.core.commit()), (2, 2));
        let forged = Head { term: own_term + 1, content: Content::Command };
        let append = |term, prev| {
            let entries = vec![forged.clone(), forged.clone()];
            Message { term, payload: Payload::Append { prev, entries, commit: 9, round: 1 } }
        };
        let first = EntryId { term: 1, index: 1 };
        for message in [
            append(own_term + 1, first),
            append(own_term + 1, EntryId::default()),
            append(own_term, last),
            Message { term: own_term, payload: Payload::Heartbeat { commit: 9, round: 1 } },
        ] {
            let from = "z/i".into();
            let arrival = IncomingMessage {
                from,
                message,
                tag: Some(ProvenanceTag::default()),
                entries: Vec::new(),
                reply: None,
            };
            consensus.step(ConsensusEvent::Message(arrival));
            consensus.process_ready();
            assert!(consensus.core.is_leader() && consensus.core.last() == last, "unmoved");
        }
    }

    #[test]
    fn a_sole_voter_ignores_a_forked_leader_and_steps_down_only_when_it_is_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, writer_queue) = leader(dir.path());
        consensus.process_ready();
        run_requests(&mut consensus, &writer_queue);
        consensus.process_ready();
        assert!(consensus.core.is_leader());
        // The other leader has a different no-op at index 2, and so do the leaders of its later
        // terms.
        for term in [2, 3, 4] {
            let tag = ProvenanceTag::parse("c=2:bb:2 l=bb");
            let message = Message { term, payload: Payload::Heartbeat { commit: 9, round: 1 } };
            let from = "z/i".into();
            let arrival = IncomingMessage { from, message, tag, entries: Vec::new(), reply: None };
            consensus.step(ConsensusEvent::Message(arrival));
            consensus.on_tick();
            assert_eq!((consensus.core.is_leader(), consensus.core.term()), (true, 2));
        }
        consensus.shared.fork_stop.set(Some("the other side is newer".to_owned()));
        consensus.on_tick();
        assert!(!consensus.core.is_leader());
    }

    #[test]
    fn a_leader_accepts_no_write_between_a_takeover_and_its_next_tick() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, writer_queue) = leader(dir.path());
        consensus.process_ready();
        let (answer, last) = (propose(&mut consensus), consensus.core.last());
        let successor = serde_json::json!({
            "node": "z", "address": "z:4002", "since": 3, "histories": [], "is_rival": false,
        });
        consensus.shared.supersede(serde_json::from_value(successor).unwrap());
        run_requests(&mut consensus, &writer_queue);
        assert_eq!(consensus.core.last(), last);
        assert_eq!(answer.try_recv().unwrap().err(), Some(ProposeError::NotLeader));
    }

    #[test]
    fn entries_dropped_by_a_full_disk_are_refused_and_no_longer_counted() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, writer_queue) = leader(dir.path());
        consensus.process_ready();
        run_requests(&mut consensus, &writer_queue);
        consensus.process_ready();
        assert_eq!(consensus.core.last().index, 3, "it has introduced itself");
        let unsaved: Vec<WriterMessage> = writer_queue.try_iter().collect();
        // The failure arrives after a further proposal that the writer has not seen.
        let answer = propose(&mut consensus);
        run_requests(&mut consensus, &writer_queue);
        let before = consensus.shared.bytes_in_flight();
        consensus.step(ConsensusEvent::AppendFailed { last: EntryId { term: 2, index: 2 } });
        assert!(matches!(answer.try_recv(), Ok(Err(ProposeError::NoRoom(_)))), "nobody waits");
        let entry_bytes = before / 2;
        assert_eq!(
            consensus.shared.bytes_in_flight(),
            entry_bytes,
            "the rest is the writer's to remove"
        );
        // The changes from the command line are proposed again once the writer has failed them.
        drop(unsaved);
        consensus.poll_flags_answer();
        consensus.propose_flags();
        run_requests(&mut consensus, &writer_queue);
        assert_eq!(consensus.core.last().index, 3);
    }

    #[test]
    fn the_leader_does_not_wait_for_an_append_whose_body_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, _writer_queue) = leader(dir.path());
        consensus.process_ready();
        let (term, prev) = (consensus.core.term() + 1, consensus.core.last());
        let entries = vec![Head { term, content: Content::Command }];
        let payload = Payload::Append { prev, entries, commit: 2, round: 1 };
        let (reply, response) = crate::replication::transport::ReplySlot::open();
        let (from, message, reply) = ("z/i".into(), Message { term, payload }, Some(reply));
        consensus.step(ConsensusEvent::Message(IncomingMessage {
            from,
            message,
            tag: Some(ProvenanceTag::default()),
            entries: Vec::new(),
            reply,
        }));
        consensus.process_ready();
        consensus.step(ConsensusEvent::AppendFailed { last: prev });
        assert!(response.try_recv().unwrap_err().is_empty(), "a full disk delays the retry");
        consensus.step(ConsensusEvent::AppendWanted);
        assert!(response.try_recv().unwrap_err().is_disconnected());
    }

    #[test]
    fn a_corrected_clock_takes_effect_before_the_next_comparison() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, _writer_queue) = leader(dir.path());
        consensus.process_ready();
        let (shared, ahead) = (Arc::clone(&consensus.shared), clocks::local_time() + 1_000_000_000);
        shared.clock.set(Some(SkewReading::new(ahead, &[], 0)));
        assert!(shared.now() < ahead, "a single node has only its own clock");
        shared.consensus.update_raft(true, |view| {
            view.membership.members.insert("b".to_owned(), consensus.own_member.clone());
        });
        assert!(shared.now() < ahead, "a join does not bring the wrong time back");
        shared.clock.set(Some(SkewReading::new(ahead, &[ahead], 0)));
        assert!(consensus.stamp().unix_milliseconds >= ahead, "with peers, a jump is suspect");
        consensus.set_clock_back(oneshot::channel().0);
        assert!(consensus.stamp().unix_milliseconds < ahead, "the operator has confirmed it");
        shared.clock.set(Some(SkewReading::new(ahead, &[ahead], 0)));
        assert!(shared.sql_time() >= ahead);
        shared.follow_time(clocks::local_time());
        assert!(shared.sql_time() < ahead, "a leader's entry confirms it too");
    }

    #[test]
    fn weak_reads_wait_until_a_new_leader_has_applied_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let (mut consensus, _writer_queue) = leader(dir.path());
        consensus.process_ready();
        assert!(consensus.shared.consensus.is_leading());
        assert!(consensus.shared.wait_inherited(Duration::ZERO).is_err());
        consensus.shared.writer.update_disk(|disk| disk.applied = EntryId { term: 2, index: 2 });
        assert_eq!(consensus.shared.wait_inherited(Duration::ZERO), Ok(()));
    }
}
