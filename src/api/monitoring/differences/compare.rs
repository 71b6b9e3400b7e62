//! Compares the members' effective users, backup targets and settings, and returns each difference
//! as a finding (a diagnosed problem with a suggested fix). This module does no I/O.
//!
//! Users are compared among all members. Targets and settings are compared only among voters,
//! because only a voter can become leader. Each voter's configuration file may specify a
//! destination of its own, such as a USB disk, without that being a difference. A backup directory
//! that a follower cannot write to does count as a difference.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::backup::{TargetSource, TargetSummary, shortfalls};
use crate::findings::{Finding, FindingKind};

const IMPORT: &str = "make the files and flags of the boxes equal, or, on the box that is right: \
    quorlite settings import";

/// The fix for differing user names. An import alone is not enough, because it does not remove a
/// user that exists only in another host's file.
const REMOVE_OR_IMPORT: &str = "compare quorlite users on those boxes; for an unwanted one, run \
    quorlite users remove NAME; for a missing one, first on the box whose flags and passwords are \
    right, and then on a box that has it: quorlite settings import";

/// A summary of a node's effective settings. It is sent to other members, but never to clients.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::api) struct SettingsInEffect {
    /// The version of the cluster state (the replicated users, targets, settings and locks).
    /// Changes to locks raise it too.
    pub(in crate::api) version: u64,
    /// A digest of the settings in the cluster state, which is equal on members that have the same
    /// ones.
    pub(in crate::api) basis: String,
    /// One digest for each of [`USER_ASPECTS`]. A node may withhold the last, which covers the
    /// passwords.
    pub(in crate::api) users: Vec<String>,
    pub(in crate::api) targets: Vec<TargetSummary>,
    pub(in crate::api) values: BTreeMap<String, String>,
}

/// The aspects in which users are compared. Each digest covers all users together, because
/// `/status` must not reveal any individual user.
const USER_ASPECTS: [&str; 3] = ["names", "permissions", "tokens, passwords or hashes"];

impl SettingsInEffect {
    pub(in crate::api) fn withholds_passwords(&self) -> bool {
        self.users.len() < USER_ASPECTS.len()
    }
}

/// The settings that one member has reported.
#[derive(Clone)]
pub(in crate::api) struct MemberSettings {
    pub(in crate::api) id: String,
    pub(in crate::api) is_voter: bool,
    pub(in crate::api) has_targets: bool,
    /// `None` for a release before 0.5.0, which does not report its settings.
    pub(in crate::api) in_effect: Option<SettingsInEffect>,
}

impl MemberSettings {
    fn targets(&self) -> &[TargetSummary] {
        self.in_effect.as_ref().map_or(&[], |it| &it.targets)
    }
}

type Compared<'a> = (&'a MemberSettings, &'a SettingsInEffect);

/// Iterates over the members that have reported their settings.
fn told(all: &[MemberSettings]) -> impl Iterator<Item = Compared<'_>> + Clone {
    all.iter().filter_map(|it| Some((it, it.in_effect.as_ref()?)))
}

/// Returns the ids of the members that have not applied the latest change to the cluster's
/// settings, and so cannot be compared.
pub(in crate::api) fn lagging(all: &[MemberSettings]) -> Vec<&str> {
    let newest = told(all).map(|(_, it)| (it.version, &it.basis)).max().map(|(_, basis)| basis);
    told(all).filter(|(_, it)| Some(&it.basis) != newest).map(|(it, _)| &*it.id).collect()
}

pub(in crate::api) fn differences(all: &[MemberSettings]) -> Vec<Finding> {
    let lagging = lagging(all);
    let mut current: Vec<_> = told(all).filter(|(it, _)| !lagging.contains(&&*it.id)).collect();
    let mut found = Vec::from_iter(USER_ASPECTS.iter().enumerate().find_map(|(at, aspect)| {
        let sides = sides(&current, &|it| it.users.get(at))?;
        let text = format!("the users differ in their {aspect} between {sides}");
        let fix = if at == 0 { REMOVE_OR_IMPORT } else { IMPORT };
        Some(Finding::new(FindingKind::SettingsDiffer, &text, fix))
    }));
    // Disks are also compared on read replicas, because a replica may take over.
    found.extend(super::disks::other_disks(current.iter().map(|(it, _)| (&*it.id, it.targets()))));
    // The remaining checks matter only on a node that can become leader.
    current.retain(|(it, _)| it.is_voter);
    let names: BTreeSet<_> = current.iter().flat_map(|(_, it)| it.values.keys()).collect();
    found.extend(names.into_iter().filter_map(|name| {
        let sides = sides(&current, &|it| it.values.get(name))?;
        let text = format!("the setting {name} differs between {sides}");
        Some(Finding::new(FindingKind::SettingsDiffer, &text, IMPORT))
    }));
    let fewer = fewer_backups(all, None);
    found.extend(if fewer.is_empty() { other_backups(&current) } else { fewer });
    found
}

