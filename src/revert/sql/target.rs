//! What a revert takes back, and the comment by which the history shows that.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::db::history::LoggedStatement;
use crate::db::part::REVERT_COMMENT;

/// One entry, one of its requests, or a range of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevertTarget {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The number that the history shows. A range has none.
    pub(crate) request: Option<usize>,
}

impl RevertTarget {
    /// Ends the comment of a revert that could not set back rows, because they were deleted.
    pub(super) const EXCEPT_DELETED: &str = "except deleted rows ";

    /// Marks a revert that has written rows or statements to the file of `--conflicts`.
    pub(super) const WITH_FILE: &str = "with conflicts ";

    /// What the `script` has reverted, if it has such a comment.
    pub(super) fn except_deleted(script: &LoggedStatement) -> Option<Self> {
        let (target, _) = Self::reverted_by(script)?;
        script.own_comment()?.strip_suffix("*/")?.ends_with(Self::EXCEPT_DELETED).then_some(target)
    }

    pub(crate) fn entry(entry: u64, request: Option<usize>) -> Self {
        Self { first: entry, last: entry, request }
    }

    /// Reads `7` or `7..9`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last && last < u64::MAX).then_some(Self {
            first,
            last,
            request: None,
        })
    }

    /// What the `script` has reverted, and whether it has kept a part or moved newer rows.
    pub(crate) fn reverted_by(script: &LoggedStatement) -> Option<(Self, bool)> {
        let (entries, mut rest) =
            script.own_comment()?.strip_prefix(REVERT_COMMENT)?.split_once(' ')?;
        let mut target = Self::parse(entries)?;
        if let Some(numbered) = rest.strip_prefix("request ") {
            let number;
            (number, rest) = numbered.split_once(' ')?;
            target.request = Some(number.parse().ok()?);
        }
        Some((target, !rest.starts_with("*/")))
    }

    /// The entries, as [`Self::parse`] reads them.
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

    /// Whether some request belongs to both.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.first <= other.last
            && other.first <= self.last
            && self.request.zip(other.request).is_none_or(|(own, other)| own == other)
    }
}

/// Names the entries, without the request.
impl fmt::Display for RevertTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", if self.is_range() { "entries" } else { "entry" }, self.numbers())
    }
}
