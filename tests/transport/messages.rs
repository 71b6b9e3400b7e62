//! Tests messages and appends between two nodes, and the effect of a slow or dead peer on the
//! others.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorlite::replication::raft::{Append, Content, EntryId, EntryKind, Head, Message, Payload};
use quorlite::replication::storage::Entry;
use quorlite::replication::transport::Outbound as _;

use crate::support::eventually;
use crate::transport::proxy::Proxy;
use crate::transport::support::{EVENT_TIMEOUT, Node, PROMPT_MAX, RecordedEvent, heartbeat, tag};

fn pair() -> (Node, Node) {
    let (mut a, mut b) = (Node::new("a/1"), Node::new("b/1"));
    let (at_a, at_b) = (a.address.clone(), b.address.clone());
    a.set_peers(&[(&b, &at_b)]);
    b.set_peers(&[(&a, &at_a)]);
    (a, b)
}

#[test]
fn messages_go_both_ways_and_answers_come_back_with_them() {
    let (a, b) = pair();
    a.links.send(&b.id, heartbeat(7), 0, tag());
    assert_eq!(b.await_message(), (a.id.clone(), heartbeat(7), Vec::new()));
    let answer = Payload::HeartbeatReply { round: 7, matched: 0, last: 0 };
    assert_eq!(a.await_answer(), Message { term: 3, payload: answer });

    let last = EntryId { term: 2, index: 9 };
    let vote = Message { term: 4, payload: Payload::Vote { last, is_transfer: true } };
    b.links.send(&a.id, vote.clone(), 0, tag());
    assert_eq!(a.await_message().1, vote);
    assert_eq!(b.await_answer().payload, Payload::VoteReply { granted: true });

    // Messages that have no response do not block later ones.
    let began = Instant::now();
    let campaign = Message { term: 4, payload: Payload::TimeoutNow };
    for _ in 0..200 {
        b.links.send(&a.id, campaign.clone(), 0, tag());
        assert_eq!(a.await_message().1, campaign);
    }
    assert_eq!(a.connections(), 1, "one connection serves them all");
    assert!(began.elapsed() < PROMPT_MAX, "{:?}", began.elapsed());
}

#[test]
fn an_answer_that_takes_too_long_is_not_waited_for() {
    let (a, b) = pair();
    b.recorder.is_silent.store(true, Ordering::Relaxed);
    a.links.send(&b.id, heartbeat(1), 0, tag());
    a.links.send(&b.id, Message { term: 3, payload: Payload::TimeoutNow }, 0, tag());
    b.await_message();
    assert_eq!(b.await_message().1.payload, Payload::TimeoutNow);
    let is_wrong = |event: &RecordedEvent| {
        matches!(event, RecordedEvent::Answer(..) | RecordedEvent::Unreachable(..))
    };
    let events = a.drain_events();
    assert!(!events.iter().any(is_wrong), "it says that there is none yet: {events:?}");
}

#[test]
fn a_newer_heartbeat_replaces_a_queued_one() {
    let (a, b) = pair();
    b.recorder.delay_millis.store(80, Ordering::Relaxed);
    for round in 1..=50 {
        a.links.send(&b.id, heartbeat(round), 0, tag());
    }
    let rounds = || match b.await_message().1.payload {
        Payload::Heartbeat { round, .. } => round,
        payload => panic!("{payload:?}"),
    };
    let mut heard = vec![rounds()];
    while heard.last() != Some(&50) {
        heard.push(rounds());
    }
    assert!(heard.len() <= 5, "{heard:?}");
    assert_eq!(a.links.status()[0].dropped, 0);
}

