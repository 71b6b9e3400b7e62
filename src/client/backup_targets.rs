//! `backups add`, `backups remove` and `backups targets`: the cluster's backup targets.

use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};

use super::backups::{list, text};
use super::failure::Failure;
use super::session::Session;
use super::settings_call::{change, get};
use super::terminal::warn;
use crate::backup::FileTargets;

const ROUTE: &str = "backups/targets";

#[derive(Debug, clap::Args)]
pub(super) struct AddTargetOptions {
    /// For add: add the target even if a voter cannot use it now
    #[arg(long)]
    force: bool,
    /// For add: send its secrets to the other nodes even without TLS
    #[arg(long)]
    allow_cleartext: bool,
}

impl AddTargetOptions {
    pub(super) fn is_given(&self) -> bool {
        self.force || self.allow_cleartext
    }

    pub(super) fn add(
        &self,
        file: &str,
        as_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let unusable = |why: String| Failure::usage(format!("nothing was changed: {why}"));
        let read = FileTargets::read(Path::new(file)).map_err(|why| unusable(why.to_string()))?;
        if !read.unshared.is_empty() {
            return Err(unusable(read.unshared.join("; ")));
        }
        let waiting = session.terminal.spinner("trying the target");
        let Self { force, allow_cleartext } = self;
        let body =
            json!({ "targets": read.shared, "force": force, "allow_cleartext": allow_cleartext });
        let answer = change("POST", ROUTE, &body, session);
        drop(waiting);
        report(&answer?, as_json, session)?;
        read.notices.iter().for_each(warn);
        session.terminal.remark("To take a backup at once: quorlite backups now");
        session.terminal.remark(format_args!(
            "Keep {file}, and the keys that it names, away from the cluster. If the cluster is \
             lost, you need them for: quorlite restore --from {file}"
        ));
        Ok(())
    }
}

pub(super) fn remove(label: &str, as_json: bool, session: &mut Session) -> Result<(), Failure> {
    report(&change("DELETE", ROUTE, &json!({ "label": label }), session)?, as_json, session)?;
    session.terminal.remark("The backups that are there stay until you delete them.");
    Ok(())
}

pub(super) fn show(as_json: bool, session: &mut Session) -> Result<(), Failure> {
    let answer = get(ROUTE, session)?;
    if as_json {
        return Ok(writeln!(session.output, "{answer}")?);
    }
    if list(&answer["targets"]).is_empty() {
        session.terminal.remark("There is no target. Add one with: quorlite backups add FILE");
    }
    for target in list(&answer["targets"]) {
        let [label, shared, place, every, log, error] =
            ["label", "cluster_label", "place", "every", "log", "error"]
                .map(|it| text(&target[it]));
        let source = match target["source"].as_str() {
            Some("file") => "this box's file".to_owned(),
            Some("both") => format!("this box's file, in place of the cluster's target {shared}"),
            _ => "the cluster".to_owned(),
        };
        let state = match (&target["error"], &target["log"]) {
            (Value::Null, Value::Null) => every,
            (Value::Null, _) => format!("{every}, log {log}"),
            _ => format!("NOT RUN on this box: {error}"),
        };
        writeln!(session.output, "target {label}: {place}; {state}; from {source}")?;
    }
    Ok(())
}

fn report(answer: &Value, as_json: bool, session: &mut Session) -> Result<(), Failure> {
    if as_json {
        writeln!(session.output, "{answer}")?;
    } else if !session.terminal.is_quiet {
        for target in list(&answer["targets"]) {
            let [label, result, place] = ["label", "result", "place"].map(|it| text(&target[it]));
            writeln!(session.output, "target {label}: {result}, {place}")?;
        }
    }
    session.output.flush()?;
    list(&answer["warnings"]).iter().map(text).for_each(warn);
    Ok(())
}
