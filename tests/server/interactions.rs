//! Tests interactions between components: restarts on the same directory, kills during loads and
//! scripts, and a shutdown during an endless statement.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::{Options, Server};
use crate::support::{Random, database, eventually};

/// Checkpoints only at shutdown, so that the whole log is replayed after a kill.
const NO_CHECKPOINT: [&str; 2] = ["-raft-snap-int", "1h"];

/// Checkpoints all the time.
const CHECKPOINTS: [&str; 4] = ["-raft-snap", "1", "-raft-snap-int", "10ms"];

/// A statement that neither ends nor grows anything.
const ENDLESS: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) \
    INSERT INTO t SELECT x FROM c WHERE x < 0";

/// Waits until the log has at least `count` unapplied entries.
fn await_waiting_entries(server: &Server, count: u64) {
    eventually("entries wait to be applied", Duration::from_secs(60), || {
        let raft = server.get("/status").json()["store"]["raft"].clone();
        let number = |key: &str| raft[key].as_u64().unwrap_or_default();
        (number("last_log_index") >= number("applied_index") + count).then_some(())
    });
}

/// Waits until a write is under way.
fn await_write(server: &Server) {
    eventually("a write is under way", Duration::from_secs(60), || {
        let raft = server.get("/status").json()["store"]["raft"].clone();
        (raft["bytes_in_flight"].as_u64() > Some(0)).then_some(())
    });
}

const SOON: Duration = Duration::from_secs(30);

/// Counts the node's detached bodies: large uploads or changes that are stored outside the log.
fn bodies(server: &Server) -> usize {
    std::fs::read_dir(server.directory().join("bodies")).expect("the folder is there").count()
}

#[test]
fn changing_the_foreign_keys_flag_undoes_no_acknowledged_write() {
    let mut server = Options::default().flags(&NO_CHECKPOINT).start();
    server.execute(&[
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "CREATE TABLE c (p REFERENCES p)",
        "INSERT INTO c VALUES(1)",
    ]);
    let violation = json!(["INSERT INTO c VALUES(2)"]);
    server.kill9();
    server.change_flags(&["-fk", "-raft-snap-int", "1h"]);
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM c"), json!(1), "acknowledged without -fk");
    let reply = server.post("/db/execute", &violation);
    assert!(reply.text().contains("FOREIGN KEY constraint failed"), "{}", reply.text());
    server.kill9();
    server.change_flags(&NO_CHECKPOINT);
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM c"), json!(1), "refused with -fk");
    assert!(!server.post("/db/execute", &violation).is_success(), "the setting is kept");
}

#[test]
fn a_first_start_with_foreign_keys_is_replayed_with_them() {
    let mut server = Options::default().flags(&["-fk", "-raft-snap-int", "1h"]).start();
    let tables = ["CREATE TABLE p (id INTEGER PRIMARY KEY)", "CREATE TABLE c (p REFERENCES p)"];
    server.execute(&tables);
    assert!(!server.post("/db/execute", &json!(["INSERT INTO c VALUES(1)"])).is_success(), "-fk");
    server.kill9();
    server.change_flags(&NO_CHECKPOINT);
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM c"), json!(0), "it was answered as refused");
}

#[test]
fn a_node_with_a_new_address_is_listed_under_that_address() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE t (x)"]);
    for kills in [false, true, false] {
        if kills {
            server.kill9();
        } else {
            server.terminate(Signal::TERM);
        }
        server.change_http();
        server.start();
        let nodes = server.get("/nodes").text();
        assert!(nodes.contains(&server.http().to_string()), "{nodes}");
    }
}

fn post(address: SocketAddr, target: &str, body: &[u8]) {
    let mut client = Client::connect(address).expect("it runs");
    // A load waits only a fixed time for an earlier load of the same file.
    let reply = eventually("the earlier load ends", Duration::from_secs(300), || {
        let reply = client.request("POST", target, &[], body).expect("it answers");
        (!reply.text().contains("the same file is being loaded already")).then_some(reply)
    });
    assert_eq!(reply.status(), 200, "{target}: {}", reply.text());
}

