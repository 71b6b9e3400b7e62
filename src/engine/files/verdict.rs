//! Decides whether a copy of the database may be deleted or overwritten. This module does no I/O.
//!
//! All code that overwrites or removes a backup, a mirror (a SQLite file that a client keeps up to
//! date) or a node's data checks here first. A copy may be removed only if it is an *ancestor* of
//! the state that replaces it, meaning that the state contains all of its writes.
//!
//! Terms and indexes can repeat after a disk image is restored, so the decision compares *term
//! ranges*: the changes of one term, identified by a random id (see `engine::files::lineage`). For
//! example, a copy that ends at term 3, id `b`, index 20 is an ancestor of a state with the range
//! `3:b:30`, but not of a state with `3:c:50`.

use super::lineage::{Ancestor, Lineage, TermRange};
use crate::replication::raft::EntryId;

/// The relation of a copy to the state that would replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyVerdict {
    /// The state has all writes of the copy.
    Ancestor,
    /// The copy has a write that the state does not have.
    Ahead,
    /// The copy belongs to another cluster.
    Foreign,
    /// The lineages do not contain enough information to decide.
    Unknown,
}

impl CopyVerdict {
    /// Evaluates a copy by its last term range, against the `known` ranges of the same cluster. If
    /// ids are missing, compatible terms and indexes yield `Ancestor`, or `Unknown` if `needs_ids`
    /// is set.
    pub(crate) fn evaluate(copy: TermRange, known: &[TermRange], needs_ids: bool) -> Self {
        let by_numbers = if needs_ids { Self::Unknown } else { Self::Ancestor };
        let mut fitting = known.iter().filter(|range| range.has(&copy));
        if known.is_empty() {
            Self::Unknown
        } else if known.iter().all(|range| range.last < copy.last) {
            Self::Ahead
        } else if known.iter().all(|range| range.term > copy.term) {
            by_numbers
        } else if fitting.clone().next().is_none() {
            Self::Ahead
        } else if fitting.any(|range| range.id != 0 && copy.id != 0 || range.last == copy.last) {
            Self::Ancestor
        } else {
            by_numbers
        }
    }
}

/// Identifies the data of a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataVersion {
    /// Empty for a file without metadata.
    pub(crate) cluster: String,
    /// The last entry that changed the data.
    pub(crate) changed: EntryId,
    /// The random seed of that entry.
    seed: Option<u64>,
    pub(crate) lineage: Lineage,
}

impl DataVersion {
    /// Builds the tag of the state after the change `changed`. A `seed` of 0 is unknown.
    pub(crate) fn tag(cluster: &str, changed: EntryId, seed: u64) -> String {
        let EntryId { term, index } = changed;
        if seed == 0 {
            format!("{cluster}-{term}-{index}")
        } else {
            format!("{cluster}-{term}-{index}.{seed:016x}")
        }
    }

    /// Builds the tag for the backups of a plain SQLite file, each of which may replace the others.
    pub(crate) fn tag_for_series(name: &str) -> String {
        Self::tag(name, EntryId { term: 1, index: 1 }, 0)
    }

    /// Parses a tag, which is `CLUSTER-TERM-INDEX.SEED`.
    pub(crate) fn from_tag(tag: &str, lineage: &Lineage) -> Option<Self> {
        let mut parts = tag.rsplitn(3, '-');
        let mut entry = parts.next()?.split('.');
        let index = entry.next()?.parse().ok()?;
        let seed = entry.next().and_then(|seed| u64::from_str_radix(seed, 16).ok());
        let changed = EntryId { term: parts.next()?.parse().ok()?, index };
        Some(Self { seed, ..Self::at(parts.next()?, changed, lineage) })
    }

