//! The catalogue: a JSON file that is the only record of the copies (backups) at a target.
//!
//! A copy is recorded as begun before its first byte is sent, so that leftovers of a crash can be
//! found. It is recorded as taken once it is stored. Sequence numbers only grow, so the order of
//! copies never depends on a clock.
//!
//! Several clusters may share a target, after a restore into a new cluster or by mistake. Each
//! counts and removes only its own copies, and preserves the entries of the others while their
//! files exist. The copies from before a takeover are treated like those of another cluster.
//!
//! A takeover gives a cluster a new name. Its copies list the names that it has replaced, and
//! outrank all copies with those names, even later ones.
//!
//! # States of a copy
//!
//! | from | to | when | changed by |
//! |---|---|---|---|
//! | | begun | the name is recorded, before the upload | the leader |
//! | begun | taken | the file has its final name | the leader; after a crash the next leader, if the file matches no other entry |
//! | begun | forgotten | the upload failed | the leader; after a crash the next leader |
//! | taken | replaced | a newer copy of the same cluster took the name | the leader, confirmed by a majority |
//! | taken | set aside | another cluster needs the name | that cluster's leader |
//! | taken | removed | `keep` no longer retains it | the leader of its own cluster |
//! | taken | lost | the file is missing or changed, so a new copy is taken | the leader that notices |
//! | taken | forgotten | the file of another cluster is gone | the leader that notices |

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::archive::stored_start;
use crate::db::start::Start;
use crate::fields::lenient;

/// The version of the format.
const VERSION: u64 = 1;

/// The file. It is written with its keys sorted.
#[derive(Deserialize, Serialize)]
struct Stored {
    version: u64,
    #[serde(default, deserialize_with = "lenient")]
    sequence: u64,
    copies: Vec<Entry>,
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    place: Option<String>,
}

/// One copy. Only its name and number are needed, because a damaged catalogue loses all copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Entry {
    pub(super) name: String,
    /// One more than the highest earlier sequence number.
    pub(super) sequence: u64,
    /// Whether the upload has completed.
    #[serde(rename = "state", default, with = "state")]
    pub(super) is_taken: bool,
    /// Wall-clock time in milliseconds since 1970.
    #[serde(default, with = "rfc3339")]
    pub(super) taken_at: i64,
    #[serde(default, deserialize_with = "lenient")]
    pub(super) index: u64,
    #[serde(default, deserialize_with = "lenient")]
    pub(super) term: u64,
    /// Equal tags mean equal content.
    #[serde(default, deserialize_with = "lenient")]
    pub(super) tag: String,
    /// Size of the database; `stored_bytes` is the size of the stored file. 0 if unknown.
    #[serde(default, deserialize_with = "lenient")]
    pub(super) bytes: u64,
    #[serde(default, deserialize_with = "lenient")]
    pub(super) stored_bytes: u64,
    /// SHA-256 of the database; `stored_sha256` is that of the stored file.
    #[serde(default, deserialize_with = "lenient")]
    pub(super) sha256: Option<String>,
    #[serde(default, deserialize_with = "lenient")]
    pub(super) stored_sha256: Option<String>,
    /// Identifies this version of the stored file; `None` if the target does not tell.
    #[serde(rename = "mark", default, deserialize_with = "lenient")]
    pub(super) version: Option<String>,
    #[serde(rename = "verified", default, deserialize_with = "lenient")]
    pub(super) is_verified: bool,
    /// Row count of each table; empty if the copy is encrypted or was not verified.
    #[serde(default, deserialize_with = "row_counts")]
    pub(super) tables: BTreeMap<String, u64>,
    /// Name of the compression format.
    #[serde(default, deserialize_with = "lenient")]
    pub(super) packed: String,
    /// The beginning of each recipient's key. Empty if the copy is not encrypted.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Vec::is_empty")]
    pub(super) encrypted_to: Vec<String>,
    #[serde(flatten)]
    pub(super) log: Option<Log>,
    /// Taken outside the timetable, after a load or a gap. It does not count for `keep`.
    #[serde(rename = "extra", default, deserialize_with = "lenient")]
    pub(super) is_extra: bool,
    /// The clusters that this copy's cluster has replaced by takeovers.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Vec::is_empty")]
    pub(super) replaces: Vec<String>,
    /// A leader has found another file under its name.
    #[serde(rename = "broken", default, deserialize_with = "lenient")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_broken: bool,
}

/// Where the archive's log continues a copy.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Log {
    pub(super) timeline: String,
    #[serde(with = "stored_start")]
    pub(super) start: Start,
}

impl Entry {
    /// The index in the tag `CLUSTER-TERM-INDEX.SEED`.
    fn changed(&self) -> Option<u64> {
        self.tag.rsplit('-').next()?.split('.').next()?.parse().ok()
    }

    /// The name of the copy's cluster, from the tag `CLUSTER-TERM-INDEX`.
    pub(super) fn cluster(&self) -> &str {
        self.tag.rsplitn(3, '-').nth(2).unwrap_or_default()
    }

