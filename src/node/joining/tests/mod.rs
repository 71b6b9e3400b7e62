//! Single-threaded tests of joining and founding. Calls are direct, and a membership shared by all
//! nodes of a cluster stands in for the log.

mod clones_and_moves;
mod discovered;
mod hosts;
mod retries;
mod single_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::bootstrap::{self, RoundOutcome};
use super::calls::{self, JoinHost, JoinState};
use super::error::{FatalJoinError, JoinError, LeaveError};
use super::info::{LastEntry, NodeInfo};
use super::leave::LeaveMarker;
use super::{Joiner, MembershipWatch, PeerCaller};
use crate::common::os::lock;
use crate::node::cluster::changes::{self, ChangeRefused, ChangeRequest, NextChange};
use crate::node::cluster::identity_file::IdentityFile;
use crate::node::cluster::membership::{Member, Membership};
use crate::node::identity::facts::LocalData;
use crate::node::requests::MemberError;
use crate::node::settings::ClusterSettings;
use crate::replication::raft::Index;
use crate::replication::transport::CallError;

/// A node, running or not.
struct FakeNode {
    join_state: JoinState,
    directory: TempDir,
    is_up: bool,
}

/// All nodes, and the clusters that were founded.
#[derive(Default)]
struct World {
    nodes: Mutex<Vec<Arc<FakeNode>>>,
    clusters: Mutex<Vec<Membership>>,
    /// The cluster that each incarnation (data directory) was first bound to.
    bound: Mutex<BTreeMap<String, String>>,
    /// Random generator state. If not 0, other nodes act between one node's calls.
    rng_state: Mutex<u64>,
    is_discovered: bool,
    /// The last index in the log at each address.
    logs: Mutex<BTreeMap<String, Index>>,
    /// The last index that each member has confirmed to the leader.
    confirmed: Mutex<BTreeMap<String, Index>>,
    /// The clusters that were never written to.
    unwritten: Mutex<BTreeSet<String>>,
}

/// One node's view of the world.
struct FakeHost<'a>(&'a World, Arc<FakeNode>);

fn member(id: &str, identity: &IdentityFile) -> Member {
    Member {
        id: id.to_owned(),
        incarnation: identity.incarnation.clone(),
        raft_address: format!("{id}:2"),
        http_address: format!("{id}:1"),
        is_voter: true,
        is_joining: false,
        writes_pages: true,
        key: None,
    }
}

impl World {
    fn with_nodes(ids: &[&str]) -> Self {
        let world = Self::default();
        for id in ids {
            world.start(id);
        }
        world
    }

    /// Starts a node with an empty directory, replacing any node with the same id.
    fn start(&self, id: &str) {
        let directory = tempfile::tempdir().unwrap();
        let identity = IdentityFile::create(directory.path(), id.to_owned(), None).unwrap();
        let join_state = JoinState::new(member(id, &identity), identity);
        self.put(FakeNode { join_state, directory, is_up: true });
    }

    /// Reloads a node from its directory, as running or down.
    fn restart(&self, id: &str, is_up: bool) {
        let old = self.take(id);
        let identity = IdentityFile::read(old.directory.path()).unwrap().unwrap();
        let join_state = JoinState::new(old.join_state.own().clone(), identity);
        let directory = Arc::into_inner(old).expect("nobody calls it").directory;
        self.put(FakeNode { join_state, directory, is_up });
    }

    fn put(&self, fake: FakeNode) {
        let mut nodes = lock(&self.nodes);
        nodes.retain(|node| node.join_state.own().id != fake.join_state.own().id);
        nodes.push(Arc::new(fake));
    }

    fn take(&self, id: &str) -> Arc<FakeNode> {
        let mut nodes = lock(&self.nodes);
        let position = nodes.iter().position(|node| node.join_state.own().id == id).unwrap();
        nodes.remove(position)
    }

