//! Tests time travel under faults. A cluster gets random writes, kills, loads and damage. A read of
//! an earlier point in time must then match plain SQLite's state after the same entry, or be
//! refused where the undo log no longer reaches it.
//!
//! `MOMENT_SEEDS` sets the number of runs of the long test.

use std::fs;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};
use crate::support::client::Reply;
use crate::support::golden::print_stderr;
use crate::support::{Random, database, environment_number, eventually};

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, n, text)";

/// Returns all rows and schema names as one string, for comparison.
const STATE: &str = "SELECT json_array(
    (SELECT group_concat(json_array(id, n, text) ORDER BY id) FROM t),
    (SELECT group_concat(n ORDER BY n) FROM t WHERE n > 0),
    (SELECT group_concat(name ORDER BY name) FROM sqlite_schema))";

#[derive(Clone, Copy, Debug)]
enum Incident {
    KillLeader,
    KillAll,
    /// A member without data joins, and then becomes the leader.
    NewLeader,
    Load,
    PageSize,
    /// On each node, one file of the undo log is damaged or deleted.
    Damage,
}

/// Sends the same writes to a cluster and to plain SQLite, and compares their historical states.
struct TimeTravelChecker {
    cluster: Cluster,
    reference: Connection,
    random: Random,
    /// Each acknowledged entry, with plain SQLite's state after it.
    moments: Vec<(u64, String)>,
    /// The index in `moments` from which reads must succeed. Earlier ones may be refused.
    first_required: usize,
    exact: u64,
    refused: u64,
}

impl TimeTravelChecker {
    /// Repeats a request on random nodes until `is_final` accepts the response.
    fn request_until(
        &mut self,
        method: &str,
        target: &str,
        body: &[u8],
        is_final: fn(&Reply) -> bool,
    ) -> Reply {
        let mut last = String::new();
        eventually(target, CONVERGE_MAX, || {
            let node = &self.cluster.nodes[self.random.index(self.cluster.nodes.len())];
            let reply = node.try_request(method, target, body).ok()?;
            if !is_final(&reply) && std::mem::replace(&mut last, reply.text()) != last {
                print_stderr(&format!("{target} is repeated: {} {last}", reply.status()));
            }
            is_final(&reply).then_some(reply)
        })
    }

    /// Writes to both databases. `sql` must be idempotent, because the request may be retried.
    fn write(&mut self, sql: &str) {
        let body = json!([sql]).to_string();
        let reply = self.request_until(
            "POST",
            "/db/execute?raft_index",
            body.as_bytes(),
            Reply::is_success,
        );
        self.reference.execute_batch(sql).unwrap();
        self.moments.push((reply.json()["raft_index"].as_u64().unwrap(), state(&self.reference)));
    }

    fn write_at_random(&mut self) {
        let [low, count, n] = [200, 40, 1000].map(|bound| self.random.below(bound));
        let (high, width) = (low + count, [10, 300, 9000][self.random.index(3)]);
        let kind = self.random.below(10);
        self.write(&match kind {
            0..4 => format!(
                "WITH c(i) AS (SELECT {low} UNION SELECT i + 1 FROM c WHERE i < {high})
                 REPLACE INTO t SELECT i, {n}, format('%*d', 5 + i * i % {width}, i + {n}) FROM c"
            ),
            4 | 5 => format!("UPDATE t SET n = {n} WHERE id BETWEEN {low} AND {high}"),
            6 => format!("DELETE FROM t WHERE id > {low}"),
            7 => "CREATE INDEX IF NOT EXISTS by_n ON t(n)".to_owned(),
            8 => "DROP INDEX IF EXISTS by_n".to_owned(),
            _ => "VACUUM".to_owned(),
        });
    }

    fn cause(&mut self, incident: Incident) {
        let (leader, count) = (self.cluster.leader(), self.cluster.nodes.len());
        match incident {
            Incident::KillLeader => {
                self.cluster.kill9(leader);
                self.write_at_random();
            }
            Incident::KillAll => self.cluster.nodes.iter_mut().for_each(super::node::Node::kill9),
            Incident::NewLeader => {
                let new = self.cluster.add_node();
                self.cluster.node_mut(new).join = vec![self.cluster.node(leader).advertised];
                self.cluster.spawn(new);
                let body = json!({ "id": self.cluster.node(new).id() }).to_string();
                eventually("the new member leads", CONVERGE_MAX, || {
                    let old = self.cluster.node(leader);
                    old.try_request("POST", "/leader?wait", body.as_bytes()).ok();
                    (self.cluster.current_leader() == Some(new)).then_some(())
                });
            }
            Incident::Load => {
                let sql = format!("DROP TABLE IF EXISTS t; {SCHEMA}; INSERT INTO t VALUES(1,2,3)");
                let file = database::create(&self.cluster.temp_dir().join("loaded.db"), &sql);
                self.request_until("POST", "/db/load", &file, |reply| reply.status() == 200);
                self.reference.execute_batch(&sql).unwrap();
            }
            Incident::PageSize => {
                let bytes = 512 << self.random.below(6);
                self.write(&format!("PRAGMA page_size={bytes}; VACUUM"));
            }
            Incident::Damage => (1..=count).for_each(|number| self.damage(number)),
        }
        if matches!(incident, Incident::Load | Incident::PageSize | Incident::Damage) {
            self.first_required = self.moments.len();
        }
        self.cluster.heal();
        self.cluster.await_all_ready(CONVERGE_MAX);
    }

