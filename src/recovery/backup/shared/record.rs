//! A backup target stored in the cluster state (the replicated map of users, targets and settings):
//! its validation, and how it is added and removed.
//!
//! Such a target arrives through the API and runs on whichever node leads.
//! `TargetSpec::check_rules` therefore rejects anything that would let its sender run commands,
//! read files or use credentials on a host. Targets are stored by label, and no two have the same
//! destination. The rules are checked at each use.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::destination::TargetDestination;
use super::directory;
use super::inherited::InheritedTargets;
use super::summary::TargetSummary;
use crate::common::encrypt::{Recipients, WasEncrypted};
use crate::common::fields::ConfigError;
use crate::common::settings::{ClusterState, Record};
use crate::common::tls;
use crate::recovery::backends::S3_REGION_DEFAULT;
use crate::recovery::backup::settings::config::{self, BackupPlan};
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::core::safeguards::{Lapse, Safeguards};
use crate::recovery::restore::TARGETS_MAX;

/// The prefix of a cluster target's label on a host whose `-auto-backup` file uses the same label.
pub(super) const LABEL_PREFIX: &str = "cluster:";

impl Record for TargetSpec {
    const KIND: &'static str = "target";
}

/// The field `same_disk` of a directory target, stored by the id of its destination. It has its own
/// record because a member of release 0.7.0 does not run a target that has an unknown field.
#[derive(Serialize, Deserialize)]
struct SameDisk(bool);

impl Record for SameDisk {
    const KIND: &'static str = "same-disk";
}

/// The field `default_keep`, stored like [`SameDisk`]. A member of release 0.8.0 applies `keep`.
#[derive(Serialize, Deserialize)]
struct DefaultKeep(bool);

impl Record for DefaultKeep {
    const KIND: &'static str = "default-keep";
}

/// The effect of adding a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetChange {
    Added,
    /// The cluster had other settings for that destination.
    Changed,
    Unchanged,
}

/// Why a target cannot be added, removed or used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetError {
    #[error(transparent)]
    File(#[from] config::ConfigFileError),
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    /// Such a target is allowed only in a host's own `-auto-backup` file.
    #[error("{0}")]
    HostOnly(&'static str),
    #[error(
        "the label {label} belongs to the target at {place}: choose another label, or remove that \
         target first"
    )]
    LabelTaken { label: String, place: String },
    #[error("the target at {0} {1}")]
    Weakened(String, Lapse),
    #[error(
        "the target at {0} has the retention {1}, and the new one would delete backups that it \
         keeps. Repeat those rules, or override this with --force"
    )]
    Shortened(String, String),
    #[error(
        "another cluster still writes to {place}, last at {time}. For a recovery drill, use a \
         separate target. If that cluster is gone now, restore its last writes first, or override \
         this with --force"
    )]
    InUse { place: String, time: String },
    #[error(
        "{place} holds the backups of another cluster, which last wrote there at {time}. Give each \
         cluster its own target. To recover that cluster, first run `quorlite restore --from URL`. \
         If it is gone and this cluster has the right data, add the target with --force, and then \
         run `quorlite backups claim`"
    )]
    OtherCluster { place: String, time: String },
    #[error("this cluster has been written to. Only a new one can recover a lost cluster")]
    NotNew,
    #[error("{0} holds no backups of another cluster. Check the URL, and mount a disk first")]
    NothingToRecover(String),
    #[error(transparent)]
    WasEncrypted(#[from] WasEncrypted),
    /// The message explains which change of the host's file is not in effect.
    #[error("{0}")]
    Held(String),
    #[error("two targets have the destination {0}: keep one of them")]
    Twice(String),
    #[error("the cluster has {TARGETS_MAX} targets already: remove one first")]
    TooMany,
    #[error(
        "the cluster has no target with the label {0}; quorlite backups targets lists them. To \
         remove a node's own target, edit its -auto-backup file"
    )]
    Unknown(String),
    #[error("it needs more memory than this node can spare. Raise the node's -memory-max")]
    NeedsMemory,
}

impl TargetChange {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Changed => "changed",
            Self::Unchanged => "unchanged",
        }
    }
}

impl TargetSpec {
    /// Returns the cluster's targets, ordered by label.
    pub(crate) fn all_in(state: &ClusterState) -> Vec<Self> {
        let complete = |mut target: Self| {
            target.has_default_keep = matches!(state.get(&target.id()), Some(DefaultKeep(true)));
            match state.get(&target.id()) {
                Some(SameDisk(is_allowed)) => target.with_same_disk(Some(is_allowed)),
                None => target,
            }
        };
        state.all().into_values().map(complete).collect()
    }

    pub(crate) fn with_same_disk(&self, same_disk: Option<bool>) -> Self {
        let mut target = self.clone();
        target.location.address.same_disk = same_disk;
        target
    }

