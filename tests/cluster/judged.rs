//! One fault of the disk at a time, in each file of the database, judged by plain SQLite.
//!
//! `DISK_FAULTS` sets the number of trials, and `CLUSTER_SEED` their order.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::cluster::harness::{Between, Cluster, Plan};
use crate::cluster::story::seed;
use crate::support::golden::say;
use crate::support::{Random, database, environment_number, eventually, hurry, rot};

const HEAL_MAX: Duration = Duration::from_secs(120);

const ROWS: u64 = 400;
const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT, long TEXT);
    CREATE INDEX by_v ON t(v);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400)
    INSERT INTO t SELECT i, 'first ' || i, printf('%.*c', iif(i % 50, 100, 9000), 'x') FROM n";

const READ: &str = "SELECT group_concat(id || v || length(replace(long, 'x', '')), ',' ORDER BY id)
    || (SELECT group_concat(id) FROM t INDEXED BY by_v WHERE v > '') FROM t";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Flipped,
    Zeroed,
    Older,
    Misplaced,
    Shortened,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum When {
    Running,
    Stopped,
    Killed,
}

struct Court {
    cluster: Cluster,
    truth: Connection,
    random: Random,
}

impl Harm {
    /// `older` is what the file held some writes ago.
    fn inflict(self, path: &Path, older: &[u8], random: &mut Random) {
        let bytes = fs::read(path).unwrap_or_default();
        if bytes.is_empty() {
            return;
        }
        let pages: Vec<&[u8]> = bytes.chunks(PAGE_BYTES).collect();
        let (at, page) = (random.place(bytes.len()), random.place(pages.len()));
        match self {
            Self::Flipped => rot::flip(path, at),
            Self::Zeroed => {
                let at = at - at % SECTOR_BYTES;
                rot::overwrite(path, at, &vec![0; SECTOR_BYTES.min(bytes.len() - at)]);
            }
            Self::Older => {
                let mut both = pages.iter().zip(older.chunks(PAGE_BYTES)).enumerate();
                if let Some((page, (_, old))) = both.rfind(|(_, (new, old))| *new != old) {
                    rot::overwrite(path, page * PAGE_BYTES, old);
                }
            }
            Self::Misplaced => {
                let other = pages[at / PAGE_BYTES];
                rot::overwrite(
                    path,
                    page * PAGE_BYTES,
                    &other[..other.len().min(pages[page].len())],
                );
            }
            Self::Shortened => rot::shorten(path, at),
            Self::Missing => fs::remove_file(path).unwrap(),
        }
    }
}

