//! Tests time travel: the routes that read a historical state from the undo log, on nodes without
//! an archive. The parameters `before` (an entry) and `at` (a time) select the point in time.

use std::io::Read as _;

use serde_json::{Value, json};

use crate::support::client::{Client, Reply};
use crate::support::server::{Options, START_MAX, Server};
use crate::support::{database, eventually};

const MOMENT_HEADER: &str = "X-QUORLITE-MOMENT";

/// Executes `sql` and returns the index of its entry.
fn write(node: &Server, sql: &str) -> u64 {
    let reply = node.post("/db/execute?raft_index&fail", &json!([sql]));
    assert_eq!(reply.status(), 200, "{}", reply.text());
    reply.json()["raft_index"].as_u64().unwrap()
}

/// Starts a node with three rows. As the sole voter it stays the leader.
fn node_with_rows() -> Server {
    let node = Options::default().flags(&["-node-id", "first"]).start();
    write(&node, "CREATE TABLE t (id INTEGER PRIMARY KEY, v)");
    write(&node, "INSERT INTO t (v) VALUES ('a'), ('b'), (randomblob(700000))");
    node
}

fn replica_of(leader: &Server) -> Server {
    let join = leader.raft().to_string();
    Options::default().flags(&["-node-id", "second", "-raft-non-voter", "-join", &join]).start()
}

fn count(node: &Server, moment: &str) -> Reply {
    node.get(&format!("/db/query?format=lines&q=SELECT+count(*)+FROM+t&{moment}"))
}

fn await_count(node: &Server, moment: &str, rows: &str) {
    eventually(moment, START_MAX, || (count(node, moment).text() == rows).then_some(()));
}

#[track_caller]
fn assert_refused(reply: &Reply, status: u16, words: &str) {
    let text = reply.text();
    assert!(reply.status() == status && text.contains(words), "{}: {text}", reply.status());
}

#[test]
fn a_historical_backup_equals_one_taken_then_in_each_format() {
    let leader = node_with_rows();
    let replica = replica_of(&leader);
    let formats = ["", "fmt=delete", "fmt=sql", "fmt=sql&tables=t", "vacuum"];
    let then = formats.map(|format| leader.get(&format!("/db/backup?{format}")).body);
    let entry = write(&leader, "DROP TABLE t");
    write(&leader, "VACUUM");
    let target = format!("/db/backup?before={entry}");
    for (format, then) in formats.iter().zip(&then) {
        let reply = replica.get(&format!("{target}&{format}"));
        assert!(reply.header(MOMENT_HEADER).starts_with(&format!("entry={}, unix_ms=", entry - 1)));
        assert!(reply.body == *then, "{format}: {}", reply.status());
    }
    let (packed, mut unpacked) = (replica.get(&format!("{target}&compress")).body, Vec::new());
    flate2::read::MultiGzDecoder::new(&packed[..]).read_to_end(&mut unpacked).unwrap();
    assert!(unpacked == then[0]);
    let head = replica.request("HEAD", &target, &[], b"");
    let range = [("Range", "bytes=5000-"), ("If-Range", head.header("ETag"))];
    assert!(replica.request("GET", &target, &range, b"").body == then[0][5000..]);
    assert_refused(&replica.request("GET", "/db/backup", &range, b""), 412, "no longer");
}

#[test]
fn a_point_in_time_is_honoured_or_refused_but_never_ignored() {
    let leader = node_with_rows();
    let replica = replica_of(&leader);
    let before = format!("before={}", write(&leader, "DELETE FROM t"));
    for level in ["none", "weak", "strong"] {
        assert_eq!(count(&replica, &format!("{before}&level={level}")).text(), "3\n");
        assert_eq!(count(&replica, &format!("at=now&level={level}")).text(), "0\n");
    }
    for (moment, words) in [
        ("before=0", "no such entry"),
        ("before=9999", "ends at"),
        ("at=", "not a valid time"),
        ("at=now&before=3", "one point in time"),
        ("at=now&watch", "never changes"),
    ] {
        assert_refused(&count(&replica, moment), 400, words);
    }
    for route in ["/db/request", "/db/execute", "/v2/pipeline", "/db/delta"] {
        assert_refused(
            &replica.post(&format!("{route}?{before}"), &json!(["SELECT 1"])),
            400,
            "does not accept at or before",
        );
    }
    assert_refused(&replica.get(&format!("/dump?{before}")), 400, "does not accept at or before");
    let link = [("Sec-Fetch-Site", "cross-site")];
    assert_refused(&leader.request("GET", "/db/backup?at=now", &link, b""), 403, "web site");
}

#[test]
fn a_follower_without_a_leader_refuses_times_after_its_last_state() {
    let mut leader = node_with_rows();
    let mut replica = replica_of(&leader);
    let entry = write(&leader, "DELETE FROM t WHERE id = 1");
    await_count(&replica, "level=none", "2\n");
    replica.terminate(rustix::process::Signal::TERM);
    write(&leader, "DELETE FROM t");
    leader.kill9();
    replica.spawn();
    eventually("it listens", START_MAX, || replica.try_get("/status"));
    await_count(&replica, &format!("level=none&before={entry}"), "3\n");
    assert_refused(&count(&replica, "level=none&at=now"), 503, "may be missing writes");
    assert_refused(&replica.get("/db/backup?noleader&at=now"), 503, "may be missing writes");
}

