//! Restores the users and settings stored at an encrypted backup target, as part of
//! `-auto-restore`.
//!
//! They are fetched together with the backup, and applied before the backup is loaded, so that a
//! crash can never leave the data without the users that protect it.

use std::io;

use serde_json::json;

use super::{AutoRestoreError, Restore};
use crate::common::auth::Users;
use crate::common::os::fs;
use crate::common::util::advice::{Advice, advice};
use crate::common::util::stop::Stop;
use crate::engine::db::lineage::Lineage;
use crate::node::{Handle, ProposeError, StateError, WriteOptions};
use crate::recovery::restore::{NO_SETTINGS, StoredSettings, TargetLocation};
use crate::replication::storage::{copies, durable};

/// The file with the settings that are waiting to be applied. It is written before the backup gets
/// its final name.
const FILE: &str = "settings";

/// Placeholder options for the client commands that messages suggest.
fn source() -> Advice {
    advice!("--from TARGET --identity KEY")
}

/// Where a restore looks for settings.
pub(super) struct SettingsSource {
    /// Empty if the user has turned off the restore of settings.
    pub(super) locations: Vec<TargetLocation>,
    /// Whether the user has specified the timeline (which cluster's history to restore).
    pub(super) is_named: bool,
    /// Whether foreign keys were enforced according to the archived log. Used if the targets hold
    /// no settings.
    pub(super) had_foreign_keys: bool,
    pub(super) stop: Stop,
}

impl Restore {
    /// Fetches the settings. Fails if they exist but cannot be read, because the node would then
    /// serve the data without authentication. A key that is not allowed to read them is the
    /// operator's choice, and is only logged.
    pub(super) fn fetch_settings(
        &self,
        from: &SettingsSource,
        origin: &Lineage,
    ) -> Result<(), AutoRestoreError> {
        let path = self.dir.join(FILE);
        durable::remove(&path)?;
        match StoredSettings::find(&from.locations, origin, from.is_named, &from.stop) {
            Ok(Some(mut settings)) => {
                // Remove CDC and backup targets, so that a restore drill does not write to
                // production systems.
                settings
                    .take_outputs(&source())
                    .iter()
                    .for_each(|warning| log::warn!("auto-restore: {warning}"));
                durable::replace(&path, json!(settings).to_string().as_bytes())?;
                copies::make_private(&path)?;
            }
            Ok(None) if from.locations.is_empty() => {}
            Ok(None) if from.had_foreign_keys => {
                log::info!(
                    "auto-restore: an unencrypted target stores only the foreign key setting"
                );
                let settings = StoredSettings { foreign_keys: true, ..StoredSettings::default() };
                durable::replace(&path, json!(settings).to_string().as_bytes())?;
            }
            Ok(None) => log::info!("auto-restore: {NO_SETTINGS}"),
            // "Locked" means that the settings are encrypted and cannot be decrypted.
            Err(error) if error.is_locked() => {
                let cluster = StoredSettings::cluster_of(origin).unwrap_or_default();
                report_missing(cluster, &error.to_string());
            }
            Err(error) => return Err(AutoRestoreError::Settings(error)),
        }
        Ok(())
    }

    /// Applies the fetched settings to the cluster. After an error, the caller retries.
    pub(super) fn apply_settings(&self, node: &Handle, users: &Users) -> Result<(), ProposeError> {
        let local = |error: io::Error| ProposeError::NotReady(error.to_string());
        let path = self.dir.join(FILE);
        let bytes = durable::optional(&path, fs::read(&path)).map_err(local)?;
        let settings = bytes.and_then(|bytes| StoredSettings::parse(&bytes));
        // Skip settings that come from this node's own cluster.
        let Some(settings) = settings.filter(|stored| !stored.belong_to(node)) else {
            return Ok(());
        };
        if settings.foreign_keys {
            node.set_foreign_keys(Some(true))?;
        }
        let (cluster, options) = (&settings.cluster, WriteOptions::default());
        match node.change_cluster_state("-auto-restore", &options, |state| {
            settings.add_to(state, node, users)
        }) {
            Ok(lines) => lines.iter().for_each(|line| log::info!("auto-restore: {line}")),
            Err(StateError::Propose(error)) => return Err(error),
            Err(StateError::NotUpgraded(ids)) => {
                let ids = ids.join(", ");
                return Err(ProposeError::NotReady(format!(
                    "the settings need release 0.5.0 on {ids}"
                )));
            }
            Err(StateError::Refused(error)) => report_missing(cluster, &error.to_string()),
            Err(StateError::TooLarge) => report_missing(cluster, "they are too large"),
        }
        durable::remove(&path).map_err(local)
    }
}

fn report_missing(cluster: &str, reason: &str) {
    log::error!(
        "auto-restore: users and settings were not restored: {reason}. To try again, run: {}",
        advice!("quorlite settings restore {}", cluster).and([source()])
    );
}
