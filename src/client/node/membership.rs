//! The commands that change the members of a cluster or its leader, and the `snapshot` command.
//!
//! `remove`, `promote`, `demote` and `stepdown` are ordinary Raft operations. `takeover` is a
//! manual failover, which turns one surviving node into a cluster of its own, and `rejoin` later
//! brings the other nodes into that cluster. These two first check that the node would accept the
//! operation, then start it and poll until it has finished.

use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::cluster::messages::{
    ListedMember, MemberList, RecoveryResponse, RecoveryStage, RemovalResponse,
};
use crate::client::answers::read;
use crate::client::command_line::values::{BadValue, read_duration};
use crate::client::connection::{CallBody, ClientCall, SideEffect};
use crate::client::failure::{Failure, Status};
use crate::client::session::{self, Session};
use crate::client::terminal::warn;
use crate::common::os;

/// Lists the members, with a short timeout for nodes that are down.
const MEMBERS: &str = "nodes?ver=2&nonvoters&timeout=1s";

/// Timeout for a follower to learn of a new leader, which normally takes a second or two.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How many times `stepdown` is repeated if a node other than the requested one wins the election.
/// That is rare, unless the requested node cannot win.
const STEPDOWN_RETRIES_MAX: u32 = 2;

/// The polling interval while waiting for a new leader.
const POLL_EVERY: Duration = Duration::from_millis(100);

const RECOVERY_HELP: &str = "Acts only on the node given with -H. See quorlite help cluster.";

#[derive(Debug, clap::Args)]
pub(in crate::client) struct RemoveCommand {
    /// The node's id, as `quorlite nodes --all` shows it
    #[arg(value_name = "NODE_ID")]
    id: String,
    /// Remove the node even if too few of the other nodes are reachable for a quorum
    #[arg(long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct RoleCommand {
    /// The node's id, as `quorlite nodes --all` shows it
    #[arg(value_name = "NODE_ID")]
    id: String,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct StepdownCommand {
    /// The new leader [default: any]
    #[arg(value_name = "NODE_ID")]
    id: Option<String>,
    /// Wait until another node is the leader
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct SnapshotCommand {
    /// The number of log entries to keep [default: 0]
    #[arg(long, value_name = "N", value_parser = read_count)]
    trailing_logs: Option<u64>,
}

impl RemoveCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        // Servers report success for an unknown id, so catch typos here.
        match session.client.fetch(MEMBERS) {
            Ok(members) if let Some(ids) = members_if_missing(&members, &self.id) => {
                let text = format!("the cluster has no node {}. Its ids are: {ids}", self.id);
                return Err(Failure::refused(text));
            }
            // A user may have permission to remove nodes but not to list them.
            Err(failure) if failure.status != Status::Unauthorised => return Err(failure),
            Ok(_) | Err(_) => {}
        }
        let target = if self.force { "remove?force" } else { "remove" };
        let body = json!({ "id": self.id }).to_string();
        let call = ClientCall::post(target, CallBody::Json(body.as_bytes()), SideEffect::Some);
        let response =
            session.client.send(ClientCall { method: "DELETE", ..call })?.successful()?;
        if let Ok(RemovalResponse { warning }) = serde_json::from_slice(&response.bytes()?) {
            warn(format_args!("{warning}"));
        }
        Ok(())
    }
}

impl RoleCommand {
    /// `route` is `promote` or `demote`.
    pub(in crate::client) fn run(&self, session: &mut Session, route: &str) -> Result<(), Failure> {
        let body = json!({ "id": self.id }).to_string();
        let response = session.client.post(route, body.as_bytes(), SideEffect::Some)?;
        response.successful().map(drop)
    }
}

impl StepdownCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let target = if self.wait { "leader?wait" } else { "leader" };
        let body = self.id.as_ref().map_or_else(|| json!({}), |id| json!({ "id": id }));
        let before = if self.wait { leader(session)? } else { None };
        let Some(mut leader) = before else { return send_change(session, target, &body) };
        for _ in 0..=STEPDOWN_RETRIES_MAX {
            send_change(session, target, &body)?;
            let Some(winner) = self.wait_for_new_leader(session, &leader)? else { return Ok(()) };
            leader = winner;
        }
        let text = format!("the node {leader} was elected instead (see quorlite nodes)");
        Err(Failure::not_ready(text))
    }

    /// Polls until the connected node knows the new leader, which it may learn later than other
    /// nodes. Returns the leader's id if it is not the requested node, and `None` on success.
    fn wait_for_new_leader(
        &self,
        session: &mut Session,
        before: &str,
    ) -> Result<Option<String>, Failure> {
        let began = Instant::now();
        let time = session.client.settings().timeout.min(NEW_LEADER_TIMEOUT);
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
                return Err(Failure::not_ready(text));
            }
            sleep(POLL_EVERY);
        }
    }
}

/// Returns the leader's id, or `None` if the user lacks the permission.
fn leader(session: &mut Session) -> Result<Option<String>, Failure> {
    match session.client.fetch("leader") {
        Ok(leader) => match read(&leader)? {
            ListedMember { id, .. } if id.is_empty() => Err(Failure::not_of_this_api()),
            ListedMember { id, .. } => Ok(Some(id)),
        },
        Err(failure) if failure.status == Status::Unauthorised => Ok(None),
        Err(failure) => Err(failure),
    }
}

