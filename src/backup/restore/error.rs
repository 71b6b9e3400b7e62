//! Why a restore at the first start fails.

use std::io;

use crate::backup::config::FileError;
use crate::past::{ArchiveError, FetchError, TimeError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Config(#[from] FileError),
    #[error(transparent)]
    Time(#[from] TimeError),
    #[error("{}", as_fields(&.0.to_string()))]
    Fetch(#[from] FetchError),
    /// The data directory is locked, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl RestoreError {
    /// Whether a list of the backups would help the user.
    pub(crate) const fn points_to_backups(&self) -> bool {
        matches!(self, Self::Fetch(_))
    }
}

impl From<ArchiveError> for RestoreError {
    fn from(error: ArchiveError) -> Self {
        Self::Fetch(error.into())
    }
}

/// Turns advice about the client's options into advice about the configuration.
pub(super) fn as_fields(text: &str) -> String {
    let field = |word: &str| match word.trim_end().strip_prefix("--timeline=") {
        Some(name) => format!("\"timeline\": \"{name}\",{}", &word[word.trim_end().len()..]),
        None => word.to_owned(),
    };
    let text: String = text.split_inclusive([' ', '\n']).map(field).collect();
    text.replace("with restore --newest-copy", "by leaving out \"at\"")
        .replace("use restore --newest-copy", "leave out the moment")
        .replace("with --newest-copy", "without \"at\"")
        .replace("--before", "\"before\":")
        .replace("--at latest", "\"at\": \"latest\"")
        .replace("--identity", "\"identity_file\"")
        .replace("--timeline", "\"timeline\"")
}
