//! Restores the users and settings stored at a backup target, as part of `-auto-restore`.
//!
//! They are fetched together with the backup, and applied before the backup is loaded, so that a
//! crash can never leave the data without the users that protect it.

use std::io;

use serde_json::json;

use super::{AutoRestoreError, Restore};
use crate::common::auth::{UserError, Users};
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::node::{Handle, ProposeError, StateError};
use crate::recovery::restore::{
    NO_SETTINGS, SourceSettings, StoredSecrets, StoredSettings, TargetLocation,
};
use crate::replication::storage::copies;

/// The file with the settings that are waiting to be applied. It is written before the backup gets
/// its final name.
const FILE: &str = "settings";

/// The reason why a node stops instead of loading the backup.
pub(super) const NEEDS_LOGIN: &str = "the backup is that of a protected file, its cluster required a \
    login, or its settings cannot be read, and this node would serve the data without a login. Start \
    the node with -auth FILE, or first run `quorlited init DIR`. To serve the data to everybody, add \
    \"allow_anonymous\": true to the file of -auto-restore, or allow_anonymous=true to its URL";

/// Placeholder options for the client commands that messages suggest.
fn source() -> Advice {
    advice!("--from TARGET --identity KEY")
}

/// Where a restore looks for settings.
pub(super) struct SettingsSource {
    pub(super) locations: Vec<TargetLocation>,
    /// If false, the settings only show whether the data needs a login.
    pub(super) is_restored: bool,
    /// Whether the user has specified the timeline (which cluster's history to restore).
    pub(super) is_named: bool,
    /// What the archived log or a sidecar shows. It is used for a backup that the client has
    /// written, and for a target of an earlier release, which may hold no settings.
    pub(super) recorded: SourceSettings,
    pub(super) stop: Stop,
}

impl Restore {
    /// Fetches the settings. Fails if they exist but cannot be read. A key that is not allowed to
    /// read them is the operator's choice, and is only logged.
    pub(super) fn fetch_settings(
        &self,
        from: &SettingsSource,
        origin: &Lineage,
    ) -> Result<(), AutoRestoreError> {
        let found = StoredSettings::find(&from.locations, origin, from.is_named, &from.stop);
        let settings = match found.map(|found| from.recorded.complete(found)) {
            Ok(Some(settings)) if !from.is_restored => {
                StoredSettings { anonymous: settings.anonymous, ..StoredSettings::default() }
            }
            Ok(None) if !from.is_restored => StoredSettings::default(),
            Err(_) if !from.is_restored => StoredSettings::unreadable(),
            Ok(Some(mut settings)) => {
                if let StoredSecrets::Locked(reason) = &settings.secrets {
                    report_missing(&settings.cluster, reason);
                }
                // Remove CDC and backup targets, so that a restore drill does not write to
                // production systems.
                for warning in settings.take_outputs(&source()) {
                    log::warn!("auto-restore: {warning}");
                }
                settings
            }
            Ok(None) => {
                log::info!("auto-restore: {NO_SETTINGS}");
                StoredSettings::default()
            }
            Err(error) if error.is_locked() => {
                let cluster = StoredSettings::cluster_of(origin).unwrap_or_default();
                report_missing(cluster, &error.to_string());
                StoredSettings::unreadable()
            }
            Err(error) => return Err(AutoRestoreError::Settings(error)),
        };
        let path = self.dir.join(FILE);
        durable::replace(&path, json!(settings).to_string().as_bytes())?;
        Ok(copies::make_private(&path)?)
    }

    /// Applies the fetched settings to the cluster, and returns whether it now protects the data
    /// well enough to load it. After an error, the caller retries.
    pub(super) fn apply_settings(
        &self,
        node: &Handle,
        users: &Users,
    ) -> Result<bool, ProposeError> {
        let local = |error: io::Error| ProposeError::NotReady(error.to_string());
        let path = self.dir.join(FILE);
        // An adopted database has no settings.
        let Some(bytes) = durable::optional(&path, fs::read(&path)).map_err(local)? else {
            return Ok(true);
        };
        let settings = StoredSettings::parse(&bytes).unwrap_or_else(StoredSettings::unreadable);
        if !settings.is_empty() && !settings.belong_to(node) {
            let cluster = &settings.cluster;
            match settings.apply::<UserError>("-auto-restore", node, users) {
                Ok(_) => {}
                Err(StateError::Propose(error)) => return Err(error),
                Err(StateError::Refused(error)) => report_missing(cluster, &error.to_string()),
                Err(StateError::TooLarge) => report_missing(cluster, "they are too large"),
            }
        }
        let anonymous = users.anonymous_access(&node.cluster_state().get());
        Ok(self.allows_anonymous || anonymous <= settings.anonymous)
    }
}

fn report_missing(cluster: &str, reason: &str) {
    log::error!(
        "auto-restore: users and settings were not restored: {reason}. To try again, run: {}",
        advice!("quorlite settings restore {}", cluster).and([source()])
    );
}