    fn damage(&mut self, number: usize) {
        self.cluster.node_mut(number).terminate();
        let dir = fs::read_dir(self.cluster.node(number).directory().join("past"));
        let mut files: Vec<_> =
            dir.into_iter().flatten().map(|file| file.unwrap().path()).collect();
        files.retain(|file| fs::metadata(file).unwrap().len() > 0);
        files.sort();
        let Some(file) = files.get(self.random.index(files.len().max(1))) else { return };
        let mut bytes = fs::read(file).unwrap();
        let at = self.random.index(bytes.len());
        match self.random.below(3) {
            0 => bytes[at] ^= 4,
            1 => bytes.truncate(at),
            _ => return fs::remove_file(file).unwrap(),
        }
        fs::write(file, bytes).unwrap();
    }

    /// Checks one point in time. Every third one is read as a backup, which plain SQLite then
    /// opens.
    fn check(&mut self, position: usize) {
        let (entry, expected) = self.moments[position].clone();
        let is_final: fn(&Reply) -> bool = if position < self.first_required {
            |reply| [200, 409].contains(&reply.status())
        } else {
            |reply| reply.status() == 200
        };
        let (is_backup, before) = (position.is_multiple_of(3), entry + 1);
        let reply = if is_backup {
            self.request_until(
                "GET",
                &format!("/db/backup?fmt=delete&before={before}"),
                b"",
                is_final,
            )
        } else {
            let body = json!([STATE]).to_string();
            self.request_until(
                "POST",
                &format!("/db/query?before={before}"),
                body.as_bytes(),
                is_final,
            )
        };
        if reply.status() == 409 {
            self.refused += 1;
            return;
        }
        let actual = if is_backup {
            let file = self.cluster.temp_dir().join("moment.db");
            fs::write(&file, &reply.body).unwrap();
            database::assert_intact(&file);
            Value::from(state(&database::open(&file)))
        } else {
            reply.json()["results"][0]["values"][0][0].take()
        };
        assert!(
            actual == expected,
            "the state after entry {entry} is wrong: {:.300}",
            reply.text()
        );
        self.exact += 1;
    }
}

fn state(connection: &Connection) -> String {
    connection.query_row(STATE, [], |row| row.get(0)).unwrap()
}

fn run_history(seed: u64, incidents: &[Incident]) {
    // With a short Raft log, a member that was down gets a snapshot, which carries no undo log.
    let flags = vec!["-raft-snap", "8"];
    let plan = Plan { network: NetworkKind::Loopback, flags, ..Plan::default() };
    let mut checker = TimeTravelChecker {
        cluster: Cluster::start(plan).unwrap(),
        reference: Connection::open_in_memory().unwrap(),
        random: Random(seed),
        moments: Vec::new(),
        first_required: 0,
        exact: 0,
        refused: 0,
    };
    print_stderr(&format!("seed {seed}: {incidents:?}"));
    checker.write(SCHEMA);
    for (round, incident) in incidents.iter().enumerate() {
        (0..5).for_each(|_| checker.write_at_random());
        checker.cause(*incident);
        (0..3).for_each(|_| checker.write_at_random());
        let count = checker.moments.len();
        checker.write(&format!("REPLACE INTO t VALUES(-1, {round}, 'newest')"));
        (count.saturating_sub(24)..count).for_each(|position| checker.check(position));
    }
    print_stderr(&format!(
        "seed {seed}: {} moments exact, {} refused",
        checker.exact, checker.refused
    ));
}

#[test]
fn historical_states_survive_kills_and_new_leaders() {
    run_history(
        1,
        &[Incident::KillLeader, Incident::KillAll, Incident::NewLeader, Incident::Damage],
    );
}

#[test]
#[ignore = "takes long"]
fn each_historical_state_after_random_faults_is_exact_or_refused() {
    use Incident::{Damage, KillAll, KillLeader, Load, NewLeader, PageSize};
    for seed in 1..=environment_number("MOMENT_SEEDS", 3) {
        let mut all = [KillLeader, KillLeader, KillAll, KillAll, NewLeader, Load, PageSize, Damage];
        let mut random = Random(seed);
        all.sort_by_cached_key(|_| random.next());
        run_history(seed, &all);
    }
}