#[test]
fn an_append_carries_what_is_in_memory_and_reads_the_rest() {
    let (mut a, b) = pair();
    a.write(3, EntryKind::Command, &[b"1", b"2", b"3", b"4"]);
    a.write(3, EntryKind::Membership, &[b"a/1,b/1"]);
    a.write(4, EntryKind::Noop, &[b""]);
    let entries = a.log.entries(1, 1 << 20).unwrap();
    let prev = EntryId { term: 3, index: 1 };
    let append = Append { to: b.id.clone(), term: 4, prev, last: 6, commit: 1, round: 5 };
    assert!(a.links.append(append.clone(), entries[1..3].to_vec(), 0, tag()));
    let (_, message, received) = b.await_message();
    assert_eq!(received, entries[1..]);
    let Payload::Append { entries: heads, prev: at, commit: 1, round: 5 } = message.payload else {
        panic!("it is an append");
    };
    assert_eq!((message.term, at, heads.len()), (4, prev, 5));
    assert_eq!(heads[0], Head { term: 3, content: Content::Command });
    assert!(matches!(&heads[3].content, Content::Configuration(all) if all.is_voter("b/1")));
    assert_eq!(heads[4], Head { term: 4, content: Content::Noop });
    assert_eq!(a.await_answer().payload, Payload::Appended { matched: 6, round: 5 });
    assert_eq!(a.wait_for(|event| matches!(event, RecordedEvent::AppendEnded(_))), ended(&b));

    // An append carries entries only up to `last`, and none if it is just a probe.
    assert!(a.links.append(Append { last: 2, ..append.clone() }, entries[1..].to_vec(), 0, tag()));
    assert_eq!(b.await_message().2, entries[1..2]);
    a.wait_for(|event| matches!(event, RecordedEvent::AppendEnded(_)));
    assert!(a.links.append(Append { last: 1, ..append }, Vec::new(), 0, tag()));
    assert_eq!(b.await_message().2, []);
}

fn ended(to: &Node) -> RecordedEvent {
    RecordedEvent::AppendEnded(to.id.clone())
}

#[test]
fn appends_go_one_at_a_time_and_never_carry_another_leaders_entries() {
    let (mut a, b) = pair();
    a.write(3, EntryKind::Command, &[b"1", b"2"]);
    b.recorder.delay_millis.store(2_000, Ordering::Relaxed);
    assert!(a.append(&b, 0, 2));
    assert!(!a.append(&b, 0, 2), "one is on its way");
    a.wait_for(|event| *event == ended(&b));
    b.await_message();

    // The log has entries of a later term than the append's, written by another leader.
    let append = |last, recent: Vec<Entry>| {
        let (to, prev) = (b.id.clone(), EntryId { term: 0, index: 0 });
        let append = Append { to, term: 2, prev, last, commit: 0, round: 0 };
        assert!(a.links.append(append, recent, 0, tag()));
        a.wait_for(|event| *event == ended(&b));
        assert!(
            !b.drain_events().iter().any(|event| matches!(event, RecordedEvent::Message(..))),
            "not sent"
        );
    };
    append(2, Vec::new());
    append(2, a.log.entries(2, 1000).unwrap());
    append(2, a.log.entries(1, 1000).unwrap());
}

#[test]
fn a_former_leaders_pending_append_is_dropped() {
    let (mut a, b) = pair();
    a.write(3, EntryKind::Command, &[b"1"]);
    // The requested entry is not in the log yet, so the append waits for it.
    let prev = EntryId { term: 3, index: 1 };
    let append = Append { to: b.id.clone(), term: 3, prev, last: 2, commit: 0, round: 0 };
    assert!(a.links.append(append, Vec::new(), 0, tag()));
    std::thread::sleep(Duration::from_millis(20));
    a.links.withdraw();
    a.write(3, EntryKind::Command, &[b"another leader's"]);
    // An append that was still queued reports no end, so a later append marks the end instead.
    eventually("the link is free", EVENT_TIMEOUT, || a.append(&b, 0, 1).then_some(()));
    let first = b.await_message().1.payload;
    assert!(matches!(first, Payload::Append { prev, .. } if prev.index == 0), "{first:?}");
}

#[test]
fn a_peers_death_and_return_are_noticed_immediately() {
    let (a, mut b) = pair();
    a.links.send(&b.id, heartbeat(1), 0, tag());
    a.await_answer();
    b.stop_listening();
    let began = Instant::now();
    let is_refused = |event: &RecordedEvent| matches!(event, RecordedEvent::Unreachable(_, true));
    a.links.send(&b.id, heartbeat(2), 0, tag());
    a.wait_for(is_refused);
    assert!(began.elapsed() < PROMPT_MAX, "{:?}", began.elapsed());
    a.links.probe(&b.id);
    a.wait_for(is_refused);
    assert_eq!(a.links.status()[0].is_reachable, Some(false));
    assert_eq!(a.links.status()[0].last_error.as_deref(), Some("connection refused"));

    b.resume_listening();
    a.links.send(&b.id, heartbeat(3), 0, tag());
    a.wait_for(|event| *event == RecordedEvent::Reachable(b.id.clone()));
    a.await_answer();
    a.links.probe(&b.id);
    a.links.send(&b.id, heartbeat(4), 0, tag());
    a.await_answer();
    assert!(!a.drain_events().iter().any(is_refused), "a probe that is welcome says nothing");
}

