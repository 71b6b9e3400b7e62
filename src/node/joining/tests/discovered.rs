//! Tests that discovery forms exactly one cluster, even if the service lists extra nodes, loses
//! data or returns stale data.

use std::time::Instant;

use super::*;
use crate::node::Register;
use crate::node::joining::discovery::{self, KeyCreationDelay};

#[derive(Default)]
struct FakeRegister {
    content: Mutex<Option<(u64, Vec<u8>)>>,
    /// If set, the next read finds nothing, as if it had happened just before the last write.
    is_next_read_stale: Mutex<bool>,
    loses_responses: bool,
}

impl Register for FakeRegister {
    fn name(&self) -> String {
        "the key".to_owned()
    }

    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String> {
        let is_stale = std::mem::take(&mut *lock(&self.is_next_read_stale));
        Ok(if is_stale { None } else { lock(&self.content).clone() })
    }

    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String> {
        let mut content = lock(&self.content);
        if content.as_ref().map_or(0, |stored| stored.0) == revision {
            *content = Some((revision + 1, value.to_vec()));
        }
        if self.loses_responses { Err("lost".to_owned()) } else { Ok(()) }
    }
}

impl World {
    /// Makes one attempt to join, as a node that has waited long enough to create the key.
    fn join_by_key(&self, id: &str, key: &FakeRegister) -> Result<(), JoinError> {
        let mut delay = KeyCreationDelay(Some(Instant::now()));
        self.with_joiner(id, &settings(&[], 0), |joining| joining.join_by_key(key, &mut delay))
    }

    fn refresh_key(&self, id: &str, key: &FakeRegister) -> Result<(), JoinError> {
        let fake_host = self.host(id);
        discovery::refresh_key(key, fake_host.1.join_state.own(), &fake_host)
    }

    pub(super) fn discovery_round(&self, id: &str, expected: usize, listed: &str) -> RoundOutcome {
        let fake_host = self.host(id);
        let listed: Vec<_> = listed.split_whitespace().map(|host| format!("{host}:2")).collect();
        bootstrap::discovery_round(
            expected,
            &listed,
            bootstrap::BootstrapNode {
                join_state: &fake_host.1.join_state,
                host: &fake_host,
                caller: &fake_host,
            },
        )
    }

    /// Returns the number of members in each cluster.
    pub(super) fn cluster_sizes(&self) -> Vec<usize> {
        lock(&self.clusters).iter().map(|cluster| cluster.members.len()).collect()
    }
}

#[test]
fn the_loser_of_the_race_for_the_key_joins() {
    let (world, key) = (World::with_nodes(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    *lock(&key.is_next_read_stale) = true;
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.cluster_sizes(), [2]);
}

#[test]
fn the_creator_of_the_key_founds_after_a_lost_response_and_a_crash() {
    let (world, key) = (
        World::with_nodes(&["a", "b"]),
        FakeRegister { loses_responses: true, ..FakeRegister::default() },
    );
    assert_eq!(world.join_by_key("a", &key).unwrap_err().to_string(), "lost");
    world.restart("a", false);
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("gone for good"));
    world.restart("a", true);
    world.join_by_key("a", &key).unwrap();
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.cluster_sizes(), [2]);
}

#[test]
fn a_deleted_key_is_recreated_before_a_new_node_founds_a_cluster() {
    let (world, key) = (World::with_nodes(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    *lock(&key.content) = None;
    let first = world.with_joiner("b", &settings(&[], 0), |joiner| {
        joiner.join_by_key(&key, &mut KeyCreationDelay(None))
    });
    assert!(first.unwrap_err().to_string().contains("does not exist"));
    world.refresh_key("a", &key).unwrap();
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.cluster_sizes(), [2]);
}

#[test]
fn nobody_takes_over_the_key_of_another_cluster() {
    let (world, key) = (World::with_nodes(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    let before = key.read();
    world.start("a");
    assert!(world.join_by_key("a", &key).is_err(), "the same id and address, but a new disk");
    world.join_and_check("a", &settings(&[], 1)).unwrap();
    assert!(world.refresh_key("a", &key).unwrap_err().to_string().contains("another cluster"));
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("another cluster"));
    assert_eq!(key.read(), before);
    *lock(&key.content) = Some((1, b"[]".to_vec()));
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("describes no node"));
}

#[test]
fn a_node_that_was_admitted_creates_no_key() {
    let (world, key) = (World::with_nodes(&["a"]), FakeRegister::default());
    let fake_host = world.host("a");
    fake_host.1.join_state.bind("elsewhere", &fake_host).unwrap();
    assert_eq!(world.join_by_key("a", &key).unwrap_err().to_string(), "the key does not exist");
}

#[test]
fn founding_needs_a_majority_of_the_list_and_binds_all_responders() {
    let world = World::with_nodes(&["a", "b", "c"]);
    for listed in ["", "a b c x y z"] {
        assert!(
            matches!(world.discovery_round("a", 1, listed), RoundOutcome::Waits(_)),
            "{listed}"
        );
    }
    assert_eq!(world.discovery_round("a", 1, "a b c x y [::a] [::b] [::c]"), RoundOutcome::Done);
    assert_eq!(world.cluster_sizes(), [3]);
}

#[test]
fn lists_that_share_one_node_give_one_cluster() {
    let world = World::with_nodes(&["a", "b", "c", "d", "e"]);
    assert_eq!(world.discovery_round("a", 2, "a b e"), RoundOutcome::Done);
    assert_eq!(world.discovery_round("c", 2, "c d e"), RoundOutcome::Join(vec!["e:2".to_owned()]));
}

#[test]
fn a_new_node_does_not_choose_between_two_clusters() {
    let (world, alone) = (World::with_nodes(&["a", "b", "c"]), settings(&[], 1));
    world.join_and_check("a", &alone).and(world.join_and_check("b", &alone)).unwrap();
    assert_eq!(
        world.discovery_round("c", 1, "a b c"),
        RoundOutcome::Waits(JoinError::SeveralClusters)
    );
    let fake_host = world.host("c");
    fake_host.1.join_state.bind(&fake_host.1.join_state.own().incarnation, &fake_host).unwrap();
    assert_eq!(
        world.discovery_round("c", 1, "a b c"),
        RoundOutcome::Waits(JoinError::SeveralClusters),
        "nor a founder"
    );
    let both = ["a:2", "b:2"].map(str::to_owned);
    assert_eq!(
        world.with_joiner("c", &alone, |joiner| joiner.join_among(&both, None)),
        Err(JoinError::SeveralClusters)
    );
}
