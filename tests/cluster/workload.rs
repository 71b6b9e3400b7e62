//! Clients that read and write continuously through any node while a test injects faults.
//!
//! There are four kinds: register operations (read, write, compare-and-swap), inserts into a
//! grow-only set, transfers that preserve the total balance, and reads at level none. Operations
//! are recorded with their start and end times. A client that gets no response switches nodes,
//! unless it is pinned to one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorlite::common::os::spawn;
use serde_json::{Value, json};

use crate::cluster::harness::Cluster;
use crate::cluster::history::{Outcome, Record};
use crate::linearizability::linear::{self, Answer, Call, Operation};
use crate::support::client::Client;
use crate::support::golden::print_stderr;
use crate::support::{Random, environment_number, eventually};

/// Timeout after which a client switches to another node.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Number of registers in use at a time. They rotate, because short histories are fast to check.
const REGISTERS: u64 = 3;
const REGISTERS_EVERY: Duration = Duration::from_secs(2);

/// Longest wait until every node has the tables.
const TABLES_MAX: Duration = Duration::from_secs(90);

/// Size of the counter range reserved for each workload.
const COUNTER_STEP: u64 = 1_000_000_000;
static WORKLOADS: AtomicU64 = AtomicU64::new(0);

const ACCOUNTS: u64 = 8;
const BALANCE: i64 = 100;

/// Number of clients that are pinned to one node.
const PINNED_CLIENTS: u64 = 3;

/// One row in this many repeats its id up to `LARGE_TIMES_MAX` times (over half a megabyte), so
/// that entry sizes vary.
const LARGE_ONE_IN: u64 = 80;
const LARGE_TIMES_MAX: u64 = 60_000;

/// A client's pause after each operation. The load exists to be checked, and need not be high.
const REST_MILLISECONDS: u64 = 25;

const REST_AFTER_FAILURE: Duration = Duration::from_millis(20);

/// Drops the tables of an earlier workload.
const CLEAR: [&str; 4] = [
    "DROP TABLE IF EXISTS register",
    "DROP TABLE IF EXISTS log",
    "DROP TABLE IF EXISTS account",
    "DROP TABLE IF EXISTS counter",
];

const SCHEMA: [&str; 4] = [
    "CREATE TABLE register (k INTEGER PRIMARY KEY, v INTEGER)",
    // The digests match only if times and random values are the same on every node.
    "CREATE TABLE log (id INTEGER, n INTEGER DEFAULT 0, b TEXT DEFAULT '', at TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
        r INTEGER DEFAULT (random()))",
    "CREATE TABLE account (id INTEGER PRIMARY KEY, n INTEGER)",
    "CREATE TABLE counter (n INTEGER)",
];

/// A node's HTTP address and its run number, which increases on each restart.
type Target = (SocketAddr, u64);

/// The running clients.
pub(crate) struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Record>>,
}

struct Shared {
    targets: Mutex<Vec<Target>>,
    begin: Instant,
    is_over: AtomicBool,
    /// Writes acknowledged so far.
    written: AtomicU64,
}

impl Workload {
    /// Creates the tables and starts the clients.
    pub(crate) fn start(cluster: &Cluster, seed: u64) -> Self {
        let leader = cluster.node(cluster.leader());
        let accounts = (0..ACCOUNTS).map(|id| format!("({id}, {BALANCE})"));
        let accounts = accounts.collect::<Vec<_>>().join(", ");
        let accounts = format!("INSERT INTO account VALUES {accounts}");
        // Start above all earlier workloads, because a restarted node may briefly show their
        // counter.
        let base = COUNTER_STEP * WORKLOADS.fetch_add(1, Ordering::Relaxed);
        let counter = format!("INSERT INTO counter VALUES({base})");
        // One transaction, so that readers never see a partial setup.
        leader.execute(&[&CLEAR[..], &SCHEMA, &[&accounts, &counter]].concat());
        for node in cluster.nodes.iter().filter(|node| node.is_running()) {
            let body = json!([format!("SELECT n >= {base} FROM counter")]).to_string();
            eventually("all have the tables", TABLES_MAX, || {
                let reply = node.try_request("POST", "/db/query?level=none", body.as_bytes());
                (reply.ok()?.json()["results"][0]["values"] == json!([[1]])).then_some(())
            });
        }
        let shared = Arc::new(Shared {
            targets: Mutex::new(cluster.nodes.iter().map(|node| (node.http, 1)).collect()),
            begin: Instant::now(),
            is_over: AtomicBool::new(false),
            written: AtomicU64::new(0),
        });
        let works = [
            register,
            register,
            register,
            insert,
            transfer,
            check_local_read,
            use_pinned_node,
            use_pinned_node,
            use_pinned_node,
        ];
        let clients = (1..).zip(works).map(|(number, work)| {
            let shared = Arc::clone(&shared);
            let random = Random(seed.wrapping_mul(1_000).wrapping_add(number));
            let mut session = Session::new(shared, number, random);
            // Each pinned client gets a different node.
            let is_pinned = number > works.len() as u64 - PINNED_CLIENTS;
            session.pinned_node =
                is_pinned.then(|| usize::try_from(number % PINNED_CLIENTS).expect("small"));
            spawn("client", move || session.run(work)).expect("there is a thread")
        });
        Self { clients: clients.collect(), shared }
    }

