//! The draft: a copy-on-write overlay of the database, in which the leader runs SQL.
//!
//! The connection sees an ordinary file, but its writes go to the overlay. The changes of each
//! batch of requests become a log entry. Once that commits, every node, including the leader,
//! writes the pages into its database.
//!
//! SQL thus runs some entries ahead of the log, while readers see only committed data. If an entry
//! is lost, the draft is dropped and a new one starts from the database.

mod file;
mod scratch;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::base::Base;
use super::changes::{Chain, Encoder, without_counters};
use crate::os;

pub(in crate::db) use file::{FILE_BYTES, Files, open};
pub(in crate::db) use scratch::Scratch;

/// Already applied pages kept in the overlay, because later requests often change them again.
const SETTLED_MAX: usize = 256;

/// The two bytes of page 1 that select the journal mode (SQLite: fileformat2.html, 1.3.3).
const JOURNAL_BYTES: std::ops::Range<usize> = 18..20;
const WITH_WAL: [u8; 2] = [2, 2];
const WITHOUT_WAL: [u8; 2] = [1, 1];

const PAGE_BY_PAGE: &str = "SQLite reads and writes a database page by page";

/// A page stored in the overlay.
#[derive(Clone, Copy)]
struct Version {
    /// Offset in the scratch file, in pages.
    slot: u64,
    /// The batch that wrote it.
    batch: u64,
}

/// A finished batch that is not yet applied to the database.
#[derive(Clone, Copy)]
struct Taken {
    step: Step,
    /// Page count after the batch. `pages_min` is the lowest count during the batch.
    pages: u32,
    pages_min: u32,
}

/// The overlay of changed pages on top of the database.
pub(in crate::db) struct Draft {
    base: Arc<Mutex<Base>>,
    page_bytes: usize,
    /// Pages in the database.
    base_pages: u32,
    /// Finished batches that are not yet applied, oldest first.
    ahead: VecDeque<Taken>,
    /// The draft's page count. `pages_min` is the lowest count during the current batch.
    pages: u32,
    pages_min: u32,
    versions: BTreeMap<u32, Version>,
    /// Pages written in the current batch, each with its previous version.
    written: BTreeMap<u32, Option<Version>>,
    bytes: Scratch,
    /// Unused slots in `bytes`. `slots` is the total number of slots.
    free: Vec<u64>,
    slots: u64,
    /// Applied pages are evicted when `versions` grows beyond this.
    versions_max: usize,
    /// Number of the current batch. `settled` is the number of the first unapplied batch.
    batch: u64,
    settled: u64,
    chain: Chain,
    /// A random value that distinguishes this draft's steps from those of other drafts.
    mark: u64,
}

/// The chain checksums before and after one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) from: Chain,
    pub(super) to: Chain,
}

impl Draft {
    /// Creates an empty overlay on the current database.
    pub(super) fn new(
        base: Arc<Mutex<Base>>,
        folder: &Path,
        chain: Chain,
    ) -> rusqlite::Result<Self> {
        let (page_bytes, pages) = {
            let base = os::lock(&base);
            (base.page_bytes(), base.pages()?)
        };
        Ok(Self {
            base,
            page_bytes,
            base_pages: pages,
            ahead: VecDeque::new(),
            pages,
            pages_min: pages,
            versions: BTreeMap::new(),
            written: BTreeMap::new(),
            bytes: Scratch::new(folder),
            free: Vec::new(),
            slots: 0,
            versions_max: SETTLED_MAX,
            batch: 0,
            settled: 0,
            chain,
            mark: os::random_u64(),
        })
    }

    /// Ends the batch and encodes its changes. Returns its step and whether any page changed.
    pub(super) fn take(&mut self, into: &mut dyn Write) -> io::Result<(Step, bool)> {
        let from = self.chain;
        let size = (self.page_bytes, self.pages);
        let mark = self.mark.wrapping_add(self.batch);
        let mut encoder = Encoder::new(BufWriter::new(into), from, size, mark)?;
        let (mut before, mut after) = (vec![0; self.page_bytes], vec![0; self.page_bytes]);
        // Pages that were truncated and then regrown are zero unless they were written.
        for number in self.pages_min + 1..=self.pages {
            self.written.entry(number).or_insert(None);
        }
        let (shared_before, shared) = (self.shared_before(), self.shared());
        for (number, old) in self.written.range(..=self.pages) {
            self.read_version(*number, *old, shared_before, &mut before)?;
            let new = self.versions.get(number).copied();
            self.read_version(*number, new, shared, &mut after)?;
            without_counters(*number, &mut before);
            without_counters(*number, &mut after);
            encoder.page(*number, &before, &after)?;
        }
        let (mut into, to, has_changes) = encoder.finish()?;
        into.flush()?;
        let written = std::mem::take(&mut self.written);
        self.free.extend(written.into_values().flatten().map(|version| version.slot));
        let step = Step { from, to };
        self.ahead.push_back(Taken { step, pages: self.pages, pages_min: self.pages_min });
        self.pages_min = self.pages;
        self.batch += 1;
        self.chain = to;
        Ok((step, has_changes))
    }

