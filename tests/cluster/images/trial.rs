//! Grows a random cluster, takes disk images on the way, and restores some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::client::program::{RunOutput, quorlite_alone};
use crate::cluster::harness::{CONVERGE_MAX, Cluster, NetworkKind, Plan};
use crate::support::files::copy_dir;
use crate::support::golden::print_stderr;
use crate::support::{Random, eventually};

const NODES: usize = 4;

/// The last row that is acknowledged before the restore. No image has it.
pub(super) const LATEST: &str = "latest";

/// How long the restored nodes are offered a write before the stopped nodes start again.
const HEAD_START: Duration = Duration::from_secs(4);

pub(super) type Rows = BTreeSet<String>;

/// One cluster, and the facts with which its behaviour is judged.
pub(super) struct Trial {
    seed: u64,
    pub(super) cluster: Cluster,
    pub(super) random: Random,
    /// Whether each member votes, as of the last change before the restore.
    pub(super) members: BTreeMap<usize, bool>,
    pub(super) removed: BTreeSet<usize>,
    images: BTreeMap<usize, Vec<PathBuf>>,
    pub(super) restored: Vec<usize>,
    pub(super) has_archive: bool,
    /// The members that hold `LATEST` after the restore.
    pub(super) holders: BTreeSet<usize>,
    /// The acknowledged rows that some disk holds after the restore.
    pub(super) must_survive: Rows,
    /// What has happened, for the report of a failure.
    pub(super) steps: Vec<String>,
}

impl Drop for Trial {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_stderr(&format!("-- steps of seed {}:\n{}", self.seed, self.steps.join("\n")));
        }
    }
}

impl Trial {
    /// Starts node 1 alone and without `-join`, as most clusters begin.
    pub(super) fn start(seed: u64) -> Self {
        let plan = Plan { seed, network: NetworkKind::Loopback, ..Plan::default() };
        let mut cluster = Cluster::prepare(plan).expect("loopback needs no rights");
        (0..NODES).for_each(|_| _ = cluster.add_node());
        for number in 2..=NODES {
            let others = cluster.others(number).into_iter();
            let join = others.map(|other| cluster.node(other).raft).collect();
            cluster.node_mut(number).join = join;
            cluster.node_mut(number).join_attempts = 10_000;
        }
        cluster.spawn(1);
        let sql = "CREATE TABLE IF NOT EXISTS t (name TEXT PRIMARY KEY)";
        eventually("there is a table", CONVERGE_MAX, || cluster.try_write(1, sql).then_some(()));
        let mut random = Random(seed);
        Self {
            seed,
            cluster,
            has_archive: random.below(12) == 0,
            random,
            members: [(1, true)].into(),
            removed: BTreeSet::new(),
            images: BTreeMap::new(),
            restored: Vec::new(),
            holders: BTreeSet::new(),
            must_survive: Rows::new(),
            steps: Vec::new(),
        }
    }

    pub(super) fn grow(&mut self) {
        if self.has_archive {
            let target = self.cluster.temp_dir().join("target");
            let url = format!("file://{}?same_disk=true", target.display());
            std::fs::create_dir(target).unwrap();
            self.order(1, &["backups", "add", &url]);
            self.order(1, &["backups", "now"]);
        }
        self.write("first");
        self.take_image(1);
        // A node fetches the later writes of the run that its image is from. Only those of a later
        // run stop it.
        if self.has_archive && self.random.below(3) > 0 {
            self.steps.push("n1 restarts".to_owned());
            self.cluster.kill9(1);
            self.cluster.spawn(1);
        }
        let changes = if self.has_archive { 0 } else { 1 + self.random.below(5) };
        for change in 0..changes {
            self.change_membership();
            self.write(&format!("row {change}"));
            for number in self.member_list() {
                if self.random.below(2) == 0 {
                    self.take_image(number);
                }
            }
        }
    }

    fn member_list(&self) -> Vec<usize> {
        self.members.keys().copied().collect()
    }

