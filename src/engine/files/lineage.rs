//! The lineage of a database: which earlier states it descends from. Restores and the retention of
//! backups use it to decide whether one state contains all writes of another.
//!
//! Terms and indexes cannot decide that alone, because they repeat after a data directory is
//! restored from a disk image. However, such a restore always begins a new term, and the first
//! change of each term has a random seed. The changes of one term form a *term range*, whose id is
//! that seed. A load (replacing the database with a file) adds the *ancestors* that its file was
//! made from.
//!
//! The text form of a lineage is a comma-separated list of words:
//!
//! | word | meaning |
//! |---|---|
//! | `born` | the lineage has been kept since the cluster's first change |
//! | `TERM:ID:LAST` | a term range of this cluster, with its last index |
//! | `CLUSTER:TERM:ID:LAST` | a term range that was inherited through a load |
//! | `alive-CLUSTER:0:0:TIME` | the last time at which a restore knew that cluster to be running |
//! | `from-CLUSTER:TERM:ID:ENTRY` | the last load installed that cluster's state as of this entry |
//! | `end-TIMELINE:0:0:DIGEST` | a restore covers that whole archive while it has this digest |
//! | `chosen-TIMELINE:0:0:0` | the restore at startup was told to use this timeline |
//! | `loaded-INDEX` | all changes were loads; the last, at INDEX, loaded the first ancestor |
//! | `NAME:TIME` | a file was loaded at TIME; NAME is its cluster, or a prefix of its SHA-256 |
//!
//! The text is stored as a key in the JSON of [`AppliedState::membership`]. Every release stores
//! that string, sends it along with a database, and ignores keys that it does not know.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::mark::AppliedState;
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

/// Enough for more than half a year of daily restarts. A term range needs about 18 bytes in each
/// checkpoint record (`Mark`), and in each backup's record in a target's catalogue.
const TERM_RANGES_MAX: usize = 200;

/// The text of this many ancestors fits in an extended attribute of a file. Older ancestors can be
/// found through the newer ones.
const ANCESTORS_MAX: usize = 80;

/// Prefix of an `Ancestor::Alive`. The word has the form of a term range, so that release 0.4.0
/// preserves it.
const ALIVE: &str = "alive-";

/// Prefix of a *source*: a term range whose writes up to an entry were actually loaded, and not
/// merely superseded. The word has the form of any other term range, so that release 0.4.0
/// preserves it.
const SOURCE: &str = "from-";

/// This and `CHOICE` are the prefixes of *notes*, which record how a restore was made. A later
/// restore does not inherit them.
const LOG_END: &str = "end-";
const CHOICE: &str = "chosen-";

/// Replaces the time in a `NAME:TIME` word to record that an ancestor took over from the cluster
/// NAME (a manual failover).
const TAKEOVER: i64 = i64::MAX;

/// The maximum number of sources that a restored database lists. Each source has itself listed the
/// earlier ones.
pub(crate) const SOURCES_MAX: usize = 16;

/// The HTTP header that carries the lineage of a backup.
pub(crate) const HEADER: &str = "X-QUORLITE-LINEAGE";

/// This many term ranges plus the sources fit in the 4 KiB that nginx allows for response headers.
const HEADER_TERM_RANGES_MAX: usize = 100;

const LOADED: &str = "loaded-";

/// The start of a membership's JSON if it has a lineage, which is always the first key.
const KEY: &str = "{\"lineage\":\"";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// False if the cluster was created by an older release, which may have restored it from
    /// another cluster.
    pub(crate) is_kept_from_start: bool,
    /// Oldest first. The range of term 0 represents the empty database.
    pub(crate) term_ranges: Vec<TermRange>,
    /// Newest first.
    pub(crate) ancestors: Vec<Ancestor>,
    /// The index of the last load, as long as the cluster has had no other writes.
    pub(crate) only_loaded: Option<u64>,
}

