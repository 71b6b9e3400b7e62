//! Counts the writes since the last load of a whole file, which an undo takes back.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::history::{LOAD, LoggedStatement, is_no_op};

/// A number of requests that have changed the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LaterWrites {
    pub(crate) count: u64,
    /// Otherwise there may be more.
    #[serde(rename = "exact")]
    pub(crate) is_exact: bool,
}

impl LaterWrites {
    /// Adds a page of the history, the last statement first. The count is exact at the load.
    pub(crate) fn add(&mut self, changes: &[LoggedStatement]) {
        let load = changes.iter().position(|change| change.sql == LOAD);
        let requests =
            changes[..load.unwrap_or(changes.len())].chunk_by(LoggedStatement::is_of_same_request);
        self.count += requests.filter(|request| request.iter().any(has_lasted)).count() as u64;
        self.is_exact = load.is_some();
    }

    /// What the route and the console say.
    pub(crate) fn warning(self) -> String {
        format!(
            "This undo takes back {self}. A second undo brings back all that it takes, until \
             another file is loaded."
        )
    }
}

fn has_lasted(change: &LoggedStatement) -> bool {
    let is_undone = change.has_failed || change.is_rolled_back;
    // SQLite counts no row that a trigger on a view writes, so a lone request goes by its entry.
    !change.is_unchanged && (change.request.is_none() || !is_undone && !is_no_op(change))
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
