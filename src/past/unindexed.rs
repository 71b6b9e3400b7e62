//! Finds the log files that an index lacks. A late upload or a slow mirror can leave an old index.

use std::collections::{BTreeMap, BTreeSet};

use super::index::{Index, MERGED, PIECES_MAX, Run, is_name};
use super::store::{ArchiveError, Store};

/// The files in the folder of an archive. It is empty if the target cannot be listed.
#[derive(Default)]
pub(crate) struct Listing {
    /// The numbers of the files of each run.
    runs: BTreeMap<String, BTreeSet<u32>>,
    /// The timelines that have an index.
    pub(super) timelines: BTreeSet<String>,
}

impl Listing {
    /// `names` have no folder.
    pub(super) fn of(names: impl Iterator<Item = String>) -> Self {
        let mut listing = Self::default();
        for name in names {
            if let Some((timeline, _)) = name.split_once(".index").filter(|it| is_name(it.0)) {
                listing.timelines.insert(timeline.to_owned());
            } else if let Some((run, number)) = name.rsplit_once('-').filter(|_| is_name(&name))
                && let Ok(number) = number.parse()
            {
                listing.runs.entry(run.to_owned()).or_default().insert(number);
            }
        }
        listing
    }

    /// Whether it shows that a file is missing.
    pub(super) fn lacks(&self, run: &Run, number: u32) -> bool {
        !self.timelines.is_empty()
            && !self.runs.get(&run.name).is_some_and(|it| it.contains(&number))
    }

    /// Adds the later files of the last run, and then the later runs of the timeline.
    pub(super) fn extend(&self, index: &mut Index, store: &Store) -> Result<(), ArchiveError> {
        let Some(last) = index.runs.last().map(|run| run.name.clone()) else { return Ok(()) };
        self.extend_run(index, store)?;
        let first = |run: &str| run.split('-').next().and_then(|it| it.parse::<u64>().ok());
        let names = self.runs.keys().map(|name| name.strip_suffix(MERGED).unwrap_or(name));
        for name in names.filter(|name| first(name) >= first(&last)).collect::<BTreeSet<_>>() {
            let is_known = |run: &Run| run.name.strip_suffix(MERGED).unwrap_or(&run.name) == name;
            // Up to 0.3.0, the name of a run did not tell its timeline.
            let may_be_own = !index.has_named(&last) && self.timelines.len() == 1;
            if index.runs.iter().any(is_known) || !(index.has_named(name) || may_be_own) {
                continue;
            }
            let (end, mut longer) = (last_entry(index, store)?, index.clone());
            longer.runs.push(Run { name: name.to_owned(), files: 0..0 });
            self.extend_run(&mut longer, store)?;
            // The late files of a deposed leader add nothing.
            let fits = index.has_named(name) || first(name) <= Some(end + 1);
            if fits && last_entry(&longer, store)? > end {
                *index = longer;
            }
        }
        Ok(())
    }

    fn extend_run(&self, index: &mut Index, store: &Store) -> Result<(), ArchiveError> {
        let last = |name: &str| self.runs.get(name).and_then(BTreeSet::last).copied();
        let run = index.runs.last().expect("the caller has seen it");
        let (piece, merged) = (last(&run.name), last(&format!("{}{MERGED}", run.name)));
        let group = |index: &Index| index.runs.last().map(|run| run.files.start / PIECES_MAX);
        // A stray number must not make a run of millions of files.
        let reach = group(index).unwrap_or(0).saturating_add(u16::MAX.into());
        let newest = piece.map(|piece| piece / PIECES_MAX).max(merged).filter(|it| *it < reach);
        while group(index) < newest {
            index.merge_pieces();
        }
        if let Some((run, piece)) = index.runs.last_mut().zip(piece).filter(|_| newest.is_some()) {
            run.files.end = run.files.end.max(piece.saturating_add(1));
        }
        if merged == group(index) {
            // After a merge that failed, the pieces go further than their merged file.
            let mut whole = index.clone();
            whole.merge_pieces();
            if last_entry(&whole, store)? >= last_entry(index, store)? {
                *index = whole;
            }
        }
        Ok(())
    }
}

/// The last entry in the last file that can be read.
fn last_entry(index: &Index, store: &Store) -> Result<u64, ArchiveError> {
    for position in (0..index.file_count()).rev() {
        if let Ok(file) = store.summary(index, position)? {
            return Ok(file.last);
        }
    }
    Ok(index.expired)
}