/// Both uploads finish before the first load is applied.
#[test]
fn a_second_load_of_a_file_that_is_being_loaded_succeeds() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t (x)"]);
    let file = database::create(&server.temp_dir().join("file.db"), "CREATE TABLE w (id)");
    let address = server.http();
    std::thread::scope(|scope| {
        let endless = json!([ENDLESS]).to_string();
        scope.spawn(move || post(address, "/db/execute?db_timeout=2s", endless.as_bytes()));
        await_write(&server);
        scope.spawn(|| post(address, "/db/load", &file));
        await_waiting_entries(&server, 1);
        scope.spawn(|| post(address, "/db/load", &file));
    });
    server.execute(&["INSERT INTO w VALUES(1)"]);
    assert_eq!(server.value("SELECT count(*) FROM w"), json!(1), "not what the file holds");
}

/// Several clients load one file while another writes. Only rows written after the last load may
/// remain. Earlier rows would mean that a load used a modified file.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn identical_loads_at_the_same_time_each_load_the_file() {
    let mut server = Options::default().flags(&CHECKPOINTS).start();
    let file = server.temp_dir().join("file.db");
    let sql = "CREATE TABLE w (id INTEGER PRIMARY KEY, pad); CREATE TABLE big (b);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20000)
        INSERT INTO big SELECT randomblob(1000) FROM c;";
    let file = database::create(&file, sql);
    let address = server.http();
    let post = |target: &str, body: &[u8]| post(address, target, body);
    post("/db/load", &file);
    std::thread::scope(|scope| {
        let loaders: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    for _ in 0..5 {
                        post("/db/load", &file);
                    }
                })
            })
            .collect();
        let is_loading = || loaders.iter().any(|loader| !loader.is_finished());
        let mut id = 0;
        while is_loading() || id < 50 {
            id += 1;
            let body = json!([["INSERT INTO w VALUES(?, hex(randomblob(500)))", id]]);
            post("/db/execute", body.to_string().as_bytes());
        }
    });
    let gaps = "SELECT max(id) - min(id) + 1 - count(*) FROM w";
    assert_eq!(server.value(gaps), json!(0), "rows from before the last load came back");
    server.restart();
    assert_eq!(server.value(gaps), json!(0), "after a restart");
    assert_eq!(server.value("SELECT count(*) FROM big"), json!(20_000), "the rest of the file");
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]), "integrity");
    eventually("bodies are gone", Duration::from_secs(60), || (bodies(&server) == 0).then_some(()));
}

#[test]
fn a_script_that_no_checkpoint_covers_is_there_after_a_crash() {
    let mut server = Options::default().flags(&NO_CHECKPOINT).start();
    let rows: String =
        (0..2000).map(|n| format!("INSERT INTO t VALUES({n}, randomblob(3000));\n")).collect();
    let script = format!("CREATE TABLE t (x, y); {rows}");
    let insert = "INSERT INTO t(x) VALUES(-1);";
    for text in [script.as_str(), insert, insert] {
        let reply = server.post_bytes("/db/load", text.as_bytes());
        assert!(reply.is_success(), "{}", reply.text());
    }
    for _ in 0..2 {
        eventually("only what an entry does not hold is kept", SOON, || {
            (bodies(&server) == 1).then_some(())
        });
        server.kill9();
        server.start();
        let counts = server.query("SELECT count(*), sum(x < 0) FROM t");
        assert_eq!(counts, json!([[2002, 2]]), "each is applied once");
    }
    server.terminate(Signal::TERM);
    server.start();
    assert_eq!(bodies(&server), 0, "a checkpoint covers it");
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(2002), "after a proper stop");
}

/// A write that ran against a replaced database is rerun against the new one.
#[test]
fn writes_between_loads_run_against_the_current_database() {
    let server = Server::fresh();
    let files = [1, 2].map(|number| {
        let sql = format!("CREATE TABLE w (id INTEGER PRIMARY KEY, file DEFAULT {number}, a)");
        database::create(&server.temp_dir().join(format!("{number}.db")), &sql)
    });
    let address = server.http();
    post(address, "/db/load", &files[0]);
    std::thread::scope(|scope| {
        let loaders = files
            .each_ref()
            .map(|file| scope.spawn(move || (0..15).for_each(|_| post(address, "/db/load", file))));
        let insert = json!(["INSERT INTO w(a) SELECT sql FROM sqlite_schema"]).to_string();
        while loaders.iter().any(|loader| !loader.is_finished()) {
            post(address, "/db/execute", insert.as_bytes());
        }
    });
    let wrong = "SELECT count(*) FROM w WHERE a NOT LIKE '%DEFAULT ' || file || '%'";
    assert_eq!(server.value(wrong), json!(0));
    assert_eq!(server.query("PRAGMA integrity_check"), json!([["ok"]]));
}

