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
    is_early: Mutex<bool>,
    loses_responses: bool,
}

impl Register for FakeRegister {
    fn name(&self) -> String {
        "the key".to_owned()
    }

    fn read(&self) -> Result<Option<(u64, Vec<u8>)>, String> {
        let is_early = std::mem::take(&mut *lock(&self.is_early));
        Ok(if is_early { None } else { lock(&self.content).clone() })
    }

    fn swap(&self, revision: u64, value: &[u8]) -> Result<(), String> {
        let mut content = lock(&self.content);
        if content.as_ref().map_or(0, |found| found.0) == revision {
            *content = Some((revision + 1, value.to_vec()));
        }
        if self.loses_responses { Err("lost".to_owned()) } else { Ok(()) }
    }
}

impl World {
    /// Makes one attempt to join, as a node that has waited long enough to create the key.
    fn join_by_key(&self, id: &str, key: &FakeRegister) -> Result<(), JoinError> {
        let mut delay = KeyCreationDelay(Some(Instant::now()));
        self.joining(id, &settings(&[], 0), |joining| joining.join_by_key(key, &mut delay))
    }

    fn refresh_key(&self, id: &str, key: &FakeRegister) -> Result<(), JoinError> {
        let at = self.at(id);
        discovery::refresh_key(key, at.1.join_state.own(), &at)
    }

    pub(super) fn discovery_round(&self, id: &str, expected: usize, listed: &str) -> RoundOutcome {
        let at = self.at(id);
        let listed: Vec<_> = listed.split_whitespace().map(|host| format!("{host}:2")).collect();
        bootstrap::discovery_round(
            expected,
            &listed,
            bootstrap::BootstrapNode { join_state: &at.1.join_state, host: &at, caller: &at },
        )
    }

    /// Returns the number of members in each cluster.
    pub(super) fn sizes(&self) -> Vec<usize> {
        lock(&self.clusters).iter().map(|cluster| cluster.members.len()).collect()
    }
}

#[test]
fn who_loses_the_race_for_the_key_joins() {
    let (world, key) = (World::of(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    *lock(&key.is_early) = true;
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn the_creator_of_the_key_founds_after_a_lost_response_and_a_crash() {
    let (world, key) =
        (World::of(&["a", "b"]), FakeRegister { loses_responses: true, ..FakeRegister::default() });
    assert_eq!(world.join_by_key("a", &key).unwrap_err().to_string(), "lost");
    world.restart("a", false);
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("gone for good"));
    world.restart("a", true);
    world.join_by_key("a", &key).unwrap();
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn a_deleted_key_returns_before_a_new_node_founds() {
    let (world, key) = (World::of(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    *lock(&key.content) = None;
    let first = world
        .joining("b", &settings(&[], 0), |one| one.join_by_key(&key, &mut KeyCreationDelay(None)));
    assert!(first.unwrap_err().to_string().contains("does not exist"));
    world.refresh_key("a", &key).unwrap();
    world.join_by_key("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn nobody_takes_over_the_key_of_another_cluster() {
    let (world, key) = (World::of(&["a", "b"]), FakeRegister::default());
    world.join_by_key("a", &key).unwrap();
    let before = key.read();
    world.start("a");
    assert!(world.join_by_key("a", &key).is_err(), "the same id and address, but a new disk");
    world.joined("a", &settings(&[], 1)).unwrap();
    assert!(world.refresh_key("a", &key).unwrap_err().to_string().contains("another cluster"));
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("another cluster"));
    assert_eq!(key.read(), before);
    *lock(&key.content) = Some((1, b"[]".to_vec()));
    assert!(world.join_by_key("b", &key).unwrap_err().to_string().contains("describes no node"));
}

#[test]
fn a_node_that_was_admitted_creates_no_key() {
    let (world, key) = (World::of(&["a"]), FakeRegister::default());
    let at = world.at("a");
    at.1.join_state.bind("elsewhere", &at).unwrap();
    assert_eq!(world.join_by_key("a", &key).unwrap_err().to_string(), "the key does not exist");
}

#[test]
fn founders_are_a_majority_of_the_list_and_bind_all_who_answer() {
    let world = World::of(&["a", "b", "c"]);
    for listed in ["", "a b c x y z"] {
        assert!(
            matches!(world.discovery_round("a", 1, listed), RoundOutcome::Waits(_)),
            "{listed}"
        );
    }
    assert_eq!(world.discovery_round("a", 1, "a b c x y [::a] [::b] [::c]"), RoundOutcome::Done);
    assert_eq!(world.sizes(), [3]);
}

#[test]
fn lists_that_share_one_node_give_one_cluster() {
    let world = World::of(&["a", "b", "c", "d", "e"]);
    assert_eq!(world.discovery_round("a", 2, "a b e"), RoundOutcome::Done);
    assert_eq!(world.discovery_round("c", 2, "c d e"), RoundOutcome::Join(vec!["e:2".to_owned()]));
}

#[test]
fn a_new_node_does_not_choose_between_two_clusters() {
    let (world, alone) = (World::of(&["a", "b", "c"]), settings(&[], 1));
    world.joined("a", &alone).and(world.joined("b", &alone)).unwrap();
    assert_eq!(
        world.discovery_round("c", 1, "a b c"),
        RoundOutcome::Waits(JoinError::SeveralClusters)
    );
    let at = world.at("c");
    at.1.join_state.bind(&at.1.join_state.own().incarnation, &at).unwrap();
    assert_eq!(
        world.discovery_round("c", 1, "a b c"),
        RoundOutcome::Waits(JoinError::SeveralClusters),
        "nor a founder"
    );
    let both = ["a:2", "b:2"].map(str::to_owned);
    assert_eq!(
        world.joining("c", &alone, |one| one.join_among(&both, None)),
        Err(JoinError::SeveralClusters)
    );
}
