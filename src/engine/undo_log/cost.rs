//! Predicts the disk space that an entry needs in the WAL, the database file and the undo log. The
//! writer thread uses this to decide, before it applies the entry, whether space must be freed.

use std::io::{self, BufRead};

use super::format::PAGE_HEAD_BYTES;
use super::packing;
use super::recorder::UndoRecorder;
use crate::engine::cache::ReadPurpose;
use crate::engine::run::meanwhile;
use crate::engine::sizes::DatabaseSizes;
use crate::engine::write::changes::{ChainChecksum, ChangeDecoder};
use crate::engine::write::draft::FRAME_EXTRA_BYTES;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskCost {
    /// The peak disk space that the write itself needs, in bytes.
    pub(crate) write: u64,
    /// The size of the entry's undo record, in bytes.
    pub(crate) record: u64,
}

impl DiskCost {
    pub(crate) const fn total(self) -> u64 {
        self.write.saturating_add(self.record)
    }
}

/// The bytes that the page changes of one entry add to each file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepSizes {
    pub(crate) wal: u64,
    /// The growth of the main database file.
    pub(crate) growth: u64,
    /// An upper bound for the undo record, which assumes that no page can be packed.
    pub(crate) record_max: u64,
}

impl StepSizes {
    /// Computes the sizes cheaply, from the encoded changes alone and without reading any page.
    pub(crate) fn new(changes: impl BufRead, database: &DatabaseSizes) -> io::Result<Self> {
        // Without this buffer, each byte would cost a call through a trait object.
        let changes = io::BufReader::new(changes);
        let mut changes = ChangeDecoder::new(changes, ChainChecksum::default())?;
        let (before, after) = (database.version().pages, changes.pages);
        let (page_bytes, old_bytes) = (changes.page_bytes as u64, database.page_bytes() as u64);
        let frames = |pages: u32| u64::from(pages) * (old_bytes + FRAME_EXTRA_BYTES);
        if page_bytes != old_bytes {
            let wal = u64::from(after) * page_bytes;
            return Ok(Self { wal, growth: 0, record_max: frames(before) });
        }
        let (mut changed, added) = (0, after.saturating_sub(before));
        while changes.next_page()?.is_some_and(|number| number <= before) {
            changes.skip()?;
            changed += 1;
        }
        let heads = u64::from(added) * PAGE_HEAD_BYTES as u64;
        Ok(Self {
            wal: frames(changed + added),
            growth: u64::from(added) * page_bytes,
            record_max: frames(changed + before.saturating_sub(after)) + heads,
        })
    }
}

impl UndoRecorder {
    /// Computes the size of the undo record for `changes`. This packs each page, so it takes as
    /// long as making the record.
    pub(crate) fn record_bytes(
        &self,
        changes: impl BufRead,
        database: &DatabaseSizes,
    ) -> io::Result<u64> {
        if !self.is_on() {
            return Ok(0);
        }
        let mut changes = ChangeDecoder::new(changes, ChainChecksum::default())?;
        let version = database.version();
        let kept = if changes.page_bytes == version.page_bytes() { changes.pages } else { 0 };
        let (mut old, mut packed) = (vec![0; version.page_bytes()], Vec::new());
        let mut new = old.clone();
        let mut size = |old: &[u8], new: &[u8]| {
            meanwhile::run();
            packed.clear();
            packing::pack(old, new, &mut packed);
            (PAGE_HEAD_BYTES + packed.len()) as u64
        };
        let mut bytes = u64::from(kept.saturating_sub(version.pages)) * PAGE_HEAD_BYTES as u64;
        for last in kept..version.pages {
            version.read_for(ReadPurpose::Change, last + 1, &mut old)?;
            bytes += size(&old, &new);
        }
        while let Some(number) =
            changes.next_page()?.filter(|number| *number <= version.pages.min(kept))
        {
            version.read_for(ReadPurpose::Change, number, &mut old)?;
            new.copy_from_slice(&old);
            changes.patch(&mut new)?;
            bytes += size(&old, &new);
        }
        Ok(bytes)
    }
}