/// The changes made in one term, up to the entry with index `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("{term}:{id:x}:{last}")]
pub(crate) struct TermRange {
    pub(crate) term: u64,
    /// The random id, or 0 if it is unknown.
    pub(crate) id: u32,
    pub(crate) last: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ancestor {
    /// A term range of the named cluster. Sources and notes use this variant too, with a prefix on
    /// the name.
    TermRange(String, TermRange),
    /// A file with this name was loaded at this time, in milliseconds since 1970.
    File(String, i64),
    /// A restore knew that the named cluster was running at this time.
    Alive(String, u64),
}

impl Ancestor {
    pub(crate) fn source(cluster: &str, loaded: TermRange) -> Self {
        Self::TermRange(format!("{SOURCE}{cluster}"), loaded)
    }

    pub(crate) fn takeover(cluster: &str) -> Self {
        Self::File(cluster.to_owned(), TAKEOVER)
    }

    pub(crate) fn is_takeover(&self) -> bool {
        matches!(self, Self::File(_, TAKEOVER))
    }

    pub(crate) fn log_end(timeline: &str, digest: u64) -> Self {
        Self::TermRange(format!("{LOG_END}{timeline}"), TermRange { term: 0, id: 0, last: digest })
    }

    /// The timeline and the digest of a [`Self::log_end`].
    pub(crate) fn as_log_end(&self) -> Option<(&str, u64)> {
        let Self::TermRange(name, range) = self else { return None };
        Some((name.strip_prefix(LOG_END)?, range.last))
    }

    pub(crate) fn choice(timeline: &str) -> Self {
        Self::TermRange(format!("{CHOICE}{timeline}"), TermRange::default())
    }

    pub(crate) fn is_note(&self) -> bool {
        matches!(self, Self::TermRange(name, _) if name.starts_with(LOG_END) || name.starts_with(CHOICE))
    }

    /// The cluster and the term range, if it is a source.
    pub(crate) fn as_source(&self) -> Option<(&str, &TermRange)> {
        let Self::TermRange(name, range) = self else { return None };
        Some((name.strip_prefix(SOURCE)?, range))
    }

    /// Whether `self` implies `other`, so that `other` need not be stored.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::TermRange(cluster, range), Self::TermRange(name, other)) => {
                cluster == name && range.id == other.id && range.has(other)
            }
            (Self::Alive(cluster, time), Self::Alive(name, other)) => {
                cluster == name && time >= other
            }
            _ => self == other,
        }
    }
}

