//! Tests how the HTTP listener binds its address, starts its threads and shuts down.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use quorlite::common::http::{Count, Limits, Listener};

use super::support::{Node, SOON, patient, take_turn, with_listener};

/// Shutdown finishes active requests and closes idle connections.
#[test]
fn a_shutdown_answers_what_is_in_flight() {
    let _turn = take_turn();
    let node = Node::start(patient());
    let address = node.address;
    let mut idle = node.connect();
    idle.get("/");
    assert_eq!(idle.read_reply().status, 200);
    let mut working = node.connect();
    working.send(b"GET /hold HTTP/1.1\r\nHost: a\r\n\r\nGET /marker HTTP/1.1\r\nHost: a\r\n\r\n");
    super::support::eventually("it is at work", || node.count(Count::Requests) == 2);

    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert!(idle.read_to_end().bytes.is_empty(), "the idle one was closed");
            node.routes.release();
        });
        node.server.shutdown(SOON * 6);
    });
    assert!(start.elapsed() < SOON, "took {:?}", start.elapsed());
    assert!(TcpStream::connect(address).is_err(), "nobody listens any more");
    let reply = working.read_to_end().only();
    assert_eq!(reply.body, b"held");
    assert!(reply.closes(), "{}", reply.head);
}

#[test]
fn a_shutdown_does_not_wait_longer_than_its_grace_period() {
    let _turn = take_turn();
    let node = Node::start(patient());
    let mut working = node.connect();
    working.get("/sleep?ms=60000");
    let mut uploading = node.connect();
    uploading.send(b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n");
    let mut downloading = node.connect();
    downloading.get("/stream?bytes=100000000");
    let mut old = node.connect();
    old.send(b"GET /stream?bytes=100000000 HTTP/1.0\r\n\r\n");
    super::support::eventually("all are at work", || node.count(Count::Requests) == 4);
    let start = Instant::now();
    node.server.shutdown(Duration::from_millis(200));
    assert!(start.elapsed() < SOON, "took {:?}", start.elapsed());
    assert!(working.read_to_end().bytes.is_empty());
    assert!(!downloading.read_to_end().looks_complete());
    assert!(!old.read_to_end().looks_complete());
}

#[test]
fn a_shutdown_under_load_truncates_no_reply() {
    let _turn = take_turn();
    let node = Node::start(patient());
    let address = node.address;
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8)
            .map(|_| {
                scope.spawn(move || {
                    let mut peer = super::support::Peer::connect(address);
                    loop {
                        peer.get("/");
                        let answer = read_one(&mut peer);
                        match answer {
                            Some(true) => {}
                            Some(false) => return true,
                            None => return false,
                        }
                    }
                })
            })
            .collect();
        super::support::eventually("all are at work", || {
            node.count(Count::Open) == 8 && node.count(Count::Requests) > 500
        });
        let start = Instant::now();
        node.server.shutdown(SOON * 6);
        assert!(start.elapsed() < SOON, "took {:?}", start.elapsed());
        for client in clients {
            assert!(client.join().expect("no panic"), "a reply was cut");
        }
    });
}

/// Reads a response. Returns whether the connection stays open, or `None` if the response is
/// truncated.
fn read_one(peer: &mut super::support::Peer) -> Option<bool> {
    use std::io::Read;
    let mut bytes = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        if let Some((parsed, _)) = super::support::parse(&bytes, false) {
            return Some(!parsed.closes());
        }
        match peer.0.read(&mut buffer) {
            Ok(count @ 1..) => bytes.extend_from_slice(&buffer[..count]),
            Ok(_) | Err(_) => return bytes.is_empty().then_some(false),
        }
    }
}

#[test]
fn every_form_of_address_can_be_bound() {
    for address in ["localhost:0", "0.0.0.0:0", "127.0.0.1:0", "[::1]:0", ":0"] {
        let listener = match Listener::bind(address, Limits::default()) {
            Ok(listener) => listener,
            // The machine may not have IPv6.
            Err(_) if address == "[::1]:0" => continue,
            Err(error) => panic!("{address}: {error}"),
        };
        assert_ne!(listener.local_address().port(), 0, "{address}");
        if address == ":0" {
            let port = listener.local_address().port();
            assert!(TcpStream::connect(("127.0.0.1", port)).is_ok(), "IPv4 reaches it too");
        }
    }
}

#[test]
fn a_bind_error_includes_the_address() {
    with_listener(patient(), |node| {
        let address = node.address.to_string();
        let error = Listener::bind(&address, Limits::default()).err().expect("it is in use");
        assert!(error.to_string().contains(&address), "{error}");
        let error = Listener::bind("no port", Limits::default()).err().expect("no address");
        assert!(error.to_string().contains("no port"), "{error}");
    });
}

#[test]
fn threads_carry_the_listeners_name() {
    with_listener(patient(), |node| {
        node.assert_healthy();
        let tasks = std::fs::read_dir("/proc/self/task").expect("Linux has it");
        let names: Vec<String> = tasks
            .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok())
            .collect();
        assert!(names.iter().any(|name| name == "test-0\n"), "{names:?}");
        assert!(names.iter().any(|name| name == "test-accept\n"), "{names:?}");
    });
}
