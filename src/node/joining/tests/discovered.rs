//! Discovery makes one cluster, whatever the service lists, loses or keeps too long.

use std::time::Instant;

use super::*;
use crate::node::Register;
use crate::node::joining::finding::{self, Vacancy};

#[derive(Default)]
struct Key {
    content: Mutex<Option<(u64, Vec<u8>)>>,
    /// The next read finds nothing, as if it had come just before the last write.
    is_early: Mutex<bool>,
    loses_responses: bool,
}

impl Register for Key {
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
    /// Makes an attempt as a node that has waited long enough.
    fn enter(&self, id: &str, key: &Key) -> Result<(), Setback> {
        let mut vacancy = Vacancy(Some(Instant::now()));
        self.joining(id, &settings(&[], 0), |joining| joining.enter(key, &mut vacancy))
    }

    fn tend(&self, id: &str, key: &Key) -> Result<(), Setback> {
        let at = self.at(id);
        finding::tend(key, at.1.doorstep.own(), &at)
    }

    pub(super) fn open_round(&self, id: &str, expected: usize, listed: &str) -> Round {
        let at = self.at(id);
        let listed: Vec<_> = listed.split_whitespace().map(|host| format!("{host}:2")).collect();
        founding::open_round(
            expected,
            &listed,
            founding::Founding { doorstep: &at.1.doorstep, door: &at, caller: &at },
        )
    }

    pub(super) fn sizes(&self) -> Vec<usize> {
        lock(&self.clusters).iter().map(|cluster| cluster.members.len()).collect()
    }
}

#[test]
fn who_loses_the_race_for_the_key_joins() {
    let (world, key) = (World::of(&["a", "b"]), Key::default());
    world.enter("a", &key).unwrap();
    *lock(&key.is_early) = true;
    world.enter("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn the_creator_of_the_key_founds_after_a_lost_response_and_a_crash() {
    let (world, key) = (World::of(&["a", "b"]), Key { loses_responses: true, ..Key::default() });
    assert_eq!(world.enter("a", &key).unwrap_err().to_string(), "lost");
    world.restart("a", false);
    assert!(world.enter("b", &key).unwrap_err().to_string().contains("gone for good"));
    world.restart("a", true);
    world.enter("a", &key).unwrap();
    world.enter("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn a_deleted_key_returns_before_a_new_node_founds() {
    let (world, key) = (World::of(&["a", "b"]), Key::default());
    world.enter("a", &key).unwrap();
    *lock(&key.content) = None;
    let first = world.joining("b", &settings(&[], 0), |one| one.enter(&key, &mut Vacancy(None)));
    assert!(first.unwrap_err().to_string().contains("does not exist"));
    world.tend("a", &key).unwrap();
    world.enter("b", &key).unwrap();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn nobody_takes_over_the_key_of_another_cluster() {
    let (world, key) = (World::of(&["a", "b"]), Key::default());
    world.enter("a", &key).unwrap();
    let before = key.read();
    world.start("a");
    assert!(world.enter("a", &key).is_err(), "the same id and address, but a new disk");
    world.joined("a", &settings(&[], 1)).unwrap();
    assert!(world.tend("a", &key).unwrap_err().to_string().contains("another cluster"));
    assert!(world.enter("b", &key).unwrap_err().to_string().contains("another cluster"));
    assert_eq!(key.read(), before);
    *lock(&key.content) = Some((1, b"[]".to_vec()));
    assert!(world.enter("b", &key).unwrap_err().to_string().contains("describes no node"));
}

#[test]
fn a_node_that_was_admitted_creates_no_key() {
    let (world, key) = (World::of(&["a"]), Key::default());
    let at = world.at("a");
    at.1.doorstep.adopt("elsewhere", &at).unwrap();
    assert_eq!(world.enter("a", &key).unwrap_err().to_string(), "the key does not exist");
}

#[test]
fn founders_are_a_majority_of_the_list_and_bind_all_who_answer() {
    let world = World::of(&["a", "b", "c"]);
    for listed in ["", "a b c x y z"] {
        assert!(matches!(world.open_round("a", 1, listed), Round::Waits(_)), "{listed}");
    }
    assert_eq!(world.open_round("a", 1, "a b c x y [::a] [::b] [::c]"), Round::Done);
    assert_eq!(world.sizes(), [3]);
}

#[test]
fn lists_that_share_one_node_give_one_cluster() {
    let world = World::of(&["a", "b", "c", "d", "e"]);
    assert_eq!(world.open_round("a", 2, "a b e"), Round::Done);
    assert_eq!(world.open_round("c", 2, "c d e"), Round::Join(vec!["e:2".to_owned()]));
}

#[test]
fn a_new_node_does_not_choose_between_two_clusters() {
    let (world, alone) = (World::of(&["a", "b", "c"]), settings(&[], 1));
    world.joined("a", &alone).and(world.joined("b", &alone)).unwrap();
    assert_eq!(world.open_round("c", 1, "a b c"), Round::Waits(Setback::SeveralClusters));
    let at = world.at("c");
    at.1.doorstep.adopt(&at.1.doorstep.own().incarnation, &at).unwrap();
    assert_eq!(
        world.open_round("c", 1, "a b c"),
        Round::Waits(Setback::SeveralClusters),
        "nor a founder"
    );
    let both = ["a:2", "b:2"].map(str::to_owned);
    assert_eq!(
        world.joining("c", &alone, |one| one.join_among(&both, None)),
        Err(Setback::SeveralClusters)
    );
}
