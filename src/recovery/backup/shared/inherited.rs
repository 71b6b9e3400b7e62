//! Tracks which of the cluster's backup targets mirror the `-auto-backup` file of the founding host
//! (the one where `init` ran).
//!
//! Such a target is stored in the cluster state (the replicated map of users, targets and
//! settings), and changes when that file changes. Once a user adds or removes it with a command,
//! the file no longer affects it. This module does no I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::common::settings::{ClusterState, Record};
use crate::recovery::backup::settings::spec::TargetSpec;

const RECORD_NAME: &str = "targets";

/// A record in the cluster state with ids of destinations. It is removed together with the last
/// target that mirrors the file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InheritedTargets {
    /// The targets that mirror the file.
    following: BTreeSet<String>,
    /// The targets that a command has added or removed. The file must not undo that.
    commanded: BTreeSet<String>,
}

impl Record for InheritedTargets {
    const KIND: &'static str = "inherited";
}

impl InheritedTargets {
    pub(crate) fn from_state(state: &ClusterState) -> Self {
        state.get(RECORD_NAME).unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.following.is_empty()
    }

    pub(crate) fn has(&self, target: &TargetSpec) -> bool {
        self.following.contains(&target.id())
    }

    /// Replaces the mirrored targets with those of the `file`. A target that the cluster refuses
    /// remains local to the host.
    pub(crate) fn replace(mut self, file: &[TargetSpec], state: &mut ClusterState) {
        let mut new = file.to_vec();
        new.retain(|target| !self.commanded.contains(&target.id()));
        for old in TargetSpec::all_in(state) {
            if !self.has(&old) {
                new.retain(|target| target.id() != old.id());
                continue;
            }
            old.delete(state);
            for same in new.iter_mut().filter(|target| target.id() == old.id()) {
                same.follow(&old);
                if same.check_replaces(&old).is_err() {
                    same.clone_from(&old);
                } else if same.label().is_empty() {
                    same.set_label(old.label());
                }
            }
        }
        self.following.clear();
        // Add labelled targets first, so that an automatic number cannot take a later target's
        // label.
        let (unlabelled, labelled): (Vec<_>, _) =
            new.iter().partition(|target| target.label().is_empty());
        for target in labelled.into_iter().chain(unlabelled) {
            if target.store(state).is_ok() {
                self.following.insert(target.id());
            }
        }
        self.store(state);
    }

    /// Detaches this destination from the file, so that only commands change its target from now
    /// on.
    pub(super) fn release(target: &TargetSpec, state: &mut ClusterState) {
        let mut inherited = Self::from_state(state);
        inherited.following.remove(&target.id());
        inherited.commanded.insert(target.id());
        inherited.store(state);
    }

    fn store(&self, state: &mut ClusterState) {
        if self.is_empty() {
            state.remove::<Self>(RECORD_NAME);
        } else {
            state.put(RECORD_NAME, self);
        }
    }
}
