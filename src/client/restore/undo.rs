//! `undo`: brings back the database that the last restore replaced.

use std::io::Write as _;

use serde_json::Value;

use super::upload::WORK_MAX;
use crate::client::connection::{Body, Call, Effect, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::session::{self, Session};

/// Help text below the options.
const DETAILS: &str = "\
When a SQLite file replaces the database, each node keeps the previous one. undo loads it again, so
it also takes back every write since. A second undo takes back the first.

SQL text and restore --table are ordinary writes: undo cannot take them back alone.

On a terminal undo asks before it goes on.

Example: quorlite undo --dry-run";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct Undo {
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

impl Undo {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let answer = session.client.get("db/undo")?.successful()?;
        let tag = answer.header("etag").map(str::to_owned);
        let previous: Value = serde_json::from_slice(&answer.bytes()?).unwrap_or_default();
        let (Some(tag), Some(bytes), Some(time)) =
            (tag, previous["bytes"].as_u64(), previous["last_written"].as_str())
        else {
            return Err(Failure::not_of_this_api());
        };
        let node = session.client.node().to_owned();
        let what = format!(
            "This replaces the database of {node} by the one from before the last load of a whole \
             file ({bytes} bytes, last written {time}). It takes back every write since."
        );
        if !self.dry_run {
            if !self.yes && session::has_listener()? {
                session::confirm(&what)?;
            }
            load(tag, session)?;
        }
        if self.json {
            writeln!(session.output, "{previous}")?;
        } else if self.dry_run {
            writeln!(session.output, "{what}")?;
        } else {
            let text =
                format!("{node} has the database of {time} again; another undo reverses this");
            session.terminal.remark(text);
        }
        Ok(())
    }
}

/// Loads the previous database, if it is still the one with this tag.
fn load(tag: String, session: &mut Session) -> Result<(), Failure> {
    let _waiting = session.terminal.waiting("the server loads it");
    let call = Call::post("db/undo", Body::Empty, Effect::Some).waiting(Patience::Moving(WORK_MAX));
    let sent = session.client.send(call.with(&[("If-Match", tag)]));
    sent.and_then(|answer| answer.successful()?.bytes()).map(drop).map_err(|mut failure| {
        if failure.status == Status::Unknown {
            failure.text += "; look at the data first, because a second undo reverses the first";
        }
        failure
    })
}
