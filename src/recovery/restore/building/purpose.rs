//! Decides how a restored state is checked, from what it is for and where it came from.
//!
//! Our SQLite must agree with every index of a database to which it has written or will write. A
//! protected file that only goes back to its application was built with that program's collations
//! and functions, so only its structure can prove damage (see `engine::check::load`).

use std::io;
use std::path::Path;

use super::protected_file::RestoredFile;
use crate::common::util::stop::Stop;
use crate::engine::check::load::{self, IntegrityReport, LoadError};
use crate::replication::storage::checked_file::CheckedFile;

/// What a state is restored for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RestorePurpose {
    /// A cluster will write to it.
    #[default]
    Cluster,
    /// It is only read or passed on.
    File,
    /// It becomes a file with a sidecar. It is checked like [`Self::File`], and hashed meanwhile.
    Output,
    /// The user wants the stored pages, even if they are damaged.
    Unverified,
}

/// The check of one restored state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StateCheck {
    Loadable,
    Structure,
    Nothing,
}

impl RestorePurpose {
    /// Chooses the check for the state in `file`, and hands that file over to SQLite.
    pub(super) fn prepare_check(
        self,
        file: &CheckedFile,
        protected: Option<&RestoredFile>,
    ) -> io::Result<StateCheck> {
        let check = match (self, protected) {
            (Self::Unverified, _) => StateCheck::Nothing,
            (Self::File | Self::Output, Some(protected)) => {
                protected.write_sqlite_version(file)?;
                StateCheck::Structure
            }
            (Self::File | Self::Output, None) | (Self::Cluster, _) => StateCheck::Loadable,
        };
        file.release();
        Ok(check)
    }
}

impl StateCheck {
    pub(super) fn run(self, path: &Path, stop: &Stop) -> Result<IntegrityReport, LoadError> {
        match self {
            Self::Loadable => return load::examine(path, stop.should_continue()),
            Self::Structure => drop(load::check_structure(path, stop.should_continue())?),
            Self::Nothing => {}
        }
        Ok(IntegrityReport { warnings: Vec::new(), index_damage: None })
    }

    /// Rebuilds the indexes if that can correct `report`, the result of [`Self::run`]. Returns
    /// whether the file has changed.
    pub(super) fn repair(
        self,
        path: &Path,
        report: Result<IntegrityReport, LoadError>,
        stop: &Stop,
    ) -> Result<bool, LoadError> {
        match report {
            Ok(IntegrityReport { index_damage: Some(_), .. }) => {
                load::reindex(path, stop.should_continue()).map(|()| true)
            }
            Err(LoadError::Damaged(_)) if self == Self::Structure => {
                load::repair_structure(path, stop.should_continue())
            }
            report => report.map(|_| false),
        }
    }
}