    /// Tells the clients that this node was stopped or restarted: refreshes all addresses and
    /// increments the node's run number.
    pub(crate) fn record_restart(&self, cluster: &Cluster, number: usize) {
        let mut targets = self.shared.targets();
        for (index, node) in cluster.nodes.iter().enumerate() {
            if index == targets.len() {
                targets.push((node.http, 1));
            }
            targets[index].0 = node.http;
        }
        targets[number - 1].1 += 1;
    }

    pub(crate) fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    pub(crate) fn await_writes(&self, more: u64, deadline: Duration) {
        let goal = self.written() + more;
        eventually("writes are acknowledged", deadline, || (self.written() >= goal).then_some(()));
    }

    /// Stops the clients and returns their merged record.
    pub(crate) fn stop(mut self) -> Record {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let mut all = Record::default();
        for client in std::mem::take(&mut self.clients) {
            all.merge(client.join().expect("a client never fails"));
        }
        all
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        // The clients of a failed test must not disturb the next test.
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn targets(&self) -> std::sync::MutexGuard<'_, Vec<Target>> {
        self.targets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).expect("a test is short")
    }
}

/// One client.
struct Session {
    shared: Arc<Shared>,
    number: u64,
    random: Random,
    record: Record,
    connection: Option<(Target, usize, Client)>,
    /// How many unique numbers this client has generated.
    generated: u64,
    /// The node that this client is pinned to, if any.
    pinned_node: Option<usize>,
    /// The register key and value that this client saw last.
    seen: (u64, Option<u64>),
    /// The last counter value read, by node and run number.
    counters: std::collections::BTreeMap<(usize, u64), u64>,
}

impl Session {
    fn new(shared: Arc<Shared>, number: u64, random: Random) -> Self {
        Self {
            shared,
            number,
            random,
            record: Record::default(),
            connection: None,
            generated: 0,
            pinned_node: None,
            seen: (0, None),
            counters: std::collections::BTreeMap::new(),
        }
    }

    fn run(mut self, work: fn(&mut Self) -> bool) -> Record {
        let rest = Duration::from_millis(environment_number("CLUSTER_REST_MS", REST_MILLISECONDS));
        while !self.shared.is_over.load(Ordering::Relaxed) {
            // Reconnect occasionally, so that all nodes get requests.
            if self.random.below(40) == 0 {
                self.connection = None;
            }
            let is_done = work(&mut self);
            if is_done {
                self.record.done += 1;
            } else {
                self.connection = None;
            }
            std::thread::sleep(if is_done { rest } else { rest + REST_AFTER_FAILURE });
        }
        self.record
    }

    /// Returns a number that is unique across all clients.
    fn unique(&mut self) -> u64 {
        self.generated += 1;
        self.number << 32 | self.generated
    }

    fn key(&mut self) -> u64 {
        let turn = self.shared.begin.elapsed().as_millis() / REGISTERS_EVERY.as_millis();
        u64::try_from(turn).expect("a test is short") * REGISTERS + self.random.below(REGISTERS)
    }

    /// Connects to a node if necessary. Returns its index and run number.
    fn connect(&mut self) -> Option<(usize, u64)> {
        if self.connection.is_none() {
            let targets = self.shared.targets().clone();
            let any = usize::try_from(self.random.below(targets.len() as u64)).expect("small");
            let index = self.pinned_node.map_or(any, |home| home % targets.len());
            let target = targets[index];
            let client = Client::connect_within(target.0, SILENCE_MAX).ok()?;
            self.connection = Some((target, index, client));
        }
        let ((_, run), index, _) = self.connection.as_ref().expect("just connected");
        Some((*index, *run))
    }

