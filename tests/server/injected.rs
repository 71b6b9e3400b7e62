//! Makes the server's system calls fail, using strace. The process must exit or reject the request,
//! and report the reason. After a restart, each acknowledged write must exist exactly once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::client::{Client, Reply};
use crate::support::faults::{Fault, Faults};
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server};
use crate::support::skipping::has_strace;
use crate::support::{Random, environment_number, eventually};

/// Writes per run, enough to exceed one log segment.
const WRITES: i64 = 40;

/// One kind of failure.
struct Failure {
    /// The strace injection expression.
    inject: &'static str,
    /// The affected path, relative to the data directory.
    path: &'static str,
    /// Bytes of each row that is written.
    bytes: u32,
    /// Text expected in the server's log or in a response.
    message: &'static str,
    /// Whether the process must exit with `DIED_OF_DISK`.
    exits: bool,
}

/// The exit code for a disk failure.
const DIED_OF_DISK: i32 = 74;

const FAILURES: [Failure; 9] = [
    Failure {
        inject: "fdatasync:error=EIO:when=5+",
        path: "raft/0000000001-00000000000000000001.log",
        bytes: 10,
        message: ".log: Input/output error",
        exits: true,
    },
    // The directory sync after the third segment gets its name.
    Failure {
        inject: "fsync:error=ENOSPC:when=2+",
        path: "raft",
        bytes: 1_000_000,
        message: "raft: No space left on device",
        exits: true,
    },
    Failure {
        inject: "pwrite64:error=EIO:when=9+",
        path: "db/database-1.sqlite-wal",
        bytes: 100,
        message: "disk I/O error",
        exits: true,
    },
    Failure {
        inject: "pwrite64:error=ENOSPC:when=9+",
        path: "db/database-1.sqlite-wal",
        bytes: 100,
        message: "database or disk is full",
        exits: false,
    },
    // A checkpoint's sync. A retry could succeed without writing the lost pages.
    Failure {
        inject: "fsync:error=EIO:when=2",
        path: "db/database-1.sqlite",
        bytes: 1000,
        message: "disk I/O error",
        exits: true,
    },
    Failure {
        inject: "fsync:error=EIO:when=3+",
        path: "db/mark.tmp",
        bytes: 1000,
        message: "mark.tmp: Input/output error",
        exits: false,
    },
    // A file system that was remounted read-only after errors.
    Failure {
        inject: "pwrite64:error=EROFS:when=5+",
        path: "raft/0000000001-00000000000000000001.log",
        bytes: 10,
        message: ".log: Read-only file system",
        exits: true,
    },
    Failure {
        inject: "pwrite64:error=EROFS:when=9+",
        path: "db/database-1.sqlite-wal",
        bytes: 100,
        message: "mounted read-only?",
        exits: true,
    },
    Failure {
        inject: "pwrite64:error=EIO:when=1+",
        path: "db/database-1.sqlite",
        bytes: 1000,
        message: "disk I/O error",
        exits: true,
    },
];

/// Writes until one write fails. Returns the acknowledged ids and the error.
fn write_until_refused(server: &Server, failure: &Failure) -> (BTreeSet<i64>, String) {
    let bytes = failure.bytes;
    let mut done = BTreeSet::new();
    let mut refusal = String::new();
    for id in 0..WRITES {
        // Send the value as a parameter, because randomblob() would keep the log short.
        let blob = "ab".repeat(usize::try_from(bytes / 2).expect("small"));
        let body = json!([["INSERT INTO t VALUES(?, ?)", id, blob]]).to_string();
        let reply = Client::connect(server.http()).and_then(|mut client| {
            // Only a node with a full disk may leave a write unanswered, so only that case has a
            // short timeout.
            let seconds = if failure.message.contains("is full") { 5 } else { 60 };
            client.raw().set_read_timeout(Some(Duration::from_secs(seconds)))?;
            client.request("POST", "/db/execute", &[], body.as_bytes())
        });
        match reply {
            Ok(reply) if reply.is_success() => drop(done.insert(id)),
            Ok(reply) => {
                assert!(reply.is_refusal(), "{}: {}", reply.status(), reply.text());
                refusal.push_str(&reply.text());
                break;
            }
            Err(_) => break,
        }
        if id % 8 == 7 && bytes < 1_000_000 {
            let reply = Client::connect(server.http())
                .and_then(|mut client| client.request("POST", "/snapshot", &[], b""));
            refusal.push_str(&reply.map_or_else(|_| String::new(), |reply| reply.text()));
        }
    }
    (done, refusal)
}

