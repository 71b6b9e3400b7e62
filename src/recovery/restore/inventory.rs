//! Lists what can be restored from each target, for `quorlite backups` and the console.
//!
//! A target's backups and restorable spans of log are grouped by timeline (a series of states of
//! one cluster), and ranked by `descent` exactly as a restore would rank them. Pins (named backups
//! that retention never deletes) are listed separately. A failure at one target is reported in that
//! target's `error`, and does not fail the list.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::choosing::descent::{self, StoredState, TimelineStates};
use super::choosing::divergence::LiveState;
use super::format::catalogue::{BackupRecord, Catalogue, rfc3339};
use super::pins::ListedPin;
use super::reading::backup_files::FileState;
use super::reading::contents::{Extent, Logs, StoredTarget, TargetContents};
use super::reading::coverage::{Coverage, POSSIBLE_WRITE, RestorableSpan};
use super::reading::location::TargetLocation;
use super::reading::open_target::OpenTarget;
use super::reading::presence::check_access;
use super::reading::reader::Archive;
use super::reading::store::{ArchiveDamage, ArchiveError};
use crate::common::os;
use crate::common::util::advice::advice;
use crate::common::util::stop::Stop;
use crate::common::util::target_url;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};

/// The rank of a timeline that another timeline outranks.
const EARLIER: &str = "earlier";

/// The error of a target that has no backup, log or pin.
const NOTHING: &str = "it holds no backup; if it is a disk, mount it";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct BackupInventory {
    pub(crate) targets: Vec<ListedTarget>,
    /// Whether the timelines have diverged, that is, none descends from all the others.
    #[serde(default)]
    pub(crate) has_rivals: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedTarget {
    pub(crate) label: String,
    /// Where the backups are stored, or only the type of the target if it cannot be opened.
    pub(crate) place: String,
    pub(crate) error: Option<String>,
    /// The retention that the target records for its newest backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<serde_json::Value>,
    /// The timelines, newest first.
    #[serde(rename = "histories")]
    pub(crate) timelines: Vec<ListedTimeline>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pins: Vec<ListedPin>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedTimeline {
    pub(crate) name: String,
    pub(crate) cluster: Option<String>,
    /// `newest`, `earlier`, or `rival` for a diverged timeline.
    pub(crate) rank: String,
    #[serde(rename = "copies")]
    pub(crate) backups: Vec<ListedBackup>,
    /// The restorable spans of the archive.
    pub(crate) log: Vec<ListedSpan>,
    /// The log file whose loss keeps a restore from reaching the newest state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_file: Option<String>,
    /// Whether the timeline has an archive, even if no span of it can be restored.
    #[serde(default)]
    has_log: bool,
    /// The timeline's last change, if the leader does not have that change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost_up_to: Option<u64>,
    /// Whether a restore may choose this timeline, although it is another cluster's and the leader
    /// does not have its writes.
    #[serde(rename = "foreign", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_foreign: bool,
}

/// One backup. A figure is `None` if the target has not recorded it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ListedBackup {
    pub(crate) name: String,
    pub(crate) taken_at: Option<String>,
    entry: Option<u64>,
    bytes: Option<u64>,
    pub(crate) stored_bytes: Option<u64>,
    pub(crate) rows: Option<u64>,
    #[serde(rename = "encrypted")]
    is_encrypted: bool,
    /// `missing`, `broken`, `verified` or `not verified`.
    pub(crate) health: Cow<'static, str>,
}

impl ListedTarget {
    fn unusable(location: &TargetLocation, error: &ArchiveError) -> Self {
        Self {
            label: location.label.clone(),
            place: location.address.kind.clone(),
            error: Some(error.to_string()),
            retention: None,
            timelines: Vec::new(),
            pins: Vec::new(),
        }
    }
}

impl ListedBackup {
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(&*self.health, "missing" | "broken")
    }
}

/// A range of log entries, each of which can be restored.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedSpan {
    #[serde(default)]
    timeline: String,
    pub(crate) from: String,
    /// `None` if only a file that cannot be read has the time of the last entry.
    pub(crate) to: Option<String>,
    pub(crate) first_entry: u64,
    pub(crate) last_entry: u64,
}

