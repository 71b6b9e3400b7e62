//! Tests that single-node clusters merge into the cluster of the node that has data.

use super::*;
use crate::node::joining::permissions::{Reach, reach};

const ALL: [&str; 3] = ["a:2", "b:2", "c:2"];

impl World {
    /// Starts a node with an empty directory and without flags.
    fn start_alone(&self, id: &str, has_data: bool) {
        self.start(id);
        let fake_host = self.host(id);
        let own = fake_host.1.join_state.own();
        fake_host.1.join_state.bind(&own.incarnation, &fake_host).unwrap();
        fake_host.found(Membership::alone(own.incarnation.clone(), own.clone())).unwrap();
        lock(&self.unwritten).extend((!has_data).then(|| own.incarnation.clone()));
    }

    fn cluster_of(&self, id: &str) -> Option<String> {
        self.host(id).1.join_state.cluster()
    }
}

/// The nodes get their clustering flags in a random order, and each may be down at any time.
#[test]
fn empty_nodes_join_the_node_with_data_in_every_order() {
    let ids = ["a", "b", "c"];
    for seed in seeds(30) {
        let (world, rng) =
            (World::default(), World { rng_state: Mutex::new(seed), ..World::default() });
        let with_data = ids[rng.draw(3)];
        ids.into_iter().for_each(|id| world.start_alone(id, id == with_data));
        let cluster = world.cluster_of(with_data);
        let mut flagged = BTreeSet::new();
        let random: Vec<_> = (0..rng.draw(12)).map(|_| (rng.draw(3), rng.draw(3) > 0)).collect();
        for (index, is_up) in
            random.into_iter().chain([0, 1, 2, 0, 1, 2].map(|index| (index, true)))
        {
            let id = ids[index];
            if is_up && flagged.insert(id) && world.host(id).local_data() == LocalData::Empty {
                world.start(id);
            }
            world.restart(id, is_up);
            if is_up {
                // The node gives up after one round, and continues at its next start.
                drop(world.join_and_check(id, &settings(&ALL, 3)));
            }
        }
        assert!(ids.iter().all(|id| world.cluster_of(id) == cluster), "seed {seed}");
    }
}

#[test]
fn an_unused_node_is_joined_only_if_nobody_is_missing() {
    let world = World::with_nodes(&["a", "c"]);
    world.start_alone("b", false);
    world.restart("c", false);
    let error = world.join_and_check("a", &settings(&ALL, 3)).unwrap_err().to_string();
    assert!(error.contains("the one at c:2 may have data"), "{error}");
    world.join_and_check("a", &settings(&["b:2"], 3)).expect("it names no other");
    assert_eq!(world.cluster_of("a"), world.cluster_of("b"));
}

#[test]
fn nobody_joins_an_empty_node_that_its_former_cluster_calls() {
    let world = World::three_node_cluster();
    world.start_alone("c", false);
    world.start("e");
    assert!(world.join_and_check("e", &settings(&["c:2"], 0)).is_err());
    let question = json!(world.host("a").1.join_state.introduction());
    assert_eq!(reach("recall", &question, &Membership::default()), Reach::Voters);
}

#[test]
fn a_member_of_another_cluster_is_not_told_that_it_was_removed() {
    let world = World::three_node_cluster();
    world.start_alone("d", true);
    let mut question = json!(world.host("b").1.join_state.introduction());
    question["known"] = true.into();
    let error = world.host("b").call("d:2", "join", &question).unwrap_err().to_string();
    assert!(error.contains("last copy") && !error.contains("removed"), "{error}");
}
