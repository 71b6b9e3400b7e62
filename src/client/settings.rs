//! `settings`: lists and changes the named settings, and imports the files of a box.

use std::io::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::backups::{list, text};
use super::failure::Failure;
use super::node::write_aligned;
use super::session::{Session, confirm, is_interactive};
use super::terminal::warn;
use super::{settings_call, stored_settings};
use crate::cdc::{self, CdcConfigError};
use crate::settings::{CDC_OFF, Setting};

const DRY_RUN: &str = "a dry run: nothing was changed";

const DETAILS: &str = "\
A change reaches all members without a restart, and overrides their flags. import makes the users,
backup targets and flags of the called node the cluster's. The page settings of the manual has more.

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
    /// The setting's name; for restore, that of the lost cluster
    name: Option<String>,
    /// Its value; for cdc-config a URL, a file on this machine, or off
    value: Option<String>,
    /// For restore: the encrypted target, as a URL or a file of -auto-backup
    #[arg(long, value_name = "TARGET")]
    from: Option<PathBuf>,
    /// For import and restore: only show the differences and the changes
    #[arg(long)]
    dry_run: bool,
    /// For import and restore: do not ask, even if the members differ
    #[arg(short, long)]
    yes: bool,
    /// End CDC although events wait, or import a target that a voter cannot use
    #[arg(long)]
    force: bool,
    /// Let a secret travel between the nodes without TLS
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
        let mut body = json!({ "force": self.force, "allow_cleartext": self.allow_cleartext });
        let answer = match (self.action, &self.name, &self.value) {
            (List, None, _) => settings_call::get("settings", session)?,
            (Import, None, _) => return self.import(body, session),
            (Restore, Some(cluster), None) => {
                let (from, Self { dry_run, yes, .. }) = (self.from.as_deref(), self);
                let answer = stored_settings::restore(cluster, from, *dry_run, *yes, session)?;
                return self.finish(&answer, if *dry_run { DRY_RUN } else { "restored" }, session);
            }
            (Set, Some(name), Some(value)) => {
                (body["name"], body["value"]) = (json!(name), value_to_send(name, value)?);
                settings_call::change("POST", "settings", &body, session)?
            }
            (Unset, Some(name), None) => {
                body["name"] = json!(name);
                settings_call::change("DELETE", "settings", &body, session)?
            }
            _ => {
                return Err(Failure::usage(
                    "write list, set NAME VALUE, unset NAME, import or restore CLUSTER",
                ));
            }
        };
        list(&answer["warnings"]).iter().map(text).for_each(warn);
        if self.json {
            return Ok(writeln!(session.output, "{answer}")?);
        }
        let columns = [("NAME", "name"), ("VALUE", "value"), ("FROM", "source")];
        if self.action == List {
            write_table(&answer["settings"], &columns, session)
        } else {
            Ok(())
        }
    }

    fn import(&self, mut body: Value, session: &mut Session) -> Result<(), Failure> {
        body["dry_run"] = json!(true);
        let plan = settings_call::change("POST", "settings/import", &body, session)?;
        let (node, differences) = (text(&plan["node"]), list(&plan["differences"]));
        differences.iter().chain(list(&plan["warnings"])).map(text).for_each(warn);
        if !self.json {
            let columns =
                [("KIND", "kind"), ("NAME", "name"), ("RESULT", "result"), ("VALUE", "value")];
            write_table(&plan["changes"], &columns, session)?;
            session.output.flush()?;
        }
        if self.dry_run {
            list(&plan["changes"])
                .iter()
                .filter_map(|it| it.get("conflict"))
                .map(text)
                .for_each(warn);
            return self.finish(&plan, DRY_RUN, session);
        }
        if !self.yes && is_interactive()? {
            confirm(&format!("This makes the files and flags of node {node} the cluster's."))?;
        } else if !self.yes && !differences.is_empty() {
            return Err(Failure::refused(format!(
                "nothing was changed, because the members may differ. If node {node} is right, add \
                 --yes. Otherwise choose another with -H"
            )));
        }
        (body["dry_run"], body["node"]) = (json!(false), plan["node"].clone());
        let done = settings_call::change("POST", "settings/import", &body, session)?;
        let is_new = |it: &&Value| !list(&plan["warnings"]).contains(it);
        list(&done["warnings"]).iter().filter(is_new).map(text).for_each(warn);
        for difference in list(&done["differences"]) {
            warn(format!("after the import, {}: see quorlite doctor", text(difference)));
        }
        let count = list(&done["changes"]).iter().filter(|it| it["result"] != "kept").count();
        self.finish(&done, &format!("imported from node {node}: {count} new"), session)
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

/// Reads the file of CDC here, because a node reads no path that a request names.
fn value_to_send(name: &str, given: &str) -> Result<Value, Failure> {
    if Setting::named(name).ok() != Some(Setting::CDC) || given == CDC_OFF {
        // An older server reads the stored form. What this client cannot parse is left to the server.
        let given = json!(given);
        return Ok(Setting::named(name).and_then(|it| it.parse(&given)).unwrap_or(given));
    }
    cdc::read_for_cluster(given).map_err(|why| match why {
        CdcConfigError::Unreadable(path, error) => Failure::unreadable(path, &error),
        other => Failure::usage(other.to_string()),
    })
}

/// Each column is a heading and a field.
fn write_table(
    all: &Value,
    columns: &[(&str, &str)],
    session: &mut Session,
) -> Result<(), Failure> {
    let cell = |value: &Value| if value.is_null() { "-".to_owned() } else { text(value) };
    let mut rows = vec![columns.iter().map(|(heading, _)| (*heading).to_owned()).collect()];
    for row in list(all) {
        rows.push(columns.iter().map(|(_, field)| cell(&row[field])).collect());
    }
    write_aligned(&mut session.output, &rows)
}