    fn host(&self, id: &str) -> FakeHost<'_> {
        let nodes = lock(&self.nodes);
        FakeHost(
            self,
            Arc::clone(nodes.iter().find(|node| node.join_state.own().id == id).unwrap()),
        )
    }

    /// Returns a pseudo-random number less than `below`.
    fn draw(&self, below: u64) -> usize {
        let mut state = lock(&self.rng_state);
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from((*state >> 33) % below).unwrap()
    }

    /// Applies a random event to another node during a round of `id`.
    fn inject_event(&self, id: &str) {
        let other = ["a", "b", "c", "d"][self.draw(4)];
        let is_idle = Arc::strong_count(&self.host(other).1) == 2;
        match self.draw(16) {
            _ if other == id => {}
            // A node runs its rounds on one thread.
            0..=3 if is_idle && self.host(other).1.is_up => drop(self.round(other, 3)),
            4 if is_idle => self.start(other),
            5..=6 if is_idle => self.restart(other, false),
            7..=8 if is_idle => self.restart(other, true),
            _ => {}
        }
    }

    fn round(&self, id: &str, expected: usize) -> RoundOutcome {
        let fake_host = self.host(id);
        let addresses = ["a:2", "b:2", "c:2", "d:2"].map(str::to_owned);
        bootstrap::round(
            expected,
            &addresses,
            bootstrap::BootstrapNode {
                join_state: &fake_host.1.join_state,
                host: &fake_host,
                caller: &fake_host,
            },
        )
    }

    /// Lets the node join or bootstrap, and then check its membership record once.
    fn join_and_check(&self, id: &str, settings: &ClusterSettings) -> Result<(), FatalJoinError> {
        self.with_joiner(id, settings, |joiner| {
            joiner
                .join_or_bootstrap()
                .map(|()| joiner.check_record(&mut MembershipWatch::default()))
        })
    }

    fn with_joiner<T>(
        &self,
        id: &str,
        settings: &ClusterSettings,
        act: impl FnOnce(&Joiner<'_>) -> T,
    ) -> T {
        let fake_host = self.host(id);
        let (_running, stop) = crossbeam_channel::bounded(0);
        let (join_state, host, caller) = (&fake_host.1.join_state, &fake_host, &fake_host);
        let leave_marker = &LeaveMarker::read(fake_host.1.directory.path());
        act(&Joiner { leave_marker, settings, join_state, host, caller, stop: &stop })
    }

    /// Whether a majority of the cluster's voters exist and are bound to it.
    fn is_live(&self, cluster: &Membership) -> bool {
        let nodes = lock(&self.nodes);
        let is_bound = |member: &&Member| {
            nodes.iter().any(|node| {
                node.join_state.own().incarnation == member.incarnation
                    && node.join_state.cluster().as_ref() == Some(&cluster.cluster)
            })
        };
        let voters = cluster.members.values().filter(|member| member.is_voter);
        voters.filter(is_bound).count() * 2 > cluster.voters()
    }
}

