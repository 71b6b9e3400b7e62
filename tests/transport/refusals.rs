//! Tests that unknown senders, wrong clusters, secrets or versions, and garbage get an error
//! message and never reach the node's inbox.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use quorlite::common::http::{Content, Handler, Limits, Listener, Reply, Request};
use quorlite::common::stats::{self, Stat};
use quorlite::replication::transport::Outbound as _;
use quorlite::replication::transport::{CallError, Known, SECRET_HEADER, Secret, call, marked};
use serde_json::json;

use crate::support::files::noise;
use crate::transport::raw::{self, Frame, RawResponse, u64s};
use crate::transport::support::{EVENT_TIMEOUT, Node, RecordedEvent, heartbeat, tag};

const PATHS: [&str; 3] = ["/raft/message", "/raft/body", "/raft/snapshot"];

fn refused_count() -> u64 {
    stats::snapshot()
        .find(|(row, _)| row.stat == Stat::TransportRefused)
        .map_or(0, |(_, count)| count)
}

fn heartbeat_frame(node: &Node) -> Frame {
    Frame::to(node, raw::HEARTBEAT, &[&u64s(&[1, 2])])
}

fn post(node: &Node, frame: &Frame) -> RawResponse {
    let before = refused_count();
    let response = raw::post(node, "/raft/message", &frame.bytes());
    assert!(response.status == 200 || refused_count() > before, "what is refused is counted");
    assert!(response.head.contains("x-quorlite-raft: 1"), "{}", response.head);
    response
}

#[test]
fn the_frame_in_the_documentation_is_understood() {
    let node = Node::new("a/1");
    let response = post(&node, &heartbeat_frame(&node));
    assert_eq!(response.frame(), (6, 0));
    let (from, message, _) = node.await_message();
    assert_eq!((from.as_str(), message.payload), ("x/1", heartbeat_payload(1, 2)));
}

fn heartbeat_payload(commit: u64, round: u64) -> quorlite::replication::raft::Payload {
    quorlite::replication::raft::Payload::Heartbeat { commit, round }
}

#[test]
fn invalid_frames_and_non_members_are_refused_with_a_reason() {
    let node = Node::new("a/1");
    let table = [
        (
            Frame { version: 9, ..heartbeat_frame(&node) },
            400,
            "this node speaks version 1 of the messages \
            between nodes, and was sent one of version 9: run the same release on all nodes",
        ),
        (
            Frame { cluster: "c2".to_owned(), ..heartbeat_frame(&node) },
            403,
            "this node belongs to another cluster",
        ),
        (
            Frame { to: "a/2".to_owned(), ..heartbeat_frame(&node) },
            421,
            "this node is a/1, and not a/2",
        ),
        (
            Frame { kind: 99, ..heartbeat_frame(&node) },
            400,
            "a message of kind 99 has no meaning here",
        ),
        (
            Frame { fields: vec![1], ..heartbeat_frame(&node) },
            400,
            "a message of kind 5 is malformed",
        ),
        (
            Frame::to(&node, raw::HAVE, &[&u64s(&[1])]),
            400,
            "this message has no meaning under this path",
        ),
    ];
    for (frame, status, text) in table {
        let response = post(&node, &frame);
        assert_eq!((response.status, response.text().as_str()), (status, text));
    }
    *node.recorder.known.lock().unwrap() = Known::Stranger;
    let response = post(&node, &heartbeat_frame(&node));
    assert_eq!(
        (response.status, response.text().as_str()),
        (403, "x/1 is not a member of this cluster")
    );
    *node.recorder.known.lock().unwrap() = Known::Removed { index: 77 };
    assert_eq!(post(&node, &heartbeat_frame(&node)).frame(), (raw::REMOVED, 77));
    let fresh = Node::with("b/1", "", None);
    let response = post(&fresh, &heartbeat_frame(&fresh));
    assert_eq!(
        (response.status, response.text().as_str()),
        (409, "this node belongs to no cluster yet")
    );
    assert_eq!((node.drain_events(), fresh.drain_events()), (Vec::new(), Vec::new()));
}

