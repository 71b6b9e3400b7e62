//! Tests the ready, watchdog and stopping notifications to a supervisor such as systemd, over a
//! real socket. Also tests the permissions of the data directory.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::support::eventually;
use crate::support::server::{Options, Server, run};

/// The supervisor's watchdog timeout.
const DEADLINE: Duration = Duration::from_secs(8);

/// A server and the supervisor socket that it notifies.
struct Supervised {
    server: Server,
    socket: UnixDatagram,
    _dir: tempfile::TempDir,
}

impl Supervised {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket can be made");
        socket.set_nonblocking(true).expect("it can be asked without waiting");
        let variables = [
            ("NOTIFY_SOCKET".to_owned(), path.display().to_string()),
            ("WATCHDOG_USEC".to_owned(), DEADLINE.as_micros().to_string()),
        ];
        let mut server = Options::default().environment(variables).build();
        server.spawn();
        Self { server, socket, _dir: dir }
    }

    /// The next message, if there is one.
    fn next_message(&self) -> Option<String> {
        let mut bytes = [0; 4096];
        let length = self.socket.recv(&mut bytes).ok()?;
        Some(String::from_utf8(bytes[..length].to_vec()).expect("messages are text"))
    }

    /// Waits for a message with this line and skips earlier messages.
    fn await_line(&self, line: &str) -> String {
        eventually(line, Duration::from_secs(60), || {
            self.next_message()
                .filter(|text| text.lines().any(|candidate| candidate.starts_with(line)))
        })
    }
}

#[test]
fn notifications_also_reach_an_abstract_socket() {
    let dir = tempfile::tempdir().unwrap();
    let name = dir.path().display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_nonblocking(true).unwrap();
    let variables = [("NOTIFY_SOCKET".to_owned(), format!("@{name}"))];
    let server = Options::default().environment(variables).start();
    let supervised = Supervised { server, socket, _dir: dir };
    assert!(supervised.await_line("READY=1").contains("STATUS=serving"));
}

#[test]
fn ready_once_it_serves_and_stopping_before_it_stops() {
    let mut supervised = Supervised::start();
    let text = supervised.await_line("READY=1");
    // Do not retry: the server must be serving once it reports readiness.
    // The notification waits for no leader, or a node without a majority would fail to start.
    let reply = supervised.server.get("/readyz?noleader");
    assert_eq!(reply.status(), 200, "{}", reply.text());
    supervised.server.execute(&["CREATE TABLE t (a)"]);
    let http = supervised.server.http();
    assert!(text.contains(&format!("STATUS=serving at http://{http}")), "{text}");
    supervised.await_line("WATCHDOG=1");
    let status = supervised.server.terminate(Signal::TERM);
    assert_eq!(status.code(), Some(0), "{}", supervised.server.log());
    supervised.await_line("STOPPING=1");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn watchdog_notifications_continue_during_a_long_statement() {
    let mut supervised = Supervised::start();
    supervised.await_line("READY=1");
    supervised.server.execute(&["CREATE TABLE t (a)"]);
    let address = supervised.server.http();
    let endless = "INSERT INTO t SELECT sum(a) FROM (WITH RECURSIVE n(a) AS (SELECT 1 UNION ALL \
                   SELECT a + 1 FROM n) SELECT a FROM n LIMIT 100000000000)";
    let client = std::thread::Builder::new().spawn(move || {
        let client = crate::support::client::Client::connect(address);
        let body = json!([endless]).to_string();
        // This request ends only when the server stops.
        drop(
            client
                .and_then(|mut client| client.request("POST", "/db/execute", &[], body.as_bytes())),
        );
    });
    // The endless write blocks all later writes.
    let log = format!("http://{address}");
    supervised.server.await_line(&log);
    let begin = Instant::now();
    while supervised.next_message().is_some() {}
    let mut heard = begin;
    let mut count = 0;
    while begin.elapsed() < DEADLINE * 2 {
        if supervised.next_message().is_some_and(|text| text.contains("WATCHDOG=1")) {
            heard = Instant::now();
            count += 1;
        }
        assert!(heard.elapsed() < DEADLINE, "it said nothing for too long");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(count >= 2, "{count}");
    assert!(!supervised.server.log().contains("does not answer"), "{}", supervised.server.log());
    // Confirm that the statement was running the whole time.
    let under_way = supervised.server.get("/status?key=store.raft.bytes_in_flight").json();
    assert_ne!(under_way, json!(0), "the statement has come to an end");
    let status = supervised.server.terminate(Signal::TERM);
    assert_eq!(status.code(), Some(0), "{}", supervised.server.log());
    client.unwrap().join().unwrap();
}

#[test]
fn a_supervisor_that_is_gone_is_no_reason_to_stop() {
    let temp = tempfile::tempdir().unwrap();
    let nowhere = temp.path().join("nowhere").display().to_string();
    let variables =
        [("NOTIFY_SOCKET".to_owned(), nowhere), ("WATCHDOG_USEC".to_owned(), "400000".to_owned())];
    let server = Options::default().environment(variables).start();
    let warning = "the supervisor cannot be told";
    eventually(warning, Duration::from_secs(30), || server.log().contains(warning).then_some(()));
    server.assert_responsive("a supervisor that is gone");
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap_or_else(|error| panic!("{path:?}: {error}")).permissions().mode()
        & 0o777
}

/// Collects all files and directories under `dir`.
fn walk(dir: &Path, paths: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("the folder can be read") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            walk(&path, paths);
        }
        paths.push(path);
    }
}

#[test]
fn the_data_directory_is_private_to_its_user() {
    let temp = tempfile::tempdir().unwrap();
    let real = temp.path().join("real");
    let server = Options::default().directory(&real).start();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES(1)"]);
    server.post_bytes("/snapshot", b"");
    assert_eq!(mode(&real), 0o700);
    let mut paths = Vec::new();
    walk(&real, &mut paths);
    assert!(paths.len() > 5, "{paths:?}");
    for path in paths {
        assert_eq!(mode(&path) & 0o077, 0, "{path:?}");
    }
    assert!(!server.log().contains("chmod"), "{}", server.log());
    drop(server);
    // A directory that others can read is accepted with a warning, also through a symlink.
    std::fs::set_permissions(&real, PermissionsExt::from_mode(0o755)).unwrap();
    let link = temp.path().join("link");
    std::os::unix::fs::symlink(&real, &link).unwrap();
    let server = Options::default().directory(&link).start();
    assert!(server.log().contains(&format!("chmod 700 {}", link.display())), "{}", server.log());
    // The directory lock holds under any path.
    let (code, _, err) = run(&["-http-addr", "127.0.0.1:0", real.to_str().unwrap()]);
    assert_eq!(code, Some(1), "{err}");
}
