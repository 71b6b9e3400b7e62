//! The `undo` command, which returns the database to its state before the latest restore.
//!
//! The command fetches the leader's description of that restore, asks for confirmation, and then
//! requests the undo with the description's ETag, so that it reverses only what the user has seen.
//! The leader discards later writes only if the request names the restore's entry, which the
//! command does if the user has named it or has confirmed that loss.

use std::io::Write as _;

use serde::Deserialize;
use serde_json::Value;

use super::upload::LOAD_TIMEOUT;
use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::failure::{Failure, Status};
use crate::client::session::{self, Session};
use crate::client::terminal::warn;
use crate::common::util::advice::advice;
use crate::engine::history::later_writes::LaterWrites;

/// Help text below the options.
const DETAILS: &str = "\
undo returns the whole database to its state just before the latest restore, whether that was of a
file, a dump, single tables or a point in time. A second undo reverses the first.

That also discards all writes since the restore. On a terminal, undo reports how many and asks for
confirmation. With --yes or in a script, it refuses to discard any unless --entry names the restore.

To revert a statement, run: quorlite revert last

Example: quorlite undo --dry-run";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct UndoCommand {
    /// Undo the restore in this log entry, even if that discards later writes
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    entry: Option<u64>,
    /// Describe the restore and what an undo would discard; change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the restore's entry and the number of later writes as JSON
    #[arg(long)]
    json: bool,
}

/// The response of `/db/undo`.
#[derive(Deserialize)]
struct Restore {
    entry: u64,
    /// The size of the database that a file has replaced. `None` if the restore ran SQL text.
    bytes: Option<u64>,
    last_written: Option<String>,
    later_writes: LaterWrites,
    /// The entry of the undo itself, once it is done.
    undo_entry: Option<u64>,
}

impl UndoCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let response = session.client.get(&route(self.entry))?.successful()?;
        let tag = response.header("etag").map(str::to_owned);
        let (printed, restore) = parse(&response.bytes()?)?;
        let tag = tag.ok_or_else(Failure::not_of_this_api)?;
        let description = restore.describe(session.client.node());
        if self.dry_run {
            let text = if self.json { printed.to_string() } else { description };
            return Ok(writeln!(session.output, "{text}")?);
        }
        let has_later_writes = restore.later_writes != LaterWrites::NONE;
        let mut named = self.entry;
        if !self.yes && session::is_interactive()? {
            session::confirm(&description)?;
            named = named.or(has_later_writes.then_some(restore.entry));
        }
        if has_later_writes && named.is_none() {
            return Err(restore.refusal(session));
        }
        let (printed, done) = parse(&reverse(named, tag, session)?)?;
        if self.json {
            return Ok(writeln!(session.output, "{printed}")?);
        }
        let undo_entry = done.undo_entry.ok_or_else(Failure::not_of_this_api)?;
        let text = format!(
            "{} has the database from before entry {} again, which discards {}. Until the next \
             restore, `{}` reverses this",
            session.client.node(),
            done.entry,
            done.later_writes,
            command_for(undo_entry, session)
        );
        if has_later_writes {
            warn(text);
        } else {
            session.terminal.remark(text);
        }
        Ok(())
    }
}

impl Restore {
    fn describe(&self, node: &str) -> String {
        let Self { entry, later_writes, .. } = self;
        let restore = match (self.bytes, &self.last_written) {
            (Some(bytes), Some(time)) => format!(
                "the restore of a whole file in entry {entry} ({bytes} bytes, last written {time})"
            ),
            _ => format!("the restore of tables or SQL text in entry {entry}"),
        };
        format!(
            "This replaces the database of {node} with the one from before {restore}. It discards \
             {later_writes}. Until the next restore, a second undo reverses this."
        )
    }

    /// The refusal to discard later writes without the user's consent.
    fn refusal(&self, session: &Session) -> Failure {
        let Self { entry, later_writes, .. } = self;
        let mut text = format!(
            "nothing was changed: an undo of the restore in entry {entry} would discard \
             {later_writes}. To accept that, run:\n  {}",
            command_for(*entry, session)
        );
        if self.bytes.is_none() {
            let settings = session.client.settings();
            let revert = settings.with_connection_options(advice!("quorlite revert {}", entry));
            text = format!("{text}\nTo reverse only the restore and keep them, run:\n  {revert}");
        }
        Failure::refused(text)
    }
}

fn command_for(entry: u64, session: &Session) -> String {
    let command = advice!("quorlite undo --entry {}", entry);
    session.client.settings().with_connection_options(command).to_string()
}

fn route(entry: Option<u64>) -> String {
    entry.map_or("db/undo".to_owned(), |entry| format!("db/undo?index={entry}"))
}

fn parse(body: &[u8]) -> Result<(Value, Restore), Failure> {
    let printed: Value = serde_json::from_slice(body).unwrap_or_default();
    let restore = Restore::deserialize(&printed).map_err(|_| Failure::not_of_this_api())?;
    Ok((printed, restore))
}

/// Reverses the restore, provided that it still has the ETag `tag`.
fn reverse(entry: Option<u64>, tag: String, session: &mut Session) -> Result<Vec<u8>, Failure> {
    let (_waiting, route) = (session.terminal.spinner("the server loads it"), route(entry));
    let call = ClientCall::post(&route, CallBody::Empty, SideEffect::Some)
        .with_timeout(TimeoutPolicy::Transfer(LOAD_TIMEOUT));
    let sent = session.client.send(call.with_headers(&[("If-Match", tag)]));
    sent.and_then(|response| response.successful()?.bytes()).map_err(|mut failure| {
        if failure.status == Status::Unknown {
            failure.text += "; look at the data first, because a second undo reverses the first";
        }
        failure
    })
}
