//! Applies log entries to the surviving pages of a damaged database (`DatabaseRemains`). `rescue`
//! falls back on this if a normal replay is impossible. A lost page stays lost, but does not stop
//! the replay.
//!
//! An entry holds the new bytes of the ranges that it changes, so applying it again is harmless. A
//! log that begins at or before the state of the pages therefore gives the right result, even if
//! that state is unknown or the pages belong to several different states.

use std::io::{self, BufRead, BufReader};

use crate::common::os::fs::File;
use crate::engine::files::remains::{DatabaseRemains, EntryFit};
use crate::engine::replay::{BodyOf, Unapplied};
use crate::engine::state_pages::StatePages as _;
use crate::replication::command::{Changes, Command, Pages, Work};
use crate::replication::raft::Index;
use crate::replication::storage::{Entry, Reader};

/// Bytes of entries that are read at a time.
const READ_BYTES: usize = 256 << 10;

/// How the first entry to be applied relates to the state of the pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplayStart {
    /// The entry directly follows the state of the pages.
    Exact,
    /// The pages may already include the entry, and the log extends at least to their state.
    Early,
    /// The relation is unknown. Entries are skipped until one matches the pages.
    Unknown,
}

/// Applies a range of the log to the surviving pages.
pub(super) struct RemainsReplay<'r> {
    remains: &'r mut DatabaseRemains,
    body_of: BodyOf<'r>,
    start: ReplayStart,
    /// The database checksum that the next page entry must start from; `None` until it is known.
    chain: Option<u64>,
    pub(super) applied: Index,
}

impl<'r> RemainsReplay<'r> {
    /// Prepares to apply the entries after `applied`.
    pub(super) fn new(
        remains: &'r mut DatabaseRemains,
        body_of: BodyOf<'r>,
        start: ReplayStart,
        applied: Index,
    ) -> Self {
        let known = remains.applied_state.as_ref().filter(|state| state.applied.index == applied);
        Self { chain: known.and_then(|state| state.chain), remains, body_of, start, applied }
    }

    /// Applies the entries up to `last`. After an error, all entries before the failing entry are
    /// applied.
    pub(super) fn run(&mut self, log: &Reader, last: Index) -> Result<(), Unapplied> {
        if self.start == ReplayStart::Early {
            // Check first that every entry can be applied again, because stopping halfway would
            // leave outdated bytes in the pages.
            each_entry(log, (self.applied, last), &mut |entry| {
                if !self.can_repeat(entry) {
                    self.start = ReplayStart::Unknown;
                }
                Ok(())
            })?;
        }
        each_entry(log, (self.applied, last), &mut |entry| {
            match self.apply(entry) {
                Err(Unapplied::Entry(_)) if self.start == ReplayStart::Unknown => {}
                applied => applied?,
            }
            self.applied = entry.id.index;
            Ok(())
        })
    }

    /// Whether the entry can be applied to pages that may already include it.
    fn can_repeat(&self, entry: &Entry) -> bool {
        decode_work(entry).is_ok_and(|work| match work {
            Work::Read | Work::State(_) | Work::Begin { .. } => true,
            Work::Pages(pages) => self.changes(entry, &pages).is_ok(),
            Work::Load { .. } | Work::Batch(_) | Work::Script { .. } => false,
        })
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Unapplied> {
        match decode_work(entry)? {
            Work::Read | Work::State(_) | Work::Begin { .. } => {}
            Work::Load { only_if_empty: true, .. } if self.remains.pages() > 1 => {}
            Work::Load { sha256, .. } => {
                let body = (self.body_of)(&sha256).map_err(Unapplied::Entry)?;
                self.chain = Some(self.remains.load(entry.id, &body).map_err(disk_error)?);
                self.start = ReplayStart::Exact;
            }
            Work::Batch(_) | Work::Script { .. } => {
                return Err(Unapplied::Entry("its SQL cannot run while pages are lost".to_owned()));
            }
            // The entry does not start from the current checksum, so every node has skipped it.
            Work::Pages(pages) if self.chain.is_some_and(|chain| chain != pages.from) => {}
            Work::Pages(pages) => self.patch(entry, &pages)?,
        }
        Ok(())
    }

    /// Writes the entry's changes to the pages. While the start is `Unknown`, skips the entry
    /// unless it matches the pages, in which case the start becomes `Exact`.
    fn patch(&mut self, entry: &Entry, pages: &Pages) -> Result<(), Unapplied> {
        let fit = self.remains.fit(pages, &mut self.changes(entry, pages)?).map_err(disk_error)?;
        match self.start {
            ReplayStart::Unknown if fit == EntryFit::Fits && pages.has_changes => {
                self.start = ReplayStart::Exact;
            }
            ReplayStart::Unknown => {
                self.chain = None;
                return Ok(());
            }
            ReplayStart::Exact if fit == EntryFit::Differs => return Err(Unapplied::differs()),
            ReplayStart::Exact | ReplayStart::Early => {}
        }
        self.chain = Some(pages.to);
        self.remains.patch(&mut self.changes(entry, pages)?, fit).map_err(disk_error)
    }

    fn changes<'e>(
        &self,
        entry: &'e Entry,
        pages: &Pages,
    ) -> Result<Box<dyn BufRead + 'e>, Unapplied> {
        Ok(match &pages.changes {
            Changes::Here(range) => Box::new(&entry.body[range.clone()]),
            Changes::InBody(sha256) => {
                let path = (self.body_of)(sha256).map_err(Unapplied::Entry)?;
                Box::new(BufReader::new(File::open(path).map_err(disk_error)?))
            }
        })
    }
}

fn each_entry(
    log: &Reader,
    (mut after, last): (Index, Index),
    visit: &mut dyn FnMut(&Entry) -> Result<(), Unapplied>,
) -> Result<(), Unapplied> {
    while after < last {
        let entries =
            log.entries(after + 1, READ_BYTES).map_err(io::Error::other).map_err(disk_error)?;
        let cut = || Unapplied::Entry("the log has become shorter".to_owned());
        after = entries.last().ok_or_else(cut)?.id.index;
        entries.iter().filter(|entry| entry.id.index <= last).try_for_each(&mut *visit)?;
    }
    Ok(())
}

fn decode_work(entry: &Entry) -> Result<Work, Unapplied> {
    let command = entry.command().map(Command::decode).transpose();
    Ok(command
        .map_err(|error| Unapplied::Entry(error.to_string()))?
        .map_or(Work::Read, |cmd| cmd.work))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn disk_error(error: io::Error) -> Unapplied {
    Unapplied::Disk(error.to_string())
}
