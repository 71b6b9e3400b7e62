//! Clusters of one become one cluster, and the data decides which.

use super::*;
use crate::node::joining::Complaints;
use crate::node::joining::loner::Lookout;

const ALL: [&str; 3] = ["a:2", "b:2", "c:2"];

impl World {
    /// Starts a node with an empty directory and without flags.
    fn start_alone(&self, id: &str, has_data: bool) {
        self.start(id);
        let at = self.at(id);
        let own = at.1.doorstep.own();
        at.1.doorstep.adopt(&own.incarnation, &at).unwrap();
        at.found(Membership::alone(own.incarnation.clone(), own.clone())).unwrap();
        lock(&self.unwritten).extend((!has_data).then(|| own.incarnation.clone()));
    }

    fn cluster_of(&self, id: &str) -> Option<String> {
        self.at(id).1.doorstep.cluster()
    }

    fn take_restarts(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.restarts))
    }
}

/// The nodes get their flags in a random order, and each may be off at any time.
#[test]
fn empty_nodes_join_the_one_with_data_in_every_order() {
    let ids = ["a", "b", "c"];
    for seed in seeds(30) {
        let (world, dice) =
            (World::default(), World { chance: Mutex::new(seed), ..World::default() });
        let rich = ids[dice.draw(3)];
        ids.into_iter().for_each(|id| world.start_alone(id, id == rich));
        let cluster = world.cluster_of(rich);
        let mut flagged = BTreeSet::new();
        let random: Vec<_> = (0..dice.draw(12)).map(|_| (dice.draw(3), dice.draw(3) > 0)).collect();
        for (at, is_up) in random.into_iter().chain([0, 1, 2, 0, 1, 2].map(|at| (at, true))) {
            let id = ids[at];
            if is_up && flagged.insert(id) && world.at(id).is_unused() {
                world.start(id);
            }
            world.restart(id, is_up);
            if is_up {
                // It gives up after one round, and goes on at its next start.
                drop(world.joined(id, &settings(&ALL, 3)));
            }
        }
        assert!(ids.iter().all(|id| world.cluster_of(id) == cluster), "seed {seed}");
    }
}

#[test]
fn an_unused_node_is_joined_only_if_nobody_is_missing() {
    let world = World::of(&["a", "c"]);
    world.start_alone("b", false);
    world.restart("c", false);
    let why = world.joined("a", &settings(&ALL, 3)).unwrap_err().to_string();
    assert!(why.contains("the one at c:2 may have data"), "{why}");
    world.joined("a", &settings(&["b:2"], 3)).expect("it names no other");
    assert_eq!(world.cluster_of("a"), world.cluster_of("b"));
}

#[test]
fn a_lone_node_restarts_for_a_late_cluster_only_if_it_is_unused() {
    for has_data in [false, true] {
        let (world, mut lookout) = (World::of(&["b"]), Lookout::default());
        world.start_alone("a", has_data);
        let mut look = || {
            world.joining("a", &settings(&["b:2"], 0), |one| one.look_for_cluster(&mut lookout));
            world.take_restarts().len()
        };
        assert_eq!(look(), 0, "b is in no cluster");
        world.start_alone("b", true);
        assert_eq!(look(), usize::from(!has_data));
    }
}

#[test]
fn of_two_unused_nodes_that_name_each_other_one_goes_first() {
    let world = World::default();
    ["a", "b"].into_iter().for_each(|id| world.start_alone(id, false));
    let mut nodes = [("a", "b:2", Lookout::default()), ("b", "a:2", Lookout::default())];
    for restarts in [1, 2] {
        for (id, other, lookout) in &mut nodes {
            world.joining(id, &settings(&[other], 0), |one| one.look_for_cluster(lookout));
        }
        assert_eq!(world.take_restarts().len(), restarts);
    }
}

#[test]
fn only_the_leader_recalls_and_only_an_unused_node_with_a_members_id() {
    let world = World::of_three();
    let recall = |by: &str| {
        world.joining(by, &settings(&[], 0), |one| {
            one.recall_members(&mut Complaints::default(), false);
        });
        world.take_restarts()
    };
    let call = |id: &str| {
        let mut question = world.at("a").1.doorstep.introduction();
        question["to"] = world.at(id).1.doorstep.own().incarnation.clone().into();
        assert_eq!(calls::reach("recall", &question, &Membership::default()), calls::Reach::Voters);
        world.at("a").call(&format!("{id}:2"), "recall", &question)
    };
    world.start_alone("c", true);
    world.start_alone("d", false);
    assert!(recall("a").is_empty());
    for id in ["b", "c", "d"] {
        assert!(call(id).is_err(), "{id} is a member, has data, or was never one");
    }
    world.start_alone("c", false);
    world.start("e");
    assert!(world.joined("e", &settings(&["c:2"], 0)).is_err(), "nobody joins it meanwhile");
    assert!(recall("b").is_empty());
    assert_eq!(recall("a"), ["c:2"]);
    world.restart("c", true);
    assert_eq!(world.at("c").1.doorstep.recalled().as_deref(), Some("a:2"));
}
