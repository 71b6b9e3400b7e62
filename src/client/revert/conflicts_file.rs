//! The SQLite file that `--conflicts` writes, for `revert` and `restore --table`.
//!
//! With that option, the command changes only the conflict-free rows, and leaves the rows that
//! conflict with later writes in this file for the user. The file is created under a temporary name
//! before anything is changed, so that a bad path fails early, and gets its final name afterwards.
//! This module also builds the commands that a refusal suggests.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::client::failure::{Failure, Status};
use crate::client::input::inspect;
use crate::client::signals::interrupt::TempPath;
use crate::common::disk::durable;
use crate::common::os::fs::{self, File};
use crate::common::util::advice::{Advice, advice};
use crate::recovery::revert::{ConflictCounts, Resolution, RevertOptions};
use crate::replication::storage::copies;

/// A new conflicts file, which has a temporary name until the database has been changed.
pub(in crate::client) struct ConflictsFile {
    pub(super) name: PathBuf,
    temporary: TempPath,
    is_filled: bool,
}

impl ConflictsFile {
    /// Creates the temporary file, and fails if `name` is taken. Without a `name`, chooses an
    /// unused one such as `conflicts.db`.
    pub(in crate::client) fn reserve(name: Option<&Path>) -> Result<Self, Failure> {
        let name = name.map_or_else(|| free_name().into(), Path::to_owned);
        if name == Path::new("-") || name.to_string_lossy().ends_with('/') {
            return Err(Failure::usage(
                "--conflicts writes an SQLite file: give a name like conflicts.db",
            ));
        }
        if fs::symlink_metadata(&name).is_ok() {
            let text = format!("{} exists already: give --conflicts a new name", name.display());
            return Err(Failure::local_file(text));
        }
        let (_, temporary) =
            inspect::make_temp_file(&Path::new(".").join(name.parent().unwrap_or(&name)))?;
        Ok(Self { name, temporary, is_filled: false })
    }

    /// Replaces the content with exactly `bytes` bytes from `from`, and syncs it.
    pub(in crate::client) fn fill(
        &mut self,
        from: &mut dyn Read,
        bytes: u64,
    ) -> Result<(), Failure> {
        let mut copy = || {
            let mut file = File::create(self.temporary.path())?;
            if io::copy(from, &mut file)? != bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            durable::sync_contents(&file)
        };
        let copied = copy();
        self.is_filled = copied.is_ok();
        copied.map_err(|error| Failure::unwritable(&self.name, &error))
    }

    /// Whether the file has been written, so that [`Self::publish`] will keep it.
    pub(super) fn is_filled(&self) -> bool {
        self.is_filled
    }

    /// For a dry run: fails with the status that [`Self::publish`] would have.
    pub(in crate::client) fn predict(counts: ConflictCounts) -> Result<(), Failure> {
        if !counts.has_conflicts() {
            return Ok(());
        }
        Err(Failure::new(
            Status::Conflicts,
            "without --dry-run, conflicts would remain to be resolved",
        ))
    }

    /// Renames the file to its final name, if it has been written. Fails with what it holds, unless
    /// it is empty.
    pub(in crate::client) fn publish(self, counts: ConflictCounts) -> Result<(), Failure> {
        let Self { name, temporary, is_filled: true } = self else { return Ok(()) };
        let from = temporary.path().to_owned();
        // The database has been changed by now, so keep the file even if the rename fails.
        temporary.forget();
        let message =
            format!("the conflicting rows are in {}, which cannot be renamed", from.display());
        copies::rename_new(&from, &Path::new(".").join(&name))
            .map_err(|error| Failure::local(message, &error))?;
        if !counts.has_conflicts() {
            return Ok(());
        }
        let tables = [("conflicts", counts.in_doubt), ("statements", counts.statements)];
        let queries = tables.into_iter().filter(|(_, count)| *count > 0).map(|(table, _)| {
            format!(
                "\n  {}",
                advice!(
                    "quorlite query --in {} {}",
                    name.display(),
                    format!("SELECT * FROM {table}")
                )
            )
        });
        let rows = if counts.in_doubt > 0 { " The conflicting rows are unchanged." } else { "" };
        let text = format!("{counts}.{rows} To see what you need to resolve:");
        Err(Failure::new(Status::Conflicts, text + &queries.collect::<String>()))
    }
}

/// The ways in which the user can go on after a conflict.
pub(in crate::client) struct WaysOn<'w> {
    /// The refused command, without its `options`.
    pub(in crate::client) command: Advice,
    pub(in crate::client) options: &'w RevertOptions,
    /// The sets of further options with which nothing would conflict.
    pub(in crate::client) remedies: &'w [Vec<Resolution>],
    /// Whether `--conflicts` would change something.
    pub(in crate::client) has_free_rows: bool,
    /// The beginning of a `restore` command that reads the old state, and a table of it.
    pub(in crate::client) old_table: Option<(Advice, &'w str)>,
}

impl WaysOn<'_> {
    /// Returns the lines to append to the refusal.
    pub(in crate::client) fn describe(self) -> String {
        let mut ways = Vec::new();
        for remedy in self.remedies {
            let command = with_options(self.command.clone(), &self.options.with(remedy));
            ways.push((format!("If {}", Resolution::conditions(remedy)), command));
        }
        if self.has_free_rows {
            let purpose = "To change only the conflict-free rows, and write the rest to a file";
            ways.push((purpose.to_owned(), with_file(self.command, self.options)));
        }
        if let Some((restore, table)) = self.old_table
            && !self.has_free_rows
        {
            let purpose = "To put the old rows into a new table, from which you can copy them";
            ways.push((
                purpose.to_owned(),
                restore.and([advice!("--table {} --as {}", table, format!("{table}_old"))]),
            ));
        }
        ways.into_iter().fold(String::new(), |all, (purpose, command)| {
            format!("{all}\n{purpose}:\n  {command}")
        })
    }
}

/// Like `with_options`, but also adds `--conflicts` with an unused file name.
pub(super) fn with_file(command: Advice, options: &RevertOptions) -> Advice {
    with_options(command, options).and([advice!("--conflicts {}", free_name())])
}

/// Adds `options` to `command` as command-line flags.
fn with_options(command: Advice, options: &RevertOptions) -> Advice {
    let flag =
        |option: &Resolution| advice!("{}", format!("--{}", option.parameter().replace('_', "-")));
    command.and(options.resolutions.iter().map(flag))
}

fn free_name() -> String {
    let numbered = (2_u64..).map(|number| format!("conflicts-{number}.db"));
    let mut names = ["conflicts.db".to_owned()].into_iter().chain(numbered);
    names.find(|name| fs::symlink_metadata(name).is_err()).expect("the names never end")
}
