//! Tests forwarding when the leader is unreachable, loses the response, or is no longer the leader.

use std::cell::Cell;
use std::io::Read;
use std::net::Shutdown;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorlite::api::forward::{Fate, ForwardOptions, Forwarder, Lookup, Outgoing, Passed, Upload};
use quorlite::common::http::Method;

use crate::forwarding::support::{
    FakeLeader, describe, execute, expect_response, fate, leader_at, options,
};

/// Returns an address with no listener.
fn unused_address() -> String {
    format!("127.0.0.1:{}", crate::support::server::free_port())
}

#[test]
fn a_refused_connection_causes_another_leader_lookup() {
    let fake = FakeLeader::start(|_, connection| {
        connection.request();
        connection.answer("200 OK", "", "done");
    });
    let dead = unused_address();
    let lookups = Cell::new(0);
    let find = || {
        lookups.set(lookups.get() + 1);
        // The first lookups still return the old leader.
        Lookup::There(if lookups.get() < 5 { leader_at(&dead) } else { fake.leader() })
    };
    let (status, _, body) = expect_response(execute(&Forwarder::default(), "[\"x\"]", &find));
    assert_eq!((status, body.as_str()), (200, "done"));
    assert_eq!(fake.seen().len(), 1);
}

#[test]
fn a_request_for_an_unreachable_leader_fails_as_unsent() {
    let dead = unused_address();
    let find = || Lookup::There(leader_at(&dead));
    let passed = execute(&Forwarder::default(), "[\"x\"]", &find);
    assert_eq!(fate(&passed), Some(Fate::Unsent), "{}", describe(passed));
    let passed = execute(&Forwarder::default(), "[\"x\"]", &|| Lookup::Nobody);
    assert!(matches!(passed, Passed::NoLeader));
}