    /// Whether it belongs to one of the histories that takeovers have `replaced`.
    pub(super) fn is_before(&self, replaced: &[String]) -> bool {
        replaced.iter().any(|history| history == self.cluster())
    }
}

/// All copies at a target, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Catalogue {
    /// The highest sequence number ever assigned.
    pub(super) sequence: u64,
    pub(super) entries: Vec<Entry>,
    /// Entries of other clusters, filled by `of_cluster`.
    pub(super) others: Vec<Entry>,
    /// Identifies the target, if the catalogue is stored elsewhere.
    pub(super) place: Option<String>,
}

/// A copy to restore from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) cluster: String,
    /// SHA-256 of the stored file.
    pub(super) sha256: Option<String>,
    pub(super) taken_at: Option<i64>,
    /// The term and index of its last entry.
    pub(super) entry: (u64, u64),
    /// The last entry that changed its data.
    pub(super) changed: u64,
    /// Whether an archive continues it.
    pub(super) is_archived: bool,
    /// The clusters that its cluster has replaced by takeovers.
    pub(super) replaces: Vec<String>,
}

impl Candidate {
    /// Whether it is a better choice than a copy at another target. Within a cluster, the entries
    /// decide, because a clock may have been wrong.
    pub(super) fn beats(&self, other: &Self) -> bool {
        if self.cluster == other.cluster && !self.cluster.is_empty() {
            return self.entry > other.entry;
        }
        !other.replaces.contains(&self.cluster)
            && (self.replaces.contains(&other.cluster) || self.taken_at > other.taken_at)
    }
}

/// Why a catalogue cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error("it was written by a newer version of this program")]
    Newer,
    /// It is damaged, for the given reason.
    #[error("{0}")]
    Damaged(String),
}

impl Catalogue {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let damaged = |why: &str| Unreadable::Damaged(why.to_owned());
        let value: Value =
            serde_json::from_slice(bytes).map_err(|error| damaged(&error.to_string()))?;
        match value["version"].as_u64() {
            None => return Err(damaged("it has no version")),
            Some(version) if version > VERSION => return Err(Unreadable::Newer),
            Some(_) => {}
        }
        if !value["copies"].is_array() {
            return Err(damaged("it has no copies"));
        }
        let Stored { sequence, copies, place, .. } = serde_json::from_value(value)
            .map_err(|_| damaged("a copy in it lacks its name or number"))?;
        Ok(Self { place, ..Self::of(sequence, copies) })
    }

    /// Lists all copies in restore order: the newest first, because a restore checks each.
    /// The copies of a replaced cluster come behind those of its successors.
    ///
    /// Begun copies are included. A file gets its name only when it is complete, and a crash may
    /// have prevented the catalogue update.
    pub(super) fn candidates(bytes: &[u8]) -> Result<Vec<Candidate>, Unreadable> {
        let catalogue = Self::parse(bytes)?;
        let begun = catalogue.entries.iter().filter(|entry| !entry.is_taken);
        let begun: Vec<&String> = begun.map(|entry| &entry.name).collect();
        let mut candidates: Vec<Candidate> = Vec::new();
        for entry in successors_first(catalogue.entries.iter().rev().collect()) {
            if !candidates.iter().any(|known| known.name == entry.name) {
                // If a replacement was begun, the file may be the old copy or the new one.
                let sha256 = entry.stored_sha256.clone().filter(|_| !begun.contains(&&entry.name));
                // Only the old one is certain, so the new one must not beat another target's copy.
                let sure = catalogue.taken().rfind(|it| it.name == entry.name).unwrap_or(entry);
                candidates.push(Candidate {
                    name: entry.name.clone(),
                    cluster: entry.cluster().to_owned(),
                    sha256,
                    taken_at: Some(sure.taken_at),
                    entry: (sure.term, sure.index),
                    changed: sure.changed().unwrap_or(sure.index),
                    is_archived: entry.log.is_some(),
                    replaces: sure.replaces.clone(),
                });
            }
        }
        Ok(candidates)
    }

    fn of(sequence: u64, mut entries: Vec<Entry>) -> Self {
        entries.sort_by_key(|entry| entry.sequence);
        let highest = entries.last().map_or(0, |entry| entry.sequence);
        Self { sequence: sequence.max(highest), entries, ..Self::default() }
    }

    /// Moves the entries of other clusters to `others`.
    pub(super) fn of_cluster(self, cluster: &str) -> Self {
        let (entries, others) =
            self.entries.into_iter().partition(|entry| entry.cluster() == cluster);
        Self { entries, others, ..self }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut copies = [&self.entries[..], &self.others].concat();
        copies.sort_by_key(|entry| entry.sequence);
        let (sequence, place) = (self.sequence, self.place.clone());
        let mut value = json!(Stored { version: VERSION, sequence, copies, place });
        // Only a copy of an archive has this key.
        let copies = value["copies"].as_array_mut().into_iter().flatten();
        for copy in copies.filter_map(Value::as_object_mut) {
            if !copy.contains_key("timeline") {
                copy.remove("extra");
            }
        }
        value
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut text = format!("{:#}", self.to_json());
        text.push('\n');
        text.into_bytes()
    }

    /// The copies whose upload has completed.
    pub(super) fn taken(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_taken)
    }

    /// The completed copies of other clusters, and those from before a takeover.
    pub(super) fn taken_by_others(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.others.iter().filter(|entry| entry.is_taken)
    }

    pub(super) fn newest(&self) -> Option<&Entry> {
        self.taken().next_back()
    }

    pub(super) fn newest_verified(&self) -> Option<&Entry> {
        self.taken().rev().find(|entry| entry.is_verified)
    }

    /// A copy of a cluster that has replaced this one by a takeover.
    pub(super) fn successor_of(&self, cluster: &str) -> Option<&Entry> {
        let mut all = self.entries.iter().chain(&self.others);
        all.rfind(|entry| entry.replaces.iter().any(|replaced| replaced == cluster))
    }

    /// Whether a copy of any cluster has this name.
    pub(super) fn is_known(&self, name: &str) -> bool {
        self.entries.iter().chain(&self.others).any(|entry| entry.name == name)
    }

    /// Records the start of an upload.
    pub(super) fn begin(&mut self, entry: Entry) {
        self.sequence = self.sequence.max(entry.sequence);
        self.entries.push(entry);
    }

    /// Records a completed upload and drops all other entries of the same name.
    pub(super) fn finish(&mut self, mut entry: Entry) {
        // Another cluster may have advanced the sequence during the upload.
        if self.others.iter().any(|other| other.sequence >= entry.sequence) {
            entry.sequence = self.sequence + 1;
        }
        self.sequence = self.sequence.max(entry.sequence);
        self.entries.retain(|other| other.name != entry.name);
        self.others.retain(|other| other.name != entry.name);
        self.entries.push(entry);
    }

    /// Gives the newest copy a newer tag that stands for the same content. It takes the place of
    /// a scheduled copy, so it is no longer extra.
    pub(super) fn confirm(&mut self, tag: &str) {
        if let Some(newest) = self.entries.iter_mut().rfind(|entry| entry.is_taken) {
            tag.clone_into(&mut newest.tag);
            newest.is_extra = false;
        }
    }

    /// Corrects the time of the newest copy.
    pub(super) fn restamp(&mut self, taken_at: i64) {
        if let Some(newest) = self.entries.iter_mut().rfind(|entry| entry.is_taken) {
            newest.taken_at = taken_at;
        }
    }

    /// Records the new name of another cluster's copy.
    pub(super) fn rename_other(&mut self, name: &str, kept_as: &str) {
        for other in self.others.iter_mut().filter(|other| other.name == name) {
            kept_as.clone_into(&mut other.name);
        }
    }

    /// Drops the entry of a failed upload.
    pub(super) fn forget_begun(&mut self, sequence: u64) {
        self.entries.retain(|entry| entry.is_taken || entry.sequence != sequence);
    }

    /// Keeps only the newest `length` entries.
    pub(super) fn shorten(&mut self, length: usize) {
        drop(self.entries.drain(..self.entries.len().saturating_sub(length)));
    }

    /// Drops the entry of a removed copy.
    pub(super) fn forget(&mut self, name: &str) {
        self.entries.retain(|entry| entry.name != name);
    }
}

