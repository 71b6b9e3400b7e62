//! Uses listings of the target to find out which files of an archive exist.
//!
//! The index of a timeline lists its *runs* (each leader's numbered series of log files). A late
//! upload or a slow mirror can leave an outdated index, so a reader also looks for the files and
//! runs that are missing from it.
//!
//! Nothing here lists a whole bucket, because the small log files that a leader has merged may stay
//! there for months.

use std::collections::{BTreeMap, BTreeSet};

use super::backup_files::is_cold;
use super::store::{ArchiveError, ArchiveLookup, ArchiveStore};
use crate::recovery::backends::{BackendError, BackendKind, ListedFile, series, versions};
use crate::recovery::restore::format::index::{
    ArchiveIndex, LogRun, MERGED, SMALL_FILES_MAX, is_name,
};

/// A key that sorts after the runs, whose names begin with a 20-digit entry number, and before the
/// timelines.
const AFTER_RUNS: &str = "000000001";

impl ArchiveStore {
    /// Reads an index, and adds the files that were written after it.
    pub(crate) fn index(&self, timeline: &str) -> ArchiveLookup<ArchiveIndex> {
        let mut result = self.probed_index(timeline)?;
        if let Ok(index) = &mut result {
            let first = index.runs.last().and_then(|run| run.name.split('-').next());
            self.listing(first.unwrap_or_default())?.extend(index, self)?;
        }
        Ok(result)
    }

    /// The timelines that have an index. There are none if the target cannot be listed.
    pub(crate) fn listed_timelines(&self) -> Result<BTreeSet<String>, ArchiveError> {
        Ok(self.listing(AFTER_RUNS)?.timelines)
    }

    /// The number of the last file of each run; `None` unless a listing shows an index.
    pub(in crate::recovery::restore) fn run_ends(
        &self,
    ) -> Result<Option<BTreeMap<String, u32>>, ArchiveError> {
        let ArchiveListing { runs, timelines } = self.listing("")?;
        Ok((!timelines.is_empty()).then_some(runs))
    }

    /// Lists the archive. In a bucket, the runs whose names sort before `first` are left out.
    fn listing(&self, first: &str) -> Result<ArchiveListing, ArchiveError> {
        let mut listing = ArchiveListing::default();
        let after = if self.is_bucket() { self.path(first) } else { String::new() };
        for (dir, after) in [(self.path(""), &*after), (versions::directory(&*self.storage), "")] {
            let files = names(series::list_ends(&*self.storage, &dir, after))?;
            let files = files.iter().flatten().filter_map(|name| name.strip_prefix(&dir));
            files.for_each(|name| listing.add(name));
        }
        Ok(listing)
    }

    /// Whether the target certainly has no index. An unmounted disk does not count, because it has
    /// no archive directory. Neither does a command without `list`, which may hide its errors.
    pub(crate) fn is_emptied(&self) -> Result<bool, ArchiveError> {
        let dir = self.path("");
        let is_mounted = || self.storage.stat(dir.trim_end_matches('/')).is_ok();
        Ok(matches!(self.storage.list_first(&dir, "", 1), Ok(Some(_)))
            && (self.storage.kind() != BackendKind::Folder || is_mounted())
            && self.listed_timelines()?.is_empty())
    }

    /// The paths of those files of a run that exist; `None` if the target cannot be listed.
    pub(crate) fn listed_paths(
        &self,
        run: &LogRun,
    ) -> Result<Option<BTreeSet<String>>, ArchiveError> {
        let path = |number| self.path(&run.file(number));
        let (prefix, after) = (format!("{}-", run.name), run.files.start.checked_sub(1).map(path));
        let files = self.storage.list_first(
            &self.path(&prefix),
            &after.unwrap_or_default(),
            run.files.len().max(1),
        );
        Ok(names(files)?
            .map(|all| run.files.clone().map(path).filter(|path| all.contains(path)).collect()))
    }

    /// Whether the log file at this position is known to be in cold storage. This costs requests,
    /// so call it only after the download has failed.
    pub(crate) fn is_cold(&self, index: &ArchiveIndex, position: usize) -> bool {
        index.file(position).is_some_and(|name| self.is_cold_file(&name))
    }

    /// Like [`Self::is_cold`], for the log file with this name.
    pub(crate) fn is_cold_file(&self, name: &str) -> bool {
        self.is_bucket() && is_cold(&*self.storage, &self.path(name)) == Ok(true)
    }

    /// The files whose names begin with `prefix` and sort after `after`; `None` if the target cannot
    /// list them.
    pub(crate) fn listed_after(
        &self,
        prefix: &str,
        after: &str,
    ) -> Result<Option<Vec<ListedFile>>, ArchiveError> {
        listed(self.storage.list_after(&self.path(prefix), &self.path(after)))
    }

    /// The entries whose detached body (a separate file with the entry's content) exists; `None` if
    /// the target cannot be listed.
    pub(crate) fn listed_bodies(&self, timeline: &str) -> Result<Option<Vec<u64>>, ArchiveError> {
        let prefix = self.path(&format!("{timeline}."));
        let entry = |name: &String| name.strip_prefix(&prefix)?.parse().ok();
        Ok(names(self.storage.list(&prefix))?.map(|all| all.iter().filter_map(entry).collect()))
    }

