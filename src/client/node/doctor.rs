//! The `doctor` command, which prints a node's health assessment of the whole cluster.
//!
//! The server does the checks and returns findings (problems and notes), each with a fix.
//! `--accept` makes a finding stop counting as a problem until it changes.

use std::io::Write;

use serde_json::json;

use super::write_aligned;
use crate::client::answers;
use crate::client::connection::ClientCall;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;
use crate::client::settings::settings_call;
use crate::common::findings::AcceptedFinding;
use crate::common::findings::check::{DoctorReport, HealthCheck, ListedAcceptance, ListedFinding};
use crate::common::util::advice::{Advice, advice};

/// Help text below the options.
const DETAILS: &str = "\
Exits with status 0 if all is well, and 4 if there is a problem. With -q, only problems are printed,
which suits a cron job. This command works without a leader. See quorlite help monitoring.

Example: quorlite doctor -q";

/// The suggested commands that contact no node, and so accept no connection options.
const OFFLINE_COMMANDS: [&str; 3] = ["help ", "hash-password", "verify --from"];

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
        let judgement: DoctorReport = answers::read(&report)?;
        if self.json {
            writeln!(session.output, "{report:#}")?;
        } else {
            if !session.terminal.is_quiet {
                write_summary(&judgement, session)?;
            }
            for problem @ ListedFinding { check, text, .. } in &judgement.problems {
                let fix = aim_fix(&problem.fix, &session.client.settings().given_options);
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
            let AcceptedFinding { check, text } = answers::read(&finding)?;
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
    for note @ ListedFinding { check, text, .. } in notes {
        let fix = aim_fix(&note.fix, &session.client.settings().given_options);
        writeln!(session.output, "{check}: {text}\n  to end it: {fix}")?;
        offer_acceptance(note, session)?;
    }
    let end = if *ok { ", and no problem was found." } else { ":" };
    Ok(writeln!(session.output, "\n{title}{end}")?)
}

/// Adds the connection options to the commands of a fix, which are in backticks or at its end.
/// A clause that says where to run its command, as in "on that machine: quorlite repair", is left
/// alone.
fn aim_fix(fix: &str, options: &Advice) -> String {
    let aim = |text: &str| match text.strip_prefix("quorlite ") {
        Some(words) if !OFFLINE_COMMANDS.iter().any(|name| words.starts_with(name)) => {
            format!("{text} {options}").trim_end().to_owned()
        }
        _ => text.to_owned(),
    };
    let (before, last) = fix.split_at(fix.rfind(": ").map_or(0, |at| at + 2));
    let lead = before.rsplit("; ").next().unwrap_or_default();
    let is_elsewhere = lead.split(' ').any(|word| word == "on");
    let quoted = |(at, part): (usize, &str)| if at % 2 == 1 { aim(part) } else { part.to_owned() };
    let fix = if is_elsewhere { fix.to_owned() } else { before.to_owned() + &aim(last) };
    Vec::from_iter(fix.split('`').enumerate().map(quoted)).join("`")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_for_this_cluster_get_the_connection_options() {
        for expected in [
            "quorlite rejoin -p 7",
            "start it; only if it is permanently lost: quorlite remove a -p 7",
            "mount the disk on the machine of node a; then: quorlite doctor -p 7",
            "`quorlite restore --at latest -p 7` replaces the rows; or: quorlite backups claim -p 7",
            "fix the cause; then, on that machine: quorlite repair",
            "ask a member: quorlite help cluster",
            "hash it with `quorlite hash-password`",
            "switch that machine off",
        ] {
            let fix = expected.replace(" -p 7", "");
            assert_eq!(aim_fix(&fix, &advice!("-p 7")), expected);
            assert_eq!(aim_fix(&fix, &Advice::default()), fix);
        }
    }
}
