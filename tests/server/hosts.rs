//! Tests that a node refuses browser requests from DNS-rebinding pages, and writes from pages on
//! neighbouring hosts.

use std::net::SocketAddr;

use serde_json::json;

use crate::support::client::exchange;
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server, basic};

/// Sends a request and returns the status. A POST tries to create a table.
fn status(address: SocketAddr, line: &str, headers: &str) -> u16 {
    let body = if line.starts_with("POST") { "[\"CREATE TABLE IF NOT EXISTS t (a)\"]" } else { "" };
    let request = format!(
        "{line} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let answer = exchange(address, request.as_bytes()).expect("it answers");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    answer.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_default()
}

const READ: &str = "GET /db/query?q=SELECT%201";
const WRITE: &str = "POST /db/execute";

#[test]
fn an_unknown_host_name_is_refused_to_prevent_dns_rebinding() {
    let flags = [
        "-http-allow-host",
        "db.example.com, other.example.com",
        "-http-adv-addr",
        "own.example.com:4001",
    ];
    let server = Options::default().flags(&flags).start();
    for line in [READ, WRITE, "GET /status", "GET /"] {
        let ask = |host: &str| status(server.http(), line, &format!("Host: {host}"));
        assert_eq!(ask("rebound.example:4001"), 403, "{line}");
        assert_ne!(ask("other.example.com:4001"), 403, "{line}");
        assert_ne!(ask("own.example.com"), 403, "{line}");
        assert_ne!(ask("localhost:4001"), 403, "{line}");
        assert_ne!(ask("[::1]:4001"), 403, "{line}");
    }
    eventually("the log names the flag", START_MAX, || {
        (server.log().matches("-http-allow-host rebound.example").count() == 1).then_some(())
    });
    let forwarded = "GET /forward/db/query?q=SELECT%201";
    assert_eq!(status(server.raft(), forwarded, "Host: rebound.example"), 403);
    assert_eq!(status(server.raft(), forwarded, "Host: 127.0.0.1:4002"), 200);
    let info_status = status(server.raft(), "POST /node/info", "Host: alias.example:4002");
    assert_ne!(info_status, 403, "a node joins by whatever name it was given");
}

#[test]
fn a_page_on_a_neighbouring_host_may_not_write() {
    let server = Server::fresh();
    let headers = |origin: &str, site: &str| {
        format!("Host: localhost:4001\r\nOrigin: {origin}\r\nSec-Fetch-Site: {site}")
    };
    let write = |origin, site| status(server.http(), WRITE, &headers(origin, site));
    assert_eq!(write("http://wiki.localhost", "same-site"), 403);
    assert_eq!(write("http://localhost:8080", "same-site"), 403, "another port");
    assert_eq!(write("http://localhost:4001", "same-origin"), 200);
}

#[test]
fn without_fetch_metadata_the_whole_origin_is_compared() {
    let server = Server::fresh();
    let proxied = "Host: db.local\r\nX-Forwarded-Proto: https";
    for (headers, origin, expected) in [
        ("Host: db.local:4001", "http://db.local:4001", 200),
        ("Host: db.local:80", "http://db.local", 200),
        ("Host: db.local:4001", "http://db.local:8080", 403),
        ("Host: db.local:4001", "http://db.local", 403),
        ("Host: db.local:4001", "https://db.local:4001", 403),
        (proxied, "https://db.local", 200),
        (proxied, "http://db.local", 403),
        (proxied, "https://db.local:8443", 403),
        ("Host: localhost:4001\r\nX-Forwarded-Host: db.local:81", "http://db.local:81", 200),
    ] {
        let headers = format!("{headers}\r\nOrigin: {origin}");
        assert_eq!(status(server.http(), WRITE, &headers), expected, "{headers}");
    }
}

#[test]
fn a_public_host_name_works_for_metrics_and_with_a_login() {
    let server = Options::default().login("admin", "secret").start();
    let host = "Host: db1.example.com:4001";
    let with_login = &format!("{host}\r\nAuthorization: {}", basic("admin", "secret"));
    let ask = |line, headers| status(server.http(), line, headers);
    assert_eq!([ask("GET /metrics", host), ask(READ, with_login)], [200, 403]);

    let admin = json!({ "username": "admin", "password": "secret", "perms": ["all"] });
    assert_eq!(server.post("/users", &admin).status(), 200);
    assert_eq!([ask("GET /metrics", host), ask("GET /metrics", with_login)], [401, 200]);
    assert_eq!([ask(READ, host), ask(READ, with_login)], [401, 200]);

    server.post("/users/perms", &json!({ "username": "*", "perms": ["query"] }));
    assert_eq!([ask(READ, host), ask(READ, with_login)], [403, 200]);
}
