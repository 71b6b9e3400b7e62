//! A mock object store for tests, which replies with a fixed sequence of HTTP responses.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::os;

/// The header that identifies an S3 upload. In a scripted response, the mock completes it with the
/// value that the client sent last.
pub(in crate::recovery::backends) const TOKEN: &str = "x-amz-meta-quorlite-upload: ";

pub(in crate::recovery::backends) struct ScriptedStore {
    pub(in crate::recovery::backends) url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl ScriptedStore {
    pub(in crate::recovery::backends) fn new(responses: &[(&str, &str)]) -> Self {
        Self::slow(Duration::ZERO, responses)
    }

    /// Each response is a pair: the status with any headers, and the body. The last response is
    /// delayed by `silence`.
    pub(in crate::recovery::backends) fn slow(
        silence: Duration,
        responses: &[(&str, &str)],
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let script = Self { url, heads: Arc::default() };
        let heads = Arc::clone(&script.heads);
        let responses: Vec<_> =
            responses.iter().map(|&(a, b)| (a.to_owned(), b.to_owned())).collect();
        let serve = move || {
            let mut token = String::new();
            for (index, (status, body)) in responses.iter().enumerate() {
                let mut reader = BufReader::new(listener.accept().unwrap().0);
                let mut head = String::new();
                while reader.read_line(&mut head).unwrap() > 2 {}
                let value = |name| head.lines().find_map(|line| line.strip_prefix(name));
                let length = value("content-length: ").map_or(0, |text| text.parse().unwrap());
                io::copy(&mut reader.by_ref().take(length), &mut io::sink()).unwrap();
                token = value(TOKEN).map_or(token, |text| format!("{TOKEN}{text}"));
                os::lock(&heads).push(head);
                if index + 1 == responses.len() {
                    std::thread::sleep(silence);
                }
                let (status, length) = (status.replace(TOKEN, &token), body.len());
                let response = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
                );
                // The client may have disconnected.
                reader.get_mut().write_all(response.as_bytes()).ok();
            }
        };
        drop(os::spawn("service", serve).unwrap());
        script
    }

    /// The request line and the headers of each request so far.
    pub(in crate::recovery::backends) fn heads(&self) -> Vec<String> {
        os::lock(&self.heads).clone()
    }

    /// The methods of all requests so far, separated by spaces.
    pub(in crate::recovery::backends) fn methods(&self) -> String {
        let heads = self.heads();
        heads.iter().filter_map(|head| head.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}
