//! `takeover` lets a survivor go on alone, and `rejoin` brings the other nodes back.

use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{fetch, raw, read};
use crate::client::connection::Effect;
use crate::client::failure::{Failure, Status};
use crate::client::restore::question;
use crate::client::session::Session;
use crate::client::values::read_duration;

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(200);

const MORE: &str = "It acts on the node in -H alone. See quorlite help two-boxes.";

#[derive(Debug, clap::Args)]
#[command(after_help = MORE)]
pub(in crate::client) struct Takeover {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    patience: Patience,
}

#[derive(Debug, clap::Args)]
#[command(after_help = MORE)]
pub(in crate::client) struct Rejoin {
    #[command(flatten)]
    patience: Patience,
}

#[derive(Debug, clap::Args)]
struct Patience {
    /// Wait up to this long for the node to serve again
    #[arg(long, value_name = "DURATION", value_parser = read_duration, default_value = "10m")]
    wait: Duration,
}

impl Takeover {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let plan = plan(session, "takeover")?;
        let warning = plan["warning"].as_str().ok_or_else(Failure::not_of_this_api)?;
        if self.yes {
            session.terminal.remark(warning);
        } else if question::has_listener()? {
            question::ask(warning)?;
        } else {
            let text = format!("{warning}\nNothing was changed. --yes goes on without a terminal");
            return Err(Failure::usage(text));
        }
        let id = raw(&order(session, "takeover", self.patience.wait)?["id"]);
        session.terminal.remark(format_args!(
            "node {id} has taken over; run `quorlite rejoin` on each other node when it is back"
        ));
        Ok(())
    }
}

impl Rejoin {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        plan(session, "rejoin")?;
        let accepted = order(session, "rejoin", self.patience.wait)?;
        let id = raw(&accepted["id"]);
        session.terminal.remark(format_args!("node {id} has rejoined; its former data is in"));
        Ok(writeln!(session.output, "{}", raw(&accepted["file"]))?)
    }
}

/// Asks the node what the order would do, and fails if it would refuse.
fn plan(session: &mut Session, step: &str) -> Result<Value, Failure> {
    session.client.stay();
    let answer = session.client.get(step)?;
    if answer.status == 404 {
        return Err(Failure::refused(format!("{step} needs Quorlite 0.3.0 or later on this node")));
    }
    let plan = read(answer.successful()?)?;
    plan["refusal"].as_str().map(Failure::refused).map_or(Ok(plan), Err)
}

/// Gives the order, waits until the node has carried it out, and returns the node's acceptance.
fn order(session: &mut Session, step: &str, wait: Duration) -> Result<Value, Failure> {
    let accepted = read(session.client.post(step, b"", Effect::Some)?.successful()?)?;
    let _spinner = session.terminal.waiting("waiting for the node");
    let began = Instant::now();
    while began.elapsed() < wait {
        sleep(POLL_EVERY);
        // The node does not answer while it starts again.
        let Ok(state) = fetch(&mut session.client, step) else { continue };
        match state["progress"].as_str() {
            Some("running") => {}
            Some("done") => return Ok(accepted),
            Some("failed") => return Err(Failure::refused(raw(&state["failure"]))),
            Some(_) | None => break,
        }
    }
    let text = format!(
        "the node has accepted the {step}, but has not confirmed its end: see `quorlite ready` \
         and the node's log. {}",
        raw(&accepted["warning"])
    );
    Err(Failure::new(Status::Unknown, text))
}
