//! The commands `backups add`, `backups resume`, `backups remove` and `backups targets`.
//!
//! A target is a configured destination of scheduled backups: a directory, a bucket or a command.
//! These commands change or list the targets that the cluster stores for all its members. `add`
//! reads the targets from a URL or a file, sends them to the cluster, and waits until a backup has
//! been read back from each. With `--recover` there is no backup to wait for, because the cluster
//! has no data yet.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::sync::SyncOptions;
use super::url_options::UrlOptions;
use crate::client::answers;
use crate::client::command_line::values::read_duration;
use crate::client::failure::Failure;
use crate::client::output::screen::message;
use crate::client::restore::stored_settings;
use crate::client::session::Session;
use crate::client::settings::settings_call::{change, get, targets_in_effect};
use crate::client::terminal::warn;
use crate::common::duration;
use crate::common::util::advice::advice;
use crate::common::util::target_url::{self, TargetUrl};
use crate::recovery::backup::{
    FileTargets, TargetOutcome, TargetSource, TargetSpec, TargetSummary,
};

const ROUTE: &str = "backups/targets";

#[derive(Debug, clap::Args)]
pub(crate) struct AddTargetOptions {
    #[command(flatten)]
    url: UrlOptions,
    /// For add and resume: go on despite a shorter retention, a failing voter or a failed read-back
    #[arg(long)]
    force: bool,
    /// For add and resume: send the target's secrets to the other nodes even without TLS
    #[arg(long)]
    allow_cleartext: bool,
    /// For add: the target is that of a lost cluster, which this new one will restore and replace
    #[arg(long, conflicts_with = "timeout")]
    recover: bool,
    /// For add, resume, accept and sync: stop waiting for the backups after this long
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    pub(crate) timeout: Option<Duration>,
}

/// The response that lists the targets a node uses.
#[derive(Deserialize)]
struct TargetsInEffect {
    targets: Vec<TargetSummary>,
}

/// The response to adding or removing targets.
#[derive(Deserialize)]
struct ChangedTargets {
    targets: Vec<TargetOutcome>,
    #[serde(default)]
    warnings: Vec<String>,
}

impl AddTargetOptions {
    /// Whether any option is given that only `backups add` and `backups resume` accept.
    pub(crate) fn is_given(&self) -> bool {
        self.force || self.allow_cleartext || self.recover || self.url.is_given()
    }

    pub(crate) fn check_keep(&self) -> Result<(), Failure> {
        self.url.check_keep()
    }

    pub(crate) fn add(
        &self,
        file: &str,
        as_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let unusable = |reason: String| Failure::usage(format!("nothing was changed: {reason}"));
        let source = self.url.apply(file)?;
        let targets =
            FileTargets::read(Path::new(&source)).map_err(|error| unusable(error.to_string()))?;
        if !targets.unshared.is_empty() {
            return Err(unusable(targets.unshared.join("; ")));
        }
        self.send(&targets, as_json, session)?;
        let advice = recovery_advice(&source, &targets, self.recover, session);
        session.terminal.remark(advice);
        Ok(())
    }

    /// Adds the targets that the lost cluster `cluster` had.
    pub(crate) fn resume(
        &self,
        cluster: &str,
        from: Option<&Path>,
        as_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if self.recover {
            return Err(Failure::usage("--recover needs backups add URL|FILE"));
        }
        if self.url.is_given() {
            return Err(Failure::usage(
                "backups resume cannot change the options of a target: use add",
            ));
        }
        let shared = stored_settings::targets(cluster, from, session)?;
        self.send(&FileTargets { shared, ..FileTargets::default() }, as_json, session)
    }

    /// Adds `targets` to the cluster, and waits until a backup has been read back from each.
    fn send(
        &self,
        targets: &FileTargets,
        as_json: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let waiting = session.terminal.spinner("trying the target");
        let Self { force, allow_cleartext, .. } = self;
        let mut body = json!({ "targets": targets.shared, "force": force, "allow_cleartext": allow_cleartext });
        if self.recover {
            body["recover"] = true.into();
        }
        let answer = change("POST", ROUTE, &body, session);
        drop(waiting);
        let added = answer?;
        targets.notices.iter().for_each(warn);
        let changed: ChangedTargets = answers::read(&added)?;
        if self.recover {
            if as_json {
                writeln!(session.output, "{added}")?;
            }
            return changed.report(as_json, session);
        }
        // With `--json`, `report` prints only warnings, because a single document follows at the
        // end.
        let announce = |session: &mut Session| changed.report(as_json, session);
        let options = SyncOptions { timeout: self.timeout, as_json };
        match options.read_back(&added, &changed.targets, announce, session) {
            Err(failure) if self.force => warn(failure),
            result => result?,
        }
        Ok(())
    }
}

