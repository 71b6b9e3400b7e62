//! Reads the file of `protect --config`, which lists several roots.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::error::ProtectError;
use super::options::RootOptions;
use crate::common::fields::expand;
use crate::common::{os, text};

#[derive(Default)]
pub(crate) struct ProtectConfig {
    pub(crate) roots: Vec<RootOptions>,
    pub(crate) heartbeat: Option<String>,
    pub(crate) metrics: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    paths: Vec<ListedRoot>,
    heartbeat: Option<String>,
    metrics: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedRoot {
    path: PathBuf,
    targets: Vec<String>,
    #[serde(default)]
    exclude: Vec<String>,
    #[serde(default)]
    restore_if_missing: bool,
    #[serde(default)]
    allow_lock: bool,
}

impl ProtectConfig {
    pub(crate) fn read(path: &Path) -> Result<Self, ProtectError> {
        let unusable = |error: &dyn std::fmt::Display| {
            ProtectError::Usage(format!(
                "cannot use {}: {error}. See: quorlite help protect",
                path.display()
            ))
        };
        let text = text::read(path).map_err(|error| unusable(&error))?;
        let json = expand::parse(&text, &|name| std::env::var(name).ok());
        let file = ConfigFile::deserialize(json.map_err(|error| unusable(&error))?);
        let ConfigFile { paths, heartbeat, metrics } = file.map_err(|error| unusable(&error))?;
        if paths.is_empty() || paths.iter().any(|root| root.targets.is_empty()) {
            return Err(unusable(&"it needs at least one path, and each path needs a target"));
        }
        // A service has no meaningful working directory.
        let to_options = |root: ListedRoot| RootOptions {
            excluded: root.exclude,
            restores: root.restore_if_missing,
            may_lock: root.allow_lock,
            ..RootOptions::new(os::parent_dir(path).join(root.path), root.targets)
        };
        Ok(Self { roots: paths.into_iter().map(to_options).collect(), heartbeat, metrics })
    }
}
