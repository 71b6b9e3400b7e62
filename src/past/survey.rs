//! Reads what the targets hold, and words the error that lists diverged timelines.

use std::fmt::Write as _;

use super::catalogue::Catalogue;
use super::error::FetchError;
use super::location::Location;
use super::moment::local_time;
use super::plan::{self, History, Position, Stored};
use super::reader::{Archive, add_later_copies};
use super::shelf::Shelf;
use super::store::ArchiveError;
use crate::stop::Stop;

/// How the caller wants diverged timelines to be handled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wish {
    /// The timeline that the user has named.
    pub(crate) timeline: Option<String>,
    /// The user's command, for the lines of a question.
    pub(crate) command: String,
    /// Of diverged timelines, takes the one that was stored last. For callers that restore nothing.
    pub(crate) takes_any: bool,
}

/// The states at some targets.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) states: Vec<Stored>,
    /// The timelines of each target.
    pub(super) archives: Vec<Vec<Archive>>,
    /// The targets whose catalogue cannot be read. Their backups are left out.
    pub(super) failures: Vec<(usize, FetchError)>,
}

impl Survey {
    /// `opened` has the timelines of each target, if the caller has opened them.
    pub(super) fn read(shelves: &mut [Shelf], mut opened: Vec<Vec<Archive>>, stop: &Stop) -> Self {
        let (mut survey, has_others) = (Self::default(), shelves.len() > 1);
        opened.resize_with(shelves.len(), Vec::new);
        for (target, (shelf, mut archives)) in shelves.iter_mut().zip(opened).enumerate() {
            let catalogue = shelf.catalogue();
            let listed = catalogue.as_ref().map_or(&[][..], |it| &it.entries);
            let has_lost_catalogue = shelf.is_single && !shelf.location.lacks_log;
            if archives.is_empty()
                && (has_lost_catalogue || listed.iter().any(|it| it.log.is_some()))
            {
                archives = timelines(&shelf.location, None, stop).unwrap_or_default();
            }
            let catalogue = catalogue.unwrap_or_else(|why| {
                survey.failures.push((target, why));
                Catalogue::default()
            });
            let has_failed = survey.failures.last().is_some_and(|(at, _)| *at == target);
            let mut copies = Vec::new();
            if !has_failed {
                copies = shelf.copies(target, (&catalogue, &archives), has_others);
            }
            for archive in &mut archives {
                // Without these, the log leads to the same states or refuses.
                let entries = copies.iter().map(|it| &it.copy);
                add_later_copies(&mut archive.index, entries, &archive.store).ok();
                let mut own = copies.iter().filter(|it| it.timeline() == Some(archive.timeline()));
                let mut end = archive.end(target);
                end.copy.is_left = own.clone().any(|it| it.copy.is_left);
                end.is_missing = !has_failed && own.all(|it| it.is_missing);
                survey.states.push(end);
            }
            survey.states.extend(copies);
            survey.archives.push(archives);
        }
        survey
    }

    /// Reads the targets with all their timelines.
    pub(super) fn with_logs(shelves: &mut [Shelf], stop: &Stop) -> Self {
        let open = |shelf: &Shelf| {
            if shelf.location.lacks_log {
                return Vec::new();
            }
            timelines(&shelf.location, None, stop).unwrap_or_default()
        };
        let opened = shelves.iter().map(open).collect();
        Self::read(shelves, opened, stop)
    }

    /// The timeline that the user means; `None` if there is no state.
    pub(super) fn choose(&self, wish: &Wish) -> Result<Option<History<'_>>, FetchError> {
        if let Some(name) = &wish.timeline {
            return Ok(History::named(name, &self.states));
        }
        plan::newest(&self.states, wish.takes_any).map_err(|diverged| question(&diverged, wish))
    }
}

/// Whether the timeline may have a change that the state `own` lacks.
pub(crate) fn may_outrun(location: &Location, timeline: &str, own: &Position, stop: &Stop) -> bool {
    let outruns = |archive: &Archive| {
        let (end, files) = (archive.end(0), archive.index.file_count());
        // Without the key, only the beginnings of terms are known.
        let is_hidden = files > 0 && archive.store.entries(&archive.index, files - 1).is_err();
        is_hidden || !own.continues(&end.position, true)
    };
    match timelines(location, Some(timeline), stop) {
        Ok(all) => all.iter().any(outruns),
        Err(why) => matches!(why, ArchiveError::Target(_)),
    }
}

pub(super) fn timelines(
    location: &Location,
    timeline: Option<&str>,
    stop: &Stop,
) -> Result<Vec<Archive>, ArchiveError> {
    Archive::all(&location.store(stop)?, timeline, stop)
}

pub(super) fn question(rivals: &[History<'_>], wish: &Wish) -> FetchError {
    let mut text =
        "several clusters have written here, or one was set back, and none descends from \
        the others. Nothing was changed. Choose a history with --timeline:"
            .to_owned();
    for history in rivals {
        let (name, last) = (history.name(), local_time(history.head().copy.taken_at));
        let first = history.0.iter().map(|it| it.copy.taken_at).filter(|it| *it > 0).min();
        let mut command = wish.command.clone();
        if history.logs().next().is_none() {
            command = command.replace("--at latest", "--newest-copy");
        }
        let (from, size) = (local_time(first.unwrap_or(0)), size_of(history));
        write!(text, "\n  {name}  from {from} to {last}{size}\n    {command} --timeline={name}")
            .ok();
    }
    FetchError::Rivals(text)
}

/// What helps a user to recognise a timeline.
fn size_of(history: &History<'_>) -> String {
    let changed = history.head().position.changed;
    let rows = history.copies().next().and_then(|last| {
        let since = if last.position.changed == changed { "" } else { " before the log" };
        Some(format!(", {} rows{since}", last.copy.rows()?))
    });
    let bytes = history.0.iter().map(|it| it.copy.bytes).find(|bytes| *bytes > 0);
    let bytes = bytes.map(|bytes| format!(", a database of {bytes} bytes")).unwrap_or_default();
    format!("{bytes}{}, last change in entry {}", rows.unwrap_or_default(), changed.index)
}