    /// Parses the `ETag` of a backup, which is a tag followed by the format. Any other `ETag`
    /// yields a version without a cluster.
    pub(crate) fn from_etag(etag: &str, lineage: &Lineage) -> Self {
        let quoted = etag.trim_prefix("W/").strip_prefix('"');
        let bare = quoted.and_then(|rest| rest.strip_suffix('"')).unwrap_or_default();
        let mut starts = std::iter::successors(Some(bare), |tag| Some(tag.rsplit_once('-')?.0));
        let parsed = starts.find_map(|tag| Self::from_tag(tag, lineage));
        parsed.filter(|version| !version.cluster.is_empty()).unwrap_or_default()
    }

    pub(crate) fn at(cluster: &str, changed: EntryId, lineage: &Lineage) -> Self {
        let lineage = lineage.clone().up_to(changed);
        Self { cluster: cluster.to_owned(), changed, seed: None, lineage }
    }

    /// The state at the end of a lineage.
    pub(crate) fn at_end(cluster: &str, lineage: &Lineage) -> Self {
        let TermRange { term, last, .. } = lineage.term_ranges.last().copied().unwrap_or_default();
        Self::at(cluster, EntryId { term, index: last }, lineage)
    }

    /// The earlier state of the same timeline as of `entry`, which need not have changed data.
    pub(crate) fn back_to(&self, entry: u64) -> Self {
        if entry >= self.changed.index {
            return self.clone();
        }
        let term_range =
            self.lineage.term_ranges.iter().find(|term_range| term_range.last >= entry);
        let term = term_range.map_or(self.changed.term, |term_range| term_range.term);
        Self::at(&self.cluster, EntryId { term, index: entry }, &self.lineage)
    }

    /// The last term range of this state. Its id is 0 (unknown) if the lineage has no ranges.
    pub(crate) fn term_range(&self) -> TermRange {
        let unnamed = TermRange { term: self.changed.term, id: 0, last: self.changed.index };
        self.lineage.term_ranges.last().copied().unwrap_or(unnamed)
    }

    /// The term ranges of this state's cluster, newest first.
    pub(crate) fn term_ranges(&self) -> impl Iterator<Item = TermRange> {
        [self.term_range()]
            .into_iter()
            .chain(self.lineage.term_ranges.iter().rev().skip(1).copied())
    }

    /// The sources (term ranges whose writes were loaded) that a database gains by loading this
    /// state: the last term range, this state's sources, and then the earlier term ranges. Ranges
    /// without an id are omitted, because they identify nothing.
    pub(crate) fn as_sources(&self) -> impl Iterator<Item = Ancestor> {
        let with_ids = self.term_ranges().filter(|range| range.id != 0);
        let mut ranges = with_ids.map(|range| Ancestor::source(&self.cluster, range));
        ranges.next().into_iter().chain(self.lineage.sources()).chain(ranges)
    }

    /// The relation of `copy` to this state.
    pub(crate) fn verdict_on(&self, copy: &Self) -> CopyVerdict {
        if self.has_loaded(&copy.cluster, copy.term_range()) {
            return CopyVerdict::Ancestor;
        }
        if self.cluster != copy.cluster {
            let have_clusters = !self.cluster.is_empty() && !copy.cluster.is_empty();
            return if have_clusters { CopyVerdict::Foreign } else { CopyVerdict::Unknown };
        }
        if self.changed == copy.changed && self.seed.zip(copy.seed).is_some_and(|(a, b)| a != b) {
            return CopyVerdict::Ahead;
        }
        // If neither side has ids, nothing can be verified. Trust the indexes then, so that the
        // copies from such a server do not accumulate forever.
        let has_ids = self.term_range().id != 0 || copy.term_range().id != 0;
        CopyVerdict::evaluate(copy.term_range(), &Vec::from_iter(self.term_ranges()), has_ids)
    }

    /// Whether `old` is an ancestor on the same timeline. See [`CopyVerdict::evaluate`] for
    /// `needs_ids`.
    pub(crate) fn continues(&self, old: &Self, needs_ids: bool) -> bool {
        self.cluster == old.cluster && self.includes(old.term_range(), needs_ids)
    }

