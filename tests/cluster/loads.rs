//! Tests backups, loads (uploads of a SQLite file or of SQL text) and long statements in a busy
//! cluster while nodes fail.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;
use serde_json::json;

use crate::cluster::harness::{Cluster, Plan};
use crate::cluster::scenario::{Scenario, seed};
use crate::support::client::Client;
use crate::support::golden::print_stderr;
use crate::support::{StopOnDrop, database, eventually};

/// Socket timeout during a backup or load.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Rows of the slow index, which takes about a second per 200 rows to build.
const SLOW_ROWS: u32 = 2_000;

/// Timeout for building the slow index on a busy machine.
const SLOW_MAX: Duration = Duration::from_secs(240);

/// The stop flag and success counters of the background backups and loads.
struct BackgroundJobs {
    is_over: AtomicBool,
    backups: AtomicU64,
    loads: AtomicU64,
}

impl BackgroundJobs {
    fn run(&self, addresses: &[std::net::SocketAddr], temp_dir: &std::path::Path) {
        let path = temp_dir.join("copy.db");
        for turn in 0.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            let address = addresses[turn % addresses.len()];
            let Ok(mut client) = Client::connect_within(address, SILENCE_MAX) else { continue };
            if turn % 4 == 3 {
                let script = b"INSERT INTO texts VALUES(1); INSERT INTO texts VALUES(2);";
                let reply = client.request("POST", "/db/load", &[], script);
                let is_done = reply.is_ok_and(|reply| reply.is_success());
                self.loads.fetch_add(u64::from(is_done), Ordering::Relaxed);
                continue;
            }
            let target = ["/db/backup", "/db/backup?fmt=sql", "/db/backup?vacuum"][turn % 3];
            let Ok(reply) = client.request("GET", target, &[], b"") else { continue };
            if reply.status() != 200 {
                continue;
            }
            assert_consistent(&reply.body, target, &path);
            self.backups.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Asserts that a fully received backup is a consistent snapshot.
fn assert_consistent(bytes: &[u8], target: &str, path: &std::path::Path) {
    if target.contains("sql") {
        assert!(bytes.ends_with(b"COMMIT;\n"), "{target} is cut short and looks whole");
        return;
    }
    for suffix in ["", "-wal", "-shm"] {
        std::fs::remove_file(format!("{}{suffix}", path.display())).ok();
    }
    std::fs::write(path, bytes).expect("a file can be written");
    database::assert_intact(path);
    let connection = database::open(path);
    let sql = "SELECT (SELECT sum(n) FROM account), (SELECT count(*) % 2 FROM texts)";
    let values = connection.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)));
    let values: (i64, i64) = values.expect("a backup can be read");
    assert_eq!(values, (800, 0), "{target} is torn");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn backups_and_loads_continue_while_nodes_are_killed() {
    let Some(mut scenario) = Scenario::begin("backups", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4000)
        INSERT INTO bulk SELECT randomblob(1000) FROM n";
    scenario.cluster.node(leader).execute(&[
        "CREATE TABLE texts (n)",
        "CREATE TABLE bulk (b)",
        fill,
    ]);
    let addresses: Vec<_> = scenario.cluster.nodes.iter().map(|node| node.http).collect();
    let temp_dir = tempfile::tempdir().expect("a temporary directory can be made");
    let jobs = BackgroundJobs {
        is_over: AtomicBool::new(false),
        backups: AtomicU64::new(0),
        loads: AtomicU64::new(0),
    };
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| jobs.run(&addresses, temp_dir.path()));
        let end = StopOnDrop(&jobs.is_over);
        scenario.run_for(2_000);
        for turn in 0..4 {
            let leader = scenario.cluster.leader();
            let victim = if turn % 2 == 0 { leader } else { scenario.cluster.others(leader)[0] };
            scenario.kill9(victim);
            scenario.await_writes(20);
            scenario.spawn(victim);
            scenario.run_for(1_500);
        }
        eventually("some backups and loads succeed", SLOW_MAX, || {
            let is_enough = jobs.backups.load(Ordering::Relaxed) >= 3
                && jobs.loads.load(Ordering::Relaxed) >= 1;
            (is_enough || thread.is_finished()).then_some(())
        });
        drop(end);
        thread.join().expect("no copy is torn");
    });
    let (backups, loads) = (jobs.backups.into_inner(), jobs.loads.into_inner());
    print_stderr(&format!("backups: {backups} copies were whole, {loads} texts were loaded"));
    scenario.end();
}

/// Returns a backup of the leader's database with the epoch changed.
fn next_epoch(cluster: &Cluster, epoch: i64) -> Vec<u8> {
    let backup = cluster.node(cluster.leader()).get("/db/backup?fmt=delete");
    assert_eq!(backup.status(), 200, "{}", backup.text());
    let path = cluster.temp_dir().join("epoch.db");
    std::fs::write(&path, backup.body).expect("a file can be written");
    let connection = Connection::open(&path).expect("a backup opens");
    connection.execute("UPDATE epoch SET n = ?", [epoch]).expect("a backup can be changed");
    connection.close().expect("nothing is in use");
    std::fs::read(&path).expect("the file is there")
}