#[test]
fn a_removed_node_learns_of_its_removal() {
    let (mut a, b) = (Node::new("a/1"), Node::new("b/1"));
    let at_b = b.address.clone();
    a.set_peers(&[(&b, &at_b)]);
    *b.recorder.known.lock().unwrap() = Known::Removed { index: 12 };
    a.links.send(&b.id, heartbeat(1), 0, tag());
    assert_eq!(
        a.wait_for(|event| matches!(event, RecordedEvent::Removed(..))),
        RecordedEvent::Removed(b.id.clone(), 12)
    );
    assert_eq!(b.drain_events(), []);
}

#[test]
fn only_senders_with_the_secret_are_accepted() {
    let node = Node::with("a/1", "c1", Some("correct horse battery"));
    let bytes = heartbeat_frame(&node).bytes();
    let ask = |headers: &str| PATHS.map(|path| raw::post_with(&node, path, headers, &bytes).status);
    let line = |secret: &[u8]| format!("{SECRET_HEADER}: {}\r\n", Secret::new(secret).header());
    assert_eq!(ask(""), [403; 3]);
    assert_eq!(ask(&line(b"correct horse batter")), [403; 3]);
    assert_eq!(ask(&line(b"correct horse battery")), [200, 400, 400]);

    let mut friend = Node::with("b/1", "c1", Some("correct horse battery"));
    let mut foe = Node::with("e/1", "c1", Some("incorrect horse"));
    for other in [&mut friend, &mut foe] {
        other.set_peers(&[(&node, &node.address)]);
        other.links.send(&node.id, heartbeat(5), 0, tag());
    }
    friend.await_answer();
    let status = || foe.links.status()[0].last_error.clone();
    while status().is_none() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let text = "refused (403): the secret between the nodes is missing or wrong";
    assert_eq!(status().as_deref(), Some(text));
    assert!(!foe.drain_events().iter().any(|event| matches!(event, RecordedEvent::Answer(..))));
}

#[test]
fn garbage_is_refused_on_every_path() {
    let node = Node::new("a/1");
    let noise = noise(300_000);
    let valid = heartbeat_frame(&node).bytes();
    for path in PATHS {
        for length in [0, 1, 3, 4, 20, 788, 789, 790, 5000, 299_999] {
            assert_eq!(raw::post(&node, path, &noise[..length]).status, 400, "{path} {length}");
            let headed = [&valid[..], &noise[..length + 1]].concat();
            let response = raw::post(&node, path, &headed);
            assert_eq!(response.status, 400, "{path}: a frame and {length} more bytes");
        }
    }
    for at in 0..valid.len() {
        let mut altered = valid.clone();
        altered[at] ^= 0x10;
        let status = raw::post(&node, PATHS[0], &altered).status;
        assert!((400..500).contains(&status), "{status} for a change at {at}");
    }
    assert_eq!(raw::post(&node, "/raft/other", &valid).status, 404);
    assert_eq!(node.drain_events(), []);
    assert_eq!(raw::post(&node, PATHS[0], &valid).status, 200);
}

#[test]
fn large_messages_are_read_one_at_a_time_and_small_ones_meanwhile() {
    let node = Node::new("a/1");
    let large = Frame::to(&node, raw::APPEND, &[&u64s(&[1, 1, 0, 0]), &entry(5 << 20)]).bytes();
    let head = format!(
        "POST /raft/message HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n",
        large.len()
    );
    let until = Instant::now() + EVENT_TIMEOUT;
    // If the second message overtakes the slow one, the slow one is refused and has to start again.
    let mut slow = loop {
        let mut slow = TcpStream::connect(&node.address).unwrap();
        slow.write_all(&[head.as_bytes(), &large[..5000]].concat()).unwrap();
        std::thread::sleep(Duration::from_millis(200));
        if raw::post(&node, PATHS[0], &large).status == 503 {
            break slow;
        }
        node.drain_events();
        assert!(Instant::now() < until, "the first one has its place");
    };
    assert_eq!(raw::post(&node, PATHS[0], &heartbeat_frame(&node).bytes()).status, 200);
    slow.write_all(&large[5000..]).unwrap();
    node.wait_for(
        |event| matches!(event, RecordedEvent::Message(_, _, entries) if entries.len() == 1),
    );
    // The slot is free again once the first request has been answered.
    node.wait_until(|| raw::post(&node, PATHS[0], &large).status == 200);
}

