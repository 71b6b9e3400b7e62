//! Tests faults below a real ext4 file system, on the SD card that `scripts/testing/card` simulates: lost
//! erase blocks, EIO and hangs.
//!
//! Each trial has a new card and a new cluster, so that one failure does not hide the others.
//! `CARD_FAULTS` sets the number of trials, and `CLUSTER_SEED` the seed of the first.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::{Value, json};

use super::{FaultFixture, HEAL_MAX, Outcome, WRONG, When};
use crate::cluster::harness::Plan;
use crate::cluster::scenario::seed;
use crate::support::client::Client;
use crate::support::golden::print_stderr;
use crate::support::skipping::skip;
use crate::support::{Random, database, environment_number, eventually};

/// Long enough for a node to conclude that its disk hangs.
const HANG: Duration = Duration::from_secs(5);

/// Makes the database larger than an erase block.
const BALLAST: &str = "CREATE TABLE poke(v); CREATE TABLE ballast(id INTEGER PRIMARY KEY, v);
    INSERT INTO ballast SELECT id, id || printf('%.12000c', 'b') FROM t";

const BALLAST_IS_INTACT: &str =
    "SELECT count(*) = 400 FROM ballast WHERE v = id || printf('%.12000c', 'b')";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CardFault {
    Erased,
    /// Reads of one page fail with EIO until the page is rewritten.
    Unreadable,
    /// Writes to the file fail with EIO for a while.
    Unwritable,
    /// The whole card hangs at the next access to the file.
    Hung,
}

/// How a trial ended, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    /// The node never accessed the faulty location.
    NotTriggered,
    Healed,
    LastWriteDropped,
    /// An operator recovered the data by following a single node's advice.
    NeededAHuman,
    /// A member did not heal, or a single node's advice did not work.
    Stuck,
    Wrong,
}

/// A mounted simulated SD card, which is removed on drop.
struct Card {
    dir: tempfile::TempDir,
}

struct CardTrial<'a> {
    card: &'a Card,
    fixture: FaultFixture,
    /// The node whose data directory is on the card.
    victim: usize,
}

impl Card {
    fn mount() -> Option<Self> {
        let card = Self { dir: tempfile::tempdir().unwrap() };
        let output = card.try_run("mount", &["1024"]);
        if !output.as_ref().is_ok_and(|output| output.status.success()) {
            skip(&format!("scripts/testing/card cannot mount a card here: {output:?}"));
            return None;
        }
        Some(card)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("card")
    }

    fn try_run(&self, command: &str, words: &[&str]) -> std::io::Result<Output> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/testing/card");
        Command::new(script).arg(command).arg(self.path()).args(words).output()
    }

    fn run(&self, command: &str, words: &[&str]) -> String {
        let output = self.try_run(command, words).unwrap();
        assert!(output.status.success(), "card {command} {words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The number of I/O requests that have failed with EIO or hung.
    fn fault_count(&self) -> u64 {
        let counters: Value = serde_json::from_str(&self.run("counters", &[])).unwrap();
        counters["errors"].as_u64().unwrap() + counters["hangs"].as_u64().unwrap()
    }
}

impl Drop for Card {
    fn drop(&mut self) {
        self.try_run("unmount", &[]).ok();
    }
}

impl Drop for CardTrial<'_> {
    fn drop(&mut self) {
        // A process that waits for a hung card cannot be killed.
        self.card.try_run("mend", &[]).ok();
    }
}

impl<'a> CardTrial<'a> {
    fn open(card: &'a Card, nodes: usize, seed: u64) -> Self {
        let last_directory = Some(card.path().join("node"));
        let plan = Plan { last_directory, nodes, ..Plan::default() };
        let mut fixture = FaultFixture::open(plan).unwrap();
        fixture.random = Random(seed);
        let should_lead = fixture.pick(&[true, false]);
        let cluster = &fixture.cluster;
        cluster.node(cluster.leader()).execute(&[BALLAST]);
        let body = json!({ "id": cluster.node(nodes).id() }).to_string();
        eventually("the node on the card has its role", HEAL_MAX, || {
            let leader = cluster.leader();
            if !should_lead || leader == nodes {
                return Some(());
            }
            cluster.node(leader).request("POST", "/leader?wait", body.as_bytes());
            None
        });
        Self { card, fixture, victim: nodes }
    }

    fn cut_power(&mut self) {
        let node = self.fixture.cluster.node_mut(self.victim);
        self.card.run("tear", &[&node.pid().unwrap().to_string()]);
        node.kill9();
    }

    /// Applies the fault to a random file that holds data. Returns text that lists the affected
    /// files, or `None` if the running node has meanwhile removed the chosen location.
    fn inflict(&mut self, fault: CardFault) -> Option<String> {
        let files = files_below(self.fixture.cluster.node(self.victim).directory());
        let path = &files[self.fixture.random.index(files.len())];
        let last = fs::read(path).ok()?.iter().rposition(|byte| *byte != 0)?;
        let offset = self.fixture.random.index(last + 1).to_string();
        let file = path.strip_prefix(self.card.path()).unwrap().to_str().unwrap();
        let kilobytes = self.fixture.pick(&["128", "512", "4096"]);
        let byte = self.fixture.pick(&["0", "255"]);
        let (command, words) = match fault {
            CardFault::Erased => ("erase", vec![file, &offset, kilobytes, byte]),
            CardFault::Unreadable => ("unreadable", vec![file, &offset]),
            CardFault::Unwritable => ("unwritable", vec![file]),
            CardFault::Hung => ("hang", vec!["300", file]),
        };
        let output = self.card.try_run(command, &words).unwrap();
        let printed = [output.stdout, output.stderr].concat();
        let hit = format!("{} {}", words.join(" "), String::from_utf8_lossy(&printed));
        print_stderr(&format!("card {command} {}", hit.replace('\n', " ")));
        output.status.success().then_some(hit)
    }

