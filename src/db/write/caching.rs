//! Applies entries to the cache, and flushes the cache into the WAL.
//!
//! The cache takes the ordinary entries. One that changes the schema, shrinks the database or is
//! very large goes to the WAL directly, after a flush. So does one that fails here for any reason.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use super::base::{
    BaseDatabase, CommitInfo, PENDING_BYTE, PageFile as _, SCHEMA_COOKIE, StepChanges,
};
use super::changes::{ChangeDecoder, without_counters};
use crate::db::cache::{CacheVersion, CachedPage, CachedPages, ReadPurpose};
use crate::db::files::wal;
use crate::db::past::recorder::UndoRecorder;
use crate::db::run::fault::Fault;
use crate::os;

/// The WAL's disk space is reserved in steps of this size, so that few entries pay for it.
const RESERVED_STEP_BYTES: u64 = 256 << 10;

/// Pages with their numbers.
type StagedPages = Vec<(u32, Arc<CachedPage>)>;

/// A transaction that writes the older pages of the cache. It stays open between its slices.
pub(in crate::db) struct Flush {
    older: CachedPages,
    /// The pages that are left. The next one is the last.
    left: Vec<u32>,
    /// Pages in the database afterwards.
    pages: u32,
}

impl BaseDatabase {
    /// Applies a step to the cache, if that then has `pages_max` at most. Returns how many pages
    /// the step has changed, or `None` if it was not applied. It consumes none of the changes.
    ///
    /// `frames_before` is how many frames the WAL is expected to have before the newer pages.
    pub(in crate::db) fn apply_to_cache(
        &mut self,
        changed: &mut StepChanges<'_>,
        pages_max: usize,
        frames_before: usize,
        past: &mut UndoRecorder,
    ) -> Option<usize> {
        if self.has_stale_count {
            return None;
        }
        let version = self.cache.version();
        let pages_left = pages_max.checked_sub(version.cached())?;
        let (staged, pages, nonce) = self.stage(&version, changed, pages_left, past)?;
        let count = staged.len();
        self.reserve(&version, frames_before + version.newer.size() + count).ok()?;
        past.end_step(nonce, pages);
        // A map that nobody else holds is changed in place.
        drop(version);
        if count > 0 {
            self.cache.publish(|version| {
                version.pages = pages;
                staged.into_iter().for_each(|(number, page)| version.newer.insert(number, page));
            });
        }
        Some(count)
    }

    /// Returns the pages that a step changes, the page count after it, and its nonce.
    fn stage(
        &self,
        version: &CacheVersion,
        StepChanges { changes, step }: &mut StepChanges<'_>,
        pages_left: usize,
        past: &mut UndoRecorder,
    ) -> Option<(StagedPages, u32, u64)> {
        past.begin_step();
        let page_bytes = version.page_bytes();
        let mut changes = ChangeDecoder::new(changes.fill_buf().ok()?, step.from).ok()?;
        let added = changes.pages.checked_sub(version.pages)?;
        if changes.page_bytes != page_bytes || added as usize > pages_left {
            return None;
        }
        let mut staged = Vec::new();
        let mut page = vec![0; page_bytes];
        let mut keep = |number, page: &[u8]| {
            staged.push((number, Arc::new(self.slots.store(page)?)));
            (staged.len() <= pages_left).then_some(())
        };
        let (mut last, unused) = (version.pages, PENDING_BYTE / page_bytes + 1);
        loop {
            let next = changes.next_page().ok()?;
            // The files must get every new page, also one that holds only zeros.
            let gap = last + 1..next.unwrap_or(changes.pages.saturating_add(1));
            for number in gap.filter(|number| *number as usize != unused) {
                keep(number, &vec![0; page_bytes])?;
            }
            let Some(number) = next else { break };
            last = last.max(number);
            version.read_for(ReadPurpose::Change, number, &mut page).ok()?;
            without_counters(number, &mut page);
            let cookie = (number == 1).then(|| page[SCHEMA_COOKIE].to_vec());
            past.before_change(&page);
            changes.patch(&mut page).ok()?;
            past.after_change(number, &page, changes.sums);
            if cookie.is_some_and(|cookie| page[SCHEMA_COOKIE] != cookie) {
                return None;
            }
            keep(number, &page)?;
        }
        (changes.chain() == step.to).then_some((staged, changes.pages, changes.nonce))
    }

    /// Allocates the WAL up to this many frames. A backup needs a flush, also on a disk that
    /// another program has filled since.
    fn reserve(&mut self, version: &CacheVersion, frames: usize) -> io::Result<()> {
        let bytes = frames as u64 * (version.page_bytes() + wal::FRAME_HEADER_BYTES) as u64;
        if bytes > self.reserved_bytes {
            let bytes = bytes.next_multiple_of(RESERVED_STEP_BYTES);
            os::allocate(version.stored.wal(), self.reserved_bytes..bytes)?;
            self.reserved_bytes = bytes;
        }
        Ok(())
    }

    /// Begins to flush all that the cache holds now. Returns `None` if that is nothing.
    pub(in crate::db) fn begin_flush(&mut self) -> Result<Option<Flush>, Fault> {
        if self.cache.version().cached() == 0 {
            return Ok(None);
        }
        self.begin().map_err(|error| Fault::of(&error))?;
        let (older, pages) = self.cache.publish(|version| {
            let newer = std::mem::take(&mut version.newer);
            if version.older.size() == 0 {
                version.older = newer;
            } else {
                newer.for_each(|at, page| version.older.insert(at, Arc::clone(page)));
            }
            (version.older.clone(), version.pages)
        });
        let mut left = Vec::with_capacity(older.size());
        older.for_each(|number, _| left.push(number));
        left.sort_unstable_by_key(|number| Reverse(*number));
        if left.last() == Some(&1) {
            // Page 1 is written last, because a new schema in it needs the other pages.
            left.rotate_right(1);
        }
        Ok(Some(Flush { older, left, pages }))
    }

    /// Writes up to `count` pages, and commits after the last. Returns whether it has committed.
    /// After an error the cache still has all pages, and the flush must be dropped.
    pub(in crate::db) fn flush_some(
        &mut self,
        flush: &mut Flush,
        count: usize,
    ) -> Result<bool, Fault> {
        let numbers = flush.left.split_off(flush.left.len().saturating_sub(count));
        let mut bytes = vec![0; self.page_bytes()];
        let written = numbers.into_iter().rev().try_for_each(|number| {
            let page = flush.older.get(number).expect("the numbers are those of this map");
            page.read(&mut bytes).map_err(|error| Fault::unreadable(&error))?;
            self.insert(number, &bytes).map_err(|error| Fault::of(&error))
        });
        if written.is_ok() && !flush.left.is_empty() {
            return Ok(false);
        }
        let ending = CommitInfo { pages: flush.pages, has_first: flush.older.get(1).is_some() };
        // These pages are applied. Even if no checkpoint fits now, a backup and the mark need them.
        self.end(written.map(|()| ending), &|_| Ok(())).map(|()| true)
    }
}
