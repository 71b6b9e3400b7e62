//! Tests of the client's `backup` and `dump` commands, and the helpers that they share.

mod bad_responses;
mod clusters;
pub(crate) mod crashes;
mod deltas;
mod encrypted;
mod options;
mod ranges;
mod retention;
mod runs;
mod survivor;
mod under_load;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::client::program::command;
use crate::support::server::Server;

/// Inserts `rows` rows of 1000 bytes each into table `big`.
fn fill(server: &Server, rows: u32) {
    server.execute(&[
        "CREATE TABLE IF NOT EXISTS big (id INTEGER PRIMARY KEY, b BLOB)",
        &format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
                INSERT INTO big(b) SELECT randomblob(1000) FROM n"
        ),
    ]);
}

/// Lists the file names in a directory in sorted order, including hidden files.
fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("the folder is there");
    let mut names: Vec<String> = entries
        .map(|entry| entry.expect("it can be read").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

/// Creates the directory `name` in the server's temporary directory.
fn make_dir(server: &Server, name: &str) -> std::path::PathBuf {
    let dir = server.temp_dir().join(name);
    fs::create_dir(&dir).expect("a folder can be made");
    dir
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("temporary folders have names of text")
}

/// Reads a backup's sidecar (`FILE.json`, which describes the backup), if it has one.
fn sidecar(backup: &Path) -> Option<Value> {
    let text = fs::read_to_string(format!("{}.json", path_str(backup))).ok()?;
    Some(serde_json::from_str(&text).expect("a sidecar is JSON"))
}

fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Asserts that the sidecar, if there is one, matches the backup's checksum.
fn assert_sidecar_matches(backup: &Path, context: &str) {
    if let Some(sidecar) = sidecar(backup) {
        let bytes = fs::read(backup).expect("what is described is there");
        assert_eq!(sidecar["sha256"], sha256(&bytes), "{context}: {sidecar}");
    }
}

fn spawn(home: &Path, arguments: &[&str]) -> Child {
    let mut command = command(home);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the client starts")
}

/// Reads the child's standard error to the end.
fn read_stderr(child: &mut Child) -> String {
    let mut text = String::new();
    let stderr = child.stderr.as_mut().expect("it was piped");
    stderr.read_to_string(&mut text).expect("the client prints UTF-8");
    text
}

/// A server that sends the start of a backup and then stalls until it is dropped.
struct StalledServer {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

impl StalledServer {
    fn start() -> StalledServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let is_over = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&is_over);
        let serve = move || {
            let mut open = Vec::new();
            listener.set_nonblocking(true).expect("a listener need not block");
            while !stop_flag.load(Ordering::Relaxed) {
                if let Ok((mut stream, _)) = listener.accept() {
                    let mut start = b"SQLite format 3\0".to_vec();
                    start.resize(1 << 20, 0);
                    let head = "HTTP/1.1 200 OK\r\nContent-Length: 104857600\r\n\r\n";
                    // The client may have disconnected.
                    stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&start)).ok();
                    open.push(stream);
                }
                std::thread::sleep(Duration::from_millis(2));
            }
        };
        quorlite::common::os::spawn("stalled", serve).expect("a thread can be had");
        StalledServer { address, is_stopped: is_over }
    }

    fn port(&self) -> String {
        self.address.port().to_string()
    }
}

impl Drop for StalledServer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
