//! `doctor`: prints the server's judgement of the whole cluster, or accepts a finding.

use std::io::Write;

use serde_json::{Value, json};

use super::{raw, write_aligned};
use crate::client::connection::ClientCall;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::settings_call;
use crate::findings::FindingKind;
use crate::util::advice::advice;

/// Help text below the options.
const DETAILS: &str = "\
Exits with 0 when all is well, and with 4 on a problem. With -q it prints only problems, so cron
sends a mail only then. It needs no leader. See quorlite help operations.

Example: quorlite doctor -q";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct DoctorCommand {
    /// Print the whole judgement as JSON
    #[arg(long)]
    json: bool,
    /// Stop counting this finding as a problem, until it changes
    #[arg(long, value_name = "ID", conflicts_with = "unaccept")]
    accept: Option<String>,
    /// Take an acceptance back
    #[arg(long, value_name = "ID")]
    unaccept: Option<String>,
}

impl DoctorCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        if let Some(id) = &self.accept {
            return self.change("POST", id, "accepted", session);
        }
        if let Some(id) = &self.unaccept {
            return self.change("DELETE", id, "no longer accepted", session);
        }
        let response = session.client.send(ClientCall::get("doctor"))?;
        if response.status == 404 {
            return Err(Failure::refused(
                "this node cannot judge the cluster: upgrade it, or ask one of release 0.5.0 or \
                 later with -H",
            ));
        }
        let verdict: Value = response.successful()?.json()?;
        let problems = verdict["problems"].as_array().ok_or_else(Failure::not_of_this_api)?;
        if self.json {
            writeln!(session.output, "{verdict:#}")?;
        } else {
            if !session.terminal.is_quiet {
                write_summary(&verdict, session)?;
            }
            for problem in problems {
                let mut fix = raw(&problem["fix"]);
                if problem["kind"] == FindingKind::WritesHeldUp.row().name {
                    fix = session.client.settings().aim_sentence(&fix);
                }
                writeln!(session.output, "{}\n  fix: {fix}", line(problem))?;
                offer_acceptance(problem, session)?;
            }
        }
        session.output.flush()?;
        if problems.is_empty() { Ok(()) } else { Err(Failure::silent(Status::NotReady)) }
    }

    fn change(
        &self,
        method: &'static str,
        id: &str,
        result: &str,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let finding = settings_call::change(method, "accepted", &json!({ "id": id }), session)?;
        if self.json {
            writeln!(session.output, "{finding:#}")?;
        } else {
            session.terminal.remark(format_args!("{result}: {}", line(&finding)));
        }
        Ok(session.output.flush()?)
    }
}

/// Writes all but the problems.
fn write_summary(verdict: &Value, session: &mut Session) -> Result<(), Failure> {
    let list = |key: &str| verdict[key].as_array().into_iter().flatten();
    let members = verdict["members"].as_object().into_iter().flat_map(serde_json::Map::values);
    let row = |check: &Value| ["name", "state", "detail"].map(|key| raw(&check[key])).to_vec();
    write_aligned(
        &mut session.output,
        &list("checks").chain(members).map(row).collect::<Vec<_>>(),
    )?;
    if list("accepted").next().is_some() {
        writeln!(session.output, "\nAccepted:")?;
    }
    for accepted in list("accepted") {
        let past = if accepted["is_present"] == true { "" } else { " (not found now)" };
        writeln!(session.output, "{}\n  id: {}{past}", line(accepted), raw(&accepted["id"]))?;
    }
    if list("notes").next().is_some() {
        writeln!(session.output, "\nNotes:")?;
    }
    for note in list("notes") {
        writeln!(session.output, "{}\n  to end it: {}", line(note), raw(&note["fix"]))?;
        offer_acceptance(note, session)?;
    }
    let end = if verdict["ok"] == true { ", and no problem was found." } else { ":" };
    Ok(writeln!(session.output, "\n{}{end}", raw(&verdict["title"]))?)
}

fn offer_acceptance(finding: &Value, session: &mut Session) -> Result<(), Failure> {
    if finding["can_accept"] == true {
        let command = advice!("quorlite doctor --accept {}", raw(&finding["id"]));
        let command = session.client.settings().aim(command);
        writeln!(session.output, "  or accept it: {command}")?;
    }
    Ok(())
}

fn line(finding: &Value) -> String {
    format!("{}: {}", raw(&finding["check"]), raw(&finding["text"]))
}
