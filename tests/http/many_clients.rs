//! Tests the HTTP listener with many concurrent clients, and with clients that send many requests.

use std::io::Write;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use quorlite::common::http::{Count, Limits};

use super::support::{Node, Peer, SOON, patient, resident_bytes, with_listener};

/// Every one of many simultaneous keep-alive connections gets a response.
#[test]
fn every_connection_of_a_burst_is_answered() {
    with_listener(patient(), |node| {
        for clients in [40, 40, 40, 400] {
            let mut peers: Vec<Peer> = (0..clients).map(|_| node.connect()).collect();
            let start = Instant::now();
            for peer in &mut peers {
                peer.get("/");
            }
            for peer in &mut peers {
                assert_eq!(peer.read_reply().status, 200);
            }
            // A connection queued behind another would have to wait for the other's idle timeout.
            assert!(start.elapsed() < SOON, "took {:?}", start.elapsed());
        }
    });
}

/// Thousands of half-open connections neither block new clients nor exceed the limit.
#[test]
fn silent_connections_are_evicted_for_a_real_client() {
    let limits = Limits { connections_max: 200, connections_per_address_max: 200, ..patient() };
    with_listener(limits, |node| {
        let mut silent = Vec::new();
        for at in 0..3000 {
            let mut peer = node.connect();
            if at % 2 == 0 {
                peer.send(b"GET / HTTP/1.1\r\nHo");
            }
            silent.push(peer);
            if at % 500 == 0 {
                node.assert_healthy();
            }
        }
        node.assert_healthy();
        assert!(node.count(Count::Open) <= 200);
        assert!(node.count(Count::Threads) <= 200 + 32);
        assert!(node.count(Count::Evicted) >= 2800);
        assert_eq!(node.count(Count::Refused), 0);
    });
}

#[test]
fn eviction_closes_the_longest_idle_connection_and_no_busy_one() {
    let limits = Limits { connections_max: 3, connections_per_address_max: 3, ..patient() };
    with_listener(limits, |node| {
        let mut working = node.connect();
        working.get("/hold");
        super::support::eventually("it is at work", || node.count(Count::Requests) == 1);
        let mut older = node.connect();
        older.get("/");
        assert_eq!(older.read_reply().status, 200);
        std::thread::sleep(Duration::from_millis(500));
        let mut newer = node.connect();
        newer.get("/");
        assert_eq!(newer.read_reply().status, 200);

        let mut next = node.connect();
        next.get("/");
        assert_eq!(next.read_reply().status, 200);
        assert!(older.read_to_end().bytes.is_empty(), "the longest idle one was closed");
        newer.get("/");
        assert_eq!(newer.read_reply().status, 200);
        node.routes.release();
        assert_eq!(working.read_reply().body, b"held");
    });
}

#[test]
fn a_connection_beyond_the_limits_gets_503_if_all_are_busy() {
    for (total, per_address) in [(4, 100), (100, 4)] {
        let limits = Limits {
            connections_max: total,
            connections_per_address_max: per_address,
            ..patient()
        };
        with_listener(limits, |node| {
            let mut working: Vec<Peer> = (0..4).map(|_| node.connect()).collect();
            for peer in &mut working {
                peer.get("/hold");
            }
            super::support::eventually("all are at work", || node.count(Count::Requests) == 4);
            let reply = node.connect().read_to_end().only();
            assert_eq!((reply.status, reply.closes()), (503, true));
            assert_eq!(node.count(Count::Refused), 1);
            node.routes.release();
            for peer in &mut working {
                assert_eq!(peer.read_reply().body, b"held");
            }
        });
    }
}

/// Pipelined requests queue up at the client and do not delay other clients.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn pipelined_requests_have_back_pressure() {
    with_listener(patient(), |node| {
        const REQUESTS: usize = 300_000;
        let request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        let mut peer = node.connect();
        let mut sender = peer.0.try_clone().expect("a descriptor");
        let before = resident_bytes();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let batch = request.repeat(1000);
                sender.write_all(b"GET /hold HTTP/1.1\r\nHost: a\r\n\r\n").expect("sent");
                for _ in 0..REQUESTS / 1000 {
                    sender.write_all(&batch).expect("it is read in time");
                }
                sender.write_all(b"GET / HTTP/1.0\r\n\r\n").expect("sent");
            });
            std::thread::sleep(Duration::from_millis(200));
            node.assert_healthy();
            let grown = resident_bytes().saturating_sub(before);
            node.routes.release();
            assert!(grown < 16 << 20, "grew by {grown} while the first is answered");
            count_replies(&mut peer, REQUESTS + 2);
        });
    });
}

/// Reads until the connection closes, and asserts that `wanted` replies had status 200.
fn count_replies(peer: &mut Peer, wanted: usize) {
    use std::io::{BufRead, BufReader};
    let mut lines = BufReader::new(&mut peer.0).split(b'\n');
    let mut replies = 0;
    while let Some(line) = lines.next().transpose().expect("it ends cleanly") {
        // The body "ready" has no line end, so the next status line follows on the same line.
        replies += usize::from(line.windows(12).any(|part| part == b"HTTP/1.1 200"));
    }
    assert_eq!(replies, wanted, "each request has its reply");
}

/// Each client connects and immediately resets its connection.
#[test]
fn the_listener_survives_a_storm_of_resets() {
    with_listener(patient(), |node| {
        let barrier = Barrier::new(4);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    barrier.wait();
                    for at in 0..1000 {
                        let mut peer = node.connect();
                        if at % 3 == 0 {
                            peer.get("/");
                        }
                        reset(peer);
                    }
                });
            }
        });
        node.await_at_most(Count::Open, 0);
        assert_eq!(node.count(Count::Panics), 0);
    });
}

fn reset(peer: Peer) {
    let socket = socket2::Socket::from(peer.0);
    socket.set_linger(Some(Duration::ZERO)).expect("a socket option");
}

#[test]
fn requests_on_many_connections_do_not_mix() {
    with_listener(patient(), |node: &Node| {
        let start = Instant::now();
        std::thread::scope(|scope| {
            for client in 0..8 {
                scope.spawn(move || {
                    let mut peer = node.connect();
                    for at in 0..200 {
                        peer.get(&format!("/about?{client}-{at}"));
                        let expected = format!("GET /about {client}-{at} 127.0.0.1");
                        assert_eq!(String::from_utf8_lossy(&peer.read_reply().body), expected);
                    }
                });
            }
        });
        assert!(start.elapsed() < SOON, "took {:?}", start.elapsed());
        assert_eq!(node.count(Count::Requests), 1600);
    });
}
