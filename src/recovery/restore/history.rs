//! Lists the writes in an archive (the Raft log at a backup target), for `quorlite history`.
//!
//! The log files are read backwards. A missing or damaged file is reported as a gap, and the
//! listing continues with the older files.

use super::format::index::ArchiveIndex;
use super::format::log_file::FileDefect;
use super::reading::reader::{Archive, bisect};
use super::reading::store::{ArchiveDamage, ArchiveError, ArchiveStore};
use crate::engine::export::stored_record::StoredRecord;
use crate::engine::history::{self, LoggedStatement};
use crate::replication::command::Command;
use crate::replication::command::sender::find_file_record;

/// Reads the statements in the log files of one timeline.
pub(crate) struct ArchiveHistory<'a> {
    store: &'a ArchiveStore,
    index: &'a ArchiveIndex,
}

impl<'a> ArchiveHistory<'a> {
    pub(crate) fn new(archive: &'a Archive) -> Self {
        Self { store: &archive.store, index: &archive.index }
    }

    /// Passes the statements up to entry `last` to `visit`, newest first, until it returns false.
    /// Where entries are missing, `visit` receives an `Err` that describes the gap.
    pub(crate) fn visit_statements(
        &self,
        last: Option<u64>,
        visit: &mut dyn FnMut(Result<LoggedStatement, String>) -> bool,
    ) -> Result<(), ArchiveError> {
        let end = match last {
            // An unreadable file counts as early enough. The loop below then starts later than it
            // must, and skips the entries after `last`.
            Some(last) => {
                let is_early = |first: Option<u64>| first.is_none_or(|first| first <= last);
                bisect(self.store, self.index, &is_early)?.end
            }
            None => self.index.file_count(),
        };
        let mut before = last.map(|last| last.saturating_add(1));
        for position in (0..end).rev() {
            let entries = match self.store.entries(self.index, position) {
                // The encryption keys changed here. The later statements are still useful, so do
                // not fail.
                Err(error) if error.is_locked() && position + 1 < end => {
                    visit(Err(error.to_string()));
                    return Ok(());
                }
                result => result?,
            };
            if matches!(entries, Err(ArchiveDamage::File(_, FileDefect::Missing)))
                && self.has_shrunk()?
            {
                return Ok(());
            }
            let entries = entries.unwrap_or_else(|damage| {
                visit(Err(damage.to_string()));
                Vec::new()
            });
            for entry in entries.iter().rev() {
                let index = entry.id.index;
                match before {
                    Some(before) if index >= before => continue,
                    Some(before)
                        if index + 1 < before && position + 1 == self.index.file_count() =>
                    {
                        visit(Err(format!("the archive has nothing after entry {index} so far")));
                    }
                    Some(before) if index + 1 < before => {
                        visit(Err(format!("entries {} to {} are missing", index + 1, before - 1)));
                    }
                    Some(_) | None => {}
                }
                before = Some(index);
                let changes = entry.command().map(|body| history::newest_first(index, body));
                if !changes.into_iter().flatten().all(|change| visit(Ok(change))) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Whether retention has deleted the oldest files since the index was read.
    fn has_shrunk(&self) -> Result<bool, ArchiveError> {
        let Self { store, index } = *self;
        let Some(oldest) = index.file(0) else { return Ok(false) };
        let now = store.stored_index(&index.timeline)?;
        let has_expired = now.is_ok_and(|now| now.expired > index.expired);
        Ok((has_expired || store.has_versions()) && !store.has(&store.path(&oldest))?)
    }
}

/// The record of the newest state, if that is a protected file's.
pub(crate) fn newest_record(archive: &Archive) -> Result<Option<StoredRecord>, ArchiveError> {
    let mut newest = archive.index.bases.last().and_then(|base| base.start.file.clone());
    let Some(position) = archive.index.file_count().checked_sub(1) else { return Ok(newest) };
    for entry in archive.store.entries(&archive.index, position)?.unwrap_or_default() {
        let request = entry.command().and_then(Command::first_request);
        let record = request.and_then(find_file_record).and_then(StoredRecord::parse);
        if record.is_some() && entry.id.index > archive.last_backup_entry() {
            newest = record;
        }
    }
    Ok(newest)
}