    /// Makes the node use its files until it triggers the fault. Returns whether it did.
    fn provoke(&self, count_before: u64) -> bool {
        let is_triggered = || self.card.fault_count() > count_before;
        let node = self.fixture.cluster.node(self.victim);
        eventually("it starts or meets the fault", HEAL_MAX, || {
            (is_triggered() || node.is_ready()).then_some(())
        });
        let requests = [
            ("POST", "/db/execute", r#"["INSERT INTO poke VALUES(1)"]"#),
            ("GET", "/db/backup?noleader", ""),
            ("POST", "/snapshot", ""),
        ];
        for (method, target, body) in requests {
            let client = Client::connect_within(node.http, HANG);
            client.and_then(|mut client| client.request(method, target, &[], body.as_bytes())).ok();
            if is_triggered() {
                return true;
            }
        }
        false
    }

    /// Makes the node trigger a transient fault, and then ends the fault.
    fn run_transient_fault(&mut self, fault: CardFault, count_before: u64) {
        if !self.provoke(count_before) && fault == CardFault::Hung {
            // The node does not currently use that file, so hang on any access.
            self.card.run("hang", &["300"]);
            self.provoke(count_before);
        }
        if fault == CardFault::Hung && !self.fixture.is_alone() {
            // The other nodes must keep accepting writes while the card hangs.
            self.fixture.write(self.victim);
        }
        self.card.run("mend", &[]);
    }

    fn run(&mut self, fault: CardFault) -> Ending {
        let victim = self.victim;
        let when = self.fixture.pick(&[When::Running, When::Stopped, When::Killed]);
        print_stderr(&format!(
            "node {victim}, {when:?}; node {} leads",
            self.fixture.cluster.leader()
        ));
        let last_write = self.fixture.prepare(victim);
        match when {
            When::Running => {}
            When::Stopped => drop(self.fixture.cluster.node_mut(victim).terminate()),
            When::Killed => self.cut_power(),
        }
        let count_before = self.card.fault_count();
        let hit = eventually("a file is harmed", HEAL_MAX, || self.inflict(fault));
        if when != When::Running {
            if fault == CardFault::Erased {
                self.card.run("fsck", &[]);
            }
            self.fixture.cluster.spawn(victim);
        }
        let is_transient = matches!(fault, CardFault::Unwritable | CardFault::Hung);
        if is_transient {
            self.run_transient_fault(fault, count_before);
        }
        let may_drop = !is_transient && when == When::Killed && hit.contains(".log");
        self.fixture.recover(victim, may_drop.then_some(&last_write));
        let mut is_triggered = fault == CardFault::Erased || self.card.fault_count() > count_before;

        // Cut the power, because the page cache may hide damage and a repair must have reached the
        // card.
        self.cut_power();
        let count_before = self.card.fault_count();
        self.fixture.cluster.spawn(victim);
        self.fixture.recover(victim, None);
        self.fixture.await_all_voters(victim);
        is_triggered |= self.card.fault_count() > count_before;
        let backup = database::open(&self.fixture.victim_backup());
        let is_intact = backup.query_row(BALLAST_IS_INTACT, [], |row| row.get(0));
        assert_eq!(is_intact, Ok(true), "{WRONG}: the ballast has changed");
        match self.fixture.outcome {
            Outcome::HealedOrNoEffect if !is_triggered => Ending::NotTriggered,
            Outcome::HealedOrNoEffect | Outcome::HealedByRestart => Ending::Healed,
            // A transient fault destroys no data, so it must not need an operator.
            Outcome::RepairedByAdvice | Outcome::RestoredByAdvice if is_transient => Ending::Stuck,
            Outcome::RepairedByAdvice | Outcome::RestoredByAdvice => Ending::NeededAHuman,
            Outcome::LastWriteDropped => Ending::LastWriteDropped,
        }
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut files: Vec<_> =
        entries.flatten().flat_map(|entry| files_below(&entry.path())).collect();
    files.sort();
    files
}

fn run_trials(nodes: usize) {
    use CardFault::{Erased, Hung, Unreadable, Unwritable};
    let faults = [Unwritable, Erased, Unreadable, Hung, Erased];
    let mut table = BTreeMap::<_, Vec<u64>>::new();
    for seed in seed()..seed() + environment_number("CARD_FAULTS", 3) {
        let Some(card) = Card::mount() else { return };
        let fault = faults[usize::try_from(seed).unwrap() % faults.len()];
        let trial = AssertUnwindSafe(|| CardTrial::open(&card, nodes, seed).run(fault));
        let ending = catch_unwind(trial).unwrap_or_else(|panic| {
            let is_wrong =
                panic.downcast_ref::<String>().is_some_and(|message| message.contains(WRONG));
            if is_wrong { Ending::Wrong } else { Ending::Stuck }
        });
        print_stderr(&format!("seed {seed}: {fault:?} {ending:?}"));
        table.entry((fault, ending)).or_default().push(seed);
    }
    for ((fault, ending), seeds) in &table {
        print_stderr(&format!("of {nodes} nodes: {fault:?} {ending:?} {}", seeds.len()));
    }
    table.retain(|(_, ending), _| *ending >= Ending::Stuck);
    assert!(table.is_empty(), "repeat one with CARD_FAULTS=1 CLUSTER_SEED=N: {table:?}");
}

#[test]
fn a_member_heals_every_fault_of_its_sd_card() {
    run_trials(3);
}

#[test]
fn a_single_node_heals_an_sd_card_fault_or_advises_how_to_recover() {
    run_trials(1);
}
