//! Tests that reused addresses, cloned data directories and wiped disks neither remove a member nor
//! create a second cluster.

use super::*;
use crate::node::joining::clones;
use crate::node::joining::error::{CallRefusal, CloneConflict};
use crate::node::joining::neighbours::Neighbours;

impl World {
    /// Restarts a node at another address.
    fn relocate(&self, id: &str, address: &str, is_voter: bool) {
        let old = Arc::into_inner(self.take(id)).expect("nobody calls it");
        let identity = IdentityFile::read(old.directory.path()).unwrap().unwrap();
        let own = Member { raft_address: address.to_owned(), is_voter, ..member(id, &identity) };
        self.put(FakeNode { join_state: JoinState::new(own, identity), is_up: true, ..old });
    }

    /// Sends `question` to the leader as a `join` call.
    fn ask_leader(&self, question: &Value) -> Result<Value, JoinError> {
        let fake_host = self.host("a");
        fake_host.call(&fake_host.1.join_state.own().raft_address, "join", question)
    }

    /// Announces a copy of the directory of `id` at another address.
    fn announce_copy(&self, id: &str) -> Result<Value, JoinError> {
        let mut question = json!(self.host(id).1.join_state.introduction());
        question["member"]["raft"] = "copy:2".into();
        self.ask_leader(&question)
    }

    fn listed(&self) -> BTreeMap<String, Member> {
        lock(&self.clusters)[0].members.clone()
    }
}

#[test]
fn only_a_voter_that_was_given_the_address_replaces_a_silent_voter() {
    for (is_discovered, is_voter) in [(true, true), (true, false), (false, false), (false, true)] {
        let world = World { is_discovered, ..World::three_node_cluster() };
        world.restart("c", false);
        world.start("d");
        world.relocate("d", "c:2", is_voter);
        world.join_and_check("d", &settings(&["a:2"], 0)).unwrap();
        assert_eq!(world.listed().contains_key("c"), is_discovered || !is_voter);
    }
}

#[test]
fn a_copy_is_refused_while_its_original_answers() {
    let world = World::three_node_cluster();
    assert!(clones::is_refusal(&world.announce_copy("c").unwrap_err()));
    assert_eq!(world.listed()["c"].raft_address, "c:2");
    world.restart("c", false);
    world.announce_copy("c").expect("it looks like a move");
    assert_eq!(world.listed()["c"].raft_address, "copy:2");
}

#[test]
fn a_clone_refusal_is_recognised_by_its_status() {
    let is_clone = |status, text: &str| {
        clones::is_refusal(&CallError::Refused { status, text: text.to_owned() }.into())
    };
    let (id, listed, other) = Default::default();
    let refusal = CallRefusal::CloneConflict(CloneConflict::Running { id, listed, other });
    assert!(is_clone(Neighbours::error_status(&refusal), "any words"));
    assert!(!is_clone(Neighbours::error_status(&CallRefusal::NoLeader), "any words"));
}

/// Starts a copy of the directory of `c` at `copy:2`, and returns its introduction.
fn start_copy(world: &World) -> Value {
    let (original, directory) = (world.host("c").1, tempfile::tempdir().unwrap());
    let file = |dir: &TempDir| dir.path().join("identity");
    std::fs::copy(file(&original.directory), file(&directory)).unwrap();
    let identity = IdentityFile::read(directory.path()).unwrap().unwrap();
    let own = Member { raft_address: "copy:2".to_owned(), ..member("c", &identity) };
    let join_state = JoinState::new(own, identity);
    let question = json!(join_state.introduction());
    lock(&world.nodes).push(Arc::new(FakeNode { join_state, directory, is_up: true }));
    question
}

#[test]
fn a_copy_without_confirmed_entries_is_refused_while_its_original_is_down() {
    let world = World::three_node_cluster();
    world.restart("c", false);
    let copy = start_copy(&world);
    lock(&world.confirmed).insert("c".to_owned(), 9);
    lock(&world.logs).insert("copy:2".to_owned(), 8);
    let error = world.ask_leader(&copy).unwrap_err();
    assert!(clones::is_refusal(&error) && error.to_string().contains("an old copy"), "{error}");
    assert_eq!(world.listed()["c"].raft_address, "c:2");
    lock(&world.logs).insert("copy:2".to_owned(), 9);
    world.ask_leader(&copy).expect("it has lost nothing, so it is a move");
}