/// An entry of an append, with a body of this length.
fn entry(bytes: usize) -> Vec<u8> {
    let length = u32::try_from(bytes).expect("tests are small").to_le_bytes();
    [&u64s(&[1])[..], &[17], &length, &vec![b'x'; bytes]].concat()
}

/// A web server that is not a Quorlite node.
struct ForeignServer;

impl Handler for ForeignServer {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let text = |status, text: &str| Reply {
            status,
            headers: Vec::new(),
            content: Content::Bytes(text.as_bytes().to_vec()),
        };
        match request.path.as_str() {
            "/node/hello" => marked(text(200, "{\"hello\":1}")),
            "/node/no" => marked(text(409, "there is somebody of that name")),
            "/node/long" => {
                std::thread::sleep(Duration::from_secs(2));
                marked(text(200, "{}"))
            }
            "/node/html" => marked(text(200, "<html>")),
            _ => text(200, "{}"),
        }
    }
}

#[test]
fn a_call_distinguishes_the_causes_of_failure() {
    let server = Listener::bind("127.0.0.1:0", Limits::default()).unwrap();
    let address = server.local_address().to_string();
    let server = server.start("web", std::sync::Arc::new(ForeignServer)).unwrap();
    let secret = Secret::new(b"something secret");
    let ask = |address: &str, name: &str| {
        let way =
            quorlite::replication::transport::Way { secret: Some(&secret), ..Default::default() };
        call(address, name, &json!({"a": 1}), way, Duration::from_millis(700))
    };
    assert_eq!(ask(&address, "hello"), Ok(json!({"hello": 1})));
    let text = "there is somebody of that name".to_owned();
    assert_eq!(ask(&address, "no"), Err(CallError::Refused { status: 409, text }));
    assert!(matches!(ask(&address, "long"), Err(CallError::NoAnswer { .. })));
    // A large request gets a longer timeout, because the link may be slow.
    let (way, large) =
        (quorlite::replication::transport::Way::default(), json!({"a": "x".repeat(40 << 10)}));
    let answer = call(&address, "long", &large, way, Duration::from_millis(700));
    assert_eq!(answer, Ok(json!({})));
    assert!(matches!(ask(&address, "html"), Err(CallError::NoAnswer { .. })));
    let text = ask(&address, "other").unwrap_err().to_string();
    assert_eq!(
        text,
        format!(
            "join address {address} appears to be serving HTTP when it should be Raft: give that \
             node's -raft-addr, whose port is 4002 by default"
        )
    );
    drop(server);
    assert!(matches!(ask(&address, "hello"), Err(CallError::ConnectionRefused { .. })));
    for nowhere in ["no.such.name.invalid:1", "nonsense", "a b:1", "127.0.0.1", ":4", "http://x:1"]
    {
        let error = ask(nowhere, "hello").unwrap_err();
        assert!(matches!(error, CallError::Unreachable { .. }), "{nowhere}: {error:?}");
    }
    let chatty = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = chatty.local_addr().unwrap().to_string();
    let talk = quorlite::common::os::spawn("chatty", move || {
        let (mut stream, _) = chatty.accept().unwrap();
        stream.write_all(b"220 mail.example ESMTP\r\n\r\n").unwrap();
        std::thread::sleep(Duration::from_millis(300));
    })
    .unwrap();
    assert_eq!(ask(&address, "hello"), Err(CallError::Foreign { address: address.clone() }));
    talk.join().unwrap();
}