#[test]
fn failing_appends_back_off_until_the_peer_returns() {
    let (mut a, mut b) = pair();
    a.write(3, EntryKind::Command, &[b"1"]);
    let mut time_to_return = || {
        b.stop_listening();
        let began = Instant::now();
        for _ in 0..4 {
            assert!(a.append(&b, 0, 1));
            a.wait_for(|event| *event == ended(&b));
        }
        // The retry delays are 100, 200, 400 and 800 milliseconds.
        assert!(began.elapsed() >= Duration::from_millis(1400), "{:?}", began.elapsed());
        assert!(a.append(&b, 0, 1));
        std::thread::sleep(Duration::from_millis(50));
        let began = Instant::now();
        b.resume_listening();
        a.links.send(&b.id, heartbeat(1), 0, tag());
        a.wait_for(|event| *event == ended(&b));
        began.elapsed()
    };
    // The full backoff is one second. Try several times, because a busy machine can cause a similar
    // delay.
    assert!((0..10).any(|_| time_to_return() < Duration::from_millis(600)), "it waits the pause");
    assert!(a.append(&b, 0, 1));
    assert_eq!(
        b.wait_for(
            |event| matches!(event, RecordedEvent::Message(_, _, entries) if entries.len() == 1)
        ),
        RecordedEvent::Message(a.id.clone(), expected_append(), a.log.entries(1, 1000).unwrap())
    );
}

fn expected_append() -> Message {
    let entries = vec![Head { term: 3, content: Content::Command }];
    let prev = EntryId { term: 0, index: 0 };
    Message { term: 3, payload: Payload::Append { prev, entries, commit: 1, round: 5 } }
}

#[test]
fn a_slow_peer_delays_nobody_else() {
    let (mut a, b, c) = (Node::new("a/1"), Node::new("b/1"), Node::new("c/1"));
    let proxy = Proxy::to(&c.address);
    proxy.slow_down(EVENT_TIMEOUT);
    a.write(3, EntryKind::Command, &[b"1"]);
    let at_b = b.address.clone();
    a.set_peers(&[(&b, &at_b), (&c, &proxy.address)]);
    a.append(&c, 0, 1);
    let began = Instant::now();
    for round in 0..100 {
        a.links.send(&c.id, heartbeat(round), 0, tag());
        a.links.send(&b.id, heartbeat(round), 0, tag());
        a.wait_for(|event| matches!(event, RecordedEvent::Answer(from, _) if *from == b.id));
        assert!(a.append(&b, 0, 1));
        a.wait_for(|event| *event == ended(&b));
    }
    assert!(began.elapsed() < PROMPT_MAX, "{:?}", began.elapsed());
}

#[test]
fn peers_come_and_go_and_move_and_threads_end_promptly() {
    let (mut a, b) = pair();
    let old = b.address.clone();
    let proxy = Proxy::to(&b.address);
    a.set_peers(&[(&b, &proxy.address)]);
    a.links.send(&b.id, heartbeat(1), 0, tag());
    a.await_answer();
    assert!(proxy.passed() > 0, "it goes by the new address");
    // Removing a peer aborts its hanging requests.
    b.recorder.delay_millis.store(60_000, Ordering::Relaxed);
    let began = Instant::now();
    a.links.send(&b.id, heartbeat(2), 0, tag());
    a.links.append(
        Append {
            to: b.id.clone(),
            term: 3,
            prev: EntryId::default(),
            last: 0,
            commit: 0,
            round: 0,
        },
        Vec::new(),
        0,
        tag(),
    );
    std::thread::sleep(Duration::from_millis(100));
    a.drain_events();
    a.links.set_peers(&[]);
    assert!(a.links.status().is_empty());
    a.links.send(&b.id, heartbeat(3), 0, tag());
    a.links.stop();
    assert!(began.elapsed() < PROMPT_MAX, "{:?}", began.elapsed());
    assert_eq!(a.drain_events(), [], "nothing is told of one who is gone");
    assert_ne!(old, proxy.address);
}
