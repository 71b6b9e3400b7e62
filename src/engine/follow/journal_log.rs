//! Decides whether the journals that were caught explain all writes to a database.
//!
//! The input is the ordered list of the kernel's events. A *journal* here is a rollback journal or a
//! WAL. SQLite creates it, writes to the database, closes it and deletes it, in that order. A file
//! that was opened in time stays readable, and then names the pages that were written. Any other
//! order of events, such as a write without a journal or a recovery after a crash, loses track.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use super::journal_file::{Transaction, read_journal, read_nonce, read_wal};
use super::view::FileView;
use super::written::WrittenPages;
use crate::common::os;
use crate::common::os::fs::File;

/// A larger journal is closed unread, because it holds the application's disk space.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// A WAL that is older than this belongs to a lasting connection, so nothing waits for its end.
const SHORT_LIFE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalKind {
    Rollback,
    Wal,
}

pub(super) enum JournalEvent {
    /// With the file, unless it was deleted before it could be opened.
    Created(JournalKind, Option<File>),
    /// A writer has closed the journal.
    Closed(JournalKind),
    Deleted(JournalKind),
    DatabaseWritten,
    /// Events were dropped, or a journal was renamed.
    Unknown,
}

struct OpenJournal {
    kind: JournalKind,
    /// `None` if the file cannot tell all that was written during its life.
    file: Option<File>,
    created_at: Instant,
    /// The nonce of a rollback journal at the first write. A second transaction would change it.
    nonce: Option<[u8; 4]>,
    has_written: bool,
    is_closed_after_write: bool,
}

/// What has happened between two views.
#[derive(Default)]
pub(super) struct Interval {
    written: WrittenPages,
    has_written: bool,
    is_lost: bool,
    /// The change counter before the first and after the last of the journals.
    counters: Option<(u32, u32)>,
    /// The size before the last transaction, until a write follows it.
    last_pages: Option<u32>,
    /// SQLite truncates the database after it has deleted the journal. A write at that point is
    /// explained only if the database then has fewer pages than this.
    must_be_below: Option<u32>,
}

#[derive(Default)]
pub(super) struct JournalLog {
    open: Option<OpenJournal>,
    interval: Interval,
    /// The number of writes and deletions so far.
    pub(super) activity: u64,
    /// Whether a write was ever reported. Some file systems report none.
    pub(super) is_proven: bool,
}

impl JournalLog {
    pub(super) fn apply(&mut self, event: JournalEvent) {
        match event {
            JournalEvent::Created(kind, file) => {
                let open = OpenJournal {
                    kind,
                    file,
                    created_at: os::now(),
                    nonce: None,
                    has_written: false,
                    is_closed_after_write: false,
                };
                self.interval.is_lost |= self.open.replace(open).is_some();
            }
            JournalEvent::Closed(kind) => {
                if let Some(open) = self.open.as_mut().filter(|open| open.kind == kind) {
                    open.file.take_if(|_| open.is_closed_after_write);
                    open.is_closed_after_write = open.has_written;
                }
            }
            JournalEvent::Deleted(kind) => {
                self.activity += 1;
                let open = self.open.take_if(|open| open.kind == kind);
                let is_read = open.is_some_and(|open| self.interval.add(open).unwrap_or(false));
                self.interval.is_lost |= !is_read;
            }
            JournalEvent::DatabaseWritten => self.add_write(),
            JournalEvent::Unknown => {
                self.activity += 1;
                (self.open, self.interval.is_lost) = (None, true);
            }
        }
    }

    fn add_write(&mut self) {
        self.activity += 1;
        (self.is_proven, self.interval.has_written) = (true, true);
        if let Some(open) = &mut self.open {
            open.file.take_if(|_| open.is_closed_after_write);
            if !std::mem::replace(&mut open.has_written, true) {
                open.nonce = open.file.as_ref().and_then(read_nonce);
            }
        } else if let Some(pages) = self.interval.last_pages.take() {
            self.interval.must_be_below = Some(pages);
        } else {
            self.interval.is_lost = true;
        }
    }

    /// Whether the database has been written since the last view.
    pub(super) fn has_new_write(&self) -> bool {
        self.interval.has_written
    }

    /// Closes the WAL of a lasting connection. If that WAL is ever deleted, a scan is needed.
    pub(super) fn close_lasting_wal(&mut self) {
        if let Some(open) = self.open.as_mut().filter(|open| open.kind == JournalKind::Wal) {
            open.file.take_if(|_| os::since(open.created_at) >= SHORT_LIFE_MAX);
        }
    }

    /// Whether a short-lived program is copying its WAL into the database, and will soon delete it.
    pub(super) fn is_closing_wal(&self) -> bool {
        self.open.as_ref().is_some_and(|open| {
            open.kind == JournalKind::Wal
                && open.has_written
                && os::since(open.created_at) < SHORT_LIFE_MAX
        })
    }

