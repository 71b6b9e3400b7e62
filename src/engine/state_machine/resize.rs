//! Applies a committed log entry that changes the page size.
//!
//! A database in WAL mode cannot change its page size. Such an entry therefore holds all pages,
//! encoded as differences from zeros. Each node writes them to a new file, which replaces the old
//! one.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::{PagesTask, StateMachine, Written};
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::engine::run::fault::Fault;
use crate::engine::run::meanwhile;
use crate::engine::write::base::PageWriteError;
use crate::engine::write::changes::{ChainChecksum, ChangeDecoder};
use crate::engine::write::drafting::Drafter;

impl StateMachine {
    /// Applies the next entry, which must continue the chain. An error changes nothing, unless the
    /// fault needs a restart.
    pub(super) fn resize(
        &mut self,
        entry: &mut PagesTask<'_>,
        body: &[u8],
        drafter: &mut Drafter,
    ) -> Result<Written, Fault> {
        let file = durable::temporary_path(&self.folder().join("resized"));
        let done = match write_file(entry, &file) {
            Ok(()) => self.install_resized(entry, body, &file, drafter).map(|()| Written::Done),
            Err(PageWriteError::Differs) => Ok(Written::Differs),
            Err(PageWriteError::Fault(fault)) => Err(fault),
        };
        if let Err(error) = durable::remove(&file) {
            log::warn!("a temporary file stays until the next start: {error}");
        }
        done
    }

    fn install_resized(
        &mut self,
        entry: &PagesTask<'_>,
        body: &[u8],
        file: &Path,
        drafter: &mut Drafter,
    ) -> Result<(), Fault> {
        self.stored.finish_write_back()?;
        let mut after = self.state.clone().after_change(entry.id, entry.stamp);
        after.chain = Some(entry.pages.to);
        after.settings.foreign_keys = entry.pages.foreign_keys;
        after.record_if_sql_restore(body);
        let body = entry.pages.without_changes(body);
        self.undo.record_resize(&self.stored.base().cache, file, &after, &body);
        let path = self.stored.rewrite(file, after.clone())?;
        self.switch_to(&path, after, drafter)
    }
}

fn write_file(entry: &mut PagesTask<'_>, path: &Path) -> Result<(), PageWriteError> {
    let unwritable = |error| PageWriteError::Fault(Fault::unwritable(&durable::at(path, &error)));
    let mut changes = ChangeDecoder::new(&mut *entry.changes, ChainChecksum(entry.pages.from))?;
    let page_bytes = changes.page_bytes as u64;
    let file = File::create(path).map_err(unwritable)?;
    file.set_len(u64::from(changes.pages) * page_bytes).map_err(unwritable)?;
    let mut page = vec![0; changes.page_bytes];
    while let Some(number) = changes.next_page()? {
        page.fill(0);
        changes.patch(&mut page)?;
        file.write_all_at(&page, u64::from(number - 1) * page_bytes).map_err(unwritable)?;
        stats::add(Stat::WrittenBodies, page_bytes);
        meanwhile::run();
    }
    if changes.chain() == ChainChecksum(entry.pages.to) {
        Ok(())
    } else {
        Err(PageWriteError::Differs)
    }
}
