//! Restores a lost cluster's users and settings from a backup target (a destination of scheduled
//! backups), where they are stored next to the data.
//!
//! This happens during `restore` into a new cluster, with `settings restore`, and with
//! `backups resume`, which restores the list of targets. Every restore from a target also reads
//! them to learn whether the data needs a login. A restore of a file follows the same rule, with
//! the few settings that its sidecar, its label or the target around it records.
//!
//! Encryption does not authenticate the author of the settings file, so everything that is taken
//! from it is shown to the user.

use std::path::Path;

use serde_json::{Value, json};

use crate::client::answers;
use crate::client::connection::Scheme;
use crate::client::failure::Failure;
use crate::client::input::Provenance;
use crate::client::output::screen::message;
use crate::client::point_in_time::ArchiveOptions;
use crate::client::point_in_time::live_cluster;
use crate::client::session::{Session, confirm, is_interactive};
use crate::client::settings::settings_call;
use crate::client::terminal::{show_logged_warnings, warn};
use crate::common::auth::AnonymousAccess;
use crate::common::settings::routes::{NEEDS_LOGIN, RestoredSettings};
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{
    ArchiveError, NO_SETTINGS, SourceSettings, StoredSecrets, StoredSettings, local_time,
};

/// The refusal to load a protected file into a cluster that needs no login.
const PRIVATE_FILE: &str = "nothing was loaded: this is the data of a protected file, and this \
    cluster would serve it without a login. To restore it from its target to a file, use -o FILE. To \
    serve it to everybody, use the command restore with --allow-anonymous. Otherwise restrict the \
    user *, and repeat the restore with a login. On a cluster without users, first run: quorlite \
    users add admin --perms all";

/// The options of `restore` that concern the settings.
#[derive(Clone, Copy)]
pub(crate) struct SettingsOptions {
    /// Whether a new cluster gets the settings.
    pub(crate) is_wanted: bool,
    pub(crate) allows_anonymous: bool,
    pub(crate) is_dry_run: bool,
}

impl SettingsOptions {
    pub(crate) const DEFAULT: Self =
        Self { is_wanted: true, allows_anonymous: false, is_dry_run: false };
}

/// When the server applies the settings that it is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ApplyTime {
    Never,
    Now,
    WithLoad,
}

/// How a load must protect its data, and what remains to be reported about the settings afterwards.
#[derive(Default)]
pub(crate) struct SettingsPlan {
    /// The query parameters with which the load applies the settings and requires its login.
    pub(crate) load_parameters: Vec<String>,
    /// An error in reading or applying the settings. It is reported last, so that it does not
    /// prevent the data from being restored.
    failure: Option<Failure>,
    /// The command that restores only the settings.
    command: Advice,
    /// Messages to print after the restore.
    advice: Vec<String>,
}

/// Calls [`StoredSettings::take_outputs`]. The advice is for afterwards, so it names a login if the
/// restored users will require one and the client has none.
fn take_outputs(settings: &mut StoredSettings, source: Advice, session: &Session) -> Vec<String> {
    let needs_login =
        settings.anonymous != AnonymousAccess::All && session.client.settings().user.is_none();
    settings.take_outputs(&source.and(needs_login.then(|| advice!("-u ADMIN"))))
}

fn restore_command(cluster: &str, source: &Advice) -> Advice {
    advice!("quorlite settings restore {}", cluster).and([source.clone()])
}

/// The command for a sidecar's settings, of which a restore applies only this one.
fn foreign_keys_command(session: &Session) -> Advice {
    session.client.settings().with_connection_options(advice!("quorlite settings set fk true"))
}

/// Sends only the name of a backup's cluster, which reveals whether the backup is this cluster's
/// own. That fails for a user who may only load data, and the server's check then remains.
fn introduce(cluster: &str, session: &mut Session) -> Option<RestoredSettings> {
    let name = StoredSettings { cluster: cluster.to_owned(), ..StoredSettings::default() };
    send(&name, ApplyTime::Never, session).ok().map(|(outcome, _)| outcome)
}

fn essentials(found: &Result<Option<StoredSettings>, ArchiveError>) -> SourceSettings {
    match found {
        Ok(settings) => settings.as_ref().map_or_default(SourceSettings::from),
        Err(_) => SourceSettings::from(&StoredSettings::unreadable()),
    }
}

