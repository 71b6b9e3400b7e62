//! Identifies the log entries that a revert undoes.
//!
//! A revert's script begins with a comment such as `/* revert of entry 7 */`, which is recorded in
//! the history. This module also writes and parses that comment, so that later reverts know what
//! has already been reverted. A second comment lists the tables that the script may write.

use std::fmt;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::engine::generated_scripts::REVERT_COMMENT;
use crate::engine::history::LoggedStatement;

const TABLES_COMMENT: &str = "/* tables: ";

/// Follows the list of tables if no later write has built on a value that the script reverts.
pub(super) const UNMERGED_COMMENT: &str = "/* nothing merged */";

/// One entry, one of its requests, or a range of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevertTarget {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The request's number as shown in the history. `None` for a whole entry or a range.
    pub(crate) request: Option<usize>,
}

impl RevertTarget {
    /// Marks a revert that has written rows or statements to the file of `--conflicts`.
    pub(super) const WITH_FILE: &str = "with conflicts ";

    /// Returns the comment that begins the script. `remarks` is empty if the script takes back
    /// exactly what the target did, and otherwise ends with a space.
    pub(super) fn comment(self, remarks: &str) -> String {
        let request = self.request.map_or_default(|number| format!("request {number} "));
        format!("{REVERT_COMMENT}{} {request}{remarks}*/", self.numbers())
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

    /// Whether any request belongs to both targets.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.first <= other.last
            && other.first <= self.last
            && self.request.zip(other.request).is_none_or(|(request, other)| request == other)
    }
}

/// Returns the comment that lists the lower-case `tables`.
pub(super) fn tables_comment<'n>(tables: impl Iterator<Item = &'n str>) -> String {
    let names = tables.map(|name| format!("{} ", utf8_percent_encode(name, NON_ALPHANUMERIC)));
    format!("{TABLES_COMMENT}{}*/", names.collect::<String>())
}

/// Returns the tables that a script lists. `None` if the log has cut off the list, or if the script
/// is from a release that wrote none.
pub(super) fn listed_tables(script: &LoggedStatement) -> Option<Vec<String>> {
    let rest = script.sql.strip_prefix(script.script_comment()?)?;
    let (list, _) = rest.strip_prefix(TABLES_COMMENT)?.split_once("*/")?;
    let decode = |name| percent_decode_str(name).decode_utf8_lossy().into_owned();
    Some(list.split_terminator(' ').map(decode).collect())
}

/// Describes the script of a revert or of a restore of tables, as in `revert of entry 7 (a, b)`.
/// Returns `None` for other SQL.
pub(crate) fn describe_script(script: &LoggedStatement) -> Option<String> {
    let action = script.script_comment()?.trim_matches(['/', '*', ' ']);
    Some(match listed_tables(script).filter(|tables| !tables.is_empty()) {
        Some(tables) => format!("{action} ({})", tables.join(", ")),
        None => action.to_owned(),
    })
}

/// Shows the entries, without the request number.
impl fmt::Display for RevertTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", if self.is_range() { "entries" } else { "entry" }, self.numbers())
    }
}
