//! Removes the log files that are expired, and the pieces that were merged.

use std::collections::BTreeSet;

use super::index::{Index, PIECES_MAX, Run};
use super::log_file::Defect;
use super::store::{ArchiveError, Flaw, Store};

/// Removes about `most` files that hold only entries up to `expired`, and forgets them. Returns
/// how many. The last file stays, and so does the last run, because its leader may still merge it.
pub(super) fn remove_expired(
    store: &Store,
    index: &mut Index,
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
            store.remove(&store.path(&index.file(0).expect("it was counted")))?;
            index.forget_first_file();
            removed += 1;
        }
        if !is_expired {
            break;
        }
    }
    Ok(removed)
}

/// Removes the pieces that went into this file of a run. The first goes last, so that an
/// interrupted removal can be continued.
pub(super) fn remove_pieces(store: &Store, merged: &Run, number: u32) -> Result<(), ArchiveError> {
    let Some(pieces) = merged.pieces_of(number) else { return Ok(()) };
    let mut paths = Vec::with_capacity(PIECES_MAX as usize);
    for path in pieces.files.clone().map(|piece| store.path(&pieces.file(piece))) {
        if !store.has(&path)? {
            break;
        }
        paths.push(path);
    }
    paths.iter().rev().try_for_each(|path| store.remove(path))
}

/// Removes from all timelines what only the `copies` need, and the merged pieces. It changes no
/// index, because the leader does that when it misses the copies. It takes from `copies` those
/// that an archive cannot do without.
pub(crate) fn prune(store: &Store, copies: &mut BTreeSet<String>) -> Result<(), ArchiveError> {
    for timeline in store.timelines()? {
        let mut index = match store.index(&timeline)? {
            Ok(index) => index,
            Err(Flaw::File(_, Defect::Missing)) => continue,
            Err(flaw) => return Err(flaw.fatal()),
        };
        for run in &index.runs {
            run.files.clone().try_for_each(|number| remove_pieces(store, run, number))?;
        }
        if let Some(newest) = index.bases.last() {
            copies.remove(&newest.name);
        }
        for name in &*copies {
            index.forget_base(name, u64::MAX);
        }
        let expired = index.expired;
        remove_expired(store, &mut index, expired, usize::MAX)?;
    }
    Ok(())
}