/// Requests checkpoints until the process exits, and returns its exit code.
fn await_exit(server: &mut Server) -> Option<i32> {
    eventually("the server ends by itself", Duration::from_secs(30), || {
        if let Some(status) = server.ended() {
            return Some(status.code());
        }
        let client = Client::connect(server.http());
        drop(client.and_then(|mut client| client.request("POST", "/snapshot", &[], b"")));
        std::thread::sleep(Duration::from_millis(200));
        None
    })
}

fn fail(failure: &Failure) {
    let mut server = Options::default().start();
    server.execute(&["CREATE TABLE t (id INTEGER, b)"]);
    server.restart();
    server.kill9();
    let path = server.directory().join(failure.path);
    server.trace(&[
        "-P".to_owned(),
        path.to_string_lossy().into_owned(),
        "-e".to_owned(),
        format!("inject={}", failure.inject),
    ]);
    server.spawn();
    server.await_ready();
    let (done, refusal) = write_until_refused(&server, failure);
    let what = format!("{} of {}", failure.inject, failure.path);
    if failure.exits {
        let code = await_exit(&mut server);
        assert_eq!(code, Some(DIED_OF_DISK), "{what}: the exit code");
        server.await_line("start this node again");
    }
    let output = server.log() + &refusal;
    assert!(
        output.contains(failure.message),
        "{what}: nothing says {:?}: {output}",
        failure.message
    );
    server.kill9();
    server.trace(&[]);
    server.start();
    let rows = server.query("SELECT id FROM t");
    let rows: Vec<i64> =
        rows.as_array().expect("rows").iter().filter_map(|row| row[0].as_i64()).collect();
    let ids: BTreeSet<i64> = rows.iter().copied().collect();
    assert_eq!(ids.len(), rows.len(), "{what}: something is there twice");
    assert!(done.is_subset(&ids), "{what}: acknowledged {done:?}, found {ids:?}; {refusal}");
    assert!(ids.len() <= done.len() + 1, "{what}: acknowledged {done:?}, found {ids:?}");
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "{what}");
    server.execute(&["INSERT INTO t VALUES(1000, 1)"]);
}

#[test]
fn disk_failures_are_reported_and_lose_no_acknowledged_write() {
    if !has_strace() {
        return;
    }
    for failure in &FAILURES {
        fail(failure);
    }
}

/// Other queries still succeed, and the status endpoints show the fault.
#[test]
fn an_unreadable_page_fails_only_the_queries_that_need_it() {
    if !has_strace() {
        return;
    }
    let mut server = Options::default().start();
    let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
        INSERT INTO t SELECT i, randomblob(900) FROM n";
    server.execute(&["CREATE TABLE t (id INTEGER PRIMARY KEY, b)", rows]);
    server.execute(&["CREATE TABLE small (a)", "INSERT INTO small VALUES('here')"]);
    server.restart();
    server.kill9();
    let path = server.directory().join("db/database-1.sqlite");
    let trace = |inject: &str| {
        let path = path.to_string_lossy().into_owned();
        vec!["-P".to_owned(), path, "-e".to_owned(), format!("inject={inject}")]
    };
    // Startup reads only a few pages, whereas a scan of the large table reads many more.
    server.trace(&trace("pread64:error=EIO:when=60+"));
    server.start();
    // strace counts per thread. This connection stays open, so no other request gets its thread.
    let mut client = server.client();
    let target = "/db/query?level=none&q=SELECT%20sum(length(b))%20FROM%20t";
    let whole = client.request("GET", target, &[], b"").unwrap();
    // SQLite reports an unreadable page as corruption.
    assert!(whole.is_refusal() && whole.text().contains("unreadable"), "{}", whole.text());
    let faults = server.get("/status?key=store.quorlite.read_faults").json();
    assert!(faults["count"].as_u64() >= Some(1), "{faults}");
    assert!(
        faults["last"]["error"].as_str().is_some_and(|error| error.contains("unreadable")),
        "{faults}"
    );
    // Queries that avoid the bad pages still succeed.
    let small =
        server.get("/db/query?level=none&q=SELECT%20name%20FROM%20sqlite_schema%20LIMIT%201");
    assert!(small.is_success(), "{}", small.text());
    let ready = server.get("/readyz");
    assert!(ready.status() == 503 && ready.text().contains("a read failed"), "{}", ready.text());
    assert_eq!(server.get("/status").status(), 200, "it lives");
    server.kill9();
    server.trace(&[]);
    server.start();
    assert_eq!(server.value("SELECT sum(length(b)) FROM t"), json!(1_800_000), "nothing is lost");
    assert!(server.is_ready(), "it is ready");
}

