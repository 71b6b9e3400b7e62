//! Tests transfers of detached bodies (files that hold a large entry's data outside the log, named
//! by SHA-256). A body is sent either ahead of its entry, or when an append needs it.

use std::fs;
use std::time::{Duration, Instant};

use quorlite::replication::command::{Command, Stamp, Work};
use quorlite::replication::raft::{EntryKind, Payload};
use quorlite::replication::transport::Outbound as _;

use crate::support::files::noise;
use crate::transport::proxy::Proxy;
use crate::transport::raw::{self, Frame, u64s};
use crate::transport::support::{Node, RecordedEvent, body, has_content, heartbeat, tag};

const MIB: usize = 1 << 20;

fn pair() -> (Node, Node, Proxy) {
    let (mut a, b) = (Node::new("a/1"), Node::new("b/1"));
    let proxy = Proxy::to(&b.address);
    a.set_peers(&[(&b, &proxy.address)]);
    (a, b, proxy)
}

fn held(to: &Node, sha256: &str) -> RecordedEvent {
    RecordedEvent::BodyHeld(to.id.clone(), sha256.to_owned())
}

fn load(sha256: &str) -> Vec<u8> {
    let work = Work::Load { sha256: sha256.to_owned(), only_if_empty: false };
    Command { stamp: Stamp::default(), work }.encode(b"")
}

#[test]
fn a_body_is_transferred_once_and_its_arrival_is_reported() {
    let (a, b, _proxy) = pair();
    for bytes in [0, 1, MIB - 1, MIB, 3 * MIB + 17] {
        let sha256 = body(&a, bytes);
        assert!(a.links.hand_body(&b.id, &sha256));
        assert_eq!(
            a.wait_for(|event| matches!(event, RecordedEvent::BodyHeld(..))),
            held(&b, &sha256)
        );
        let came = b.wait_for(|event| matches!(event, RecordedEvent::BodyReceived(..)));
        assert_eq!(came, RecordedEvent::BodyReceived(sha256.clone(), bytes as u64));
        assert!(has_content(&b.recorder.bodies.path_of(&sha256).unwrap(), &noise(bytes)));
        // A second transfer only checks whether the peer has the body.
        let before = a.links.status()[0].bytes_sent;
        assert!(a.links.hand_body(&b.id, &sha256));
        a.wait_for(|event| *event == held(&b, &sha256));
        assert!(a.links.status()[0].bytes_sent - before < 200);
    }
    assert_eq!(b.files(), 5);
}

#[test]
fn a_broken_connection_resends_at_most_one_chunk() {
    let (a, b, proxy) = pair();
    let sha256 = body(&a, 12 * MIB);
    proxy.cut_after(5 * MIB as u64 + 1000);
    assert!(a.links.hand_body(&b.id, &sha256));
    a.wait_for(|event| *event == held(&b, &sha256));
    assert_eq!(proxy.cuts(), 1);
    let passed = proxy.passed();
    assert!(passed < 14 * MIB as u64, "{passed} bytes were sent for 12 MiB");
    assert!(has_content(&b.recorder.bodies.path_of(&sha256).unwrap(), &noise(12 * MIB)));
    assert_eq!(b.files(), 1);
}

#[test]
fn a_chunk_corrupted_in_transit_is_sent_again() {
    let (a, b, proxy) = pair();
    let sha256 = body(&a, 4 * MIB);
    proxy.flip_bit_after(2 * MIB as u64 + 5000);
    assert!(a.links.hand_body(&b.id, &sha256));
    a.wait_for(|event| *event == held(&b, &sha256));
    assert!(a.links.status()[0].last_error.as_ref().unwrap().contains("altered on its way"));
    assert!(has_content(&b.recorder.bodies.path_of(&sha256).unwrap(), &noise(4 * MIB)));
}