#[test]
fn the_console_lists_compares_and_restores_without_an_archive() {
    let node = node_with_rows();
    let entry = write(&node, "DELETE FROM t WHERE id < 3");
    let page = node.get("/db/archive?grep=delete").json();
    assert!(page["changes"][0]["entry"] == entry && page["timeline"].is_null(), "{page}");

    let mut sides = json!({ "old": "live", "new": format!("before:{entry}") });
    let text = node.post("/db/archive/diff", &sides).json()["text"].take();
    assert_eq!(text, "table t: changed\n  2 rows added: 1, 2\n");
    sides["sql"] = json!(true);
    let copy = node.temp_dir().join("copy.db");
    std::fs::write(&copy, node.get("/db/backup?fmt=delete").body).unwrap();
    let script = node.post("/db/archive/diff", &sides).text();
    rusqlite::Connection::open(&copy).unwrap().execute_batch(&script).unwrap();
    assert_eq!(database::rows(&database::open(&copy), "SELECT id FROM t").len(), 3);
    sides["tables"] = json!(["u"]);
    assert_refused(&node.post("/db/archive/diff", &sides), 422, "no table u");

    let target = |route: &str| format!("/db/archive/{route}?before={entry}");
    let state = node.post_bytes(&target("state"), b"").json();
    assert!(state["source"] == "local" && state["elements"][0]["rows"] == 3, "{state}");
    let shown = [("If-Match", state["tag"].as_str().unwrap())];
    assert_eq!(node.request("POST", &target("restore"), &shown, b"").status(), 200);
    assert_refused(&node.request("POST", &target("restore"), &shown, b""), 412, "another restore");
    assert_eq!(count(&node, "").text(), "3\n");
    assert_eq!(count(&node, &format!("before={}", entry + 1)).text(), "1\n");
    let problems = node.get("/doctor").json()["problems"].to_string();
    assert!(problems.contains("no scheduled backups"), "{problems}");
}

#[test]
fn a_leader_that_lost_its_undo_log_uses_a_members() {
    let mut leader = node_with_rows();
    let replica = replica_of(&leader);
    write(&leader, "UPDATE t SET v = 'c' WHERE id = 1");
    await_count(&replica, "level=none", "3\n");
    let entry = write(&leader, "DELETE FROM t");
    write(&leader, "VACUUM");
    write(&leader, "INSERT INTO t (v) VALUES ('d')");
    await_count(&replica, "level=none", "1\n");
    let lose_undo_log = |leader: &mut Server| {
        leader.post_bytes("/snapshot?trailing_logs=1", b"");
        leader.terminate(rustix::process::Signal::TERM);
        std::fs::remove_dir_all(leader.directory().join("past")).unwrap();
        leader.start();
    };
    lose_undo_log(&mut leader);
    await_count(&leader, &format!("before={entry}"), "3\n");
    lose_undo_log(&mut leader);
    eventually("the history has the entry", START_MAX, || {
        (leader.get("/db/archive?grep=delete").json()["changes"][0]["entry"] == entry).then_some(())
    });

    let question = json!({ "up_to": entry, "offset": 0, "member": "first", "ticket": "x" });
    let mut stranger = Client::connect(replica.raft()).unwrap();
    let answer = stranger.request("POST", "/node/past", &[], question.to_string().as_bytes());
    assert_eq!(answer.unwrap().json()["bytes"], Value::Null);
}

#[test]
fn forget_reaches_a_stopped_member_and_refusals_report_the_oldest_state() {
    let leader = node_with_rows();
    let mut replica = replica_of(&leader);
    await_count(&replica, "level=none", "3\n");
    let before = format!("before={}&level=none", write(&leader, "DELETE FROM t"));
    await_count(&replica, "level=none", "0\n");
    replica.kill9();
    let done = leader.post_bytes("/db/archive/forget", b"").json();
    assert!(done["problems"].to_string().contains("node second: it does not respond"), "{done}");
    assert_eq!([&done["forgotten"], &done["pending"]], [&json!(["first"]), &json!(["second"])]);
    replica.start();
    let refusal = eventually("it has forgotten", START_MAX, || {
        Some(count(&replica, &before)).filter(|reply| reply.status() == 409)
    });
    let text = refusal.text();
    let oldest: u64 = text.trim_end().rsplit_once("before=").unwrap().1.parse().unwrap();
    assert!(refusal.header("X-QUORLITE-OLDEST").starts_with(&format!("entry={},", oldest - 1)));
    assert_eq!(count(&leader, &format!("before={oldest}")).text(), "0\n");
    assert_refused(&count(&leader, "at=2020-01-01T10:00:00+01:00"), 409, "The oldest state is");
    assert!(!leader.get("/db/archive").text().contains("DELETE"));
}