    /// Sends a request. Returns `None` if it was not sent because connecting failed.
    fn send(&mut self, target: &str, body: &Value) -> Option<Outcome> {
        self.connect()?;
        let (_, _, client) = self.connection.as_mut().expect("just connected");
        let headers = [("Content-Type", "application/json")];
        let outcome = Outcome::from_reply(client.request(
            "POST",
            target,
            &headers,
            body.to_string().as_bytes(),
        ));
        if let Outcome::Failed(reason) | Outcome::Unknown(reason) = &outcome {
            self.record.count_failure(reason);
            // At level none, a lagging node may not have the tables yet.
            if reason.contains("statement failed") && !target.contains("level=none") {
                self.record.violations.push(format!("{body}: {reason}"));
            }
        }
        Some(outcome)
    }

    /// Sends a write and counts it if it is acknowledged.
    fn write(&mut self, target: &str, body: &Value) -> Option<Outcome> {
        let outcome = self.send(target, body)?;
        if matches!(outcome, Outcome::Done(_)) {
            self.shared.written.fetch_add(1, Ordering::Relaxed);
        }
        Some(outcome)
    }

    /// Records a register operation that has just ended.
    fn record_operation(&mut self, key: u64, call: Call, answer: Answer, begin: u64) {
        let (client, end) = (self.number, self.shared.now());
        self.record.operations.push(Operation { client, key, call, answer, begin, end });
    }
}

const EXECUTE: &str = "/db/execute?timeout=2s";

/// Runs one random operation on a register. Like the other operations below, returns whether it was
/// acknowledged.
fn register(session: &mut Session) -> bool {
    let key = session.key();
    match session.random.below(10) {
        0..=3 => read(session, key),
        4 => read_weakly(session, key),
        5..=7 => write(session, key),
        _ => swap(session, key),
    }
}

fn value_of(results: &Value, index: usize) -> Option<u64> {
    results[index]["values"][0][0].as_u64()
}

fn read(session: &mut Session, key: u64) -> bool {
    let level = ["&level=strong", "&level=linearizable", "", ""][session.random.index(4)];
    let target = format!("/db/query?timeout=2s&linearizable_timeout=2s{level}");
    let body = json!([["SELECT v FROM register WHERE k = ?", key]]);
    let begin = session.shared.now();
    let Some(Outcome::Done(results)) = session.send(&target, &body) else { return false };
    let value = value_of(&results, 0);
    session.seen = (key, value);
    session.record_operation(key, Call::Read, Answer::Found(value), begin);
    true
}

fn read_weakly(session: &mut Session, key: u64) -> bool {
    let body = json!([["SELECT v FROM register WHERE k = ?", key]]);
    let outcome = session.send("/db/query?timeout=2s&level=weak", &body);
    let Some(Outcome::Done(results)) = outcome else { return false };
    let end = session.shared.now();
    session.record.weak.extend(value_of(&results, 0).map(|value| (key, value, end)));
    true
}

fn write(session: &mut Session, key: u64) -> bool {
    let value = session.unique();
    let sql = "INSERT INTO register VALUES(?, ?) ON CONFLICT(k) DO UPDATE SET v = excluded.v";
    let body = json!([[sql, key, value]]);
    let target = ["/db/request?timeout=2s", EXECUTE][usize::from(session.random.below(8) > 0)];
    let begin = session.shared.now();
    let outcome = session.write(target, &body);
    let answer = match outcome {
        Some(Outcome::Done(_)) => Answer::Done,
        Some(Outcome::Unknown(_)) => Answer::Unknown,
        Some(Outcome::Failed(_)) | None => return false,
    };
    session.record_operation(key, Call::Write(value), answer, begin);
    session.seen = (key, Some(value));
    answer == Answer::Done
}

/// Runs a compare-and-swap on the value seen last, and reads the result atomically with it.
fn swap(session: &mut Session, key: u64) -> bool {
    let (seen, Some(from)) = session.seen else { return read(session, key) };
    if seen != key {
        return read(session, key);
    }
    let to = session.unique();
    let body = json!([
        ["UPDATE register SET v = ? WHERE k = ? AND v = ?", to, key, from],
        ["SELECT v FROM register WHERE k = ?", key]
    ]);
    let begin = session.shared.now();
    let outcome = session.write("/db/request?timeout=2s&transaction", &body);
    match outcome {
        Some(Outcome::Done(results)) => {
            let value = value_of(&results, 1);
            let is_swapped = results[0]["rows_affected"] == json!(1);
            if is_swapped != (value == Some(to)) {
                session.record.violations.push(format!("{from} to {to}: {results}"));
            }
            if is_swapped {
                session.record_operation(key, Call::Cas(from, to), Answer::Done, begin);
            } else {
                session.record_operation(key, Call::Read, Answer::Found(value), begin);
            }
            session.seen = (key, value);
            true
        }
        Some(Outcome::Unknown(_)) => {
            session.record_operation(key, Call::Cas(from, to), Answer::Unknown, begin);
            false
        }
        Some(Outcome::Failed(_)) | None => false,
    }
}

