//! Tests completing an upload with a slow service, a gateway that times out, and refusals.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;

use super::client::Client;
use super::upload::{Object, Upload};
use crate::fields::Fields;
use crate::os;
use crate::places::Purpose;
use crate::places::bucket::{Failure, Kind};
use crate::stop::Stop;

/// Idle timeout of all other requests.
const SILENCE_MAX: Duration = Duration::from_secs(2);

const DONE: &str = "<CompleteMultipartUploadResult/>";

/// A scripted response: delay, status and body.
type Answer = (Duration, &'static str, &'static str);

/// Serves these responses, one per connection, and records the request methods.
fn serve(answers: Vec<Answer>) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let asked = Arc::clone(&seen);
    let serve = move || {
        for (silence, status, body) in answers {
            let mut reader = BufReader::new(listener.accept().unwrap().0);
            let (mut first, mut length) = (String::new(), 0);
            reader.read_line(&mut first).unwrap();
            let mut line = String::new();
            while reader.read_line(&mut line).unwrap() > 2 {
                if let Some(digits) = line.strip_prefix("content-length: ") {
                    length = digits.trim().parse().unwrap();
                }
                line.clear();
            }
            std::io::copy(&mut reader.by_ref().take(length), &mut std::io::sink()).unwrap();
            os::lock(&asked).push(first[..4].trim().to_owned());
            std::thread::sleep(silence);
            let length = body.len();
            let head = format!(
                "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
            );
            // The client may have disconnected.
            reader.get_mut().write_all((head + body).as_bytes()).ok();
        }
    };
    drop(os::spawn("service", serve).unwrap());
    (address, seen)
}

fn client(address: SocketAddr, stop: &Stop) -> Client {
    let sub = json!({
        "access_key_id": "a", "secret_access_key": "b", "bucket": "c", "path": "db",
        "endpoint": format!("http://{address}"),
    });
    let sub = Fields::new("in sub", sub).unwrap();
    Client::new(sub, &Purpose::Restore(SILENCE_MAX), stop).unwrap()
}

fn join(address: SocketAddr, stop: &Stop) -> Result<(), Failure> {
    let client = client(address, stop);
    let object = Object { key: "db", headers: &[], condition: None, bytes: None };
    Upload { client: &client, object, asked: "cannot store" }.join("id", &["tag".to_owned()], 0)
}

#[test]
fn the_answer_may_come_later_than_any_other() {
    let (address, seen) = serve(vec![(SILENCE_MAX * 3 / 2, "200 OK", DONE)]);
    join(address, &Stop::default()).unwrap();
    assert_eq!(*os::lock(&seen), ["POST"]);
}

#[test]
fn what_a_gateway_no_longer_waits_for_goes_on() {
    let now = Duration::ZERO;
    let (address, seen) = serve(vec![
        (now, "504 Gateway Timeout", "<html>"),
        (now, "404 Not Found", ""),
        (now, "500 Error", "<Error><Code>InternalError</Code></Error>"),
        (now, "200 OK", ""),
    ]);
    join(address, &Stop::default()).unwrap();
    assert_eq!(*os::lock(&seen), ["POST", "HEAD", "POST", "HEAD"], "nothing is aborted");
}

#[test]
fn a_node_that_stops_neither_waits_for_it_nor_takes_it_back() {
    let (address, seen) = serve(vec![(Duration::from_secs(600), "200 OK", DONE)]);
    let stop = Stop::default();
    let stopping = stop.clone();
    let wait = move || {
        while os::lock(&seen).is_empty() {
            std::thread::sleep(Duration::from_millis(5));
        }
        stopping.set();
    };
    drop(os::spawn("stop", wait).unwrap());
    assert_eq!(join(address, &stop).unwrap_err().kind, Kind::Unknown);
}

#[test]
fn a_condition_is_dropped_only_if_it_is_unsupported() {
    for (status, body, is_dropped) in [
        ("409 Conflict", "<Error><Code>ConditionalRequestConflict</Code></Error>", false),
        ("400 Bad", "<Error><Code>BadDigest</Code></Error>", false),
        ("400 Bad", "<Error><Message>If-None-Match is not supported</Message></Error>", true),
        ("501 No", "<Error><Code>NotImplemented</Code></Error>", true),
    ] {
        for is_multipart in [false, true] {
            let now = Duration::ZERO;
            let (address, seen) = serve(vec![(now, status, body), (now, "200 OK", DONE)]);
            let client = client(address, &Stop::default());
            let condition = Some(("if-none-match", "*"));
            let object = Object { key: "db", headers: &[], condition, bytes: None };
            let upload = Upload { client: &client, object, asked: "cannot store" };
            let sent = if is_multipart {
                upload.join("id", &[], 0)
            } else {
                upload.run(&mut &b"copy"[..]).map(drop)
            };
            assert_eq!(sent.is_ok(), is_dropped, "{body}");
            assert_eq!(os::lock(&seen).len(), 1 + usize::from(is_dropped), "{body}");
        }
    }
}
