//! A target whose backend is open. It holds nothing that was read from the target.

use std::sync::Arc;
use std::time::Duration;

use super::location::TargetLocation;
use super::store::ArchiveError;
use crate::common::fields::ConfigError;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{
    BackendError, BackendPurpose, IDLE_TIMEOUT, ListedFile, StorageBackend,
};

/// A target that is open for listing and reading its backups.
#[derive(Clone)]
pub struct OpenTarget {
    pub(crate) location: TargetLocation,
    pub(in crate::recovery::restore) backend: Arc<dyn StorageBackend>,
}

impl OpenTarget {
    /// Opens a target that is configured for restoring. `timeout` limits how long a download may
    /// stall.
    pub fn new(
        location: TargetLocation,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let backend = location.address.open(BackendPurpose::Restore(timeout), stop)?.into();
        Ok(Self { location, backend })
    }

    /// Opens a target that is configured for writing backups. Its `command`, if it has one, stores
    /// files and therefore must not be run.
    pub(crate) fn for_location(
        location: &TargetLocation,
        stop: &Stop,
    ) -> Result<Self, ArchiveError> {
        let readable = location.address.open(BackendPurpose::Archive, stop);
        let opened = readable.and_then(|_| Self::new(location.clone(), IDLE_TIMEOUT, stop));
        opened.map_err(|error| ArchiveError::Usage(format!("cannot use the target: {error}")))
    }

    /// Like [`Self::for_location`], but leaves out the targets that cannot be opened.
    pub(in crate::recovery::restore) fn all(
        locations: &[TargetLocation],
        stop: &Stop,
    ) -> Vec<Self> {
        locations.iter().filter_map(|location| Self::for_location(location, stop).ok()).collect()
    }

    /// The full path or URL of the backup with the plain configured name, for messages.
    pub(in crate::recovery::restore) fn place(&self) -> String {
        self.backend.locate(self.backend.name())
    }

    /// Whether the backend confirms that the file exists.
    pub(super) fn shows(&self, name: &str) -> bool {
        self.backend.stat(name).is_ok()
    }

    /// Lists the files in the directory of the backups. The result is empty if the backend cannot
    /// list them.
    pub(in crate::recovery::restore) fn list(&self) -> Vec<ListedFile> {
        match self.backend.list("") {
            Ok(files) => return files.unwrap_or_default(),
            // The credentials need not allow listing.
            Err(BackendError::Denied(reason)) => log::debug!("{reason}"),
            Err(error) => log::warn!("cannot look for backups that no catalogue lists: {error}"),
        }
        Vec::new()
    }
}
