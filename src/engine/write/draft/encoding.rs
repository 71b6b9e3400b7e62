//! Turns a finished batch of the draft (the leader's copy-on-write overlay) into the page changes
//! of a log entry, by comparing each written page with its previous version.

use std::io::{self, Write};

use super::checked_reads::CheckedReads;
use super::{BatchPrefix, Draft, OverlayPage};
use crate::engine::cache::{CacheVersion, ReadPurpose};
use crate::engine::write::changes::{ChangeEncoder, without_counters};
use crate::engine::write::prepared::PreparedPages;

impl Draft {
    /// Encodes the pages of `prefix`. Returns how many frames applying them adds to the WAL.
    pub(super) fn encode(
        &self,
        prefix: &BatchPrefix,
        encoder: &mut ChangeEncoder<impl Write>,
        prepared: &mut PreparedPages,
    ) -> io::Result<u64> {
        let (base, checked_reads) = (self.base.version(), self.checked_reads.borrow());
        let reader = VersionReader { draft: self, base: &base, checked_reads: &checked_reads };
        let (mut before, mut after) = (vec![0; self.page_bytes], vec![0; self.page_bytes]);
        let (shared_before, mut frames) = (self.shared_before(), 0);
        let shared_after = shared_before.min(prefix.pages_min);
        for (&number, old) in prefix.written.range(..=prefix.pages) {
            // Prefer the database's page to an already applied overlay version. The entry will
            // patch the database's page, so damage there must fail the write before it reaches the
            // log.
            let old = old.as_ref().filter(|version| version.batch >= self.first_unapplied);
            let overwritten = self.written.get(&number).map(Option::as_ref);
            let new = overwritten.unwrap_or_else(|| self.versions.get(&number));
            let before = reader.read(number, old, shared_before, &mut before)?;
            let after = reader.read(number, new, shared_after, &mut after)?;
            let is_changed = encoder.page(number, before, after)?;
            if is_changed {
                let shared = new.and_then(|version| self.store.shared(&version.content));
                prepared.add(number, (before, after), shared, encoder.sums);
            }
            frames += u64::from(is_changed || number > prefix.pages_min);
        }
        Ok(frames)
    }
}

/// Reads versions of pages, without copying those that are already in memory.
struct VersionReader<'d> {
    draft: &'d Draft,
    base: &'d CacheVersion,
    checked_reads: &'d CheckedReads,
}

impl VersionReader<'_> {
    /// Returns a page in the form that entries use, and copies it into `buffer` only if necessary.
    /// Without a `version`, the page comes from the database, or is zeros if `number` exceeds
    /// `shared`.
    fn read<'p>(
        &'p self,
        number: u32,
        version: Option<&'p OverlayPage>,
        shared: u32,
        buffer: &'p mut [u8],
    ) -> io::Result<&'p [u8]> {
        let in_place = match version {
            // The node-specific counters in page 1 must be cleared in a copy.
            _ if number == 1 => None,
            Some(version) => self.draft.store.bytes(&version.content),
            None if number <= shared.min(self.base.pages) => {
                let cached = self.base.changed(number).and_then(|page| page.bytes());
                cached.or_else(|| self.checked_reads.get(number))
            }
            None => None,
        };
        if let Some(page) = in_place {
            return Ok(page);
        }
        self.draft.read_version(ReadPurpose::Change, number, version, shared, buffer)?;
        without_counters(number, buffer);
        Ok(buffer)
    }
}