/// Groups the members by a value. If there are several groups, returns a description such as "nodes
/// a, b and node c".
fn sides<'a>(
    all: &[Compared<'a>],
    value: &dyn Fn(&'a SettingsInEffect) -> Option<&'a String>,
) -> Option<String> {
    let mut groups: Vec<(&String, Vec<&str>)> = Vec::new();
    for (member, value) in all.iter().filter_map(|(member, it)| Some((member, value(it)?))) {
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, ids)) => ids.push(&member.id),
            None => groups.push((value, vec![&member.id])),
        }
    }
    let name = |(_, ids): &(_, Vec<&str>)| {
        format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
    };
    (groups.len() > 1).then(|| groups.iter().map(name).collect::<Vec<_>>().join(" and "))
}

/// Returns a finding for each voter that, as leader, would take fewer backups than another voter.
/// With `label`, only that target is considered.
pub(in crate::api) fn fewer_backups(all: &[MemberSettings], label: Option<&str>) -> Vec<Finding> {
    let is_meant = |it: &TargetSummary| {
        label.is_none_or(|label| it.label == label || it.cluster_label.as_deref() == Some(label))
    };
    let voters = || all.iter().filter(|it| it.is_voter);
    let shortfall = |own: &MemberSettings, other: &MemberSettings| {
        let (Some(mine), Some(its)) = (&own.in_effect, &other.in_effect) else {
            return (other.has_targets && !own.has_targets).then(|| "takes no backups".to_owned());
        };
        let mut wanted = its.targets.clone();
        wanted.retain(|it| is_meant(it) && !will_equal(&mine.targets, it));
        let mut offered = mine.targets.clone();
        // A target that both members have is no substitute for a missing one.
        offered.retain(|it| find(&wanted, it).is_some() || find(&its.targets, it).is_none());
        shortfalls(&offered, &wanted).into_iter().reduce(|all, next| all + ", and " + &next)
    };
    let describe = |own: &MemberSettings| {
        let (other, how) = voters().find_map(|other| Some((other, shortfall(own, other)?)))?;
        let text = format!("as the leader, node {} {how}, unlike node {}", own.id, other.id);
        Some(Finding::new(FindingKind::FewerBackups, &text, &fix_of_shortfall(own, other, all)))
    };
    voters().filter_map(describe).collect()
}

fn fix_of_shortfall(
    own: &MemberSettings,
    other: &MemberSettings,
    all: &[MemberSettings],
) -> String {
    let overrides = |file: &MemberSettings, shared: &MemberSettings| {
        let mut shared = shared.targets().iter().filter(|it| it.source == TargetSource::Cluster);
        shared.any(|it| find(file.targets(), it).is_some_and(|same| same.digest != it.digest))
    };
    let overriding = [(own, other), (other, own)].into_iter().find(|it| overrides(it.0, it.1));
    let has_no_file = own.targets().iter().all(|it| it.source == TargetSource::Cluster);
    let (id, other) = (&own.id, &other.id);
    if own.targets().iter().any(|it| it.error.is_some()) {
        format!("mend that cause on the box of node {id}; then: quorlite doctor")
    } else if let Some((MemberSettings { id, .. }, _)) = overriding {
        format!(
            "the -auto-backup file of node {id} overrides the cluster's target: correct that \
             file, or, if it is right, on that box: quorlite backups add FILE"
        )
    } else if has_no_file && all.iter().all(|it| it.in_effect.is_some()) {
        format!("on the box of node {other}: quorlite settings import")
    } else {
        format!("give node {id} the -auto-backup file of node {other}; then: quorlite doctor")
    }
}

fn find<'a>(all: &'a [TargetSummary], like: &TargetSummary) -> Option<&'a TargetSummary> {
    all.iter().find(|it| it.id == like.id)
}

/// Whether a difference in the target `wanted` will disappear by itself, because a node needs a
/// little time to apply a change to the cluster's targets.
fn will_equal(own: &[TargetSummary], wanted: &TargetSummary) -> bool {
    let is_shared = |it: &TargetSummary| it.source == TargetSource::Cluster && it.error.is_none();
    match find(own, wanted) {
        Some(same) => is_shared(same) && is_shared(wanted),
        None => wanted.source != TargetSource::File,
    }
}

/// Returns a finding for each destination whose options, such as `keep`, differ because of a host's
/// own configuration file.
fn other_backups(voters: &[Compared<'_>]) -> Vec<Finding> {
    let all = voters.iter().flat_map(|(_, it)| &it.targets);
    let of_files: BTreeMap<_, _> =
        all.filter(|it| it.source != TargetSource::Cluster).map(|it| (&it.id, it)).collect();
    let describe = |target: &TargetSummary| {
        let sides = sides(voters, &|it| find(&it.targets, target).map(|same| &same.digest))?;
        let text = format!("the options of the backups to {} differ between {sides}", target.place);
        let fix = "give the boxes the same -auto-backup file; then: quorlite backups add FILE";
        Some(Finding::new(FindingKind::SettingsDiffer, &text, fix))
    };
    of_files.into_values().filter_map(describe).collect()
}
