//! Reads what the targets hold, and words the error that lists diverged timelines.

use std::fmt::Write as _;

use super::catalogue::Catalogue;
use super::descent::{self, StoredState, TimelineStates};
use super::error::FetchError;
use super::listing::BackupListing;
use super::location::TargetLocation;
use super::moment::local_time;
use super::reader::{Archive, add_later_backups};
use super::store::ArchiveError;
use crate::db::verdict::DataVersion;
use crate::util::stop::Stop;

/// How the caller wants diverged timelines to be handled.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimelineOptions {
    /// The timeline that the user has named.
    pub(crate) timeline: Option<String>,
    /// The user's command, for the lines of a question.
    pub(crate) command: String,
    /// Of diverged timelines, takes the one that was stored last. For callers that restore nothing.
    pub(crate) takes_any: bool,
}

/// The states at some targets.
#[derive(Default)]
pub(crate) struct TargetContents {
    pub(crate) states: Vec<StoredState>,
    /// The timelines of each target.
    pub(super) archives: Vec<Vec<Archive>>,
    /// The targets whose catalogue cannot be read. Their backups are left out.
    pub(super) failures: Vec<(usize, FetchError)>,
}

impl TargetContents {
    /// `opened` has the timelines of each target, if the caller has opened them.
    pub(super) fn read(
        listings: &mut [BackupListing],
        mut opened: Vec<Vec<Archive>>,
        stop: &Stop,
    ) -> Self {
        let (mut contents, has_others) = (Self::default(), listings.len() > 1);
        opened.resize_with(listings.len(), Vec::new);
        for (target, (listing, mut archives)) in listings.iter_mut().zip(opened).enumerate() {
            let catalogue = listing.catalogue();
            let listed = catalogue.as_ref().map_or(&[][..], |it| &it.records);
            let has_lost_catalogue = listing.is_single && !listing.location.lacks_log;
            if archives.is_empty()
                && (has_lost_catalogue || listed.iter().any(|it| it.log.is_some()))
            {
                archives = open_timelines(&listing.location, None, stop).unwrap_or_default();
            }
            let catalogue = catalogue.unwrap_or_else(|why| {
                contents.failures.push((target, why));
                Catalogue::default()
            });
            let has_failed = contents.failures.last().is_some_and(|(at, _)| *at == target);
            let mut backups = Vec::new();
            if !has_failed {
                backups = listing.backups(target, (&catalogue, &archives), has_others);
            }
            for archive in &mut archives {
                // Without these, the log leads to the same states or refuses.
                let entries = backups.iter().map(|it| &it.backup);
                add_later_backups(&mut archive.index, entries, &archive.store).ok();
                let mut own = backups.iter().filter(|it| it.timeline() == Some(archive.timeline()));
                let mut end = archive.end(target);
                end.backup.is_left = own.clone().any(|it| it.backup.is_left);
                end.is_missing = !has_failed && own.all(|it| it.is_missing);
                contents.states.push(end);
            }
            contents.states.extend(backups);
            contents.archives.push(archives);
        }
        contents
    }

    /// Reads the targets with all their timelines.
    pub(super) fn with_logs(listings: &mut [BackupListing], stop: &Stop) -> Self {
        let open = |listing: &BackupListing| {
            if listing.location.lacks_log {
                return Vec::new();
            }
            open_timelines(&listing.location, None, stop).unwrap_or_default()
        };
        let opened = listings.iter().map(open).collect();
        Self::read(listings, opened, stop)
    }

    /// The timeline that the user means; `None` if there is no state.
    pub(super) fn choose(
        &self,
        options: &TimelineOptions,
    ) -> Result<Option<TimelineStates<'_>>, FetchError> {
        if let Some(name) = &options.timeline {
            return Ok(TimelineStates::named(name, &self.states));
        }
        descent::newest(&self.states, options.takes_any)
            .map_err(|diverged| diverged_error(&diverged, options))
    }
}

/// Whether the timeline may have a change that the state `own` lacks.
pub(crate) fn may_be_ahead_of(
    location: &TargetLocation,
    timeline: &str,
    own: &DataVersion,
    stop: &Stop,
) -> bool {
    let outruns = |archive: &Archive| {
        let (end, files) = (archive.end(0), archive.index.file_count());
        // Without the key, only the beginnings of terms are known.
        let is_hidden = files > 0 && archive.store.entries(&archive.index, files - 1).is_err();
        is_hidden || !own.continues(&end.data_version, true)
    };
    match open_timelines(location, Some(timeline), stop) {
        Ok(all) => all.iter().any(outruns),
        Err(why) => matches!(why, ArchiveError::Target(_)),
    }
}

pub(super) fn open_timelines(
    location: &TargetLocation,
    timeline: Option<&str>,
    stop: &Stop,
) -> Result<Vec<Archive>, ArchiveError> {
    Archive::all(&location.store(stop)?, timeline, stop)
}

pub(super) fn diverged_error(
    diverged: &[TimelineStates<'_>],
    options: &TimelineOptions,
) -> FetchError {
    let mut text =
        "several clusters have written here, or one was set back, and none descends from \
        the others. Nothing was changed. Choose a history with --timeline:"
            .to_owned();
    for timeline in diverged {
        let (name, last) = (timeline.name(), local_time(timeline.head().backup.taken_at));
        let first = timeline.0.iter().map(|it| it.backup.taken_at).filter(|it| *it > 0).min();
        let mut command = options.command.clone();
        if timeline.logs().next().is_none() {
            command = command.replace("--at latest", "--newest-copy");
        }
        let (from, size) = (local_time(first.unwrap_or(0)), size_of(timeline));
        write!(text, "\n  {name}  from {from} to {last}{size}\n    {command} --timeline={name}")
            .ok();
    }
    FetchError::Diverged(text)
}

/// What helps a user to recognise a timeline.
fn size_of(timeline: &TimelineStates<'_>) -> String {
    let changed = timeline.head().data_version.changed;
    let rows = timeline.backups().next().and_then(|last| {
        let since = if last.data_version.changed == changed { "" } else { " before the log" };
        let rows = last.backup.rows()?;
        Some(format!(", {rows} {}{since}", if rows == 1 { "row" } else { "rows" }))
    });
    let bytes = timeline.0.iter().map(|it| it.backup.bytes).find(|bytes| *bytes > 0);
    let bytes = bytes.map(|bytes| format!(", a database of {bytes} bytes")).unwrap_or_default();
    format!("{bytes}{}, last change in entry {}", rows.unwrap_or_default(), changed.index)
}