/// Returns the hint that ends an error message of a restore. `file` is the configuration of the
/// targets.
pub(crate) fn backups_hint(file: &Path) -> String {
    format!(
        "To see what can be restored, run: {}",
        advice!("quorlite backups --from {}", target_url::reader_part(file))
    )
}

/// Lists the targets. `live` returns the cluster's current state, if known. It is called after the
/// targets have been read, so that they cannot hold a later write of that cluster.
pub(crate) fn inventory(
    locations: impl IntoIterator<Item = TargetLocation>,
    live: impl FnOnce() -> Option<LiveState>,
    stop: &Stop,
) -> BackupInventory {
    let (mut sources, mut unusable) = (Vec::new(), Vec::new());
    for location in locations {
        match OpenTarget::for_location(&location, stop) {
            Ok(source) => sources.push(source),
            Err(error) => unusable.push(ListedTarget::unusable(&location, &error)),
        }
    }
    let extent = Extent { has_details: true, ..Logs::Configured.into() };
    let contents = TargetContents::read(sources, extent, stop);
    // A long listing would otherwise stay resident next to the descriptions.
    os::return_memory();
    let all = TimelineStates::all(contents.states());
    let top_ranked = descent::top_ranked(contents.states());
    let live = live();
    let targets = contents.targets().iter().enumerate().map(|(position, target)| {
        let StoredTarget { source, details, .. } = target;
        let mut error = target.failure.as_ref().map(ToString::to_string);
        let mut described = Vec::new();
        let is_own = |state: &&StoredState| state.target == position;
        for timeline in &all {
            let is_real = |state: &&StoredState| {
                state.backup.taken_at > 0 || !details.unconfirmed.contains(&state.backup.name)
            };
            let backups = timeline.backups().filter(is_own).filter(is_real).flat_map(|state| {
                let folded = target.folded.iter().flat_map(|all| all.folded_before(&state.backup));
                let earlier = folded.map(|backup| describe(&backup, target));
                std::iter::once(describe(&state.backup, target)).chain(earlier)
            });
            let backups: Vec<_> = backups.collect();
            let (mut log, mut lost_file) = (Vec::new(), None);
            for (age, end) in timeline.logs().filter(is_own).enumerate() {
                match coverage(end, &contents, &backups) {
                    Ok(found) => {
                        lost_file = lost_file.or(found.lost_file.filter(|_| age == 0));
                        log.extend(listed_spans(found.spans, end));
                    }
                    Err(failure) => error = Some(failure.to_string()),
                }
            }
            if !backups.is_empty() || !log.is_empty() {
                // Derive the name from this target's states, so that it works even if the other
                // targets are unavailable.
                let own = TimelineStates(timeline.0.iter().copied().filter(is_own).collect());
                let (version, rank) = (&own.head().data_version, rank_of(timeline, &top_ranked));
                described.push(ListedTimeline {
                    name: own.name(),
                    cluster: Some(version.cluster.clone()),
                    rank: rank.to_owned(),
                    backups,
                    log,
                    lost_file,
                    has_log: own.logs().next().is_some(),
                    lost_up_to: lost_up_to(version, rank, live.as_ref()),
                    is_foreign: is_foreign(own.head(), rank, live.as_ref()),
                });
            }
        }
        if contents.states().iter().filter(is_own).any(|state| state.backup.log.is_some()) {
            error = error.or(target.log_failure.as_ref().map(ToString::to_string));
        }
        let pins: Vec<_> = details.pins.iter().map(ListedPin::from).collect();
        if error.is_none() && described.is_empty() && pins.is_empty() {
            let refusal = check_access(source).err();
            error = Some(refusal.map_or_else(|| NOTHING.to_owned(), |error| error.to_string()));
        }
        let (label, retention) = (source.location.label.clone(), target.retention.clone());
        ListedTarget { label, place: source.place(), error, retention, timelines: described, pins }
    });
    BackupInventory { targets: targets.chain(unusable).collect(), has_rivals: top_ranked.len() > 1 }
}

