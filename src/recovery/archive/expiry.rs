//! Deletes the archive's log files once retention has removed the backups from which they would be
//! replayed.
//!
//! The leader calls `remove_expired` in small steps between uploads. The command `prune` calls
//! `prune` for an append-only target, where the leader deletes nothing. `prune_ended` cleans up a
//! timeline (one cluster's sequence of entries) that is no longer written.
//!
//! A timeline's *index* is the file that records its backups (`bases`) and its log files. A *run*
//! is the series of log files that one leader wrote. A leader first uploads small files and later
//! uploads their entries again as a merged file, after which the small files are deleted here too.
//! A *detached body* is a large entry's content, which is stored as a separate file.
//!
//! Some targets cannot list their files. Deletions are therefore ordered so that an interrupted one
//! can be resumed from the file names alone.

use std::collections::BTreeSet;

use crate::recovery::restore::format::index::{ArchiveIndex, LogRun};
use crate::recovery::restore::format::log_file::{FileDefect, LogFileSummary};
use crate::recovery::restore::reading::store::{
    ArchiveDamage, ArchiveError, ArchiveStore, index_name,
};

/// Deletes up to `max_files` log files that hold only entries up to the Raft index `expired`, drops
/// them from `index`, and returns their number. The last file is kept, and so is the last run,
/// because its leader may still merge it.
pub(super) fn remove_expired(
    store: &ArchiveStore,
    index: &mut ArchiveIndex,
    expired: u64,
    max_files: usize,
) -> Result<usize, ArchiveError> {
    let open = index.runs.last().map_or(0, |run| run.files.len());
    let closed = index.file_count().saturating_sub(open.max(1));
    let (count, last) = count_expired(store, index, expired, closed.min(max_files))?;
    if count == 0 {
        return Ok(0);
    }
    // Delete the bodies first, because without a listing they can only be found through their log
    // files.
    let bodies = bodies_in(store, index, count)?.into_iter().filter(|entry| *entry <= last);
    let mut paths: Vec<_> = bodies.map(|entry| store.body_path(&index.timeline, entry)).collect();
    for (run, number) in (0..count).filter_map(|position| index.find(position)) {
        // After the last file of a run of small files (for which `small_files_of` is `None`), there
        // may be files that the index does not record.
        if number + 1 == run.files.end && run.small_files_of(0).is_none() {
            remove_unlisted(store, run)?;
        }
        paths.push(store.path(&run.file(number)));
    }
    store.edit().remove_all(&paths)?;
    (0..count).for_each(|_| index.forget_first_file());
    Ok(count)
}

/// Returns how many of the first `max_files` files hold only entries up to `expired`, and an entry
/// up to which everything is expired. Reads a single file if all of them are expired, and bisects
/// otherwise.
fn count_expired(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    expired: u64,
    max_files: usize,
) -> Result<(usize, u64), ArchiveError> {
    let (mut unknown, mut last, mut tried) = (0..max_files, 0, max_files.saturating_sub(1));
    while !unknown.is_empty() {
        // An unreadable file is deleted once a later file shows that it is expired.
        match next_readable(store, index, tried)? {
            Some((at, file)) if file.last <= expired => (unknown.start, last) = (at + 1, file.last),
            Some((at, file)) if file.first <= expired + 1 => {
                return Ok((at.min(max_files), file.first.saturating_sub(1)));
            }
            Some(_) | None => unknown.end = tried,
        }
        tried = unknown.start.midpoint(unknown.end);
    }
    Ok((unknown.start.min(max_files), last))
}

/// Returns the position and the summary of the first readable file at or after `from`.
fn next_readable(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    from: usize,
) -> Result<Option<(usize, LogFileSummary)>, ArchiveError> {
    for position in from..index.file_count() {
        if let Ok(file) = store.summary(index, position)? {
            return Ok(Some((position, file)));
        }
    }
    Ok(None)
}

/// Returns the entries that have a detached body: at least those in the first `count` files.
fn bodies_in(
    store: &ArchiveStore,
    index: &ArchiveIndex,
    count: usize,
) -> Result<Vec<u64>, ArchiveError> {
    if let Some(bodies) = store.listed_bodies(&index.timeline)? {
        return Ok(bodies);
    }
    let mut bodies = Vec::new();
    for position in 0..count {
        bodies.extend(store.summary(index, position)?.unwrap_or_default().bodies);
    }
    Ok(bodies)
}

/// Deletes the files that the leader of a finished run of small files uploaded but never recorded
/// in the index.
fn remove_unlisted(store: &ArchiveStore, run: &LogRun) -> Result<(), ArchiveError> {
    let merged = store.path(&run.merged_file(run.files.end - 1));
    if store.has(&merged)? {
        store.edit().remove(&merged)?;
    }
    remove_series(store, &LogRun { files: run.files.end..u32::MAX, ..run.clone() })
}

/// Deletes the small files from which this run's files were merged. Does nothing unless the run
/// consists of merged files.
pub(super) fn remove_small_files(
    store: &ArchiveStore,
    merged: &LogRun,
) -> Result<(), ArchiveError> {
    let mut groups = merged.files.clone().filter_map(|number| merged.small_files_of(number));
    let join = |all: LogRun, next: LogRun| LogRun { files: all.files.start..next.files.end, ..all };
    if store.is_bucket()
        && let Some(small_files) = groups.clone().reduce(join)
        && let Some(paths) = store.listed_paths(&small_files)?
    {
        return store.edit().remove_all(&Vec::from_iter(paths));
    }
    groups.try_for_each(|small_files| remove_series(store, &small_files))
}