impl Lineage {
    /// Parses the text form, ignoring words that it does not understand.
    pub(crate) fn parse(text: &str) -> Self {
        let mut lineage = Self::default();
        let term_range = |term: &str, id, last: &str| {
            let (term, last) = (term.parse().ok()?, last.parse().ok()?);
            Some(TermRange { term, id: u32::from_str_radix(id, 16).ok()?, last })
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":-".contains(&byte);
        for word in text.split(',').filter(|word| word.bytes().all(is_plain)) {
            let ancestor = match word.split(':').collect::<Vec<_>>()[..] {
                [name, time] => time.parse().ok().map(|time| Ancestor::File(name.into(), time)),
                [name, term, id, last] => match name.strip_prefix(ALIVE) {
                    Some(cluster) => {
                        last.parse().ok().map(|at| Ancestor::Alive(cluster.into(), at))
                    }
                    None => term_range(term, id, last)
                        .map(|range| Ancestor::TermRange(name.into(), range)),
                },
                [term, id, last] => {
                    lineage.term_ranges.extend(term_range(term, id, last));
                    None
                }
                _ => None,
            };
            if let Some(index) = word.strip_prefix(LOADED) {
                lineage.only_loaded = index.parse().ok();
            }
            lineage.is_kept_from_start |= word == "born";
            lineage.ancestors.extend(ancestor);
        }
        lineage
    }

    /// Parses the lineage in the `ETag` of a response to a mirror (a SQLite file that a client
    /// keeps up to date).
    pub(crate) fn in_etag(etag: &str) -> Option<Self> {
        etag.split('"').nth(1).map(Self::parse)
    }

    /// Keeps only what a client needs to evaluate its backups: the newest term ranges and sources.
    pub(crate) fn for_header(self) -> Self {
        let Self { mut term_ranges, mut ancestors, .. } = self;
        term_ranges.drain(..term_ranges.len().saturating_sub(HEADER_TERM_RANGES_MAX));
        ancestors.retain(|ancestor| ancestor.as_source().is_some());
        ancestors.truncate(SOURCES_MAX);
        Self { term_ranges, ancestors, ..Self::default() }
    }

    /// The lineage as it was when `changed` was the last change. It has no term ranges if an older
    /// release applied that entry.
    pub(crate) fn up_to(mut self, changed: EntryId) -> Self {
        self.only_loaded.take_if(|load| *load != changed.index);
        self.term_ranges.retain(|term_range| term_range.term <= changed.term);
        match self.term_ranges.last_mut() {
            Some(last) if last.term == changed.term => last.last = changed.index,
            _ => self.term_ranges.clear(),
        }
        self
    }

    /// Splits a [`AppliedState::membership`] into its lineage and the remaining JSON, without the
    /// opening brace.
    pub(crate) fn split(membership: &str) -> (Self, &str) {
        let parts = membership.strip_prefix(KEY).and_then(|rest| rest.split_once("\","));
        let (text, rest) = parts.unwrap_or(("", membership.strip_prefix('{').unwrap_or_default()));
        (Self::parse(text), rest)
    }

    /// Records that the change `id` follows the change `before`.
    pub(crate) fn change(&mut self, before: EntryId, id: EntryId, seed: u64) {
        if id.term == before.term {
            return;
        }
        *self = std::mem::take(self).up_to(before);
        if before.index == 0 {
            (self.is_kept_from_start, self.term_ranges) = (true, Vec::new());
        }
        if self.term_ranges.is_empty() {
            self.term_ranges.push(TermRange { term: before.term, id: 0, last: before.index });
        }
        // The id is the top 24 bits of the seed.
        let random = u32::try_from(seed >> 40).unwrap_or_default();
        self.term_ranges.push(TermRange { term: id.term, id: random, last: id.index });
        self.term_ranges.drain(..self.term_ranges.len().saturating_sub(TERM_RANGES_MAX));
    }

    /// Prepends `ancestors` to the existing ones, without duplicates.
    pub(crate) fn add_ancestors(&mut self, ancestors: Vec<Ancestor>) {
        let has_range = |other: &TermRange| self.term_ranges.iter().any(|range| range.has(other));
        let mut all: Vec<Ancestor> = Vec::new();
        for ancestor in ancestors.into_iter().chain(std::mem::take(&mut self.ancestors)) {
            let is_local = matches!(&ancestor, Ancestor::TermRange(_, range) if range.id != 0 && has_range(range));
            let is_known = all.iter().any(|known| known.covers(&ancestor));
            if !is_local && !is_known && all.len() < ANCESTORS_MAX {
                all.push(ancestor);
            }
        }
        self.ancestors = all;
    }

    /// Inserts `notes` after the first ancestor, which identifies the loaded state.
    pub(crate) fn add_notes(&mut self, notes: impl IntoIterator<Item = Ancestor>) {
        if let Some(loaded) = self.ancestors.first().cloned() {
            self.add_ancestors([loaded].into_iter().chain(notes).collect());
        }
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = Ancestor> {
        self.ancestors.iter().filter(|ancestor| ancestor.as_source().is_some()).cloned()
    }

    /// Removes all sources. A source permits the deletion of backups, so it must not outlive the
    /// rows that it represents.
    pub(crate) fn drop_sources(&mut self) {
        self.ancestors.retain(|ancestor| ancestor.as_source().is_none());
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl TermRange {
    /// Whether this range contains all changes of `other`. An unknown id matches any id.
    pub(crate) fn has(&self, other: &Self) -> bool {
        let is_same = self.id == other.id || self.id == 0 || other.id == 0;
        self.term == other.term && is_same && other.last <= self.last
    }
}

impl AppliedState {
    pub(crate) fn lineage(&self) -> Lineage {
        Lineage::split(&self.membership).0.up_to(self.changed)
    }

    /// Applies `edit` to the stored lineage. If `membership` is given, it replaces the rest of the
    /// JSON.
    fn edit_lineage(&mut self, membership: Option<&str>, edit: impl FnOnce(&mut Lineage)) {
        let (mut lineage, rest) = Lineage::split(&self.membership);
        edit(&mut lineage);
        let rest = membership.map_or(rest, |text| Lineage::split(text).1);
        if rest.starts_with('"') && !lineage.is_empty() {
            self.membership = format!("{KEY}{lineage}\",{rest}");
        } else if let Some(text) = membership {
            text.clone_into(&mut self.membership);
        }
    }

    /// Replaces the members with the body of a membership entry, and keeps the lineage, the
    /// leaderships and the cluster state.
    pub(crate) fn set_membership(&mut self, membership: &str) {
        let (state, history) = (self.cluster_state(), self.history_text().map(str::to_owned));
        self.edit_lineage(Some(membership), |_| ());
        self.set_history_text(history.as_deref());
        if !planted(InjectedBug::MembersDropState) {
            self.set_cluster_state(&state);
        }
    }

    /// Advances to the entry `id`. `changes` is whether that entry changes data.
    pub(crate) fn advance(&mut self, id: EntryId, stamp: Option<Stamp>, changes: bool) {
        self.applied = id;
        if changes {
            self.record_change(id, stamp.map_or(0, |stamp| stamp.seed));
        }
        if let Some(stamp) = stamp {
            // Follow the leader's clock, which may be set back.
            self.clock = stamp.unix_milliseconds;
        }
    }

    /// Makes `id` the last entry that changed data.
    pub(crate) fn record_change(&mut self, id: EntryId, seed: u64) {
        let before = self.changed;
        if id.term != before.term {
            self.edit_lineage(None, |lineage| lineage.change(before, id, seed));
        }
        (self.changed, self.changed_seed) = (id, seed);
    }

    /// The applied state after an entry that changes data.
    pub(crate) fn after_change(mut self, id: EntryId, stamp: Stamp) -> Self {
        self.record_change(id, stamp.seed);
        Self { applied: id, clock: stamp.unix_milliseconds, ..self }
    }

    /// The applied state after the load of a file whose lineage is `origin`.
    pub(crate) fn after_load(self, id: EntryId, stamp: Stamp, origin: &str) -> Self {
        let has_written = self.changed.index > 0 && self.lineage().only_loaded.is_none();
        let mut after = self.after_change(id, stamp);
        after.record_load(origin);
        let loaded = Lineage::parse(origin).ancestors.into_iter().next();
        after.edit_lineage(None, |lineage| {
            if !has_written && loaded.is_some() && lineage.ancestors.first() == loaded.as_ref() {
                lineage.only_loaded = Some(id.index);
            }
        });
        after
    }

    /// Adds the ancestors in `origin`, the lineage of a loaded file, and drops the sources of
    /// earlier loads.
    fn record_load(&mut self, origin: &str) {
        let (given, changed) = (Lineage::parse(origin).ancestors, self.changed);
        let (files, term_ranges): (Vec<_>, _) =
            given.into_iter().partition(|ancestor| matches!(ancestor, Ancestor::File(..)));
        self.edit_lineage(None, |lineage| {
            *lineage = std::mem::take(lineage).up_to(changed);
            lineage.drop_sources();
            // File ancestors come last, so that frequent loads do not evict what a restore has
            // recorded.
            lineage.ancestors.extend(files);
            lineage.add_ancestors(term_ranges);
        });
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ancestors = self.ancestors.iter().map(|ancestor| match ancestor {
            Ancestor::TermRange(cluster, term_range) => format!("{cluster}:{term_range}"),
            Ancestor::File(name, time) => format!("{name}:{time}"),
            Ancestor::Alive(cluster, time) => format!("{ALIVE}{cluster}:0:0:{time}"),
        });
        let words = self.is_kept_from_start.then(|| "born".to_owned()).into_iter();
        let words = words.chain(self.only_loaded.map(|index| format!("{LOADED}{index}")));
        let words = words.chain(self.term_ranges.iter().map(TermRange::to_string)).chain(ancestors);
        f.write_str(&words.collect::<Vec<_>>().join(","))
    }
}

impl Serialize for Lineage {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Lineage {
    fn deserialize<D: Deserializer<'de>>(field: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(field)?;
        Ok(Self::parse(value.as_str().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(changes: &[(u64, u64)]) -> AppliedState {
        let mut applied_state = AppliedState::default();
        applied_state.set_membership(r#"{"cluster":"c"}"#);
        for (term, index) in changes {
            applied_state
                .record_change(EntryId { term: *term, index: *index }, (index + 160) << 40);
        }
        applied_state
    }

    #[test]
    fn each_term_with_a_change_is_a_term_range() {
        let mut applied_state = changed(&[(2, 3), (2, 5), (4, 9), (4, 10)]);
        applied_state.set_membership(r#"{"cluster":"d"}"#);
        assert_eq!(applied_state.lineage().to_string(), "born,0:0:0,2:a3:5,4:a9:10");
        let members: serde_json::Value = serde_json::from_str(&applied_state.membership).unwrap();
        assert_eq!(members["cluster"], "d");
        let many: Vec<_> = (1..300).map(|term| (term, term)).collect();
        assert_eq!(changed(&many).lineage().term_ranges.len(), TERM_RANGES_MAX);
    }

    #[test]
    fn entries_applied_by_an_older_release_reset_the_term_ranges() {
        let mut applied_state = changed(&[(2, 3)]);
        applied_state.changed = EntryId { term: 3, index: 7 };
        assert_eq!(applied_state.lineage().term_ranges, []);
        applied_state.record_change(EntryId { term: 5, index: 9 }, 1 << 40);
        assert_eq!(applied_state.lineage().to_string(), "born,3:0:7,5:1:9");
    }

    #[test]
    fn a_cluster_has_only_loaded_until_its_first_write() {
        let (entry, stamp) = (|index| EntryId { term: 2, index }, Stamp::default());
        let loaded = changed(&[]).after_load(entry(3), stamp, "a:2:b:7,alive-a:0:0:9");
        assert_eq!(loaded.lineage().to_string(), "born,loaded-3,0:0:0,2:0:3,a:2:b:7,alive-a:0:0:9");
        let again = loaded.after_load(entry(4), stamp, "a:2:b:8");
        assert_eq!(again.lineage().only_loaded, Some(4));
        let written = again.after_change(entry(5), stamp);
        assert_eq!(written.lineage().only_loaded, None);
        assert_eq!(written.after_load(entry(6), stamp, "a:2:b:9").lineage().only_loaded, None);
    }

    #[test]
    fn a_load_adds_only_what_is_new_and_harmless() {
        let mut applied_state = changed(&[(2, 3), (2, 4)]);
        applied_state.record_load("born,9:9:9,c:2:a3:3,old:2:bb:70,\"x:1,old:2:bb:70");
        (0..100).for_each(|time| applied_state.record_load(&format!("0123456789abcdef:{time}")));
        let text = applied_state.lineage().to_string();
        assert!(text.starts_with("born,0:0:0,2:a3:4,old:2:bb:70,0123456789abcdef:0,"), "{text}");
        assert_eq!(Lineage::parse(&text), applied_state.lineage());
        assert_eq!(applied_state.lineage().ancestors.len(), ANCESTORS_MAX);
    }
}
