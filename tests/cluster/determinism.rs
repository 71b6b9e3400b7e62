//! Tests that nodes stay identical after writes whose result depends on the machine, the clock,
//! memory or the query planner.

use serde_json::json;

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};

/// Each request runs once with each node as leader. `#` stands for that node's number.
const REQUESTS: &[&[&str]] = &[
    &[
        "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, a, b)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
         INSERT INTO t(a, b) SELECT i % 17, random() FROM n",
        "CREATE INDEX IF NOT EXISTS ta ON t(a)",
        "CREATE TABLE IF NOT EXISTS joined (id INTEGER PRIMARY KEY, x, y)",
    ],
    // A statement that conflicts with its own lock, and an FTS table that is its own content table.
    &[
        "CREATE VIRTUAL TABLE IF NOT EXISTS rt USING rtree(id, x1, x2)",
        "INSERT INTO rt SELECT NULL, id, id + 1 FROM t",
        "DELETE FROM rt WHERE id=(SELECT id FROM rt WHERE x1>4 LIMIT 1)",
        "CREATE VIRTUAL TABLE a# USING fts4(content=a#)",
    ],
    // Planner statistics, and plans based on stale statistics.
    &["ANALYZE", "PRAGMA optimize"],
    &["ANALYZE; DROP INDEX ta"],
    &["INSERT INTO joined(x, y) SELECT l.id, r.id FROM t l JOIN t r USING(a) LIMIT 300"],
    &["INSERT INTO joined(x) SELECT id FROM t WHERE b < datetime('now')"],
    // Time zones, locales and processors.
    &["INSERT INTO joined(x, y) VALUES(datetime('now','localtime'), strftime('%s','now','utc'))"],
    &["INSERT INTO joined(x, y) SELECT sin(id) + exp(id / 100.0), pow(id, 0.3) * ln(id) FROM t"],
    // The maximum row id, and node-local state.
    &[
        "CREATE TABLE IF NOT EXISTS last (id INTEGER PRIMARY KEY, a UNIQUE)",
        "REPLACE INTO last VALUES(9223372036854775807, 1)",
        "INSERT INTO last(a) VALUES(2 + #)",
        "INSERT INTO joined(x) VALUES(last_insert_rowid())",
        "INSERT INTO joined(x, y) SELECT name, ncol FROM pragma_table_list",
        "INSERT INTO joined(x, y) SELECT name, rootpage FROM sqlite_schema",
        "INSERT INTO joined(x) SELECT file FROM pragma_database_list",
        "INSERT INTO joined(x, y) SELECT name, pageno FROM dbstat",
        "INSERT INTO joined(x) VALUES(total_changes())",
    ],
    &[
        "CREATE TEMP TABLE mine AS SELECT id FROM t LIMIT 9",
        "PRAGMA recursive_triggers=0",
        "INSERT INTO joined(x) SELECT id FROM mine",
    ],
    &["VACUUM"],
];

/// A different environment for each node.
const ENVIRONMENTS: [[(&str, &str); 3]; 3] = [
    [("TZ", "UTC"), ("LC_ALL", "C"), ("GLIBC_TUNABLES", "")],
    [
        ("TZ", "Pacific/Auckland"),
        ("LC_ALL", "C.UTF-8"),
        ("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-AVX2,-FMA,-FMA4"),
    ],
    [("TZ", "<-07>7"), ("LC_ALL", "POSIX"), ("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-AVX2")],
];

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn nodes_in_different_environments_hold_the_same_data() {
    let Some(mut cluster) = Cluster::start(Plan::steady()) else { return };
    for (number, variables) in (1..).zip(ENVIRONMENTS) {
        let node = cluster.node_mut(number);
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        node.launch_options.environment.extend(variables);
        if number == 3 {
            node.launch_options.prefix = vec!["prlimit".to_owned(), "--as=1500000000".to_owned()];
        }
        cluster.kill9(number);
        cluster.spawn(number);
        cluster.await_all_ready(CONVERGE_MAX);
    }
    for current in 1..=3 {
        let leader = cluster.leader();
        if leader != current {
            cluster.transfer(leader, current);
        }
        for statements in REQUESTS {
            let statements: Vec<String> =
                statements.iter().map(|sql| sql.replace('#', &current.to_string())).collect();
            let body = json!(statements).to_string();
            let reply = cluster.node(current).request("POST", "/db/execute", body.as_bytes());
            assert!(reply.status() == 200, "{statements:?}: {}", reply.text());
            // A restarted node may load different planner statistics.
            let other = cluster.others(current)[usize::from(statements.len().is_multiple_of(2))];
            cluster.kill9(other);
            cluster.spawn(other);
            cluster.await_all_ready(CONVERGE_MAX);
        }
        // The timeout interrupts this insert. All nodes must end up with the same rows.
        let body = json!([
            "CREATE VIRTUAL TABLE IF NOT EXISTS f USING fts5(x)",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000)
             INSERT INTO f SELECT i FROM n"
        ]);
        let body = body.to_string();
        cluster.node(current).request("POST", "/db/execute?db_timeout=1ms", body.as_bytes());
        cluster.converge(CONVERGE_MAX);
    }
    for number in 1..=3 {
        let status = cluster.node(number).get_json("/status?key=store");
        assert!(!status.to_string().contains("damaged"), "{status}");
        let count = cluster.node(number).rows("SELECT count(*) > 1000 FROM joined");
        assert_eq!(count, json!([[1]]), "n{number}");
    }
}
