//! The reference model of the backup simulation: every state that a database has had, and its
//! ancestors. The checks use it to decide which backup a restore must choose and which backups may
//! be removed. It shares no code with the restore planner.
//!
//! A state descends from the state before its last write. The first state of a restored cluster
//! also descends from the diverged timelines that the operator abandoned by that restore, although
//! it does not have their data.

use std::collections::{BTreeMap, BTreeSet};

/// Identifies a state by its cluster and the version number that the application wrote last.
pub(super) type StateKey = (String, u64);

#[derive(Default)]
pub(super) struct DescentModel {
    /// The ancestors of each state, including the state itself.
    ancestors: BTreeMap<StateKey, BTreeSet<StateKey>>,
    /// Like `ancestors`, but without the diverged timelines that an operator has abandoned by
    /// choosing another timeline.
    data_ancestors: BTreeMap<StateKey, BTreeSet<StateKey>>,
    /// The first state after each restore or takeover, and the states that have the same data.
    sources: BTreeMap<StateKey, Vec<StateKey>>,
}

impl DescentModel {
    pub(super) fn add(&mut self, child: StateKey, parents: &[StateKey]) {
        let mut all = BTreeSet::from([child.clone()]);
        parents.iter().for_each(|parent| all.extend(self.ancestors[parent].iter().cloned()));
        let mut data_ancestors = BTreeSet::from([child.clone()]);
        let sources = parents.iter().filter(|parent| parents.len() == 1 || parent.1 == child.1);
        sources
            .for_each(|source| data_ancestors.extend(self.data_ancestors[source].iter().cloned()));
        self.data_ancestors.insert(child.clone(), data_ancestors);
        self.ancestors.insert(child, all);
    }

    /// Adds the first state of a cluster that was restored while the targets held `stored`.
    pub(super) fn restore(&mut self, child: StateKey, mut stored: Vec<StateKey>) {
        let sources: Vec<StateKey> =
            stored.iter().filter(|state| state.1 == child.1).cloned().collect();
        let is_later = |state: &StateKey| {
            let follows = |source: &StateKey| {
                source.0 == state.0 && self.data_ancestors[state].contains(source)
            };
            state.1 != child.1 && sources.iter().all(follows)
        };
        stored.retain(|state| !is_later(state));
        self.add(child.clone(), &stored);
        self.sources.insert(child, sources);
    }

    /// Whether `new` descends from `old`, or from a state with the same data from which `old` was
    /// restored or taken over.
    pub(super) fn includes(&self, new: &StateKey, old: &StateKey) -> bool {
        let mut sources = self.sources.get(old).into_iter().flatten();
        self.descends(new, old)
            || (!self.descends(old, new) && sources.any(|source| self.includes(new, source)))
    }

    /// Whether `new` was made from the data of `old`, as opposed to having abandoned `old`.
    pub(super) fn has_data_of(&self, new: &StateKey, old: &StateKey) -> bool {
        self.data_ancestors[new].contains(old)
    }

    /// Whether these states have never diverged.
    pub(super) fn is_one_history(&self, all: &[StateKey]) -> bool {
        all.iter().any(|new| all.iter().all(|old| self.data_ancestors[new].contains(old)))
    }

    /// Adds the first state after a takeover. Unlike a restore, a takeover does not abandon what
    /// the old cluster writes later.
    pub(super) fn take_over(&mut self, child: StateKey, parent: StateKey) {
        self.add(child.clone(), std::slice::from_ref(&parent));
        self.sources.insert(child, vec![parent]);
    }

    pub(super) fn descends(&self, new: &StateKey, old: &StateKey) -> bool {
        self.ancestors[new].contains(old)
    }

    /// Returns the states in `all` from which no other state in `all` descends.
    pub(super) fn heads(&self, all: &[StateKey]) -> BTreeSet<StateKey> {
        let is_head =
            |old: &&StateKey| all.iter().all(|new| new == *old || !self.descends(new, old));
        all.iter().filter(is_head).cloned().collect()
    }
}