    pub(crate) fn includes(&self, term_range: TermRange, needs_ids: bool) -> bool {
        let known = Vec::from_iter(self.term_ranges());
        CopyVerdict::evaluate(term_range, &known, needs_ids) == CopyVerdict::Ancestor
    }

    /// Whether a restore has loaded all writes of `cluster` up to `end` into this state.
    pub(crate) fn has_loaded(&self, cluster: &str, end: TermRange) -> bool {
        let mut sources = self.lineage.ancestors.iter().filter_map(Ancestor::as_source);
        sources.any(|(name, loaded)| name == cluster && (end.last == 0 || loaded.has(&end)))
    }
}

#[cfg(test)]
mod tests {
    use super::CopyVerdict::{Ahead, Ancestor, Foreign, Unknown};
    use super::{DataVersion, Lineage};

    fn version(text: &str) -> DataVersion {
        let (tag, lineage) = text.split_once(' ').unwrap_or((text, ""));
        DataVersion::from_tag(tag, &Lineage::parse(lineage)).unwrap_or_default()
    }

    #[test]
    fn a_copy_is_an_ancestor_only_if_the_state_has_its_writes() {
        let copy = "c-3-20 2:a:9,3:b:20";
        for (case, copy, state, expected) in [
            ("unchanged", copy, copy, Ancestor),
            ("a failover", copy, "c-4-50 2:a:9,3:b:30,4:c:50", Ancestor),
            ("an idle image", copy, "c-2-9 2:a:9", Ahead),
            ("an image that uses the term again", copy, "c-3-50 2:a:9,3:c:50", Ahead),
            ("an image from within the term", copy, "c-4-50 2:a:9,3:b:19,4:c:50", Ahead),
            ("restored", copy, "c-3-12 2:a:9,3:c:12,from-c:3:b:20", Ancestor),
            ("restored in part", copy, "c-3-12 2:a:9,3:c:12,from-c:3:b:19", Ahead),
            ("only given up", copy, "c-3-12 2:a:9,3:c:12,c:3:b:20", Ahead),
            ("a lost disk", copy, "d-3-50 3:b:50", Foreign),
            ("a short lineage", copy, "c-300-900 300:d:900", Unknown),
            ("another program", copy, "", Unknown),
            ("the copy has no id", "c-3-20", "c-3-50 3:c:50", Unknown),
            ("it ends its term", "c-3-20", "c-4-50 3:b:20,4:c:50", Ancestor),
            ("another seed", "c-3-20.1", "c-3-20.2 3:c:20", Ahead),
            ("no ids, later", "c-3-20", "c-4-50", Ancestor),
            ("no ids, earlier", "c-3-20", "c-4-12", Ahead),
            ("no tags", "", "", Ancestor),
        ] {
            assert_eq!(version(state).verdict_on(&version(copy)), expected, "{case}");
        }
    }

    fn cluster_in(etag: &str) -> String {
        DataVersion::from_etag(etag, &Lineage::default()).cluster
    }

    #[test]
    fn the_cluster_is_found_in_tags_of_every_form() {
        for tag in [
            "\"c0-ffee-2-17\"",
            "\"c0-ffee-2-17.5f3a\"",
            "\"c0-ffee-2-17-binary\"",
            "\"c0-ffee-2-17.5f3a-delete-gzip\"",
            "\"c0-ffee-2-17-sql-12345678\"",
            "\"c0-ffee-2-17-sql-12345678.3.51.3\"",
            "W/\"c0-ffee-2-17-sql-12345678-gzip\"",
        ] {
            assert_eq!(cluster_in(tag), "c0-ffee", "{tag}");
        }
        assert_eq!(cluster_in("\"7-8-2-17-binary\""), "7-8");
    }

    #[test]
    fn foreign_tags_yield_no_cluster() {
        for tag in ["", "\"", "\"\"", "\"5f3a\"", "\"2-17\"", "\"-2-17\"", "c-2-17", "\"c-2-x\""] {
            assert_eq!(cluster_in(tag), "", "{tag}");
        }
    }
}
