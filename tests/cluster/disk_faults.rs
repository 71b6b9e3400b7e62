//! Injects one random disk fault at a time into a node's files, and checks the node's answers and
//! backups against a plain SQLite database that receives the same writes.
//!
//! A member of a cluster must recover by itself. A single node may instead print advice, which the
//! test follows as an operator would. `DISK_FAULTS` sets the number of trials, and `CLUSTER_SEED`
//! seeds their choice.

mod sd_cards;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::client::program::quorlite_alone;
use crate::cluster::harness::{Cluster, NetworkKind, Plan};
use crate::cluster::scenario::seed;
use crate::support::client::Reply;
use crate::support::faults::Fault;
use crate::support::golden::print_stderr;
use crate::support::{
    Random, corrupt, database, environment_number, eventually, raise_priority, server,
};

const HEAL_MAX: Duration = Duration::from_secs(120);

/// The prefix of a panic message that reports wrong or lost data.
const WRONG: &str = "WRONG DATA";

const ROWS: u64 = 400;
const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

/// The files to damage. The large ones are listed twice, so that they are picked more often.
const FILES: [&str; 10] = [
    "db/database",
    "db/database",
    "db/database-wal",
    "db/mark",
    "db/mark.spare",
    "db/sums",
    "log",
    "log",
    "identity",
    "identity.copy",
];

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT, long TEXT);
    CREATE INDEX by_v ON t(v);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400)
    INSERT INTO t SELECT i, 'first ' || i, printf('%.*c', iif(i % 50, 100, 9000), 'x') FROM n";

const READ: &str = "SELECT group_concat(id || v || length(replace(long, 'x', '')), ',' ORDER BY id)
    || (SELECT group_concat(id) FROM t INDEXED BY by_v WHERE v > '') FROM t";

#[derive(Clone, Copy, Debug, PartialEq)]
enum DiskFault {
    Flipped,
    Zeroed,
    Older,
    Misplaced,
    Shortened,
    Missing,
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum When {
    Running,
    Stopped,
    Killed,
}

/// How a trial ended, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    HealedOrNoEffect,
    /// The process exited once, and its supervisor restarted it.
    HealedByRestart,
    /// The node rejected a damaged page, and `quorlite repair --from` replaced the page from a
    /// backup.
    RepairedByAdvice,
    /// The node did not start or refused all SQL, and following its advice recovered the data.
    RestoredByAdvice,
    /// The last write was lost, because a node cannot distinguish a damaged last write from one
    /// that a power cut interrupted.
    LastWriteDropped,
}

struct FaultFixture {
    cluster: Cluster,
    reference: Connection,
    random: Random,
    /// The states that a node may show while it catches up.
    states: Vec<Value>,
    /// The writes since the backup of this trial.
    writes: Vec<String>,
    outcome: Outcome,
    /// How often the victim's process has exited by itself in this trial.
    exits: u32,
}

impl DiskFault {
    /// Damages the file at `path`. `older` is the file's content from a few writes ago.
    fn inflict(self, path: &Path, older: &[u8], random: &mut Random) {
        let bytes = fs::read(path).unwrap_or_default();
        if bytes.is_empty() {
            return;
        }
        let pages: Vec<&[u8]> = bytes.chunks(PAGE_BYTES).collect();
        // A log file ends with preallocated zeros, which are not worth damaging.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
        let (at, page) = (random.index(used), random.index(used.div_ceil(PAGE_BYTES)));
        match self {
            Self::Flipped => corrupt::flip(path, at),
            Self::Zeroed => {
                let at = at - at % SECTOR_BYTES;
                corrupt::overwrite(path, at, &vec![0; SECTOR_BYTES.min(bytes.len() - at)]);
            }
            Self::Older => {
                let mut both = pages.iter().zip(older.chunks(PAGE_BYTES)).enumerate();
                if let Some((page, (_, old))) = both.rfind(|(_, (new, old))| *new != old) {
                    corrupt::overwrite(path, page * PAGE_BYTES, old);
                }
            }
            Self::Misplaced => {
                let other = pages[at / PAGE_BYTES];
                corrupt::overwrite(
                    path,
                    page * PAGE_BYTES,
                    &other[..other.len().min(pages[page].len())],
                );
            }
            Self::Shortened => corrupt::shorten(path, at),
            Self::Missing => fs::remove_file(path).unwrap(),
            Self::Unreadable => unreachable!("the preloaded library does that"),
        }
    }
}

