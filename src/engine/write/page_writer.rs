//! Decodes *steps* (the page changes of one log entry each) and writes them to a database file
//! within one transaction. Used for a node's database when the write-back cache is bypassed, and
//! for mirrors.
//!
//! Pages are buffered, so that a page that many steps change is written once. Each step is verified
//! against the leader's checksum, and the old pages are passed to the undo log.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::ops::Range;

use super::base::{PENDING_BYTE, PageFile, PageWriteError, SCHEMA_COOKIE};
use super::changes::{ChangeDecoder, without_counters};
use super::draft::ChainStep;
use crate::engine::run::meanwhile;
use crate::engine::undo_log::recorder::UndoRecorder;

/// The most pages that are buffered in memory. Few steps change more.
const BUFFERED_MAX: usize = 1024;

/// An open write transaction.
pub(super) struct PageWriter<'b> {
    base: &'b dyn PageFile,
    page_bytes: usize,
    /// The outdated page counts that the leader's page 1 may have had. See
    /// `ChangeDecoder::patch_first`.
    stale_counts: &'b [[u8; 4]],
    /// Page count before the transaction. `pages` is the count after the steps so far.
    before: u32,
    pub(super) pages: u32,
    /// Pages that are yet to be written.
    buffered: BTreeMap<u32, Vec<u8>>,
    /// Set when no further step may be applied, because `page` could return stale content.
    pub(super) must_commit: bool,
    pub(super) has_new_schema: bool,
}

impl<'b> PageWriter<'b> {
    pub(super) fn new(
        base: &'b dyn PageFile,
        page_bytes: usize,
        pages: u32,
        stale_counts: &'b [[u8; 4]],
    ) -> Self {
        let (buffered, must_commit, has_new_schema) = Default::default();
        Self {
            base,
            page_bytes,
            stale_counts,
            before: pages,
            pages,
            buffered,
            must_commit,
            has_new_schema,
        }
    }

    /// Applies one step. Fails with `Differs` unless the result has the leader's checksum.
    pub(super) fn apply(
        &mut self,
        changes: &mut dyn BufRead,
        step: ChainStep,
        undo: &mut UndoRecorder,
    ) -> Result<(), PageWriteError> {
        let mut changes = ChangeDecoder::new(changes, step.from)?;
        if changes.page_bytes != self.page_bytes {
            return Err(PageWriteError::Differs);
        }
        undo.begin_step();
        self.record_lost(changes.pages, undo)?;
        let mut last = self.pages;
        while let Some(number) = changes.next_page()? {
            if number > last {
                self.add_empty(last + 1..number)?;
                last = number;
            }
            let mut page = self.page(number)?;
            undo.before_change(&page);
            if number == 1 {
                let cookie = page[SCHEMA_COOKIE].to_vec();
                changes.patch_first(&mut page, self.stale_counts)?;
                self.has_new_schema |= page[SCHEMA_COOKIE] != cookie;
            } else {
                changes.patch(&mut page)?;
            }
            undo.after_change(number, &page, changes.sums);
            self.buffer(number, page)?;
        }
        self.add_empty(last + 1..changes.pages.saturating_add(1))?;
        if changes.pages < self.pages {
            self.buffered.split_off(&(changes.pages + 1));
            self.must_commit = true;
        }
        self.must_commit |= self.buffered.len() > BUFFERED_MAX / 2;
        self.pages = changes.pages;
        undo.end_step(changes.nonce, changes.pages);
        if changes.chain() != step.to {
            self.buffered.insert(1, changes.other_first(step.to).ok_or(PageWriteError::Differs)?);
        }
        Ok(())
    }

    /// Records in the undo log the pages after the first `kept`, which the step drops. This must
    /// come first in a step, while `page` is certain to return current content.
    fn record_lost(&self, kept: u32, undo: &mut UndoRecorder) -> rusqlite::Result<()> {
        let mut number = kept;
        while number < self.pages && undo.is_on() {
            number += 1;
            match self.page(number) {
                Ok(mut page) => undo.record_lost_page(number, &mut page),
                Err(error) => {
                    undo.stop_on_error(Err(io::Error::other(error.to_string())));
                    // Only the undo log needs this page, but the error may have ended the
                    // transaction.
                    if self.base.connection().is_autocommit() {
                        return Err(error);
                    }
                }
            }
            meanwhile::run();
        }
        Ok(())
    }

    /// Returns a page with the steps so far applied.
    fn page(&self, number: u32) -> rusqlite::Result<Vec<u8>> {
        if let Some(page) = self.buffered.get(&number) {
            return Ok(page.clone());
        }
        let mut page = vec![0; self.page_bytes];
        if number <= self.before {
            self.base.read(number, &mut page)?;
            without_counters(number, &mut page);
        }
        Ok(page)
    }

    /// Adds zeroed pages, because the file may hold stale data past the end of the database.
    fn add_empty(&mut self, pages: Range<u32>) -> rusqlite::Result<()> {
        let unused = PENDING_BYTE / self.page_bytes + 1;
        for number in pages.filter(|number| *number as usize != unused) {
            self.buffer(number, vec![0; self.page_bytes])?;
        }
        Ok(())
    }

    /// Buffers a page. If the buffer is then over its limit, writes it out and sets `must_commit`.
    pub(super) fn buffer(&mut self, number: u32, page: Vec<u8>) -> rusqlite::Result<()> {
        self.buffered.insert(number, page);
        if self.buffered.len() > BUFFERED_MAX {
            self.must_commit = true;
            self.write_buffered()?;
        }
        Ok(())
    }

    /// Writes all buffered pages except page 1, which must come last. A schema change in page 1
    /// makes SQLite reload the schema immediately, so the other pages must already be there.
    fn write_buffered(&mut self) -> rusqlite::Result<()> {
        let first = self.buffered.remove(&1);
        while let Some((number, page)) = self.buffered.pop_first() {
            self.base.insert(number, &page)?;
        }
        self.buffered.extend(first.map(|first| (1, first)));
        Ok(())
    }

    /// Writes the remaining pages and returns whether page 1 changed.
    pub(super) fn finish(mut self) -> rusqlite::Result<bool> {
        self.write_buffered()?;
        let first = self.buffered.remove(&1);
        if let Some(first) = &first {
            self.base.insert(1, first)?;
        }
        if self.pages < self.before {
            self.base.truncate(self.pages)?;
        }
        Ok(first.is_some())
    }
}
