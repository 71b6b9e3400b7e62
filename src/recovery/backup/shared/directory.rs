//! Keeps a directory target that was added through the API from touching a host's other files.
//!
//! Such a target must not give an API user control over a host. Its path must be absolute and
//! outside the data directory, its backups must be named like backups, and they never replace an
//! unknown file.

use std::path::{Component, Path};

use super::destination::{TargetDestination, real_path};
use super::record::TargetError;
use crate::common::fields::{ConfigError, forbid};
use crate::recovery::backends::{BackendConfig, BackendError, BackendKind};
use crate::recovery::backup::settings::config::BackupPlan;
use crate::recovery::backup::target::BackupTarget;
use crate::recovery::restore::reading::presence;

/// The permitted file name extensions. Anyone who writes to the database controls some bytes of its
/// backup. Under another name, such as `.profile`, a program on the host could execute them as
/// commands.
const ENDINGS: [&str; 8] = ["db", "sqlite", "sqlite3", "bak", "gz", "zst", "zstd", "age"];

pub(super) fn check_names(destination: &TargetDestination) -> Result<(), TargetError> {
    let TargetDestination::Directory { dir, name } = destination else { return Ok(()) };
    if dir.is_relative() || dir.components().any(|component| component == Component::ParentDir) {
        return Err(TargetError::HostOnly("dir in sub must be an absolute path without \"..\""));
    }
    let ending = name.rsplit_once('.').map_or("", |(_, ending)| ending).to_ascii_lowercase();
    let rule = format!("name in sub must end like a backup, in one of .{}", ENDINGS.join(" ."));
    Ok(forbid(!ENDINGS.contains(&ending.as_str()), &rule)?)
}

pub(super) fn check_outside(address: &BackendConfig, data_dir: &Path) -> Result<(), ConfigError> {
    let TargetDestination::Directory { dir, .. } = TargetDestination::resolved(address) else {
        return Ok(());
    };
    check_not_below(&dir, data_dir)
}

/// Fails if `dir` is inside the data directory. The caller must have resolved its symbolic links.
pub(super) fn check_not_below(dir: &Path, data_dir: &Path) -> Result<(), ConfigError> {
    let rule = "dir in sub is inside the data directory: choose a directory outside it";
    forbid(dir.starts_with(real_path(data_dir)), rule)
}

/// Fails if a backup to a directory target of the cluster would replace or rename a file that is
/// not a backup.
pub(in crate::recovery::backup) fn check_no_foreign_file(
    plan: &BackupPlan,
    target: &BackupTarget,
) -> Result<(), BackendError> {
    let backend = &*target.backend;
    if !plan.is_from_cluster || backend.kind() != BackendKind::Folder {
        return Ok(());
    }
    let Some(name) = presence::foreign_file(backend, !plan.timestamp)? else { return Ok(()) };
    Err(BackendError::Permanent(format!(
        "{} is not known as part of a backup, and a target of the cluster never replaces such a \
         file: move it away, or choose another directory",
        backend.locate(name)
    )))
}
