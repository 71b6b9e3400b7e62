//! Stores the history of leaderships as a key in the JSON of [`Standing::membership`]. A leadership
//! is a term together with the random id that its leader chose, which lets Raft detect a term that
//! was used twice.
//!
//! `Standing` is the database's applied state: its position in the log and the replicated metadata.
//! Each checkpoint persists it in the checkpoint record (`Mark`) and a snapshot carries it, so the
//! history outlives the log entries that it describes. Release 0.6.0 predates this key, and either
//! keeps it without updating it, or drops it. In both cases [`History::parse`] detects this, and
//! the earlier leaderships count as unknown.

use std::ops::Range;

use super::mark::Standing;
use crate::replication::raft::{EntryId, History, LeadershipId};

/// This text cannot occur inside a JSON string, where its quotes would be escaped.
const KEY: &str = ",\"leaderships\":\"";

impl Standing {
    /// The leaderships up to the applied entry.
    pub(crate) fn history(&self) -> History {
        let stored = self.history_text().and_then(|text| History::parse(text, self.applied));
        stored.unwrap_or_else(|| History::starting_at(self.applied))
    }

    /// Records the leadership of `noop`, which is the next entry to be applied.
    pub(crate) fn begin_leadership(&mut self, noop: EntryId, leadership: LeadershipId) {
        let mut history = self.history();
        history.push(noop.term, leadership);
        // Forget the oldest leaderships, so that the stored text stays bounded.
        history.trim(noop.index);
        self.set_history_text(Some(&history.to_string()));
    }

    pub(super) fn history_text(&self) -> Option<&str> {
        let field = &self.membership[self.history_field()?];
        field.strip_prefix(KEY)?.strip_suffix('"')
    }

    pub(super) fn set_history_text(&mut self, text: Option<&str>) {
        if let Some(range) = self.history_field() {
            let field = text.map(|text| format!("{KEY}{text}\"")).unwrap_or_default();
            self.membership.replace_range(range, &field);
        }
    }

    /// Omits the history if it equals that of `base`, the applied state at the last checkpoint.
    /// This saves space in the file `mark.spare`, to which a checkpoint record is appended for each
    /// commit.
    pub(super) fn shorten_history(&mut self, base: &Self) {
        if self.history_text() == base.history_text() {
            self.set_history_text(None);
        }
    }

    /// Undoes [`Self::shorten_history`].
    pub(super) fn complete_history(&mut self, base: &Self) {
        if self.history_text().is_none() {
            self.set_history_text(base.history_text());
        }
    }

    /// The byte range of the key and its value, or an empty range at which to insert them. They
    /// come directly before the cluster state, which must stay last because it is read as all text
    /// up to the closing brace. `None` if there is no membership yet.
    fn history_field(&self) -> Option<Range<usize>> {
        let members = self.without_cluster_state()?;
        Some(members.find(KEY).unwrap_or(members.len())..members.len())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::replication::command::Stamp;

    fn elect(standing: &mut Standing, leadership: LeadershipId) {
        let noop = EntryId { term: standing.applied.term + 1, index: standing.applied.index + 1 };
        standing.begin_leadership(noop, leadership);
        standing.advance(noop, None, false);
    }

    fn new_cluster() -> Standing {
        let mut standing = Standing::default();
        standing.set_membership(&json!({ "cluster": KEY }).to_string());
        standing.advance(EntryId { term: 1, index: 1 }, None, false);
        elect(&mut standing, 0xaa);
        standing
    }

    #[test]
    fn the_history_outlives_changes_of_members_settings_and_data() {
        let mut standing = new_cluster();
        let records = json!({ "a/b": { "a": 1, "leaderships": "x" } });
        let change = json!({ "version": 1, "settings_version": 1, "records": records });
        standing.change_cluster_state(serde_json::from_value(change).unwrap());
        standing = standing.after_load(EntryId { term: 2, index: 5 }, Stamp::default(), "");
        standing.set_membership(r#"{"cluster":"d"}"#);
        elect(&mut standing, 0xbb);
        assert_eq!(standing.history().to_string(), "1::1,2:aa:2,3:bb:6");
        assert!(standing.cluster_state().has_settings() && !standing.lineage().is_empty());
        assert_eq!(serde_json::from_str::<Value>(&standing.membership).unwrap()["cluster"], "d");
    }

    #[test]
    fn a_history_that_an_older_release_has_not_updated_is_dropped() {
        let mut standing = new_cluster();
        standing.advance(EntryId { term: 4, index: 9 }, None, false);
        elect(&mut standing, 0xbb);
        assert_eq!(standing.history().to_string(), "4::9,5:bb:10");
    }

    #[test]
    fn a_later_mark_holds_the_history_only_if_it_has_changed() {
        let (base, mut later) = (new_cluster(), new_cluster());
        for is_stored in [false, true] {
            let mut short = later.clone();
            short.shorten_history(&base);
            assert_eq!(short.history_text().is_some(), is_stored);
            short.complete_history(&base);
            assert_eq!(short, later);
            elect(&mut later, 0xbb);
        }
    }
}
