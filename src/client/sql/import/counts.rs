//! Counts the lines of a piped or followed import by outcome, for the final summary, and adds
//! the effect on the table to an error.

use crate::client::failure::{Failure, Status};

#[derive(Default)]
pub(super) struct LineCounts {
    /// Rows that were stored in the table.
    pub(super) stored: u64,
    /// Lines that were reported and left out.
    pub(super) bad: u64,
    /// Rows that were stored without the values for which the table has no column.
    pub(super) incomplete: u64,
    /// Rows that were reported because it cannot be determined whether they are stored.
    pub(super) unknown: u64,
    /// All lines up to this line number have been stored or reported.
    pub(super) settled: u64,
    /// The last line of a request whose outcome is not known yet.
    pub(super) unconfirmed: u64,
    line_ends: u64,
    /// The last byte that was read.
    last: Option<u8>,
}

impl LineCounts {
    /// Counts the line endings in `text`, which was just read.
    pub(super) fn add(&mut self, text: &[u8]) {
        for at in memchr::memchr2_iter(b'\n', b'\r', text) {
            let before = at.checked_sub(1).map_or(self.last, |before| Some(text[before]));
            self.line_ends += u64::from((before, text[at]) != (Some(b'\r'), b'\n'));
        }
        self.last = text.last().copied().or(self.last);
    }

    /// Returns the number of the last line that was read, completely or in part.
    pub(super) fn read(&self) -> u64 {
        self.line_ends + u64::from(self.is_within_line())
    }

    /// Whether the last line that was read has no line ending yet.
    pub(super) fn is_within_line(&self) -> bool {
        !matches!(self.last, None | Some(b'\n' | b'\r'))
    }

    /// Whether some of the input is missing from the table.
    pub(super) fn has_faults(&self) -> bool {
        self.bad > 0 || self.incomplete > 0
    }

    pub(super) fn summary(&self, table: &str) -> String {
        let mut text = format!("rows that are in {table}: {}", self.stored);
        for (what, count) in [
            ("bad lines", self.bad),
            ("rows with values that have no column", self.incomplete),
            ("rows of unknown outcome", self.unknown),
        ] {
            if count > 0 {
                text += &format!("; {what}: {count}");
            }
        }
        let sent = self.settled.max(self.unconfirmed);
        for (what, before, last) in
            [("may or may not be stored", self.settled, sent), ("are lost", sent, self.read())]
        {
            if last > before {
                text += &format!("; lines that {what}: {} ({}-{last})", last - before, before + 1);
            }
        }
        text
    }
}

/// Appends the effect on the table to the message, unless the outcome is unknown or the command
/// line is wrong.
pub(super) fn with_effect(failure: Failure, effect: &str) -> Failure {
    let is_omitted = matches!(failure.status, Status::Unknown | Status::Usage);
    if is_omitted { failure } else { with_note(failure, effect) }
}

pub(super) fn with_note(mut failure: Failure, note: &str) -> Failure {
    failure.text += &format!(" ({note})");
    failure
}
