//! Tests that invalid, huge or endless request bodies get a response and execute nothing.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::client::Client;
use crate::support::server::Server;

/// Maximum memory growth caused by a rejected request.
const GROWTH_MAX: u64 = 64 << 20;

/// Asserts that the node is healthy and has the data from [`server`], before and after a restart.
fn assert_untouched(server: &mut Server) {
    server.assert_responsive("bad bodies");
    assert_eq!(server.query("SELECT a FROM t"), json!([["kept"]]), "before a restart");
    server.restart();
    assert_eq!(server.query("SELECT a FROM t"), json!([["kept"]]), "after a restart");
}

const ENDPOINTS: [&str; 3] = ["/db/execute", "/db/query", "/db/request"];

#[test]
fn a_body_that_is_not_a_valid_json_array_is_refused() {
    let mut server = Server::with_one_row();
    let bodies: [&[u8]; 12] = [
        b"not json",
        b"[",
        b"[\"INSERT INTO t VALUES(1)\"",
        b"[\"INSERT INTO t VALUES(1)\",",
        b"[\"INSERT INTO t VALUES(1)]",
        b"[\"INSERT INTO t VALUES('\xff\xfe')\"]",
        b"\xff\xfe[\x00\"\x00",
        b"\x00\x00\x00",
        b"{\"statements\":[\"INSERT INTO t VALUES(1)\"]}",
        b"[\"INSERT INTO t VALUES('\x01')\"]",
        b"[[\"INSERT INTO t VALUES(?)\", nan]]",
        b"[\"\\ud800\"",
    ];
    for endpoint in ENDPOINTS {
        for body in bodies {
            let reply = server.post_bytes(endpoint, body);
            assert_eq!(reply.status(), 400, "{endpoint} {body:?}: {}", reply.text());
            assert!(!reply.text().trim().is_empty(), "{endpoint} {body:?}: no reason given");
        }
        let queued = server.post_bytes("/db/execute?queue", bodies[0]);
        assert_eq!(queued.status(), 400, "queued: {}", queued.text());
    }
    assert_untouched(&mut server);
}

#[test]
fn nesting_ten_thousand_levels_deep_is_refused() {
    let mut server = Server::with_one_row();
    for (open, close) in [("[", "]"), ("[\"SELECT 1\",", "]"), ("{\"a\":", "}")] {
        let body = format!("{}1{}", open.repeat(10_000), close.repeat(10_000));
        for endpoint in ENDPOINTS {
            let reply = server.post_bytes(endpoint, body.as_bytes());
            assert_eq!(reply.status(), 400, "{endpoint} {open}: {}", reply.text());
        }
    }
    // Deeply nested SQL fails as a statement error.
    let deep = format!("SELECT {}1{}", "(".repeat(10_000), ")".repeat(10_000));
    let reply = server.post("/db/query", &json!([deep]));
    assert!(reply.is_refusal(), "{}", reply.text());
    assert_untouched(&mut server);
}

