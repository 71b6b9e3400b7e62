//! The pages of a state, and what was written over them.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::db::run::fault::UnreadableState;
use crate::db::state_pages::StatePages;
use crate::db::write::draft::{PagedFile, SpooledFile};
use crate::memory;

/// The memory that a written page takes in the map.
const SLOT_BYTES: usize = 24;

pub(super) struct StateOverlay {
    state: Arc<dyn StatePages>,
    /// The state's pages up to this one were never cut off.
    shared: u32,
    length: u64,
    /// Where each written page is in `bytes`.
    slots: BTreeMap<u32, u64>,
    /// `None` if nothing may be written.
    bytes: Option<SpooledFile>,
    /// The first read that has failed.
    failure: OnceCell<io::Error>,
}

impl StateOverlay {
    pub(super) fn new(state: Arc<dyn StatePages>, folder: Option<&Path>) -> Self {
        Self {
            shared: state.pages(),
            length: u64::from(state.pages()) * u64::from(state.page_bytes()),
            state,
            slots: BTreeMap::new(),
            bytes: folder.map(SpooledFile::new),
            failure: OnceCell::new(),
        }
    }

    pub(super) fn page_bytes(&self) -> u32 {
        self.state.page_bytes()
    }

    pub(super) fn pages(&self) -> u32 {
        u32::try_from(self.length.div_ceil(self.page_bytes().into())).unwrap_or(u32::MAX)
    }

    /// The pages that may differ from those of the state.
    pub(super) fn written(&self) -> impl Iterator<Item = u32> {
        self.slots.keys().copied().chain(self.shared + 1..=self.pages())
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
        if number > self.shared {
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
        self.shared = self.shared.min(pages);
    }
}
