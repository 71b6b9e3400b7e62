//! Records the outcome of each statement of a request in the request's log entry.
//!
//! SQL text cannot show whether a statement matched a row, fired a trigger or was rolled back. The
//! leader's writer thread knows these facts, so it stores them with the request, and the commands
//! `history` and `revert` read them back.
//!
//! A request is a list of *texts* (SQL strings), and each text may hold several statements. Nearly
//! every text is *ordinary*: a single statement that changed rows or controls the transaction. The
//! record lists only the other texts, so it adds no bytes to an ordinary write. A flag in the
//! entry's header distinguishes such a write from a write by an older release, which has no record.
//!
//! The record is encoded as text, because it shares a field with the sender (see
//! [`super::sender`]). For example, `v1q 0:u 2:c3,r !3` means:
//!
//! | part | meaning |
//! |---|---|
//! | `v1` | the version |
//! | `q` | the origin: `r` request, `q` queue, `s` script, `S` script that the entry truncates |
//! | `0:u` | text 0 is one statement, which matched no row |
//! | `2:c3,r` | text 2 is two statements: one changed 3 rows, and one only read |
//! | `!3` | the texts from position 3 on failed or were rolled back |

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};

/// The first character of a record of any version.
pub(super) const PREFIX: char = 'v';

/// A reader treats a record of any other version as missing.
const VERSION: &str = "v1";

/// How a request reached the writer thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriteOrigin {
    /// A batch of the write queue, which may hold the requests of several clients.
    Queue,
    /// SQL text that was uploaded and ran in one transaction, such as a dump or a revert.
    Script,
    /// A database file that replaced the database.
    File,
    /// An HTTP request, or a transaction of a session.
    #[default]
    #[serde(other)]
    Request,
}

/// The effect of one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StatementOutcome {
    /// The statement wrote rows or schema, directly or through a trigger, and was committed.
    Changed,
    /// A committed INSERT, UPDATE or DELETE that wrote no row.
    Unmatched,
    /// The statement changed pages but neither rows nor schema, as VACUUM does.
    Maintenance,
    /// The statement only read, set an option or controlled the transaction.
    Read,
    RolledBack,
    /// The statement failed and SQLite undid it, or it never ran.
    Failed,
    /// The statement failed, but a FAIL clause such as `RAISE(FAIL)` may have kept the work of its
    /// triggers. SQLite does not report whether it did. In an entry that has changed pages, readers
    /// treat this as `Unknown`.
    Aborted,
    /// The statement failed and kept the rows that it had written, as `UPDATE OR FAIL` does.
    PartlyFailed,
    /// The statement may have changed data, but neither the record nor the SQL text shows whether
    /// it did.
    #[serde(other)]
    Unknown,
}

const OUTCOME_LETTERS: [(StatementOutcome, char); 8] = [
    (StatementOutcome::Changed, 'c'),
    (StatementOutcome::Unmatched, 'u'),
    (StatementOutcome::Maintenance, 'm'),
    (StatementOutcome::Read, 'r'),
    (StatementOutcome::RolledBack, 'b'),
    (StatementOutcome::Failed, 'f'),
    (StatementOutcome::Aborted, 'a'),
    (StatementOutcome::PartlyFailed, 'p'),
];

/// The letter for each pair of an origin and whether the entry truncates the script.
const ORIGIN_LETTERS: [((WriteOrigin, bool), char); 4] = [
    ((WriteOrigin::Request, false), 'r'),
    ((WriteOrigin::Queue, false), 'q'),
    ((WriteOrigin::Script, false), 's'),
    ((WriteOrigin::Script, true), 'S'),
];

impl StatementOutcome {
    pub(crate) fn may_have_changed(self) -> bool {
        matches!(self, Self::Changed | Self::PartlyFailed | Self::Unknown)
    }

    /// Whether the statement is a write that was, or may have been, committed. A write that matched
    /// no row counts too, because it might have matched rows without the earlier mistake that is
    /// being reverted.
    pub(crate) fn is_write(self) -> bool {
        self.may_have_changed() || self == Self::Unmatched
    }