/// Loads a file through each node in turn, while killing the leader, a follower or no node.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn files_are_loaded_whole_or_not_at_all() {
    let Some(mut cluster) = Cluster::start(Plan { seed: seed(), ..Plan::default() }) else {
        return;
    };
    cluster.node(cluster.leader()).execute(&[
        "CREATE TABLE epoch (n)",
        "INSERT INTO epoch VALUES(0)",
        "CREATE TABLE bulk (b)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
            INSERT INTO bulk SELECT randomblob(1000000) FROM n",
    ]);
    let mut epoch = 0;
    for turn in 0..6_u64 {
        let leader = cluster.leader();
        let others = cluster.others(leader);
        let file = next_epoch(&cluster, epoch + 1);
        let contacted = if turn % 2 == 0 { others[0] } else { leader };
        let victim = [None, None, Some(leader), Some(others[0]), Some(others[1]), Some(leader)]
            [usize::try_from(turn).expect("small")];
        let address = cluster.node(contacted).http;
        let is_done = std::thread::scope(|scope| {
            let load = scope.spawn(|| {
                let mut client = Client::connect_within(address, SILENCE_MAX).ok()?;
                let reply = client.request("POST", "/db/load", &[], &file).ok()?;
                Some((reply.status(), reply.is_success(), reply.text()))
            });
            if let Some(victim) = victim {
                std::thread::sleep(Duration::from_millis(20 + 60 * turn));
                cluster.node_mut(victim).kill9();
            }
            load.join().expect("no panic")
        });
        print_stderr(&format!("load {turn} through n{contacted}, n{victim:?} killed: {is_done:?}"));
        if let Some(victim) = victim {
            cluster.spawn(victim);
        }
        cluster.converge(Duration::from_secs(90));
        let values = cluster.node(1).rows("SELECT n, (SELECT count(*) FROM bulk) FROM epoch");
        let values = (values[0][0].as_i64(), values[0][1].as_i64());
        let is_done = is_done.is_some_and(|(_, is_success, _)| is_success);
        assert_eq!(values.1, Some(20), "the rows");
        assert!(values.0 == Some(epoch + 1) || !is_done && values.0 == Some(epoch), "{values:?}");
        assert!(is_done || victim.is_some(), "nobody died, and it was not loaded");
        epoch = values.0.expect("a number");
    }
}

/// After a restart the loaded file exists only as the live database. New members must still get it.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn new_members_get_what_was_loaded_before_a_restart() {
    let Some(mut cluster) = Cluster::start(Plan { seed: seed(), ..Plan::steady() }) else {
        return;
    };
    cluster
        .node(cluster.leader())
        .execute(&["CREATE TABLE epoch (n)", "INSERT INTO epoch VALUES(0)"]);
    let file = next_epoch(&cluster, 1);
    for (epoch, body) in [(1, &*file), (2, b"UPDATE epoch SET n = 2;")] {
        let reply = cluster.node(cluster.leader()).request("POST", "/db/load", body);
        assert!(reply.is_success(), "{}", reply.text());
        cluster.converge(Duration::from_secs(90));
        for number in [1, 2, 3] {
            cluster.node_mut(number).terminate();
            cluster.spawn(number);
            cluster.await_all_ready(Duration::from_secs(60));
        }
        // Do not wipe the first node, which would bootstrap a new cluster.
        let follower = cluster.others(cluster.leader())[1];
        cluster.node_mut(follower).kill9();
        cluster.node_mut(follower).wipe();
        cluster.spawn(follower);
        cluster.await_all_ready(Duration::from_secs(60));
        cluster.converge(Duration::from_secs(90));
        assert_eq!(cluster.node(follower).rows("SELECT n FROM epoch"), json!([[epoch]]));
    }
}

/// Reads must also continue while the slow index is built.
#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_long_statement_causes_no_election() {
    let Some(scenario) = Scenario::begin("long index", Plan::default()) else { return };
    let leader = scenario.cluster.leader();
    scenario.cluster.node(leader).execute(&[
        "CREATE TABLE slow (n INTEGER)",
        &format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {SLOW_ROWS})
             INSERT INTO slow SELECT i FROM n"
        ),
    ]);
    let term = scenario.cluster.term();
    let sql = "CREATE INDEX long_one ON slow(length(hex(hex(zeroblob(400000 + n)))))";
    let begin = Instant::now();
    let took = std::thread::scope(|scope| {
        let index = scope.spawn(|| {
            let mut client = Client::connect_within(scenario.cluster.node(leader).http, SLOW_MAX)?;
            let body = json!([sql]).to_string();
            client.request("POST", "/db/execute?timeout=240s", &[], body.as_bytes())
        });
        while !index.is_finished() {
            for node in &scenario.cluster.nodes {
                let reply = node.get("/db/query?level=none&q=SELECT%20n%20FROM%20counter");
                assert!(reply.is_success(), "a read meanwhile: {}", reply.text());
            }
            assert_eq!(scenario.cluster.leader(), leader, "another leads");
            std::thread::sleep(Duration::from_millis(100));
        }
        let reply = index.join().expect("no panic").expect("it is answered");
        assert!(reply.is_success(), "{}", reply.text());
        begin.elapsed()
    });
    print_stderr(&format!("an index took {took:.1?} at the leader"));
    assert!(took > Duration::from_secs(2), "{took:?} shows nothing");
    eventually("the followers have it too", SLOW_MAX, || {
        let sql = "SELECT count(*) FROM sqlite_schema WHERE name = 'long_one'";
        let has_index = |node: &crate::cluster::node::Node| node.rows(sql) == json!([[1]]);
        scenario.cluster.nodes.iter().all(has_index).then_some(())
    });
    assert_eq!(scenario.cluster.term(), term, "an election because of a long statement");
    // `Scenario::end` checks every index, which would take as long as building this one.
    scenario.cluster.node(leader).execute(&["DROP INDEX long_one"]);
    scenario.end();
}
