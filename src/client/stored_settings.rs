//! Restores a lost cluster's users and settings from an encrypted backup target (a destination of
//! scheduled backups), where they are stored next to the data.
//!
//! This happens during `restore` into a new cluster, with `settings restore`, and with
//! `backups resume`, which restores the list of targets.
//!
//! Encryption does not authenticate the author of the settings file, so everything that is taken
//! from it is shown to the user.

use std::path::Path;

use serde_json::{Value, json};

use super::failure::Failure;
use super::point_in_time::ArchiveOptions;
use super::screen::message;
use super::session::{Session, confirm, is_interactive};
use super::terminal::{show_logged_warnings, warn};
use super::{backups, live_cluster, settings_call};
use crate::common::settings::routes::RestoredSettings;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::engine::db::lineage::Lineage;
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{NO_SETTINGS, StoredSettings, TargetLocation, local_time};

/// What remains to be done about the settings after the data has been restored.
#[derive(Default)]
pub(super) struct SettingsPlan {
    settings: Option<StoredSettings>,
    /// An error in reading or applying the settings. It is reported last, so that it does not
    /// prevent the data from being restored.
    failure: Option<Failure>,
    /// The command that restores only the settings.
    command: Advice,
    /// Messages to print after the restore.
    advice: Vec<String>,
}

fn restore_command(cluster: &str, source: &Advice) -> Advice {
    advice!("quorlite settings restore {}", cluster).and([source.clone()])
}

impl SettingsPlan {
    /// Decides and prints which settings a restore of a state with this `ancestry` (the states from
    /// which it descends) brings back. Changes nothing.
    pub(super) fn for_restore(
        origin: &ArchiveOptions,
        ancestry: &Lineage,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let (locations, source) = (origin.locations(session)?, origin.source_options(session));
        let cluster = StoredSettings::cluster_of(ancestry).unwrap_or_default();
        let command = restore_command(cluster, &source);
        let mut plan = Self { command, ..Self::default() };
        if !live_cluster::is_new(&mut session.client) {
            // A dry run with only the cluster's name reveals whether the backup is this cluster's
            // own.
            let name = StoredSettings { cluster: cluster.to_owned(), ..StoredSettings::default() };
            if locations.iter().any(TargetLocation::has_keys)
                && send(&name, true, session).is_ok_and(|(restored, _)| !restored.is_own)
            {
                plan.advice.push(format!(
                    "this cluster is in use, so it keeps its users and settings. To add those of \
                     the backup, run: {}",
                    plan.command
                ));
            }
            return Ok(plan);
        }
        show_logged_warnings();
        match StoredSettings::find(&locations, ancestry, origin.is_named(), &Stop::default()) {
            Ok(None) => plan.advice.push(NO_SETTINGS.to_owned()),
            Ok(Some(mut settings)) => {
                plan.command = restore_command(&settings.cluster, &source);
                plan.advice = settings.take_outputs(&source);
                match (!settings.is_empty()).then(|| preview(&settings, session)) {
                    Some(Ok((restored, _))) if restored.is_own => plan.advice.clear(),
                    Some(Ok(_)) => plan.settings = Some(settings),
                    Some(Err(failure)) if origin.is_url() => plan.failure = Some(failure),
                    // Only warn, because existing scripts restore from a file of targets as a user
                    // who may only load data.
                    Some(Err(failure)) => warn(plan.failure_message(&failure)),
                    None => {}
                }
            }
            // Only warn, because the key for an old state may not decrypt the newest settings file.
            Err(error) if error.is_locked() && !origin.is_url() => {
                warn(plan.failure_message(&error.into()));
            }
            Err(error) => plan.failure = Some(error.into()),
        }
        Ok(plan)
    }

