//! Keeps an edit of the `-auto-backup` file or URL from accidentally weakening a target's
//! [`Safeguards`] (retention, `append_only` and encryption).
//!
//! The API can refuse such a change. For the file, a start must not fail because of the edit, and
//! there is no user to ask. The node therefore records the safeguards in effect in its data
//! directory. If an edit drops one without saying so explicitly, the node keeps it and reports
//! that.
//!
//! In that case the node keeps `append_only` and the longer retention, and sends nothing
//! unencrypted. Any other shortening of `keep` takes effect with a warning. So does `"6m"`
//! (minutes, easily mistaken for months) for a new target. The retention of a URL without `keep` is
//! decided by `removal::recorded_retention`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::config::BackupPlan;
use crate::common::disk::durable;
use crate::recovery::backup::shared::destination::TargetDestination;
use crate::recovery::core::safeguards::{Lapse, Safeguards};

const FILE_NAME: &str = "backup-guards.json";

/// The safeguards that were last in effect on this host, by destination.
pub(in crate::recovery) struct FileGuard {
    path: PathBuf,
    known: BTreeMap<String, Safeguards>,
}

impl FileGuard {
    /// Loads the recorded safeguards. If there is no readable record, the configuration applies as
    /// written.
    pub(in crate::recovery) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE_NAME);
        let bytes = durable::read(&path).ok().flatten().unwrap_or_default();
        Self { path, known: serde_json::from_slice(&bytes).unwrap_or_default() }
    }

    /// Puts the safeguards that must not be dropped back into the plans read from the file, and
    /// logs warnings.
    pub(in crate::recovery) fn admit(&self, plans: &mut [BackupPlan]) {
        for plan in plans {
            let place = TargetDestination::from_address(&plan.address).describe();
            let old = self.known.get(&key_of(plan));
            if let Some(old) = old {
                plan.keep_safeguards(old, &place);
                plan.remembered = (!old.is_default).then_some(*old);
            }
            let old = old.filter(|old| !old.is_default);
            for warning in plan.in_effect(old).warnings(old, &place).iter().chain(&plan.held) {
                log::warn!("{warning}");
            }
        }
    }

    /// Records the safeguards of the running targets. This includes the cluster's targets, because
    /// a target in the file may later take the place of one of them.
    pub(in crate::recovery) fn remember(&mut self, running: &[BackupPlan]) {
        let before = json!(self.known);
        for plan in running {
            let key = key_of(plan);
            let effective = plan.in_effect(self.known.get(&key));
            self.known.insert(key, effective);
        }
        let after = json!(self.known);
        if after != before
            && let Err(error) = durable::replace(&self.path, after.to_string().as_bytes())
        {
            log::warn!(
                "the next start cannot compare the targets with their present settings: {error}"
            );
        }
    }
}

fn key_of(plan: &BackupPlan) -> String {
    match TargetDestination::resolved(&plan.address) {
        // Several commands can have the same id.
        command @ TargetDestination::Command { .. } => command.id() + &plan.label,
        other => other.id(),
    }
}

impl BackupPlan {
    /// The safeguards that really apply: the stated ones, plus any that were kept from `old`.
    fn in_effect(&self, old: Option<&Safeguards>) -> Safeguards {
        let mut effective = self.stated;
        effective.keep = self.keep;
        if let Some(old) = old.filter(|old| self.stated.is_default && !old.is_default) {
            (effective.keep, effective.is_default) = (old.keep, false);
        }
        if self.held.is_some() {
            effective.append_only = effective.append_only.or(old.and_then(|old| old.append_only));
        }
        effective
    }

    /// Changes the plan so that the safeguards of `old` that it drops implicitly stay in effect,
    /// and records the reason in `held`.
    fn keep_safeguards(&mut self, old: &Safeguards, place: &str) {
        for lapse in self.stated.lapses(old) {
            match lapse {
                Lapse::AppendOnly if self.timestamp && self.address.can_list() => {
                    self.is_append_only = true;
                }
                // These settings cannot run append-only, but they can at least avoid removing
                // backups.
                Lapse::AppendOnly => self.keep = None,
                Lapse::Minutes(_) => {
                    self.keep = self.keep.and(self.stated.keep_with(old));
                }
                // A dropped encryption needs no action here: the catalogue records that the last
                // backup was encrypted, and an unencrypted one is then refused.
                Lapse::Encryption => continue,
            }
            let subject = if self.is_for_file { "the options" } else { "-auto-backup" };
            self.held = Some(format!(
                "a change of {subject} is not in effect, because the target at {place} {lapse}"
            ));
        }
        if let Some(log) = &mut self.log {
            log.address.is_append_only = self.is_append_only;
            log.expires = self.keep.is_some() || self.is_append_only;
        }
    }
}
