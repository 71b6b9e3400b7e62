//! The newest copy among the targets of a file of `-auto-backup`.

use std::path::Path;

use super::fetch;
use super::source::Candidates;
use crate::archive::Store;
use crate::archive::{Archive, ArchiveError, Location, Point, local_time};
use crate::encrypt::Keys;
use crate::places::SILENCE_MAX;
use crate::stop::Stop;

/// Opens a target whose `command`, if it has one, stores files and must not be run.
pub(in crate::backup) fn open(
    location: &Location,
    stop: &Stop,
) -> Result<Candidates, ArchiveError> {
    Store::new(&location.address, Keys::default(), stop)
        .and_then(|_| Candidates::new(location.clone(), SILENCE_MAX, stop))
        .map_err(|why| ArchiveError::Usage(format!("cannot use the target: {why}")))
}

/// Fetches the newest sound copy into `path`. Returns where it was.
pub(crate) fn fetch_newest(locations: &[Location], path: &Path) -> Result<String, ArchiveError> {
    let stop = Stop::default();
    let sources = locations.iter().map(|it| open(it, &stop)).collect::<Result<_, _>>()?;
    Ok(fetch::fetch(sources, path, &stop)?.1)
}

/// Fails if a target without an archive has a copy of a later state than `end`.
pub(crate) fn check_latest(
    locations: &[Location],
    archive: &Archive,
    end: Point,
) -> Result<(), ArchiveError> {
    let stop = Stop::default();
    for location in locations.iter().filter(|_| locations.len() > 1) {
        let Ok(mut source) = open(location, &stop) else { continue };
        let Ok(Some(copy)) = source.best() else { continue };
        let is_later = archive.cluster() == Some(&copy.cluster) && copy.changed > end.entry;
        let has_taken_over = copy.replaces.iter().any(|old| archive.cluster() == Some(old));
        if !copy.is_archived && (is_later || has_taken_over) {
            return Err(ArchiveError::Usage(format!(
                "the archive ends at {end}, but {} of {} is later. Get that with restore \
                 --newest-copy, or the end of the archive with --before {}",
                source.describe(),
                local_time(copy.taken_at.unwrap_or(0)),
                end.entry + 1
            )));
        }
    }
    Ok(())
}
