//! Opens the timeline from before a takeover, to restore entries that are older than the new
//! timeline's first backup.
//!
//! A *takeover* is a manual failover, in which one surviving node becomes a new cluster with a new
//! timeline. The two sides overlap in time: the survivor may have lagged, and the other side may
//! have continued to write. They share the entries up to some point, and after that use the same
//! numbers for different entries. The old timeline may therefore be used only for entries that are
//! known to be shared.

use super::reader::Archive;
use super::store::ArchiveError;
use crate::recovery::restore::format::index::is_name;
use crate::replication::raft::EntryId;

/// The archive of a timeline from before a takeover.
pub(in crate::recovery::restore) struct ParentArchive {
    pub(in crate::recovery::restore) archive: Archive,
    /// The archive that began with that takeover.
    child: Archive,
}

impl ParentArchive {
    /// Follows the takeovers backwards from `requested` while `entry` is before the first backup,
    /// and returns the last archive reached. It stops at one that is not known to share the entry.
    pub(in crate::recovery::restore) fn open(
        requested: &Archive,
        entry: u64,
    ) -> Result<Option<Self>, ArchiveError> {
        let takeovers =
            requested.index.takeover.as_ref().map_or(0, |takeover| takeover.replaces.len());
        let mut oldest: Option<Self> = None;
        for _ in 0..takeovers {
            let child = oldest.as_ref().map_or(requested, |parent| &parent.archive);
            if entry >= child.first().entry || entry > child.last_shared() {
                break;
            }
            let Some((mut archive, last)) = parent_of(child)? else { break };
            let end = archive.catch_up()?;
            if entry > end {
                break;
            }
            let shared = shared_with(&archive, last, end)?.min(child.last_shared());
            archive.stand_in_for(requested.timeline(), shared);
            oldest = Some(Self { archive, child: child.clone() });
        }
        Ok(oldest)
    }

    /// The error for an entry that may differ between the two timelines.
    pub(in crate::recovery::restore) fn not_shared(&self) -> ArchiveError {
        ArchiveError::Usage(format!(
            "that point in time is before the first backup since a takeover. The earlier timeline \
             has an entry with that number, but this cluster may never have had it. To use it \
             anyway, add --timeline={}. The oldest state since the takeover is {}",
            self.archive.timeline(),
            self.child.hint_for(self.child.first())
        ))
    }
}

/// Returns the timeline from before this one's takeover, and the last entry that the survivor
/// had.
fn parent_of(archive: &Archive) -> Result<Option<(Archive, EntryId)>, ArchiveError> {
    let Some(takeover) = &archive.index.takeover else { return Ok(None) };
    let Some(name) = takeover.parent.as_ref().filter(|name| is_name(name)) else {
        return Ok(None);
    };
    let index = archive.store.index_or_rebuilt(name)?.ok().filter(|index| !index.bases.is_empty());
    let last = EntryId { term: takeover.last.0, index: takeover.last.1 };
    Ok(index.map(|index| (Archive::new(&archive.store, index, &archive.stop), last)))
}

/// Returns the last entry up to `end` that this archive is known to share with a log that ends
/// at `last`, or 0. Two Raft logs that have an entry with the same term and index are equal up
/// to that entry.
fn shared_with(archive: &Archive, last: EntryId, end: u64) -> Result<u64, ArchiveError> {
    let EntryId { term, index: last } = last;
    let entries = archive.after(last.min(end).saturating_sub(1))?.next()?;
    let logged = entries.and_then(|entries| Some(entries.ok()?.first()?.id));
    let backed_up = archive.index.bases.iter().map(|base| base.start.applied_state.applied);
    let shared = backed_up.chain(logged).filter(|id| id.term == term && id.index <= last);
    Ok(shared.map(|id| id.index).max().unwrap_or(0))
}
