//! The read side of a target's configuration: where the backups are stored, and the keys that
//! decrypt them. It is parsed from a configuration file for `-auto-backup` or `-auto-restore`,
//! which holds one target or a list of them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::downloads::Downloads;
use super::store::{ArchiveError, ArchiveStore};
use crate::common::encrypt::{EncryptionKeys, Identities, KeyError};
use crate::common::fields::{ConfigError, Fields};
use crate::common::os::fs;
use crate::common::util::stop::Stop;
use crate::engine::export::stored_record::FilePlace;
use crate::recovery::backends::{BackendConfig, CATALOGUE, LOG, METADATA};
use crate::recovery::restore::format::catalogue::Catalogue;

/// Maximum number of targets. Each costs memory and a copy of the database on the disk, and workers
/// while it hangs.
pub(crate) const TARGETS_MAX: usize = 8;

/// A target to read from.
#[derive(Clone)]
pub struct TargetLocation {
    pub(crate) address: BackendConfig,
    /// The target's name in messages, if there are several targets.
    pub(crate) label: String,
    /// Whether the configuration says that the target has only backups, and no archived log.
    pub(crate) has_no_log: bool,
    /// The files with the secret keys. They are read only when needed, so that a key can be removed
    /// from the machine after a restore.
    pub(crate) identity_files: Vec<PathBuf>,
    /// Secret keys that were supplied directly. If there are any, `identity_files` is ignored.
    pub(crate) given_identities: Identities,
    pub(super) downloads: Downloads,
    /// The timelines that are not opened, because they cannot be the newest; see `closed`.
    pub(crate) skipped: BTreeSet<String>,
    /// The catalogue, if the reader has it already. The nodes keep that of a command.
    pub(super) known_catalogue: Option<Arc<Catalogue>>,
}

impl TargetLocation {
    /// Returns the files of the target, if it is a directory that shows no sign of scheduled
    /// backups.
    pub(crate) fn files_of_unused_directory(&self) -> Option<Vec<PathBuf>> {
        let entries = fs::read_dir(self.address.directory()?).ok()?;
        let paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        let is_scheduled = |path: &PathBuf| {
            let name = path.to_string_lossy();
            name.ends_with(CATALOGUE)
                || name.ends_with(METADATA)
                || name.ends_with(LOG) && path.is_dir()
        };
        (!paths.iter().any(is_scheduled)).then_some(paths)
    }

    /// Returns a target without a label or secret keys.
    pub fn new(address: BackendConfig) -> Self {
        let (label, identity_files, given_identities, downloads, skipped) = Default::default();
        Self {
            address,
            label,
            has_no_log: false,
            identity_files,
            given_identities,
            downloads,
            skipped,
            known_catalogue: None,
        }
    }

    /// Makes all targets of one configuration keep their downloads in the `cache` of a command.
    pub(crate) fn cache_all<'l>(all: impl IntoIterator<Item = &'l mut Self>, cache: &Downloads) {
        for (number, location) in all.into_iter().enumerate() {
            location.downloads = cache.scoped(&number.to_string());
        }
    }

    /// Makes this target keep its downloads in `cache`, which it shares with no other target.
    pub(crate) fn caching(self, cache: Downloads) -> Self {
        Self { downloads: cache, ..self }
    }

    /// Supplies the catalogue, for a target that may not have it.
    pub(crate) fn knowing(self, catalogue: Option<Catalogue>) -> Self {
        Self { known_catalogue: catalogue.map(Arc::new), ..self }
    }

    /// The catalogue that is known, or else the one at the target if it can be read.
    pub(crate) fn catalogue(&self, stop: &Stop) -> Option<Catalogue> {
        self.known_catalogue.as_deref().cloned().or_else(|| self.store(stop).ok()?.catalogue())
    }

    /// Where the protected file of the newest backup was, if that can be read.
    pub(crate) fn recorded_place(&self) -> Option<FilePlace> {
        let catalogue = self.clone().folding().catalogue(&Stop::default())?;
        let record = catalogue.newest()?.log.as_ref()?.start.file.as_ref()?;
        record.place(&self.identities().ok()?)
    }

    pub(crate) fn lists_no_times(&self) -> bool {
        matches!(self.address.kind.as_str(), "exec" | "ssh")
    }

    /// Makes readers fold a long catalogue, as a node must; see `catalogue::folding`. They then see
    /// only the first and the newest backups of each timeline.
    pub(crate) fn folding(mut self) -> Self {
        self.downloads.folds = true;
        self
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.given_identities.is_empty() || !self.identity_files.is_empty()
    }

    /// Consumes the fields `type`, `sub` and `label` of the target at position `number`.
    /// `identity_file` is read but left in `fields`, so that a caller that writes backups can
    /// reject it.
    pub(crate) fn take(number: usize, fields: &mut Fields) -> Result<Self, ConfigError> {
        let address = BackendConfig::take(fields)?;
        let identity_files =
            fields.clone().text("identity_file")?.map(PathBuf::from).into_iter().collect();
        let label = fields.non_empty_text("label")?.unwrap_or_else(|| number.to_string());
        Ok(Self { label, identity_files, ..Self::new(address) })
    }

    pub(crate) fn identities(&self) -> Result<Identities, KeyError> {
        if self.given_identities.is_empty() {
            Identities::read(&self.identity_files)
        } else {
            Ok(self.given_identities.clone())
        }
    }

    pub(crate) fn without_identity_files(&self) -> Self {
        Self { identity_files: Vec::new(), ..self.clone() }
    }

    pub(crate) fn store(&self, stop: &Stop) -> Result<ArchiveStore, ArchiveError> {
        let identities =
            self.identities().map_err(|error| ArchiveError::Usage(error.to_string()))?;
        let keys = EncryptionKeys { identities, ..EncryptionKeys::default() };
        let mut store = ArchiveStore::new(&self.address, keys, stop)
            .map_err(|error| ArchiveError::Usage(format!("cannot use the target: {error}")))?;
        store.downloads = self.downloads.clone();
        store.skipped.clone_from(&self.skipped);
        Ok(store)
    }
}
