//! Reads the catalogue (the JSON list of backups) from a target.

use crate::common::util::compact_bytes::CompactBytes;
use crate::recovery::backends::{BackendError, CATALOGUE, StorageBackend, optional};
use crate::recovery::restore::format::catalogue::{Catalogue, CatalogueError};

pub(crate) fn name(backend: &dyn StorageBackend) -> String {
    format!("{}{CATALOGUE}", backend.name())
}

pub(crate) fn fetch(backend: &dyn StorageBackend) -> Result<CompactBytes, BackendError> {
    backend.read_compact(&name(backend))
}

/// Changes whenever the catalogue does. `None` if there is none, or the target reports no versions.
pub(crate) fn version(backend: &dyn StorageBackend) -> Result<Option<String>, BackendError> {
    Ok(optional(backend.stat(&name(backend)))?.and_then(|file| file.version))
}

/// Parses a catalogue for a program that adds or removes backups, and so cannot do without one. If
/// the checksum is wrong, the recorded retention is dropped, because a changed digit must not
/// shorten it. With `folds`, long runs of backups are folded.
pub(crate) fn parse_for_change(
    bytes: &CompactBytes,
    folds: bool,
) -> Result<Catalogue, CatalogueError> {
    let mut catalogue = Catalogue::read(bytes, folds)?;
    if !Catalogue::has_valid_sum(bytes) {
        catalogue.retention.clear();
    }
    Ok(catalogue)
}