/// Returns the settings for the sidecar of a file that was restored from a target. The arguments
/// are those of [`SettingsPlan::for_target`].
pub(super) fn for_sidecar(
    origin: &ArchiveOptions,
    (ancestry, recorded): (&Lineage, SourceSettings),
    session: &mut Session,
) -> Result<SourceSettings, Failure> {
    let found = StoredSettings::find(&origin.locations(session)?, ancestry, true, &Stop::default());
    Ok(recorded.with_found(found))
}

impl SettingsPlan {
    /// Decides and prints which settings a restore of a state with this `ancestry` (the states from
    /// which it descends) brings back. `recorded` comes from the backup's sidecar. Changes nothing.
    /// Fails if the cluster would serve the data without the login that it needed.
    pub(crate) fn for_target(
        origin: &ArchiveOptions,
        (ancestry, recorded): (&Lineage, SourceSettings),
        options: SettingsOptions,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let (locations, source) = (origin.locations(session)?, origin.source_options(session));
        let cluster = StoredSettings::cluster_of(ancestry).unwrap_or_default();
        let mut plan = Self { command: restore_command(cluster, &source), ..Self::default() };
        let mut outcome = introduce(cluster, session);
        if outcome.as_ref().is_some_and(|outcome| outcome.is_own) {
            return Ok(plan);
        }
        show_logged_warnings();
        let found = StoredSettings::find(&locations, ancestry, origin.is_named(), &Stop::default());
        let found = found.map(|found| recorded.complete(found));
        let source_settings = essentials(&found);
        let is_restored = options.is_wanted && live_cluster::is_new(&mut session.client);
        match found {
            Ok(None) => plan.advice.extend(is_restored.then(|| NO_SETTINGS.to_owned())),
            Ok(Some(mut settings)) if is_restored => {
                plan.command = match settings.cluster.as_str() {
                    "" => foreign_keys_command(session),
                    cluster => restore_command(cluster, &source),
                };
                plan.advice = take_outputs(&mut settings, source, session);
                if let StoredSecrets::Locked(reason) = &settings.secrets {
                    plan.defer(Failure::usage(reason), !origin.is_url());
                }
                // Only warn of a failure, because existing scripts restore from a file of targets
                // as a user who may only load data.
                outcome = plan.offer(&settings, options, !origin.is_url(), session).or(outcome);
            }
            Ok(Some(settings)) if options.is_wanted && outcome.is_some() => {
                plan.advice.extend(settings.advice_if_in_use(source));
            }
            Ok(Some(_)) => {}
            Err(error) if is_restored => {
                // Only warn, because the key for an old state may not decrypt the newest settings.
                let only_warns = error.is_locked() && !origin.is_url();
                plan.defer(error.into(), only_warns);
            }
            Err(error) => warn(format_args!("the backup's settings cannot be read: {error}")),
        }
        plan.protect(source_settings, outcome, options, session)
    }

    /// Like [`Self::for_target`], for a local file. Nothing remains to be reported.
    pub(crate) fn for_file(
        file: &Provenance,
        options: SettingsOptions,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let mut plan = Self { command: foreign_keys_command(session), ..Self::default() };
        let (cluster, recorded) = file.settings(session)?;
        let Some(settings) = recorded.complete(None) else { return Ok(plan) };
        let mut outcome = introduce(&cluster, session);
        if outcome.as_ref().is_some_and(|outcome| outcome.is_own) {
            return Ok(plan);
        }
        if options.is_wanted && !settings.is_empty() && live_cluster::is_new(&mut session.client) {
            outcome = plan.offer(&settings, options, true, session).or(outcome);
        }
        plan.protect(SourceSettings::from(&settings), outcome, options, session)
    }

    /// Sends the settings that the load will apply to a new cluster, and prints them.
    fn offer(
        &mut self,
        settings: &StoredSettings,
        options: SettingsOptions,
        only_warns: bool,
        session: &mut Session,
    ) -> Option<RestoredSettings> {
        let time = if options.is_dry_run { ApplyTime::Never } else { ApplyTime::WithLoad };
        let sent = (!settings.is_empty()).then(|| preview(settings, time, session))?;
        sent.map(|(restored, _)| restored).map_err(|failure| self.defer(failure, only_warns)).ok()
    }

