//! `backups` lists what the scheduled backups can restore. `backups now` takes them at once.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use super::connection::{Body, Call, Effect, Patience};
use super::failure::{Failure, Status};
use super::past::{self, Origin};
use super::screen::message;
use super::session::Session;
use super::terminal::warn;
use crate::past::{inventory, local_time};
use crate::stop::Stop;

/// How long the leader may work. A terabyte takes some hours over a slow line.
const WORK_MAX: Duration = Duration::from_hours(24);

const RIVALS: &str = "None of the rival histories descends from the others, so a restore of the \
    newest state asks for --timeline. That ends when you restore one by its name, or remove the \
    copies of the others.";

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorlite backups --from backup.json")]
pub(super) struct Backups {
    /// `now` makes the leader take its scheduled backups at once, and waits for them
    #[arg(value_parser = ["now"], value_name = "now", hide_possible_values = true, conflicts_with = "from")]
    now: Option<String>,
    /// The file of -auto-backup that names the targets; without it, the leader is asked
    #[arg(long, value_name = "CONFIG")]
    from: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Backups {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let is_order = self.now.is_some();
        let waiting =
            session.terminal.waiting(if is_order { "backing up" } else { "reading the targets" });
        let found = if !is_order && (self.from.is_some() || Origin::is_in_environment()) {
            let targets = past::targets(self.from.as_deref(), session)?;
            inventory(targets.into_iter().map(|(location, _)| (location, None)), &Stop::default())
        } else {
            ask(is_order, session)?
        };
        drop(waiting);
        let targets = list(&found["targets"]);
        if self.json {
            writeln!(session.output, "{found}")?;
        } else if !is_order {
            write_inventory(&found, &mut session.output)?;
        } else if !session.terminal.is_quiet {
            for target in targets.iter().filter(|target| target["copy"].is_string()) {
                let [label, result, copy] =
                    ["label", "result", "copy"].map(|key| text(&target[key]));
                writeln!(session.output, "target {label}: {result}, {copy}")?;
            }
        }
        session.output.flush()?;
        let mut failed = targets.iter().filter(|target| target["error"].is_string()).peekable();
        let status =
            failed.peek().map(|_| if is_order { Status::Refused } else { Status::Unreachable });
        failed.for_each(|it| {
            warn(format_args!("target {}: {}", text(&it["label"]), text(&it["error"])));
        });
        status.map_or(Ok(()), |status| Err(Failure::silent(status)))
    }
}

fn ask(is_order: bool, session: &mut Session) -> Result<Value, Failure> {
    let answer = session.client.send(Call {
        method: if is_order { "POST" } else { "GET" },
        target: "backups",
        headers: &[],
        body: Body::Empty,
        // A second backup does no harm.
        effect: Effect::None,
        patience: Patience::Moving(WORK_MAX),
    });
    let advice =
        if is_order { "" } else { ". Without a node, name the file of -auto-backup with --from" };
    let answer = answer.map_err(|it| Failure::new(it.status, format!("{}{advice}", it.text)))?;
    if answer.lacks_route() {
        return Err(Failure::refused(format!("the server is too old for this command{advice}")));
    }
    serde_json::from_slice(&answer.successful()?.bytes()?).map_err(|_| Failure::not_of_this_api())
}

fn write_inventory(found: &Value, output: &mut impl Write) -> io::Result<()> {
    for target in list(&found["targets"]) {
        writeln!(output, "target {}: {}", text(&target["label"]), text(&target["place"]))?;
        for history in list(&target["histories"]) {
            writeln!(
                output,
                "\n  history {} ({})",
                text(&history["name"]),
                text(&history["rank"])
            )?;
            for span in list(&history["log"]) {
                let (from, to) = (time(&span["from"]), time(&span["to"]));
                let (first, last) = (&span["first_entry"], &span["last_entry"]);
                writeln!(output, "    log   {from} to {to}, entries {first} to {last}")?;
            }
            for copy in list(&history["copies"]) {
                let [bytes, rows, health, name] =
                    ["stored_bytes", "rows", "health", "name"].map(|key| text(&copy[key]));
                let taken = time(&copy["taken_at"]);
                writeln!(
                    output,
                    "    copy  {taken:29}  {bytes:>11} bytes  {rows:>9} rows  {health:12}  {name}"
                )?;
            }
        }
        writeln!(output)?;
    }
    if found["has_rivals"] == true { writeln!(output, "{RIVALS}") } else { Ok(()) }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => message(text),
        Value::Null => "?".to_owned(),
        other => other.to_string(),
    }
}

fn time(value: &Value) -> String {
    let time = text(value).parse().map(jiff::Timestamp::as_millisecond);
    time.map_or_else(|_| "?".to_owned(), local_time)
}