#[test]
fn the_running_copy_with_the_newer_log_is_the_member() {
    for (listed_last_index, wins) in
        [(Some(8), true), (Some(9), false), (Some(10), false), (None, false)]
    {
        let world = World::three_node_cluster();
        let (listed, other) =
            (json!(world.host("c").1.join_state.introduction()), start_copy(&world));
        lock(&world.logs).insert("copy:2".to_owned(), 9);
        lock(&world.logs).extend(listed_last_index.map(|index| ("c:2".to_owned(), index)));
        assert_eq!(world.ask_leader(&other).is_ok(), wins, "{listed_last_index:?}");
        let is_refused = world.ask_leader(&listed).is_err_and(|error| clones::is_refusal(&error));
        assert_eq!(is_refused, wins, "{listed_last_index:?}");
    }
}

#[test]
fn a_node_that_has_seen_a_cluster_founds_none_even_after_a_restart() {
    let world = World::three_node_cluster();
    let new = ["b", "c", "d"];
    for id in new {
        world.start(id);
    }
    for id in new {
        assert_eq!(world.round(id, 3), RoundOutcome::Join(vec!["a:2".to_owned()]));
        world.restart(id, true);
    }
    world.restart("a", false);
    assert!(matches!(world.round("b", 3), RoundOutcome::Waits(JoinError::ClusterSeen(_))));
    world.start("b");
    let RoundOutcome::Waits(error) = world.round("b", 3) else { panic!("the others have seen it") };
    assert!(error.to_string().contains("node c has seen"), "{error}");
    assert_eq!(world.cluster_sizes(), [3]);
}

/// Node `a` leads throughout. The others reboot, get random addresses from a small pool, lose their
/// disks and are cloned.
#[test]
fn random_faults_remove_no_member() {
    let (mut reused, mut copies, mut wiped) = (0, 0, 0);
    for seed in seeds(20) {
        let world = World { is_discovered: true, ..World::three_node_cluster() };
        world.start("d");
        world.start("e");
        let rng = World { rng_state: Mutex::new(seed), ..World::default() };
        for _ in 0..30 {
            let id = ["b", "c", "d", "e"][rng.draw(4)];
            let (before, node) = (world.listed(), world.host(id).1.join_state.own().clone());
            let address = format!("{}:2", ["b", "c", "d", "e", "f"][rng.draw(5)]);
            let holds = |other: &Arc<FakeNode>| {
                other.is_up && other.join_state.own().raft_address == address
            };
            let is_free = !lock(&world.nodes).iter().any(holds);
            let is_in_place = before.get(id).is_some_and(|listed| {
                listed.node_id() == node.node_id() && listed.raft_address == node.raft_address
            });
            match rng.draw(8) {
                0..=2 => world.restart(id, false),
                3 if is_in_place && world.host(id).1.is_up => {
                    let error = world.announce_copy(id).unwrap_err();
                    assert!(clones::is_refusal(&error), "seed {seed}: {error}");
                    assert_eq!(world.listed(), before, "seed {seed}");
                    copies += 1;
                }
                event if is_free => {
                    if event == 4 {
                        world.start(id);
                        wiped += 1;
                    }
                    world.relocate(id, &address, id != "e");
                    world.round(id, 2);
                    let answer =
                        world.ask_leader(&json!(world.host(id).1.join_state.introduction()));
                    assert!(!answer.as_ref().is_err_and(clones::is_refusal), "seed {seed}");
                    if let Some(cluster) =
                        answer.as_ref().ok().and_then(|response| response["cluster"].as_str())
                    {
                        let fake_host = world.host(id);
                        fake_host.1.join_state.bind(cluster, &fake_host).unwrap();
                        let had_address =
                            |member: &Member| member.id != id && member.raft_address == address;
                        reused += usize::from(before.values().any(had_address));
                    }
                }
                _ => {}
            }
            let after = world.listed();
            let mut others = before.iter().filter(|(other, _)| *other != id);
            assert!(others.all(|(other, old)| after.get(other) == Some(old)), "seed {seed}");
            assert_eq!(world.cluster_sizes().len(), 1, "seed {seed}");
        }
    }
    assert!(reused.min(copies).min(wiped) > 5, "{reused} reused, {copies} copies, {wiped} wiped");
}
