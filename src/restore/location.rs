//! The targets in a file of `-auto-backup` or `-auto-restore`, as far as a reader needs them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;

use super::downloads::Downloads;
use super::store::{ArchiveError, ArchiveStore};
use crate::backends::{BackendConfig, CATALOGUE, LOG, METADATA};
use crate::encrypt::{EncryptionKeys, Identities, KeyError};
use crate::fields::{ConfigError, Fields};
use crate::os::fs;
use crate::util::stop::Stop;

/// Each target costs threads, memory and a copy of the database on the disk.
pub(crate) const TARGETS_MAX: usize = 8;

/// A target to read from.
#[derive(Clone)]
pub(crate) struct TargetLocation {
    pub(crate) address: BackendConfig,
    /// How messages name it among several targets.
    pub(crate) label: String,
    /// Whether the file says that the target has backups only.
    pub(crate) lacks_log: bool,
    /// They are read only when needed, so that a key can leave the machine after a restore.
    pub(crate) identity_files: Vec<PathBuf>,
    /// If there are any, they replace those files.
    pub(crate) given_identities: Identities,
    pub(super) downloads: Downloads,
    /// The timelines that are not opened; see `closed`.
    pub(crate) skipped: BTreeSet<String>,
}

/// Parses a configuration, which is one target or a list of them. `parse` gets the position too.
pub(crate) fn parse_targets<T>(
    value: Value,
    mut parse: impl FnMut(usize, Fields) -> Result<T, ConfigError>,
) -> Result<Vec<T>, ConfigError> {
    let Value::Array(list) = value else {
        return Ok(vec![parse(1, Fields::new("for the target", value)?)?]);
    };
    if !(1..=TARGETS_MAX).contains(&list.len()) {
        return Err(ConfigError::Rule(format!("the list must have 1 to {TARGETS_MAX} targets")));
    }
    let parse = |(number, value)| {
        Fields::new("for the target", value)
            .and_then(|fields| parse(number, fields))
            .map_err(|why| ConfigError::Rule(format!("target {number}: {why}")))
    };
    (1..).zip(list).map(parse).collect()
}

impl TargetLocation {
    /// Lists the target, if it is a directory that shows no sign of scheduled backups.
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

    pub(crate) fn new(address: BackendConfig) -> Self {
        let (label, identity_files, given_identities, downloads, skipped) = Default::default();
        Self {
            address,
            label,
            lacks_log: false,
            identity_files,
            given_identities,
            downloads,
            skipped,
        }
    }

    /// Lets the targets of one configuration keep their downloads in the cache of a command.
    pub(crate) fn cache_all<'l>(all: impl IntoIterator<Item = &'l mut Self>, cache: &Downloads) {
        for (number, location) in all.into_iter().enumerate() {
            location.downloads = cache.scoped(&number.to_string());
        }
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.given_identities.is_empty() || !self.identity_files.is_empty()
    }

    /// Takes the fields `type`, `sub` and `label` of the target at this position. It reads
    /// `identity_file` and leaves it, because a writer refuses that field.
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
        let identities = self.identities().map_err(|why| ArchiveError::Usage(why.to_string()))?;
        let keys = EncryptionKeys { identities, ..EncryptionKeys::default() };
        let mut store = ArchiveStore::new(&self.address, keys, stop)
            .map_err(|why| ArchiveError::Usage(format!("cannot use the target: {why}")))?;
        store.downloads = self.downloads.clone();
        store.skipped.clone_from(&self.skipped);
        Ok(store)
    }
}