impl Court {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.place(all.len())]
    }

    fn file(&self, number: usize, name: &str) -> PathBuf {
        let folder = self.cluster.node(number).directory().join("db");
        let mark = fs::read_to_string(folder.join("mark")).unwrap_or_default();
        let mark: Value =
            serde_json::from_str(mark.lines().next().unwrap_or("")).unwrap_or_default();
        let database = mark["database"].as_str().unwrap_or("unknown");
        folder.join(name.replace("database", database))
    }

    /// Starts a node that has ended, as its supervisor would. If it ends again, this follows
    /// its advice, and lets it join as a new node.
    fn supervise(&mut self, number: usize, ends: &mut u32) {
        let node = self.cluster.node_mut(number);
        if node.ended().is_some() {
            *ends += 1;
            if *ends > 1 {
                let said = node.said();
                assert!(said.lines().last().unwrap().contains("quorlited forget"), "{said}");
                node.wipe();
            }
            self.cluster.spawn(number);
        }
    }

    /// An update can be repeated until it is acknowledged.
    fn write(&mut self, victim: usize, ends: &mut u32) {
        let (id, value) = (self.random.below(ROWS), self.random.next());
        let sql = format!("UPDATE t SET v = 'then {value}' WHERE id IN ({id}, {id} + 150)");
        self.truth.execute(&sql, []).unwrap();
        let asked = self.cluster.others(victim)[0];
        eventually("the write is acknowledged", HEAL_MAX, || {
            self.supervise(victim, ends);
            self.cluster.try_write(asked, &sql).then_some(())
        });
    }

    fn truth(&self) -> Value {
        json!(self.truth.query_row(READ, [], |row| row.get::<_, String>(0)).unwrap())
    }

    /// Waits until the node has the truth. Any other answer must be `before`, or an error.
    fn await_truth(&mut self, number: usize, before: &[Value], ends: &mut u32) {
        let (truth, body) = (self.truth(), json!([READ]).to_string());
        eventually("it answers with the last write", HEAL_MAX, || {
            self.supervise(number, ends);
            let node = self.cluster.node(number);
            node.pid().inspect(|pid| hurry(*pid));
            let reply = node.try_request("POST", "/db/query?level=none", body.as_bytes()).ok()?;
            let read = Some(reply).filter(|reply| reply.is_success() && node.is_ready())?.json();
            let read = &read["results"][0]["values"][0][0];
            assert!(*read == truth || before.contains(read), "{read}\n{}", node.said());
            (*read == truth).then_some(())
        });
    }

    /// Returns the file and the outcome.
    fn trial(&mut self) -> (&'static str, &'static str) {
        use Harm::{Flipped, Misplaced, Missing, Older, Shortened, Zeroed};
        let name =
            self.pick(&["database", "database", "database-wal", "mark", "mark.spare", "sums"]);
        let harm = self.pick(&[Flipped, Zeroed, Older, Misplaced, Shortened, Missing]);
        let when = self.pick(&[When::Running, When::Running, When::Stopped, When::Killed]);
        // A disk does not unlink an open file. An older mark is an older data directory.
        let harm = match (harm, when) {
            (Missing, When::Running) => Zeroed,
            (Older, _) if name == "mark" => Flipped,
            _ => harm,
        };
        let leader = self.cluster.leader();
        let victim = self.pick(&[leader, self.cluster.others(leader)[0]]);
        say(&format!("{harm:?} in {name} of node {victim}, {when:?}; node {leader} leads"));
        let (older, mut ends) = (fs::read(self.file(victim, name)).unwrap_or_default(), 0);
        let states = &mut vec![self.truth()];
        for step in ["/snapshot", "/db/digest"] {
            self.write(victim, &mut ends);
            self.await_truth(victim, states, &mut ends);
            states.push(self.truth());
            // The first reaches the main file, and the second the WAL.
            let method = if step == "/snapshot" { "POST" } else { "GET" };
            self.cluster.node(victim).request(method, step, b"");
        }
        // A node that starts again is behind for a moment, but never behind its checkpoint.
        (1..=3).for_each(|number| self.await_truth(number, states, &mut ends));
        states.remove(0);
        let path = self.file(victim, name);
        match when {
            When::Running => {}
            When::Stopped => drop(self.cluster.node_mut(victim).terminate()),
            When::Killed => drop(self.cluster.kill9(victim)),
        }
        harm.inflict(&path, &older, &mut self.random);
        if when != When::Running {
            self.cluster.spawn(victim);
        }
        self.write(victim, &mut ends);
        self.await_truth(victim, states, &mut ends);
        eventually("its files are sound", HEAL_MAX, || {
            self.supervise(victim, &mut ends);
            let node = self.cluster.node(victim);
            node.try_request("POST", "/snapshot", b"").ok().filter(|it| it.status() < 300)?;
            let copy = node.try_request("GET", "/db/backup?noleader", b"").ok()?;
            let file = self.cluster.scratch().join("copy.db");
            fs::write(&file, Some(copy).filter(|copy| copy.status() == 200)?.body).unwrap();
            database::assert_sound(&file);
            let read = database::open(&file).query_row(READ, [], |row| row.get::<_, String>(0));
            let read = json!(read.unwrap());
            assert!(read == self.truth() || states.contains(&read), "the backup holds {read}");
            (read == self.truth()).then_some(())
        });
        for number in 1..=3 {
            self.await_truth(number, states, &mut ends);
        }
        (name, ["healed, or no effect", "healed by a restart", "stopped"][ends.min(2) as usize])
    }
}

#[test]
fn no_fault_of_one_disk_gives_a_wrong_answer_or_spreads() {
    let flags = vec!["-scrub-rate", "0"];
    let Some(mut cluster) =
        Cluster::start(Plan { flags, between: Between::Nothing, ..Plan::default() })
    else {
        return;
    };
    for number in 1..=3 {
        let others = cluster.others(number).into_iter().map(|other| cluster.node(other).advertised);
        cluster.node_mut(number).join = others.collect();
    }
    let truth = Connection::open_in_memory().unwrap();
    truth.execute_batch(SCHEMA).unwrap();
    cluster.node(cluster.leader()).execute(&[SCHEMA]);
    let mut court = Court { cluster, truth, random: Random(seed()) };
    (1..=3).for_each(|number| court.await_truth(number, &[], &mut 0));
    let mut table = BTreeMap::<_, u64>::new();
    for _ in 0..environment_number("DISK_FAULTS", 12) {
        let (name, outcome) = court.trial();
        assert!(outcome != "stopped" || name == "database", "{name}");
        *table.entry((name, outcome)).or_default() += 1;
    }
    say(&format!("{table:#?}"));
}
