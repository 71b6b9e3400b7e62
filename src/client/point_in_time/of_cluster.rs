//! Gets the backup targets (the destinations of scheduled backups) from the cluster, when the user
//! has specified neither `--from` nor `QUORLITE_ARCHIVE`.
//!
//! A node reports only the URL of a target, and the client reads the target with its own
//! credentials and keys. The same URL can mean another location on the client's machine, so each
//! target is first checked to be the one that the cluster uses.

use std::path::Path;

use jiff::Timestamp;

use super::targets::{ARCHIVE_VARIABLE, FoundTargets};
use crate::backup::{TargetSpec, TargetSummary};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::settings_call;
use crate::restore::{ArchiveError, BackupInventory, ListedTarget, inventory};
use crate::util::stop::Stop;
use crate::util::target_url::TargetUrl;

/// Why this client does not read a target of the cluster.
#[derive(Debug, thiserror::Error)]
enum UnreadTarget {
    #[error("the node gives no URL that this client may follow")]
    NoUrl,
    #[error(transparent)]
    Url(#[from] ArchiveError),
    #[error("on this machine, its URL leads to another endpoint or key")]
    OtherPlace,
    #[error("the leader shows no backup in that folder")]
    NoBackup,
    #[error("on this machine, that folder does not show the leader's newest backup")]
    OtherFolder,
}

/// The time and the cluster of a target's newest backup.
fn newest(target: &ListedTarget) -> Option<(Timestamp, &Option<String>)> {
    let all = target.timelines.iter().flat_map(|timeline| {
        let times = timeline.backups.iter().filter_map(|it| it.taken_at.as_ref()?.parse().ok());
        times.map(|time| (time, &timeline.cluster))
    });
    all.max()
}

/// Returns the cluster's targets. Fails unless this client can read at least one.
pub(super) fn find(session: &mut Session) -> Result<FoundTargets, Failure> {
    let why = match ask(session) {
        Ok(found) if !found.specs.is_empty() => return Ok(found),
        Ok(found) if found.unread.is_empty() => "the cluster has no backup target".to_owned(),
        Ok(found) => found.unread.join("; "),
        Err(failure) => format!("the cluster does not tell its targets ({failure})"),
    };
    Err(unnamed(&why))
}

/// Returns a usage error that asks the user to specify the targets.
pub(in crate::client) fn unnamed(why: &str) -> Failure {
    Failure::usage(format!(
        "{why}: name a URL or the file of -auto-backup with --from, or in {ARCHIVE_VARIABLE}"
    ))
}

fn ask(session: &mut Session) -> Result<FoundTargets, Failure> {
    let all = settings_call::targets_in_effect(session)?;
    let mut of_leader = BackupInventory::default();
    if all.iter().filter_map(|it| it.url.as_ref()).any(|url| url.starts_with("file:")) {
        of_leader = serde_json::from_value(settings_call::get("backups", session)?)
            .map_err(|_| Failure::not_of_this_api())?;
    }
    let mut found = FoundTargets::default();
    for target in &all {
        match readable(target, &of_leader) {
            Ok(spec) => found.specs.push(spec),
            Err(why) => {
                let TargetSummary { label, place, .. } = target;
                found.unread.push(format!("target {label} ({place}) is not read, because {why}"));
            }
        }
    }
    Ok(found)
}

fn readable(
    target: &TargetSummary,
    of_leader: &BackupInventory,
) -> Result<TargetSpec, UnreadTarget> {
    let is_safe = |url: &&str| TargetUrl::parse(url).is_ok_and(|url| url.is_safe_from_node());
    let url = target.url.as_deref().filter(is_safe).ok_or(UnreadTarget::NoUrl)?;
    let spec = target.complete(TargetSpec::read(Path::new(url))?.pop().ok_or(UnreadTarget::NoUrl)?);
    if spec.location.address.kind == "file" {
        check_folder(&spec, of_leader)?;
    } else if spec.id() != target.id {
        return Err(UnreadTarget::OtherPlace);
    }
    Ok(spec)
}

/// Checks that a directory target is the same on this machine as on the leader, by comparing their
/// newest backups. The same path may be another disk here, with old backups or those of another
/// cluster.
fn check_folder(spec: &TargetSpec, of_leader: &BackupInventory) -> Result<(), UnreadTarget> {
    let here = inventory([(spec.location.clone(), None)].into_iter(), || None, &Stop::default());
    let here = here.targets.first().ok_or(UnreadTarget::OtherFolder)?;
    let there = of_leader.targets.iter().find(|it| Path::new(&it.place) == Path::new(&here.place));
    // Both see the same error, such as an unmounted disk, so let the command report that error.
    if here.error.is_some()
        && newest(here).is_none()
        && there.is_some_and(|it| it.error == here.error)
    {
        return Ok(());
    }
    // Before the first scheduled backup, only a pin (a named backup) can identify the directory.
    if let Some(there) = there
        && newest(there).is_none()
        && let Some(pin) = there.pins.first()
        && here.pins.iter().any(|own| (&own.name, &own.taken_at) == (&pin.name, &pin.taken_at))
    {
        return Ok(());
    }
    let (time, cluster) = there.and_then(newest).ok_or(UnreadTarget::NoBackup)?;
    // The leader may have taken another backup since it responded.
    let is_same = newest(here).is_some_and(|own| own.0 >= time && own.1 == cluster);
    if is_same { Ok(()) } else { Err(UnreadTarget::OtherFolder) }
}