    /// Ends the interval at a view that was begun when `activity` had the value `mark`. Returns it,
    /// unless it cannot explain the writes.
    pub(super) fn end_interval(&mut self, mark: u64) -> Option<Interval> {
        let is_disturbed = self.activity != mark;
        let next = Interval { is_lost: is_disturbed, ..Interval::default() };
        let ended = std::mem::replace(&mut self.interval, next);
        let is_unfinished = self.open.as_ref().is_some_and(|open| open.has_written);
        (self.is_proven && !ended.is_lost && !is_disturbed && !is_unfinished).then_some(ended)
    }
}

impl Interval {
    /// Adds a deleted journal. Returns false if it does not tell what was written during its life.
    fn add(&mut self, journal: OpenJournal) -> io::Result<bool> {
        if journal.kind == JournalKind::Rollback && !journal.has_written {
            return Ok(true);
        }
        let Some(file) = journal.file else { return Ok(!journal.has_written) };
        // A file that still has a name is a later journal, which was opened in place of this one.
        let metadata = file.metadata()?;
        if metadata.nlink() > 0 || metadata.len() > JOURNAL_BYTES_MAX {
            return Ok(false);
        }
        Ok(match journal.kind {
            JournalKind::Wal => read_wal(file, &mut self.written)? == Some(journal.has_written),
            JournalKind::Rollback => {
                journal.nonce == read_nonce(&file)
                    && read_journal(file, &mut self.written)?
                        .is_some_and(|next| self.continues(next))
            }
        })
    }

    /// Adds a transaction, and returns whether it follows the last one.
    fn continues(&mut self, Transaction { pages, counter, is_rolled_back }: Transaction) -> bool {
        self.last_pages = Some(pages);
        let has_shrunk = self.must_be_below.take().is_none_or(|limit| pages < limit);
        let Some(counter) = counter else { return has_shrunk && is_rolled_back };
        let (first, last) = self.counters.unwrap_or((counter, counter));
        self.counters = Some((first, counter.wrapping_add(u32::from(!is_rolled_back))));
        has_shrunk && counter == last
    }

    /// Returns what was written to the database file, if the views at both ends agree with that.
    pub(super) fn explain(self, old: &FileView, new: &FileView) -> Option<WrittenPages> {
        let has_all_commits = match (old.change_counter(), new.change_counter(), self.counters) {
            (Some(old), Some(new), Some(counters)) => counters == (old, new),
            (old, new, counters) => old == new && counters.is_none(),
        };
        let has_shrunk = self.must_be_below.is_none_or(|limit| new.pages < limit);
        (has_all_commits && has_shrunk && (self.has_written || old.stamp == new.stamp))
            .then_some(self.written)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek as _, Write as _};

    use super::JournalEvent::{Closed, Created, DatabaseWritten, Deleted, Unknown};
    use super::JournalKind::Rollback;
    use super::*;
    use crate::common::os::fs::Watch;
    use crate::engine::follow::journal_file::MAGIC;

    /// A deleted journal with page 1 of a database of nine pages.
    fn journal(counter: u8) -> File {
        let mut bytes = vec![0; 512 + 520];
        bytes[..8].copy_from_slice(&MAGIC);
        (bytes[11], bytes[19], bytes[22], bytes[26], bytes[515], bytes[516 + 27]) =
            (1, 9, 2, 2, 1, counter);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&bytes).and_then(|()| file.rewind()).unwrap();
        File::new(file, Watch::Elsewhere)
    }

    /// A digit creates a journal with that counter, and `-` one that is missed.
    fn is_followed(events: &str) -> bool {
        let mut log = JournalLog { is_proven: true, ..JournalLog::default() };
        for letter in events.bytes() {
            log.apply(match letter {
                b'w' => DatabaseWritten,
                b'c' => Closed(Rollback),
                b'd' => Deleted(Rollback),
                b'-' => Created(Rollback, None),
                b'?' => Unknown,
                digit => Created(Rollback, Some(journal(digit - b'0'))),
            });
        }
        log.end_interval(log.activity).is_some()
    }

    #[test]
    fn only_the_order_of_ordinary_transactions_is_followed() {
        for events in ["", "1wwcd", "1wcd2wcd3wcd4", "-cd", "1wcdw"] {
            assert!(is_followed(events), "{events}");
        }
        let missed = ["-wcd", "wcd", "1wcd3wcd", "1wcd1wcd", "1wcd?"];
        let irregular = ["w", "1w", "1wcwcd", "1wccd", "1wcdww", "1wcdw2wcd"];
        for events in missed.into_iter().chain(irregular) {
            assert!(!is_followed(events), "{events}");
        }
    }
}
