//! Tests that a node refuses browser requests from DNS-rebinding pages, and writes from pages on
//! neighbouring hosts.

use std::net::SocketAddr;

use crate::support::client::exchange;
use crate::support::eventually;
use crate::support::server::{Options, START_MAX, Server};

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
    assert_eq!(write("http://localhost:8080", "same-site"), 200, "a program of this machine");
    assert_eq!(write("http://localhost:4001", "same-origin"), 200);
}
