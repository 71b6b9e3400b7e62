//! Fetches one item of the list that `inventory` makes: a backup, a pin, or a point in time.
//!
//! The user has chosen the item, so no other one replaces it if it is damaged. Its name is only
//! compared with what the target holds, and therefore cannot select any other file.

use std::io;
use std::path::PathBuf;

use super::building::fetch::BackupCandidates;
use super::building::purpose::RestorePurpose;
use super::building::rebuild::{Step, build_state};
use super::choosing::ancestry::{ancestry, for_state};
use super::choosing::archive_set::ArchiveSet;
use super::choosing::choices::TimelineOptions;
use super::choosing::descent::{StoredState, TimelineStates};
use super::choosing::moment::{Moment, Point};
use super::format::pin_name::PinName;
use super::format::settings_file::StoredSettings;
use super::format::source_settings::SourceSettings;
use super::pins::fetch_pin;
use super::reading::contents::{Logs, TargetContents};
use super::reading::location::TargetLocation;
use super::reading::open_target::OpenTarget;
use super::reading::store::ArchiveError;
use crate::common::util::stop::Stop;
use crate::engine::check::upload::Room;
use crate::engine::files::lineage::Lineage;
use crate::replication::storage::checked_file::CheckedFile;

/// The name of a downloaded backup in the temporary directory.
const BACKUP_FILE: &str = "backup.db";

/// An item at a target.
pub(crate) enum Selection {
    Backup(String),
    Pin(PinName),
    State { timeline: String, moment: Moment },
}

/// The targets of a running cluster, as a source of selections.
pub(crate) struct ClusterTargets {
    pub(crate) locations: Vec<TargetLocation>,
    /// The cluster's name, and the names that it had before its takeovers.
    pub(crate) own_clusters: Vec<String>,
    pub(crate) stop: Stop,
}

/// Whether the running cluster writes this timeline, and has had no write between this entry and
/// this time.
pub(crate) type WasIdle<'a> = &'a dyn Fn(&str, u64, i64) -> bool;

/// A checked database in a temporary directory.
pub(crate) struct FetchedSelection {
    path: PathBuf,
    /// The name for messages and for the history.
    pub(crate) name: String,
    /// The last entry and its time. Either is 0 if the target has not recorded it.
    pub(crate) point: Point,
    pub(crate) ancestry: Lineage,
    /// Whether the data is not known to be from the running cluster.
    pub(crate) is_foreign: bool,
    /// Whether the archive of its timeline has later writes. A pin is not compared.
    pub(crate) is_outdated: bool,
    /// What the item itself shows about its source.
    pub(crate) settings: SourceSettings,
}

impl FetchedSelection {
    /// Opens the database so that later damage by the disk is noticed.
    pub(crate) fn open(&self) -> io::Result<CheckedFile> {
        CheckedFile::adopt(&self.path)
    }
}

impl ClusterTargets {
    /// Fetches `selection` from the target `label` into the empty directory of `space`.
    pub(crate) fn fetch(
        &self,
        label: &str,
        selection: &Selection,
        was_idle: WasIdle<'_>,
        space: &Room,
    ) -> Result<FetchedSelection, ArchiveError> {
        let location =
            self.locations.iter().find(|location| location.label == label).ok_or_else(|| {
                ArchiveError::Usage(format!("the leader has no target with the label {label}"))
            })?;
        match selection {
            Selection::Backup(name) => self.backup(location, name, space),
            Selection::Pin(pin) => self.pin(location, pin, space),
            Selection::State { timeline, moment } => {
                self.state(location, timeline, *moment, was_idle, space)
            }
        }
    }

    /// Choosing another cluster's data has the effect of `--timeline`: it abandons the timelines
    /// that diverge from it. Going back within the cluster's own timeline does not.
    fn is_foreign(&self, cluster: Option<&str>) -> bool {
        self.own_clusters.iter().all(|own| Some(own.as_str()) != cluster)
    }