    fn change_membership(&mut self) {
        let members = self.member_list();
        let chosen = members[self.random.index(members.len())];
        let id = self.cluster.node(chosen).id();
        let other_voter =
            members.iter().copied().find(|other| *other != chosen && self.members[other]);
        let newcomer = members.len() + self.removed.len() + 1;
        match (self.random.below(8), other_voter) {
            (0..=2, Some(voter)) => {
                let votes = !self.members[&chosen];
                self.order(voter, &[if votes { "promote" } else { "demote" }, &id]);
                self.members.insert(chosen, votes);
            }
            (3, Some(voter)) => {
                self.order(voter, &["remove", &id]);
                self.cluster.kill9(chosen);
                self.members.remove(&chosen);
                self.removed.insert(chosen);
            }
            (4 | 5, Some(_)) => self.take_over(chosen),
            _ if newcomer <= NODES => self.join(newcomer),
            _ => {}
        }
    }

    fn join(&mut self, number: usize) {
        let votes = self.random.below(3) > 0;
        self.steps.push(format!("n{number} joins, and votes: {votes}"));
        if !votes {
            self.cluster.node_mut(number).launch_options.flags.push("-raft-non-voter".to_owned());
        }
        self.cluster.spawn(number);
        self.members.insert(number, votes);
    }

    /// Stops all other members, takes over on `survivor`, and brings the others back.
    fn take_over(&mut self, survivor: usize) {
        let others: Vec<usize> =
            self.member_list().into_iter().filter(|other| *other != survivor).collect();
        others.iter().for_each(|other| _ = self.cluster.kill9(*other));
        self.order(survivor, &["takeover", "--yes"]);
        for other in others {
            self.cluster.spawn(other);
            self.order(other, &["rejoin"]);
        }
        let listed = self.cluster.node(survivor).get("/nodes?nonvoters").json();
        for (number, votes) in &mut self.members {
            *votes = listed[format!("n{number}")]["voter"] == true;
        }
    }

    pub(super) fn quorlite(&self, number: usize, words: &[&str]) -> RunOutput {
        let address = self.cluster.node(number).http.to_string();
        quorlite_alone(self.cluster.temp_dir(), &[&["-H", &address], words].concat()).run()
    }

