//! Tests which callers a node recognises, without a network.

use tempfile::TempDir;

use super::*;

const SOCKET: &str = "10.0.0.1:4002";

struct TestNode {
    keys: NodeKeys,
    key: PublicKey,
    dir: TempDir,
}

fn node(id: &str) -> TestNode {
    let dir = tempfile::tempdir().unwrap();
    let keys = NodeKeys::open(dir.path(), format!("{id}:4002"));
    TestNode { key: keys.assign_to(&format!("{id}/1")).unwrap(), keys, dir }
}

fn ring(index: u64, nodes: &[&TestNode]) -> KeyRing {
    let keys = nodes.iter().map(|node| node.key.clone()).collect();
    KeyRing { cluster: "c".to_owned(), at: (0, index), keys, ..KeyRing::default() }
}

/// Returns the proof that `from` makes after calling `address` at `socket`, where `to` answers.
fn proof(from: &TestNode, to: &NodeKeys, address: &str, socket: &str) -> Arc<str> {
    let answer = Hello::deserialize(to.answer_hello(&json!(from.keys.hello()))).unwrap();
    let [proof, _] = from.keys.prove(address, socket.parse().unwrap(), Some(&answer));
    proof.unwrap().1
}

fn check(to: &NodeKeys, proof: &str) -> Proved {
    to.check_headers("c", Some(proof), None, &|| "[::ffff:10.0.0.1]:4002".parse().ok())
}

#[test]
fn a_removal_revokes_a_key_also_after_a_restart() {
    let [a, b] = ["a", "b"].map(node);
    a.keys.set_ring(ring(1, &[&a, &b]));
    let proof = proof(&b, &a.keys, "a:4002", "192.0.2.1:1");
    assert_eq!(check(&a.keys, &proof), Proved::Member);
    a.keys.add_guest(b.key.clone());
    a.keys.set_ring(ring(2, &[&a]));
    let unknown = Proved::UnknownKey { key: b.key, address: "b:4002".to_owned() };
    assert_eq!(check(&a.keys, &proof), unknown);
    let restarted = NodeKeys::open(a.dir.path(), "a:4002".to_owned());
    assert_eq!(restarted.assign_to("a/1"), Some(a.key));
    assert_eq!(check(&restarted, &proof), Proved::Nothing);
}

#[test]
fn a_proof_is_valid_only_for_one_node_at_the_called_address() {
    let [a, b, successor] = ["a", "b", "a"].map(node);
    for receiver in [&a, &successor] {
        receiver.keys.set_ring(ring(1, &[&a, &b, &successor]));
    }
    let by_other_name = proof(&b, &a.keys, "alias:4002", SOCKET);
    assert_eq!(check(&a.keys, &by_other_name), Proved::Member);
    assert_eq!(check(&successor.keys, &by_other_name), Proved::Nothing);
    // A removed node has passed on the answer of `a` as its own.
    let relayed = proof(&b, &a.keys, "removed:4002", "10.0.0.9:4002");
    for invalid in [&*relayed, &b.key, &format!("{}.", b.key), ""] {
        assert_eq!(check(&a.keys, invalid), Proved::Nothing);
    }
}

#[test]
fn a_lagging_node_recognises_a_member_that_it_has_never_seen() {
    let [a, lagging, new] = ["a", "lagging", "new"].map(node);
    lagging.keys.set_ring(ring(1, &[&a, &lagging]));
    let vouchers = Vec::from_iter(a.keys.vouch("c", &new.key, (0, 5)));
    new.keys.set_ring(KeyRing { vouchers, ..ring(9, &[&lagging, &new]) });
    let proof = proof(&new, &lagging.keys, "lagging:4002", SOCKET);
    assert_eq!(check(&lagging.keys, &proof), Proved::Member);
}

#[test]
fn a_copied_directory_gets_its_own_key_under_another_id() {
    let a = node("a");
    a.keys.set_ring(ring(1, &[&a]));
    let copy = NodeKeys::open(a.dir.path(), "b:4002".to_owned());
    assert_ne!(copy.assign_to("b/2"), Some(a.key));
    assert_eq!(copy.ring("c"), None);
}

#[test]
fn a_new_data_directory_uses_the_old_key_only_until_its_own_is_recorded() {
    let a = node("a");
    let new = a.keys.assign_to("a/2").unwrap();
    a.keys.set_ring(ring(1, &[&a]));
    let restarted = NodeKeys::open(a.dir.path(), "a:4002".to_owned());
    assert_eq!(restarted.assign_to("a/2").as_ref(), Some(&new));
    assert!(new != a.key && restarted.hello().unwrap().key == a.key);
    restarted.set_ring(KeyRing { keys: [new.clone()].into(), ..ring(2, &[]) });
    assert_eq!(restarted.hello().unwrap().key, new);
}

#[test]
fn the_shared_key_ends_with_the_upgrade() {
    let (a, shared) = (node("a"), format!("c:{}", os::random_name()));
    let admits = |header| a.keys.check_headers("c", None, header, &|| None) == Proved::Member;
    a.keys.replace_shared_key("c", &shared);
    a.keys.set_ring(KeyRing { is_upgrading: true, ..ring(1, &[&a]) });
    assert!(admits(Some(&shared)) && !admits(None) && a.dir.path().join("cluster.key").exists());
    a.keys.set_ring(ring(2, &[&a]));
    a.keys.replace_shared_key("c", &shared);
    assert!(!admits(Some(&shared)) && !admits(None) && a.keys.can_refuse("c"));
    assert!(a.keys.shared_key().is_none() && !a.dir.path().join("cluster.key").exists());
}
