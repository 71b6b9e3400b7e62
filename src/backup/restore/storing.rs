//! Refuses a restore file whose command would store a backup instead of printing one.

use std::path::Path;

use super::{Restore, USED};
use crate::encrypt::Identities;
use crate::fields::Fields;
use crate::past::Location;
use crate::places::command;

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
        let storing = backup.map(commands_in).unwrap_or_default();
        let has_sign = |word: &String| SIGNS_OF_STORING.iter().any(|sign| word.contains(sign));
        let stores = |(words, has_fetch): &(Vec<String>, bool)| {
            !has_fetch && (storing.iter().any(|it| it.0 == *words) || words.iter().any(has_sign))
        };
        if !commands_in(file).iter().any(stores) {
            return Ok(());
        }
        if USED.iter().any(|name| directory.join(name).exists()) {
            log::warn!("auto-restore will fail on an empty data directory: {StoringCommand}");
            return Ok(());
        }
        Err(StoringCommand)
    }
}

/// Each `command` of a configuration, and whether it has `fetch`. Its own parser reports errors.
fn commands_in(file: &Path) -> Vec<(Vec<String>, bool)> {
    let command = |mut sub: Fields| {
        Some((command::parse("command", sub.take("command")).ok()??, sub.take("fetch").is_some()))
    };
    let targets = Location::read(file, &Identities::default()).unwrap_or_default();
    targets.into_iter().filter_map(|(target, _)| command(target.address.sub)).collect()
}
