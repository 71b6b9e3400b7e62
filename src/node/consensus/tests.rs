//! Tests of `Consensus` as a whole, on the leader of a single-node cluster.

use crossbeam_channel::unbounded;

use super::*;
use crate::engine::query::readers::Readers;
use crate::node::bodies::BodyRefs;
use crate::node::clocks::{self, SkewReading};
use crate::node::messages::IncomingMessage;
use crate::node::peer_requests::{PeerInbox, SnapshotProvider};
use crate::node::proposals::Proposal;
use crate::node::requests::{Allowance, AnswerReceiver, ProposeError};
use crate::node::write_request::{Statements, WriteKind};
use crate::replication::command::Work;
use crate::replication::raft::{
    Content, EntryId, HardState, Head, Message, Payload, ProvenanceTag,
};
use crate::replication::storage::{Log, Options};
use crate::replication::transport::Links;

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
    let events = ConsensusDriver::default().sender(&events);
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
    let network = (transport, Box::new(links) as Box<dyn Outbound>);
    let channels = (event_queue, writer, shared);
    let mut consensus = Consensus {
        flags: StartupFlags::new(false, true),
        seed: 0,
        ..Consensus::idle(
            core,
            member,
            vec![(1, membership)],
            Duration::from_secs(1),
            channels,
            network,
        )
    };
    for _ in 0..2 {
        consensus.core.tick();
        let ready = consensus.core.take_ready().expect("an election, then a no-op");
        consensus.core.saved(ready.number);
    }
    (consensus, writer_queue)
}

fn propose(consensus: &mut Consensus) -> AnswerReceiver {
    consensus.run_internal(WriteKind::internal(Statements::foreign_keys(true)))
}

/// Acts as the writer thread, but proposes an empty entry in place of each request.
fn run_requests(consensus: &mut Consensus, writer_queue: &Receiver<WriterMessage>) {
    for order in writer_queue.try_iter() {
        if let WriterMessage::Run(request) = order {
            request.end_flight(&consensus.shared);
            let proposal = Proposal::new(Work::Read, b"[]", request.reply, Allowance::Reserve);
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
    consensus.flags.poll_answer();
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
    consensus.set_clock_back().unwrap();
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
