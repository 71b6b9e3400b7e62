//! The common frame of the fault tests. `Scenario::begin` starts a healthy cluster under the load
//! of `workload`, the test injects faults, and `Scenario::end` checks that the nodes agree with
//! each other and with what the clients recorded.

use std::time::{Duration, Instant};

use crate::cluster::harness::{CONVERGE_MAX, Cluster, Plan};
use crate::cluster::workload::{Workload, verify};
use crate::support::golden::print_stderr;
use crate::support::{Random, environment_number};

/// Acknowledged writes required before and after the faults for the test to be meaningful.
const WRITES_MIN: u64 = 100;

/// Timeout when waiting for acknowledged writes.
const WRITES_TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster under load.
pub(crate) struct Scenario {
    pub(crate) cluster: Cluster,
    pub(crate) workload: Workload,
    pub(crate) random: Random,
    name: &'static str,
    begin: Instant,
}

pub(crate) fn seed() -> u64 {
    environment_number("CLUSTER_SEED", 1)
}

impl Scenario {
    /// Starts the cluster and workload. Prints the reason and returns `None` if the plan cannot
    /// run.
    pub(crate) fn begin(name: &'static str, plan: Plan) -> Option<Self> {
        let begin = Instant::now();
        let seed = seed();
        let cluster = Cluster::start(Plan { seed, ..plan })?;
        let scenario = Self::from_cluster(name, cluster, seed);
        Some(Self { begin, ..scenario })
    }

    /// Starts a new workload on an existing cluster.
    pub(crate) fn from_cluster(name: &'static str, cluster: Cluster, seed: u64) -> Self {
        let workload = Workload::start(&cluster, seed);
        workload.await_writes(WRITES_MIN, WRITES_TIMEOUT);
        Self { cluster, workload, random: Random(seed), name, begin: Instant::now() }
    }

    /// Sleeps while the clients and faults continue.
    pub(crate) fn run_for(&self, milliseconds: u64) {
        // A plain sleep is intended: there is no condition to wait for.
        std::thread::sleep(Duration::from_millis(milliseconds));
    }

    /// Waits until `more` further writes are acknowledged.
    pub(crate) fn await_writes(&self, more: u64) {
        self.workload.await_writes(more, WRITES_TIMEOUT);
    }

    /// Kills a node and returns the number of damaged sectors.
    pub(crate) fn kill9(&mut self, number: usize) -> u64 {
        let sectors = self.cluster.kill9(number);
        self.workload.record_restart(&self.cluster, number);
        sectors
    }

    /// Starts a node and gives the clients its current address.
    pub(crate) fn spawn(&mut self, number: usize) {
        self.cluster.spawn(number);
        self.workload.record_restart(&self.cluster, number);
    }

    /// Ends all faults and restarts stopped nodes.
    pub(crate) fn heal(&mut self) {
        for number in 1..=self.cluster.nodes.len() {
            let ended = self.cluster.node_mut(number).exit_status();
            if ended.is_some() || self.cluster.node(number).pid().is_none() {
                self.workload.record_restart(&self.cluster, number);
            }
        }
        self.cluster.heal();
    }

    /// Ends all faults, waits for the nodes to recover and converge, and verifies the clients'
    /// records. Returns the cluster and the number of acknowledged writes.
    pub(crate) fn end(mut self) -> (Cluster, u64) {
        self.heal();
        let healed = Instant::now();
        self.cluster.await_all_ready(CONVERGE_MAX);
        self.await_writes(WRITES_MIN);
        let written = self.workload.written();
        let record = self.workload.stop();
        let digest = self.cluster.converge(CONVERGE_MAX);
        print_stderr(&format!(
            "{}: seed {}, {:.1?} in all, healed in {:.1?}, digest {digest}",
            self.name,
            seed(),
            self.begin.elapsed(),
            healed.elapsed()
        ));
        verify(&self.cluster, &record, self.name);
        (self.cluster, written)
    }

    /// Starts a new node that joins through node `contacted`, and returns its number.
    pub(crate) fn add(&mut self, contacted: usize, flags: &[&str]) -> usize {
        let number = self.cluster.add_node();
        let address = self.cluster.node(contacted).advertised;
        let node = self.cluster.node_mut(number);
        node.join = vec![address];
        node.launch_options.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        self.spawn(number);
        self.cluster.await_all_ready(WRITES_TIMEOUT);
        number
    }
}