    /// Returns the target without the fields that have their own records.
    pub(crate) fn for_any_member(&self) -> Self {
        Self { has_default_keep: false, ..self.with_same_disk(None) }
    }

    /// Keeps the retention of `old`, which has the same destination, unless this target states one.
    pub(super) fn follow(&mut self, old: &Self) {
        let Ok(earlier) = old.safeguards() else { return };
        if self.inherit_keep(&earlier) {
            self.has_default_keep = old.has_default_keep;
            if self.safeguards().is_ok_and(|new| new.keep == earlier.keep) {
                self.fields.set("keep", old.fields.peek("keep").unwrap_or_default());
            }
        }
    }

    /// Returns the target as a command adds it, which requires another disk by default.
    pub(crate) fn with_default_disk(&self) -> Self {
        let is_allowed = self.location.address.same_disk == Some(true);
        self.with_same_disk(self.is_directory().then_some(is_allowed))
    }

    /// Describes who will be able to read the backups, without secrets.
    pub(crate) fn describe_readers(&self) -> String {
        let host = match TargetDestination::from_address(&self.location.address) {
            TargetDestination::Bucket { host, .. } if !host.is_empty() => format!(" on {host}"),
            _ => String::new(),
        };
        match &json!(self)["encrypt"]["recipients"] {
            Value::Null => format!("{}{host}, not encrypted", self.place()),
            keys => format!("{}{host}, encrypted to {keys}", self.place()),
        }
    }

    pub(crate) fn has_secret(&self) -> bool {
        self.fields.peek("heartbeat").is_some() || !self.is_directory()
    }

    /// Fails if this target would implicitly drop a safeguard (retention, `append_only`,
    /// encryption) of `old`.
    pub(super) fn check_replaces(&self, old: &Self) -> Result<(), TargetError> {
        old.safeguards().map_or(Ok(()), |old| self.check_keeps(&old))
    }

    fn check_keeps(&self, old: &Safeguards) -> Result<(), TargetError> {
        let lapse = self.safeguards()?.lapses(old).first().copied();
        lapse.map_or(Ok(()), |lapse| Err(TargetError::Weakened(self.place(), lapse)))
    }

    /// Validates a new target on the leader, against the targets `in_effect` there and those in
    /// `state`. Returns the warnings.
    pub(crate) fn review(
        &self,
        in_effect: &[TargetSummary],
        state: &ClusterState,
        data_dir: &Path,
        is_forced: bool,
    ) -> Result<Vec<String>, TargetError> {
        let (plan, place) = (self.plan(data_dir)?, self.place());
        let old =
            in_effect.iter().find(|summary| summary.id == self.id()).map(TargetSummary::safeguards);
        old.iter().try_for_each(|old| self.check_keeps(old))?;
        // The leader's file may override the stored target, which the other members run.
        let stored = Self::all_in(state).into_iter().find(|stored| stored.id() == self.id());
        let stored = stored.and_then(|stored| stored.safeguards().ok());
        let longer = stored.into_iter().chain(old).find(|old| plan.stated.shortens(old));
        if !is_forced && let Some(longer) = longer {
            return Err(TargetError::Shortened(place, longer.describe_keep()));
        }
        let mut warnings = plan.stated.warnings(longer.as_ref(), &place);
        warnings.extend(plan.is_append_only.then(|| lifecycle_advice(&plan, &place)));
        Ok(warnings)
    }

    /// Fails if the target would give its sender control over a host.
    pub(super) fn check_rules(&self) -> Result<(), TargetError> {
        let (address, fields) = (&self.location.address, json!(self));
        let (sub, encrypt) = (&fields["sub"], &fields["encrypt"]);
        let text = |name: &str| sub[name].as_str().unwrap_or_default();
        let is_key = |key: &Value| key.as_str().is_none_or(Recipients::is_like_key);
        let recipients = &encrypt["recipients"];
        let reason = match address.kind.as_str() {
            "exec" | "ssh" | "rclone" => {
                "it runs a command, which only a node's own -auto-backup file may specify"
            }
            "s3" if text("access_key_id").is_empty() || text("secret_access_key").is_empty() => {
                "it would use the credentials of each machine. Give it access_key_id and \
                 secret_access_key, such as \"$AWS_ACCESS_KEY_ID\" and \"$AWS_SECRET_ACCESS_KEY\""
            }
            _ if !sub["credentials_path"].is_null() => {
                "credentials_path refers to a local file. Send the key itself as credentials"
            }
            _ if !text("ca_cert").is_empty() && !tls::is_pem(text("ca_cert")) => {
                "ca_cert must hold the certificates themselves, in PEM"
            }
            _ if !encrypt["identity_file"].is_null() => {
                "identity_file specifies a secret key, which only a node's own -auto-backup file \
                 may do. Leave it out"
            }
            _ if !recipients.as_array().into_iter().flatten().chain([recipients]).all(is_key) => {
                "recipients must be the public keys themselves, such as \"age1...\""
            }
            _ => return directory::check_names(&TargetDestination::from_address(address)),
        };
        Err(TargetError::HostOnly(reason))
    }

