//! `doctor`: prints the server's judgement of the whole cluster.

use std::io::Write;

use serde_json::Value;

use super::{raw, write_aligned};
use crate::client::connection::ClientCall;
use crate::client::failure::{Failure, Status};
use crate::client::session::Session;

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
}

impl DoctorCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let response = session.client.send(ClientCall::get("doctor"))?;
        if response.status == 404 {
            return Err(Failure::refused(
                "this node cannot judge the cluster: upgrade it, or ask one of release 0.5.0 or \
                 later with -H",
            ));
        }
        let verdict: Value = response.successful()?.json()?;
        let problems = verdict["problems"].as_array().ok_or_else(Failure::not_of_this_api)?;
        let output = &mut session.output;
        if self.json {
            writeln!(output, "{verdict:#}")?;
        } else {
            if !session.terminal.is_quiet {
                write_checks(output, &verdict)?;
            }
            for problem in problems {
                let [check, text, fix] = ["check", "text", "fix"].map(|key| raw(&problem[key]));
                writeln!(output, "{check}: {text}\n  fix: {fix}")?;
            }
        }
        output.flush()?;
        if problems.is_empty() { Ok(()) } else { Err(Failure::silent(Status::NotReady)) }
    }
}

fn write_checks(output: &mut dyn Write, verdict: &Value) -> Result<(), Failure> {
    let members = verdict["members"].as_object().into_iter().flat_map(serde_json::Map::values);
    let checks = verdict["checks"].as_array().into_iter().flatten().chain(members);
    let row = |check: &Value| ["name", "state", "detail"].map(|key| raw(&check[key])).to_vec();
    write_aligned(output, &checks.map(row).collect::<Vec<_>>())?;
    let end = if verdict["ok"] == true { ", and no problem was found." } else { ":" };
    Ok(writeln!(output, "\n{}{end}", raw(&verdict["title"]))?)
}
