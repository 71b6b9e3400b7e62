//! Why a restore fails.

use std::io;

use crate::archive::download::{Fault, Unfit};
use crate::archive::{ArchiveError, TimeError};
use crate::backup::catalogue::Unreadable;
use crate::backup::config::FileError;
use crate::encrypt::KeyError;
use crate::places::PlaceError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Config(#[from] FileError),
    #[error(transparent)]
    Time(#[from] TimeError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(
        "{place}: the catalogue of the copies is not understood ({why}), so it is not known which \
         is the newest: name one by \"path\" in sub, as TIME_{name} or {name}"
    )]
    Catalogue { place: String, why: Unreadable, name: String },
    #[error(
        "there is no copy at {0}. If the catalogue is lost, name a copy in sub, or ask for the \
         latest state of an archive"
    )]
    NoCopy(String),
    #[error(
        "fetch prints nothing for {0}. If there is an archive, add \"at\": \"latest\" to the \
         file. For a copy with a timestamp, give its whole name as \"name\" in sub"
    )]
    NothingFetched(String),
    #[error("the copy at {place}: {}", as_fields(&unfit.why))]
    Unfit { place: String, unfit: Unfit },
    #[error("{}", as_fields(&.0.to_string()))]
    Archive(#[from] ArchiveError),
    /// The data directory is locked, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl RestoreError {
    /// Whether a key is missing, wrong or unusable. The backups may well be sound then.
    pub(super) fn is_about_key(&self) -> bool {
        match self {
            Self::Unfit { unfit, .. } => unfit.fault == Fault::Key,
            Self::Key(_) => true,
            Self::Archive(error) => error.is_locked(),
            _ => false,
        }
    }
}

/// Turns advice about the client's options into advice about the configuration.
pub(super) fn as_fields(text: &str) -> String {
    let field = |word: &str| match word.strip_prefix("--timeline=") {
        Some(name) => format!("\"timeline\": \"{name}\","),
        None => word.to_owned(),
    };
    let text = text.split(' ').map(field).collect::<Vec<_>>().join(" ");
    text.replace("with restore --newest-copy", "by leaving out \"at\"")
        .replace("use restore --newest-copy", "leave out the moment")
        .replace("--before", "\"before\":")
        .replace("--at latest", "\"at\": \"latest\"")
        .replace("--identity", "\"identity_file\"")
        .replace("--timeline", "\"timeline\"")
}
