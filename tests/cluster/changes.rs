//! Tests change data capture (CDC) on real nodes, with failing endpoints and failing leaders.
//!
//! These are quick tests.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorlite::common::os::{lock, spawn};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::program::quorlite;
use crate::cluster::harness::{Cluster, Plan};
use crate::support::eventually;
use crate::support::hrana::Stream;
use crate::support::server::{Options, Server};

const WAIT_MAX: Duration = Duration::from_secs(120);

const TABLE: &str = "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, v)";

/// A pseudo status that makes the endpoint accept requests but never respond.
const HANGS: u16 = 0;

/// The HTTP status that the endpoint responds with, and the batches that it has accepted with 200.
type Received = Arc<Mutex<(u16, Vec<Value>)>>;

/// A mock HTTP endpoint for CDC events. `flags` makes a node deliver to it.
struct Endpoint {
    received: Received,
    flags: Vec<&'static str>,
    _dir: TempDir,
}

impl Endpoint {
    fn start(status: u16, mut config: Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        config["endpoint"] =
            json!(format!("http://{}/secret", listener.local_addr().expect("it is bound")));
        config["transmit_min_backoff"] = json!("50ms");
        let dir = tempfile::tempdir().expect("a folder can be made");
        let path = dir.path().join("cdc.json");
        fs::write(&path, config.to_string()).expect("the folder is writable");
        let received = Arc::new(Mutex::new((status, Vec::new())));
        let shared = Arc::clone(&received);
        spawn("endpoint", move || {
            for stream in listener.incoming().flatten() {
                let (shared, mut stream) = (Arc::clone(&shared), BufReader::new(stream));
                spawn("sink", move || while serve(&mut stream, &shared).is_some() {})
                    .expect("a thread starts");
            }
        })
        .expect("a thread starts");
        Self { received, flags: vec!["-cdc-config", path.display().to_string().leak()], _dir: dir }
    }

    fn set_status(&self, status: u16) {
        lock(&self.received).0 = status;
    }

    /// Waits for the insert of row `last`. Returns the row id or error of each event, without
    /// repeats.
    fn await_row(&self, last: u64) -> Vec<Value> {
        eventually("the last event arrives", WAIT_MAX, || {
            let (received, mut seen) = (lock(&self.received), BTreeSet::new());
            let groups = received
                .1
                .iter()
                .flat_map(|batch| batch["payload"].as_array().expect("a batch has groups"));
            let ids: Vec<Value> = groups
                .filter(|group| seen.insert((group["index"].as_u64(), group["part"].as_u64())))
                .flat_map(|group| group["events"].as_array().expect("a group has events"))
                .map(|event| event.get("error").unwrap_or(&event["new_row_id"]).clone())
                .collect();
            ids.contains(&json!(last)).then_some(ids)
        })
    }
}

/// Handles one request. Returns `None` once the connection is closed.
fn serve(stream: &mut BufReader<TcpStream>, received: &Received) -> Option<()> {
    let head = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
    let mut body = vec![0; length?];
    stream.read_exact(&mut body).ok()?;
    let (status, batches) = &mut *lock(received);
    match *status {
        HANGS => return Some(()),
        200 => batches.push(serde_json::from_slice(&body).expect("a batch is JSON")),
        _ => {}
    }
    let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
    stream.get_mut().write_all(response.as_bytes()).ok()
}

fn insert(cluster: &Cluster, id: u64) {
    let sql = format!("{TABLE}; INSERT OR IGNORE INTO t(id) VALUES({id})");
    eventually("a write succeeds", WAIT_MAX, || {
        cluster.try_write(cluster.leader(), &sql).then_some(())
    });
}

#[test]
fn killed_leaders_lose_no_event() {
    let endpoint = Endpoint::start(200, json!({}));
    let mut cluster =
        Cluster::start(Plan { flags: endpoint.flags.clone(), ..Plan::default() }).unwrap();
    for id in 1..=40 {
        insert(&cluster, id);
        if id % 10 == 0 {
            let leader = cluster.leader();
            cluster.kill9(leader);
            cluster.spawn(leader);
            endpoint.set_status(if id == 20 { 500 } else { 200 });
        }
    }
    assert_eq!(endpoint.await_row(40), Vec::from_iter(1..=40));
    cluster.await_all_ready(WAIT_MAX);
    for node in &cluster.nodes {
        let is_empty = || (node.get_json("/status")["cdc"]["queue_bytes"] == 0).then_some(());
        eventually("every node drops the delivered events", WAIT_MAX, is_empty);
    }
}

