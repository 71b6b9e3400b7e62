//! Helpers for the forwarding tests: a scripted leader on a raw socket, and requests to forward to
//! it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use quorlite::api::forward::{
    Fate, ForwardOptions, Forwarder, Leader, Lookup, Outgoing, Passed, Upload,
};
use quorlite::common::http::{Content, Method};

/// A request as the scripted leader received it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedRequest {
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

/// A scripted leader that records its requests.
pub(crate) struct FakeLeader {
    pub(crate) address: SocketAddr,
    seen: Arc<Mutex<Vec<ReceivedRequest>>>,
}

/// One connection of a scripted leader.
pub(crate) struct FakeConnection {
    pub(crate) stream: BufReader<TcpStream>,
    seen: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl FakeLeader {
    /// Runs `script` for each connection, with its number from 0.
    pub(crate) fn start(
        script: impl Fn(usize, &mut FakeConnection) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the test can go on");
        let address = listener.local_addr().expect("the test can go on");
        let seen = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&seen);
        let script = Arc::new(script);
        let accepting = thread::Builder::new().name("leader".to_owned());
        let accept = move || {
            for (number, stream) in listener.incoming().enumerate() {
                let Ok(stream) = stream else { return };
                let mut connection =
                    FakeConnection { stream: BufReader::new(stream), seen: Arc::clone(&kept) };
                let script = Arc::clone(&script);
                let talking = thread::Builder::new().name("talk".to_owned());
                drop(talking.spawn(move || script(number, &mut connection)).expect("a thread"));
            }
        };
        drop(accepting.spawn(accept).expect("a thread"));
        Self { address, seen }
    }

    pub(crate) fn leader(&self) -> Leader {
        leader_at(&self.address.to_string())
    }

    /// The requests whose heads have arrived, in order.
    pub(crate) fn seen(&self) -> Vec<ReceivedRequest> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

pub(crate) fn leader_at(raft_address: &str) -> Leader {
    Leader { raft_address: raft_address.to_owned(), http_address: "leader.example:4001".to_owned() }
}

impl FakeConnection {
    /// Reads a request head. Returns `None` if the connection ended instead.
    pub(crate) fn head(&mut self) -> Option<String> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.stream.read_line(&mut head).ok()? == 0 {
                return None;
            }
        }
        let seen = ReceivedRequest { head: head.clone(), body: Vec::new() };
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).push(seen);
        Some(head)
    }

    /// Reads a request head, and the body if the head has a `Content-Length`.
    pub(crate) fn request(&mut self) -> Option<ReceivedRequest> {
        let head = self.head()?;
        let length = header(&head, "content-length").and_then(|value| value.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.stream.read_exact(&mut body).ok()?;
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let last = seen.last_mut()?;
        last.body = body;
        Some(last.clone())
    }

    pub(crate) fn send_raw(&mut self, text: &str) {
        // The peer may have disconnected.
        drop(self.stream.get_mut().write_all(text.as_bytes()));
    }

    /// Sends a complete response.
    pub(crate) fn answer(&mut self, status: &str, headers: &str, body: &str) {
        let length = body.len();
        self.send_raw(&format!(
            "HTTP/1.1 {status}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        ));
    }

    /// Responds as a node that is not the leader.
    pub(crate) fn refuse(&mut self) {
        self.answer("421 Misdirected Request", "X-QUORLITE-NOT-LEADER: 1\r\n", "not leader\n");
    }

    /// Reads a chunk and returns its size, or `None` at the end. A truncated body is an error.
    pub(crate) fn chunk(&mut self) -> io::Result<Option<u64>> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let size = u64::from_str_radix(line.trim_end(), 16).map_err(io::Error::other)?;
        let copied = io::copy(&mut (&mut self.stream).take(size + 2), &mut io::sink())?;
        if copied < size + 2 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok((size > 0).then_some(size))
    }
}

pub(crate) fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        key.eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

pub(crate) fn options(timeout: Duration) -> ForwardOptions {
    ForwardOptions { timeout, retries: 0, is_transfer: false, watch: None }
}

/// Forwards `body` to `/db/execute?timings` on the leader that `find` returns.
pub(crate) fn execute(forwarder: &Forwarder, body: &str, find: &dyn Fn() -> Lookup) -> Passed {
    let headers = [
        ("Authorization".to_owned(), "Basic Ym9iOnNlY3JldA==".to_owned()),
        ("Content-Type".to_owned(), "application/json; charset=UTF-8".to_owned()),
        ("Host".to_owned(), "follower:4001".to_owned()),
        ("Connection".to_owned(), "keep-alive".to_owned()),
    ];
    let outgoing = Outgoing {
        method: &Method::Post,
        path: "/db/execute",
        query: "timings",
        headers: &headers,
    };
    let upload = Upload::Bytes(body.as_bytes(), None);
    forwarder.pass_on(outgoing, upload, &options(Duration::from_secs(30)), find)
}

/// Returns the response's status, headers and body. Panics if there is no response.
pub(crate) fn expect_response(passed: Passed) -> (u16, Vec<(String, String)>, String) {
    let Passed::Answer(reply) = passed else { panic!("no answer: {}", describe(passed)) };
    let headers = reply.headers.into_iter();
    let headers = headers.map(|(name, value)| (name.to_owned(), value.into_owned())).collect();
    let body = match reply.content {
        Content::Bytes(bytes) => String::from_utf8(bytes).expect("the test can go on"),
        Content::Empty => String::new(),
        Content::Pushed(_) => panic!("the forwarder reads, it makes nothing"),
        Content::Stream { mut source, .. } => {
            let mut text = String::new();
            source.read_to_string(&mut text).expect("the test can go on");
            text
        }
    };
    (reply.status, headers, body)
}

pub(crate) fn fate(passed: &Passed) -> Option<Fate> {
    match passed {
        Passed::Failed { fate, .. } => Some(*fate),
        Passed::Here | Passed::Answer(_) | Passed::NoLeader => None,
    }
}

pub(crate) fn describe(passed: Passed) -> String {
    match passed {
        Passed::Failed { why: reason, fate } => format!("{fate:?}: {reason}"),
        Passed::Here => "here".to_owned(),
        Passed::NoLeader => "no leader".to_owned(),
        Passed::Answer(reply) => format!("status {}", reply.status),
    }
}
