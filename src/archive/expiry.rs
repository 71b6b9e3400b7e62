//! Removes the log files that are expired, and the pieces that were merged.

use std::collections::BTreeSet;

use crate::restore::index::{ArchiveIndex, LogRun};
use crate::restore::log_file::FileDefect;
use crate::restore::store::{ArchiveDamage, ArchiveError, ArchiveStore};

/// Removes about `most` files that hold only entries up to `expired`, and forgets them. Returns
/// how many. The last file stays, and so does the last run, because its leader may still merge it.
pub(super) fn remove_expired(
    store: &ArchiveStore,
    index: &mut ArchiveIndex,
    expired: u64,
    most: usize,
) -> Result<usize, ArchiveError> {
    let (mut position, mut removed) = (0, 0);
    while position < index.file_count() && removed < most {
        position += 1;
        // A file that cannot be read goes when a later one shows that it is expired.
        let Ok(summary) = store.summary(index, position - 1)? else { continue };
        let open = index.runs.last().map_or(0, |run| run.files.len());
        let closed = index.file_count() - open.max(1);
        let is_expired = summary.last <= expired && position <= closed;
        if is_expired {
            for entry in summary.bodies {
                store.remove(&store.body_path(&index.timeline, entry))?;
            }
        } else {
            position = if summary.first <= expired + 1 { closed.min(position - 1) } else { 0 };
        }
        for _ in 0..std::mem::take(&mut position) {
            let (run, number) = index.find(0).expect("it was counted");
            if number + 1 == run.files.end && run.pieces_of(0).is_none() {
                remove_unlisted(store, run)?;
            }
            store.remove(&store.path(&run.file(number)))?;
            index.forget_first_file();
            removed += 1;
        }
        if !is_expired {
            break;
        }
    }
    Ok(removed)
}

/// Removes what the leader of an ended run of pieces has stored without getting it into the index.
fn remove_unlisted(store: &ArchiveStore, run: &LogRun) -> Result<(), ArchiveError> {
    let merged = store.path(&run.merged_file(run.files.end - 1));
    if store.has(&merged)? {
        store.remove(&merged)?;
    }
    remove_series(store, &LogRun { files: run.files.end..u32::MAX, ..run.clone() })
}

/// Removes the pieces that went into this file of a run.
pub(super) fn remove_pieces(
    store: &ArchiveStore,
    merged: &LogRun,
    number: u32,
) -> Result<(), ArchiveError> {
    merged.pieces_of(number).map_or(Ok(()), |pieces| remove_series(store, &pieces))
}

/// Removes files up to the first missing one. The first goes last, so that an interrupted removal
/// can be continued.
fn remove_series(store: &ArchiveStore, pieces: &LogRun) -> Result<(), ArchiveError> {
    let mut paths = Vec::new();
    for path in pieces.files.clone().map(|piece| store.path(&pieces.file(piece))) {
        if !store.has(&path)? {
            break;
        }
        paths.push(path);
    }
    paths.iter().rev().try_for_each(|path| store.remove(path))
}

/// Removes from all timelines what only the `backups` need, and the merged pieces. It changes no
/// index, because the leader does that when it misses the backups. It takes from `backups` those
/// that an archive cannot do without, and adds those of `redundant` to which its log leads.
pub(crate) fn prune(
    store: &ArchiveStore,
    backups: &mut BTreeSet<String>,
    redundant: &BTreeSet<String>,
) -> Result<(), ArchiveError> {
    for timeline in store.timelines()? {
        let mut index = match store.index(&timeline)? {
            Ok(index) => index,
            Err(ArchiveDamage::File(_, FileDefect::Missing)) => continue,
            Err(damage) => return Err(damage.fatal()),
        };
        for run in &index.runs {
            run.files.clone().try_for_each(|number| remove_pieces(store, run, number))?;
        }
        if let Some(newest) = index.bases.last() {
            backups.remove(&newest.name);
        }
        for name in &*backups {
            index.forget_base(name, u64::MAX);
        }
        backups.extend(confirm_redundant(store, &index, redundant)?);
        let expired = index.expired;
        remove_expired(store, &mut index, expired, usize::MAX)?;
    }
    Ok(())
}

/// Those of the named backups to which the log leads from a backup that exists.
fn confirm_redundant(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    names: &BTreeSet<String>,
) -> Result<Vec<String>, ArchiveError> {
    let mut confirmed = Vec::new();
    if names.is_empty() || index.file_count() == 0 {
        return Ok(confirmed);
    }
    let archived = store.summary(index, index.file_count() - 1)?.map_or(0, |file| file.last);
    for [old, new] in index.bases.array_windows() {
        if names.contains(&new.name)
            && index.is_redundant(&new.name, archived)
            && store.has(&old.name)?
        {
            confirmed.push(new.name.clone());
        }
    }
    Ok(confirmed)
}
