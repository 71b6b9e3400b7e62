//! The `undo` command, which brings back the database that the last upload of a SQLite file
//! replaced.
//!
//! Each node keeps that previous database. The command fetches its description, asks for
//! confirmation, and then requests the load with the description's ETag, so that it loads only what
//! the user has seen. All writes since the upload are reverted too.

use std::io::Write as _;

use serde::Deserialize;
use serde_json::Value;

use super::upload::LOAD_TIMEOUT;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::session::{self, Session};
use crate::client::terminal::warn;
use crate::common::util::advice::advice;
use crate::engine::db::history::later_writes::LaterWrites;

/// Help text below the options.
const DETAILS: &str = "\
When a SQLite file replaces the database, each node keeps the previous database. undo loads it
again, which discards all later writes, and reports how many. A second undo reverses the first.

A dump loaded with restore --replace counts as such a file. Other SQL text, statements and
restore --table are ordinary writes. To revert one of those, run: quorlite revert last

On a terminal, undo asks for confirmation.

Example: quorlite undo --dry-run";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct UndoCommand {
    /// Describe the previous database; change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the size and time of the previous database as JSON
    #[arg(long)]
    json: bool,
}

/// The response of `/db/undo`.
#[derive(Deserialize)]
struct PreviousDatabase {
    bytes: u64,
    last_written: String,
    /// The writes that an undo reverts. Release 0.5.0 does not report them.
    #[serde(default)]
    later_writes: LaterWrites,
}

impl UndoCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let response = session.client.get("db/undo")?;
        let has_no_previous = response.status == 409;
        let response = response.successful().map_err(|mut failure| {
            if has_no_previous {
                failure.text += ". To revert a statement, run: quorlite revert last";
            }
            failure
        })?;
        let tag = response.header("etag").map(str::to_owned);
        let mut printed: Value = serde_json::from_slice(&response.bytes()?).unwrap_or_default();
        let (Some(tag), Ok(PreviousDatabase { bytes, last_written, later_writes })) =
            (tag, PreviousDatabase::deserialize(&printed))
        else {
            return Err(Failure::not_of_this_api());
        };
        let node = session.client.node().to_owned();
        let again = session.client.settings().with_connection_options(advice!("quorlite undo"));
        let how_to_reverse = format!("Until another file is loaded, `{again}` reverses this");
        let description = format!(
            "This replaces the database of {node} with the one from before the last load of a \
             whole file ({bytes} bytes, last written {last_written}). It discards {later_writes}. \
             {how_to_reverse}."
        );
        if !self.dry_run {
            if !self.yes && session::is_interactive()? {
                session::confirm(&description)?;
            }
            printed = serde_json::from_slice(&load(tag, session)?).unwrap_or(printed);
        }
        if self.json {
            writeln!(session.output, "{printed}")?;
        } else if self.dry_run {
            writeln!(session.output, "{description}")?;
        } else {
            let done = PreviousDatabase::deserialize(&printed);
            let reverted = done.map_or(later_writes, |done| done.later_writes);
            let text = format!(
                "{node} has the database of {last_written} again, which discards {reverted}. \
                 {how_to_reverse}"
            );
            if reverted.count > 0 { warn(text) } else { session.terminal.remark(text) }
        }
        Ok(())
    }
}

/// Loads the previous database, provided that it still has the ETag `tag`.
fn load(tag: String, session: &mut Session) -> Result<Vec<u8>, Failure> {
    let _waiting = session.terminal.spinner("the server loads it");
    let call = ClientCall::post("db/undo", CallBody::Empty, SideEffect::Some)
        .with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT));
    let sent = session.client.send(call.with_headers(&[("If-Match", tag)]));
    sent.and_then(|response| response.successful()?.bytes()).map_err(|mut failure| {
        if failure.status == Status::Unknown {
            failure.text += "; look at the data first, because a second undo reverses the first";
        }
        failure
    })
}
