//! The entry point of a revert or a restore of tables: writes the script and dry-runs it.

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
use crate::compare::{self, Change, Comparison, DiffError, Purpose};
use crate::db::fault::FaultKind;
use crate::db::rehearse::{self, RehearsalError};
use crate::storage::checked_file::CheckedFile;

/// The script is written in pieces of this size, which hold its longest usual statements.
const WRITE_BYTES: usize = 128 << 10;

/// A planned revert of an entry, or a planned restore of tables from a file.
pub(crate) struct RevertPlan {
    /// The differences from the seen state to the wanted one. So its `old` is the state after the
    /// entry, and its `new` the one before.
    pub(crate) preview: Comparison,
    pub(super) options: RevertOptions,
    /// `None` for a restore.
    pub(super) entry: Option<RevertedEntry>,
    /// Keeps the checksums of the last script, for whoever applies it.
    pub(super) script: Cell<Option<CheckedFile>>,
    /// The wanted and the seen state.
    pub(super) states: [PathBuf; 2],
    /// The tables that a restore was asked for.
    pub(super) tables: Vec<String>,
    /// The table and the lowest key, if a restore is refused because keys may have been reused.
    pub(super) reused_from: Option<(String, String)>,
    /// What the last dry run has found, if its script has run.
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

    /// Compares its states again. The later writes must then be read again too.
    pub(crate) fn renew(&mut self) -> Result<(), RevertError> {
        let ([wanted, seen], options) = (&self.states, self.options.clone());
        let Some(entry) = &mut self.entry else {
            *self = Self::of_tables([seen, wanted], &self.tables, self.preview.purpose, options)?;
            return Ok(());
        };
        match Self::of_entry((entry.number, entry.request), [wanted, seen], options) {
            Err(RevertError::Nothing) => self.clear(),
            renewed => {
                let mut renewed = renewed?;
                if let Some(own) = &mut renewed.entry {
                    (own.first, own.rows) = (entry.first, std::mem::take(&mut entry.rows));
                }
                *self = renewed;
            }
        }
        Ok(())
    }

    /// Gives up all its changes.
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

    /// How many rows it changes.
    pub(crate) fn rows(&self) -> u64 {
        self.preview.tables().flat_map(|it| &it.rows).map(compare::Counts::total).sum()
    }

    pub(crate) fn writes_conflicts(&self) -> bool {
        self.options.conflicts
    }

    pub(super) fn is_taken_back(&self) -> bool {
        self.entry.as_ref().is_some_and(|it| it.later.is_reverted)
    }

    /// The entry of an earlier revert of the same target that has written a file of conflicts.
    pub(crate) fn reverted_with_file(&self) -> Option<u64> {
        self.entry.as_ref()?.later.reverted_with_file
    }

    /// Whether it helps against this failure of a dry run to leave rows as they are.
    pub(crate) fn can_settle(&self, failure: &RevertError) -> bool {
        match failure {
            _ if self.is_taken_back() => false,
            RevertError::Conflicts { .. } | RevertError::Hidden(_) | RevertError::Refused(_) => {
                true
            }
            // The script may have run to its end, and a restore rehearses on its seen state.
            RevertError::Failed(why) => self.entry.is_some() && !RevertError::lacks_means(why),
            _ => false,
        }
    }

    /// Whether a dry run would only double a long time, because nobody has written to the tables since.
    /// The script makes the same checks of rows when it runs.
    pub(crate) fn can_skip_dry_run(&self) -> bool {
        let (Some(entry), preview) = (&self.entry, &self.preview) else { return false };
        self.rows() >= MANY_ROWS
            && entry.hidden.uncertain.is_empty()
            && preview.differences.iter().all(|it| {
                it.change() == Change::Changed && entry.later.spares(&it.name, &preview.old)
            })
    }

    /// The ids that the script of the last dry run changes.
    pub(crate) fn new_ids(&self) -> Vec<NewId> {
        self.entry.iter().flat_map(|entry| entry.new_ids.borrow().clone()).collect()
    }

    /// Writes the script into the file `script`, and tries it on `copy`, a scratch copy of the live
    /// database. Discard all its [`rehearse::files`] afterwards.
    pub(crate) fn dry_run(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        let (checks, way, beginning) = self.write(copy, script)?;
        let found = SuspectList::new(script.parent().unwrap_or(script));
        self.suspects.set(Some(found.clone()));
        let mut rest = CheckedFile::find(script).expect("the plan keeps its script").reader();
        rest.read_exact(&mut vec![0; beginning.len()])?;
        let end = if self.entry.is_some() { recount::SAVE } else { "" };
        let mut text = beginning
            .as_bytes()
            .chain(suspects::EXPORT.as_bytes())
            .chain(rest)
            .chain(end.as_bytes());
        match rehearse::rehearse_prepared(&mut text, copy, &|it| found.collect_from(it)) {
            Ok(()) => checks.check(copy).and_then(|()| self.check_hidden()),
            Err(RehearsalError::Failed(why)) => Err(RevertError::of_script(&why, way)),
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

    /// Like [`Self::dry_run`], but tries nothing.
    pub(crate) fn write_script(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        self.write(copy, script).map(drop)
    }

    /// Also returns the advice for conflicts, and the beginning of the script.
    fn write(
        &self,
        copy: &Path,
        script: &Path,
    ) -> Result<(CompileChecks, &'static str, String), RevertError> {
        self.suspects.take();
        if let Some(why) = self.refusal() {
            return Err(RevertError::Refused(why.to_owned()));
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
    /// Compares `tables` with their indexes and triggers, or everything if none is named. The
    /// files must not change while the comparison exists.
    pub fn of(files: [&Path; 2], tables: &[String], purpose: Purpose) -> Result<Self, DiffError> {
        if purpose == Purpose::Exact {
            return Self::exact(files, tables);
        }
        Ok(RevertPlan::of_tables(files, tables, purpose, RevertOptions::default())?.preview)
    }

    /// Writes the SQL that turns the first file into the second. After an error, the output has
    /// no COMMIT.
    pub fn write_sql(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        if self.purpose == Purpose::Exact {
            return self.write_exact(out);
        }
        match &self.restore.refusal {
            Some(why) => Err(DiffError::Unreadable(why.clone())),
            None => RevertScript::new(self, &self.old, None, &RevertOptions::default())?.write(out),
        }
    }
}