    /// Repeats a command until it succeeds, because it may meet an election.
    fn order(&mut self, number: usize, words: &[&str]) {
        self.steps.push(format!("at n{number}: {}", words.join(" ")));
        let begin = Instant::now();
        loop {
            let output = self.quorlite(number, words);
            // An earlier attempt may have failed with an unknown outcome.
            let is_done =
                ["has no node", "of its own already"].map(|text| output.stderr.contains(text));
            if output.status == Some(0) || is_done.contains(&true) {
                return;
            }
            self.steps.push(output.stderr.trim().to_owned());
            assert!(begin.elapsed() < CONVERGE_MAX, "seed {}: {words:?}: {output:?}", self.seed);
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    pub(super) fn try_insert(&self, number: usize, row: &str) -> bool {
        self.cluster.try_write(number, &format!("INSERT OR IGNORE INTO t VALUES ('{row}')"))
    }

    /// Inserts a row, and waits until each running member has recorded that it is committed.
    fn write(&self, row: &str) {
        let mut running = self.member_list();
        running.retain(|number| self.cluster.node(*number).is_running());
        // A node shows a row just before it records the commit, so a second row follows.
        for row in [row, &format!("after {row}")] {
            for &number in &running {
                eventually("a member is ready", CONVERGE_MAX, || {
                    self.cluster.node(number).is_ready().then_some(())
                });
            }
            eventually(row, CONVERGE_MAX, || self.try_insert(running[0], row).then_some(()));
            for &number in &running {
                eventually(row, CONVERGE_MAX, || self.rows(number)?.contains(row).then_some(()));
            }
        }
    }

    /// The rows in a node's own database, or `None` if it refuses the read.
    pub(super) fn rows(&self, number: usize) -> Option<Rows> {
        let answer = self.cluster.node(number).get_json("/db/query?level=none&q=SELECT+*+FROM+t");
        let rows = answer["results"][0]["values"].as_array()?.iter();
        Some(rows.map(|row| row[0].as_str().unwrap().to_owned()).collect())
    }

    fn take_image(&mut self, number: usize) {
        let image = self.cluster.temp_dir().join(format!("image-{}", self.steps.len()));
        self.steps.push(format!("n{number} is copied to image-{}", self.steps.len()));
        self.cluster.node_mut(number).pause();
        copy_dir(self.cluster.node(number).directory(), &image);
        self.cluster.node_mut(number).resume();
        self.images.entry(number).or_default().push(image);
    }

    /// Writes `LATEST`, restores some nodes, and ends with all members running.
    pub(super) fn restore(&mut self) {
        if self.images.keys().eq([&1]) && self.removed.contains(&1) {
            self.take_image(self.member_list()[0]);
        }
        self.write_latest();
        let restored = self.choose_restored();
        self.restored.clone_from(&restored);
        self.holders.retain(|number| !restored.contains(number));
        for &number in &self.holders {
            self.must_survive.extend(self.rows(number).expect("a member answers"));
        }
        let others_stop = self.random.below(3) > 0;
        for number in self.member_list() {
            if restored.contains(&number) || (others_stop && self.random.below(4) > 0) {
                self.steps.push(format!("n{number} stops"));
                self.cluster.kill9(number);
            }
        }
        for &number in &restored {
            let image = &self.images[&number][self.random.index(self.images[&number].len())];
            self.steps.push(format!("n{number} starts from {}", image.display()));
            self.cluster.node_mut(number).wipe();
            copy_dir(image, self.cluster.node(number).directory());
            self.cluster.spawn(number);
        }
        for number in self.removed.clone() {
            if !restored.contains(&number) && self.random.below(2) == 0 {
                self.steps.push(format!("n{number} comes back after its removal"));
                self.cluster.spawn(number);
            }
        }
        // Each start of a sole voter raises its term, which decides who ignores whom.
        for boot in 0..=self.random.below(3) {
            if boot > 0 {
                self.steps.push(format!("n{} restarts", restored[0]));
                self.cluster.kill9(restored[0]);
                self.cluster.spawn(restored[0]);
            }
            self.offer_write(restored[0], &format!("stray {boot}"));
        }
        for number in self.member_list() {
            if !self.cluster.node(number).is_running() {
                self.cluster.spawn(number);
            }
        }
    }

    /// Writes `LATEST`, sometimes without one member that the majority can do without.
    fn write_latest(&mut self) {
        let members = self.member_list();
        let absent = members[self.random.index(members.len())];
        let voters = self.members.values().filter(|votes| **votes).count();
        self.holders = members.into_iter().collect();
        if self.random.below(3) == 0 && (voters > 2 || !self.members[&absent]) {
            self.steps.push(format!("n{absent} stops, and misses the latest write"));
            self.cluster.kill9(absent);
            self.holders.remove(&absent);
        }
        self.write(LATEST);
        if self.has_archive {
            self.order(1, &["backups", "sync"]);
        }
    }

    /// Chooses the nodes to restore, and spares one holder of `LATEST` where that is possible.
    fn choose_restored(&mut self) -> Vec<usize> {
        let mut candidates: Vec<usize> = self.images.keys().copied().collect();
        // Node 1 has no `-join`, so after its removal no node would know the other's address.
        candidates.retain(|number| *number != 1 || !self.removed.contains(&1));
        let mut restored = vec![candidates.swap_remove(self.random.index(candidates.len()))];
        for number in candidates {
            let spares_holder =
                self.holders.iter().any(|holder| *holder != number && !restored.contains(holder));
            if spares_holder && self.random.below(2) == 0 {
                restored.push(number);
            }
        }
        restored
    }

    fn offer_write(&mut self, number: usize, row: &str) {
        let begin = Instant::now();
        while begin.elapsed() < HEAD_START {
            if self.try_insert(number, row) {
                self.steps.push(format!("n{number} acknowledges {row}"));
                self.must_survive.insert(row.to_owned());
                return;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Asserts that each row of `must_survive` is in a node's database or in a saved copy.
    pub(super) fn assert_nothing_is_destroyed(&self) {
        let mut found = Rows::new();
        for node in &self.cluster.nodes {
            found.extend(self.rows(node.number).into_iter().flatten());
            for file in std::fs::read_dir(node.directory()).into_iter().flatten() {
                let path = file.unwrap().path();
                if path.extension().is_some_and(|extension| extension == "sqlite") {
                    found.extend(rows_in(&path));
                }
            }
        }
        let gone: Vec<&String> = self.must_survive.difference(&found).collect();
        assert!(gone.is_empty(), "seed {}: acknowledged rows are destroyed: {gone:?}", self.seed);
    }
}

fn rows_in(file: &Path) -> Rows {
    let connection = rusqlite::Connection::open(file).unwrap();
    let mut query = connection.prepare("SELECT name FROM t").unwrap();
    query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}
