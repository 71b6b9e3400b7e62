//! Tests snapshot transfers between nodes, including resumed, cancelled and corrupted ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorlite::replication::raft::{EntryId, Message, Payload};
use quorlite::replication::transport::Outbound as _;
use quorlite::replication::transport::ReceivedSnapshot;
use sha2::{Digest as _, Sha256};

use crate::support::files::noise;
use crate::transport::proxy::Proxy;
use crate::transport::raw::{self, Frame, RawResponse, u64s};
use crate::transport::support::{Node, RecordedEvent, has_content, tag};

const MIB: usize = 1 << 20;
const LAST: EntryId = EntryId { term: 3, index: 30 };

fn pair(bytes: usize) -> (Node, Node, Proxy) {
    let (mut a, b) = (Node::new("a/1"), Node::new("b/1"));
    let proxy = Proxy::to(&b.address);
    a.set_peers(&[(&b, &proxy.address)]);
    *a.recorder.state.lock().expect("nobody panics holding it") = noise(bytes).into();
    (a, b, proxy)
}

/// Waits until the node's transfer ends. Returns the snapshot's last entry, or `None` if it failed.
fn await_sent(node: &Node) -> Option<EntryId> {
    match node.wait_for(|event| matches!(event, RecordedEvent::SnapshotEnded(..))) {
        RecordedEvent::SnapshotEnded(_, sent) => sent,
        event => panic!("{event:?}"),
    }
}

fn await_received(node: &Node) -> ReceivedSnapshot {
    match node.wait_for(|event| matches!(event, RecordedEvent::SnapshotReceived(..))) {
        RecordedEvent::SnapshotReceived(from, 3, snapshot) if from == "a/1" => snapshot,
        event => panic!("{event:?}"),
    }
}

#[test]
fn a_snapshot_arrives_unchanged_and_is_acknowledged() {
    for bytes in [0, 1, MIB, 5 * MIB + 11] {
        let (a, b, _proxy) = pair(bytes);
        a.links.snapshot(&b.id, 3, 0, tag());
        assert_eq!(await_sent(&a), Some(LAST));
        let payload = Payload::Appended { matched: 30, round: 0 };
        assert_eq!(a.await_answer(), Message { term: 3, payload });
        let snapshot = await_received(&b);
        assert!(has_content(&snapshot.path, &noise(bytes)));
        let hash: String =
            Sha256::digest(noise(bytes)).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((snapshot.last, snapshot.bytes, snapshot.sha256), (LAST, bytes as u64, hash));
        assert_eq!((snapshot.membership.as_str(), snapshot.settings), ("a,b", vec![1, 255]));
        assert_eq!(b.files(), 1);
        assert!(a.links.status()[0].snapshot.is_none());
    }
}

#[test]
fn broken_connections_and_corruption_resend_at_most_one_chunk() {
    let (a, b, proxy) = pair(16 * MIB);
    proxy.cut_after(5 * MIB as u64 + 77);
    a.links.snapshot(&b.id, 3, 0, tag());
    assert_eq!(await_sent(&a), Some(LAST));
    assert!(has_content(&await_received(&b).path, &noise(16 * MIB)));
    assert_eq!(proxy.cuts(), 1);
    assert!(proxy.passed() < 18 * MIB as u64, "{} bytes for 16 MiB", proxy.passed());

    proxy.flip_bit_after(3 * MIB as u64);
    a.links.snapshot(&b.id, 3, 0, tag());
    assert_eq!(await_sent(&a), Some(LAST));
    assert!(has_content(&await_received(&b).path, &noise(16 * MIB)));
    assert!(a.links.status()[0].last_error.as_ref().unwrap().contains("altered on its way"));
}

#[test]
fn a_source_that_ends_early_makes_no_snapshot() {
    let (a, b, _proxy) = pair(3 * MIB);
    a.recorder.state_breaks_at.store(2 * MIB as u64 + 5, Ordering::Relaxed);
    a.links.snapshot(&b.id, 3, 0, tag());
    assert_eq!(await_sent(&a), None);
    assert_eq!(b.drain_events(), []);
    a.recorder.state_breaks_at.store(u64::MAX, Ordering::Relaxed);
    a.links.snapshot(&b.id, 3, 0, tag());
    assert_eq!(await_sent(&a), Some(LAST));
    await_received(&b);
    assert_eq!(b.files(), 1, "what was begun first is gone");
}

#[test]
fn a_restarted_receiver_is_sent_the_whole_snapshot_again() {
    let (a, mut b, proxy) = pair(20 * MIB);
    proxy.slow_down(Duration::from_millis(1));
    a.links.snapshot(&b.id, 3, 0, tag());
    b.wait_until(|| a.links.status()[0].snapshot.is_some_and(|(sent, _)| sent > 3 * MIB as u64));
    b.stop_listening();
    b.resume_listening();
    assert_eq!(await_sent(&a), None);
    a.links.snapshot(&b.id, 3, 0, tag());
    assert_eq!(await_sent(&a), Some(LAST));
    assert!(has_content(&await_received(&b).path, &noise(20 * MIB)));
}