fn large_file(dir: &Path, epoch: u64) -> Vec<u8> {
    let rows = 100_000;
    let sql = format!(
        "CREATE TABLE epoch (n); INSERT INTO epoch VALUES({epoch});
        CREATE TABLE big (b); WITH RECURSIVE c(x) AS
        (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows})
        INSERT INTO big SELECT randomblob(1000) FROM c;"
    );
    database::create(&dir.join("large.db"), &sql)
}

/// The killed load must also leave no files behind.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_large_load_that_is_killed_is_applied_fully_or_not_at_all() {
    let mut server = Server::fresh();
    server.execute(&["CREATE TABLE epoch (n)", "INSERT INTO epoch VALUES(0)"]);
    let mut random = Random(7);
    let (mut epoch, mut done, mut torn) = (0, 0, 0);
    let mut span = 1500;
    for round in 1..=8 {
        let file = large_file(server.temp_dir(), round);
        let address = server.http();
        // On a fast machine, only a kill without delay is sure to come before the end of the load.
        let is_last_chance = round == 8 && torn == 0;
        let wait = Duration::from_millis(if is_last_chance { 0 } else { random.below(span) });
        let is_done = std::thread::scope(|scope| {
            let load = scope.spawn(|| {
                let Ok(mut client) = Client::connect(address) else { return false };
                let reply = client.request("POST", "/db/load", &[], &file);
                reply.is_ok_and(|reply| reply.is_success())
            });
            // The sleep picks the time of the kill. There is no condition to wait for.
            std::thread::sleep(wait);
            server.kill9();
            load.join().expect("the client lives")
        });
        // Adapt the delay so that about half of the kills interrupt a load.
        span = if is_done { span * 2 / 3 } else { span + 300 };
        server.start();
        let new_epoch = server.value("SELECT n FROM epoch").as_u64().expect("a number");
        assert!(
            new_epoch == round || (new_epoch == epoch && !is_done),
            "round {round}: found {new_epoch}"
        );
        assert_eq!(server.query("PRAGMA quick_check"), json!([["ok"]]), "round {round}");
        assert_eq!(bodies(&server), 0, "round {round}: something was left behind");
        server.execute(&["INSERT INTO epoch VALUES(0)", "DELETE FROM epoch WHERE rowid > 1"]);
        done += u32::from(new_epoch == round);
        torn += u32::from(new_epoch != round);
        epoch = new_epoch;
    }
    assert!(done + torn == 8 && torn > 0, "{done} came through, {torn} did not");
}

/// Restarts the server while `statements` run, and asserts that none took effect.
fn stop_during(statements: &Value) {
    let flags = ["-auto-vacuum-int", "200ms", "-raft-snap-int", "50ms", "-raft-snap", "1"];
    let mut server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t (x)", "INSERT INTO t VALUES(1)"]);
    for stop in 0..2 {
        let mut client = server.client();
        let body = statements.to_string();
        // This limit counts instructions. A fast machine must not reach it while the server stops.
        let sent = client.send("POST", "/db/execute?db_timeout=1h", &[], Some(body.as_bytes()));
        sent.expect("it is sent");
        await_write(&server);
        if stop == 0 {
            server.kill9();
        } else {
            let begin = Instant::now();
            let status = server.terminate(Signal::TERM);
            let took = begin.elapsed();
            assert!(status.success(), "{status}");
            assert!(took < Duration::from_secs(60), "it stopped in {took:?}");
        }
        server.start();
        assert_eq!(server.value("SELECT count(*) FROM t"), json!(1), "stop {stop}");
    }
    server.execute(&["INSERT INTO t VALUES(1)"]);
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(2), "each row once");
}

#[test]
fn a_stop_during_an_endless_statement_is_quick_and_loses_nothing() {
    stop_during(&json!([ENDLESS]));
}

#[test]
fn a_stop_during_a_request_applies_none_of_it() {
    let insert = "INSERT INTO t VALUES(2)";
    stop_during(&json!(["PRAGMA user_version=3", insert, ENDLESS, insert]));
}
