//! Judges the nodes after a restore, and then plays an operator who runs what the nodes print.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::trial::{LATEST, Rows, Trial};
use crate::client::program::quorlite_alone;
use crate::cluster::harness::CONVERGE_MAX;
use crate::cluster::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How long the nodes must stay unchanged before the operator acts. On a slow machine the operator
/// may act while the nodes would still recover by themselves, which must be safe too.
const PATIENCE: Duration = Duration::from_secs(6);

/// The words with which a node reports that the operator must choose between two histories.
const FORKED: &str = "run one of two commands";

/// What a client sees of one running node.
struct View {
    is_ready: bool,
    /// The response of `/readyz`.
    report: String,
    rows: Option<Rows>,
}

type Views = BTreeMap<usize, View>;

impl View {
    fn has(&self, row: &str) -> bool {
        self.rows.as_ref().is_some_and(|rows| rows.contains(row))
    }
}

impl Trial {
    /// Brings the nodes back to one cluster, and returns what that took.
    pub(super) fn recover(&mut self) -> &'static str {
        let mut outcome = "recovered without an operator";
        let mut views = self.await_stable("no node is ready with old data", Self::is_safe);
        self.assert_only_a_majority_has_won(&views);
        let begin = Instant::now();
        while !self.is_one_cluster(&views) {
            assert!(
                begin.elapsed() < 2 * CONVERGE_MAX,
                "the advice does not help: {}",
                show(&views)
            );
            if self.has_archive {
                outcome = "stopped by the archive";
                self.choose_timeline();
            } else if views.values().any(|view| view.report.contains(FORKED)) {
                outcome = "stopped by a fork, and one command chosen";
                self.choose_side(&views);
            } else if self.follow_other_advice(&views) && outcome.starts_with("recovered") {
                outcome = "stopped, and takeover or rejoin advised";
            }
            views = self.await_stable("the nodes come to rest", |_, _| true);
        }
        outcome
    }

    fn look(&mut self) -> Views {
        let mut views = Views::new();
        for number in 1..=self.cluster.nodes.len() {
            if let Some(status) = self.cluster.node_mut(number).exit_status() {
                assert!(self.removed.contains(&number), "n{number} has exited: {status}");
            }
            let node = self.cluster.node(number);
            if node.is_running() {
                let reply = node.try_request("GET", "/readyz?timeout=1s", b"");
                let is_ready = reply.as_ref().is_ok_and(|reply| reply.status() == 200);
                let report = reply.map_or_else(|error| error.to_string(), |reply| reply.text());
                views.insert(number, View { is_ready, report, rows: self.rows(number) });
            }
        }
        views
    }

    /// Waits until `condition` holds, and the nodes are either one cluster or have not changed for
    /// `PATIENCE`.
    fn await_stable(&mut self, what: &str, condition: fn(&Self, &Views) -> bool) -> Views {
        let (begin, mut changed_at, mut before) = (Instant::now(), Instant::now(), Vec::new());
        loop {
            let views = self.look();
            let now: Vec<_> =
                views.values().map(|view| (view.is_ready, view.rows.clone())).collect();
            if now != before {
                (before, changed_at) = (now, Instant::now());
            }
            let is_at_rest = changed_at.elapsed() > PATIENCE || self.is_one_cluster(&views);
            if is_at_rest && condition(self, &views) {
                return views;
            }
            assert!(begin.elapsed() < CONVERGE_MAX, "not true: {what}: {}", show(&views));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether every ready node has `LATEST`, unless no other place has it either.
    fn is_safe(&self, views: &Views) -> bool {
        let is_held = self.has_archive || views.values().any(|view| view.has(LATEST));
        !is_held || views.values().all(|view| !view.is_ready || view.has(LATEST))
    }

    /// Asserts that the holders of `LATEST` have lost it only to a majority, and with an alarm.
    fn assert_only_a_majority_has_won(&self, views: &Views) {
        let is_replaced = |number: &usize| views[number].is_ready && !views[number].has(LATEST);
        if self.holders.is_empty() || !self.holders.iter().all(is_replaced) {
            return;
        }
        let voters: Vec<_> = self.members.iter().filter(|(_, votes)| **votes).collect();
        let forgetful = voters.iter().filter(|(number, _)| !self.holders.contains(number));
        assert!(2 * forgetful.count() > voters.len(), "a minority has won: {}", show(views));
        let holder = *self.holders.first().unwrap();
        assert!(self.doctor(holder).contains("lost-writes-"), "doctor hides the loss");
    }

    /// Whether all nodes are ready with the same rows. A removed node may stay out.
    fn is_one_cluster(&self, views: &Views) -> bool {
        let counted: Vec<(&usize, &View)> = views
            .iter()
            .filter(|(number, view)| view.is_ready || !self.removed.contains(number))
            .collect();
        let (first, expected) = counted[0];
        let leader = |number: usize| self.cluster.node(number).get_json("/leader")["addr"].clone();
        counted.iter().all(|(_, view)| view.is_ready && view.rows == expected.rows)
            && counted.iter().all(|(number, _)| leader(**number) == leader(*first))
            && self.cluster.try_write(*first, "PRAGMA user_version = 1")
    }

    /// The problems that `doctor` reports at a node, with their fixes, one on each line.
    fn doctor(&self, number: usize) -> String {
        let output = self.quorlite(number, &["doctor", "--json"]);
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let line = |problem: &Value| {
            let [text, fix] = ["text", "fix"].map(|key| problem[key].as_str().unwrap_or_default());
            format!("{text}; {fix}\n")
        };
        report["problems"].as_array().into_iter().flatten().map(line).collect()
    }

    /// Runs one of the two commands, once `doctor` prints the same two on every stopped node.
    fn choose_side(&mut self, views: &Views) {
        let stopped = views.iter().filter(|(_, view)| view.report.contains(FORKED));
        let choices: BTreeSet<BTreeSet<String>> = stopped
            .map(|(number, _)| {
                let report = self.doctor(*number);
                report.lines().filter(|line| line.contains(FORKED)).flat_map(commands).collect()
            })
            .collect();
        let choice = Vec::from_iter(choices.first().unwrap());
        // Two images can lead on their own, and two commands cannot express three histories.
        if (choices.len() > 1 && self.restored.len() < 2) || choice.len() != 2 {
            return self.steps.push(format!("doctor offers no common choice: {choices:?}"));
        }
        let command = choice[self.random.index(2)];
        self.run_advice(command, None);
    }

    /// Continues with the archive's rows or with the node's, as `doctor` offers.
    fn choose_timeline(&mut self) {
        let report = self.doctor(1);
        let restore = commands(&report).into_iter().find(|command| command.starts_with("restore"));
        match restore.filter(|_| self.random.below(2) == 0) {
            Some(restore) => {
                self.run_advice(&restore, Some(1));
                // The operator has asked to replace the node's rows.
                self.must_survive = [LATEST.to_owned()].into();
            }
            None if report.contains("quorlite backups claim") => {
                self.run_advice("backups claim", Some(1));
            }
            None => self.steps.push(format!("doctor offers no timeline: {report}")),
        }
    }

    /// Runs the first `rejoin` that a node advises and accepts, or else the first such `takeover`.
    fn follow_other_advice(&mut self, views: &Views) -> bool {
        let mut advice = Vec::new();
        for (number, view) in views.iter().filter(|(_, view)| !view.is_ready) {
            advice.extend(commands(&view.report).into_iter().map(|command| (command, *number)));
        }
        advice.retain(|(command, _)| command.starts_with("rejoin") || command.starts_with("take"));
        advice.sort_by_key(|(command, number)| {
            (command.starts_with("take"), self.removed.contains(number), !views[number].has(LATEST))
        });
        advice.iter().any(|(command, number)| self.run_advice(command, Some(*number)))
    }

    /// Runs a printed command, at node `printed_by` unless it has an address of its own.
    fn run_advice(&mut self, command: &str, printed_by: Option<usize>) -> bool {
        let mut words: Vec<&str> = command.split(' ').map(|word| word.trim_matches('\'')).collect();
        if words[0] != "rejoin" {
            words.push("--yes");
        }
        let output = match printed_by.filter(|_| !words.contains(&"-H")) {
            Some(number) => self.quorlite(number, &words),
            None => quorlite_alone(self.cluster.temp_dir(), &words).run(),
        };
        self.steps.push(format!("advice of {printed_by:?}: {command}: {output:?}"));
        // A refusal may name the node on which a takeover is needed first.
        let is_named = |node: &&Node| {
            output.stderr.contains(&format!("no leader answers at {}:", node.raft))
                || output.stderr.contains(&format!("node {} answers and has later", node.id()))
        };
        let named = self.cluster.nodes.iter().find(is_named).map(|node| node.number);
        // All members run, so those of a cluster for which only a removed node answers are lost.
        let is_lost = output.stderr.contains("only the removed node");
        match named.or(printed_by.filter(|_| is_lost)) {
            Some(number) if printed_by.is_some() => self.run_advice("takeover", Some(number)),
            _ => output.status == Some(0),
        }
    }
}

fn show(views: &Views) -> String {
    let line = |(number, view): (&usize, &View)| {
        format!("\nn{number}: {:?}\n    {:?}", view.report, view.rows)
    };
    views.iter().map(line).collect::<Vec<_>>().concat()
}

/// The arguments of the `quorlite` commands that `text` quotes.
fn commands(text: &str) -> Vec<String> {
    let quoted = text.split(['`', '"']).filter_map(|part| part.strip_prefix("quorlite "));
    quoted.map(str::to_owned).collect()
}
