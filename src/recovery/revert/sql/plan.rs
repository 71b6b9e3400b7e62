//! The plan of a revert or of a restore of tables, which writes the SQL script and dry-runs it.
//!
//! A plan holds the difference between two states: the *seen* state that it starts from, and the
//! *wanted* state that it aims for. For a revert these are the states after and before the reverted
//! entry (see `entry`). For a restore they are a copy of the live database and the backup (see
//! `restore_tables`). The caller dry-runs the script on a copy of the live database, and then
//! applies the same script to the cluster.

use std::cell::Cell;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::{Path, PathBuf};

use super::bulk::MANY_ROWS;
use super::error::RevertError;
use super::guards::CompileChecks;
use super::recount;
use super::reverted_entry::RevertedEntry;
use super::script::{RevertOptions, RevertScript};
use super::suspects::{self, SuspectList};
use super::taken_ids::{NewId, TakenIds};
use crate::engine::compare::{self, Change, Comparison, DiffError, Purpose};
use crate::engine::db::fault::FaultKind;
use crate::engine::db::rehearse::{self, RehearsalError};
use crate::replication::storage::checked_file::CheckedFile;

/// The buffer size for writing the script, which is enough for its longest usual statements.
const WRITE_BYTES: usize = 128 << 10;

/// A planned revert of an entry, or a planned restore of tables from a file.
pub(crate) struct RevertPlan {
    /// The differences from the seen state to the wanted state. Its `old` is therefore the state
    /// after the entry, and its `new` the state before.
    pub(crate) preview: Comparison,
    pub(super) options: RevertOptions,
    /// `None` for a restore.
    pub(super) entry: Option<RevertedEntry>,
    /// Keeps the checksums of the last script available to the code that applies it.
    pub(super) script: Cell<Option<CheckedFile>>,
    /// The wanted and the seen state.
    pub(super) states: [PathBuf; 2],
    /// The tables that the user selected for a restore.
    pub(super) tables: Vec<String>,
    /// The table and the lowest key, if a restore is refused because keys may have been reused.
    pub(super) reused_from: Option<(String, String)>,
    /// The rows that the last dry run blamed for conflicts, if its script ran.
    pub(super) suspects: Cell<Option<SuspectList>>,
}

impl RevertPlan {
    pub(super) fn new(preview: Comparison, states: [&Path; 2], options: RevertOptions) -> Self {
        Self {
            preview,
            options,
            entry: None,
            script: None.into(),
            states: states.map(Path::to_owned),
            tables: Vec::new(),
            reused_from: None,
            suspects: None.into(),
        }
    }

    /// Regenerates the plan by comparing its states again. The later writes must then be read again
    /// too.
    pub(crate) fn renew(&mut self) -> Result<(), RevertError> {
        let ([wanted, seen], options) = (&self.states, self.options.clone());
        let Some(entry) = &mut self.entry else {
            *self = Self::for_tables([seen, wanted], &self.tables, self.preview.purpose, options)?;
            return Ok(());
        };
        match Self::for_entry((entry.number, entry.request), [wanted, seen], options) {
            Err(RevertError::Nothing) => self.clear(),
            renewed => {
                let mut renewed = renewed?;
                if let Some(renewed_entry) = &mut renewed.entry {
                    (renewed_entry.first, renewed_entry.rows) =
                        (entry.first, std::mem::take(&mut entry.rows));
                }
                *self = renewed;
            }
        }
        Ok(())
    }

    /// Removes all changes from the plan.
    pub(super) fn clear(&mut self) {
        let Comparison { differences, pragmas, restore, .. } = &mut self.preview;
        (*differences, *pragmas, *restore) = Default::default();
        if let Some(entry) = &mut self.entry {
            entry.hidden.keep_nothing();
            entry.new_ids.take();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.preview.is_empty() && self.refusal().is_none()
    }

    /// Returns the number of rows that the plan changes.
    pub(crate) fn rows(&self) -> u64 {
        self.preview.tables().flat_map(|diff| &diff.rows).map(compare::Counts::total).sum()
    }

    pub(crate) fn writes_conflicts(&self) -> bool {
        self.options.conflicts
    }

    pub(super) fn is_already_reverted(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.later.is_reverted)
    }

    /// Returns the entry of an earlier revert of the same target that wrote a conflicts file.
    pub(crate) fn reverted_with_file(&self) -> Option<u64> {
        self.entry.as_ref()?.later.reverted_with_file
    }

    /// Whether excluding rows from the plan can fix this failure of a dry run.
    pub(crate) fn can_exclude_rows(&self, failure: &RevertError) -> bool {
        match failure {
            _ if self.is_already_reverted() => false,
            RevertError::Conflicts { .. } | RevertError::Hidden(_) | RevertError::Refused(_) => {
                true
            }
            // Not for a restore, which dry-runs on its seen state, because the script may have run
            // to its end and modified that state.
            RevertError::Failed(reason) => {
                self.entry.is_some() && !RevertError::is_resource_failure(reason)
            }
            _ => false,
        }
    }

