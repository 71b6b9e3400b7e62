//! Stores the cluster state (the replicated users, backup targets, settings and locks) as the last
//! key in the JSON of [`AppliedState::membership`].
//!
//! `AppliedState` is the database's applied state. Embedding the cluster state there means that the
//! checkpoint record (`Mark`) persists it, a snapshot carries it to other nodes, and loading
//! another database leaves it unchanged.

use super::mark::AppliedState;
use crate::common::settings::{ClusterState, StateChange};

/// This text cannot occur inside a JSON string, where its quotes would be escaped.
const KEY: &str = ",\"cluster_state\":";

fn text_in(membership: &str) -> Option<&str> {
    membership.split_once(KEY)?.1.strip_suffix('}')
}

/// Extracts the cluster state from the text of a [`AppliedState::membership`].
pub(crate) fn state_in(membership: &str) -> ClusterState {
    text_in(membership).and_then(ClusterState::decode).unwrap_or_default()
}

impl AppliedState {
    pub(crate) fn cluster_state(&self) -> ClusterState {
        state_in(&self.membership)
    }

    pub(super) fn has_cluster_state(&self) -> bool {
        self.membership.contains(KEY)
    }

    /// False if a cluster state is present but cannot be parsed. Such a state must not be mistaken
    /// for one without users.
    pub(super) fn is_cluster_state_readable(&self) -> bool {
        !self.has_cluster_state() || self.cluster_state().has_begun()
    }

    pub(super) fn set_cluster_state(&mut self, state: &ClusterState) {
        if state.has_begun() {
            self.set_state_text(&state.encode());
        }
    }

    /// The text of the membership before the cluster state, or before its closing brace.
    pub(super) fn without_cluster_state(&self) -> Option<&str> {
        let members = self.membership.split_once(KEY).map(|(members, _)| members);
        members.or_else(|| self.membership.strip_suffix('}'))
    }

    fn set_state_text(&mut self, text: &str) {
        let members = self.without_cluster_state().expect("a log begins with a membership");
        self.membership = format!("{members}{KEY}{text}}}");
    }

    pub(crate) fn change_cluster_state(&mut self, change: StateChange) {
        let mut state = self.cluster_state();
        if !change.follows(&state) {
            // A change always replaces whole records, so it is still correct for the records that
            // it contains.
            log::warn!(
                "the leader's change does not follow version {} of the locks and settings here, \
                 because a log has lost entries: `quorlite repair` on this node takes the leader's",
                state.version()
            );
        }
        state.apply(change);
        self.set_cluster_state(&state);
    }

    /// Keeps only the records that differ from `base`, to save space in `mark.spare`, to which a
    /// checkpoint record is appended for each commit.
    pub(super) fn shorten_cluster_state(&mut self, base: &Self) {
        if self.has_cluster_state() {
            let changes = base.cluster_state().changes_up_to(&self.cluster_state());
            self.set_state_text(&String::from_utf8_lossy(&changes.encode()));
        }
    }

    /// Undoes [`Self::shorten_cluster_state`].
    pub(super) fn complete_cluster_state(&mut self, base: &Self) {
        let text = text_in(&self.membership).unwrap_or_default();
        if let Some(changes) = StateChange::decode(text.as_bytes()) {
            let mut state = base.cluster_state();
            state.apply(changes);
            self.set_cluster_state(&state);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::replication::command::Stamp;
    use crate::replication::raft::EntryId;

    fn state_with(records: &Value, version: u64) -> AppliedState {
        let mut applied_state = AppliedState::default();
        applied_state.set_membership(&json!({ "cluster": KEY }).to_string());
        let change = json!({ "version": version, "settings_version": 1, "records": records });
        applied_state.change_cluster_state(serde_json::from_value(change).unwrap());
        applied_state
    }

    #[test]
    fn the_state_survives_membership_changes_and_loads_and_old_releases_reject_it() {
        let mut applied_state = state_with(&json!({ "a/b": { "a": KEY, "cluster_state": 1 } }), 1);
        let state = applied_state.cluster_state();
        applied_state =
            applied_state.after_load(EntryId { term: 2, index: 5 }, Stamp::default(), "");
        applied_state.set_membership(r#"{"cluster":"d"}"#);
        assert!(state.has_settings() && applied_state.cluster_state() == state);
        assert_eq!(
            serde_json::from_str::<Value>(&applied_state.membership).unwrap()["cluster"],
            "d"
        );
        assert!(serde_json::from_slice::<AppliedState>(&applied_state.encode()).is_err());
        assert_eq!(AppliedState::decode(&applied_state.encode()).as_ref(), Some(&applied_state));
        applied_state.set_state_text("{}");
        assert_eq!(AppliedState::decode(&applied_state.encode()), None);
    }

    #[test]
    fn a_later_mark_holds_only_what_has_changed() {
        let base = state_with(&json!({ "a/same": 1, "a/gone": 1 }), 1);
        let later = state_with(&json!({ "a/same": 1, "a/new": 1 }), 9);
        let mut short = later.clone();
        short.shorten_cluster_state(&base);
        assert!(!short.membership.contains("same") && short.is_cluster_state_readable());
        short.complete_cluster_state(&base);
        assert_eq!(short, later);
    }
}
