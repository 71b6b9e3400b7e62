//! `quorlite settings`: lists and changes the named settings that the cluster replicates to all
//! members.
//!
//! `import` turns one node's flags and configuration files (users and backup targets) into
//! replicated settings. `restore` recovers the settings of a lost cluster from an encrypted backup
//! target.

pub(super) mod secrets;
pub(super) mod settings_call;
pub(super) mod users;

use std::io::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::failure::Failure;
use super::node::write_aligned;
use super::output::screen::message;
use super::restore::stored_settings;
use super::session::{Session, confirm, is_interactive};
use super::terminal::warn;
use crate::client::answers;
use crate::common::settings::routes::{ImportReport, ImportRequest, SettingList, ValueRequest};
use crate::common::settings::{CDC_OFF, Setting};
use crate::integrations::cdc::{self, CdcConfigError};

const DRY_RUN: &str = "a dry run: nothing was changed";

const DETAILS: &str = "\
A change applies to all members without a restart, and overrides their flags. import copies the
users, backup targets and flags of the node you connect to into the cluster's settings. For the list
of settings, see: quorlite help flags

  quorlite settings
  quorlite settings set recursive-triggers true
  quorlite settings set cdc-config cdc.json
  quorlite settings unset cdc-config
  quorlite settings import -H db1 --dry-run
  quorlite settings restore CLUSTER --from s3://bucket/app --identity backup.key";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum SettingsAction {
    List,
    Set,
    Unset,
    Import,
    Restore,
}

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct SettingsCommand {
    /// list, set, unset, import or restore
    #[arg(value_enum, default_value = "list", hide_possible_values = true)]
    action: SettingsAction,
    /// The name of the setting; for restore, the name of the lost cluster
    name: Option<String>,
    /// The new value; for cdc-config, a URL, a file on this machine, or off
    value: Option<String>,
    /// For restore: the encrypted target, as a URL or an -auto-backup file
    #[arg(long, value_name = "TARGET")]
    from: Option<PathBuf>,
    /// For import and restore: only show the differences and the changes
    #[arg(long)]
    dry_run: bool,
    /// For import and restore: do not ask for confirmation, even if the members differ
    #[arg(short, long)]
    yes: bool,
    /// Stop CDC even if events are pending, or import a target that a voter cannot use
    #[arg(long)]
    force: bool,
    /// Allow secrets to be sent between the nodes without TLS
    #[arg(long)]
    allow_cleartext: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl SettingsCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        use SettingsAction::{Import, List, Restore, Set, Unset};
        if (self.dry_run || self.yes) && ![Import, Restore].contains(&self.action) {
            return Err(Failure::usage("--dry-run and --yes are for import and restore"));
        }
        if self.from.is_some() && self.action != Restore {
            return Err(Failure::usage("--from is for restore"));
        }
        if (self.force || self.allow_cleartext) && [List, Restore].contains(&self.action) {
            return Err(Failure::usage(
                "--force and --allow-cleartext are for set, unset and import",
            ));
        }
        let Self { force, allow_cleartext, .. } = *self;
        let request = |name: &str, value| {
            json!(ValueRequest { name: name.to_owned(), value, force, allow_cleartext })
        };
        let answer = match (self.action, &self.name, &self.value) {
            (List, None, _) => settings_call::get("settings", session)?,
            (Import, None, _) => return self.import(session),
            (Restore, Some(cluster), None) => {
                let (from, Self { dry_run, yes, .. }) = (self.from.as_deref(), self);
                let answer = stored_settings::restore(cluster, from, *dry_run, *yes, session)?;
                return self.finish(&answer, if *dry_run { DRY_RUN } else { "restored" }, session);
            }
            (Set, Some(name), Some(value)) => {
                let body = request(name, Some(value_to_send(name, value)?));
                settings_call::change("POST", "settings", &body, session)?
            }
            (Unset, Some(name), None) => {
                settings_call::change("DELETE", "settings", &request(name, None), session)?
            }
            _ => {
                return Err(Failure::usage(
                    "write list, set NAME VALUE, unset NAME, import or restore CLUSTER",
                ));
            }
        };
        let SettingList { settings, warnings } = answers::read(&answer)?;
        warnings.iter().map(message).for_each(warn);
        if self.json {
            return Ok(writeln!(session.output, "{answer}")?);
        }
        if self.action != List {
            return Ok(());
        }
        let mut rows = vec![["NAME", "VALUE", "FROM"].map(str::to_owned).to_vec()];
        rows.extend(
            settings
                .iter()
                .map(|row| vec![message(&row.name), cell(&row.value), message(&row.source)]),
        );
        write_aligned(&mut session.output, &rows)
    }

    /// Sends the import request. Without `node` it is a dry run. With `node`, it imports from that
    /// node, which the user has chosen.
    fn send_import(
        &self,
        node: Option<String>,
        session: &mut Session,
    ) -> Result<(ImportReport, Value), Failure> {
        let Self { force, allow_cleartext, .. } = *self;
        let dry_run = node.is_none();
        let request = ImportRequest::<()> { node, dry_run, force, allow_cleartext, files: None };
        let answer = settings_call::change("POST", "settings/import", &json!(request), session)?;
        Ok((answers::read(&answer)?, answer))
    }

    fn import(&self, session: &mut Session) -> Result<(), Failure> {
        let (plan, answer) = self.send_import(None, session)?;
        let node = message(&plan.node);
        plan.differences.iter().chain(&plan.warnings).map(message).for_each(warn);
        if !self.json {
            let mut rows = vec![["KIND", "NAME", "RESULT", "VALUE"].map(str::to_owned).to_vec()];
            rows.extend(plan.changes.iter().map(|change| {
                vec![
                    message(&change.kind),
                    message(&change.name),
                    message(&change.result),
                    cell(&change.value),
                ]
            }));
            write_aligned(&mut session.output, &rows)?;
            session.output.flush()?;
        }
        if self.dry_run {
            self.finish(&answer, DRY_RUN, session)?;
        }
        if !self.yes && !plan.differences.is_empty() && !is_interactive()? {
            return Err(Failure::refused(format!(
                "nothing was changed, because the members may differ. If node {node} is right, add \
                 --yes. Otherwise choose another with -H"
            )));
        }
        if self.dry_run {
            let conflicts = plan.changes.iter().filter_map(|change| change.conflict.as_ref());
            return match conflicts.map(message).reduce(|all, next| all + "; " + &next) {
                Some(all) => {
                    Err(Failure::refused(format!("the import would be incomplete: {all}")))
                }
                None => Ok(()),
            };
        }
        if !self.yes && is_interactive()? {
            confirm(&format!(
                "This imports the files and flags of node {node} as the cluster's settings."
            ))?;
        }
        let (done, answer) = self.send_import(Some(plan.node), session)?;
        done.warnings
            .iter()
            .filter(|text| !plan.warnings.contains(text))
            .map(message)
            .for_each(warn);
        for difference in &done.differences {
            warn(format!("after the import, {}: see quorlite doctor", message(difference)));
        }
        let count = done.changes.iter().filter(|change| change.result != "kept").count();
        self.finish(&answer, &format!("imported from node {node}: {count} new"), session)
    }

    fn finish(&self, answer: &Value, remark: &str, session: &mut Session) -> Result<(), Failure> {
        if self.json {
            writeln!(session.output, "{answer}")?;
        } else {
            session.terminal.remark(remark);
        }
        Ok(())
    }
}

/// Converts the value of `settings set` to JSON. A CDC configuration file is read here, because a
/// node never opens a path from a request.
fn value_to_send(name: &str, given: &str) -> Result<Value, Failure> {
    if Setting::named(name).ok() != Some(Setting::CDC) || given == CDC_OFF {
        return Ok(json!(given));
    }
    cdc::read_for_cluster(given).map_err(|error| match error {
        CdcConfigError::Unreadable(path, error) => Failure::unreadable(path, &error),
        other => Failure::usage(other.to_string()),
    })
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => message(text),
        other => other.to_string(),
    }
}
