//! Why a stored state cannot be chosen or fetched.

use std::io;

use super::catalogue::Unreadable;
use super::download::{Fault, Unfit};
use super::store::ArchiveError;
use crate::encrypt::KeyError;
use crate::places::PlaceError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// Only the user can choose among the timelines that this text lists.
    #[error("{0}")]
    Rivals(String),
    #[error("no history with a copy has the name {0}")]
    NoHistory(String),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(
        "{place}: the catalogue of the copies is not understood ({why}), so it is not known which \
         is the newest: name one in sub, as TIME_{name} or {name}"
    )]
    Catalogue { place: String, why: Unreadable, name: String },
    #[error(
        "there is no copy at {0}. If it is a disk, mount it. If the catalogue is lost, name a \
         copy in sub, or ask for the latest state of an archive"
    )]
    NoCopy(String),
    #[error(
        "fetch prints nothing for {0}. If there is an archive, add \"at\": \"latest\" to the \
         file. For a copy with a timestamp, give its whole name as \"name\" in sub"
    )]
    NothingFetched(String),
    #[error("the copy at {place}: {unfit}")]
    Unfit { place: String, unfit: Unfit },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The local folder is locked, full or broken.
    #[error(transparent)]
    Local(#[from] io::Error),
}

impl FetchError {
    /// Whether a key or a choice is lacking. The backups may well be intact then.
    pub(crate) fn needs_user(&self) -> bool {
        match self {
            Self::Unfit { unfit, .. } => matches!(unfit.fault, Fault::Key | Fault::Foreign),
            Self::Key(_) | Self::Rivals(_) | Self::NoHistory(_) => true,
            Self::Archive(error) => error.is_locked(),
            _ => false,
        }
    }
}

impl From<FetchError> for ArchiveError {
    fn from(error: FetchError) -> Self {
        let text = error.to_string();
        match error {
            FetchError::Archive(error) => error,
            FetchError::Unfit { place, unfit } => unfit.at(&place),
            FetchError::Rivals(_) | FetchError::NoHistory(_) | FetchError::Key(_) => {
                Self::Usage(text)
            }
            FetchError::Place(_) => Self::Target(text),
            FetchError::Local(_) => Self::Local(text),
            _ => Self::Damaged(text),
        }
    }
}