    pub(super) fn enables_foreign_keys(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.foreign_keys)
    }

    /// Applies the settings, unless this is a dry run, prints the advice, and returns any deferred
    /// failure.
    pub(super) fn finish(mut self, is_dry_run: bool, session: &mut Session) -> Result<(), Failure> {
        if !is_dry_run && let Some(settings) = &self.settings {
            self.failure = send(settings, false, session).err();
        }
        self.advice.iter().for_each(|line| session.terminal.remark(line));
        self.failure.as_ref().map_or(Ok(()), |failure| {
            Err(Failure::new(failure.status, self.failure_message(failure)))
        })
    }

    fn failure_message(&self, failure: &Failure) -> String {
        let command = &self.command;
        format!(
            "only the rows come back, not users and settings: {failure}. For those, run: {command}"
        )
    }
}

/// Runs `settings restore`, and returns the server's response.
pub(super) fn restore(
    cluster: &str,
    from: Option<&Path>,
    is_dry_run: bool,
    is_confirmed: bool,
    session: &mut Session,
) -> Result<Value, Failure> {
    let origin = ArchiveOptions::with_from(from);
    let mut settings = read(cluster, &origin, session)?;
    let advice = settings.take_outputs(&origin.source_options(session));
    let (restored, mut answer) = preview(&settings, session)?;
    if restored.is_own {
        return Err(Failure::refused("nothing was changed: these are this cluster's own settings"));
    }
    if !is_dry_run {
        if !is_confirmed && is_interactive()? {
            confirm(&format!("This gives them to the cluster of {}.", session.client.node()))?;
        }
        (_, answer) = send(&settings, false, session)?;
    }
    advice.iter().for_each(|line| session.terminal.remark(line));
    Ok(answer)
}

/// Returns the stored targets for `backups resume`. They will receive all the data, so on a
/// terminal the user must confirm first.
pub(super) fn targets(
    cluster: &str,
    from: Option<&Path>,
    session: &mut Session,
) -> Result<Vec<TargetSpec>, Failure> {
    let stored = read(cluster, &ArchiveOptions::with_from(from), session)?.targets;
    let targets: Result<Vec<_>, _> = stored.into_iter().map(TargetSpec::try_from).collect();
    let targets = targets
        .map_err(|error| Failure::refused(format!("a stored target is invalid: {error}")))?;
    if targets.is_empty() {
        return Err(Failure::refused(
            "that cluster had its targets only in a file: use -auto-backup or quorlite backups add",
        ));
    }
    targets.iter().for_each(|target| session.terminal.remark(message(target.describe_readers())));
    if is_interactive().unwrap_or(false) {
        confirm(&format!("The cluster of {} will back up there.", session.client.node()))?;
    }
    Ok(targets)
}

fn read(
    cluster: &str,
    origin: &ArchiveOptions,
    session: &mut Session,
) -> Result<StoredSettings, Failure> {
    show_logged_warnings();
    StoredSettings::read(&origin.locations(session)?, cluster, &Stop::default())?.ok_or_else(|| {
        Failure::usage(
            "no settings of that cluster were found. They need an encrypted target, --identity, \
             and the cluster's name as the restore has printed it",
        )
    })
}

/// Sends the settings as a dry run, and prints what they would change.
fn preview(
    settings: &StoredSettings,
    session: &mut Session,
) -> Result<(RestoredSettings, Value), Failure> {
    let (restored, answer) = send(settings, true, session)?;
    let (cluster, time) = (&settings.cluster, local_time(settings.unix_ms));
    if !restored.changes.is_empty() {
        session.terminal.remark(format_args!("the settings of cluster {cluster}, stored {time}:"));
    }
    for line in &restored.changes {
        session.terminal.remark(format_args!("  {}", message(line)));
    }
    Ok((restored, answer))
}

/// Sends the settings. Returns the response both parsed and as raw JSON, for `--json`.
fn send(
    settings: &StoredSettings,
    dry_run: bool,
    session: &mut Session,
) -> Result<(RestoredSettings, Value), Failure> {
    let body = json!({ "settings": settings, "dry_run": dry_run });
    let answer = settings_call::change("POST", "settings/restore", &body, session)?;
    Ok((backups::read(&answer)?, answer))
}
