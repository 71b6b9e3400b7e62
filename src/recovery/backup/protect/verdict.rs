//! Decides whether a change of a protected file may become its newest state. No I/O.
//!
//! The first rule that fits applies:
//!
//! 1. A page that has changed without a commit is damage, or half a transaction. That is known if
//!    the change counter of a file with a rollback journal has stood still, or if the journals of all
//!    commits were followed and lack the page. Free leaves do not count, because a rollback does not
//!    restore them.
//! 2. A change that is known to be committed is recorded: its journals were followed, or that
//!    counter has grown. In WAL mode the counter proves nothing, as most commits leave it alone.
//! 3. An earlier file that has come back is rejected, unless a restore has written it.
//! 4. So is a file that has lost nearly all rows, because a template that was copied over the
//!    database looks like a mass deletion with `VACUUM`.
//! 5. Anything else is recorded, such as a file that was compacted or edited elsewhere.

use serde::{Deserialize, Serialize};

use crate::engine::follow::view::FileIdentity;

/// A smaller file counts as emptied if the old one had more than this many times its rows.
const EMPTIED_RATIO: u64 = 10;

/// Why the file is not backed up, although it can be read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Rejection {
    Corrupt(String),
    /// Some of the pages that have changed without a commit.
    Uncommitted(FileIdentity, Vec<u32>),
    Earlier(FileIdentity),
    Emptied(FileIdentity),
}

/// How the file differs from its last recorded state.
#[derive(Clone, Default)]
pub(super) struct FileChange {
    pub(super) file: FileIdentity,
    /// As in [`Rejection::Uncommitted`].
    pub(super) uncommitted: Vec<u32>,
    pub(super) is_committed: bool,
    /// Whether it is another file, or its change counter has gone back.
    pub(super) is_replaced: bool,
    pub(super) is_smaller: bool,
}

/// The facts that are gathered only for a [`FileChange`] that needs them.
#[derive(Clone, Copy, Default)]
pub(super) struct Inspection {
    /// Whether it is another file than before, which a restore has written.
    pub(super) is_restored: bool,
    pub(super) has_earlier_identity: bool,
    pub(super) has_earlier_content: bool,
    pub(super) rows: u64,
    /// The rows at the last integrity check.
    pub(super) earlier_rows: u64,
}

impl FileChange {
    /// Whether [`Self::verdict`] can reject the change.
    pub(super) fn needs_inspection(&self) -> bool {
        !self.uncommitted.is_empty() || !self.is_committed && (self.is_replaced || self.is_smaller)
    }

    pub(super) fn verdict(&self, found: Inspection) -> Option<Rejection> {
        if !self.uncommitted.is_empty() {
            return Some(Rejection::Uncommitted(self.file, self.uncommitted.clone()));
        }
        if !self.needs_inspection() {
            return None;
        }
        // The sidecar of a file that was restored long ago does not excuse its return.
        if found.has_earlier_identity {
            return Some(Rejection::Earlier(self.file));
        }
        if found.is_restored {
            return None;
        }
        if self.is_replaced && found.has_earlier_content {
            return Some(Rejection::Earlier(self.file));
        }
        let has_few_rows = found.rows.saturating_mul(EMPTIED_RATIO) < found.earlier_rows;
        let is_emptied = if found.rows == 0 {
            self.is_smaller || has_few_rows
        } else {
            self.is_smaller && has_few_rows
        };
        is_emptied.then_some(Rejection::Emptied(self.file))
    }
}

impl Rejection {
    /// Whether this still applies to `file`, whatever has been committed since. `differs` tells
    /// whether a page differs from the last recorded state.
    pub(super) fn persists(&self, file: FileIdentity, differs: impl Fn(u32) -> bool) -> bool {
        match self {
            Self::Corrupt(_) => false,
            Self::Uncommitted(rejected, pages) => {
                *rejected == file && pages.iter().copied().any(differs)
            }
            Self::Earlier(rejected) | Self::Emptied(rejected) => *rejected == file,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_fits_applies() {
        let file = FileIdentity::default();
        let (earlier, emptied) = (Some(Rejection::Earlier(file)), Some(Rejection::Emptied(file)));
        let smaller = FileChange { is_smaller: true, ..FileChange::default() };
        let replaced = FileChange { is_replaced: true, ..FileChange::default() };
        let committed = FileChange { is_committed: true, ..smaller.clone() };
        let flipped = FileChange { uncommitted: vec![7], ..committed.clone() };
        let rows = |rows| Inspection { rows, earlier_rows: 100, ..Inspection::default() };
        let restored = Inspection { is_restored: true, has_earlier_content: true, ..rows(1) };
        for (change, found, expected) in [
            (&flipped, rows(100), Some(Rejection::Uncommitted(file, vec![7]))),
            (&committed, rows(0), None),
            (&replaced, restored, None),
            (&replaced, Inspection { has_earlier_identity: true, ..restored }, earlier.clone()),
            (&replaced, Inspection { is_restored: false, ..restored }, earlier),
            (&smaller, Inspection { has_earlier_content: true, ..rows(10) }, None),
            (&smaller, rows(9), emptied.clone()),
            (&replaced, rows(9), None),
            (&replaced, rows(0), emptied),
            (&FileChange::default(), rows(0), None),
        ] {
            assert_eq!(change.verdict(found), expected);
        }
    }
}
