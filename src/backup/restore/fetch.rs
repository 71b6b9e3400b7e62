//! Downloads, decompresses and checks a copy. The file gets its final name only when complete.

use std::path::Path;

use super::error::RestoreError;
use super::source::Candidates;
use crate::archive::download::{Fault, Unfit, download};
use crate::backup::catalogue::Candidate;
use crate::db::load;
use crate::places::Reader;
use crate::stop::Stop;
use crate::storage::durable;

/// Fetches the newest good copy of all `sources` into `path`, in bounded memory. Returns its bytes
/// and where it was. On failure `path` is not created.
pub(in crate::backup) fn fetch(
    mut sources: Vec<Candidates>,
    path: &Path,
    stop: &Stop,
) -> Result<(u64, String), RestoreError> {
    let places: Vec<String> = sources.iter().map(Candidates::describe).collect();
    let (staged, mut first) = (durable::temporary_path(path), None);
    if sources.len() > 1 {
        // A disk that is not mounted looks empty.
        for (source, place) in sources.iter_mut().zip(&places) {
            if source.has_nothing() {
                log::warn!(
                    "there is no copy at {place}; if that target is away, it may have a newer one"
                );
            }
        }
    }
    while let Some((at, tried)) = best(&mut sources) {
        let source = &mut sources[at];
        let place = source.describe();
        let why = match tried.and_then(|copy| stage(source, &copy, &staged, stop)) {
            Ok(None) => continue,
            Ok(Some(bytes)) => {
                log::info!("the copy at {place} passed its checks");
                durable::rename(&staged, path)?;
                return Ok((bytes, place));
            }
            Err(why) => why,
        };
        // An older copy must not hide that the newest one only lacks its key.
        if why.is_about_key() {
            return Err(why);
        }
        let fault =
            if let RestoreError::Unfit { unfit, .. } = &why { Some(unfit.fault) } else { None };
        if !fault.is_some_and(|fault| source.pass_over(fault == Fault::Reading)) {
            sources.remove(at);
        }
        if fault == Some(Fault::Node) || stop.is_set() || sources.is_empty() {
            return Err(first.unwrap_or(why));
        }
        match fault {
            Some(_) => log::error!("{why}; an older one is tried"),
            None => log::error!("{why}; that target is left out, and may have a newer copy"),
        }
        first.get_or_insert(why);
    }
    Err(first.unwrap_or_else(|| RestoreError::NoCopy(places.join(" or "))))
}

/// Fetches the best copy that the catalogue names into `path`, and no other.
pub(in crate::backup) fn newest(
    source: &mut Candidates,
    path: &Path,
    stop: &Stop,
) -> Result<Candidate, RestoreError> {
    let copy = source.best()?.unwrap_or_default();
    let place = source.describe();
    stage(source, &copy, path, stop)?.map(|_| copy).ok_or(RestoreError::NoCopy(place))
}

/// The position of the source with the best copy, or of one that fails. `None` if all are used up.
fn best(sources: &mut [Candidates]) -> Option<(usize, Result<Candidate, RestoreError>)> {
    let mut best: Option<(usize, Candidate)> = None;
    for (at, source) in sources.iter_mut().enumerate() {
        match source.best() {
            Ok(Some(copy)) if best.as_ref().is_none_or(|(_, best)| copy.beats(best)) => {
                best = Some((at, copy));
            }
            Ok(_) => {}
            Err(why) => return Some((at, Err(why))),
        }
    }
    best.map(|(at, copy)| (at, Ok(copy)))
}

/// Returns the bytes of the database, or `None` if the copy is missing.
fn stage(
    source: &mut Candidates,
    copy: &Candidate,
    path: &Path,
    stop: &Stop,
) -> Result<Option<u64>, RestoreError> {
    let (identities, place) = (source.location.identities()?, source.describe());
    let check = |stream: Reader| -> Result<u64, Unfit> {
        let bytes = download(stream, path, copy.sha256.clone(), &identities, stop)?;
        let stop = stop.clone();
        for warning in load::check(path, move || !stop.is_set())? {
            log::warn!("the database to restore is intact, but: {warning}");
        }
        Ok(bytes)
    };
    let checked = source.open_best(copy)?.map(check).transpose();
    checked.map_err(|unfit| RestoreError::Unfit { place, unfit })
}
