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
        let at = self.at("a");
        at.call(&at.1.join_state.own().raft_address, "join", question)
    }

    /// Announces a copy of the directory of `id` at another address.
    fn announce_copy(&self, id: &str) -> Result<Value, JoinError> {
        let mut question = json!(self.at(id).1.join_state.introduction());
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
        let world = World { is_discovered, ..World::of_three() };
        world.restart("c", false);
        world.start("d");
        world.relocate("d", "c:2", is_voter);
        world.joined("d", &settings(&["a:2"], 0)).unwrap();
        assert_eq!(world.listed().contains_key("c"), is_discovered || !is_voter);
    }
}

#[test]
fn a_copy_is_refused_while_its_original_answers() {
    let world = World::of_three();
    assert!(clones::is_refusal(&world.announce_copy("c").unwrap_err()));
    assert_eq!(world.listed()["c"].raft_address, "c:2");
    world.restart("c", false);
    world.announce_copy("c").expect("it looks like a move");
    assert_eq!(world.listed()["c"].raft_address, "copy:2");
}

#[test]
fn a_clone_knows_its_refusal_by_the_status_or_by_the_words_of_an_older_leader() {
    let is_clone = |status, text: &str| {
        clones::is_refusal(&CallError::Refused { status, text: text.to_owned() }.into())
    };
    let (id, listed, other) = Default::default();
    let refusal = CallRefusal::CloneConflict(CloneConflict::Running { id, listed, other });
    assert!(is_clone(Neighbours::error_status(&refusal), "any words"));
    assert!(!is_clone(Neighbours::error_status(&CallRefusal::NoLeader), "any words"));
    let released = "two nodes run from copies of one data directory";
    assert!(is_clone(409, released), "from an older leader");
    assert!(refusal.to_string().starts_with(released), "for an older clone");
}

/// Starts a copy of the directory of `c` at `copy:2`, and returns its introduction.
fn start_copy(world: &World) -> Value {
    let (original, directory) = (world.at("c").1, tempfile::tempdir().unwrap());
    let file = |folder: &TempDir| folder.path().join("identity");
    std::fs::copy(file(&original.directory), file(&directory)).unwrap();
    let identity = IdentityFile::read(directory.path()).unwrap().unwrap();
    let own = Member { raft_address: "copy:2".to_owned(), ..member("c", &identity) };
    let join_state = JoinState::new(own, identity);
    let question = json!(join_state.introduction());
    lock(&world.nodes).push(Arc::new(FakeNode { join_state, directory, is_up: true }));
    question
}

#[test]
fn a_copy_that_lacks_confirmed_entries_is_refused_while_its_original_is_off() {
    let world = World::of_three();
    world.restart("c", false);
    let copy = start_copy(&world);
    lock(&world.confirmed).insert("c".to_owned(), 9);
    lock(&world.logs).insert("copy:2".to_owned(), 8);
    let why = world.ask_leader(&copy).unwrap_err();
    assert!(clones::is_refusal(&why) && why.to_string().contains("an old copy"), "{why}");
    assert_eq!(world.listed()["c"].raft_address, "c:2");
    lock(&world.logs).insert("copy:2".to_owned(), 9);
    world.ask_leader(&copy).expect("it has lost nothing, so it is a move");
}

#[test]
fn of_two_that_run_the_one_with_the_newer_log_is_the_member() {
    for (held, wins) in [(Some(8), true), (Some(9), false), (Some(10), false), (None, false)] {
        let world = World::of_three();
        let (listed, other) =
            (json!(world.at("c").1.join_state.introduction()), start_copy(&world));
        lock(&world.logs).insert("copy:2".to_owned(), 9);
        lock(&world.logs).extend(held.map(|index| ("c:2".to_owned(), index)));
        assert_eq!(world.ask_leader(&other).is_ok(), wins, "{held:?}");
        let is_refused = world.ask_leader(&listed).is_err_and(|why| clones::is_refusal(&why));
        assert_eq!(is_refused, wins, "{held:?}");
    }
}

#[test]
fn who_has_seen_a_cluster_founds_none_even_after_a_restart() {
    let world = World::of_three();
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
    let RoundOutcome::Waits(why) = world.round("b", 3) else { panic!("the others have seen it") };
    assert!(why.to_string().contains("node c has seen"), "{why}");
    assert_eq!(world.sizes(), [3]);
}

/// Node `a` leads throughout. The others reboot, get random addresses from a small pool, lose their
/// disks and are cloned.
#[test]
fn random_mishaps_cost_no_member() {
    let (mut reused, mut copies, mut wiped) = (0, 0, 0);
    for seed in seeds(20) {
        let world = World { is_discovered: true, ..World::of_three() };
        world.start("d");
        world.start("e");
        let dice = World { chance: Mutex::new(seed), ..World::default() };
        for _ in 0..30 {
            let id = ["b", "c", "d", "e"][dice.draw(4)];
            let (before, node) = (world.listed(), world.at(id).1.join_state.own().clone());
            let address = format!("{}:2", ["b", "c", "d", "e", "f"][dice.draw(5)]);
            let holds =
                |one: &Arc<FakeNode>| one.is_up && one.join_state.own().raft_address == address;
            let is_free = !lock(&world.nodes).iter().any(holds);
            let is_in_place = before.get(id).is_some_and(|listed| {
                listed.node_id() == node.node_id() && listed.raft_address == node.raft_address
            });
            match dice.draw(8) {
                0..=2 => world.restart(id, false),
                3 if is_in_place && world.at(id).1.is_up => {
                    let why = world.announce_copy(id).unwrap_err();
                    assert!(clones::is_refusal(&why), "seed {seed}: {why}");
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
                    let answer = world.ask_leader(&json!(world.at(id).1.join_state.introduction()));
                    assert!(!answer.as_ref().is_err_and(clones::is_refusal), "seed {seed}");
                    if let Some(cluster) =
                        answer.as_ref().ok().and_then(|it| it["cluster"].as_str())
                    {
                        let at = world.at(id);
                        at.1.join_state.bind(cluster, &at).unwrap();
                        let is_its = |one: &Member| one.id != id && one.raft_address == address;
                        reused += usize::from(before.values().any(is_its));
                    }
                }
                _ => {}
            }
            let after = world.listed();
            let mut others = before.iter().filter(|(other, _)| *other != id);
            assert!(others.all(|(other, old)| after.get(other) == Some(old)), "seed {seed}");
            assert_eq!(world.sizes().len(), 1, "seed {seed}");
        }
    }
    assert!(reused.min(copies).min(wiped) > 5, "{reused} reused, {copies} copies, {wiped} wiped");
}
