//! `quorlite history --forget`: erases the undo log and all other deleted data from the members of
//! the cluster, or fails and reports what remains.

use std::io::Write as _;
use std::time::Duration;

use serde_json::Value;

use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::session::{self, Session};
use crate::client::terminal::warn;

/// The leader reads the whole database before it responds.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// Asks the user for confirmation if the client runs interactively.
pub(crate) fn confirm(session: &Session) -> Result<(), Failure> {
    if !session::is_interactive()? {
        return Ok(());
    }
    session::confirm(&format!(
        "This erases deleted data, the undo log and the database from before the last restore on \
         all members of the cluster of {}. Earlier writes can then be reverted only from backups \
         and archives.",
        session.client.node()
    ))
}

pub(crate) fn run(prints_json: bool, session: &mut Session) -> Result<(), Failure> {
    let target = format!("db/archive/forget?timeout={}s", WAIT_MAX.as_secs());
    let call = ClientCall::post(&target, CallBody::Empty, SideEffect::Some)
        .with_timeout(TimeoutPolicy::WhileAlive(WAIT_MAX));
    let response = session.client.send(call)?;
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
            .remark(format_args!("node {member} has erased its old data up to entry {entry}"));
    }
    if !texts("pending").is_empty() {
        return Err(Failure::refused(format!(
            "deleted data remains in the cluster. Solve these problems, and try again:\n  {}",
            texts("problems").join("\n  ")
        )));
    }
    warn(format_args!("deleted data may still be in:\n  {}", texts("remains").join("\n  ")));
    Ok(())
}
