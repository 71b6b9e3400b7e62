//! Collects all restorable states at a set of targets, as the input for `descent`, which ranks
//! them.
//!
//! A *state* is a backup, or the end of an archive (the archived Raft log of one timeline). Backups
//! come from the catalogue, the archives' indexes and a listing of the files. A target whose
//! catalogue cannot be read is recorded as a failure, so that the caller can decide whether to
//! continue with the other targets.

use std::collections::BTreeMap;

use super::listing::BackupListing;
use super::location::TargetLocation;
use super::reader::{Archive, add_later_backups};
use super::store::ArchiveError;
use crate::common::util::stop::Stop;
use crate::engine::files::verdict::DataVersion;
use crate::recovery::restore::choosing::choices::{TimelineOptions, diverged_error};
use crate::recovery::restore::choosing::descent::{self, StoredState, TimelineStates};
use crate::recovery::restore::error::FetchError;
use crate::recovery::restore::format::catalogue::Catalogue;

/// The states at a set of targets.
#[derive(Default)]
pub(crate) struct TargetContents {
    pub(crate) states: Vec<StoredState>,
    /// The open archives of each target.
    pub(in crate::recovery::restore) archives: Vec<Vec<Archive>>,
    /// The catalogue of each target that has folded backups, which have no states.
    pub(in crate::recovery::restore) folded: BTreeMap<usize, Catalogue>,
    /// The position and the error of each target whose catalogue cannot be read. Its backups are
    /// left out.
    pub(in crate::recovery::restore) failures: Vec<(usize, FetchError)>,
}

impl TargetContents {
    /// Reads all targets. `opened` holds the archives of each target, if the caller has already
    /// opened them.
    pub(in crate::recovery::restore) fn read(
        listings: &mut [BackupListing],
        mut opened: Vec<Vec<Archive>>,
        stop: &Stop,
    ) -> Self {
        let (mut contents, has_others) = (Self::default(), listings.len() > 1);
        opened.resize_with(listings.len(), Vec::new);
        for (target, (listing, mut archives)) in listings.iter_mut().zip(opened).enumerate() {
            let catalogue = listing.catalogue();
            let listed = catalogue.as_ref().map_or(&[][..], |catalogue| &catalogue.records);
            let has_lost_catalogue = listing.is_single && !listing.location.has_no_log;
            if archives.is_empty()
                && (has_lost_catalogue || listed.iter().any(|record| record.log.is_some()))
            {
                archives = open_timelines(&listing.location, None, stop).unwrap_or_default();
            }
            let catalogue = catalogue.unwrap_or_else(|error| {
                contents.failures.push((target, error));
                Catalogue::default()
            });
            let has_failed = contents.failures.last().is_some_and(|(at, _)| *at == target);
            let mut backups = Vec::new();
            if !has_failed {
                backups = listing.backups(target, (&catalogue, &archives), has_others);
            }
            for archive in &mut archives {
                // An error is ignored, because without these backups the log leads to the same
                // states or fails.
                let entries = backups.iter().map(|state| &state.backup);
                add_later_backups(&mut archive.index, entries, &archive.store).ok();
                let mut in_timeline =
                    backups.iter().filter(|state| state.timeline() == Some(archive.timeline()));
                let mut end = archive.end(target);
                end.backup.is_left = in_timeline.clone().any(|state| state.backup.is_left);
                if let Some(last) = in_timeline
                    .clone()
                    .max_by_key(|state| (state.backup.index, state.backup.sequence))
                {
                    end.backup.standing.claims.clone_from(&last.backup.standing.claims);
                }
                end.is_missing = !has_failed && in_timeline.all(|state| state.is_missing);
                contents.states.push(end);
            }
            for backup in &mut backups {
                backup.may_be_later = backup
                    .timeline()
                    .is_some_and(|timeline| listing.location.skipped.contains(timeline));
            }
            contents.states.extend(backups);
            contents.archives.push(archives);
            contents.folded.extend((!catalogue.folded.is_empty()).then_some((target, catalogue)));
        }
        contents
    }

    /// Like [`Self::with_logs`], but skips the targets that cannot be opened.
    pub(in crate::recovery::restore) fn at(locations: &[TargetLocation], stop: &Stop) -> Self {
        let listings = locations
            .iter()
            .filter_map(|location| BackupListing::for_location(location, stop).ok());
        Self::with_logs(&mut listings.collect::<Vec<_>>(), stop)
    }

    /// Returns the archive whose last state is `end`.
    pub(in crate::recovery::restore) fn archive_of(&self, end: &StoredState) -> Option<&Archive> {
        self.archives.get(end.target)?.iter().find(|archive| archive.timeline() == end.backup.name)
    }

    /// Reads the targets with all their timelines.
    pub(in crate::recovery::restore) fn with_logs(
        listings: &mut [BackupListing],
        stop: &Stop,
    ) -> Self {
        let open = |listing: &BackupListing| {
            if listing.location.has_no_log {
                return Vec::new();
            }
            open_timelines(&listing.location, None, stop).unwrap_or_default()
        };
        let opened = listings.iter().map(open).collect();
        Self::read(listings, opened, stop)
    }

    /// Returns the named timeline, or else the newest one; `None` if there is none. Fails if
    /// timelines have diverged and the user must choose.
    pub(in crate::recovery::restore) fn choose(
        &self,
        options: &TimelineOptions,
    ) -> Result<Option<TimelineStates<'_>>, FetchError> {
        if let Some(name) = &options.timeline {
            return Ok(TimelineStates::named(name, &self.states));
        }
        descent::newest(&self.states, options.accepts_any).map_err(|diverged| {
            diverged_error(&diverged, &Vec::from_iter(self.archives.iter().flatten()), options)
        })
    }
}

/// Whether the timeline may have a change that is missing from the state `current`.
pub(crate) fn may_be_ahead_of(
    location: &TargetLocation,
    timeline: &str,
    current: &DataVersion,
    stop: &Stop,
) -> bool {
    let is_ahead = |archive: &Archive| {
        let (end, files) = (archive.end(0), archive.index.file_count());
        // Without the decryption key, only the first change of each term is known.
        let is_hidden = files > 0 && archive.store.entries(&archive.index, files - 1).is_err();
        is_hidden || !current.continues(&end.data_version, true)
    };
    match open_timelines(location, Some(timeline), stop) {
        Ok(all) => all.iter().any(is_ahead),
        Err(error) => matches!(error, ArchiveError::Target(_)),
    }
}

pub(in crate::recovery::restore) fn open_timelines(
    location: &TargetLocation,
    timeline: Option<&str>,
    stop: &Stop,
) -> Result<Vec<Archive>, ArchiveError> {
    Archive::all(&location.store(stop)?, timeline, stop)
}
