//! The cluster's targets that follow the file of the box of `init`. No I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::record::ClusterTarget;
use crate::settings::{ClusterState, Record};

const RECORD_NAME: &str = "targets";

/// It holds ids of destinations, and leaves the state with the last target that follows.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InheritedTargets {
    following: BTreeSet<String>,
    /// A command has added or removed these, and the file must not undo that.
    commanded: BTreeSet<String>,
}

impl Record for InheritedTargets {
    const KIND: &'static str = "inherited";
}

impl InheritedTargets {
    pub(crate) fn of(state: &ClusterState) -> Self {
        state.get(RECORD_NAME).unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.following.is_empty()
    }

    pub(crate) fn has(&self, target: &ClusterTarget) -> bool {
        self.following.contains(&target.id())
    }

    /// Replaces them by those of the `file`. One that the cluster refuses stays the box's own.
    pub(crate) fn replace(mut self, file: &[ClusterTarget], state: &mut ClusterState) {
        let mut new = file.to_vec();
        new.retain(|it| !self.commanded.contains(&it.id()));
        for old in ClusterTarget::all_in(state) {
            if !self.has(&old) {
                new.retain(|it| it.id() != old.id());
                continue;
            }
            state.remove::<ClusterTarget>(old.label());
            for same in new.iter_mut().filter(|it| it.id() == old.id()) {
                if same.check_replaces(&old).is_err() {
                    same.clone_from(&old);
                } else if same.label().is_empty() {
                    same.0["label"] = json!(old.label());
                }
            }
        }
        self.following.clear();
        // A free number must not be one that a later target has as its label.
        let (unlabelled, labelled): (Vec<_>, _) = new.iter().partition(|it| it.label().is_empty());
        for target in labelled.into_iter().chain(unlabelled) {
            if target.add_to(state).is_ok() {
                self.following.insert(target.id());
            }
        }
        self.store(state);
    }

    /// From now on, only commands change the cluster's target at this destination.
    pub(super) fn release(target: &ClusterTarget, state: &mut ClusterState) {
        let mut all = Self::of(state);
        all.following.remove(&target.id());
        all.commanded.insert(target.id());
        all.store(state);
    }

    fn store(&self, state: &mut ClusterState) {
        if self.is_empty() {
            state.remove::<Self>(RECORD_NAME);
        } else {
            state.put(RECORD_NAME, self);
        }
    }
}