    /// Whether the plan is large and nothing has written to its tables since, so that a dry run
    /// would only double a long running time. The script checks the rows in the same way when it is
    /// applied.
    pub(crate) fn can_skip_dry_run(&self) -> bool {
        let (Some(entry), preview) = (&self.entry, &self.preview) else { return false };
        self.rows() >= MANY_ROWS
            && entry.hidden.uncertain.is_empty()
            && preview.differences.iter().all(|diff| {
                diff.change() == Change::Changed
                    && entry.later.is_untouched(&diff.name, &preview.old)
            })
    }

    /// Returns the ids that the script of the last dry run changes.
    pub(crate) fn new_ids(&self) -> Vec<NewId> {
        self.entry.iter().flat_map(|entry| entry.new_ids.borrow().clone()).collect()
    }

    /// Writes the script into the file `script`, and runs it on `copy`, a disposable copy of the
    /// live database. The caller must discard all the copy's [`rehearse::files`] afterwards.
    pub(crate) fn dry_run(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        let (checks, advice, beginning) = self.write(copy, script)?;
        let suspect_list = SuspectList::new(script.parent().unwrap_or(script));
        self.suspects.set(Some(suspect_list.clone()));
        let mut rest = CheckedFile::find(script).expect("the plan keeps its script").reader();
        rest.read_exact(&mut vec![0; beginning.len()])?;
        let end = if self.entry.is_some() { recount::SAVE } else { "" };
        let mut text = beginning
            .as_bytes()
            .chain(suspects::EXPORT.as_bytes())
            .chain(rest)
            .chain(end.as_bytes());
        match rehearse::rehearse_prepared(&mut text, copy, &|connection| {
            suspect_list.collect_from(connection)
        }) {
            Ok(()) => checks.check(copy).and_then(|()| self.check_hidden()),
            Err(RehearsalError::Failed(reason)) => {
                Err(RevertError::from_script_error(&reason, advice))
            }
            Err(RehearsalError::Fault(fault)) => {
                let kind = if fault.kind == FaultKind::DiskFull {
                    io::ErrorKind::StorageFull
                } else {
                    io::ErrorKind::Other
                };
                Err(io::Error::new(kind, fault.to_string()).into())
            }
        }
    }

    /// Like [`Self::dry_run`], but does not run the script.
    pub(crate) fn write_script(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        self.write(copy, script).map(drop)
    }

    /// Writes the script. Returns the statements that must compile afterwards, the advice for
    /// conflicts, and the script's opening text.
    fn write(
        &self,
        copy: &Path,
        script: &Path,
    ) -> Result<(CompileChecks, &'static str, String), RevertError> {
        self.suspects.take();
        if let Some(reason) = self.refusal() {
            return Err(RevertError::Refused(reason.to_owned()));
        }
        let mut live = compare::open(copy)?;
        live.keyed.clone_from(&self.preview.old.keyed);
        let mut writer =
            RevertScript::new(&self.preview, &live, self.entry.as_ref(), &self.options)?;
        writer.check_schema()?;
        if self.options.new_ids
            && let Some(entry) = &self.entry
        {
            writer.taken_ids = TakenIds::find(&self.preview, &live)?;
            entry.new_ids.replace(writer.taken_ids.iter().flat_map(TakenIds::pairs).collect());
        }
        let script = CheckedFile::rewrite(script)?;
        self.script.set(Some(script.clone()));
        let mut out = BufWriter::with_capacity(WRITE_BYTES, script);
        writer.write(&mut out)?;
        out.flush()?;
        Ok((writer.compile_checks(), writer.advice()?, writer.beginning()))
    }
}

impl Comparison {
    /// Compares `tables` with their indexes and triggers, or everything if `tables` is empty. The
    /// files must not change while the comparison exists.
    pub fn of(files: [&Path; 2], tables: &[String], purpose: Purpose) -> Result<Self, DiffError> {
        if purpose == Purpose::Exact {
            return Self::exact(files, tables);
        }
        Ok(RevertPlan::for_tables(files, tables, purpose, RevertOptions::default())?.preview)
    }

    /// Writes the SQL that turns the first file into the second. After an error, the output has
    /// no COMMIT.
    pub fn write_sql(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        if self.purpose == Purpose::Exact {
            return self.write_exact(out);
        }
        match &self.restore.refusal {
            Some(reason) => Err(DiffError::Unreadable(reason.clone())),
            None => RevertScript::new(self, &self.old, None, &RevertOptions::default())?.write(out),
        }
    }
}