    /// Whether the statement failed without keeping rows, or was rolled back.
    pub(crate) fn is_undone(self) -> bool {
        matches!(self, Self::RolledBack | Self::Failed | Self::Aborted)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatementRecord {
    pub(crate) outcome: StatementOutcome,
    /// The row count of an INSERT, UPDATE or DELETE. `None` for the only statement of a text,
    /// because the entry already holds the count of each text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rows: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestRecord {
    pub(crate) origin: WriteOrigin,
    /// Whether the entry holds only the beginning of the script.
    pub(crate) is_script_truncated: bool,
    /// The statements of the texts that are not ordinary, by the position of the text.
    pub(crate) texts: BTreeMap<usize, Vec<StatementRecord>>,
    /// Set if the request ended with a failure or a rollback. No text from this position on has a
    /// committed write, including the texts that the entry omits.
    pub(crate) undone_from: Option<usize>,
}

impl RequestRecord {
    /// Returns `None` if the record is malformed or of another version.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix(VERSION)?.split(' ');
        let (origin, is_script_cut) = value_for(&ORIGIN_LETTERS, parts.next()?.parse().ok()?)?;
        let mut record = Self { origin, is_script_truncated: is_script_cut, ..Self::default() };
        for part in parts {
            if let Some(end) = part.strip_prefix('!') {
                record.undone_from = Some(end.parse().ok()?);
            } else {
                let (position, statements) = part.split_once(':')?;
                let statements = statements.split_terminator(',').map(parse_statement);
                record.texts.insert(position.parse().ok()?, statements.collect::<Option<_>>()?);
            }
        }
        Some(record)
    }
}

fn parse_statement(text: &str) -> Option<StatementRecord> {
    let mut letters = text.chars();
    let outcome = value_for(&OUTCOME_LETTERS, letters.next()?)?;
    let digits = Some(letters.as_str()).filter(|digits| !digits.is_empty());
    Some(StatementRecord { outcome, rows: digits.map(str::parse).transpose().ok()? })
}

fn value_for<T: Copy>(table: &[(T, char)], letter: char) -> Option<T> {
    table.iter().find(|(_, candidate)| *candidate == letter).map(|(value, _)| *value)
}

/// Returns `?` for a value without a letter, which makes the whole record unparsable.
fn letter_for<T: PartialEq>(table: &[(T, char)], value: &T) -> char {
    table.iter().find(|(candidate, _)| candidate == value).map_or('?', |(_, letter)| *letter)
}

impl fmt::Display for RequestRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin = letter_for(&ORIGIN_LETTERS, &(self.origin, self.is_script_truncated));
        write!(out, "{VERSION}{origin}")?;
        for (position, statements) in &self.texts {
            write!(out, " {position}:")?;
            for (index, StatementRecord { outcome, rows }) in statements.iter().enumerate() {
                out.write_str(if index == 0 { "" } else { "," })?;
                out.write_char(letter_for(&OUTCOME_LETTERS, outcome))?;
                rows.map_or(Ok(()), |rows| write!(out, "{rows}"))?;
            }
        }
        self.undone_from.map_or(Ok(()), |end| write!(out, " !{end}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip() {
        let record = RequestRecord::parse("v1q 0:u 2:c3,r !3").unwrap();
        assert_eq!((record.origin, record.undone_from), (WriteOrigin::Queue, Some(3)));
        let changed = StatementRecord { outcome: StatementOutcome::Changed, rows: Some(3) };
        assert_eq!((record.texts[&2].len(), record.texts[&2][0]), (2, changed));
        for text in ["v1r", "v1S", "v1s", "v1q 0:u 2:c3,r !3", "v1r 1: 7:m,b,f,a,p"] {
            assert_eq!(RequestRecord::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn unknown_or_damaged_records_are_rejected() {
        for text in ["", "v2r", "v10r", "v1", "v1x", "v1r 0", "v1r 0:z", "v1r 0:c-1", "v1r !"] {
            assert_eq!(RequestRecord::parse(text), None, "{text}");
        }
    }
}
