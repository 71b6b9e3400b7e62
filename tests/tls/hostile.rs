//! Tests misbehaving clients on a TLS port, and responses that fail midway.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::eventually;
use crate::support::server::Server;
use crate::tls::certificates::Authority;
use crate::tls::tls_client::TestTlsClient;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts an HTTPS server. The caller must keep the `Authority`, because it owns the certificate
/// files and the server warns if they disappear.
fn server() -> (Server, TestTlsClient, Authority) {
    let authority = Authority::new();
    let tls_client = TestTlsClient::new(&authority, None);
    (tls_client.start(&authority.issue("server", |_| {}).flags("http")), tls_client, authority)
}

/// Sends bytes and reads until the connection is closed or reset.
fn exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("it takes connections");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    stream.write_all(bytes).ok();
    let mut answer = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        answer.extend_from_slice(&buffer[..count]);
    }
    answer
}

/// Builds a `ClientHello` with these record and handshake versions.
fn hello(record: [u8; 2], version: [u8; 2]) -> Vec<u8> {
    let mut body = version.to_vec();
    body.extend([7; 32]); // random
    body.push(0); // no session
    body.extend([0, 4, 0xc0, 0x13, 0, 0x2f]); // two old suites
    body.extend([1, 0]); // no compression
    let length = u8::try_from(body.len()).expect("it is short");
    let mut bytes = vec![22, record[0], record[1], 0, length + 4, 1, 0, 0, length];
    bytes.extend(body);
    bytes
}

#[test]
fn plain_http_is_told_that_this_port_speaks_https() {
    let (server, tls_client, _authority) = server();
    let answer = exchange(server.http(), b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n");
    let answer = String::from_utf8_lossy(&answer);
    assert!(answer.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{answer}");
    assert!(answer.ends_with("this port speaks HTTPS: the request was plain HTTP"), "{answer}");
    assert_eq!(tls_client.get(&server, "/readyz").status, 200);
}

#[test]
fn tls_at_a_plain_port_is_refused() {
    let server = Server::fresh();
    let answer = exchange(server.http(), &hello([3, 1], [3, 3]));
    assert!(answer.starts_with(b"HTTP/1.1 400 ") || answer.is_empty(), "{answer:?}");
    server.assert_responsive("a client that speaks TLS");
    assert!(!server.log().contains("WARN"), "{}", server.log());
}

#[test]
fn old_versions_and_garbage_are_refused() {
    let (server, tls_client, _authority) = server();
    for version in [[3, 0], [3, 1], [3, 2]] {
        let answer = exchange(server.http(), &hello([3, 1], version));
        // Expect a fatal alert, either protocol_version or handshake_failure.
        assert_eq!(
            (answer.first(), answer.get(5)),
            (Some(&21), Some(&2)),
            "{version:?} {answer:?}"
        );
        assert!(matches!(answer.get(6), Some(70 | 40)), "{version:?} {answer:?}");
    }
    let mut long = vec![22, 3, 1, 0xff, 0xff];
    long.extend([0; 70_000]);
    let cut = &hello([3, 1], [3, 3])[..20];
    for bytes in [&b"\0\0\0\0\0\0\0\0"[..], &[0xff; 300], &[22; 300], &long, cut, b"\r\n\r\n"] {
        let mut stream = TcpStream::connect(server.http()).unwrap();
        stream.write_all(bytes).ok();
        drop(stream);
        tls_client.get(&server, "/readyz?noleader");
    }
    let log = server.log();
    assert!(!log.contains("panicked") && !log.contains("WARN"), "{log}");
}

#[test]
fn stalled_handshakes_block_no_client_and_time_out() {
    let (server, tls_client, _authority) = server();
    let begin = Instant::now();
    let half = &hello([3, 1], [3, 3])[..30];
    let mut stalled: Vec<TcpStream> = (0..500)
        .map(|at| {
            let mut stream = TcpStream::connect(server.http()).expect("it takes connections");
            if at % 2 == 0 {
                stream.write_all(half).expect("it can be sent");
            }
            stream
        })
        .collect();
    let mut slowest = Duration::ZERO;
    for _ in 0..20 {
        let sent_at = Instant::now();
        assert_eq!(tls_client.get(&server, "/readyz").status, 200);
        slowest = slowest.max(sent_at.elapsed());
    }
    assert!(slowest < Duration::from_secs(5), "{slowest:?}");
    // The server closes each connection soon after the handshake timeout.
    for stream in &mut stalled {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ended = stream.read(&mut [0; 64]);
        assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    }
    assert!(begin.elapsed() < TIMEOUT, "{:?}", begin.elapsed());
    eventually("the connections are gone", TIMEOUT, || {
        let vars = tls_client.get(&server, "/debug/vars").json();
        (vars["listener"]["connections_open"].as_u64()? < 5).then_some(())
    });
}

#[test]
fn a_truncated_response_has_no_close_notify() {
    let (mut server, tls_client, _authority) = server();
    let fill = "WITH RECURSIVE c(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM c WHERE i<640) \
                INSERT INTO t SELECT randomblob(65536) FROM c";
    tls_client.post(&server, "/db/execute", &json!(["CREATE TABLE t (x)", fill]));
    let mut stream = tls_client.connect(server.http()).unwrap();
    write!(stream, "GET /db/backup HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    stream.flush().unwrap();
    let mut begin = [0; 100_000];
    stream.read_exact(&mut begin).unwrap();
    server.kill9();
    let ended = stream.read_to_end(&mut Vec::new());
    ended.expect_err("the end was not the server's word");
}