    /// Records that the database has applied `step`. Returns false if that is not the oldest
    /// pending step, in which case the draft must be dropped.
    pub(super) fn settle(&mut self, step: Step) -> bool {
        let Some(taken) = self.ahead.pop_front_if(|taken| taken.step == step) else { return false };
        self.base_pages = taken.pages;
        self.settled += 1;
        if self.versions.len() > self.versions_max {
            let settled = self.settled;
            let free = &mut self.free;
            self.versions.retain(|_, version| {
                let is_needed = version.batch >= settled;
                if !is_needed {
                    free.push(version.slot);
                }
                is_needed
            });
            self.versions_max = SETTLED_MAX + 2 * self.versions.len();
            if self.versions.is_empty() && self.written.is_empty() {
                (self.slots, self.free) = (0, Vec::new());
                // Truncating to zero only closes the file, so it cannot fail.
                drop(self.bytes.truncate(0));
            }
        }
        true
    }

    /// Bytes of pages that were written since the last batch.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written.len() as u64 * self.page_bytes as u64
    }

    /// Disk space in bytes needed to apply the current batch: WAL frames plus file growth.
    pub(super) fn room_needed(&self) -> u64 {
        let grown = u64::from(self.pages.saturating_sub(self.base_pages));
        self.written_bytes() + grown * self.page_bytes as u64
    }

    /// Disk space in bytes that dropping the draft would free.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.bytes.disk_bytes()
    }

    /// Whether all finished batches have been applied to the database.
    pub(super) fn is_level(&self) -> bool {
        self.ahead.is_empty()
    }

    /// The value of `shared` at the end of the previous batch.
    fn shared_before(&self) -> u32 {
        let cut = self.ahead.iter().map(|taken| taken.pages_min).min();
        self.base_pages.min(cut.unwrap_or(u32::MAX))
    }

    /// The last page that falls through to the database. Later pages without a version are zero.
    fn shared(&self) -> u32 {
        self.shared_before().min(self.pages_min)
    }

    fn read_version(
        &self,
        number: u32,
        version: Option<Version>,
        shared: u32,
        into: &mut [u8],
    ) -> io::Result<()> {
        if let Some(version) = version {
            self.bytes.read_at(into, version.slot * self.page_bytes as u64)?;
        } else if number <= shared {
            os::lock(&self.base).read(number, into).map_err(io::Error::other)?;
        } else {
            into.fill(0);
        }
        Ok(())
    }

    /// Reads from the virtual file, within one page. Returns the number of bytes read.
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize> {
        let size = self.page_bytes as u64;
        let (number, within) = (at / size + 1, usize::try_from(at % size).unwrap_or(0));
        if number > u64::from(self.pages) {
            return Ok(0);
        }
        let number = u32::try_from(number).map_err(io::Error::other)?;
        let version = self.versions.get(&number).copied();
        if into.len() == self.page_bytes && within == 0 {
            self.read_version(number, version, self.shared(), into)?;
        } else {
            let mut page = vec![0; self.page_bytes];
            self.read_version(number, version, self.shared(), &mut page)?;
            let end = within + into.len();
            let part = page.get(within..end).ok_or_else(|| io::Error::other(PAGE_BY_PAGE))?;
            into.copy_from_slice(part);
        }
        if number == 1 && within == 0 && into.len() >= JOURNAL_BYTES.end {
            into[JOURNAL_BYTES].copy_from_slice(&WITHOUT_WAL);
        }
        Ok(into.len())
    }

    /// Writes one page. SQLite never writes partial pages.
    fn write_page(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        let size = self.page_bytes as u64;
        if bytes.len() != self.page_bytes || !at.is_multiple_of(size) {
            return Err(io::Error::other(PAGE_BY_PAGE));
        }
        let number = u32::try_from(at / size + 1).map_err(io::Error::other)?;
        let known = self.versions.get(&number).copied();
        let slot = match known {
            Some(version) if self.written.contains_key(&number) => version.slot,
            _ => self.free.pop().unwrap_or_else(|| {
                self.slots += 1;
                self.slots - 1
            }),
        };
        if number == 1 {
            let mut first = bytes.to_vec();
            first[JOURNAL_BYTES].copy_from_slice(&WITH_WAL);
            self.bytes.write_at(&first, slot * size)?;
        } else {
            self.bytes.write_at(bytes, slot * size)?;
        }
        self.written.entry(number).or_insert(known);
        self.versions.insert(number, Version { slot, batch: self.batch });
        self.pages = self.pages.max(number);
        Ok(())
    }

    /// Bytes of the file that SQLite sees.
    fn length(&self) -> u64 {
        u64::from(self.pages) * self.page_bytes as u64
    }

    fn truncate(&mut self, length: u64) {
        let pages = u32::try_from(length / self.page_bytes as u64).unwrap_or(u32::MAX);
        for (number, version) in self.versions.split_off(&pages.saturating_add(1)) {
            match self.written.get(&number) {
                // The page was written in this batch, so its previous version is recorded.
                Some(_) => self.free.push(version.slot),
                None => drop(self.written.insert(number, Some(version))),
            }
        }
        self.pages = self.pages.min(pages);
        self.pages_min = self.pages_min.min(pages);
    }
}

#[cfg(test)]
mod tests;
