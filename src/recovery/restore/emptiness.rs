//! Distinguishes a target without backups from a bucket that denies access to them.
//!
//! Readers ignore denied requests, because the credentials may allow only some operations. A caller
//! that has found no backup must therefore run this check before it reports the target as empty.

use crate::recovery::backends::{BackendError, BackendKind, CATALOGUE, StorageBackend, optional};

/// Fails unless a bucket allows each of the requests by which backups are found.
pub(super) fn check_access(backend: &dyn StorageBackend) -> Result<(), BackendError> {
    if backend.kind() == BackendKind::Bucket {
        optional(backend.read(&format!("{}{CATALOGUE}", backend.name())))?;
        backend.list_first("", "", 1)?;
        optional(backend.stat(backend.name()))?;
    }
    Ok(())
}
