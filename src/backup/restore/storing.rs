//! Refuses a restore file whose command would store a backup instead of printing one.

use std::path::Path;

use super::{Restore, USED};
use crate::fields::{Fields, expand};
use crate::places::command;
use crate::text;

/// Words that give away a command that stores: it gets these variables, or saves its input.
const SIGNS_OF_STORING: [&str; 3] = ["QUORLITE_BACKUP_", "cat >", "cat>"];

/// The `command` of a restore file would replace the backup with nothing.
#[derive(Debug, thiserror::Error)]
#[error(
    "\"command\" in sub stores a backup, so it is not run: it would overwrite the copy. Give sub a \
     \"fetch\" command that prints the copy"
)]
pub(crate) struct StoringCommand;

impl Restore {
    /// Fails if a restore from `file` would run a command that stores. `backup` is the file of
    /// `-auto-backup`. A node with data restores nothing, so it gets only a warning.
    pub(crate) fn check_command(
        file: &Path,
        backup: Option<&Path>,
        directory: &Path,
    ) -> Result<(), StoringCommand> {
        let Some((words, false)) = command_in(file) else { return Ok(()) };
        let is_same = backup.and_then(command_in).is_some_and(|(storing, _)| storing == words);
        let has_sign = |word: &String| SIGNS_OF_STORING.iter().any(|sign| word.contains(sign));
        if !is_same && !words.iter().any(has_sign) {
            return Ok(());
        }
        if USED.iter().any(|name| directory.join(name).exists()) {
            log::warn!("auto-restore will fail on an empty data directory: {StoringCommand}");
            return Ok(());
        }
        Err(StoringCommand)
    }
}

/// The `command` of a configuration, and whether it has `fetch`. Its own parser reports errors.
fn command_in(file: &Path) -> Option<(Vec<String>, bool)> {
    let value = expand::parse(&text::read(file).ok()?, &|name| std::env::var(name).ok()).ok()?;
    let mut sub = Fields::new("in the file", value).ok()?.object("sub", "in sub").ok()?;
    Some((command::parse("command", sub.take("command")).ok()??, sub.take("fetch").is_some()))
}
