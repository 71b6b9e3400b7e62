//! A mock of Google Cloud Storage: serves the model in `google` on the loopback interface, and
//! injects faults into chosen requests.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use quorlite::common::os;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::google::{EMAIL, Google, KEY, Reply, Request, number};

pub(crate) struct Mock {
    url: String,
    key: NamedTempFile,
    shared: Arc<Shared>,
}

pub(super) enum Fault {
    /// Sends this response and ignores the request.
    Answer(Reply),
    /// Keeps the start of a chunk, and closes the connection.
    CutRequest,
    /// Keeps only the start of a chunk, and reports that in the response.
    TakeLess,
    /// Executes the request, and closes the connection without a response.
    LoseAnswer,
    CutAnswer,
    CorruptRequest,
    CorruptAnswer,
}

#[derive(Default)]
struct Shared {
    google: Mutex<Google>,
    faults: Mutex<Vec<(&'static str, Fault)>>,
    /// If set, the status with which every `GET` is answered.
    refusal: Mutex<Option<u16>>,
    /// The heads of all requests.
    seen: Mutex<Vec<String>>,
}

impl Mock {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("there is a port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let key = NamedTempFile::new().expect("a file can be made");
        let mock = Self { url, key, shared: Arc::default() };
        mock.write_key("private_key_id", "1");
        let shared = Arc::downgrade(&mock.shared);
        let listen = move || {
            for caller in listener.incoming().flatten() {
                let Some(shared) = shared.upgrade() else { return };
                // Errors are ignored, because clients may disconnect at any time.
                drop(os::spawn("caller", move || serve(&caller, &shared)).expect("a thread"));
            }
        };
        drop(os::spawn("google", listen).expect("a thread"));
        mock
    }

    /// Returns the `sub` object of a configuration.
    pub(crate) fn sub(&self, name: &str) -> Value {
        let key = self.key.path();
        json!({"endpoint": self.url, "bucket": "copies", "name": name, "credentials_path": key})
    }

    /// Writes the key file with one field changed.
    pub(super) fn write_key(&self, field: &str, value: &str) {
        let mut key = json!({
            "type": "service_account", "project_id": "project", "client_email": EMAIL,
            "private_key": KEY, "token_uri": format!("{}/token", self.url),
        });
        key[field] = json!(value);
        std::fs::write(&self.key, key.to_string()).expect("a file can be written");
    }

    pub(super) fn google(&self) -> MutexGuard<'_, Google> {
        os::lock(&self.shared.google)
    }

    /// Injects `fault` into the next request whose head contains `words`.
    pub(super) fn inject(&self, words: &'static str, fault: Fault) {
        os::lock(&self.shared.faults).push((words, fault));
    }

    pub(crate) fn refuse_reads(&self, status: Option<u16>) {
        *os::lock(&self.shared.refusal) = status;
    }

    pub(crate) fn delete(&self, name: &str) {
        self.google().objects.remove(name).expect("it is there");
    }

    /// Counts the requests whose head contains `words`.
    pub(super) fn count(&self, words: &str) -> usize {
        os::lock(&self.shared.seen).iter().filter(|head| head.contains(words)).count()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert!(!self.shared.google.is_poisoned(), "a request broke the protocol");
            assert!(os::lock(&self.shared.faults).is_empty(), "a fault met no request");
        }
    }
}

fn serve(mut caller: &TcpStream, shared: &Shared) -> io::Result<()> {
    let (head, mut request) = receive(caller)?;
    if let Some(status) = os::lock(&shared.refusal).filter(|_| request.method == "GET") {
        return caller.write_all(&encode(&Reply::new(status, "")));
    }
    let mut faults = os::lock(&shared.faults);
    let position = faults.iter().position(|(words, _)| head.contains(words));
    let fault = position.map(|at| faults.remove(at).1);
    drop(faults);
    os::lock(&shared.seen).push(head);
    let corrupt = |bytes: &mut [u8]| bytes[bytes.len() / 2] ^= 1;
    match &fault {
        Some(Fault::Answer(reply)) => return caller.write_all(&encode(reply)),
        Some(Fault::CutRequest | Fault::TakeLess) => request.is_cut = true,
        Some(Fault::CorruptRequest) => corrupt(&mut request.body),
        _ => {}
    }
    let mut bytes = encode(&os::lock(&shared.google).answer(&request));
    match fault {
        Some(Fault::CutRequest | Fault::LoseAnswer) => bytes.clear(),
        Some(Fault::CutAnswer) => bytes.truncate(bytes.len() / 2),
        Some(Fault::CorruptAnswer) => corrupt(&mut bytes),
        _ => {}
    }
    caller.write_all(&bytes)
}

pub(crate) fn receive(caller: &TcpStream) -> io::Result<(String, Request)> {
    let (mut reader, mut head) = (BufReader::new(caller), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let [method, url] = [0, 1].map(|at| head.split(' ').nth(at).unwrap_or_default().to_owned());
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let has_body = matches!(method.as_str(), "POST" | "PUT");
    let mut body = vec![0; if has_body { number(&headers["content-length"]) } else { 0 }];
    reader.read_exact(&mut body)?;
    Ok((head, Request { method, url, headers, body, is_cut: false }))
}

pub(crate) fn encode(Reply { status, headers, body }: &Reply) -> Vec<u8> {
    let length = format!("content-length: {}", body.len());
    let head = format!("HTTP/1.1 {status} X\r\n{headers}{length}\r\nconnection: close\r\n\r\n");
    [head.as_bytes(), body].concat()
}
