//! Detects edits of the `-auto-backup` file, and of the key files that it refers to, by comparing
//! hashes. `reload` polls this to apply changes without a restart.

use std::path::{Path, PathBuf};

use crate::common::text::FileDigest;
use crate::recovery::backup::settings::spec::TargetSpec;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct ConfigFingerprint {
    pub(super) path: PathBuf,
    /// The hash of the file at `path`.
    file: Option<FileDigest>,
    /// The hashes of the key files that it may refer to.
    keys: Vec<Option<FileDigest>>,
}

impl ConfigFingerprint {
    pub(super) fn read(path: &Path) -> Self {
        let file = FileDigest::read(path);
        let specs = file.as_ref().and_then(|_| TargetSpec::read(path).ok()).unwrap_or_default();
        let names = specs.iter().flat_map(TargetSpec::key_names);
        let keys = names.map(|name| FileDigest::read(name.as_ref())).collect();
        Self { path: path.to_owned(), file, keys }
    }

    /// Hashes the same files again. A pipe can be read only once, so it counts as unchanged.
    pub(super) fn reread(&self) -> Self {
        if self.file.is_some() { Self::read(&self.path) } else { self.clone() }
    }
}
