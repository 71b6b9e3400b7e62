//! The `remove`, `promote`, `demote`, `stepdown` and `snapshot` commands.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fetch;
use crate::client::connection::{Body, Call, Effect, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::values::BadValue;

/// Lists the members, with a short timeout for nodes that are down.
const MEMBERS: &str = "nodes?ver=2&nonvoters&timeout=1s";

/// Timeout for a follower to learn of a new leader, which normally takes a second or two.
const HEARD_MAX: Duration = Duration::from_secs(10);

/// How often a third node that wins the election is asked to step down too. That is rare, unless
/// the named node cannot win.
const PASSED_ON_MAX: u32 = 2;

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Remove {
    /// The node's id, as `quorlite nodes --all` shows it
    #[arg(value_name = "NODE_ID")]
    id: String,
    /// Remove it even if too few of the other nodes are reachable for a quorum
    #[arg(long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Assign {
    /// The node's id, as `quorlite nodes --all` shows it
    #[arg(value_name = "NODE_ID")]
    id: String,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Stepdown {
    /// The new leader [default: any]
    #[arg(value_name = "NODE_ID")]
    id: Option<String>,
    /// Wait until another node is the leader
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Snapshot {
    /// Entries of the log to keep [default: 0]
    #[arg(long, value_name = "N", value_parser = read_count)]
    trailing_logs: Option<u64>,
}

impl Remove {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        // Servers report success for an unknown id, so catch typos here.
        match fetch(&mut session.client, MEMBERS) {
            Ok(members) if !has_member(&members, &self.id) => {
                let text =
                    format!("the cluster has no node {} (see quorlite nodes --all)", self.id);
                return Err(Failure::refused(text));
            }
            // A user may have permission to remove nodes but not to list them.
            Err(failure) if failure.status != Status::Unauthorised => return Err(failure),
            Ok(_) | Err(_) => {}
        }
        let target = if self.force { "remove?force" } else { "remove" };
        order(session, "DELETE", target, &json!({ "id": self.id }), Effect::Some)
    }
}

impl Assign {
    /// `route` is `promote` or `demote`.
    pub(in crate::client) fn run(&self, session: &mut Session, route: &str) -> Result<(), Failure> {
        let body = json!({ "id": self.id }).to_string();
        let answer = session.client.send(Call {
            method: "POST",
            target: route,
            headers: &[],
            body: Body::Json(body.as_bytes()),
            effect: Effect::Some,
            patience: Patience::Whole,
        })?;
        if answer.status == 404 {
            let text =
                format!("{route} needs Quorlite 0.3.0 or later on this node and on the leader");
            return Err(Failure::refused(text));
        }
        answer.successful().map(drop)
    }
}

impl Stepdown {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let target = if self.wait { "leader?wait" } else { "leader" };
        let body = self.id.as_ref().map_or_else(|| json!({}), |id| json!({ "id": id }));
        let before = if self.wait { leader(session)? } else { None };
        order(session, "POST", target, &body, Effect::Some)?;
        let Some(mut before) = before else { return Ok(()) };
        for _ in 0..PASSED_ON_MAX {
            let Some(third) = self.wait_for_other(session, &before)? else { return Ok(()) };
            order(session, "POST", target, &body, Effect::Some)?;
            before = third;
        }
        let Some(third) = self.wait_for_other(session, &before)? else { return Ok(()) };
        let text = format!("the node {third} was elected instead (see quorlite nodes)");
        Err(Failure::new(Status::NotReady, text))
    }

    /// Polls until the current node knows the new leader. It may learn later than other nodes.
    /// Returns the leader's id if it is not the one that was asked for.
    fn wait_for_other(
        &self,
        session: &mut Session,
        before: &str,
    ) -> Result<Option<String>, Failure> {
        let began = Instant::now();
        let time = session.client.settings().timeout.min(HEARD_MAX);
        loop {
            match leader(session) {
                Ok(None) => return Ok(None),
                Ok(Some(now)) if self.id.as_ref() == Some(&now) => return Ok(None),
                Ok(Some(now)) if now != before => return Ok(self.id.is_some().then_some(now)),
                Ok(Some(_)) => {}
                Err(failure) if failure.status == Status::NotReady => {}
                Err(failure) => return Err(failure),
            }
            if began.elapsed() >= time {
                let text =
                    "the stepdown was accepted, but no other node leads yet (see quorlite leader)";
                return Err(Failure::new(Status::NotReady, text));
            }
            sleep(POLL_EVERY);
        }
    }
}

/// Returns the leader's id, or `None` if the user lacks the permission.
fn leader(session: &mut Session) -> Result<Option<String>, Failure> {
    match fetch(&mut session.client, "leader") {
        Ok(leader) => {
            leader["id"].as_str().map(|id| Some(id.to_owned())).ok_or_else(Failure::not_of_this_api)
        }
        Err(failure) if failure.status == Status::Unauthorised => Ok(None),
        Err(failure) => Err(failure),
    }
}

impl Snapshot {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let target = self.trailing_logs.map_or_else(
            || "snapshot".to_owned(),
            |count| format!("snapshot?trailing_logs={count}"),
        );
        let answer = session.client.send(Call {
            method: "POST",
            target: &target,
            headers: &[],
            body: Body::Empty,
            effect: Effect::None,
            patience: Patience::Whole,
        })?;
        if answer.status == 204 {
            session.terminal.remark("the log has nothing to cut");
        }
        answer.successful().map(drop)
    }
}

fn order(
    session: &mut Session,
    method: &'static str,
    target: &str,
    body: &Value,
    effect: Effect,
) -> Result<(), Failure> {
    let (body, patience) = (body.to_string(), Patience::Whole);
    let body = Body::Json(body.as_bytes());
    session
        .client
        .send(Call { method, target, headers: &[], body, effect, patience })?
        .successful()?;
    Ok(())
}

fn read_count(text: &str) -> Result<u64, BadValue> {
    text.parse().map_err(|_| BadValue::Not("a number of entries such as 1000"))
}

fn has_member(members: &Value, id: &str) -> bool {
    members["nodes"].as_array().is_none_or(|nodes| nodes.iter().any(|node| node["id"] == id))
}