#[test]
fn a_body_that_does_not_match_its_hash_is_rejected() {
    let (a, b, _proxy) = pair();
    let sha256 = body(&a, 2 * MIB);
    let path = a.recorder.bodies.path_of(&sha256).unwrap();
    let mut bytes = noise(2 * MIB);
    bytes[MIB + 3] ^= 4;
    fs::write(path, bytes).unwrap();
    assert!(a.links.hand_body(&b.id, &sha256));
    let until = Instant::now() + Duration::from_secs(60);
    while a.links.status()[0].bodies_waiting > 0 {
        assert!(Instant::now() < until, "it is given up");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(a.links.status()[0].last_error.as_ref().unwrap().contains("it was altered"));
    assert_eq!(b.files(), 0, "nothing is left of it");
    assert!(!b.drain_events().iter().any(|event| matches!(event, RecordedEvent::BodyReceived(..))));
    assert!(!a.drain_events().iter().any(|event| matches!(event, RecordedEvent::BodyHeld(..))));
}

#[test]
fn an_append_that_names_a_body_arrives_after_it() {
    let (mut a, b, proxy) = pair();
    let sha256 = body(&a, 5 * MIB);
    a.write(3, EntryKind::Command, &[b"before", &load(&sha256), b"behind"]);
    proxy.cut_after(2 * MIB as u64);
    loop {
        assert!(a.append(&b, 0, 3));
        let event = a.wait_for(|event| {
            matches!(event, RecordedEvent::AppendEnded(_) | RecordedEvent::Answer(..))
        });
        if matches!(event, RecordedEvent::Answer(..)) {
            break;
        }
    }
    let events = b.drain_events();
    assert_eq!(events[0], RecordedEvent::BodyReceived(sha256, 5 * MIB as u64));
    let RecordedEvent::Message(_, message, entries) = &events[1] else { panic!("{events:?}") };
    assert_eq!(*entries, a.log.entries(1, 1 << 20).unwrap());
    assert!(matches!(message.payload, Payload::Append { .. }));
    assert_eq!((events.len(), proxy.cuts()), (2, 1));
}

#[test]
fn a_lost_large_entry_is_resent_in_chunks() {
    let (mut a, b, proxy) = pair();
    a.write(3, EntryKind::Command, &[&noise(8 * MIB)]);
    let deliver = || {
        assert!(a.append(&b, 0, 1));
        let event = a.wait_for(|event| {
            matches!(event, RecordedEvent::AppendEnded(_) | RecordedEvent::Answer(..))
        });
        matches!(event, RecordedEvent::Answer(..))
    };
    proxy.cut_after(5 * MIB as u64);
    assert!(!deliver(), "it is lost as a whole");
    let passed = proxy.passed();
    proxy.cut_after(5 * MIB as u64);
    let mut attempts = 1;
    while !deliver() {
        attempts += 1;
    }
    assert_eq!(attempts, 2);
    let is_sent_once = proxy.passed() - passed < 10 * MIB as u64;
    assert!(is_sent_once, "what has come in pieces stays");
    let event = b.wait_for(|event| matches!(event, RecordedEvent::Message(..)));
    let RecordedEvent::Message(_, _, entries) = event else { panic!("{event:?}") };
    assert!(entries == a.log.entries(1, 1).unwrap(), "the entry is as it was");
}

#[test]
fn a_body_is_not_needed_if_the_peer_already_has_its_entry() {
    let (mut a, mut b, _proxy) = pair();
    let sha256 = "0123456789abcdef".repeat(4);
    a.write(3, EntryKind::Command, &[&load(&sha256)]);
    assert!(a.append(&b, 0, 1));
    a.wait_for(|event| matches!(event, RecordedEvent::AppendEnded(_)));
    assert_eq!(b.drain_events(), [], "nobody has the body: the entry may not come");
    b.write(3, EntryKind::Command, &[&load(&sha256)]);
    assert!(a.append(&b, 0, 1));
    assert_eq!(a.await_answer().payload, Payload::Appended { matched: 1, round: 5 });
}

#[test]
fn appends_and_heartbeats_continue_during_a_body_transfer() {
    let (mut a, b, proxy) = pair();
    proxy.slow_down(Duration::from_millis(2));
    a.write(3, EntryKind::Command, &[b"1"]);
    let sha256 = body(&a, 24 * MIB);
    assert!(a.links.hand_body(&b.id, &sha256));
    let mut appends = 0;
    loop {
        a.links.send(&b.id, heartbeat(appends), 0, tag());
        assert!(a.append(&b, 0, 1));
        let event = a.wait_for(|event| {
            matches!(event, RecordedEvent::AppendEnded(_) | RecordedEvent::BodyHeld(..))
        });
        if event == held(&b, &sha256) {
            break;
        }
        appends += 1;
    }
    assert!(appends >= 10, "{appends} appends went between the pieces");
    let is_heartbeat = |event: &RecordedEvent| {
        matches!(event, RecordedEvent::Message(_, message, _)
            if matches!(message.payload, Payload::Heartbeat { .. }))
    };
    let heartbeats = b.drain_events().iter().filter(|event| is_heartbeat(event)).count();
    assert!(heartbeats >= 10, "{heartbeats} heartbeats went beside it");
}

#[test]
fn withdrawn_or_missing_bodies_are_not_sent() {
    let (a, b, proxy) = pair();
    proxy.slow_down(Duration::from_millis(20));
    let sha256 = body(&a, 24 * MIB);
    assert!(a.links.hand_body(&b.id, &sha256));
    b.wait_until(|| b.files() == 1);
    a.links.withdraw_body(&sha256);
    assert!(a.links.hand_body(&b.id, &"ab".repeat(32)), "it is taken, and then found missing");
    assert!(a.links.hand_body(&b.id, "../nonsense"));
    b.wait_until(|| a.links.status()[0].bodies_waiting == 0);
    let passed = proxy.passed();
    std::thread::sleep(Duration::from_millis(300));
    assert!(proxy.passed() <= passed + 2 * MIB as u64, "at most the piece that was on its way");
    assert!(!a.links.hand_body(&"nobody".to_owned(), &sha256));
}

#[test]
fn the_queue_of_outgoing_bodies_is_bounded() {
    let (mut a, mut b) = (Node::new("a/1"), Node::new("b/1"));
    let at_b = b.address.clone();
    a.set_peers(&[(&b, &at_b)]);
    b.stop_listening();
    let names: Vec<_> = (0..17).map(|bytes| body(&a, bytes)).collect();
    for name in &names[..16] {
        assert!(a.links.hand_body(&b.id, name));
    }
    assert!(a.links.hand_body(&b.id, &names[0]), "it waits already");
    assert!(!a.links.hand_body(&b.id, &names[16]));
    b.resume_listening();
    for name in &names[..16] {
        a.wait_for(|event| *event == held(&b, name));
    }
    assert!(a.links.hand_body(&b.id, &names[16]));
}

#[test]
fn bodies_larger_than_the_disk_or_than_announced_are_refused() {
    let node = Node::new("a/1");
    let send_chunk = |bytes: u64, offset: u64, chunk: &[u8]| {
        let fields = [&[7; 32][..], &u64s(&[bytes, offset]), chunk];
        raw::post(&node, "/raft/body", &Frame::to(&node, raw::BODY_PIECE, &fields).bytes())
    };
    let posted = send_chunk(1 << 60, 0, b"");
    assert_eq!(posted.status, 507, "{}", posted.text());
    assert!(posted.text().starts_with("no room for 1152921504606846976 bytes: "));
    assert_eq!(node.files(), 0);
    assert_eq!(send_chunk(100, 50, b"x").frame(), (raw::HAVE, 0), "the beginning comes first");
    assert_eq!(send_chunk(100, 0, b"0123456789").frame(), (raw::HAVE, 10));
    assert_eq!(send_chunk(100, 0, b"0123456789").frame(), (raw::HAVE, 10), "twice is once");
    assert_eq!(send_chunk(100, 50, b"x").frame(), (raw::HAVE, 10));
    assert_eq!(send_chunk(100, 10, &[0; 91]).status, 400);
    assert_eq!(node.files(), 0, "what contradicts itself is given up");
    assert_eq!(send_chunk(3, 0, b"abc").status, 422, "its name is another");
    assert_eq!((node.files(), node.drain_events()), (0, Vec::new()));
}

#[test]
fn concurrent_incoming_bodies_are_limited() {
    let node = Node::new("a/1");
    let begin = |name: u8| {
        let fields = [&[name; 32][..], &u64s(&[100, 0]), b"x"];
        raw::post(&node, "/raft/body", &Frame::to(&node, raw::BODY_PIECE, &fields).bytes())
    };
    for name in 0..4 {
        assert_eq!(begin(name).frame(), (raw::HAVE, 1));
    }
    let posted = begin(4);
    assert_eq!(posted.status, 503);
    assert_eq!(posted.text(), "too many bodies are coming in, try again soon");
    assert_eq!((begin(3).frame(), node.files()), ((raw::HAVE, 1), 4));
}
