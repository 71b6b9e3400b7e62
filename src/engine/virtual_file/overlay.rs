//! The storage of a virtual database (one that SQLite opens without a file): a copy-on-write
//! overlay on the pages of a read-only database state.
//!
//! Written pages go to a buffer that spills to a temporary file. Reads of all other pages go to the
//! state, which is never modified.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::common::memory;
use crate::engine::run::fault::UnreadableState;
use crate::engine::state_pages::StatePages;
use crate::engine::write::draft::{PagedFile, SpooledFile};

/// The memory that each written page needs in `slots`.
const SLOT_BYTES: usize = 24;

pub(super) struct StateOverlay {
    state: Arc<dyn StatePages>,
    /// Pages up to this number still come from the state. Higher pages were truncated or never
    /// existed, and read as zeros until they are written.
    base_pages: u32,
    length: u64,
    /// The offset of each written page in `bytes`.
    slots: BTreeMap<u32, u64>,
    /// The written pages. `None` if the database is read-only.
    bytes: Option<SpooledFile>,
    /// The error of the first read that failed.
    failure: OnceCell<io::Error>,
}

impl StateOverlay {
    pub(super) fn new(state: Arc<dyn StatePages>, dir: Option<&Path>) -> Self {
        Self {
            base_pages: state.pages(),
            length: u64::from(state.pages()) * u64::from(state.page_bytes()),
            state,
            slots: BTreeMap::new(),
            bytes: dir.map(SpooledFile::new),
            failure: OnceCell::new(),
        }
    }

    pub(super) fn page_bytes(&self) -> u32 {
        self.state.page_bytes()
    }

    pub(super) fn pages(&self) -> u32 {
        u32::try_from(self.length.div_ceil(self.page_bytes().into())).unwrap_or(u32::MAX)
    }

    /// The pages that may differ from the underlying state.
    pub(super) fn written(&self) -> impl Iterator<Item = u32> {
        self.slots.keys().copied().chain(self.base_pages + 1..=self.pages())
    }

    /// Whether a page still comes from the underlying state.
    pub(super) fn shares(&self, number: u32) -> bool {
        number <= self.base_pages && !self.slots.contains_key(&number)
    }

    pub(super) fn failure(&self) -> Option<io::Error> {
        self.failure.get().map(unreadable)
    }
}

fn unreadable(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), UnreadableState(error.to_string()))
}

impl PagedFile for StateOverlay {
    fn page_length(&self) -> usize {
        self.page_bytes() as usize
    }

    fn length(&self) -> u64 {
        self.length
    }

    fn grow(&mut self, length: u64) {
        self.length = self.length.max(length);
    }

    fn read_page(&self, number: u32, into: &mut [u8]) -> io::Result<()> {
        let failed = |error| unreadable(self.failure.get_or_init(|| error));
        if let (Some(at), Some(bytes)) = (self.slots.get(&number), &self.bytes) {
            return bytes.read_at(into, *at).map(drop).map_err(failed);
        }
        if number > self.base_pages {
            into.fill(0);
            return Ok(());
        }
        self.state.read(number, into).map_err(failed)
    }

    fn write_page(&mut self, number: u32, page: &[u8]) -> io::Result<()> {
        let bytes = self.bytes.as_mut().ok_or(io::ErrorKind::ReadOnlyFilesystem)?;
        if let Some(at) = self.slots.get(&number) {
            return bytes.write_at(page, *at);
        }
        memory::charge(SLOT_BYTES).map_err(io::Error::other)?;
        let at = bytes.len()?;
        bytes.write_at(page, at)?;
        self.slots.insert(number, at);
        Ok(())
    }

    fn truncate(&mut self, length: u64) {
        self.length = self.length.min(length);
        let pages = self.pages();
        self.slots.retain(|number, _| *number <= pages);
        self.base_pages = self.base_pages.min(pages);
    }
}