#[test]
fn numbers_out_of_range_are_refused() {
    let mut server = Server::with_one_row();
    for number in ["1e400", "-1e400", "1e99999999999999999999"] {
        let body = format!("[[\"INSERT INTO t VALUES(?)\", {number}]]");
        let reply = server.post_bytes("/db/execute", body.as_bytes());
        assert_eq!((reply.status(), reply.text()), (400, format!("invalid number {number}\n")));
    }
    for number in ["256", "-1", "9223372036854775808", "1.5", "null", "\"x\"", "[]"] {
        let body = format!("[[\"INSERT INTO t VALUES(?)\", [{number}]]]");
        let reply = server.post_bytes("/db/execute", body.as_bytes());
        assert_eq!(reply.status(), 400, "{number}: {}", reply.text());
        assert!(reply.text().starts_with("unsupported type"), "{number}: {}", reply.text());
    }
    let digits = "9".repeat(400);
    let reply = server.post_bytes("/db/query", format!("[[\"SELECT ?\", {digits}]]").as_bytes());
    assert_eq!(reply.status(), 400, "{}", reply.text());
    assert_untouched(&mut server);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_string_of_100_megabytes_is_accepted_or_refused_cleanly() {
    let mut server = Server::with_one_row();
    let text = "x".repeat(100 << 20);
    let reply = server.post("/db/execute", &json!([["INSERT INTO t VALUES(length(?))", text]]));
    drop(text);
    // Both success and a clear error are acceptable.
    if reply.is_success() {
        assert_eq!(server.value("SELECT max(a) FROM t WHERE a <> 'kept'"), json!(100 << 20));
        server.execute(&["DELETE FROM t WHERE a <> 'kept'"]);
    } else {
        assert!(reply.is_refusal(), "{}: {}", reply.status(), reply.text());
    }
    assert_untouched(&mut server);
}

#[test]
fn an_endless_chunked_body_is_cut_off() {
    let mut server = Server::with_one_row();
    let before = server.resident();
    let mut client = server.client();
    let head = "POST /db/execute HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    client.raw().write_all(head.as_bytes()).unwrap();
    let chunk = format!("10000\r\n{}\r\n", "[".repeat(0x10000));
    // The server may keep reading briefly, so that its error response reaches the client.
    let (begin, mut sent, mut peak) = (Instant::now(), 0, before);
    while client.raw().write_all(chunk.as_bytes()).is_ok() {
        sent += chunk.len();
        if sent % (100 * chunk.len()) == 0 {
            peak = peak.max(server.resident());
            assert!(peak < before + (1 << 30), "{peak} bytes resident after {sent} were sent");
        }
        assert!(begin.elapsed() < Duration::from_secs(60), "{sent} bytes were taken, and no end");
    }
    drop(client);
    assert_untouched(&mut server);
}

#[test]
fn a_client_that_disconnects_mid_body_executes_nothing() {
    let mut server = Server::with_one_row();
    let body = b"[\"INSERT INTO t VALUES('never')\"]";
    for cut in 0..body.len() {
        for framing in
            [format!("Content-Length: {}", body.len()), "Transfer-Encoding: chunked".into()]
        {
            let mut client = server.client();
            let is_chunked = framing.starts_with('T');
            let head = format!("POST /db/execute HTTP/1.1\r\nHost: x\r\n{framing}\r\n\r\n");
            client.raw().write_all(head.as_bytes()).unwrap();
            if is_chunked {
                client.raw().write_all(format!("{:x}\r\n", body.len()).as_bytes()).unwrap();
            }
            client.raw().write_all(&body[..cut]).unwrap();
            client.raw().shutdown(Shutdown::Write).unwrap();
            let mut answer = Vec::new();
            // A connection reset is acceptable too.
            client.raw().read_to_end(&mut answer).ok();
            let answer = String::from_utf8_lossy(&answer);
            assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{cut}: {answer}");
        }
    }
    // A complete body without the terminating chunk.
    let mut client = server.client();
    let head = "POST /db/execute HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    let all = format!("{head}{:x}\r\n{}\r\n", body.len(), String::from_utf8_lossy(body));
    client.raw().write_all(all.as_bytes()).unwrap();
    client.raw().shutdown(Shutdown::Write).unwrap();
    client.raw().read_to_end(&mut Vec::new()).ok();
    assert_untouched(&mut server);
}

#[test]
fn declared_lengths_cost_no_memory() {
    let mut server = Server::with_one_row();
    let before = server.resident();
    for target in ["/db/execute", "/no/such/path", "/db/load", "/boot", "/db/backup"] {
        for length in ["1000000000", "60000000000", "4611686018427387904", "9223372036854775807"] {
            let mut client = server.client();
            let head =
                format!("POST {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n[");
            client.raw().write_all(head.as_bytes()).unwrap();
            client.raw().shutdown(Shutdown::Write).unwrap();
            client.raw().read_to_end(&mut Vec::new()).ok();
        }
    }
    let after = server.resident();
    assert!(after < before + GROWTH_MAX, "from {before} to {after} bytes resident");
    assert_untouched(&mut server);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_million_statements_in_one_request_run_fully_or_not_at_all() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (a)"]);
    let mut body = String::from("[");
    for number in 0..1_000_000 {
        body.push_str(&format!("\"INSERT INTO t VALUES({number})\","));
    }
    body.pop();
    body.push(']');
    // This takes half a minute in a debug build, and other tests run in parallel.
    let client = Client::connect_within(server.http(), Duration::from_secs(300));
    let reply = client.unwrap().request("POST", "/db/execute?transaction", &[], body.as_bytes());
    let reply = reply.unwrap();
    let count = server.value("SELECT count(*) FROM t");
    if reply.is_success() {
        assert_eq!(count, json!(1_000_000));
    } else {
        assert!(reply.is_refusal(), "{}: {}", reply.status(), reply.text());
        assert_eq!(count, json!(0), "a refused request did something");
    }
    server.assert_responsive("a million statements");
}