#[test]
fn a_leader_that_steps_down_stops_sending() {
    let (a, b, proxy) = pair(24 * MIB);
    proxy.slow_down(Duration::from_millis(20));
    a.links.snapshot(&b.id, 3, 0, tag());
    b.wait_until(|| b.files() == 1);
    a.links.withdraw();
    a.wait_until(|| Arc::strong_count(&a.recorder.open_states) == 1);
    // The proxy still passes on the bytes that the kernel has buffered.
    a.wait_until(|| {
        let passed = proxy.passed();
        std::thread::sleep(Duration::from_millis(300));
        proxy.passed() == passed
    });
    assert!(proxy.passed() < 12 * MIB as u64, "{} bytes of 24 MiB", proxy.passed());
    assert!(
        !a.drain_events().iter().any(|event| matches!(event, RecordedEvent::SnapshotEnded(..)))
    );
    assert!(a.links.status()[0].snapshot.is_none());
    assert_eq!(Arc::strong_count(&a.recorder.open_states), 1, "the copy is closed");
}

#[test]
fn a_reelected_leader_resumes_its_transfer() {
    let (a, b, proxy) = pair(16 * MIB);
    proxy.slow_down(Duration::from_millis(2));
    a.links.snapshot(&b.id, 3, 0, tag());
    let has_begun = |(sent, _)| sent > 4 * MIB as u64;
    b.wait_until(|| a.links.status()[0].snapshot.is_some_and(has_begun));
    a.links.suspend();
    std::thread::sleep(Duration::from_millis(200));
    a.links.snapshot(&b.id, 5, 7, tag());
    assert_eq!(await_sent(&a), Some(LAST));
    let event = b.wait_for(|event| matches!(event, RecordedEvent::SnapshotReceived(..)));
    let RecordedEvent::SnapshotReceived(_, term, snapshot) = event else { panic!("{event:?}") };
    assert_eq!(term, 5, "it comes from the leader of this term");
    assert!(has_content(&snapshot.path, &noise(16 * MIB)));
    assert!(proxy.passed() < 18 * MIB as u64, "{} bytes for 16 MiB", proxy.passed());
}

fn post(node: &Node, kind: u8, fields: &[&[u8]]) -> RawResponse {
    raw::post(node, "/raft/snapshot", &Frame::to(node, kind, fields).bytes())
}

fn begin(node: &Node, session: u64, bytes: u64) -> RawResponse {
    let settings = [2, 0, 0, 0, b'{', b'}', 0, 0, 0, 0];
    post(node, raw::SNAPSHOT_BEGIN, &[&u64s(&[session, 3, 30, bytes]), &settings])
}

fn chunk(node: &Node, session: u64, offset: u64, bytes: &[u8]) -> RawResponse {
    post(node, raw::SNAPSHOT_PIECE, &[&u64s(&[session, offset]), bytes])
}

fn end(node: &Node, session: u64, sha256: &[u8]) -> RawResponse {
    post(node, raw::SNAPSHOT_END, &[&u64s(&[session]), sha256])
}

#[test]
fn a_truncated_corrupted_or_oversized_snapshot_is_refused() {
    let node = Node::new("a/1");
    let hash = Sha256::digest(b"abcdef");

    assert_eq!(begin(&node, 1, 6).frame(), (raw::HAVE, 0));
    assert_eq!(chunk(&node, 1, 0, b"abc").frame(), (raw::HAVE, 3));
    let response = end(&node, 1, &hash);
    assert_eq!(
        (response.status, response.text().as_str()),
        (422, "6 bytes were announced, and 3 have come")
    );
    assert_eq!((node.files(), chunk(&node, 1, 3, b"def").status), (0, 404));

    assert_eq!(begin(&node, 2, 6).frame(), (raw::HAVE, 0));
    assert_eq!(chunk(&node, 2, 0, b"abcdeg").frame(), (raw::HAVE, 6));
    let response = end(&node, 2, &hash);
    assert_eq!(response.status, 422);
    assert!(response.text().ends_with("it was altered"), "{}", response.text());
    assert_eq!((node.files(), end(&node, 2, &hash).status), (0, 404));

    assert_eq!(begin(&node, 3, 6).frame(), (raw::HAVE, 0));
    assert_eq!(chunk(&node, 3, 0, b"abcdefg").status, 400);
    assert_eq!(node.files(), 0);

    let response = begin(&node, 4, u64::MAX);
    assert_eq!(response.status, 507);
    assert!(response.text().starts_with("no room for 18446744073709551615 bytes: "));
    assert_eq!((node.files(), node.drain_events()), (0, Vec::new()));
}

#[test]
fn a_newer_snapshot_transfer_replaces_an_older_one() {
    let node = Node::new("a/1");
    assert_eq!(begin(&node, 1, 6).frame(), (raw::HAVE, 0));
    assert_eq!(chunk(&node, 1, 0, b"abc").frame(), (raw::HAVE, 3));
    assert_eq!(begin(&node, 2, 6).frame(), (raw::HAVE, 0));
    assert_eq!(node.files(), 1);
    assert_eq!(chunk(&node, 1, 3, b"def").status, 404);
    assert_eq!(chunk(&node, 2, 0, b"abcdef").frame(), (raw::HAVE, 6));
    assert_eq!(chunk(&node, 2, 0, b"abcdef").frame(), (raw::HAVE, 6), "twice is once");
    assert_eq!(end(&node, 2, &Sha256::digest(b"abcdef")).status, 200);
    assert_eq!(node.files(), 1);
    assert!(
        matches!(&node.drain_events()[..], [RecordedEvent::SnapshotReceived(_, 3, state)] if state.bytes == 6)
    );
}
