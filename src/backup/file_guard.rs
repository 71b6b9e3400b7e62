//! Applies the rule of [`Safeguards`] to the file or URL of `-auto-backup`.
//!
//! A start must not fail over such an edit, and nobody is there to ask. So the node remembers the
//! safeguards in effect, keeps one that an edit has dropped without saying so, and reports that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::config::BackupPlan;
use super::safeguards::{Lapse, Safeguards};
use super::shared::destination::TargetDestination;
use crate::storage::durable;
use crate::util::json::json;

const FILE_NAME: &str = "backup-guards.json";

/// The safeguards that were last in effect for the targets of this box's file.
pub(super) struct FileGuard {
    path: PathBuf,
    known: BTreeMap<String, Safeguards>,
}

impl FileGuard {
    /// If the data directory has no readable record, the file counts as it is written.
    pub(super) fn open(data: &Path) -> Self {
        let path = data.join(FILE_NAME);
        let bytes = durable::read(&path).ok().flatten().unwrap_or_default();
        Self { path, known: serde_json::from_slice(&bytes).unwrap_or_default() }
    }

    /// Gives the plans of a file the safeguards that they must keep, and remembers the result.
    pub(super) fn admit(&mut self, plans: &mut [BackupPlan]) {
        let before = json!(self.known);
        for plan in plans {
            let destination = TargetDestination::on_this_box(&plan.address);
            let (place, mut key) = (destination.describe(), destination.id());
            // Several commands can have one id.
            if matches!(destination, TargetDestination::Command { .. }) {
                key += &plan.label;
            }
            let old = self.known.get(&key);
            if let Some(old) = old {
                plan.keep_safeguards(old, &place);
            }
            let mut now = plan.stated;
            now.keep = plan.keep;
            now.append_only = now.append_only.or(old.and_then(|old| old.append_only));
            for warning in now.warnings(old, &place).iter().chain(&plan.held) {
                log::warn!("{warning}");
            }
            self.known.insert(key, now);
        }
        let after = json!(self.known);
        if after != before
            && let Err(why) = durable::replace(&self.path, after.to_string().as_bytes())
        {
            log::warn!(
                "the next start cannot compare -auto-backup with its present settings: {why}"
            );
        }
    }
}

impl BackupPlan {
    fn keep_safeguards(&mut self, old: &Safeguards, place: &str) {
        for lapse in self.stated.lapses(old) {
            match lapse {
                Lapse::AppendOnly if self.timestamp && self.address.can_list() => {
                    self.is_append_only = true;
                }
                // These settings cannot run append-only, but they need not remove a backup.
                Lapse::AppendOnly => self.keep = None,
                Lapse::DefaultRetention | Lapse::Minutes(_) if self.stated.shortens(old) => {
                    self.keep = self.keep.and(self.stated.keep_with(old));
                }
                // The catalogue shows the encryption, and no clear backup follows an encrypted one.
                Lapse::DefaultRetention | Lapse::Minutes(_) | Lapse::Encryption => continue,
            }
            self.held = Some(format!(
                "a change of -auto-backup is not in effect, because the target at {place} {lapse}"
            ));
        }
        if let Some(log) = &mut self.log {
            log.address.is_append_only = self.is_append_only;
            log.expires = self.keep.is_some() || self.is_append_only;
        }
    }
}
