//! Tests refused and interrupted uploads, and connection reuse, against stub servers.

use std::io::{self, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::settings::{ConnectionSettings, Scheme, TIMEOUT};
use super::{CallBody, Client, ClientCall, PasswordScope, SideEffect, TimeoutPolicy};
use crate::client::failure::Status;
use crate::client::terminal::Terminal;
use crate::common::os;
use crate::common::tls::Trust;

/// Upload size, larger than the socket buffers.
const BYTES: u64 = 64 << 20;

impl ConnectionSettings {
    /// Returns default settings for one node at `host:port`.
    fn for_node(node: &str) -> ConnectionSettings {
        ConnectionSettings {
            nodes: vec![node.to_owned()],
            socket: None,
            scheme: Scheme::Http,
            prefix: "/".to_owned(),
            user: None,
            password_file: None,
            password_scope: PasswordScope::Any,
            trust: Trust::default(),
            identity_files: Vec::new(),
            timeout: TIMEOUT,
            terminal: Terminal { is_quiet: true },
            given_options: Default::default(),
            cluster_options: Default::default(),
        }
    }
}

/// Uploads to a server that calls `serve` after reading the request head.
fn upload(source: fn() -> Box<dyn Read>, serve: fn(TcpStream)) -> Result<u16, (Status, String)> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    let server = os::spawn("server", move || {
        let (mut stream, _) = listener.accept().expect("a client comes");
        let mut head = Vec::new();
        let mut byte = [0];
        while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap_or(0) == 1 {
            head.push(byte[0]);
        }
        serve(stream);
    });
    let mut client =
        Client::new(ConnectionSettings::for_node(&address.to_string())).expect("it can be made");
    let answer = client.send(ClientCall {
        method: "POST",
        target: "db/load",
        headers: &[],
        body: CallBody::Stream(&mut || Ok((source(), Some(BYTES)))),
        effect: SideEffect::Some,
        timeout_policy: TimeoutPolicy::Transfer(Duration::from_secs(30)),
    });
    let status = answer.map(|answer| answer.status);
    server.expect("threads are there").join().expect("the server does not fail");
    status.map_err(|failure| (failure.status, failure.text))
}

fn zeros() -> Box<dyn Read> {
    Box::new(io::repeat(0).take(BYTES))
}

#[test]
fn a_refusal_is_seen_before_and_amid_an_upload() {
    let early = upload(zeros, |mut stream| {
        stream.write_all(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n").expect("it listens");
        assert_eq!(stream.read(&mut [0]).expect("it ends"), 0, "no byte of the body comes");
    });
    assert_eq!(early.unwrap(), 401);
    let late = upload(zeros, |mut stream| {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").expect("it listens");
        stream.read_exact(&mut [0; 1 << 20]).expect("the upload begins");
        stream.write_all(b"HTTP/1.1 507 Full\r\nContent-Length: 0\r\n\r\n").expect("it listens");
    });
    assert_eq!(late.unwrap(), 507);
}

#[test]
fn only_a_complete_upload_has_an_unknown_outcome() {
    let cut = upload(zeros, |mut stream| {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").expect("it listens");
        stream.read_exact(&mut [0; 1 << 20]).expect("the upload begins");
    });
    let (status, text) = cut.unwrap_err();
    assert_eq!(status, Status::Unreachable);
    assert!(text.ends_with("before all of it was sent"), "{text}");
    let whole = upload(zeros, |mut stream| {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").expect("it listens");
        io::copy(&mut stream.take(BYTES), &mut io::sink()).expect("it comes whole");
    });
    assert_eq!(whole.unwrap_err().0, Status::Unknown);
    let unreadable = upload(
        || Box::new(io::repeat(0).take(1 << 20).chain(BadSectorFile)),
        |mut stream| {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").expect("it listens");
            // The client may close or reset the connection.
            io::copy(&mut stream, &mut io::sink()).ok();
        },
    );
    let (status, text) = unreadable.unwrap_err();
    assert_eq!(status, Status::LocalFile);
    assert!(text.contains("a bad sector"), "{text}");
}

#[test]
fn a_write_uses_a_fresh_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = listener.local_addr().unwrap().to_string();
    let server = os::spawn("server", move || {
        // Each connection gets one response, and then stays open.
        let mut open = Vec::new();
        for stream in listener.incoming().take(2).map_while(Result::ok) {
            (&stream).write_all(ANSWER).expect("it listens");
            open.push(stream);
        }
        open.len()
    });
    let mut client = Client::new(ConnectionSettings {
        timeout: Duration::from_secs(9),
        ..ConnectionSettings::for_node(&node)
    })
    .unwrap();
    assert_eq!(client.get("status").unwrap().bytes().unwrap(), b"{}");
    let posted = client.post("db/execute", b"[]", SideEffect::Some).unwrap();
    assert_eq!(posted.bytes().unwrap(), b"{}");
    assert_eq!(server.unwrap().join().unwrap(), 2);
}

/// Starts a server that answers one request with that request's head.
fn echo() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = listener.local_addr().unwrap().to_string();
    let serve = move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut answer = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n>".to_vec();
        let mut byte = [0];
        while !answer.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte).unwrap();
            answer.push(byte[0]);
        }
        stream.write_all(&answer).unwrap();
        drop(stream);
        // Close later connections, but stay bound so that no other test gets this port.
        listener.incoming().for_each(drop);
    };
    drop(os::spawn("server", serve).unwrap());
    node
}

#[test]
fn a_password_is_sent_only_to_hosts_in_its_scope() {
    for (host, is_sent) in [("127.0.0.1", true), ("db1", false)] {
        let user = Some(("me".to_owned(), "pw".to_owned()));
        let password_scope = PasswordScope::Only(vec![host.to_owned()]);
        let mut client = Client::new(ConnectionSettings {
            user,
            password_scope,
            ..ConnectionSettings::for_node(&echo())
        })
        .unwrap();
        let head = String::from_utf8(client.get("status").unwrap().bytes().unwrap()).unwrap();
        assert_eq!(head.contains("Basic "), is_sent, "{head}");
    }
}

#[test]
fn a_pinned_client_does_not_fail_over() {
    let nodes = vec![echo(), echo(), echo()];
    let mut client = Client::new(ConnectionSettings {
        nodes: nodes.clone(),
        ..ConnectionSettings::for_node("")
    })
    .unwrap();
    for _ in 0..2 {
        client.get("status").unwrap();
    }
    client.pin_node();
    assert!(client.get("status").is_err());
    assert_eq!(client.node(), nodes[1]);
}

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";

/// A file that cannot be read.
struct BadSectorFile;

impl Read for BadSectorFile {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("a bad sector"))
    }
}