impl FaultFixture {
    fn open(plan: Plan) -> Option<Self> {
        let (flags, network) = (vec!["-scrub-rate", "0"], NetworkKind::Loopback);
        let plan = Plan { flags, network, has_faults: true, ..plan };
        let (cluster, reference) = (Cluster::start(plan)?, Connection::open_in_memory().unwrap());
        reference.execute_batch(SCHEMA).unwrap();
        cluster.node(cluster.leader()).execute(&[SCHEMA]);
        let (random, outcome) = (Random(seed()), Outcome::HealedOrNoEffect);
        // A follower may briefly not have the table yet, so NULL is a valid state.
        let (states, writes) = (vec![Value::Null], Vec::new());
        let mut fixture = Self { cluster, reference, random, states, writes, outcome, exits: 0 };
        fixture.await_all_current();
        Some(fixture)
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.index(all.len())]
    }

    fn is_alone(&self) -> bool {
        self.cluster.nodes.len() == 1
    }

    fn file(&self, number: usize, name: &str) -> PathBuf {
        let directory = self.cluster.node(number).directory();
        if name == "log" {
            return corrupt::last_segment_in(directory);
        }
        let mark = fs::read_to_string(directory.join("db/mark")).unwrap_or_default();
        let mark: Value =
            serde_json::from_str(mark.lines().next().unwrap_or("")).unwrap_or_default();
        directory.join(name.replace("database", mark["database"].as_str().unwrap_or("unknown")))
    }

    fn backup(&self) -> PathBuf {
        self.cluster.temp_dir().join("backup.db")
    }

    /// The path of the latest backup taken from the victim's own files.
    fn victim_backup(&self) -> PathBuf {
        self.cluster.temp_dir().join("copy.db")
    }

    fn record_outcome(&mut self, outcome: Outcome) {
        self.outcome = self.outcome.max(outcome);
    }

    /// Restarts a node that has exited, as its supervisor would. For a damaged single node, follows
    /// the advice that it prints.
    fn supervise(&mut self, number: usize) {
        let node = self.cluster.node_mut(number);
        if node.exit_status().is_some() {
            self.exits += 1;
            if self.exits > 1 {
                return self.restore(number);
            }
            self.record_outcome(Outcome::HealedByRestart);
            return self.cluster.spawn(number);
        }
        let damage = node.get_json("/status?key=store.quorlite.scrub")["damage"].take();
        if self.is_alone() && !damage.is_null() {
            let backup = self.backup().display().to_string();
            let is_repaired = self.client(&["repair", "--from", &backup]);
            self.record_outcome(Outcome::RepairedByAdvice);
            if !is_repaired {
                self.cluster.kill9(number);
                self.restore(number);
            }
        }
    }

    /// Runs the `quorlite` client against node 1. Returns whether it succeeded.
    fn client(&self, words: &[&str]) -> bool {
        let port = self.cluster.node(1).http.port().to_string();
        let words = [&["-H", "127.0.0.1", "-p", &port], words].concat();
        let output = quorlite_alone(self.cluster.temp_dir(), &words).run();
        print_stderr(&format!("{words:?}: {}", output.stderr));
        output.status == Some(0)
    }

    /// Checks that `quorlited rescue` recovers what the node's message promises. Then restores the
    /// backup and repeats the later writes.
    fn restore(&mut self, number: usize) {
        let node = self.cluster.node(number);
        let (log, directory) = (node.log_text(), node.directory().display().to_string());
        let advice = log.lines().rfind(|line| line.contains("restore")).unwrap_or_default();
        print_stderr(advice);
        assert!(self.is_alone(), "its peers have the data: {log}");
        let file = self.cluster.temp_dir().join("rescued.db");
        let rescued = server::run(&["rescue", &directory, &file.display().to_string()]);
        print_stderr(&format!("rescue: file {}, {rescued:?}", file.exists()));
        if rescued.0 == Some(0) || advice.contains("To keep all that is left") {
            assert!(self.states.contains(&read_file(&file)), "{WRONG}: rescue has other rows");
        }
        fs::remove_file(file).ok();
        assert_eq!(server::run(&["forget", &directory]).0, Some(0));
        self.cluster.end_fault(number);
        self.cluster.spawn(number);
        self.cluster.await_all_ready(HEAL_MAX);
        assert!(self.client(&["restore", "--yes", &self.backup().display().to_string()]));
        self.writes.iter().for_each(|sql| self.cluster.node(number).execute(&[sql]));
        self.record_outcome(Outcome::RestoredByAdvice);
    }

    /// Writes to the reference database and to the cluster. The update is idempotent, so it is
    /// retried until it is acknowledged.
    fn write(&mut self, victim: usize) {
        let (id, value) = (self.random.below(ROWS) + 1, self.random.next());
        let sql = format!("UPDATE t SET v = 'then {value}' WHERE id IN ({id}, {id} + 150)");
        self.reference.execute(&sql, []).unwrap();
        self.states.push(self.expected_state());
        let contacted = self.cluster.others(victim).first().copied().unwrap_or(victim);
        eventually("the write is acknowledged", HEAL_MAX, || {
            self.supervise(victim);
            self.cluster.try_write(contacted, &sql).then_some(())
        });
        self.writes.push(sql);
    }

    fn expected_state(&self) -> Value {
        json!(self.reference.query_row(READ, [], |row| row.get::<_, String>(0)).unwrap())
    }

    /// Reads from a node and asserts that the result is a recent state. Returns `None` if the node
    /// fails the read or is not ready.
    fn read(&mut self, number: usize) -> Option<Value> {
        self.supervise(number);
        let (node, body) = (self.cluster.node(number), json!([READ]).to_string());
        node.pid().inspect(|pid| raise_priority(*pid));
        let is_ready = node.is_ready();
        let reply = node.try_request("POST", "/db/query?level=none", body.as_bytes()).ok()?;
        let read = Some(reply).filter(Reply::is_success)?.json();
        let read = &read["results"][0]["values"][0][0];
        assert!(self.states.contains(read) || *read == self.expected_state(), "{WRONG}: {read}");
        is_ready.then(|| read.clone())
    }

    fn await_all_current(&mut self) {
        for number in 1..=self.cluster.nodes.len() {
            eventually("it answers with the last write", HEAL_MAX, || {
                (self.read(number)? == self.expected_state()).then_some(())
            });
        }
    }

    /// Waits until a backup of the node's own files, saved to `file`, matches the reference
    /// database.
    fn await_intact_files(&mut self, number: usize, file: &Path) {
        eventually("its files are sound", HEAL_MAX, || {
            self.supervise(number);
            let node = self.cluster.node(number);
            node.try_request("POST", "/snapshot", b"").ok().filter(|reply| reply.status() < 300)?;
            let backup = node.try_request("GET", "/db/backup?noleader", b"").ok()?;
            fs::write(file, Some(backup).filter(|backup| backup.status() == 200)?.body).unwrap();
            let read = read_file(file);
            assert!(self.states.contains(&read), "{WRONG}: the backup holds {read}");
            (read == self.expected_state()).then_some(())
        });
    }

    /// Begins a trial with two writes: one that reaches the main file, and one that stays in the
    /// log and perhaps the WAL. Returns the SQL of the second.
    fn prepare(&mut self, victim: usize) -> String {
        (self.outcome, self.exits, self.states) =
            (Outcome::HealedOrNoEffect, 0, vec![self.expected_state()]);
        self.write(victim);
        self.await_all_current();
        self.cluster.node(victim).request("POST", "/snapshot", b"");
        self.write(victim);
        self.await_all_current();
        // A restarted node lags briefly, but is never behind its checkpoint.
        self.states.remove(0);
        fs::write(self.backup(), self.cluster.node(victim).get("/db/backup?noleader").body)
            .unwrap();
        std::mem::take(&mut self.writes).pop().unwrap()
    }

    /// Waits until the victim accepts writes and has intact files. A single node may have lost the
    /// write `droppable`, but no other.
    fn recover(&mut self, victim: usize, droppable: Option<&str>) {
        if self.is_alone()
            && eventually("it answers", HEAL_MAX, || self.read(1)) != self.expected_state()
        {
            let dropped = droppable.unwrap_or_else(|| panic!("{WRONG}: a write is lost"));
            self.cluster.node(1).execute(&[dropped]);
            self.record_outcome(Outcome::LastWriteDropped);
        }
        self.write(victim);
        self.await_all_current();
        self.await_intact_files(victim, &self.victim_backup());
    }

    fn await_all_voters(&self, victim: usize) {
        eventually("all vote", HEAL_MAX, || {
            let listed = self.cluster.node(victim).get_json("/nodes?ver=2");
            (listed["nodes"].as_array()?.len() == self.cluster.nodes.len()).then_some(())
        });
    }

    /// Runs one trial, and returns the name of the damaged file.
    fn trial(&mut self) -> &'static str {
        use DiskFault::{Flipped, Misplaced, Missing, Older, Shortened, Unreadable, Zeroed};
        let name = self.pick(&FILES);
        let fault = self.pick(&[Flipped, Zeroed, Older, Misplaced, Shortened, Missing, Unreadable]);
        let when = self.pick(&[When::Running, When::Stopped, When::Killed]);
        // Replace unrealistic faults: a disk does not unlink an open file, and an older checkpoint
        // record amounts to an older data directory.
        let fault = match (fault, when) {
            (Missing, When::Running) => Zeroed,
            (Older, _) if name == "db/mark" => Flipped,
            _ => fault,
        };
        let leader = self.cluster.leader();
        let victim = self.pick(&[leader, *self.cluster.others(leader).first().unwrap_or(&leader)]);
        print_stderr(&format!(
            "{fault:?} in {name} of node {victim}, {when:?}; node {leader} leads"
        ));
        let older = fs::read(self.file(victim, name)).unwrap_or_default();
        let last_write = self.prepare(victim);
        let path = self.file(victim, name);
        match when {
            When::Running => {}
            When::Stopped => drop(self.cluster.node_mut(victim).terminate()),
            When::Killed => drop(self.cluster.kill9(victim)),
        }
        match (fault, path.metadata()) {
            (Unreadable, Ok(file)) => self.cluster.begin_fault(victim, Fault::BadBlock(file.ino())),
            (_, Ok(_)) => fault.inflict(&path, &older, &mut self.random),
            (_, Err(_)) => {}
        }
        if when != When::Running {
            self.cluster.spawn(victim);
        }
        self.recover(victim, (name == "log" && when == When::Killed).then_some(&last_write));
        self.cluster.end_fault(victim);
        // Some damage shows only at startup. Restart now, so that it does not affect the next
        // trial.
        if when == When::Running {
            self.cluster.node_mut(victim).terminate();
            self.cluster.spawn(victim);
            self.await_all_current();
        }
        self.await_all_voters(victim);
        name
    }

    fn run_trials(&mut self) {
        let mut table = BTreeMap::<_, u64>::new();
        for _ in 0..environment_number("DISK_FAULTS", 12) {
            let name = self.trial();
            *table.entry((name, self.outcome)).or_default() += 1;
        }
        for ((name, outcome), count) in table {
            print_stderr(&format!(
                "of {} nodes: {name} {outcome:?} {count}",
                self.cluster.nodes.len()
            ));
        }
    }
}

fn read_file(file: &Path) -> Value {
    let connection = database::open(file);
    let result = connection.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0));
    assert_eq!(result.as_deref(), Ok("ok"), "{WRONG}: {file:?}");
    json!(connection.query_row(READ, [], |row| row.get::<_, String>(0)).unwrap())
}

#[test]
fn a_cluster_heals_any_fault_of_one_disk_without_wrong_answers() {
    FaultFixture::open(Plan::default()).iter_mut().for_each(FaultFixture::run_trials);
}

#[test]
fn a_single_node_heals_a_disk_fault_or_advises_how_to_recover() {
    FaultFixture::open(Plan { nodes: 1, ..Plan::default() })
        .iter_mut()
        .for_each(FaultFixture::run_trials);
}
