//! The SQLite file that `--conflicts` writes, for `revert` and `restore --table`.
//!
//! With that option, the command changes only the conflict-free rows, and leaves the rows that
//! conflict with later writes in this file for the user. The file is created under a temporary name
//! before anything is changed, so that a bad path fails early, and gets its final name afterwards.
//! This module also builds the commands that suggest `--conflicts`.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::inspect;
use crate::client::interrupt::TempPath;
use crate::client::terminal::warn;
use crate::common::os::fs::{self, File};
use crate::common::util::advice::{Advice, advice};
use crate::recovery::revert::{ConflictCounts, RevertOptions};
use crate::replication::storage::{copies, durable};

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

    /// Renames the file to its final name and tells the user what it holds. Returns `false`, and
    /// does neither, if the file was never filled.
    pub(in crate::client) fn publish(self, counts: ConflictCounts) -> Result<bool, Failure> {
        let Self { name, temporary, is_filled: true } = self else { return Ok(false) };
        let from = temporary.path().to_owned();
        // The database has been changed by now, so keep the file even if the rename fails.
        temporary.forget();
        let message =
            format!("the conflicting rows are in {}, which cannot be renamed", from.display());
        copies::rename_new(&from, &Path::new(".").join(&name))
            .map_err(|error| Failure::local(message, &error))?;
        if counts.in_doubt + counts.statements > 0 {
            warn(format_args!(
                "{counts}. The conflicting rows are unchanged. To see what you need to resolve:"
            ));
        }
        if counts.in_doubt > 0 {
            warn(format_args!(
                "  {}",
                advice!("quorlite query --in {} 'SELECT * FROM conflicts'", name.display())
            ));
        }
        if counts.statements > 0 {
            warn(format_args!(
                "  {}",
                advice!("quorlite query --in {} 'SELECT * FROM statements'", name.display())
            ));
        }
        Ok(true)
    }

    /// Returns the lines that suggest `--conflicts` after a refusal. `command` is the refused
    /// command, without its `options`.
    pub(in crate::client) fn offer(command: Advice, options: &RevertOptions) -> String {
        format!(
            "\nThis reverts the conflict-free rows, and writes the rest to a file:\n  {}",
            with_file(command, options)
        )
    }
}

/// Like `with_options`, but also adds `--conflicts` with an unused file name.
pub(super) fn with_file(command: Advice, options: &RevertOptions) -> Advice {
    with_options(command, options).and([advice!("--conflicts {}", free_name())])
}

/// Adds `options` to `command` as command-line flags.
pub(super) fn with_options(command: Advice, options: &RevertOptions) -> Advice {
    let trusted = options.trusted.iter().map(|table| advice!("--trust-keys {}", table));
    command.and(options.flags().map(flag_for)).and(trusted)
}

/// The command-line option for a parameter of the API.
pub(super) fn flag_for(parameter: &str) -> Advice {
    advice!("{}", format!("--{}", parameter.replace('_', "-")))
}

fn free_name() -> String {
    let numbered = (2_u64..).map(|number| format!("conflicts-{number}.db"));
    let mut names = ["conflicts.db".to_owned()].into_iter().chain(numbered);
    names.find(|name| fs::symlink_metadata(name).is_err()).expect("the names never end")
}