/// The row ids, with the notice of a restore after the first `count` of them.
fn with_restore(ids: impl IntoIterator<Item = i64>, count: usize) -> Vec<Value> {
    let mut events: Vec<Value> = ids.into_iter().map(Value::from).collect();
    events.insert(count, json!("the database was restored from a file: read the tables again"));
    events
}

#[test]
fn a_leader_that_installed_a_snapshot_fetches_earlier_events() {
    let endpoint = Endpoint::start(500, json!({}));
    let mut cluster =
        Cluster::start(Plan { flags: endpoint.flags.clone(), ..Plan::steady() }).unwrap();
    insert(&cluster, 1);
    let late = cluster.others(cluster.leader())[0];
    cluster.kill9(late);
    (2..=30).for_each(|id| insert(&cluster, id));
    // A load compacts the log on both running nodes, so the third one will need a snapshot.
    let leader = cluster.node(cluster.leader());
    assert!(leader.request("POST", "/db/load", &leader.get("/db/backup").body).is_success());
    cluster.spawn(late);
    let has_snapshot =
        || cluster.node(late).log_text().contains("took over the leader's").then_some(());
    eventually("the node gets a copy", WAIT_MAX, has_snapshot);
    cluster.await_all_ready(WAIT_MAX);
    cluster.transfer(cluster.leader(), late);
    insert(&cluster, 31);
    endpoint.set_status(200);
    assert_eq!(endpoint.await_row(31), with_restore(1..=31, 30));
}

#[test]
fn events_outlast_a_hanging_endpoint_a_load_and_restarts() {
    let endpoint = Endpoint::start(HANGS, json!({ "service_id": "shop", "table_filter": "^t$" }));
    let mut server = Options::default().flags(&endpoint.flags).flags(&["-fk"]).start();
    let many = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
        INSERT INTO t SELECT i, randomblob(1000) FROM n";
    server.execute(&[TABLE, "CREATE TABLE tt(a); INSERT INTO tt VALUES(1)", many]);
    assert!(server.post_bytes("/db/load", &server.get("/db/backup").body).is_success());
    assert!(server.post_bytes("/db/load", b"INSERT INTO t(id) VALUES(3001);").is_success());
    let status = server.get("/status?key=cdc").text();
    assert!(status.contains("127.0.0.1") && !status.contains("secret"), "{status}");
    server.kill9();
    server.start();
    server.execute(&["INSERT INTO t(id) VALUES(3002)"]);
    server.restart();
    endpoint.set_status(200);
    assert_eq!(endpoint.await_row(3002), with_restore(1..=3002, 3000));
    assert_eq!(lock(&endpoint.received).1[0]["service_id"], "shop");
}

#[test]
fn the_endpoint_learns_of_dropped_events() {
    let endpoint = Endpoint::start(500, json!({ "max_queue_size": "1K" }));
    let mut server = Options::default().flags(&endpoint.flags).start();
    server.execute(&[TABLE, "INSERT INTO t VALUES(1, randomblob(5000))"]);
    server.post_bytes("/snapshot", b"");
    // The restart ends any attempt that still holds the event in memory.
    server.restart();
    server.execute(&["INSERT INTO t(id) VALUES(2)"]);
    endpoint.set_status(200);
    let events = endpoint.await_row(2);
    assert!(events[0].as_str().unwrap().contains("read the tables again"), "{events:?}");
}

#[test]
fn the_endpoint_learns_of_writes_without_capture() {
    let endpoint = Endpoint::start(200, json!({}));
    let mut server = Options::default().start();
    server.execute(&[TABLE, "INSERT INTO t(id) VALUES(1)"]);
    server.kill9();
    server.change_flags(&endpoint.flags);
    server.start();
    server.execute(&["INSERT INTO t(id) VALUES(2)"]);
    let events = endpoint.await_row(2);
    assert!(
        events[0].as_str().unwrap().contains("needs this version and -cdc-config"),
        "{events:?}"
    );
}

#[test]
fn the_endpoint_learns_of_a_lost_state_and_of_a_restore() {
    let endpoint = Endpoint::start(500, json!({ "announce_restores": false }));
    let mut server = Options::default().flags(&endpoint.flags).start();
    server.execute(&[TABLE, "INSERT INTO t(id) VALUES(1)"]);
    server.post_bytes("/snapshot", b"");
    server.kill9();
    fs::remove_file(server.directory().join("cdc/state")).unwrap();
    server.start();
    assert!(server.post_bytes("/db/load", &server.get("/db/backup").body).is_success());
    server.execute(&["INSERT INTO t(id) VALUES(2)"]);
    endpoint.set_status(200);
    let events = json!(endpoint.await_row(2)).to_string();
    assert!(events.contains("no node has") && events.contains("was restored"), "{events}");
}

