//! Reads the backup targets that `--from` names, and maps their errors to exit statuses.

use std::path::{Path, PathBuf};

use crate::client::failure::Failure;
use crate::client::inspect;
use crate::client::session::Session;
use crate::fields::Fields;
use crate::restore::{ArchiveError, Downloads, FetchError, TargetLocation};
use crate::util::target_url::{TargetUrl, url_in};

/// The variable that stands in for `--from`.
pub(super) const ARCHIVE_VARIABLE: &str = "QUORLITE_ARCHIVE";

pub(super) fn config_file(from: Option<&Path>) -> Option<PathBuf> {
    from.map(PathBuf::from).or_else(|| std::env::var_os(ARCHIVE_VARIABLE).map(PathBuf::from))
}

/// Reads the targets in the file of `--from`, each with its other fields.
pub(in crate::client) fn targets(
    from: Option<&Path>,
    session: &Session,
) -> Result<Vec<(TargetLocation, Fields)>, Failure> {
    let file = config_file(from).ok_or_else(|| {
        Failure::usage(format!(
            "name a URL or the file of -auto-backup with --from, or in {ARCHIVE_VARIABLE}"
        ))
    })?;
    if let Some(name) = parsed_url(&file).and_then(|url| url.restore_parameter()) {
        return Err(Failure::usage(format!(
            "{name} in a URL is only for -auto-restore: the client has --at, --before and --timeline"
        )));
    }
    let mut targets = TargetLocation::read(&file, session.identities()?)?;
    // Among several targets, another takes the place of one that is away.
    if let [(only, _)] = &targets[..] {
        only.address.link.wait_always();
    }
    let cache = session.downloads.get_or_init(|| Downloads::new(&inspect::scratch_folder()));
    let locations = targets.iter_mut().map(|(location, _)| location);
    TargetLocation::cache_all(locations, &cache.scoped(&file.to_string_lossy()));
    Ok(targets)
}

/// The default of a URL must not remove what the target's writer keeps for longer.
pub(in crate::client) fn require_named_retention(from: Option<&Path>) -> Result<(), Failure> {
    match config_file(from).as_deref().and_then(parsed_url) {
        Some(url) if url.value("keep").is_none() => Err(Failure::usage(
            "say in the URL what is to stay, such as ?keep=30d. Add &append_only=true if the \
                 target is append-only",
        )),
        Some(_) | None => Ok(()),
    }
}

fn parsed_url(source: &Path) -> Option<TargetUrl<'_>> {
    TargetUrl::parse(url_in(source)?).ok()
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