impl SnapshotCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let keep = self.trailing_logs.map(|count| format!("?trailing_logs={count}"));
        let target = format!("snapshot{}", keep.unwrap_or_default());
        let response =
            session.client.send(ClientCall::post(&target, CallBody::Empty, SideEffect::None))?;
        if response.status == 204 {
            session.terminal.remark("the log has nothing to truncate");
        }
        response.successful().map(drop)
    }
}

fn send_change(session: &mut Session, target: &str, body: &Value) -> Result<(), Failure> {
    let body = body.to_string();
    let call = ClientCall::post(target, CallBody::Json(body.as_bytes()), SideEffect::Some);
    session.client.send(call)?.successful().map(drop)
}

fn read_count(text: &str) -> Result<u64, BadValue> {
    text.parse().map_err(|_| BadValue::Not("a number of entries such as 1000"))
}

/// Returns the members' ids and addresses for an error message, if `id` is certainly not a member.
fn members_if_missing(members: &Value, id: &str) -> Option<String> {
    let MemberList { nodes, absent, .. } = read(members).ok()?;
    let described = |node: &ListedMember| match &node.api_addr {
        Some(address) => format!("{} (at {address})", node.id),
        None => node.id.clone(),
    };
    let is_missing = nodes.iter().map(|node| &node.id).chain(&absent).all(|known| known != id);
    is_missing.then(|| nodes.iter().map(described).collect::<Vec<_>>().join(", "))
}

#[derive(Debug, clap::Args)]
#[command(after_help = format!("{RECOVERY_HELP}\n\nExample: quorlite takeover -H db2"))]
pub(in crate::client) struct TakeoverCommand {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    wait_option: WaitOption,
}

#[derive(Debug, clap::Args)]
#[command(after_help = format!("{RECOVERY_HELP}\n\nExample: quorlite rejoin -H db1"))]
pub(in crate::client) struct RejoinCommand {
    #[command(flatten)]
    wait_option: WaitOption,
}

#[derive(Debug, clap::Args)]
struct WaitOption {
    /// Wait up to this long for the node to serve again
    #[arg(long, value_name = "DURATION", value_parser = read_duration, default_value = "10m")]
    wait: Duration,
}

impl TakeoverCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let plan = plan(session, "takeover")?;
        let warning = plan.warning.as_deref().ok_or_else(Failure::not_of_this_api)?;
        if self.yes {
            session.terminal.remark(warning);
        } else if session::is_interactive()? {
            session::confirm(warning)?;
        } else {
            let text =
                format!("{warning}\nNothing was changed. Without a terminal, confirm with --yes");
            return Err(Failure::usage(text));
        }
        let id = start_and_wait(session, "takeover", self.wait_option.wait)?.id;
        session.terminal.remark(format_args!(
            "node {id} has taken over; run `quorlite rejoin` on each other node when it is back, \
             unless it rejoins by itself"
        ));
        Ok(())
    }
}

impl RejoinCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        plan(session, "rejoin")?;
        let RecoveryResponse { id, lost_settings, file, .. } =
            start_and_wait(session, "rejoin", self.wait_option.wait)?;
        if let Some(lost) = lost_settings {
            warn(lost);
        }
        session.terminal.remark(format_args!("node {id} has rejoined; its former data is in"));
        Ok(writeln!(session.output, "{}", file.ok_or_else(Failure::not_of_this_api)?)?)
    }
}

/// Asks the node what a takeover or rejoin would do, and fails if it would refuse. From here on,
/// the client uses only this node.
fn plan(session: &mut Session, operation: &str) -> Result<RecoveryResponse, Failure> {
    session.client.pin_node();
    let response = session.client.get(operation)?;
    let plan: RecoveryResponse = read(&response.json()?)?;
    plan.refusal.as_deref().map(Failure::refused).map_or(Ok(plan), Err)
}

/// Starts a takeover or rejoin and waits until it has finished. Returns the response with which the
/// node accepted it.
fn start_and_wait(
    session: &mut Session,
    operation: &str,
    wait: Duration,
) -> Result<RecoveryResponse, Failure> {
    let accepted: RecoveryResponse =
        read(&session.client.post(operation, b"", SideEffect::Some)?.json()?)?;
    let _spinner = session.terminal.spinner("waiting for the node");
    let began = Instant::now();
    while began.elapsed() < wait {
        sleep(os::poll_pause(began));
        // The node does not respond while it restarts.
        let Ok(state) = session.client.fetch(operation) else { continue };
        let RecoveryResponse { progress, failure, .. } = read(&state).unwrap_or_default();
        match progress {
            Some(RecoveryStage::Running) => {}
            Some(RecoveryStage::Done) => return Ok(accepted),
            Some(RecoveryStage::Failed) => {
                return Err(Failure::refused(failure.unwrap_or_default()));
            }
            Some(RecoveryStage::Unknown) | None => break,
        }
    }
    let text = format!(
        "the node has accepted the {operation}, but has not confirmed that it is complete: see \
         `quorlite ready` and the node's log. {}",
        accepted.warning.unwrap_or_default()
    );
    Err(Failure::new(Status::Unknown, text))
}
