//! The call `greet`: the join of a member that restarts with `-join` and has not changed.
//!
//! rqlite counts such a restart as a join request that the leader ignores, and tools watch these
//! counters. A real `join` could undo a removal that is under way, so this call changes nothing.
//! Its request is that of `join`. Its response is `{}` or `{"leader":"host:port"}`.

use std::io;
use std::sync::Arc;

use serde_json::{Value, json};

use super::calls::{Door, Doorstep};
use super::{Caller, Known};
use crate::os;
use crate::stats::{self, Stat};

/// Greets the leader once, on a thread of its own, because a dead address must delay nothing.
pub(super) fn start(
    node: &Arc<impl Door + Caller + Send + 'static>,
    doorstep: &Doorstep,
    addresses: &[String],
) -> io::Result<()> {
    if addresses.is_empty() || Known::of(doorstep.own(), &node.membership()) != Known::AsItIs {
        return Ok(());
    }
    let (node, question, addresses) =
        (Arc::clone(node), doorstep.introduction(), addresses.to_vec());
    let greet = move || {
        let call = |address: &str| node.call(address, "greet", &question).ok();
        let answer = addresses.iter().find_map(|address| call(address))?;
        call(answer["leader"].as_str()?)
    };
    os::spawn("greeting", greet).map(drop)
}

/// Counts the greeting if this node leads the caller's cluster. A follower names the leader.
pub(super) fn answer(question: &Value, doorstep: &Doorstep, door: &dyn Door) -> Value {
    let membership = door.membership();
    let is_listed = membership.members.keys().any(|id| question["member"]["id"] == *id);
    let leader = door.leader().filter(|_| is_listed && question["cluster"] == membership.cluster);
    match leader.and_then(|id| membership.members.get(&id)) {
        Some(leader) if leader.id == doorstep.own().id => stats::add(Stat::IgnoredJoins, 1),
        Some(leader) => return json!({ "leader": leader.raft_address }),
        None => {}
    }
    json!({})
}
