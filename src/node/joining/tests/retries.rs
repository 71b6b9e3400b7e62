//! Tests that founding a cluster continues after failed attempts, and that removed nodes stay out
//! and do not block other nodes.

use super::*;
use crate::node::joining::discovery::{Discovery, List};

/// A caller whose closure decides the outcome of each call.
struct ScriptedCaller<F>(F);

impl<F: Sync + Fn(&str, &str, &Value) -> Result<Value, JoinError>> PeerCaller
    for ScriptedCaller<F>
{
    fn call(&self, address: &str, name: &str, question: &Value) -> Result<Value, JoinError> {
        self.0(address, name, question)
    }
}

struct FixedList(&'static str);

impl List for FixedList {
    fn addresses(&self) -> Result<Vec<String>, String> {
        Ok(self.0.split(' ').map(|host| format!("{host}:2")).collect())
    }
}

impl World {
    fn round_through(
        &self,
        id: &str,
        listed: &'static str,
        call: impl Sync + Fn(&str, &str, &Value) -> Result<Value, JoinError>,
    ) -> RoundOutcome {
        let (fake_host, listed) = (self.host(id), FixedList(listed).addresses().unwrap());
        bootstrap::discovery_round(
            3,
            &listed,
            bootstrap::BootstrapNode {
                join_state: &fake_host.1.join_state,
                host: &fake_host,
                caller: &ScriptedCaller(call),
            },
        )
    }

    /// Runs a founder's round in which the claim to the address `lost` fails.
    fn fail_claim(&self, id: &str, listed: &'static str, lost: &str) {
        let round = self.round_through(id, listed, |address, name, question| {
            if (address, name) == (lost, "claim") {
                return Err(refused("lost"));
            }
            self.host(id).call(address, name, question)
        });
        assert_eq!(round, RoundOutcome::Waits(refused("lost")));
    }

    pub(super) fn three_node_cluster() -> Self {
        let world = Self::with_nodes(&["a", "b", "c"]);
        assert_eq!(world.round("a", 3), RoundOutcome::Done);
        world
    }

    fn remove(&self, id: &str) {
        self.host("a")
            .change(ChangeRequest::Remove { id: id.to_owned(), is_forced: false })
            .unwrap();
    }

    fn leave(&self, id: &str) -> Result<(), LeaveError> {
        let leave = |joiner: &Joiner<'_>| {
            joiner.leave_marker.leave(joiner.join_state, joiner.host, joiner.caller)
        };
        self.with_joiner(id, &settings(&[], 0), leave)
    }

    fn rediscover(&self, id: &str) {
        let discovery = Some(Discovery::List(Arc::new(FixedList("a b c"))));
        self.join_and_check(id, &ClusterSettings { discovery, ..settings(&[], 3) }).unwrap();
    }
}

#[test]
fn founders_whose_claims_failed_yield_to_a_smaller_id() {
    for is_discovered in [false, true] {
        let ids = ["a", "b", "c", "d", "e", "f", "g"];
        let world = World::with_nodes(&ids);
        world.fail_claim("b", "b d f", "f:2");
        world.fail_claim("c", "c e g", "g:2");
        for id in ids {
            world.restart(id, true);
        }
        for id in ids.repeat(2) {
            if is_discovered {
                world.discovery_round(id, 3, "a b c d e f g");
            } else {
                world.round(id, 7);
            }
        }
        assert_eq!(world.cluster_sizes(), [7]);
    }
}

#[test]
fn a_node_stays_bound_while_its_founder_is_silent() {
    let world = World::with_nodes(&["a", "b", "c", "d"]);
    world.fail_claim("b", "b c d", "d:2");
    world.restart("b", false);
    world.round("c", 3);
    assert!(
        matches!(world.round("a", 3), RoundOutcome::Waits(JoinError::BoundElsewhere(id)) if id == "c")
    );
}

#[test]
fn a_node_stays_bound_if_its_founder_tries_again_during_the_poll() {
    let world = World::with_nodes(&["a", "b", "c"]);
    world.fail_claim("a", "a b c", "c:2");
    world.discovery_round("a", 3, "a");
    assert_eq!(world.host("a").1.join_state.cluster(), None, "it gave up");
    world.round_through("b", "a b c", |address, name, question| {
        if address == "c:2" {
            world.fail_claim("a", "a b c", "c:2");
        }
        world.host("b").call(address, name, question)
    });
    assert!(world.host("b").1.join_state.cluster().is_some());
}

#[test]
fn a_new_voter_tries_every_member_and_those_with_a_leader_first() {
    let world = World::three_node_cluster();
    world.start("d");
    let round = world.round_through("d", "a b c d", |address, name, question| {
        let mut answer = world.host("d").call(address, name, question)?;
        if address == "a:2" {
            answer["leader"] = Value::Null;
        }
        Ok(answer)
    });
    assert_eq!(round, RoundOutcome::Join(["b:2", "c:2", "a:2"].map(str::to_owned).into()));
}

#[test]
fn neither_leaving_nor_discovery_undoes_a_removal() {
    let world = World::three_node_cluster();
    world.remove("c");
    assert_eq!(world.leave("c").unwrap_err().to_string(), "it was removed before");
    world.rediscover("c");
    assert_eq!(world.cluster_sizes(), [2]);
    world.join_and_check("c", &settings(&["a:2"], 0)).unwrap();
    assert_eq!(world.cluster_sizes(), [3], "-join asks for it");
}

#[test]
fn a_node_without_a_leader_has_not_left() {
    let world = World::with_nodes(&["a"]);
    assert_eq!(world.leave("a").unwrap_err().to_string(), "leader not found");
    assert!(!LeaveMarker::read(world.host("a").1.directory.path()).is_returning());
}

#[test]
fn a_node_that_stops_again_before_it_is_back_still_returns() {
    let world = World::three_node_cluster();
    world.leave("c").unwrap();
    world.leave("c").unwrap_err();
    assert_eq!(world.cluster_sizes(), [2]);
    world.rediscover("c");
    assert_eq!(world.cluster_sizes(), [3]);
}

#[test]
fn an_old_directory_never_replaces_its_successor() {
    let world = World::three_node_cluster();
    let mut question = json!(world.host("c").1.join_state.introduction());
    world.start("c");
    world.join_and_check("c", &settings(&["a:2"], 0)).unwrap();
    world.restart("c", false);
    for (known, left) in [(false, false), (false, true), (true, false), (true, true)] {
        (question["known"], question["left"]) = (known.into(), left.into());
        let ask = |address| world.host("c").call(address, "join", &question);
        assert!(ask("a:2").unwrap_err().to_string().contains("was removed"), "{question}");
        assert_eq!(ask("b:2").unwrap()["leader"], "a:2");
    }
}