/// Reads or writes through the pinned node, even if that node is unknowingly partitioned.
fn use_pinned_node(session: &mut Session) -> bool {
    if session.random.below(4) == 0 {
        return insert(session);
    }
    let key = session.key();
    read(session, key)
}

/// Inserts a row into the grow-only set.
fn insert(session: &mut Session) -> bool {
    let id = session.unique();
    let times = match session.random.below(LARGE_ONE_IN) {
        0 => session.random.below(LARGE_TIMES_MAX),
        few => few % 3,
    };
    let text = id.to_string().repeat(usize::try_from(times).expect("small"));
    let body = json!([["INSERT INTO log(id, n, b) VALUES(?, ?, ?)", id, times, text]]);
    let target =
        if session.random.below(10) == 0 { "/db/execute?queue&wait&timeout=2s" } else { EXECUTE };
    match session.write(target, &body) {
        None => false,
        Some(Outcome::Done(_)) => session.record.inserted.insert(id),
        Some(Outcome::Failed(_)) => !session.record.refused.insert(id),
        Some(Outcome::Unknown(_)) => !session.record.unknown.insert(id),
    }
}

/// Moves one unit between accounts and increments the counter in one transaction.
fn transfer(session: &mut Session) -> bool {
    let (from, to) = (session.random.below(ACCOUNTS), session.random.below(ACCOUNTS));
    let body = json!([
        ["UPDATE account SET n = n - 1 WHERE id = ?", from],
        ["UPDATE account SET n = n + 1 WHERE id = ?", to],
        "UPDATE counter SET n = n + 1"
    ]);
    let target = format!("{EXECUTE}&transaction");
    matches!(session.write(&target, &body), Some(Outcome::Done(_)))
}

/// Checks with a local read that transactions are atomic and the counter never decreases.
fn check_local_read(session: &mut Session) -> bool {
    let Some(node_run) = session.connect() else { return false };
    let sql = "SELECT (SELECT sum(n) FROM account), (SELECT n FROM counter)";
    let outcome = session.send("/db/query?level=none", &json!([sql]));
    let Some(Outcome::Done(results)) = outcome else { return false };
    let values = &results[0]["values"][0];
    let (sum, count) = (&values[0], values[1].as_u64());
    let Some(count) = count else { return false };
    let expected = BALANCE * i64::try_from(ACCOUNTS).expect("few");
    if *sum != json!(expected) {
        session.record.violations.push(format!("a sum of {sum} at node {node_run:?}"));
    }
    let last = session.counters.entry(node_run).or_default();
    if count < *last {
        let text = format!("the counter fell from {last} to {count} at node {node_run:?}");
        session.record.violations.push(text);
    }
    *last = count;
    true
}

/// Asserts every guarantee against the clients' record and prints a summary.
pub(crate) fn verify(cluster: &Cluster, record: &Record, name: &str) {
    print_stderr(&format!(
        "{name}: {} operations done, {} rows acknowledged, {} unknown, {} on registers; else: {:?}",
        record.done,
        record.inserted.len(),
        record.unknown.len(),
        record.operations.len(),
        record.reasons
    ));
    assert!(record.violations.is_empty(), "{:#?}", record.violations);
    let node = cluster.nodes.iter().find(|node| node.is_running()).expect("one runs");
    let rows = node.rows("SELECT id FROM log");
    let rows = rows.as_array().expect("rows").iter();
    let stored: Vec<u64> = rows.map(|row| row[0].as_u64().expect("an id")).collect();
    record.assert_inserts(&stored);
    let sql = "SELECT id FROM log WHERE b IS NOT
        CASE n WHEN 0 THEN '' ELSE replace(printf('%.*c', n, 'x'), 'x', id) END";
    assert_eq!(node.rows(sql), json!([]), "rows with other contents than were written");
    let sum = node.rows("SELECT sum(n) FROM account");
    assert_eq!(sum[0][0], json!(BALANCE * i64::try_from(ACCOUNTS).expect("few")), "the sum");
    assert_eq!(node.rows("PRAGMA integrity_check"), json!([["ok"]]), "integrity");
    record.assert_weak_reads_valid();
    if let Err(error) = linear::check(&record.operations) {
        panic!("not linearizable: {error}");
    }
}
