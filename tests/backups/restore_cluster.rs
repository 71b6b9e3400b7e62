//! Tests `-auto-restore` while a cluster bootstraps: only one node loads the backup, and never over
//! existing data.
//!
//! These are quick tests.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::backups::restore::{counter, database, digest, flags};
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Timeout for the election, the load and its replication.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Builds three servers that bootstrap together. Those in `restoring` get `-auto-restore`.
fn prepared(restoring: &[usize], dir: &std::path::Path) -> Vec<Server> {
    let mut servers: Vec<Server> = (0..3).map(|_| Options::default().build()).collect();
    let addresses: Vec<String> = servers.iter().map(|server| server.raft().to_string()).collect();
    let addresses = addresses.join(",");
    let config = json!({"type": "file", "sub": {"path": dir.join("made.sqlite")}});
    for (index, server) in servers.iter_mut().enumerate() {
        let restore = flags(server.temp_dir(), &config);
        let mut all = vec!["-bootstrap-expect", "3", "-join", &addresses];
        all.extend(["-raft-heartbeat-timeout", "2s", "-raft-election-timeout", "2s"]);
        if restoring.contains(&index) {
            all.extend([restore[0].as_str(), restore[1].as_str()]);
        }
        server.change_flags(&all);
    }
    servers
}

fn loads(servers: &[Server]) -> u64 {
    servers.iter().map(|server| counter(server, "store", "num_auto_restores")).sum()
}

#[test]
fn a_bootstrapping_cluster_loads_the_backup_once() {
    let dir = tempfile::tempdir().unwrap();
    database(dir.path());
    let mut servers = prepared(&[0, 1, 2], dir.path());
    servers.iter_mut().for_each(Server::spawn);
    servers.iter_mut().for_each(Server::await_ready);
    for server in &servers {
        eventually("every node has the copy", WAIT_MAX, || {
            let reply = server.get("/db/query?level=none&q=SELECT%20count(*)%20FROM%20t");
            reply.text().contains("2000").then_some(())
        });
        assert!(!server.directory().join("restore").exists(), "nothing is left of it");
    }
    assert_eq!(loads(&servers), 1, "one node has loaded it");
    let skipped =
        servers.iter().map(|server| counter(server, "store", "num_auto_restores_skipped"));
    assert_eq!(skipped.sum::<u64>(), 2, "the others have not");
    let restores = servers.iter().map(|server| counter(server, "store", "num_restores"));
    assert_eq!(restores.sum::<u64>(), 3, "each database was replaced once");
    let digests: Vec<_> = servers.iter().map(digest).collect();
    assert!(digests.iter().all(|digest| digest == &digests[0]), "{digests:?}");
    servers[0].execute(&["INSERT INTO t(b) VALUES('more')"]);
    // A wiped node rejoins a cluster that has data, so it must not restore.
    let last = servers.last_mut().unwrap();
    last.kill9();
    fs::remove_dir_all(last.directory()).unwrap();
    last.start();
    let last = servers.last().unwrap();
    eventually("it has the data", WAIT_MAX, || {
        let reply = last.get("/db/query?level=none&q=SELECT%20count(*)%20FROM%20t");
        reply.text().contains("2001").then_some(())
    });
    assert_eq!(counter(last, "store", "num_auto_restores"), 0);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_restore_completes_if_the_loading_node_crashes() {
    let dir = tempfile::tempdir().unwrap();
    database(dir.path());
    for delay in [0, 100, 200, 400] {
        let mut servers = prepared(&[0, 1, 2], dir.path());
        servers.iter_mut().for_each(Server::spawn);
        let leader = eventually("a node leads", WAIT_MAX, || {
            servers.iter().position(|server| server.log().contains("founding cluster"))
        });
        std::thread::sleep(Duration::from_millis(delay));
        servers[leader].kill9();
        servers[leader].spawn();
        servers.iter_mut().for_each(Server::await_ready);
        for server in &servers {
            eventually("every node has the copy", WAIT_MAX, || {
                let reply = server.get("/db/query?level=none&q=SELECT%20count(*)%20FROM%20t");
                reply.text().contains("2000").then_some(())
            });
        }
        assert!(loads(&servers) <= 1, "it is loaded once");
        let digests: Vec<_> = servers.iter().map(digest).collect();
        assert!(digests.iter().all(|digest| digest == &digests[0]), "{digests:?}");
    }
}

#[test]
fn a_backup_never_overwrites_an_earlier_write() {
    let dir = tempfile::tempdir().unwrap();
    database(dir.path());
    let mut servers = prepared(&[2], dir.path());
    servers.iter_mut().for_each(Server::spawn);
    // Any node may win the election, so the backup may or may not be restored.
    eventually("somebody has written, or restored", WAIT_MAX, || {
        let body = b"[\"CREATE TABLE t(x)\"]";
        let mut client = crate::support::client::Client::connect(servers[0].http()).ok()?;
        let reply = client.request("POST", "/db/execute", &[], body).ok()?;
        let text = reply.text();
        (text.contains("rows_affected") || text.contains("already exists") || text.contains("{}"))
            .then_some(())
    });
    servers.iter_mut().for_each(Server::await_ready);
    let columns = servers[0].query("SELECT name FROM pragma_table_info('t')");
    let is_restored = columns == json!([["a"], ["b"]]);
    assert!(is_restored || columns == json!([["x"]]), "one or the other: {columns}");
    assert!(is_restored || loads(&servers) == 0, "the copy was loaded over it: {columns}");
    eventually("the copy is gone", WAIT_MAX, || {
        (!servers[2].directory().join("restore").exists()).then_some(())
    });
}