/// Moves each copy behind the last one that replaces its cluster. Unrelated copies keep their order.
fn successors_first(copies: Vec<&Entry>) -> impl Iterator<Item = &Entry> {
    let mut behind = BTreeMap::new();
    for (at, copy) in copies.iter().enumerate() {
        behind.extend(copy.replaces.iter().map(|cluster| (cluster.clone(), at)));
    }
    let mut copies: Vec<_> = copies.into_iter().enumerate().collect();
    // A successor has replaced more clusters than any of those.
    copies.sort_by_key(|(at, copy)| {
        (*behind.get(copy.cluster()).unwrap_or(at).max(at), Reverse(copy.replaces.len()))
    });
    copies.into_iter().map(|(_, copy)| copy)
}

/// Leaves out a table whose count is no number.
fn row_counts<'de, D: serde::Deserializer<'de>>(
    field: D,
) -> Result<BTreeMap<String, u64>, D::Error> {
    let tables: BTreeMap<String, Value> = lenient(field)?;
    Ok(tables.into_iter().filter_map(|(name, rows)| Some((name, rows.as_u64()?))).collect())
}

mod state {
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(is_taken: &bool, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(if *is_taken { "taken" } else { "begun" })
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(field: D) -> Result<bool, D::Error> {
        crate::fields::lenient(field).map(|state: String| state == "taken")
    }
}

mod rfc3339 {
    use jiff::Timestamp;
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &i64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&crate::backup::catalogue::moment(*time))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(field: D) -> Result<i64, D::Error> {
        crate::fields::lenient(field)
            .map(|text: String| text.parse().map_or(0, Timestamp::as_millisecond))
    }
}

/// Formats a time as RFC 3339.
pub(super) fn moment(unix_milliseconds: i64) -> String {
    Timestamp::from_millisecond(unix_milliseconds).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests;
