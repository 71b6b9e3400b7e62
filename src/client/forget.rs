//! `quorlite history --forget`: deletes the undo log on all members of the cluster.
//!
//! The undo log holds the old contents of changed pages, from which a node can show or revert
//! recent writes without a backup. It therefore also retains deleted data.

use std::io::Write as _;

use serde_json::Value;

use super::connection::{CallBody, ClientCall, SideEffect};
use super::failure::{Failure, Status};
use super::session::{self, Session};
use super::terminal::warn;

/// Asks the user for confirmation if the client runs interactively.
pub(super) fn confirm(session: &Session) -> Result<(), Failure> {
    if !session::is_interactive()? {
        return Ok(());
    }
    session::confirm(&format!(
        "This deletes the undo log on all members of the cluster of {}. Earlier writes can then be \
         reverted only from backups and archives.",
        session.client.node()
    ))
}

pub(super) fn run(prints_json: bool, session: &mut Session) -> Result<(), Failure> {
    let call = ClientCall::post("db/archive/forget", CallBody::Empty, SideEffect::Some);
    let response = session.client.send(call)?;
    if response.lacks_route() {
        return Err(Failure::refused(format!(
            "nothing was forgotten: {} or its leader is an older release, or is not quorlited. \
             Upgrade all nodes",
            session.client.node()
        )));
    }
    let answer = response.json().map_err(|mut failure| {
        if failure.status == Status::Unauthorised {
            failure.text += ". Forgetting needs the permission settings";
        }
        failure
    })?;
    let entry = answer["entry"].as_u64().ok_or_else(Failure::not_of_this_api)?;
    let texts = |key: &str| -> Vec<&str> {
        answer[key].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    };
    if prints_json {
        writeln!(session.output, "{answer}")?;
        session.output.flush()?;
    }
    for member in texts("forgotten") {
        session
            .terminal
            .remark(format_args!("node {member} has deleted its undo log up to entry {entry}"));
    }
    for member in texts("pending") {
        warn(format_args!(
            "node {member} has not confirmed it; it deletes its undo log as soon as it is back"
        ));
    }
    warn(format_args!("deleted data may still be in:\n  {}", texts("remains").join("\n  ")));
    Ok(())
}
