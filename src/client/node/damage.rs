//! `scrub` checks a node's database for damage. `repair` replaces it with the leader's.
//!
//! Both may take hours, so the client starts the operation and then polls. It stays with the first
//! node that answers, because the state of another says nothing about the operation.

use std::io::Write as _;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::fetch;
use crate::client::connection::{Body, Call, Effect, Patience};
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;

/// The request for the node's scrub state.
const STATE: &str = "status?key=store.quorlite.scrub";

/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Scrub {
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub(in crate::client) struct Repair {
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,
}

impl Scrub {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let before = fetch(&mut session.client, STATE)?["finished"].as_u64();
        session.client.stay();
        begin(session, "scrub")?;
        if self.no_wait {
            return Ok(());
        }
        let state = loop {
            let state = fetch(&mut session.client, STATE)?;
            if state["finished"].as_u64() > before {
                break state;
            }
            if let Some(why) = state["last_failure"].as_str().filter(|_| state["running"] == false)
            {
                return Err(Failure::refused(why.to_owned()));
            }
            sleep(POLL_EVERY);
        };
        let report = &state["last"];
        writeln!(
            session.output,
            "{} pages in {}; other nodes: {}",
            report["pages"],
            text(&report["took"]),
            text(&report["comparison"]["result"])
        )?;
        for finding in report["findings"].as_array().into_iter().flatten() {
            writeln!(session.output, "{}", finding_line(finding))?;
        }
        session.output.flush()?;
        damage(&state)?;
        others(&report["comparison"])
    }
}

impl Repair {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        begin(session, "repair")?;
        session.client.stay();
        if self.no_wait {
            return Ok(());
        }
        let state = loop {
            sleep(POLL_EVERY);
            let state = fetch(&mut session.client, STATE)?;
            if state["repairing"] == false {
                break state;
            }
        };
        if let Some(why) = state["last_repair_failure"].as_str() {
            return Err(Failure::refused(why.to_owned()));
        }
        writeln!(session.output, "repaired")?;
        session.output.flush()?;
        damage(&state)
    }
}

fn begin(session: &mut Session, target: &str) -> Result<(), Failure> {
    let call = Call {
        method: "POST",
        target,
        headers: &[],
        body: Body::Empty,
        effect: Effect::Some,
        patience: Patience::Whole,
    };
    session.client.send(call)?.successful().map(drop)
}

/// Fails if the database is damaged, so that scripts notice.
fn damage(state: &Value) -> Result<(), Failure> {
    let damage = state["damage"].as_str();
    damage.map_or(Ok(()), |what| {
        Err(Failure::new(Status::NotReady, format!("the database is damaged: {what}")))
    })
}

/// Fails if the nodes' databases differ. Without a majority, the correct one is unknown.
fn others(comparison: &Value) -> Result<(), Failure> {
    let names = comparison["nodes"].as_array().into_iter().flatten().map(text);
    let names = names.collect::<Vec<_>>().join(", ");
    match text(&comparison["result"]) {
        "split" => Err(Failure::new(
            Status::NotReady,
            format!(
                "no majority of the nodes holds the same ({names} were compared): do not repair any; \
                 take a backup of each with noleader and compare them first"
            ),
        )),
        "differ" => Err(Failure::new(
            Status::NotReady,
            format!("this node matches the majority, unlike {names}: run quorlite repair there"),
        )),
        _ => Ok(()),
    }
}

fn finding_line(finding: &Value) -> String {
    let place = match (finding["page"].as_u64(), finding["table"].as_str()) {
        (Some(page), Some(table)) => format!("page {page} (table {table}): "),
        (Some(page), None) => format!("page {page}: "),
        (None, Some(table)) => format!("table {table}: "),
        (None, None) => String::new(),
    };
    place + text(&finding["what"])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}