/// Tells the user what to keep in order to restore from these targets if the cluster is lost, or
/// how to restore now if that has happened.
fn recovery_advice(
    source: &str,
    targets: &FileTargets,
    is_lost: bool,
    session: &Session,
) -> String {
    let (kept, full_source) = match TargetUrl::parse(source) {
        Ok(mut url) => {
            // Put these settings into the URL, because this machine's environment variables may be
            // lost together with the cluster.
            for name in ["endpoint", "region"] {
                if let Some(value) = json!(targets.shared)[0]["sub"][name].as_str() {
                    url.add(name, value.to_owned()).ok();
                }
            }
            ("the URL", url.to_text())
        }
        Err(_) => (source, source.to_owned()),
    };
    let command =
        advice!("quorlite restore --from {}", target_url::reader_part(full_source.as_ref()))
            .and([TargetSpec::restore_options(&targets.specs)]);
    if is_lost {
        let command = session.client.settings().with_connection_options(command);
        return format!("Now restore the data in the console's Backup view, or run: {command}");
    }
    format!(
        "Keep {kept} and its keys outside the cluster. If the cluster is lost, you need them for: \
         {command}"
    )
}

/// Returns the label of the cluster's target at `url`.
fn label_at(url: &str, session: &mut Session) -> Result<String, Failure> {
    let wanted = TargetSpec::read(Path::new(url))?.remove(0);
    let matching = targets_in_effect(session)?.into_iter().find(|target| target.id == wanted.id());
    matching.and_then(|target| target.cluster_label).ok_or_else(|| {
        Failure::refused(format!(
            "the cluster has no target at {}, or it has another endpoint. Give the label that \
             quorlite backups targets shows",
            wanted.place()
        ))
    })
}

pub(crate) fn remove(label: &str, as_json: bool, session: &mut Session) -> Result<(), Failure> {
    let label = if target_url::is_url(label) { &label_at(label, session)? } else { label };
    let answer = change("DELETE", ROUTE, &json!({ "label": label }), session)?;
    if as_json {
        writeln!(session.output, "{answer}")?;
    }
    answers::read::<ChangedTargets>(&answer)?.report(as_json, session)?;
    session.terminal.remark("The backups that are there stay until you delete them.");
    Ok(())
}

/// Runs `backups targets`, which lists the targets that the connected node uses.
pub(crate) fn show(as_json: bool, session: &mut Session) -> Result<(), Failure> {
    let answer = get(ROUTE, session)?;
    if as_json {
        return Ok(writeln!(session.output, "{answer}")?);
    }
    let TargetsInEffect { targets } = answers::read(&answer)?;
    if targets.is_empty() {
        session.terminal.remark("There is no target. Add one with: quorlite backups add URL");
    }
    for target in targets {
        let [label, place, every] = [&target.label, &target.place, &target.every].map(message);
        let shared = message(target.cluster_label.as_deref().unwrap_or("?"));
        let source = match target.source {
            TargetSource::File => "this box's file".to_owned(),
            TargetSource::Both => {
                format!("this box's file, in place of the cluster's target {shared}")
            }
            TargetSource::Cluster => "the cluster".to_owned(),
        };
        let every = match target
            .keep_ms
            .and_then(|millis| millis.try_into().ok())
            .map(Duration::from_millis)
        {
            Some(span) => format!("keep {}, full backups {every}", duration::print_days(span)),
            None => every,
        };
        let state = match (target.error.map(message), target.log.map(message)) {
            (None, None) => every,
            (None, Some(log)) => format!("{every}, log {log}"),
            (Some(error), _) => format!("NOT RUN on this box: {error}"),
        };
        writeln!(session.output, "target {label}: {place}; {state}; from {source}")?;
        if let Some(config) = &target.config {
            let line = target_url::from_json(config).map_or_else(
                || format!("as a file for backups add: {config}"),
                |url| {
                    let command = advice!("quorlite backups add {}", url);
                    session.client.settings().with_connection_options(command).to_string()
                },
            );
            writeln!(session.output, "  {}", message(line))?;
        }
    }
    Ok(())
}

impl ChangedTargets {
    /// Prints the outcome for each target and the warnings. With `as_json`, prints only the
    /// warnings.
    fn report(&self, as_json: bool, session: &mut Session) -> Result<(), Failure> {
        if !as_json && !session.terminal.is_quiet {
            for target in &self.targets {
                let [label, result, place] =
                    [&target.label, &target.result, &target.place].map(message);
                writeln!(session.output, "target {label}: {result}, {place}")?;
            }
        }
        session.output.flush()?;
        self.warnings.iter().map(message).for_each(warn);
        Ok(())
    }
}
