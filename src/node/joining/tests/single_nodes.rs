//! Tests that single-node clusters merge into the cluster of the node that has data.

use super::*;
use crate::node::joining::permissions::{Reach, reach};

const ALL: [&str; 3] = ["a:2", "b:2", "c:2"];

impl World {
    /// Starts a node with an empty directory and without flags.
    fn start_alone(&self, id: &str, has_data: bool) {
        self.start(id);
        let at = self.at(id);
        let own = at.1.join_state.own();
        at.1.join_state.bind(&own.incarnation, &at).unwrap();
        at.found(Membership::alone(own.incarnation.clone(), own.clone())).unwrap();
        lock(&self.unwritten).extend((!has_data).then(|| own.incarnation.clone()));
    }

    fn cluster_of(&self, id: &str) -> Option<String> {
        self.at(id).1.join_state.cluster()
    }
}

/// The nodes get their clustering flags in a random order, and each may be down at any time.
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
            if is_up && flagged.insert(id) && world.at(id).local_data() == LocalData::Empty {
                world.start(id);
            }
            world.restart(id, is_up);
            if is_up {
                // The node gives up after one round, and continues at its next start.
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
fn nobody_joins_an_empty_node_that_its_former_cluster_calls() {
    let world = World::of_three();
    world.start_alone("c", false);
    world.start("e");
    assert!(world.joined("e", &settings(&["c:2"], 0)).is_err());
    let question = json!(world.at("a").1.join_state.introduction());
    assert_eq!(reach("recall", &question, &Membership::default()), Reach::Voters);
}

#[test]
fn a_member_of_another_cluster_is_not_told_that_it_was_removed() {
    let world = World::of_three();
    world.start_alone("d", true);
    let mut question = json!(world.at("b").1.join_state.introduction());
    question["known"] = true.into();
    let why = world.at("b").call("d:2", "join", &question).unwrap_err().to_string();
    assert!(why.contains("last copy") && !why.contains("removed"), "{why}");
}