    fn backup(
        &self,
        location: &TargetLocation,
        name: &str,
        space: &Room,
    ) -> Result<FetchedSelection, ArchiveError> {
        let path = space.folder.join(BACKUP_FILE);
        // The chosen target comes first. The others only add to the ancestry.
        let others = self.locations.iter().filter(|other| other.label != location.label);
        let mut sources = vec![OpenTarget::for_location(location, &self.stop)?];
        sources.extend(others.filter_map(|other| OpenTarget::for_location(other, &self.stop).ok()));
        let contents =
            TargetContents::read(sources, Logs::Configured, &self.stop).require(|at| at == 0)?;
        let (timeline, state) = find_backup(&contents, name).ok_or_else(|| {
            ArchiveError::Usage(format!("the target lists no backup with the name {name}"))
        })?;
        let is_foreign = self.is_foreign(Some(&state.data_version.cluster));
        let ancestry = for_state(contents.states(), &timeline, &state, is_foreign);
        let entry = if state.backup.tag.is_empty() { 0 } else { state.backup.index };
        let point = Point { entry, time: state.backup.taken_at };
        let is_outdated = TimelineStates::named(&timeline, contents.states())
            .and_then(|states| states.logs().next())
            .is_some_and(|end| has_write_after(end, entry));
        let settings =
            BackupCandidates::fetch_exactly(state, contents, &path, &space.source, &self.stop)?
                .settings;
        let name = name.to_owned();
        Ok(FetchedSelection { path, name, point, ancestry, is_foreign, is_outdated, settings })
    }

    fn pin(
        &self,
        location: &TargetLocation,
        pin: &PinName,
        space: &Room,
    ) -> Result<FetchedSelection, ArchiveError> {
        let path = space.folder.join(BACKUP_FILE);
        let fetched = fetch_pin(
            std::slice::from_ref(location),
            pin,
            &path,
            RestorePurpose::Cluster,
            &space.source,
            &self.stop,
        )?;
        Ok(FetchedSelection {
            path,
            name: format!("the pin {pin}"),
            point: Point { entry: 0, time: fetched.taken_at.unwrap_or(0) },
            is_foreign: self.is_foreign(StoredSettings::cluster_of(&fetched.ancestry)),
            is_outdated: false,
            ancestry: fetched.ancestry,
            settings: fetched.settings,
        })
    }

    fn state(
        &self,
        location: &TargetLocation,
        timeline: &str,
        moment: Moment,
        was_idle: WasIdle<'_>,
        space: &Room,
    ) -> Result<FetchedSelection, ArchiveError> {
        let options = TimelineOptions {
            timeline: Some(timeline.to_owned()),
            is_exact: true,
            ..TimelineOptions::default()
        };
        let warn = &mut |text: String| log::warn!("{text}");
        let archives = ArchiveSet::open(std::slice::from_ref(location), options, &self.stop, warn)?;
        let archive = archives.pick(moment, warn)?.leaving(space.reserve, &space.source);
        let (point, _) = archive
            .locate_confirmed(moment, |entry, time| was_idle(archive.timeline(), entry, time))?;
        let is_foreign = self.is_foreign(archive.cluster());
        let ancestry =
            ancestry(&self.locations, archive.timeline(), point.entry, is_foreign, &self.stop);
        let built = build_state(&archive, point.entry, &space.folder, &mut |step| {
            if let Step::Skipped(reason) = step {
                log::warn!("{reason}; an older one is tried");
            }
        })?;
        let name = point.state_name(if let Moment::At(time) = moment { Some(time) } else { None });
        let is_outdated = has_write_after(&archive.end(0), point.entry);
        let settings = SourceSettings::default().with_source(built.protected.as_ref());
        let path = built.path;
        Ok(FetchedSelection { path, name, point, ancestry, is_foreign, is_outdated, settings })
    }
}

/// Whether the archive that ends with `end` is known to have a write after `entry`.
fn has_write_after(end: &StoredState, entry: u64) -> bool {
    end.data_version.changed.index > entry
}

/// Returns the backup `name` of the first target, and the name of its timeline. If backups have
/// overwritten each other under that name, the file is the last of them.
fn find_backup(contents: &TargetContents, name: &str) -> Option<(String, StoredState)> {
    let mut found = Vec::new();
    for timeline in TimelineStates::all(contents.states()) {
        for state in timeline.backups().filter(|state| state.target == 0) {
            let folded = contents.targets()[0].folded.iter();
            let earlier = folded.flat_map(|catalogue| catalogue.folded_before(&state.backup));
            let earlier = earlier.filter(|backup| backup.name == name);
            let own = (state.backup.name == name).then(|| state.clone());
            let states = earlier.map(|backup| StoredState::new(0, backup)).chain(own);
            found.extend(states.map(|state| (timeline.name(), state)));
        }
    }
    found.into_iter().max_by_key(|(_, state)| (state.backup.sequence, state.backup.taken_at))
}