/// The last change of a timeline, if the `live` state lacks it. An earlier timeline does not count
/// as lost, because the user has chosen against it.
fn lost_up_to(version: &DataVersion, rank: &str, live: Option<&LiveState>) -> Option<u64> {
    let is_ahead = live?.version.verdict_on(version) == CopyVerdict::Ahead;
    let last = version.changed.index;
    (rank != EARLIER && last > POSSIBLE_WRITE && is_ahead).then_some(last)
}

/// Files that record no cluster, such as rqlite's backups, are not known to be another cluster's.
fn is_foreign(head: &StoredState, rank: &str, live: Option<&LiveState>) -> bool {
    let cluster = &head.data_version.cluster;
    rank != EARLIER
        && !cluster.is_empty()
        && live.is_some_and(|live| *cluster != live.version.cluster && !live.holds(head))
}

fn rank_of(timeline: &TimelineStates<'_>, best: &[TimelineStates<'_>]) -> &'static str {
    if !best.iter().any(|top| timeline.0.contains(&top.head())) {
        EARLIER
    } else if best.len() == 1 {
        "newest"
    } else {
        "rival"
    }
}

fn describe(backup: &BackupRecord, target: &StoredTarget) -> ListedBackup {
    let (state, known) =
        (target.details.files.state(backup), |number: u64| (number > 0).then_some(number));
    let size = if let FileState::Resized(bytes) = state { Some(bytes) } else { None };
    let is_changed = size.is_some() && backup.file.stored_bytes > 0;
    let is_blamed = target.archives.iter().any(|Archive { index, .. }| {
        ArchiveDamage::has_failed_verification(index, &backup.name)
            || index.check.as_ref().is_some_and(|check| check.has_lost(&backup.name))
    });
    let health = if state == FileState::Absent {
        "missing"
    } else if backup.is_broken || is_changed || is_blamed {
        "broken"
    } else if backup.is_verified {
        "verified"
    } else {
        "not verified"
    };
    // Without a tag, the index is only a rank that was guessed from the file's name.
    let entry = if backup.tag.is_empty() { None } else { known(backup.index) };
    ListedBackup {
        name: backup.name.clone(),
        taken_at: (backup.taken_at > 0).then(|| rfc3339(backup.taken_at)),
        entry,
        bytes: known(backup.file.bytes),
        stored_bytes: size.or(known(backup.file.stored_bytes)),
        rows: backup.rows(),
        is_encrypted: !backup.encrypted_to.is_empty(),
        health: health.into(),
    }
}

/// Returns what the archive whose last state is `end` can restore. No span begins at one of
/// `backups` that is listed as damaged.
fn coverage(
    end: &StoredState,
    contents: &TargetContents,
    backups: &[ListedBackup],
) -> Result<Coverage, ArchiveError> {
    let (target, archive) =
        (&contents.targets()[end.target], contents.archive_of(end).expect("the end is of one"));
    let mut folded = target.folded.as_ref().map_or_default(Catalogue::folded_names);
    for name in target.details.files.absent() {
        folded.remove(name);
    }
    let is_there = |state: &StoredState| {
        state.target == end.target && !state.is_missing && !state.backup.is_broken
    };
    let has_backup = |name: &str| {
        folded.contains(name)
            || contents.states().iter().any(|state| is_there(state) && state.backup.name == name)
    };
    let damaged = backups.iter().filter(|backup| backup.is_damaged());
    let damaged: BTreeSet<&str> = damaged.map(|backup| &*backup.name).collect();
    let has_backup = |name: &str| has_backup(name) && !damaged.contains(name);
    archive.coverage(end, has_backup)
}

/// Lists the spans newest first. An older one that has only the state of its backup is left out.
fn listed_spans(spans: Vec<RestorableSpan>, end: &StoredState) -> Vec<ListedSpan> {
    let is_listed = |span: &RestorableSpan| {
        (span.first.entry, Some(span.first.time)) != (span.last_entry, span.last_time)
            || span.last_entry == end.backup.index
    };
    let describe = |span: RestorableSpan| ListedSpan {
        timeline: end.backup.name.clone(),
        from: rfc3339(span.first.time),
        to: span.last_time.map(rfc3339),
        first_entry: span.first.entry,
        last_entry: span.last_entry,
    };
    spans.into_iter().rev().filter(is_listed).map(describe).collect()
}
