//! Buffers the change data capture events of one log entry while the leader runs its SQL.
//!
//! Events are appended to a byte stream that spills to a temporary file. The buffer remembers the
//! offset at which the transaction and each savepoint began, and truncates the stream on a
//! rollback. Once an entry's events exceed the size limit, a single `UNKNOWN` event replaces the
//! rest.

use std::io::{self, Read as _, Write};
use std::path::{Path, PathBuf};

use super::hooks::TransactionEvent;
use crate::common::os::{self, SpaceSource};
use crate::engine::write::draft::{SpillCounter, SpooledFile};

/// Events are buffered up to this size, so that a large statement needs few system calls.
const TAIL_BYTES: usize = 64 << 10;

/// An entry may always have this many bytes of events, because they need no temporary file.
const ENTRY_BYTES_MIN: u64 = 1 << 20;

/// Beyond `ENTRY_BYTES_MIN`, events may use the free disk space divided by this number. They are
/// stored three times before delivery, and the write itself also needs disk space.
const SHARE_OF_DISK: u64 = 6;

const TOO_MANY: &str = concat!(
    r#"{"op":"UNKNOWN","error":"the other events of this entry exceed max_queue_size "#,
    r#"or the disk space: read the tables again"}"#
);

/// A stream of events. All positions are byte offsets in it.
pub(super) struct EventBuffer {
    dir: PathBuf,
    space: SpaceSource,
    bytes_max: u64,
    /// The size limit of this entry, once it is large enough to need one.
    limit: Option<u64>,
    /// The offset of the `TOO_MANY` notice, which replaces all further events.
    notice: Option<u64>,
    /// The first `stored_bytes` bytes of the stream.
    stored: SpooledFile,
    stored_bytes: u64,
    /// The rest of the stream, which has not been written to `stored` yet.
    tail: Vec<u8>,
    /// The end of the events at the last call of `keep`.
    kept: u64,
    /// The end of the events that have already been moved into an entry.
    taken: u64,
    /// The start of the open transaction.
    transaction: Option<u64>,
    /// The start of each savepoint, indexed by SQLite's savepoint number.
    savepoints: Vec<u64>,
    /// The notices that `push_once` has added since the last `keep`, by table, with their offsets.
    notified: Vec<(String, u64)>,
    /// The first I/O error. A callback cannot report errors, so `take_kept` returns it later.
    failure: Option<io::Error>,
}

impl EventBuffer {
    pub(super) fn new(
        dir: &Path,
        spills: &SpillCounter,
        bytes_max: u64,
        space: SpaceSource,
    ) -> Self {
        Self {
            dir: dir.to_owned(),
            space,
            bytes_max,
            limit: None,
            notice: None,
            stored: spills.file(dir),
            stored_bytes: 0,
            tail: Vec::new(),
            kept: 0,
            taken: 0,
            transaction: None,
            savepoints: Vec::new(),
            notified: Vec::new(),
            failure: None,
        }
    }

    /// Appends an event. Beyond the size limit, appends `TOO_MANY` once instead and does not call
    /// `encode`.
    pub(super) fn push(&mut self, encode: impl FnOnce() -> String) {
        if self.end() <= ENTRY_BYTES_MIN || self.end() <= self.limit() {
            self.append(encode().as_bytes());
        } else if self.notice.is_none() {
            self.notice = Some(self.end());
            self.append(TOO_MANY.as_bytes());
        }
    }

    /// Appends a notice about `table`, unless the entry already has one from this method.
    pub(super) fn push_once(&mut self, table: &str, encode: impl FnOnce() -> String) {
        if self.notified.iter().all(|(name, _)| name != table) {
            self.notified.push((table.to_owned(), self.end()));
            self.push(encode);
        }
    }

    fn limit(&mut self) -> u64 {
        let free = || os::free_bytes(&self.dir).unwrap_or(u64::MAX);
        let share =
            || free().saturating_add(self.space.expendable_bytes(&self.dir)) / SHARE_OF_DISK;
        *self.limit.get_or_insert_with(|| share().min(self.bytes_max))
    }

    fn append(&mut self, event: &[u8]) {
        self.tail.extend_from_slice(event);
        self.tail.push(b'\n');
        if self.tail.len() > TAIL_BYTES {
            let tail = std::mem::take(&mut self.tail);
            let written = self.stored.write_at(&tail, self.stored_bytes);
            self.stored_bytes += tail.len() as u64;
            self.record_failure(written);
        }
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub(super) fn on_transaction_event(&mut self, event: TransactionEvent) {
        match event {
            TransactionEvent::Begin => self.transaction = self.transaction.or(Some(self.end())),
            TransactionEvent::Commit => {
                self.transaction = None;
                self.savepoints.clear();
            }
            TransactionEvent::Rollback => {
                self.roll_back_to(None);
                self.on_transaction_event(TransactionEvent::Commit);
            }
            TransactionEvent::Savepoint(number) => {
                self.savepoints.truncate(number);
                self.savepoints.resize(number + 1, self.end());
            }
            TransactionEvent::RollbackTo(number) => self.roll_back_to(number),
        }
    }

    /// Drops the events since a savepoint. `None` is the savepoint that began the transaction.
    fn roll_back_to(&mut self, number: Option<usize>) {
        let start = number.map_or(self.transaction, |number| self.savepoints.get(number).copied());
        if let Some(start) = start {
            self.truncate(start);
        }
    }

    /// Ends the first part of a batch that is split into several entries. `take_kept` returns the
    /// events up to this point.
    pub(super) fn keep(&mut self) {
        self.kept = self.end();
        self.notified.clear();
    }

    /// Moves the events up to the last `keep` to `into`, and returns their size in bytes. `take`
    /// then returns the remaining events.
    pub(super) fn take_kept(&mut self, into: &mut impl Write) -> io::Result<u64> {
        self.failure.take().map_or(Ok(()), Err)?;
        let (start, end) = (self.taken, self.kept);
        if start < self.stored_bytes {
            let mut stored = self.stored.reader().take(end);
            io::copy(&mut stored.by_ref().take(start), &mut io::sink())?;
            io::copy(&mut stored, into)?;
        }
        let in_tail = |at: u64| usize::try_from(at.saturating_sub(self.stored_bytes));
        let [from, to] = [start, end].map(|at| in_tail(at).expect("the tail is in memory"));
        into.write_all(&self.tail[from..to])?;
        self.taken = end;
        Ok(end - start)
    }

    /// Moves all events to `into` and returns their size.
    pub(super) fn take(&mut self, into: &mut impl Write) -> io::Result<u64> {
        self.keep();
        let bytes = self.take_kept(into)?;
        self.truncate(0);
        (self.limit, self.kept, self.taken) = (None, 0, 0);
        Ok(bytes)
    }

    fn end(&self) -> u64 {
        self.stored_bytes + self.tail.len() as u64
    }

    fn truncate(&mut self, end: u64) {
        self.notice = self.notice.filter(|start| *start < end);
        self.notified.retain(|(_, start)| *start < end);
        let kept = end.saturating_sub(self.stored_bytes);
        self.tail.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        if end < self.stored_bytes {
            self.stored_bytes = end;
            let truncated = self.stored.truncate(end);
            self.record_failure(truncated);
        }
    }

    fn record_failure(&mut self, result: io::Result<()>) {
        self.failure = self.failure.take().or(result.err());
    }
}
