//! The `ps` command lists the work that is running in the cluster, such as queries, writes and
//! backups. The `kill` command cancels one of these operations.

use std::io::Write as _;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::write_aligned;
use crate::api::running::messages::{KilledWork, WorkList, WorkRow};
use crate::client::answers;
use crate::client::connection::{CallBody, ClientCall, SideEffect};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::terminal;
use crate::common::duration;

const PS_DETAILS: &str = "\
Queries all members, and works without a leader. Text values, blobs and parameters are hidden.
Listing other users' operations requires the kill permission. See quorlite help operations.

Example:
  quorlite ps --json";

const KILL_DETAILS: &str = "\
Exit status 0 guarantees that the operation commits nothing, and its client receives an error. The
status is 1 if the operation has already finished or is committing. Killing another user's operation
requires the kill permission.

Example:
  quorlite kill 3fa9c41e-17";

#[derive(Debug, clap::Args)]
#[command(after_help = PS_DETAILS)]
pub(in crate::client) struct PsCommand {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = KILL_DETAILS)]
pub(in crate::client) struct KillCommand {
    /// The id of the operation, as ps or doctor prints it
    id: String,
}

impl PsCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let WorkList { work: operations, leader, unknown, .. } =
            request(ClientCall::get("ps"), session)?;
        if self.json {
            operations.iter().try_for_each(|work| writeln!(session.output, "{}", json!(work)))?;
        } else {
            let head = ["id", "node", "user", "age", "kind", "state", "sql"];
            let mut rows = vec![head.map(str::to_owned).to_vec()];
            rows.extend(operations.iter().map(cells));
            write_aligned(&mut session.output, &rows)?;
        }
        session.output.flush()?;
        // `unknown` maps each node whose work could not be listed to the reason.
        for (node, reason) in &unknown {
            terminal::print_error(format_args!("the work of node {node} is missing: {reason}"));
        }
        match leader {
            Some(leader) if unknown.contains_key(&leader) => {
                Err(Failure::not_ready(format!("node {leader} leads, so the list has no writes")))
            }
            _ => Ok(()),
        }
    }
}

impl KillCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let target = format!("kill?id={}", utf8_percent_encode(&self.id, NON_ALPHANUMERIC));
        let KilledWork { killed } =
            request(ClientCall::post(&target, CallBody::Empty, SideEffect::Some), session)?;
        let kind = killed.first().ok_or_else(Failure::not_of_this_api)?.kind.as_str();
        let outcome =
            if matches!(kind, "query" | "backup") { "" } else { "; nothing of it is written" };
        session.terminal.remark(format_args!("killed the {kind} {}{outcome}", self.id));
        Ok(())
    }
}

fn request<T: DeserializeOwned>(call: ClientCall<'_>, session: &mut Session) -> Result<T, Failure> {
    let response = session.client.send(call)?;
    answers::read(&response.json()?)
}

fn cells(work: &WorkRow) -> Vec<String> {
    let tenths = u64::try_from(work.age_ms).unwrap_or(0) / 100;
    let age = duration::print(Duration::from_millis(tenths * 100));
    let state = work.state.clone() + if work.blocks_writes { ",blocking" } else { "" };
    let description = if work.sql.is_empty() { &work.detail } else { &work.sql };
    let user = work.user.as_deref().unwrap_or("-");
    let cells: [&str; 7] = [&work.id, &work.node, user, &age, &work.kind, &state, description];
    // Remove control characters, because other users choose the names in the SQL.
    cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
}
