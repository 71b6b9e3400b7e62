//! The `doctor` command, which prints a node's health assessment of the whole cluster.
//!
//! The server does the checks and returns findings (problems and notes), each with a fix.
//! `--accept` makes a finding stop counting as a problem until it changes.

use std::io::Write;

use serde_json::json;

use super::write_aligned;
use crate::client::connection::ClientCall;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::settings::settings_call;
use crate::client::targets::backups;
use crate::common::findings::check::{DoctorReport, HealthCheck, ListedAcceptance, ListedFinding};
use crate::common::findings::{AcceptedFinding, FindingKind};
use crate::common::util::advice::advice;

/// Help text below the options.
const DETAILS: &str = "\
Exits with status 0 if all is well, and 4 if there is a problem. With -q, only problems are printed,
which suits a cron job. This command works without a leader. See quorlite help monitoring.

Example: quorlite doctor -q";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct DoctorCommand {
    /// Print the full report as JSON
    #[arg(long)]
    json: bool,
    /// Stop counting this finding as a problem, until it changes
    #[arg(long, value_name = "ID", conflicts_with = "unaccept")]
    accept: Option<String>,
    /// Count an accepted finding as a problem again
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
        let report = response.json()?;
        let judgement: DoctorReport = backups::read(&report)?;
        if self.json {
            writeln!(session.output, "{report:#}")?;
        } else {
            if !session.terminal.is_quiet {
                write_summary(&judgement, session)?;
            }
            for problem @ ListedFinding { check, text, .. } in &judgement.problems {
                let mut fix = problem.fix.clone();
                if problem.kind == FindingKind::WritesHeldUp {
                    fix = session.client.settings().aim_sentence(&fix);
                }
                writeln!(session.output, "{check}: {text}\n  fix: {fix}")?;
                offer_acceptance(problem, session)?;
            }
        }
        session.output.flush()?;
        if judgement.problems.is_empty() { Ok(()) } else { Err(Failure::silent(Status::NotReady)) }
    }

    /// Accepts the finding `id` (POST) or withdraws its acceptance (DELETE). `result` begins the
    /// message for the user.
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
            let AcceptedFinding { check, text } = backups::read(&finding)?;
            session.terminal.remark(format_args!("{result}: {check}: {text}"));
        }
        Ok(session.output.flush()?)
    }
}

/// Prints everything except the problems.
fn write_summary(judgement: &DoctorReport, session: &mut Session) -> Result<(), Failure> {
    let DoctorReport { ok, title, notes, accepted, checks, members, .. } = judgement;
    let row =
        |check: &HealthCheck| vec![check.name.clone(), check.state.clone(), check.detail.clone()];
    let rows: Vec<_> = checks.iter().chain(members.values()).map(row).collect();
    write_aligned(&mut session.output, &rows)?;
    if !accepted.is_empty() {
        writeln!(session.output, "\nAccepted:")?;
    }
    for ListedAcceptance { id, check, text, is_present } in accepted {
        let suffix = if *is_present { "" } else { " (not found now)" };
        writeln!(session.output, "{check}: {text}\n  id: {id}{suffix}")?;
    }
    if !notes.is_empty() {
        writeln!(session.output, "\nNotes:")?;
    }
    for note @ ListedFinding { check, text, fix, .. } in notes {
        writeln!(session.output, "{check}: {text}\n  to end it: {fix}")?;
        offer_acceptance(note, session)?;
    }
    let end = if *ok { ", and no problem was found." } else { ":" };
    Ok(writeln!(session.output, "\n{title}{end}")?)
}

/// Prints the command that accepts `finding`, if it can be accepted.
fn offer_acceptance(finding: &ListedFinding, session: &mut Session) -> Result<(), Failure> {
    if finding.can_accept {
        let command = advice!("quorlite doctor --accept {}", finding.id);
        let command = session.client.settings().with_connection_options(command);
        writeln!(session.output, "  or accept it: {command}")?;
    }
    Ok(())
}