    /// The positions of the log files that a listing does not show.
    pub(super) fn unlisted_files(&self, index: &ArchiveIndex) -> Result<Vec<usize>, ArchiveError> {
        let mut listed = BTreeSet::new();
        if self.listed_timelines()?.is_empty() {
            return Ok(Vec::new());
        } else if self.is_bucket() {
            for run in &index.runs {
                listed.extend(self.listed_paths(run)?.unwrap_or_default());
            }
        } else {
            listed = names(self.storage.list(&self.path("")))?.unwrap_or_default();
        }
        let is_lost =
            |at: &usize| index.file(*at).is_some_and(|name| !listed.contains(&self.path(&name)));
        Ok((0..index.file_count()).filter(is_lost).collect())
    }
}

/// Returns `None` if the target cannot be listed or refuses the request.
fn listed(
    files: Result<Option<Vec<ListedFile>>, BackendError>,
) -> Result<Option<Vec<ListedFile>>, ArchiveError> {
    match files {
        Err(error @ BackendError::Temporary(_)) => Err(error.into()),
        files => Ok(files.ok().flatten()),
    }
}

/// Like [`listed`], with only the names.
pub(super) fn names(
    files: Result<Option<Vec<ListedFile>>, BackendError>,
) -> Result<Option<BTreeSet<String>>, ArchiveError> {
    Ok(listed(files)?.map(|all| all.into_iter().map(|file| file.name).collect()))
}

/// A summary of the files in an archive's directory. It is empty if the target cannot be listed.
#[derive(Default)]
struct ArchiveListing {
    /// The number of the last file of each run.
    runs: BTreeMap<String, u32>,
    /// The timelines that have an index.
    timelines: BTreeSet<String>,
}

impl ArchiveListing {
    /// Adds a file. `name` does not include the directory.
    fn add(&mut self, name: &str) {
        if let Some((timeline, _)) = name.split_once(".index").filter(|parts| is_name(parts.0)) {
            self.timelines.insert(timeline.to_owned());
        } else if is_name(name)
            && let Some((run, number)) = name.rsplit_once('-')
            && let Ok(number) = number.parse()
        {
            let last = self.runs.entry(run.to_owned()).or_default();
            *last = u32::max(*last, number);
        }
    }

    /// Adds the later files of the last run, and then the later runs of the timeline.
    fn extend(&self, index: &mut ArchiveIndex, store: &ArchiveStore) -> Result<(), ArchiveError> {
        let Some(last) = index.runs.last().map(|run| run.name.clone()) else { return Ok(()) };
        self.extend_run(index, store)?;
        let first = |run: &str| run.split('-').next().and_then(|entry| entry.parse::<u64>().ok());
        let names = self.runs.keys().map(|name| name.trim_suffix(MERGED));
        for name in names.filter(|name| first(name) >= first(&last)).collect::<BTreeSet<_>>() {
            let is_known = |run: &LogRun| run.name.trim_suffix(MERGED) == name;
            // Up to release 0.3.0, the name of a run did not identify its timeline.
            let may_be_own = !index.owns_run(&last) && self.timelines.len() == 1;
            if index.runs.iter().any(is_known) || !(index.owns_run(name) || may_be_own) {
                continue;
            }
            let (end, mut longer) = (last_entry(index, store)?, index.clone());
            longer.runs.push(LogRun { name: name.to_owned(), files: 0..0 });
            self.extend_run(&mut longer, store)?;
            // Ignore a run with no new entries, such as the late files of a deposed leader.
            let fits = index.owns_run(name) || first(name) <= Some(end + 1);
            if fits && last_entry(&longer, store)? > end {
                *index = longer;
            }
        }
        Ok(())
    }

    /// Extends the index's last run by the small and merged files that the listing shows.
    fn extend_run(
        &self,
        index: &mut ArchiveIndex,
        store: &ArchiveStore,
    ) -> Result<(), ArchiveError> {
        let last = |name: &str| self.runs.get(name).copied();
        let run = index.runs.last().expect("the caller has seen it");
        let (small, merged) = (last(&run.name), last(&format!("{}{MERGED}", run.name)));
        let group =
            |index: &ArchiveIndex| index.runs.last().map(|run| run.files.start / SMALL_FILES_MAX);
        // A stray file with a huge number must not create a run of millions of files.
        let reach = group(index).unwrap_or(0).saturating_add(u16::MAX.into());
        let newest =
            small.map(|small| small / SMALL_FILES_MAX).max(merged).filter(|number| *number < reach);
        while group(index) < newest {
            index.merge_small_files();
        }
        if newest.is_some()
            && let Some(small) = small
            && let Some(run) = index.runs.last_mut()
        {
            run.files.end = run.files.end.max(small.saturating_add(1));
        }
        if merged == group(index) {
            // After a failed merge, the small files have later entries than their merged file.
            let mut whole = index.clone();
            whole.merge_small_files();
            if last_entry(&whole, store)? >= last_entry(index, store)? {
                *index = whole;
            }
        }
        Ok(())
    }
}

/// The last entry in the last file that can be read.
fn last_entry(index: &ArchiveIndex, store: &ArchiveStore) -> Result<u64, ArchiveError> {
    for position in (0..index.file_count()).rev() {
        if let Ok(file) = store.summary(index, position)? {
            return Ok(file.last);
        }
    }
    Ok(index.expired)
}