/// Deletes the files of a run up to the first missing one.
fn remove_series(store: &ArchiveStore, small_files: &LogRun) -> Result<(), ArchiveError> {
    let mut end = small_files.files.start;
    while end < small_files.files.end && store.has(&store.path(&small_files.file(end)))? {
        end += 1;
    }
    remove_files(store, &LogRun { files: small_files.files.start..end, ..small_files.clone() })
}

/// Deletes the files of a run in reverse order, so that an interrupted deletion can be resumed
/// without a listing.
pub(super) fn remove_files(store: &ArchiveStore, run: &LogRun) -> Result<(), ArchiveError> {
    let paths: Vec<_> =
        run.files.clone().rev().map(|number| store.path(&run.file(number))).collect();
    store.edit().remove_all(&paths)
}

/// Deletes, in all timelines, the log that only `backups` need, and the small files that were
/// merged. No index is changed, because the leader updates the index when it finds the backups
/// gone.
///
/// On return, `backups` holds the backups that the caller may delete. Backups that an archive
/// requires are taken out, and those of `redundant` that the log can reproduce are added.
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
            remove_small_files(store, run)?;
        }
        if let Some(newest) = index.bases.last() {
            backups.remove(&newest.name);
        }
        for name in &*backups {
            // With `u64::MAX`, the backup counts as deleted by retention, so its log expires too.
            index.forget_base(name, u64::MAX);
        }
        backups.extend(confirm_redundant(store, &index, redundant)?);
        let expired = index.expired;
        remove_expired(store, &mut index, expired, usize::MAX)?;
    }
    Ok(())
}

/// Deletes the log that only `backups` need from a timeline that has ended. If its newest backup is
/// among them, the whole log is deleted. `lists` is the store to which the changed index and list
/// of timelines are written, or `None` in a dry run.
pub(crate) fn prune_ended(
    store: &ArchiveStore,
    lists: Option<&ArchiveStore>,
    timeline: &str,
    backups: &BTreeSet<String>,
) -> Result<(), ArchiveError> {
    let mut index = match store.index(timeline)? {
        Ok(index) => index,
        Err(damage) if damage.is_loss() => return prune_unindexed(store, lists, timeline, backups),
        Err(damage) => return Err(damage.fatal()),
    };
    if index.bases.last().is_some_and(|newest| !backups.contains(&newest.name)) {
        backups.iter().for_each(|name| index.forget_base(name, u64::MAX));
        let expired = index.expired;
        remove_expired(store, &mut index, expired, usize::MAX)?;
        let lists = lists.filter(|lists| !lists.is_append_only);
        // `false`: the index has no new backup.
        return lists.map_or(Ok(()), |lists| lists.edit().put_index(&index, false));
    }
    unlist(lists, timeline)?;
    // At an append-only target, which is recognised by the numbered versions of its indexes, the
    // leader does not delete the small files that it has merged.
    let has_small_files = store.has_versions();
    for run in index.runs.iter().filter(|run| has_small_files && run.small_files_of(0).is_some()) {
        remove_small_files(store, run)?;
    }
    // Expire all entries. The limit is not `u64::MAX`, because `count_expired` adds 1 to it.
    remove_expired(store, &mut index, u64::MAX - 1, usize::MAX)?;
    let mut paths = Vec::new();
    for position in 0..index.file_count() {
        let bodies = store.summary(&index, position)?.map_or_default(|file| file.bodies);
        paths.extend(bodies.into_iter().map(|entry| store.body_path(timeline, entry)));
        paths.extend(index.file(position).map(|name| store.path(&name)));
    }
    // Delete the index first, because an index whose last files are missing would look like a
    // diverged timeline.
    store.edit().remove_list(&index_name(timeline))?;
    store.edit().remove_all(&paths)
}

/// Prunes a timeline whose index is lost. Its log is kept whole until its newest backup is deleted.
fn prune_unindexed(
    store: &ArchiveStore,
    lists: Option<&ArchiveStore>,
    timeline: &str,
    backups: &BTreeSet<String>,
) -> Result<(), ArchiveError> {
    let data = store.data_files()?;
    if data.backups_of(timeline).last().is_none_or(|newest| !backups.contains(&newest.name)) {
        return Ok(());
    }
    unlist(lists, timeline)?;
    let bodies = store.listed_bodies(timeline)?.into_iter().flatten();
    let mut paths: Vec<_> = bodies.map(|entry| store.body_path(timeline, entry)).collect();
    paths.extend(data.log_of(timeline).iter().map(|name| store.path(name)));
    store.edit().remove_list(&index_name(timeline))?;
    store.edit().remove_all(&paths)
}

/// Removes a timeline from the target's list of timelines. Does nothing in a dry run, where `lists`
/// is `None`.
fn unlist(lists: Option<&ArchiveStore>, timeline: &str) -> Result<(), ArchiveError> {
    // At an append-only target, readers require an index only for the last timeline in the list, so
    // the other lines can stay.
    if let Some(lists) = lists
        && (!lists.is_append_only || lists.timelines()?.last().is_some_and(|last| last == timeline))
    {
        lists.edit().unlist(timeline)?;
    }
    Ok(())
}

/// Returns those backups in `names` that the log can reproduce from an earlier backup that still
/// exists.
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
