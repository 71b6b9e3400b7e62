//! Tests the responses of the HTTP listener. They are either complete or visibly broken, are sent
//! without delay, and allow no header injection.

use std::io::Read;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorlite::common::http::Count;

use super::support::{SOON, patient, quick, with_listener};

const HTTP_1_0: &str = "HTTP/1.0\r\n\r\n";
const HTTP_1_1: &str = "HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";

/// A backup that failed half way must not look like a successful backup.
#[test]
fn a_reply_whose_source_fails_never_looks_complete() {
    with_listener(patient(), |node| {
        let mut requests = 0;
        for offset in [0, 1, 4096, 20_000, 65_535, 65_536, 65_537, 131_072, 199_999] {
            for failure in ["fail", "panic"] {
                for framing in ["&length=200000", ""] {
                    for version in [HTTP_1_1, HTTP_1_0] {
                        let query = format!("bytes=200000&{failure}={offset}{framing}");
                        let request = format!("GET /stream?{query} {version}");
                        let answer = node.exchange(request.as_bytes());
                        assert!(!answer.looks_complete(), "{request:?}");
                        requests += 1;
                    }
                }
            }
            let short = format!("GET /stream?bytes={offset}&length=200000 {HTTP_1_1}");
            assert!(!node.exchange(short.as_bytes()).looks_complete(), "short at {offset}");
            requests += 1;
        }
        assert_eq!(node.count(Count::BrokenReplies), requests);
        assert_eq!(node.routes.dropped.load(Ordering::SeqCst), requests);
        assert_eq!(node.count(Count::Panics), 0, "a source's panic is a failed source");
    });
}

#[test]
fn streams_arrive_complete_in_every_framing() {
    with_listener(patient(), |node| {
        for bytes in [0, 1, 65_536, 200_000] {
            for framing in [format!("&length={bytes}"), String::new()] {
                for version in [HTTP_1_1, HTTP_1_0] {
                    let request = format!("GET /stream?bytes={bytes}{framing} {version}");
                    let answer = node.exchange(request.as_bytes());
                    assert!(answer.looks_complete(), "{request:?}");
                    let end = answer.bytes.iter().filter(|byte| **byte == b'y').count();
                    assert!(end >= bytes, "{request:?} gave {end} bytes");
                }
            }
        }
        let surplus = format!("GET /stream?bytes=9&length=5 {HTTP_1_1}");
        assert_eq!(node.exchange(surplus.as_bytes()).only().body, b"yyyyy");
        assert_eq!(node.count(Count::BrokenReplies), 0);
    });
}

/// A large body is never held in memory, even if the client does not accept chunked encoding.
#[test]
fn streams_are_not_buffered() {
    with_listener(patient(), |node| {
        let length = 300_000_000_u64;
        for head in [
            format!("GET /stream?bytes={length} {HTTP_1_0}"),
            format!(
                "GET /stream?bytes={length}&length={length} HTTP/1.1\r\nHost: a\r\nTE: identity\r\n\
                Connection: close\r\n\r\n"
            ),
        ] {
            let mut peer = node.connect();
            peer.send(head.as_bytes());
            let mut received = 0;
            let mut buffer = vec![0; 1 << 18];
            while let count @ 1.. = peer.0.read(&mut buffer).expect("it goes on") {
                received += count as u64;
            }
            assert!(received > length, "received {received}");
        }
    });
}

/// No response size stalls on a TCP delayed ACK.
#[test]
fn replies_of_any_size_arrive_without_delay() {
    with_listener(patient(), |node| {
        let mut peer = node.connect();
        for size in [10, 500, 1000, 4000, 9000, 20_000, 40_000, 200_000] {
            let mut is_quick = || {
                let start = Instant::now();
                peer.get(&format!("/bytes?n={size}"));
                assert_eq!(peer.read_reply().body.len(), size);
                start.elapsed() < Duration::from_millis(20)
            };
            // A delayed ACK would slow down every round, whereas a busy machine slows only some.
            let start = Instant::now();
            while (0..30).filter(|_| is_quick()).count() <= 10 {
                assert!(start.elapsed() < SOON, "replies of {size} bytes are late");
            }
        }
    });
}

/// A disconnect is detected, and a pipelining or waiting client does not count as disconnected.
#[test]
fn a_handler_detects_that_its_client_disconnected() {
    with_listener(patient(), |node| {
        let mut staying = node.connect();
        staying.send(
            b"GET /watch?ms=300 HTTP/1.1\r\nHost: a\r\n\r\nGET /about HTTP/1.1\r\nHost: a\r\n\
            Connection: close\r\n\r\n",
        );
        let replies = staying.read_to_end().replies();
        assert_eq!(replies[0].body, b"stayed", "pipelined bytes do not mean that it is gone");
        assert_eq!(replies[1].status, 200);

        let mut leaving = node.connect();
        leaving.get("/watch");
        super::support::eventually("it is at work", || node.count(Count::Requests) == 3);
        drop(leaving);
        super::support::eventually("the handler sees it", || {
            node.routes.gone_after.load(Ordering::SeqCst) > 0
        });
        assert!(node.routes.gone_after.load(Ordering::SeqCst) < 10_000);
    });
}

