//! Tests that large forwarded bodies are streamed in both directions, and that truncation is always
//! visible.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorlite::api::forward::{ForwardOptions, Forwarder, Leader, Lookup, Outgoing, Passed, Upload};
use quorlite::common::http::{Content, Handler, Limits, Listener, Method, Reply, Request, Server};

use super::support::{FakeLeader, describe, header, options};
use crate::support::alone;

/// Larger than any buffer between the client and the leader.
const LARGE: u64 = 200 << 20;
/// Limit on the resident memory of the whole test process.
const RESIDENT_MAX_KB: u64 = 40 << 10;

/// A follower's handler that streams every request to one leader.
struct FollowerHandler {
    forwarder: Forwarder,
    leader: Leader,
}

impl FollowerHandler {
    fn start(leader: Leader) -> (Server, SocketAddr) {
        let front = Self { forwarder: Forwarder::new(None), leader };
        let listener =
            Listener::bind("127.0.0.1:0", Limits::default()).expect("the test can go on");
        let address = listener.local_address();
        (listener.start("front", Arc::new(front)).expect("the test can go on"), address)
    }
}

impl Handler for FollowerHandler {
    fn answer(&self, request: &mut Request<'_>) -> Reply {
        let Request { method, path, query, headers, body, .. } = request;
        let outgoing = Outgoing { method, path, query, headers };
        let upload = match method {
            Method::Post => Upload::Stream(body),
            _ => Upload::Bytes(&[], None),
        };
        let options = ForwardOptions { is_transfer: true, ..options(Duration::from_secs(30)) };
        let find = || Lookup::There(self.leader.clone());
        match self.forwarder.pass_on(outgoing, upload, &options, &find) {
            Passed::Answer(reply) => reply,
            other => Reply {
                status: 500,
                headers: Vec::new(),
                content: Content::Bytes(describe(other).into_bytes()),
            },
        }
    }
}

fn resident_peak_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("the test can go on");
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).expect("the test can go on");
    line.split_whitespace().nth(1).expect("the test can go on").parse().expect("the test can go on")
}

fn assert_bounded(began: Instant) {
    let peak = resident_peak_kb();
    assert!(peak < RESIDENT_MAX_KB, "{peak} KB after {:?}", began.elapsed());
}

/// Reads a head one byte at a time, to avoid consuming any of the body.
fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).expect("the test can go on");
        head.push(byte[0]);
    }
    String::from_utf8(head).expect("the test can go on")
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the test can go on");
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("the test can go on");
    stream
}

#[test]
fn a_large_response_is_streamed_with_its_length() {
    alone(|| {
        let fake = FakeLeader::start(|_, connection| {
            connection.head();
            connection.send_raw(&format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {LARGE}\r\nETag: \"t\"\r\n\r\n"
            ));
            let mut source = io::repeat(b'd').take(LARGE);
            drop(io::copy(&mut source, connection.stream.get_mut()));
        });
        let (_server, address) = FollowerHandler::start(fake.leader());
        let mut client = connect(address);
        client
            .write_all(b"GET /db/backup HTTP/1.1\r\nHost: f\r\nConnection: close\r\n\r\n")
            .unwrap();
        let began = Instant::now();
        let head = read_head(&mut client);
        assert_eq!(header(&head, "content-length"), Some("209715200"), "{head}");
        assert_eq!(header(&head, "etag"), Some("\"t\""));
        let received = io::copy(&mut client, &mut io::sink()).unwrap();
        assert_eq!(received, LARGE);
        assert_bounded(began);
    });
}

#[test]
fn a_large_upload_is_streamed_in_bounded_memory() {
    alone(|| {
        let fake = FakeLeader::start(|_, connection| {
            connection.head();
            connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
            let mut bytes = 0;
            while let Ok(Some(count)) = connection.chunk() {
                bytes += count;
            }
            connection.answer("200 OK", "", &bytes.to_string());
        });
        let (_server, address) = FollowerHandler::start(fake.leader());
        let mut client = connect(address);
        let head = format!(
            "POST /db/load HTTP/1.1\r\nHost: f\r\nContent-Length: {LARGE}\r\nConnection: close\r\n\r\n"
        );
        let began = Instant::now();
        client.write_all(head.as_bytes()).unwrap();
        io::copy(&mut io::repeat(b'u').take(LARGE), &mut client).unwrap();
        let head = read_head(&mut client);
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        let mut body = String::new();
        client.read_to_string(&mut body).unwrap();
        assert_eq!(body, LARGE.to_string());
        assert_bounded(began);
    });
}

#[test]
fn a_truncated_response_never_looks_complete_to_the_client() {
    let scripts: [(&str, &[u8]); 2] = [
        ("Content-Length: 900000\r\n", &[b'x'; 300_000]),
        ("Transfer-Encoding: chunked\r\n", b"5\r\nhello\r\n"),
    ];
    for (framing, body) in scripts {
        let body = body.to_vec();
        let fake = FakeLeader::start(move |_, connection| {
            connection.head();
            connection.send_raw(&format!("HTTP/1.1 200 OK\r\n{framing}\r\n"));
            drop(connection.stream.get_mut().write_all(&body));
        });
        let (_server, address) = FollowerHandler::start(fake.leader());
        let mut client = connect(address);
        client.write_all(b"GET /db/backup HTTP/1.1\r\nHost: f\r\n\r\n").unwrap();
        let head = read_head(&mut client);
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        let mut received = Vec::new();
        let end = client.read_to_end(&mut received);
        // A reset or EOF is fine, but the body must not look complete.
        assert!(received.len() < 900_000 && !received.ends_with(b"0\r\n\r\n"), "{framing}");
        assert!(end.is_err() || !received.ends_with(b"\r\n\r\n"), "{framing}: {end:?}");
    }
}

#[test]
fn an_answer_before_the_end_of_an_upload_stops_the_upload() {
    let fake = FakeLeader::start(|_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        assert!(matches!(connection.chunk(), Ok(Some(_))));
        connection.answer("400 Bad Request", "Connection: close\r\n", "no SQLite file");
        // Discard input for a while, as the real listener does.
        for _ in 0..200 {
            if !matches!(connection.chunk(), Ok(Some(_))) {
                return;
            }
        }
    });
    let (_server, address) = FollowerHandler::start(fake.leader());
    let mut client = connect(address);
    let head = format!("POST /db/load HTTP/1.1\r\nHost: f\r\nContent-Length: {LARGE}\r\n\r\n");
    client.write_all(head.as_bytes()).unwrap();
    let chunk = vec![b'u'; 64 << 10];
    let mut sent = 0;
    // The follower stops reading, so sending fails or stalls long before the end.
    client.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    while sent < LARGE && client.write_all(&chunk).is_ok() {
        sent += chunk.len() as u64;
    }
    assert!(sent < LARGE / 2, "{sent} bytes were taken");
    let head = read_head(&mut client);
    assert!(head.starts_with("HTTP/1.1 400"), "{head}");
}
