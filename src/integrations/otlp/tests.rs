//! Tests the OTLP encodings, and the push thread against fake collectors on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::UnixStream;

use crossbeam_channel::{Receiver, bounded};

use super::*;

const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
const HEADERS: &[u8] = b"\0\0\x01\x01\x04\0\0\0\x01\x88";
const MESSAGE: &[u8] = b"\0\0\x07\0\0\0\0\0\x01\0\0\0\0\x02\x0a\0";
const TRAILERS: &[u8] = b"\0\0\x0f\x01\x05\0\0\0\x01\0\x0bgrpc-status\x010";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
const NOT_FOUND: &[u8] = b"HTTP/1.1 404 Not Found\r\n\r\nno\n";

/// Starts a fake collector that serves one connection per response. The receiver gets the first
/// line of each request.
fn collector(responses: &[&[u8]]) -> (Collector, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let collector = Collector::new(&listener.local_addr().unwrap().to_string(), None).unwrap();
    let responses: Vec<_> = responses.iter().map(|bytes| bytes.to_vec()).collect();
    let (seen, lines) = bounded(responses.len());
    let serve = move || {
        for response in responses {
            let (mut stream, mut line) = (listener.accept().unwrap().0, String::new());
            BufReader::new(&stream).read_line(&mut line).unwrap();
            seen.send(line).ok();
            stream.write_all(&response).unwrap();
            stream.shutdown(Shutdown::Write).ok();
            stream.read_to_end(&mut Vec::new()).ok();
        }
    };
    os::spawn("collector", serve).unwrap();
    (collector, lines)
}

#[test]
fn a_counter_is_a_cumulative_sum_and_a_gauge_has_no_start() {
    let counter = Sample { group: Some("a"), key: "b", help: "", is_gauge: false, value: 7 };
    let gauge = Sample { group: None, key: "c_bytes", is_gauge: true, ..counter };
    let time = Duration::from_nanos(1)..Duration::from_nanos(2);
    let metrics = b"\x12\x31\x0a\x0arqlite.a.b\x1a\0\x3a\x21\x0a\x1b\
        \x11\x01\0\0\0\0\0\0\0\x19\x02\0\0\0\0\0\0\0\x31\x07\0\0\0\0\0\0\0\x10\x02\x18\x01\
        \x12\x2c\x0a\x10quorlite.c_bytes\x1a\x02By\x2a\x14\x0a\x12\
        \x19\x02\0\0\0\0\0\0\0\x31\x07\0\0\0\0\0\0\0";
    assert!(message::request("n1", time, &[counter, gauge]).ends_with(metrics));
    assert_eq!(message::varint(300), [0xac, 2]);
}

#[test]
fn only_a_whole_grpc_response_is_a_success() {
    let call = |response: &[u8]| {
        let (near, mut far) = UnixStream::pair().unwrap();
        far.write_all(response).unwrap();
        far.shutdown(Shutdown::Write).unwrap();
        grpc::call(near, "http", "a:1", b"x").ok()
    };
    let whole = [SETTINGS, HEADERS, MESSAGE, TRAILERS].concat();
    assert_eq!(call(&whole), Some(Some(vec![0x0a, 0])));
    assert_eq!(call(&[SETTINGS, TRAILERS].concat()), Some(None));
    assert_eq!(call(OK), None);
    for length in 0..whole.len() {
        assert_eq!(call(&whole[..length]), None, "{length}");
    }
}

#[test]
fn the_protocol_is_found_and_remembered() {
    let grpc = [SETTINGS, HEADERS, MESSAGE, TRAILERS].concat();
    let (mut collector, lines) = collector(&[SETTINGS, &grpc, &grpc, NOT_FOUND, OK]);
    assert_eq!([(); 3].map(|()| collector.send(b"x").unwrap()), ["grpc", "grpc", "prometheus"]);
    let paths: Vec<_> =
        lines.try_iter().map(|line| line.split(' ').nth(1).unwrap().to_owned()).collect();
    assert_eq!(paths, ["/v1/metrics", "*", "*", "*", "/api/v1/otlp/v1/metrics"]);
}

#[test]
fn push_errors_give_the_reason() {
    let partial = [OK, b"\x0a\x07\x08\x02\x12\x03old"].concat();
    let page = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<p>";
    for (responses, start) in [
        (&[&partial[..]][..], "it rejects 2 of the values: old"),
        (&[NOT_FOUND; 3], "/v1/metrics answers 404 \"no\"; its response is not gRPC"),
        (&[&page[..]; 3], "/v1/metrics answers 200 \"<p>\""),
        (&[SETTINGS, TRAILERS], "it refuses the gRPC call"),
    ] {
        let message = collector(responses).0.send(b"x").unwrap_err().to_string();
        assert!(message.starts_with(start), "{message}");
    }
}

#[test]
fn metrics_are_pushed_at_start_and_at_stop() {
    let (collector, _) = collector(&[OK, OK]);
    // The channel closes when the thread ends, which may be after `drop` has stopped waiting for
    // it.
    let (running, ended) = bounded::<()>(0);
    let samples = move || {
        let _held = &running;
        Vec::new()
    };
    let pusher =
        MetricsPusher::start(collector, Duration::from_hours(1), String::new(), samples).unwrap();
    let status = pusher.status();
    drop(pusher);
    ended.recv().unwrap_err();
    assert_eq!((&status()["pushes"], &status()["protocol"]), (&json!(2), &json!("http")));
}