#[test]
fn the_endpoint_learns_of_a_batch_dropped_after_retries() {
    let config = json!({ "transmit_max_retries": 1, "transmit_timeout": "2m" });
    let endpoint = Endpoint::start(500, config);
    let server = Options::default().flags(&endpoint.flags).start();
    server.execute(&[TABLE, "INSERT INTO t(id) VALUES(1)"]);
    eventually("the batch is dropped", WAIT_MAX, || {
        (server.get("/debug/vars").json()["cdc.service"]["dropped_failed_to_send"] == 1)
            .then_some(())
    });
    endpoint.set_status(200);
    server.execute(&["INSERT INTO t(id) VALUES(2)"]);
    assert!(endpoint.await_row(2)[0].as_str().unwrap().contains("transmit_max_retries"));
}

#[test]
fn the_history_changes_only_when_indexes_may_repeat() {
    let endpoint = Endpoint::start(200, json!({}));
    let history_of_write = |server: &Server, id: u64| {
        server.execute(&[TABLE, &format!("INSERT INTO t(id) VALUES({id})")]);
        eventually("the event arrives", WAIT_MAX, || {
            let row = format!("\"new_row_id\":{id},");
            let received = lock(&endpoint.received);
            let batch = received.1.iter().find(|batch| batch.to_string().contains(&row))?;
            Some(batch["history"].as_str().expect("every batch has a history").to_owned())
        })
    };
    let mut server = Options::default().flags(&endpoint.flags).start();
    let first = history_of_write(&server, 1);
    server.kill9();
    server.start();
    assert_eq!(history_of_write(&server, 2), first);
    let id = server.get("/status").json()["store"]["node_id"].clone();
    server.kill9();
    let peers = json!([{ "id": id, "address": server.raft() }]);
    fs::write(server.directory().join("raft/peers.json"), peers.to_string()).unwrap();
    server.start();
    let recovered = history_of_write(&server, 3);
    let other = history_of_write(&Options::default().flags(&endpoint.flags).start(), 4);
    assert_eq!(BTreeSet::from([first, recovered, other]).len(), 3);
}

#[test]
fn the_endpoint_can_tell_a_restart_from_a_return_to_an_image() {
    let endpoint = Endpoint::start(200, json!({}));
    let batch_of_write = |server: &Server, id: u64| {
        server.execute(&[TABLE, &format!("INSERT INTO t(id) VALUES({id})")]);
        eventually("the event arrives", WAIT_MAX, || {
            let row = format!("\"new_row_id\":{id},");
            lock(&endpoint.received)
                .1
                .iter()
                .find(|batch| batch.to_string().contains(&row))
                .cloned()
        })
    };
    let continues = |earlier: &Value, later: &Value| {
        let position = earlier["payload"].as_array().unwrap().last().unwrap()["index"].as_u64();
        later["epochs"][earlier["epoch"].as_str().unwrap()].as_u64() >= position
    };
    let has_notice =
        || lock(&endpoint.received).1.iter().any(|batch| batch.to_string().contains("UNKNOWN"));
    let mut server = Options::default().flags(&endpoint.flags).start();
    let first = batch_of_write(&server, 1);
    server.kill9();
    let image = server.temp_dir().join("image");
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(server.directory())
            .arg(&image)
            .status()
            .unwrap()
            .success()
    );
    server.start();
    let lost = batch_of_write(&server, 2);
    assert!(continues(&first, &lost) && !has_notice());
    server.kill9();
    fs::remove_dir_all(server.directory()).unwrap();
    fs::rename(&image, server.directory()).unwrap();
    server.start();
    let repeated = batch_of_write(&server, 3);
    assert!(continues(&first, &repeated) && !continues(&lost, &repeated) && has_notice());
}

#[test]
fn a_command_gets_a_batch_again_after_it_failed() {
    let dir = tempfile::tempdir().unwrap();
    let command =
        format!("cd {}; mkdir tried && exit 1; cat > new && mv new got", dir.path().display());
    let path = dir.path().join("cdc.json");
    fs::write(&path, json!({ "endpoint": "exec", "command": command }).to_string()).unwrap();
    let server = Options::default().flags(&["-cdc-config", path.to_str().unwrap()]).start();
    server.execute(&[TABLE, "INSERT INTO t VALUES(1, 'a')"]);
    let delivered =
        eventually("the command succeeds", WAIT_MAX, || fs::read(dir.path().join("got")).ok());
    let event =
        json!({"op": "INSERT", "table": "t", "new_row_id": 1, "after": {"id": 1, "v": "a"}});
    assert_eq!(
        serde_json::from_slice::<Value>(&delivered).unwrap()["payload"][0]["events"],
        json!([event])
    );
}

