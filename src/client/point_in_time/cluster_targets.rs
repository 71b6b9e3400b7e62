//! Gets the backup targets (the destinations of scheduled backups) from the cluster, when the user
//! has specified neither `--from` nor `QUORLITE_ARCHIVE`.
//!
//! A node reports only the URL of a target, and the client reads the target with its own
//! credentials and keys. The same URL can mean another location on the client's machine, so each
//! target is first checked to be the one that the cluster uses.

use std::path::Path;

use jiff::Timestamp;

use super::targets::{ARCHIVE_VARIABLE, FoundTargets};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::settings::settings_call;
use crate::common::util::stop::Stop;
use crate::common::util::target_url::TargetUrl;
use crate::recovery::backup::{TargetSpec, TargetSummary};
use crate::recovery::restore::{
    ArchiveError, BackupInventory, ListedTarget, UnreadTarget, inventory,
};

/// Why this client does not read a target of the cluster.
#[derive(Debug, thiserror::Error)]
enum UnreadReason {
    #[error("the node gives no URL that this client may follow")]
    NoUrl,
    #[error(transparent)]
    Url(#[from] ArchiveError),
    #[error("on this machine, its URL leads to another endpoint or key")]
    OtherLocation,
    #[error("the leader shows no backup in that directory")]
    NoBackup,
    #[error("on this machine, that directory does not show the leader's newest backup")]
    OtherDir,
}

/// The time and the cluster of a target's newest backup.
fn newest(target: &ListedTarget) -> Option<(Timestamp, &Option<String>)> {
    let backups = target.timelines.iter().flat_map(|timeline| {
        let times =
            timeline.backups.iter().filter_map(|backup| backup.taken_at.as_ref()?.parse().ok());
        times.map(|time| (time, &timeline.cluster))
    });
    backups.max()
}

/// Returns the cluster's targets. Fails unless this client can read at least one.
pub(super) fn find(session: &mut Session) -> Result<FoundTargets, Failure> {
    let reason = match fetch_targets(session) {
        Ok(targets) if !targets.specs.is_empty() => return Ok(targets),
        Ok(targets) if targets.unread.is_empty() => "the cluster has no backup target".to_owned(),
        Ok(targets) => Vec::from_iter(targets.unread.iter().map(ToString::to_string)).join("; "),
        Err(failure) => format!("cannot get the backup targets ({failure})"),
    };
    Err(targets_required(&reason))
}

/// Returns a usage error that asks the user to specify the targets.
pub(in crate::client) fn targets_required(reason: &str) -> Failure {
    Failure::usage(format!(
        "{reason}: specify a URL or a file of targets with --from, or in {ARCHIVE_VARIABLE}"
    ))
}

fn fetch_targets(session: &mut Session) -> Result<FoundTargets, Failure> {
    let summaries = settings_call::targets_in_effect(session)?;
    let mut leader_inventory = BackupInventory::default();
    if summaries.iter().filter_map(|target| target.url.as_ref()).any(|url| url.starts_with("file:"))
    {
        leader_inventory = serde_json::from_value(settings_call::get("backups", session)?)
            .map_err(|_| Failure::not_of_this_api())?;
    }
    let mut targets = FoundTargets::default();
    for target in &summaries {
        match readable(target, &leader_inventory) {
            Ok(spec) => targets.specs.push(spec),
            Err(reason) => {
                let (label, reason) = (target.label.clone(), format!("{}: {reason}", target.place));
                targets.unread.push(UnreadTarget { label, reason });
            }
        }
    }
    Ok(targets)
}

/// Returns the specification with which this client can read `target`, or the reason why it cannot.
fn readable(
    target: &TargetSummary,
    leader_inventory: &BackupInventory,
) -> Result<TargetSpec, UnreadReason> {
    let is_safe = |url: &&str| TargetUrl::parse(url).is_ok_and(|url| url.is_safe_from_node());
    let url = target.url.as_deref().filter(is_safe).ok_or(UnreadReason::NoUrl)?;
    let spec = target.complete(TargetSpec::read(Path::new(url))?.pop().ok_or(UnreadReason::NoUrl)?);
    if spec.location.address.kind == "file" {
        check_same_dir(&spec, leader_inventory)?;
    } else if spec.id() != target.id {
        return Err(UnreadReason::OtherLocation);
    }
    Ok(spec)
}

/// Checks that a directory target is the same on this machine as on the leader, by comparing their
/// newest backups. The same path may be another disk here, with old backups or those of another
/// cluster.
fn check_same_dir(
    spec: &TargetSpec,
    leader_inventory: &BackupInventory,
) -> Result<(), UnreadReason> {
    let local = inventory([spec.location.clone()], || None, &Stop::default());
    let local = local.targets.first().ok_or(UnreadReason::OtherDir)?;
    let remote = leader_inventory
        .targets
        .iter()
        .find(|target| Path::new(&target.place) == Path::new(&local.place));
    // Both see the same error, such as an unmounted disk, so let the command report that error.
    if local.error.is_some()
        && newest(local).is_none()
        && remote.is_some_and(|target| target.error == local.error)
    {
        return Ok(());
    }
    // Before the first scheduled backup, only a pin (a named backup) can identify the directory.
    if let Some(remote) = remote
        && newest(remote).is_none()
        && let Some(pin) = remote.pins.first()
        && local
            .pins
            .iter()
            .any(|other| (&other.name, &other.taken_at) == (&pin.name, &pin.taken_at))
    {
        return Ok(());
    }
    let (time, cluster) = remote.and_then(newest).ok_or(UnreadReason::NoBackup)?;
    // The leader may have taken another backup since it responded.
    let is_same = newest(local).is_some_and(|latest| latest.0 >= time && latest.1 == cluster);
    if is_same { Ok(()) } else { Err(UnreadReason::OtherDir) }
}