/// Fails each kind of file-modifying call, once or permanently, at one of its first invocations.
/// Meanwhile the node starts, writes, checkpoints, loads and backs up.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn any_call_may_fail_at_any_time() {
    if !has_strace() {
        return;
    }
    let calls = ["pwrite64", "fdatasync", "fsync", "rename", "unlink", "ftruncate", "fallocate"];
    let errors = ["EIO", "EROFS", "ENOSPC"];
    let mut random = Random(environment_number("INJECTED_SEED", 1));
    let (mut ended, mut refused) = (0, 0);
    let runs = environment_number("INJECTED_RUNS", 12);
    for run in 0..runs {
        let pick = |random: &mut Random, count: usize| {
            usize::try_from(random.below(u64::try_from(count).expect("few"))).expect("few")
        };
        let call = calls[pick(&mut random, calls.len())];
        let error = errors[pick(&mut random, errors.len())];
        let magnitude = random.below(7);
        let number = 1 + random.below(1 << magnitude);
        let and_later = if random.below(2) == 0 { "+" } else { "" };
        let inject = format!("inject={call}:error={error}:when={number}{and_later}");
        let (has_ended, has_refused) = survive(&format!("run {run}, {inject}"), &inject);
        ended += u64::from(has_ended);
        refused += u64::from(has_refused);
    }
    print_stderr(&format!(
        "{runs} runs: {ended} ended the process, in {refused} something was refused"
    ));
}

/// Runs the server with a fault, restarts it without, and checks for lost or duplicate writes.
/// Returns whether the process exited and whether any request failed.
fn survive(what: &str, inject: &str) -> (bool, bool) {
    let mut server =
        Options::default().flags(&["-raft-snap", "5", "-raft-snap-int", "50ms"]).start();
    server.execute(&["CREATE TABLE t (id INTEGER, b)"]);
    server.kill9();
    server.trace(&["-e".to_owned(), inject.to_owned()]);
    server.spawn();
    let (mut done, mut has_refused) = (BTreeSet::new(), false);
    let deadline = Instant::now() + Duration::from_secs(8);
    let is_up = |server: &mut Server| loop {
        if server.ended().is_some() || Instant::now() > deadline {
            return false;
        }
        let client = Client::connect(server.http());
        if client.is_ok_and(|mut client| client.request("GET", "/readyz", &[], b"").is_ok()) {
            return true;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    if is_up(&mut server) {
        for id in 0..WRITES {
            let blob = "ab".repeat(200);
            let body = json!([["INSERT INTO t VALUES(?, ?)", id, blob]]).to_string();
            match try_request(&server, "POST", "/db/execute", body.as_bytes()) {
                Some(reply) if reply.is_success() => drop(done.insert(id)),
                Some(_) => has_refused = true,
                None => {}
            }
            if id % 16 == 5 {
                try_request(&server, "GET", "/db/backup?vacuum", b"");
                try_request(&server, "POST", "/db/load", b"CREATE TABLE IF NOT EXISTS u (a);");
            }
            if server.ended().is_some() || Instant::now() > deadline {
                break;
            }
        }
    }
    let ended = server.ended();
    if let Some(status) = ended {
        let is_known = matches!(status.code(), Some(1 | 70 | DIED_OF_DISK));
        assert!(is_known, "{what}: ended with {status}: {}", server.log());
    }
    server.kill9();
    server.trace(&[]);
    server.start();
    let rows = server.query("SELECT id FROM t");
    let rows: Vec<i64> =
        rows.as_array().expect("rows").iter().filter_map(|row| row[0].as_i64()).collect();
    let ids: BTreeSet<i64> = rows.iter().copied().collect();
    assert_eq!(ids.len(), rows.len(), "{what}: something is there twice");
    assert!(done.is_subset(&ids), "{what}: acknowledged {done:?}, found {ids:?}");
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "{what}");
    server.execute(&["INSERT INTO t VALUES(1000, 1)"]);
    (ended.is_some(), has_refused)
}

/// Sends a request. Returns `None` on an I/O error or timeout.
fn try_request(server: &Server, method: &str, target: &str, body: &[u8]) -> Option<Reply> {
    let mut client = Client::connect(server.http()).ok()?;
    client.raw().set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    client.request(method, target, &[], body).ok()
}

#[test]
fn a_file_system_without_shared_mmap_is_reported() {
    let faults = Faults::prepare();
    let mut server = Options::default().environment(faults.environment("one")).build();
    faults.begin("one", Fault::Maps);
    assert!(!server.start_or_exit(), "it has started");
    server.await_line("such as JFFS2: put the data directory");
    faults.end("one");
    server.start();
    server.execute(&["CREATE TABLE t(a)"]);
}
