//! Says which timeline counts before and after a takeover.
//!
//! The two sides of a takeover overlap in time. The survivor may have lagged, and the other side
//! may have gone on writing. They share the entries up to some point, and then use the same numbers
//! for different entries.

use std::collections::BTreeSet;

use super::index::is_name;
use super::moment::Moment;
use super::reader::Archive;
use super::store::ArchiveError;
use crate::raft::EntryId;

/// The timeline for which an earlier one stands in.
#[derive(Clone)]
pub(super) struct Heir {
    timeline: String,
    /// The last entry that is known to be the same in both.
    shared: u64,
}

/// The names of the timelines that have begun at `moment`, and are not replaced by then.
pub(super) fn in_force(all: &[&Archive], moment: Moment) -> Result<BTreeSet<String>, ArchiveError> {
    let mut begun = Vec::new();
    for one in all {
        match moment {
            Moment::At(at) if !one.has_begun(at, all)? => {}
            _ => begun.push(*one),
        }
    }
    // An entry's number does not tell the side.
    let counts = |one: &&&Archive| {
        matches!(moment, Moment::Before(_)) || !begun.iter().any(|other| other.replaces(one))
    };
    Ok(begun.iter().filter(counts).map(|one| one.timeline().to_owned()).collect())
}

impl Archive {
    fn replaces(&self, other: &Self) -> bool {
        let mut replaced = self.index.takeover.iter().flat_map(|takeover| &takeover.replaces);
        replaced.any(|cluster| other.cluster() == Some(cluster))
    }

    /// Whether it answers for the time `at`. Before its takeover, it does so only if its first copy
    /// has all that the others have. That copy may hold writes that they never archived.
    fn has_begun(&self, at: i64, all: &[&Self]) -> Result<bool, ArchiveError> {
        if self.index.takeover.as_ref().is_none_or(|takeover| takeover.unix_ms <= at) {
            return Ok(true);
        }
        let first = self.first().time;
        for old in all.iter().filter(|old| self.replaces(old)) {
            if at < first || old.last_time()? > first {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Turns to the timeline from before a takeover, if only that has the state after `entry`.
    /// Fails if it is not known to be the same state on both sides.
    pub(crate) fn or_ancestor(self, entry: u64) -> Result<Self, ArchiveError> {
        let takeovers = self.index.takeover.as_ref().map_or(0, |it| it.replaces.len());
        let mut found = self.clone();
        for _ in 0..takeovers {
            if entry >= found.first().entry {
                break;
            }
            let Some((mut parent, last)) = found.parent()? else { break };
            let end = parent.catch_up()?;
            if entry > end {
                break;
            }
            let shared = parent.shared_with(last, end)?.min(found.last_shared());
            if entry > shared {
                return Err(ArchiveError::Usage(format!(
                    "that moment is before the first copy since a takeover. The timeline from \
                     before has that number, but this cluster may never have had its entry. To use \
                     it on purpose, add --timeline={}. The oldest state since the takeover is {}",
                    parent.timeline(),
                    found.way_to(found.first())
                )));
            }
            let heir = Some(Heir { timeline: self.timeline().to_owned(), shared });
            found = Self { heir, has_rivals: self.has_rivals, ..parent };
        }
        Ok(found)
    }

    /// The timeline before its takeover, and the last entry that the survivor had.
    fn parent(&self) -> Result<Option<(Self, EntryId)>, ArchiveError> {
        let Some(takeover) = &self.index.takeover else { return Ok(None) };
        let Some(name) = takeover.parent.as_ref().filter(|it| is_name(it)) else { return Ok(None) };
        let index = self.store.index(name)?.ok().filter(|index| !index.bases.is_empty());
        let last = EntryId { term: takeover.last.0, index: takeover.last.1 };
        Ok(index.map(|index| (Self::new(&self.store, index, &self.stop), last)))
    }

    /// The last entry up to `end` that a log with this last entry is known to have too, or 0. Two
    /// logs that have an entry with the same term and index are equal up to it.
    fn shared_with(&self, last: EntryId, end: u64) -> Result<u64, ArchiveError> {
        let EntryId { term, index: last } = last;
        let entries = self.after(last.min(end).saturating_sub(1))?.next()?;
        let logged = entries.and_then(|entries| Some(entries.ok()?.first()?.id));
        let copied = self.index.bases.iter().map(|base| base.start.standing.applied);
        let shared = copied.chain(logged).filter(|id| id.term == term && id.index <= last);
        Ok(shared.map(|id| id.index).max().unwrap_or(0))
    }

    /// The timeline that was asked for. It differs from [`Self::timeline`] for an ancestor.
    pub(crate) fn stands_for(&self) -> &str {
        self.heir.as_ref().map_or(self.timeline(), |heir| &heir.timeline)
    }

    /// The last entry that it can give for the timeline that it [stands for](Self::stands_for).
    pub(crate) fn last_shared(&self) -> u64 {
        self.heir.as_ref().map_or(u64::MAX, |heir| heir.shared)
    }
}