#[test]
fn a_lost_response_is_an_unknown_outcome_and_is_never_retried() {
    // Close the connection before the first byte, within the head, and within a short body.
    let endings: [&str; 3] =
        ["", "HTTP/1.1 200 OK\r\nContent-Le", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"];
    for ending in endings {
        let fake = FakeLeader::start(move |_, connection| {
            connection.request();
            connection.send_raw(ending);
        });
        let options = ForwardOptions { retries: 5, ..options(Duration::from_secs(30)) };
        let outgoing =
            Outgoing { method: &Method::Post, path: "/db/execute", query: "", headers: &[] };
        let find = || Lookup::There(fake.leader());
        let upload = Upload::Bytes(b"[\"x\"]", None);
        let passed = Forwarder::default().pass_on(outgoing, upload, &options, &find);
        assert_eq!(fate(&passed), Some(Fate::Unknown), "{ending:?}: {}", describe(passed));
        sleep(Duration::from_millis(50));
        assert_eq!(fake.seen().len(), 1, "{ending:?}");
    }
}

#[test]
fn silence_ends_with_the_clients_timeout_as_an_unknown_outcome() {
    let fake = FakeLeader::start(|_, connection| {
        connection.request();
        sleep(Duration::from_secs(60));
    });
    let began = Instant::now();
    let outgoing = Outgoing { method: &Method::Post, path: "/x", query: "", headers: &[] };
    let find = || Lookup::There(fake.leader());
    let options = ForwardOptions { retries: 3, ..options(Duration::from_millis(300)) };
    let upload = Upload::Bytes(b"x", None);
    let passed = Forwarder::default().pass_on(outgoing, upload, &options, &find);
    assert_eq!(fate(&passed), Some(Fate::Unknown));
    assert!(describe(passed).ends_with("it did not answer in time"));
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
    crate::support::eventually("the request arrives", Duration::from_secs(60), || {
        fake.seen().pop()
    });
    assert_eq!(fake.seen().len(), 1);
}

#[test]
fn waiting_ends_when_the_client_disconnects() {
    let fake = FakeLeader::start(|_, connection| {
        connection.request();
        sleep(Duration::from_secs(60));
    });
    let began = Instant::now();
    let outgoing = Outgoing { method: &Method::Post, path: "/x", query: "", headers: &[] };
    let watch: quorlite::api::forward::Watch =
        Arc::new(|_: &str| Err("the client has gone".to_owned()));
    let options = ForwardOptions {
        is_transfer: true,
        watch: Some(watch),
        ..options(Duration::from_secs(60))
    };
    let find = || Lookup::There(fake.leader());
    let passed = Forwarder::default().pass_on(outgoing, Upload::Bytes(b"x", None), &options, &find);
    assert!(describe(passed).ends_with("the client has gone"));
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

#[test]
fn a_not_leader_response_causes_a_retry_at_the_next_leader() {
    let wrong = FakeLeader::start(|_, connection| {
        while connection.request().is_some() {
            connection.refuse();
        }
    });
    let right = FakeLeader::start(|_, connection| {
        connection.request();
        connection.answer("200 OK", "", "done");
    });
    let lookups = Cell::new(0);
    let find = || {
        lookups.set(lookups.get() + 1);
        Lookup::There(if lookups.get() == 1 { wrong.leader() } else { right.leader() })
    };
    let (_, _, body) = expect_response(execute(&Forwarder::default(), "[\"x\"]", &find));
    assert_eq!(body, "done");
    assert_eq!((wrong.seen().len(), right.seen().len()), (1, 1));

    // If the lookup keeps returning that node, the request is retried only once.
    let passed = execute(&Forwarder::default(), "[\"x\"]", &|| Lookup::There(wrong.leader()));
    assert_eq!(fate(&passed), Some(Fate::Unsent));
    assert_eq!(wrong.seen().len(), 3);
}

#[test]
fn a_node_that_becomes_the_leader_meanwhile_answers_by_itself() {
    let dead = unused_address();
    let lookups = Cell::new(0);
    let find = || {
        lookups.set(lookups.get() + 1);
        if lookups.get() == 1 { Lookup::There(leader_at(&dead)) } else { Lookup::Here }
    };
    assert!(matches!(execute(&Forwarder::default(), "[\"x\"]", &find), Passed::Here));
}

#[test]
fn only_healthy_connections_are_reused() {
    let gate = Arc::new(std::sync::Barrier::new(2));
    let late = Arc::clone(&gate);
    let fake = FakeLeader::start(move |number, connection| {
        while let Some(seen) = connection.request() {
            if number == 0 && seen.body == b"stall" {
                // Late bytes of this answer must never reach the next request.
                late.wait();
                connection.answer("200 OK", "", "late");
                return;
            }
            connection.answer("200 OK", "", &format!("{number}"));
        }
    });
    let forwarder = Forwarder::default();
    let find = || Lookup::There(fake.leader());
    let ask = |body: &str, timeout| {
        let outgoing = Outgoing { method: &Method::Post, path: "/x", query: "", headers: &[] };
        let upload = Upload::Bytes(body.as_bytes(), None);
        forwarder.pass_on(outgoing, upload, &options(Duration::from_millis(timeout)), &find)
    };
    assert_eq!(expect_response(ask("a", 30_000)).2, "0");
    assert_eq!(expect_response(ask("b", 30_000)).2, "0");
    assert_eq!(fate(&ask("stall", 150)), Some(Fate::Unknown));
    assert_eq!(expect_response(ask("c", 30_000)).2, "1");
    gate.wait();
    sleep(Duration::from_millis(100));
    assert_eq!(expect_response(ask("d", 30_000)).2, "1");
}

#[test]
fn an_idle_connection_closed_by_the_leader_fails_no_request() {
    let (sender, closed) = std::sync::mpsc::channel();
    let fake = FakeLeader::start(move |_, connection| {
        connection.request();
        connection.answer("200 OK", "", "once");
        connection.stream.get_ref().shutdown(Shutdown::Both).unwrap();
        sender.send(()).unwrap();
    });
    let forwarder = Forwarder::default();
    for _ in 0..5 {
        let (_, _, body) =
            expect_response(execute(&forwarder, "[]", &|| Lookup::There(fake.leader())));
        assert_eq!(body, "once");
        closed.recv().unwrap();
    }
}

#[test]
fn a_response_without_a_length_is_an_unknown_outcome() {
    let fake = FakeLeader::start(|_, connection| {
        connection.request();
        connection.send_raw("HTTP/1.1 200 OK\r\n\r\n{\"results\":[]");
    });
    let passed = execute(&Forwarder::default(), "[]", &|| Lookup::There(fake.leader()));
    assert_eq!(fate(&passed), Some(Fate::Unknown), "{}", describe(passed));
}

/// A client's request body that fails after this many bytes.
struct FailingBody(usize);

impl Read for FailingBody {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.0 == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let count = self.0.min(buffer.len());
        self.0 -= count;
        Ok(count)
    }
}

#[test]
fn an_upload_aborted_by_the_client_is_aborted_at_the_leader() {
    let (sender, cut) = std::sync::mpsc::channel();
    let sender = std::sync::Mutex::new(sender);
    let fake = FakeLeader::start(move |_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        let end = loop {
            match connection.chunk() {
                Ok(Some(_)) => {}
                Ok(None) => break "whole",
                Err(_) => break "cut",
            }
        };
        sender.lock().unwrap().send(end).unwrap();
    });
    let outgoing = Outgoing { method: &Method::Post, path: "/db/load", query: "", headers: &[] };
    let options =
        ForwardOptions { retries: 9, is_transfer: true, ..options(Duration::from_secs(30)) };
    let find = || Lookup::There(fake.leader());
    let mut broken = FailingBody(300_000);
    let passed =
        Forwarder::default().pass_on(outgoing, Upload::Stream(&mut broken), &options, &find);
    assert_eq!(fate(&passed), Some(Fate::CutByClient), "{}", describe(passed));
    assert_eq!(cut.recv_timeout(Duration::from_secs(30)), Ok("cut"));
    assert_eq!(fake.seen().len(), 1);
}