#[test]
fn a_client_that_only_stops_sending_gets_its_answer() {
    with_listener(patient(), |node| {
        let mut peer = node.connect();
        peer.get("/sleep?ms=100");
        peer.half_close();
        assert_eq!(peer.read_to_end().only().body, b"slept");
    });
}

/// A client that never reads holds its thread and body source only until the write timeout.
#[test]
fn clients_that_do_not_read_are_disconnected() {
    with_listener(quick(), |node| {
        let mut peers: Vec<_> = (0..16).map(|_| node.connect()).collect();
        for peer in &mut peers {
            peer.get("/stream?bytes=100000000");
        }
        node.assert_healthy();
        node.await_at_most(Count::Open, 0);
        assert_eq!(node.count(Count::WriteTimeouts), 16);
        assert_eq!(node.routes.dropped.load(Ordering::SeqCst), 16);
        for peer in &mut peers {
            assert!(!peer.read_to_end().looks_complete(), "cut, not ended");
        }
    });
}

/// A header value cannot inject another header.
#[test]
fn a_header_with_a_line_end_is_not_sent() {
    with_listener(patient(), |node| {
        let mut peer = node.connect();
        peer.get("/header");
        let reply = peer.read_reply();
        assert_eq!(reply.status, 500);
        assert!(!reply.head.contains("Evil"), "{}", reply.head);
    });
}

/// A panic fails only its own request.
#[test]
fn a_panic_is_a_500_and_nothing_worse() {
    std::panic::set_hook(Box::new(|_| {}));
    with_listener(patient(), |node| {
        for _ in 0..1000 {
            let reply = node.exchange(b"GET /panic HTTP/1.1\r\nHost: a\r\n\r\n").only();
            assert_eq!((reply.status, reply.closes()), (500, true));
        }
        assert_eq!(node.count(Count::Panics), 1000);
        let outcome = |request: &[u8]| {
            let reply = node.exchange(request).only();
            assert_eq!(reply.status, 500);
            reply.header("x-quorlite-outcome").map(str::to_owned)
        };
        assert_eq!(outcome(b"GET /panic HTTP/1.1\r\nHost: a\r\n\r\n"), None);
        let post = outcome(b"POST /panic HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(post.as_deref(), Some("unknown"), "it may have written");
        assert!(node.count(Count::Threads) < 10, "threads survive");
    });
    drop(std::panic::take_hook());
}

/// HEAD has the head of GET and no body, for every kind of content.
#[test]
fn head_is_get_without_a_body() {
    with_listener(patient(), |node| {
        for target in ["/", "/bytes?n=100000", "/stream?bytes=9&length=9", "/stream?bytes=9"] {
            let undated = |head: &str| {
                let lines = head.lines().skip(1).filter(|line| !line.starts_with("Date: "));
                lines.map(str::to_owned).collect::<Vec<_>>()
            };
            let got = node.exchange(format!("GET {target} {HTTP_1_1}").as_bytes()).only();
            let head = node.exchange(format!("HEAD {target} {HTTP_1_1}").as_bytes());
            let text = String::from_utf8(head.bytes).expect("only a head");
            assert!(text.ends_with("\r\n\r\n"), "{text:?}");
            assert_eq!(undated(&text), undated(&got.head), "{target}");
        }
        assert_eq!(node.routes.dropped.load(Ordering::SeqCst), 4, "sources are dropped");
    });
}

#[test]
fn the_server_header_names_quorlite_and_no_library() {
    with_listener(patient(), |node| {
        for request in [format!("GET / {HTTP_1_1}"), "rubbish\r\n\r\n".to_owned()] {
            let head = node.exchange(request.as_bytes()).only().head;
            assert!(head.contains("Server: quorlite\r\n"), "{head}");
            assert!(!head.to_lowercase().contains("tiny"), "{head}");
        }
    });
}

#[test]
fn keep_alive_follows_the_version_and_the_connection_header() {
    with_listener(patient(), |node| {
        let closing = |request: &str| node.exchange(request.as_bytes()).only().closes();
        assert!(closing("GET / HTTP/1.1\r\nHost: a\r\nConnection: x, Close\r\n\r\n"));
        assert!(closing("GET / HTTP/1.0\r\n\r\n"));
        let mut peer = node.connect();
        for _ in 0..3 {
            peer.send(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
            assert_eq!(peer.read_reply().header("connection"), Some("keep-alive"));
        }
    });
}