#[test]
fn only_the_committed_rows_of_a_transaction_are_events() {
    let endpoint = Endpoint::start(200, json!({}));
    let server = Options::default().flags(&endpoint.flags).start();
    let (mut stream, file) = (Stream::to(server.http()), server.get("/db/backup").body);
    // The restore closes the connection of the draft (the overlay in which the leader runs SQL)
    // while its transaction is open.
    stream.all(&["BEGIN", TABLE, "INSERT INTO t(id) VALUES(9)"]);
    assert_eq!(server.post_bytes("/db/load", &file).status(), 200);
    stream.all(&["ROLLBACK"]);
    let [one, two, three, four] = [1, 2, 3, 4].map(|id| format!("INSERT INTO t(id) VALUES({id})"));
    stream.all(&[TABLE, "BEGIN", &one, "ROLLBACK"]);
    stream.all(&["BEGIN", &two, "SAVEPOINT a", &three, "ROLLBACK TO a", &four, "COMMIT"]);
    assert_eq!(endpoint.await_row(4), with_restore([2, 4], 0));
}

#[test]
fn enabling_changing_and_disabling_cdc_config_loses_no_event() {
    let (broken, working) = (Endpoint::start(500, json!({})), Endpoint::start(200, json!({})));
    let mut server = Options::default().start();
    let set = |server: &Server, value| {
        quorlite(server, &["settings", "set", "cdc-config", value]).run().expect()
    };
    let write = |server: &Server, id| server.execute(&[&format!("INSERT INTO t(id) VALUES({id})")]);
    server.execute(&[TABLE]);
    write(&server, 1);
    set(&server, broken.flags[1]);
    write(&server, 2);
    let end = json!({ "name": "cdc-config", "value": "off" });
    assert!(server.post("/settings?timeout=200ms", &end).text().contains("events still wait"));
    server.kill9();
    server.start();
    set(&server, working.flags[1]);
    write(&server, 3);
    let shown =
        ["/settings", "/status", "/db/history"].map(|path| server.get(path).text()).concat();
    assert!(!(shown + &server.log()).contains("/secret"));
    eventually("the end", WAIT_MAX, || {
        (server.post("/settings", &end).status() == 200).then_some(())
    });
    assert_eq!(server.get("/status").json().get("cdc"), None);
    write(&server, 4);
    set(&server, working.flags[1]);
    write(&server, 5);
    assert_eq!(working.await_row(5), [2, 3, 5]);
}

#[test]
fn a_node_that_was_down_delivers_all_events_since_cdc_began() {
    let endpoint = Endpoint::start(500, json!({}));
    let mut cluster = Cluster::start(Plan::steady()).unwrap();
    insert(&cluster, 1);
    let late = cluster.others(cluster.leader())[0];
    cluster.kill9(late);
    let value: Value = serde_json::from_slice(&fs::read(endpoint.flags[1]).unwrap()).unwrap();
    let body = json!({ "name": "cdc-config", "value": value }).to_string();
    let post = |path, body: &[u8]| {
        let send = || cluster.node(cluster.leader()).request("POST", path, body);
        eventually(path, WAIT_MAX, || (send().status() == 200).then_some(()));
    };
    post("/settings", body.as_bytes());
    (2..=5).for_each(|id| insert(&cluster, id));
    // A load compacts the log, so the setting reaches the stopped node in a snapshot.
    post("/db/load", &cluster.node(cluster.leader()).get("/db/backup").body);
    cluster.spawn(late);
    let has_snapshot = || cluster.node(late).log_text().find("took over the leader's");
    eventually("the node gets a copy", WAIT_MAX, has_snapshot);
    cluster.await_all_ready(WAIT_MAX);
    let successor = json!({ "id": cluster.node(late).id() }).to_string();
    eventually("that box leads", WAIT_MAX, || {
        let leader = cluster.leader();
        if leader != late {
            cluster.node(leader).request("POST", "/leader?wait", successor.as_bytes());
        }
        (leader == late).then_some(())
    });
    insert(&cluster, 6);
    endpoint.set_status(200);
    assert_eq!(endpoint.await_row(6), with_restore(2..=6, 4));
}