#[test]
fn a_stream_is_untouched_until_the_leader_asks_for_it_and_can_be_sent_elsewhere() {
    let wrong = FakeLeader::start(|_, connection| {
        connection.head();
        connection.refuse();
    });
    let right = FakeLeader::start(|_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        let mut bytes = 0;
        while let Ok(Some(count)) = connection.chunk() {
            bytes += count;
        }
        connection.answer("200 OK", "", &bytes.to_string());
    });
    let lookups = Cell::new(0);
    let find = || {
        lookups.set(lookups.get() + 1);
        Lookup::There(if lookups.get() == 1 { wrong.leader() } else { right.leader() })
    };
    let outgoing = Outgoing { method: &Method::Post, path: "/db/load", query: "", headers: &[] };
    let options = ForwardOptions { is_transfer: true, ..options(Duration::from_secs(30)) };
    let body = vec![b'x'; 1_000_000];
    let mut stream = body.as_slice();
    let passed =
        Forwarder::default().pass_on(outgoing, Upload::Stream(&mut stream), &options, &find);
    assert_eq!(expect_response(passed).2, "1000000");

    // If the leader rejects it after part of the stream was consumed, the request had no effect but
    // cannot be retried.
    let late = FakeLeader::start(|_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        assert!(matches!(connection.chunk(), Ok(Some(_))));
        connection.refuse();
        while let Ok(Some(_)) = connection.chunk() {}
    });
    let mut stream = body.as_slice();
    let find = || Lookup::There(late.leader());
    let passed =
        Forwarder::default().pass_on(outgoing, Upload::Stream(&mut stream), &options, &find);
    assert_eq!(fate(&passed), Some(Fate::Undone), "{}", describe(passed));
    assert_eq!(late.seen().len(), 1);
}

#[test]
fn a_request_that_was_not_sent_completely_has_no_effect() {
    // The body exceeds the socket buffers, and the leader does not read it.
    let body = "x".repeat(16 << 20);
    let broken = FakeLeader::start(|_, connection| {
        connection.head();
    });
    let right = FakeLeader::start(|_, connection| {
        let seen = connection.request().expect("the whole request");
        connection.answer("200 OK", "", &seen.body.len().to_string());
    });
    let lookups = Cell::new(0);
    let find = || {
        lookups.set(lookups.get() + 1);
        Lookup::There(if lookups.get() == 1 { broken.leader() } else { right.leader() })
    };
    let (_, _, length) = expect_response(execute(&Forwarder::default(), &body, &find));
    assert_eq!(length, body.len().to_string());

    // Repeat with a streamed body, which cannot be sent again.
    let broken = FakeLeader::start(|_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        assert!(matches!(connection.chunk(), Ok(Some(_))));
    });
    let outgoing = Outgoing { method: &Method::Post, path: "/db/load", query: "", headers: &[] };
    let options = ForwardOptions { is_transfer: true, ..options(Duration::from_secs(30)) };
    let mut stream = body.as_bytes();
    let find = || Lookup::There(broken.leader());
    let passed =
        Forwarder::default().pass_on(outgoing, Upload::Stream(&mut stream), &options, &find);
    assert_eq!(fate(&passed), Some(Fate::Undone), "{}", describe(passed));
    assert_eq!(broken.seen().len(), 1);
}

#[test]
fn an_upload_whose_answer_is_lost_is_an_unknown_outcome() {
    let fake = FakeLeader::start(|_, connection| {
        connection.head();
        connection.send_raw("HTTP/1.1 100 Continue\r\n\r\n");
        while let Ok(Some(_)) = connection.chunk() {}
    });
    let outgoing = Outgoing { method: &Method::Post, path: "/db/load", query: "", headers: &[] };
    let options =
        ForwardOptions { is_transfer: true, retries: 4, ..options(Duration::from_secs(30)) };
    let body = vec![b'x'; 500_000];
    let mut stream = body.as_slice();
    let find = || Lookup::There(fake.leader());
    let passed =
        Forwarder::default().pass_on(outgoing, Upload::Stream(&mut stream), &options, &find);
    assert_eq!(fate(&passed), Some(Fate::Unknown), "{}", describe(passed));
    assert_eq!(fake.seen().len(), 1);
}
