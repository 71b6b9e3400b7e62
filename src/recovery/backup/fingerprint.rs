//! Detects edits of the `-auto-backup` file, and of the key files that it refers to, by comparing
//! hashes. `reload` polls this to apply changes without a restart.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::config;
use super::spec::TargetSpec;
use crate::common::text::FileDigest;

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
        let keys = if file.is_some() { key_files(path) } else { Vec::new() };
        let keys = keys.iter().map(|name| FileDigest::read(name)).collect();
        Self { path: path.to_owned(), file, keys }
    }

    /// Hashes the same files again. A pipe can be read only once, so it counts as unchanged.
    pub(super) fn reread(&self) -> Self {
        if self.file.is_some() { Self::read(&self.path) } else { self.clone() }
    }
}

/// Returns the values under `encrypt` that may be paths of key files.
fn key_files(path: &Path) -> Vec<PathBuf> {
    let sections = config::read_file("auto-backup", path, |text, lookup| {
        TargetSpec::parse_each(text, lookup, |spec| {
            Ok(spec.fields.peek("encrypt").unwrap_or_default())
        })
    });
    let values = sections.iter().flatten().flat_map(|encrypt: &Value| {
        let listed = encrypt["recipients"].as_array().into_iter().flatten();
        listed.chain([&encrypt["recipients"], &encrypt["identity_file"]])
    });
    values.filter_map(Value::as_str).map(|name| name.trim().into()).collect()
}
