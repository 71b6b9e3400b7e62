//! The entry point of a revert or a restore of tables: writes the script and dry-runs it.

use std::cell::Cell;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use super::error::RevertError;
use super::recount;
use super::reverted_entry::RevertedEntry;
use super::script::{RevertOptions, RevertScript};
use super::taken_ids::{NewId, TakenIds};
use crate::db::check::rehearse::{self, RehearsalError};
use crate::db::diff::{self, Comparison, DiffError, Purpose};
use crate::storage::checked_file::CheckedFile;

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
}

impl RevertPlan {
    /// The ids that the script of the last dry run changes.
    pub(crate) fn new_ids(&self) -> Vec<NewId> {
        self.entry.iter().flat_map(|entry| entry.new_ids.borrow().clone()).collect()
    }

    /// Writes the script into the file `script`, and tries it on `copy`, a scratch copy of the live
    /// database. Discard all its [`rehearse::files`] afterwards.
    pub(crate) fn dry_run(&self, copy: &Path, script: &Path) -> Result<(), RevertError> {
        let mut live = diff::open(copy)?;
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
        let mut out = BufWriter::new(script.clone());
        writer.write(&mut out)?;
        out.flush()?;
        let (uses, way) = (writer.compile_checks(), writer.advice()?);
        drop(live);
        let end = if self.entry.is_some() { recount::SAVE } else { "" };
        match rehearse::rehearse_on_copy(&mut script.reader().chain(end.as_bytes()), copy) {
            Ok(()) => uses.check(copy).and_then(|()| self.check_hidden()),
            Err(RehearsalError::Failed(why)) => Err(RevertError::of_script(&why, way)),
            Err(RehearsalError::Fault(fault)) => Err(io::Error::other(fault.to_string()).into()),
        }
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
