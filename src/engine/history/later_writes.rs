//! Counts the writes since a restore.
//!
//! `quorlite undo` reverts that restore together with all later writes, so the user is told how
//! many writes would be lost. The count is built from pages of the history, newest first.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::LoggedStatement;

/// A number of requests that have changed the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LaterWrites {
    pub(crate) count: u64,
    /// Whether the count has reached the restore. Otherwise there may be more writes.
    #[serde(rename = "exact")]
    pub(crate) is_exact: bool,
}

impl LaterWrites {
    /// Nothing has changed since the restore.
    pub(crate) const NONE: Self = Self { count: 0, is_exact: true };

    /// Adds the requests in a page of the history that are later than the entry `restore`.
    pub(crate) fn add(&mut self, changes: &[LoggedStatement], restore: u64) {
        let later = &changes[..changes.partition_point(|change| change.entry > restore)];
        let requests = later.chunk_by(LoggedStatement::is_in_same_request);
        self.count += requests.filter(|request| request.iter().any(may_have_effect)).count() as u64;
    }

    /// The warning that the HTTP route and the console display.
    pub(crate) fn warning(self) -> String {
        format!(
            "This undo reverts {self}. A second undo restores everything that it reverts, until \
             another file is loaded."
        )
    }
}

fn may_have_effect(change: &LoggedStatement) -> bool {
    // If the request is the entry's only one, it made the entry's changes. Without the writer's
    // record, this is the only evidence that a trigger on a view wrote rows.
    !change.is_unchanged && (change.request.is_none() || change.may_have_changed())
}

impl fmt::Display for LaterWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_exact { "" } else { "at least " };
        match self.count {
            0 if self.is_exact => f.write_str("no later write"),
            0 => f.write_str("every later write"),
            1 => write!(f, "{bound}1 later write"),
            count => write!(f, "{bound}{count} later writes"),
        }
    }
}
