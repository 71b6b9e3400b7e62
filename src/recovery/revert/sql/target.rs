//! Identifies the log entries that a revert undoes.
//!
//! A revert's script begins with a comment such as `/* revert of entry 7 */`, which is recorded in
//! the history. This module also parses that comment, so that later reverts know what has already
//! been reverted.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::engine::db::history::LoggedStatement;
use crate::engine::db::part::REVERT_COMMENT;

/// One entry, one of its requests, or a range of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevertTarget {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The request's number as shown in the history. `None` for a whole entry or a range.
    pub(crate) request: Option<usize>,
}

impl RevertTarget {
    /// Ends the comment of a revert that could not reset some rows because they had been deleted.
    pub(super) const EXCEPT_DELETED: &str = "except deleted rows ";

    /// Marks a revert that has written rows or statements to the file of `--conflicts`.
    pub(super) const WITH_FILE: &str = "with conflicts ";

    /// Returns the target that `script` reverted, if its comment ends with `EXCEPT_DELETED`.
    pub(super) fn except_deleted(script: &LoggedStatement) -> Option<Self> {
        let (target, _) = Self::reverted_by(script)?;
        script
            .script_comment()?
            .strip_suffix("*/")?
            .ends_with(Self::EXCEPT_DELETED)
            .then_some(target)
    }

    pub(crate) fn entry(entry: u64, request: Option<usize>) -> Self {
        Self { first: entry, last: entry, request }
    }

    /// Parses `7` or `7..9`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last && last < u64::MAX).then_some(Self {
            first,
            last,
            request: None,
        })
    }

    /// Returns the target that `script` reverted, and whether the revert was partial or moved newer
    /// rows. Returns `None` if `script` is not a revert.
    pub(crate) fn reverted_by(script: &LoggedStatement) -> Option<(Self, bool)> {
        let (entries, mut rest) =
            script.script_comment()?.strip_prefix(REVERT_COMMENT)?.split_once(' ')?;
        let mut target = Self::parse(entries)?;
        if let Some(numbered) = rest.strip_prefix("request ") {
            let number;
            (number, rest) = numbered.split_once(' ')?;
            target.request = Some(number.parse().ok()?);
        }
        Some((target, !rest.starts_with("*/")))
    }

    /// Formats the entries in the form that [`Self::parse`] accepts.
    pub(crate) fn numbers(self) -> String {
        let Self { first, last, .. } = self;
        if self.is_range() { format!("{first}..{last}") } else { last.to_string() }
    }

    pub(crate) fn is_range(self) -> bool {
        self.first < self.last
    }

    pub(crate) fn entries(self) -> RangeInclusive<u64> {
        self.first..=self.last
    }

    /// Whether any request belongs to both targets.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.first <= other.last
            && other.first <= self.last
            && self.request.zip(other.request).is_none_or(|(request, other)| request == other)
    }
}

/// Shows the entries, without the request number.
impl fmt::Display for RevertTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", if self.is_range() { "entries" } else { "entry" }, self.numbers())
    }
}
