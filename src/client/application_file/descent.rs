//! Decides whether an application's file continues the states at a target. The rows of another
//! database, such as that of the next tenant, must not get into it.
//!
//! The file must be the one that `protect` has last read, or have been restored from the target.
//! `cp` preserves that identity, so the file must also still have most rows of the state that the
//! command reads. If it does not, its application may have changed them, which the newest state
//! then shows. `protect` uploads another database like any other change, so even then the rows that
//! the command relies on must not have been replaced as a whole.

use std::path::{Path, PathBuf};

use super::ApplicationFile;
use crate::client::failure::Failure;
use crate::client::input::file_copy::FileCopy;
use crate::client::input::inspect;
use crate::client::point_in_time::temp_dir_in;
use crate::engine::compare::sample::{RowSample, SampleSize, Survival};
use crate::engine::compare::schema::FileSchema;
use crate::engine::compare::{self, Comparison};
use crate::engine::files::lineage::Ancestor;
use crate::recovery::restore::format::sidecar;
use crate::recovery::restore::{Archive, RestorePurpose, newest_record};

const SAMPLE_SIZE: SampleSize = SampleSize { tables: usize::MAX, rows: 60, values: usize::MAX };

/// So many rows of the written tables, such as counters, may be updated all the time.
const BUSY_ROWS: u32 = 4;

/// What a command takes from a target.
pub(in crate::client) struct Descent {
    pub(in crate::client) archive: Archive,
    /// The last entry to revert, or `None` for a restore.
    pub(in crate::client) entry: Option<u64>,
    /// The state after that entry, or the one from which tables are restored.
    pub(in crate::client) state: PathBuf,
    /// The tables that would be written.
    pub(in crate::client) tables: Vec<String>,
}

/// What the file has left of the rows of a state. The written tables are also judged alone, because
/// tables that all tenants have in common could outweigh them.
struct RemainingRows {
    written: Survival,
    others: Survival,
    /// Whether one of the other tables is full of other rows.
    has_refilled_table: bool,
}

impl ApplicationFile {
    /// Fails unless the file, of which `copy` was just taken, descends from the state of `descent`.
    pub(in crate::client) fn check_descent(
        &self,
        copy: &FileCopy,
        descent: &Descent,
    ) -> Result<(), Failure> {
        let (is_known, file) = (self.is_known(copy, descent)?, compare::open(copy.pages.path())?);
        let since_state = descent.remaining_rows(&descent.state, &file)?;
        // Tables that were empty in that state prove nothing.
        if is_known && descent.has_most(&since_state) && since_state.written.same > 0 {
            return Ok(());
        }
        let mut archive = descent.archive.clone().with_purpose(RestorePurpose::Unverified);
        let (end, (dir, _dir)) = (archive.catch_up()?, temp_dir_in(&inspect::temp_file_dir())?);
        let newest = if descent.entry == Some(end) {
            descent.state.clone()
        } else {
            archive.build(end, &dir, &mut drop)?
        };
        let is_equal = || {
            Comparison::exact([&newest, copy.pages.path()], &[]).is_ok_and(|diff| diff.is_empty())
        };
        let reason = if !is_known && !is_equal() {
            format!(
                "It is not the file that protect has last read, was not restored from {}, and \
                 differs from the newest state. Check --from and --into",
                descent
                    .entry
                    .map_or("them".into(), |entry| format!("entry {entry} or a later one"))
            )
        } else if !descent.has_most(&descent.remaining_rows(&newest, &file)?) {
            "It lacks most rows of the newest state, as if another database had been copied over \
             it. If its application has changed them, try again once protect has uploaded the file"
                .to_owned()
        } else if descent.is_replaced(&since_state) {
            "Most of its rows have been replaced since that state, as if another database had been \
             copied over it. If so, revert the entry that history lists for that first"
                .to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::refused(format!(
            "nothing was changed: {} is not known to descend from these backups. {reason}. To use \
             the rows anyway, put them into a new table with restore --table NAME --as NEW",
            self.name
        )))
    }

    /// Whether `protect` has last read this very file, or it was restored from a late enough state.
    fn is_known(&self, copy: &FileCopy, descent: &Descent) -> Result<bool, Failure> {
        let (archive, entry) = (&descent.archive, descent.entry.unwrap_or(0));
        let has_entry = |source: &Ancestor| {
            source
                .as_source()
                .is_some_and(|(name, range)| Some(name) == archive.cluster() && range.last >= entry)
        };
        Ok(newest_record(archive)?.is_some_and(|last| last.is_continued_by(&copy.record))
            || sidecar::restored_from(&self.path)
                .is_some_and(|origin| origin.ancestors.iter().any(has_entry)))
    }
}

impl Descent {
    fn remaining_rows(&self, state: &Path, file: &FileSchema) -> Result<RemainingRows, Failure> {
        let tables = RowSample::take(&compare::open(state)?, SAMPLE_SIZE).find_in(file);
        let is_written = |name: &str| self.tables.iter().any(|own| own.eq_ignore_ascii_case(name));
        let sum = |wanted: bool| -> Survival {
            let selected = tables.iter().filter(|(name, _)| is_written(name) == wanted);
            selected.map(|(_, rows)| *rows).sum()
        };
        let has_refilled_table =
            tables.iter().any(|(name, rows)| !is_written(name) && rows.is_refilled());
        Ok(RemainingRows { written: sum(true), others: sum(false), has_refilled_table })
    }

    /// Whether the file still has the rows of a state by and large.
    fn has_most(&self, rows: &RemainingRows) -> bool {
        // The deletion that a restore repairs need not have been uploaded yet.
        let written =
            if self.entry.is_some() { rows.written } else { rows.written.without_deletions() };
        let all = written + rows.others;
        // A log that has rolled over says nothing, provided that other rows show the descent.
        let lost = all.lost + if all.same == 0 { all.rolled_over } else { 0 };
        let missing = written.lost + written.rolled_over;
        lost <= all.kept()
            && missing <= written.kept().max(1)
            && missing + written.updated <= written.same + BUSY_ROWS
    }

    /// Whether other rows have taken the place of those of the state. A restore is meant to repair
    /// whatever has happened to its own tables, so other tables must show that too.
    fn is_replaced(&self, rows: &RemainingRows) -> bool {
        let (written, others) = (rows.written.without_deletions(), rows.others.without_deletions());
        if self.entry.is_some() {
            return written.is_lost() || (written + others).is_lost();
        }
        others.is_lost() && others.lost > written.same
            || rows.written.is_refilled() && rows.has_refilled_table
    }
}