    /// Sets the parameters of the load. Fails if the server's `outcome` already shows that it would
    /// allow more without a login than the source of the data did.
    fn protect(
        mut self,
        SourceSettings { anonymous: anonymous_max, is_protected_file, .. }: SourceSettings,
        outcome: Option<RestoredSettings>,
        options: SettingsOptions,
        session: &Session,
    ) -> Result<Self, Failure> {
        if !options.allows_anonymous && anonymous_max != AnonymousAccess::All {
            let anonymous = outcome.as_ref().map(|new| AnonymousAccess::from_name(&new.anonymous));
            if anonymous.is_some_and(|anonymous| anonymous > anonymous_max) {
                self.failure.iter().for_each(warn);
                let text = if is_protected_file { PRIVATE_FILE } else { NEEDS_LOGIN };
                return Err(Failure::refused(session.client.settings().aim_sentence(text)));
            }
            self.load_parameters.push(format!("anonymous={}", anonymous_max.name()));
        }
        let ticket = outcome.and_then(|outcome| outcome.ticket);
        self.load_parameters.extend(ticket.map(|ticket| format!("settings={ticket}")));
        Ok(self)
    }

    fn defer(&mut self, failure: Failure, only_warns: bool) {
        if only_warns {
            warn(self.failure_message(&failure));
        } else {
            self.failure = Some(failure);
        }
    }

    /// Prints the advice, and returns any deferred failure.
    pub(crate) fn finish(self, session: &Session) -> Result<(), Failure> {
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
pub(crate) fn restore(
    cluster: &str,
    from: Option<&Path>,
    is_dry_run: bool,
    is_confirmed: bool,
    session: &mut Session,
) -> Result<Value, Failure> {
    let origin = ArchiveOptions::with_from(from);
    let mut settings = read(cluster, &origin, session)?;
    let advice = take_outputs(&mut settings, origin.source_options(session), session);
    let (restored, mut answer) = preview(&settings, ApplyTime::Never, session)?;
    if restored.is_own {
        return Err(Failure::refused("nothing was changed: these are this cluster's own settings"));
    }
    if !is_dry_run {
        if !is_confirmed && is_interactive()? {
            confirm(&format!("This gives them to the cluster of {}.", session.client.node()))?;
        }
        (_, answer) = send(&settings, ApplyTime::Now, session)?;
    }
    advice.iter().for_each(|line| session.terminal.remark(line));
    Ok(answer)
}

/// Returns the stored targets for `backups resume`. They will receive all the data, so on a
/// terminal the user must confirm first.
pub(crate) fn targets(
    cluster: &str,
    from: Option<&Path>,
    session: &mut Session,
) -> Result<Vec<TargetSpec>, Failure> {
    let stored = read(cluster, &ArchiveOptions::with_from(from), session)?;
    if stored.secrets == StoredSecrets::Absent {
        return Err(Failure::usage(
            "only an encrypted target stores the list of targets: use quorlite backups add",
        ));
    }
    let targets: Result<Vec<_>, _> = stored.targets.into_iter().map(TargetSpec::try_from).collect();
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
    match StoredSettings::read(&origin.locations(session)?, cluster, &Stop::default())? {
        Some(StoredSettings { secrets: StoredSecrets::Locked(reason), .. }) => {
            Err(Failure::usage(reason))
        }
        Some(settings) => Ok(settings),
        None => Err(Failure::usage(
            "no settings of that cluster were found. Give the cluster's name as the restore has \
             printed it, and --identity for an encrypted target",
        )),
    }
}

/// Sends the settings, and prints what they will change.
fn preview(
    settings: &StoredSettings,
    time: ApplyTime,
    session: &mut Session,
) -> Result<(RestoredSettings, Value), Failure> {
    let (restored, answer) = send(settings, time, session)?;
    let (cluster, time) = (&settings.cluster, local_time(settings.unix_ms));
    if !restored.changes.is_empty() {
        session.terminal.remark(match cluster.as_str() {
            "" => "the settings of the backup's cluster:".to_owned(),
            _ => format!("the settings of cluster {cluster}, stored {time}:"),
        });
    }
    for line in &restored.changes {
        session.terminal.remark(format_args!("  {}", message(line)));
    }
    Ok((restored, answer))
}

/// Sends the settings. Returns the response both parsed and as raw JSON, for `--json`.
fn send(
    settings: &StoredSettings,
    time: ApplyTime,
    session: &mut Session,
) -> Result<(RestoredSettings, Value), Failure> {
    let mut settings = settings.clone();
    let connection = session.client.settings();
    // Only a node from `init` can use these keys, and such a node always has TLS.
    if connection.scheme == Scheme::Http && connection.socket.is_none() {
        settings.authorities.clear();
    }
    let mut body = json!({ "settings": settings, "dry_run": time == ApplyTime::Never });
    if time == ApplyTime::WithLoad {
        body["with_load"] = true.into();
    }
    let answer = settings_call::change("POST", "settings/restore", &body, session)?;
    Ok((answers::read(&answer)?, answer))
}