    /// Fails if the node with this data directory could not run the target.
    pub(crate) fn check(&self, data_dir: &Path) -> Result<(), TargetError> {
        self.plan(data_dir).map(drop)
    }

    /// Returns the target's validated settings for the node with this data directory. No variable
    /// is expanded.
    pub(in crate::recovery) fn plan(&self, data_dir: &Path) -> Result<BackupPlan, TargetError> {
        self.check_rules()?;
        directory::check_outside(&self.location.address, data_dir)?;
        let mut target = self.clone();
        // Falling back to the host's `AWS_REGION` would make the region depend on which node leads.
        target.fill_region(S3_REGION_DEFAULT);
        Ok(BackupPlan { is_from_cluster: true, ..config::plan(target, data_dir)?.0 })
    }

    /// Sets the region of an S3 target that has none.
    pub(super) fn fill_region(&mut self, region: &str) {
        let address = &mut self.location.address;
        if address.kind == "s3" && address.sub.peek("region").is_none_or(|given| given == "") {
            address.sub.set("region", region.into());
        }
    }

    /// Adds the target, replacing any with the same destination. Returns its label and what
    /// changed.
    pub(crate) fn add_to(
        &self,
        state: &mut ClusterState,
    ) -> Result<(String, TargetChange), TargetError> {
        let added = self.with_default_disk().store(state)?;
        InheritedTargets::release(self, state);
        Ok(added)
    }

    /// Like [`Self::add_to`], but `same_disk` may stay unstated, as in an `-auto-backup` file.
    pub(super) fn store(
        &self,
        state: &mut ClusterState,
    ) -> Result<(String, TargetChange), TargetError> {
        self.check_rules()?;
        let mut others = state.all::<Self>();
        let old = Self::all_in(state).into_iter().find(|other| other.id() == self.id());
        let old_label = old.as_ref().map(|old| old.label().to_owned());
        others.retain(|label, _| Some(label) != old_label.as_ref());
        if others.len() >= TARGETS_MAX {
            return Err(TargetError::TooMany);
        }
        let label = if self.label().is_empty() {
            let mut numbers = (1..=TARGETS_MAX).map(|number| number.to_string());
            old_label
                .or_else(|| numbers.find(|number| !others.contains_key(number)))
                .unwrap_or_default()
        } else {
            self.label().to_owned()
        };
        if let Some(other) = others.get(&label) {
            return Err(TargetError::LabelTaken { label, place: other.place() });
        }
        let mut new = self.clone();
        new.set_label(&label);
        old.iter().for_each(|old| new.follow(old));
        let change = match old {
            None => TargetChange::Added,
            Some(old) if old.with_default_disk() == new.with_default_disk() => {
                TargetChange::Unchanged
            }
            Some(old) => {
                new.check_replaces(&old)?;
                old.delete(state);
                TargetChange::Changed
            }
        };
        state.put(&label, &new.for_any_member());
        if new.has_default_keep {
            state.put(&new.id(), &DefaultKeep(true));
        }
        if let Some(is_allowed) = new.location.address.same_disk {
            state.put(&new.id(), &SameDisk(is_allowed));
        }
        Ok((label, change))
    }

    pub(super) fn delete(&self, state: &mut ClusterState) {
        state.remove::<Self>(self.label());
        state.remove::<SameDisk>(&self.id());
        state.remove::<DefaultKeep>(&self.id());
    }

    /// Removes the target with this label, and returns it.
    pub(crate) fn remove_from(state: &mut ClusterState, label: &str) -> Result<Self, TargetError> {
        let stored = state.get(label).or_else(|| state.get(label.trim_start_matches(LABEL_PREFIX)));
        let target: Self = stored.ok_or_else(|| TargetError::Unknown(label.to_owned()))?;
        target.delete(state);
        InheritedTargets::release(&target, state);
        Ok(target)
    }
}

/// Returns advice on limiting the size of a target from which the nodes remove nothing.
fn lifecycle_advice(plan: &BackupPlan, place: &str) -> String {
    let rule = match plan.lifecycle_days() {
        Some(days) => format!("each file for at least {days} days"),
        None => "each file for longer than the oldest backup that you need".to_owned(),
    };
    format!(
        "{place} is append-only. Remove old files with quorlite prune, or with a lifecycle rule \
         that keeps {rule}"
    )
}
