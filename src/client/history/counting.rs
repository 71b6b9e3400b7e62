//! Counts the rows of the entries that `history` lists for a protected file.
//!
//! `protect` keeps no old pages, so it cannot know which rows a round has changed. The reader finds
//! them by replaying the log from the backup before the oldest listed entry.

use std::collections::BTreeMap;

use super::HistoryCommand;
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::point_in_time::temp_dir_in;
use crate::client::terminal::{Terminal, warn};
use crate::recovery::restore::{Archive, ArchiveError, ArchiveHistory, StateSteps};
use crate::recovery::revert::EntryRows;

impl HistoryCommand {
    /// Leaves out an entry whose states cannot be built or compared, so that it is still listed.
    pub(super) fn count_rows(
        &self,
        archive: &Archive,
        terminal: Terminal,
    ) -> Result<BTreeMap<u64, EntryRows>, Failure> {
        let mut listed = Vec::new();
        ArchiveHistory::new(archive).visit_statements(None, &mut |change| {
            // The list itself reports a gap.
            let Ok(change) = change else { return true };
            let is_recent = !self.is_too_old(&change);
            listed.extend((is_recent && self.matches(&change)).then_some(change.entry));
            is_recent && (self.limit == 0 || (listed.len() as u64) < self.limit)
        })?;
        listed.retain(|entry| *entry > archive.first().entry);
        let _waiting = terminal.spinner("counting the rows");
        let (dir, _dir) = temp_dir_in(&inspect::temp_file_dir())?;
        let (mut steps, mut counted) = (StateSteps::new(archive.clone(), &dir), BTreeMap::new());
        for entry in listed.into_iter().rev() {
            let reason = match steps.around(entry, entry) {
                Ok([before, after]) => match EntryRows::count([before.path(), after.path()]) {
                    Ok(rows) if before.failure().or(after.failure()).is_none() => {
                        counted.insert(entry, rows);
                        continue;
                    }
                    Ok(_) => "a temporary file cannot be read".to_owned(),
                    Err(error) => error.to_string(),
                },
                Err(ArchiveError::Damaged(reason)) => reason,
                Err(error) => {
                    warn(format_args!("the rows are not counted from entry {entry} on: {error}"));
                    break;
                }
            };
            warn(format_args!("the rows of entry {entry} are not counted: {reason}"));
        }
        Ok(counted)
    }
}