/// Compares the messages, because `io::Error` does not implement `PartialEq`.
impl PartialEq for JoinError {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

fn refused(text: &str) -> JoinError {
    CallError::Refused { status: 400, text: text.to_owned() }.into()
}

fn settings(join: &[&str], bootstrap_expect: usize) -> ClusterSettings {
    ClusterSettings {
        join: join.iter().map(|address| (*address).to_owned()).collect(),
        join_attempts: 2,
        join_interval: Duration::ZERO,
        bootstrap_expect,
        bootstrap_expect_timeout: Some(Duration::ZERO),
        is_voter: true,
        steps_down_on_stop: true,
        stops_when_removed: false,
        leaves_on_stop: false,
        reap_voters_after: None,
        reap_replicas_after: None,
        connect_timeout: Duration::from_secs(1),
        ..ClusterSettings::default()
    }
}

#[test]
fn the_expected_nodes_found_one_cluster_and_a_later_node_joins_it() {
    let world = World::with_nodes(&["c", "b"]);
    assert_eq!(
        world.round("c", 3),
        RoundOutcome::Waits(JoinError::TooFew { found: 2, expected: 3 })
    );
    world.start("a");
    assert_eq!(world.round("c", 3), RoundOutcome::Waits(JoinError::OtherFounder("a".to_owned())));
    assert_eq!(world.round("a", 3), RoundOutcome::Done);
    let cluster = lock(&world.clusters)[0].clone();
    assert_eq!((cluster.voters(), world.is_live(&cluster)), (3, true));
    assert_eq!(world.round("b", 3), RoundOutcome::Done, "it has heard of it");
    world.start("d");
    world.join_and_check("d", &settings(&["c:2"], 3)).expect("sent on to the leader");
    let members = world.host("d").membership().members;
    assert!(members["d"].is_joining && !members["d"].is_voter, "a learner at first");
}

#[test]
fn a_founder_resumes_after_a_crash_or_a_lost_disk() {
    let world = World::with_nodes(&["a", "b", "c"]);
    // b gets bound, but c goes down first, so no cluster is founded.
    let fake_host = world.host("b");
    let question = json!({
        "member": world.host("a").1.join_state.own(),
        "cluster": world.host("a").1.join_state.own().incarnation,
        "to": fake_host.1.join_state.own().incarnation,
    });
    assert!(world.host("a").call("b:2", "claim", &question).is_ok(), "bound");
    let refused = world.host("a").call("c:2", "claim", &question).unwrap_err().to_string();
    assert!(refused.contains("another data directory"), "{refused}");
    drop(fake_host);
    world.restart("a", true);
    world.restart("c", false);
    assert_eq!(
        world.round("a", 3),
        RoundOutcome::Waits(JoinError::TooFew { found: 2, expected: 3 })
    );
    world.start("c");
    assert_eq!(world.round("a", 3), RoundOutcome::Done);
    assert_eq!(lock(&world.clusters).len(), 1);
    // Now b is bound permanently.
    world.start("aa");
    let other = json!({
        "member": world.host("aa").1.join_state.own(),
        "cluster": "other",
        "to": world.host("b").1.join_state.own().incarnation,
    });
    assert!(world.host("aa").call("b:2", "claim", &other).is_err(), "no second cluster");
}

#[test]
fn an_existing_cluster_is_joined_instead_of_founding_another() {
    let world = World::with_nodes(&["a", "b", "c"]);
    world.join_and_check("c", &settings(&[], 1)).expect("alone");
    assert_eq!(
        world.round("a", 2),
        RoundOutcome::Join(vec!["c:2".to_owned()]),
        "though b would do"
    );
    for id in ["a", "b"] {
        world.join_and_check(id, &settings(&["a:2", "b:2", "c:2"], 3)).expect(id);
    }
    assert_eq!(lock(&world.clusters).len(), 1);
    assert_eq!(world.host("a").membership().members.len(), 3);
}

#[test]
fn a_node_that_finds_no_cluster_gives_up_with_an_error() {
    let world = World::with_nodes(&["a", "b"]);
    let failed = "clustering failure: failed to join cluster: failed to join cluster";
    for join in [["b:2"], ["x:2"], ["a:2"]] {
        assert_eq!(
            world.join_and_check("a", &settings(&join, 0)).unwrap_err().to_string(),
            failed,
            "{join:?}"
        );
    }
    let late = world.join_and_check("a", &settings(&["b:2"], 3)).unwrap_err().to_string();
    assert!(late.contains("bootstrap") && late.contains("2 of 3 nodes are here"), "{late}");
    let own = world.host("b").1.join_state.own().clone();
    let same_id = Member { id: own.id, ..world.host("a").1.join_state.own().clone() };
    let world = World::with_nodes(&["b"]);
    let directory = tempfile::tempdir().unwrap();
    let identity = IdentityFile::create(directory.path(), "a".to_owned(), None).unwrap();
    let join_state = JoinState::new(same_id, identity);
    lock(&world.nodes).push(Arc::new(FakeNode { join_state, directory, is_up: true }));
    let RoundOutcome::Waits(error) = world.round("b", 2) else { panic!("two of one name") };
    assert!(error.to_string().contains("two nodes are called b"), "{error}");
}

#[test]
fn members_learn_of_new_addresses_and_of_nothing_else() {
    let world = World::with_nodes(&["a", "b"]);
    world.join_and_check("a", &settings(&[], 1)).unwrap();
    world.join_and_check("b", &settings(&["a:2"], 0)).unwrap();
    let before = world.host("a").membership();
    world.join_and_check("b", &settings(&["a:2"], 0)).expect("again");
    assert_eq!(world.host("a").membership(), before);
    let old = world.take("b");
    let moved = Member { http_address: "new:1".to_owned(), ..old.join_state.own().clone() };
    let identity = IdentityFile::read(old.directory.path()).unwrap().unwrap();
    let directory = Arc::into_inner(old).unwrap().directory;
    world.put(FakeNode { join_state: JoinState::new(moved, identity), directory, is_up: true });
    world.join_and_check("b", &settings(&[], 0)).expect("it knows the members");
    assert_eq!(world.host("a").membership().members["b"].http_address, "new:1");
    let fake_host = world.host("b");
    let info = NodeInfo::from_json(&fake_host.call("b:2", "info", &Value::Null).unwrap()).unwrap();
    assert_eq!((info.members, info.leader.as_deref()), (2, Some("a:2")));
    assert_eq!(info.member, *fake_host.1.join_state.own());
    assert!(fake_host.call("a:2", "nonsense", &Value::Null).is_err());
    assert!(fake_host.call("a:2", "join", &Value::Null).is_err(), "nobody");
}

#[test]
fn a_removed_node_returns_only_if_it_left_and_its_id_is_free() {
    let world = World::with_nodes(&["a", "b"]);
    world.join_and_check("a", &settings(&[], 1)).unwrap();
    let mut question = json!(world.host("b").1.join_state.introduction());
    let ask = |question: &Value| world.host("b").call("a:2", "join", question);
    question["known"] = true.into();
    assert!(ask(&question).unwrap_err().to_string().contains("was removed"));
    question["left"] = true.into();
    assert!(ask(&question).is_ok());
    world.start("b");
    world.join_and_check("b", &settings(&["a:2"], 0)).unwrap();
    world.restart("b", false);
    assert!(ask(&question).unwrap_err().to_string().contains("was removed"));
}

/// Two founders race: b has not seen a and claims c and d, while a also needs c.
#[test]
fn a_founder_that_loses_the_race_joins_the_other_cluster() {
    let world = World::with_nodes(&["b", "c", "d"]);
    assert_eq!(
        world.round("c", 4),
        RoundOutcome::Waits(JoinError::TooFew { found: 3, expected: 4 })
    );
    world.start("a");
    let incarnation = world.host("a").1.join_state.own().incarnation.clone();
    let fake_host = world.host("a");
    fake_host.1.join_state.bind(&incarnation, &fake_host).unwrap();
    drop(fake_host);
    world.restart("a", false);
    assert_eq!(world.round("b", 3), RoundOutcome::Done);
    world.restart("a", true);
    world.join_and_check("a", &settings(&["b:2"], 3)).unwrap();
    assert_eq!(world.host("a").membership().members.len(), 4, "it is one of them");
    assert_eq!(lock(&world.clusters).len(), 1);
    // The same holds for a founder that is restarted with only `-join`.
    world.start("e");
    let fake_host = world.host("e");
    fake_host
        .1
        .join_state
        .bind(&fake_host.1.join_state.own().incarnation.clone(), &fake_host)
        .unwrap();
    world.join_and_check("e", &settings(&["b:2"], 0)).unwrap();
}

/// Returns the seeds of a simulation. The environment variable `SIMULATE_JOINING` overrides their
/// `usual` number.
fn seeds(usual: u64) -> std::ops::RangeInclusive<u64> {
    1..=std::env::var("SIMULATE_JOINING").map_or(usual, |text| text.parse().expect("a number"))
}

/// Interleaves rounds, crashes, restarts and lost disks, with more nodes than expected.
#[test]
fn two_clusters_never_live_at_once() {
    let mut founded = 0;
    for seed in seeds(25) {
        let world = World::with_nodes(&["a", "b", "c", "d"]);
        *lock(&world.rng_state) = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        for _ in 0..30 {
            let id = ["a", "b", "c", "d"][world.draw(4)];
            match world.draw(16) {
                0 => world.start(id),
                1..=3 => world.restart(id, false),
                4..=7 => world.restart(id, true),
                _ if world.host(id).1.is_up => drop(world.round(id, 3)),
                _ => {}
            }
            let clusters = lock(&world.clusters).clone();
            let live = clusters.iter().filter(|cluster| world.is_live(cluster)).count();
            assert!(live <= 1, "seed {seed}: {clusters:?}");
        }
        founded += lock(&world.clusters).len();
    }
    assert!(founded > 10, "only {founded} clusters were founded");
}

#[test]
fn the_encoding_of_info_matches_earlier_releases() {
    let member = r#""member":{"http":"a:1","id":"1","incarnation":"i","raft":"a:2","voter":true}"#;
    let read = |text: &str| NodeInfo::from_json(&serde_json::from_str(text).unwrap()).unwrap();
    for start in ["", r#""cluster":"c","leader":"a:2","#] {
        let text = format!(r#"{{{start}{member},"members":1,"since":0,"time":5,"version":"v"}}"#);
        assert_eq!(json!(read(&text)).to_string(), text);
    }
    let old = read(&format!(r#"{{"applied":4,{member},"members":0,"version":"v"}}"#));
    assert_eq!((old.cluster, old.leader, old.since, old.time), (None, None, None, None));
}
