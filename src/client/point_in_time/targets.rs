//! Finds the backup targets (the destinations of scheduled backups) that a client command should
//! read, and maps their errors to exit statuses.
//!
//! All commands follow the same rule: use `--from`, or else `QUORLITE_ARCHIVE`, or else the targets
//! that the cluster reports.

use std::path::{Path, PathBuf};

use super::cluster_targets;
use crate::client::failure::Failure;
use crate::client::input::inspect;
use crate::client::session::Session;
use crate::common::util::target_url::{TargetUrl, url_in};
use crate::recovery::backup::TargetSpec;
use crate::recovery::restore::{ArchiveError, Downloads, FetchError, TargetLocation, UnreadTarget};

/// The environment variable that is the default for `--from`.
pub(super) const ARCHIVE_VARIABLE: &str = "QUORLITE_ARCHIVE";

/// Returns the URL or file of targets from `--from` or the environment, if there is one.
pub(in crate::client) fn config_file(from: Option<&Path>) -> Option<PathBuf> {
    from.map(PathBuf::from).or_else(|| std::env::var_os(ARCHIVE_VARIABLE).map(PathBuf::from))
}

#[derive(Default)]
pub(in crate::client) struct FoundTargets {
    pub(in crate::client) specs: Vec<TargetSpec>,
    /// The targets of the cluster that this client cannot read.
    pub(in crate::client) unread: Vec<UnreadTarget>,
}

/// Finds at least one target. If there is only one, its requests wait for an outage to end.
pub(in crate::client) fn targets(
    from: Option<&Path>,
    session: &mut Session,
) -> Result<FoundTargets, Failure> {
    let targets = targets_without_waiting(from, session)?;
    // With several targets there is no need to wait, because another can replace an unavailable
    // one.
    if let [only] = &targets.specs[..] {
        only.location.address.link.wait_always();
    }
    Ok(targets)
}

/// Like [`targets`], but never waits for an outage to end. For a command that can succeed without
/// the targets.
pub(in crate::client) fn targets_without_waiting(
    from: Option<&Path>,
    session: &mut Session,
) -> Result<FoundTargets, Failure> {
    let file = config_file(from);
    let mut targets = match &file {
        Some(file) => FoundTargets { specs: read_specs(file)?, unread: Vec::new() },
        None => cluster_targets::find(session)?,
    };
    crate::client::terminal::show_logged_warnings();
    for spec in &mut targets.specs {
        spec.location.given_identities = session.identities()?.clone();
    }
    let scope = match file {
        Some(file) => file.to_string_lossy().into_owned(),
        None => targets.specs.iter().map(TargetSpec::id).collect(),
    };
    let cache = session
        .downloads
        .get_or_init(|| Downloads::new(&inspect::temp_file_dir()).keeping_entries());
    TargetLocation::cache_all(
        targets.specs.iter_mut().map(|spec| &mut spec.location),
        &cache.scoped(&scope),
    );
    Ok(targets)
}

fn read_specs(source: &Path) -> Result<Vec<TargetSpec>, Failure> {
    match url_in(source).and_then(|url| TargetUrl::parse(url).ok()?.restore_parameter()) {
        Some(name) => Err(Failure::usage(format!(
            "{name} in a URL is only for -auto-restore: the client has --at, --before and --timeline"
        ))),
        None => Ok(TargetSpec::read(source)?),
    }
}

impl From<FetchError> for Failure {
    fn from(error: FetchError) -> Self {
        ArchiveError::from(error).into()
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Usage(text) | ArchiveError::Locked(text) => Self::usage(text),
            ArchiveError::Target(text) => Self::unreachable(text),
            ArchiveError::Damaged(text) => Self::bad_file(text),
            ArchiveError::Local(text) => Self::local_file(text),
        }
    }
}
