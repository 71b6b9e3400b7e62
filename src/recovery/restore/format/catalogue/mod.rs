//! The catalogue: a JSON file that lists the backups at a target. The leader maintains it, and
//! restores and retention read it.
//!
//! A backup is recorded as *begun* before its first byte is sent, so that the leftovers of a crash
//! can be found. It is recorded as *taken* once it is stored. Sequence numbers only grow, so the
//! order of backups never depends on a clock.
//!
//! Several clusters may share a target, after a restore into a new cluster or by mistake. Each
//! cluster counts and deletes only its own backups, and preserves the records of the others while
//! their files exist. Only `backup::removal::replaced` deletes the backups of others. Two more kinds of
//! backup are treated like those of another cluster:
//!
//! * Backups from before a takeover (a manual failover). A takeover gives the cluster a new name,
//!   and its backups list the names that it has replaced.
//! * Backups of writes that the cluster lost when its data was rolled back, for example from a disk
//!   image.
//!
//! # States of a backup
//!
//! | from | to | when | changed by |
//! |---|---|---|---|
//! | | begun | the name is recorded, before the upload | the leader |
//! | begun | begun, with its digest | the file is about to replace another in a directory | the leader |
//! | begun | taken | the file has its final name | the leader; after a crash the next leader, if the file matches that digest and no other record |
//! | begun | forgotten | the upload failed | the leader; after a crash the next leader |
//! | taken | replaced | a newer backup of the same cluster took the name | the leader, confirmed by a majority |
//! | taken | set aside | another cluster needs the name | that cluster's leader |
//! | taken | removed | `keep` no longer retains it | the leader of its own cluster |
//! | taken | lost | the file is missing or changed, so a new backup is taken | the leader that notices |
//! | taken | forgotten | the file of another cluster is gone | the leader that notices |

mod age;
mod folding;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use self::age::CountedAge;
pub(crate) use self::folding::{BackupOutline, UNFOLDED};
use self::folding::{Folded, FoldingBuilder};
use super::backup_list;
use super::index::{BaseBackup, stored_start};
use super::pin_name::PinName;
use super::source_settings::SourceSettings;
use crate::common::fields::lenient;
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::interner::Interner;
use crate::engine::export::start::Start;
use crate::engine::files::lineage::Lineage;
use crate::engine::files::verdict::DataVersion;
use crate::replication::raft::EntryId;

/// The version of the format.
const VERSION: u64 = 1;

/// The white space before each backup in the file.
const INDENT: &str = "\n    ";

/// The stored form of the catalogue. It is written with its keys sorted.
#[derive(Deserialize, Serialize)]
struct CatalogueFile {
    version: u64,
    #[serde(default, deserialize_with = "lenient")]
    sequence: u64,
    /// The backups. The released key calls them copies.
    copies: Vec<BackupRecord>,
    /// Identifies the target, if the catalogue is stored elsewhere.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    place: Option<String>,
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "BTreeSet::is_empty")]
    pins: BTreeSet<PinName>,
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "BTreeMap::is_empty")]
    retention: BTreeMap<String, Value>,
}

/// The record of one backup. Only the name and the sequence number are required, and the other
/// fields are parsed leniently, because an unreadable catalogue would lose the records of all
/// backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct BackupRecord {
    pub(crate) name: String,
    /// One more than the highest earlier sequence number.
    pub(crate) sequence: u64,
    /// Whether the upload has completed.
    #[serde(
        rename = "state",
        default,
        deserialize_with = "read_state",
        serialize_with = "write_state"
    )]
    pub(crate) is_taken: bool,
    /// Wall-clock time in milliseconds since 1970.
    #[serde(default, deserialize_with = "read_time", serialize_with = "write_time")]
    pub(crate) taken_at: i64,
    /// The Raft index of the last entry that the backup contains; `term` is that entry's term.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) index: u64,
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) term: u64,
    /// Identifies the data, as `CLUSTER-TERM-INDEX`. Equal tags mean equal content.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) tag: String,
    #[serde(flatten)]
    pub(crate) file: BackupDigests,
    #[serde(rename = "verified", default, deserialize_with = "lenient")]
    pub(crate) is_verified: bool,
    /// Row count of each table; empty if the backup is encrypted or was not verified.
    #[serde(default, deserialize_with = "row_counts")]
    pub(crate) tables: BTreeMap<String, u64>,
    /// Name of the compression format.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) packed: String,
    /// The beginning of each recipient's key. Empty if the backup is not encrypted.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Vec::is_empty")]
    pub(crate) encrypted_to: Vec<String>,
    #[serde(flatten)]
    pub(crate) log: Option<LogAnchor>,
    #[serde(flatten)]
    pub(crate) turn: BackupTurn,
    #[serde(flatten)]
    pub(crate) standing: ClusterStanding,
    /// Whether a leader has found a different file under this backup's name.
    #[serde(rename = "broken", default, deserialize_with = "lenient")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_broken: bool,
    /// The states from which the backup's data descends.
    #[serde(default, skip_serializing_if = "Lineage::is_empty")]
    pub(crate) lineage: Lineage,
    /// Whether the cluster's data was rolled back to a state before this backup. This is stored
    /// because a lineage has a limited length, and so cannot show it forever.
    #[serde(rename = "left", default, deserialize_with = "lenient")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_left: bool,
    /// Maintained only if retention is by age.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) age: Option<CountedAge>,
    /// The `log_cost` of the timeline's index when the backup was taken.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) log_cost: Option<u64>,
}

/// The sizes and checksums by which a backup is recognised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct BackupDigests {
    /// Size of the database; `stored_bytes` is the size of the stored file. 0 if unknown.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) bytes: u64,
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) stored_bytes: u64,
    /// SHA-256 of the database; `stored_sha256` is that of the stored file.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) sha256: Option<String>,
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) stored_sha256: Option<String>,
    /// Identifies this version of the stored file; `None` if the target does not report versions.
    #[serde(rename = "mark", default, deserialize_with = "lenient")]
    pub(crate) version: Option<String>,
}

/// How a backup counts for the retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct BackupTurn {
    /// Whether the backup was taken outside the schedule: on request, or after a load or a gap in
    /// the archive. Such a backup does not count for `keep`.
    #[serde(rename = "extra", default, deserialize_with = "lenient")]
    pub(crate) is_extra: bool,
    /// The time at which a scheduled backup was skipped because this extra backup already had its
    /// data. This backup then counts for that day.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_at: Option<i64>,
}

/// What a backup records about its cluster, mostly to rank it among the others at the same target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ClusterStanding {
    /// A time at which this backup's cluster was still running although another cluster had been
    /// restored from it, in milliseconds since 1970. It is always higher than the value which that
    /// restore saw, even if the clocks disagree.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) alive_at: Option<u64>,
    /// The clusters that this backup's cluster has replaced by takeovers.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaces: Vec<String>,
    /// The timelines that the cluster has declared abandoned without a load. Each backup inherits
    /// them from the previous one.
    #[serde(default, skip_serializing_if = "Lineage::is_empty")]
    pub(crate) claims: Lineage,
    /// For a backup that has been copied away from the settings at its target.
    #[serde(default, deserialize_with = "lenient")]
    #[serde(skip_serializing_if = "SourceSettings::is_default")]
    pub(crate) settings: SourceSettings,
}

/// The position at which the archived log continues a backup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LogAnchor {
    pub(crate) timeline: String,
    #[serde(with = "stored_start")]
    pub(crate) start: Start,
}

impl ClusterStanding {
    pub(crate) fn replacing(replaces: Vec<String>) -> Self {
        Self { replaces, ..Self::default() }
    }
}

impl BackupRecord {
    /// Completes the record of an upload with what is known of the stored file.
    pub(crate) fn taken(
        self,
        stored_bytes: u64,
        stored_sha256: Option<String>,
        version: Option<String>,
    ) -> Self {
        let file = BackupDigests { stored_bytes, stored_sha256, version, ..self.file };
        Self { is_taken: true, file, ..self }
    }

    pub(crate) fn data_version(&self) -> DataVersion {
        let applied =
            || DataVersion::at("", EntryId { term: self.term, index: self.index }, &self.lineage);
        DataVersion::from_tag(&self.tag, &self.lineage).unwrap_or_else(applied)
    }

    pub(crate) fn is_protected_file(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.start.is_protected_file())
    }

    /// Returns the backup's timeline and its record for that timeline's index, if an archive
    /// continues the backup.
    pub(crate) fn base(&self) -> Option<(String, BaseBackup)> {
        let LogAnchor { timeline, start } = self.log.clone()?;
        let base = BaseBackup::new(
            self.name.clone(),
            self.taken_at,
            self.file.stored_sha256.clone(),
            start,
        );
        Some((timeline, base))
    }

    fn to_json(&self) -> Value {
        let mut value = json!(self);
        // Without an archive, the key `extra` is only written when it is true.
        if let Some(fields) = value.as_object_mut()
            && self.log.is_none()
            && !self.turn.is_extra
        {
            fields.remove("extra");
        }
        value
    }

    /// The record as it appears in the file.
    fn to_text(&self) -> String {
        format!("{:#}", self.to_json()).replace('\n', INDENT)
    }

    /// The total number of rows in all tables, if they were counted.
    pub(crate) fn rows(&self) -> Option<u64> {
        let sum = self.tables.values().fold(0, |sum: u64, rows| sum.saturating_add(*rows));
        (self.is_verified && self.encrypted_to.is_empty()).then_some(sum)
    }

    /// The name of the backup's cluster, from the tag `CLUSTER-TERM-INDEX`.
    pub(crate) fn cluster(&self) -> &str {
        self.tag.rsplitn(3, '-').nth(2).unwrap_or_default()
    }

    /// Whether the backup belongs to one of the clusters that takeovers have `replaced`.
    pub(crate) fn is_before(&self, replaced: &[String]) -> bool {
        replaced.iter().any(|cluster| cluster == self.cluster())
    }
}

/// All backups at a target, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalogue {
    /// The highest sequence number ever assigned.
    pub(crate) sequence: u64,
    pub(crate) records: Vec<BackupRecord>,
    /// Records of other timelines, filled by `for_timeline`.
    pub(crate) others: Vec<BackupRecord>,
    /// Identifies the target, if the catalogue is stored elsewhere.
    pub(crate) place: Option<String>,
    /// The pinned backups that the target should have.
    pub(crate) pins: BTreeSet<PinName>,
    /// The retention of each cluster; see `backup::removal::recorded_retention`.
    pub(crate) retention: BTreeMap<String, Arc<Value>>,
    /// The backups that are missing from both lists, to save memory; see `folding`.
    pub(in crate::recovery) folded: Vec<Folded>,
}

/// The reason why a catalogue cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogueError {
    #[error("it was written by a newer version of this program")]
    Newer,
    /// The catalogue is damaged, for the given reason.
    #[error("{0}")]
    Damaged(String),
}

/// Prepares a cluster's entry for [`Catalogue::retention`]. A record needs over a kilobyte, and the
/// files of a protected directory all have the same one.
pub(crate) fn share_retention((cluster, record): (String, Value)) -> (String, Arc<Value>) {
    static RECORDS: Interner<Value> = Interner::new();
    (cluster, RECORDS.share(record.to_string(), record))
}

impl Catalogue {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, CatalogueError> {
        Self::read(&bytes.into(), false)
    }

    /// Like [`Self::parse`]. With `folds`, long runs of backups are folded; see `folding`.
    pub(crate) fn read(bytes: &CompactBytes, folds: bool) -> Result<Self, CatalogueError> {
        let damaged = |reason: &str| CatalogueError::Damaged(reason.to_owned());
        let (mut records, mut builder) = (Vec::new(), FoldingBuilder::default());
        let (mut is_valid, mut is_sorted, mut previous) = (true, true, 0);
        let mut add = |text: &str| match backup_list::parse::<BackupRecord>(text) {
            Some(record) if folds => {
                is_sorted &= std::mem::replace(&mut previous, record.sequence) <= record.sequence;
                builder.push(record, text, false);
            }
            Some(record) => records.push(record),
            None => is_valid = false,
        };
        let value = match backup_list::read(bytes.reader(0), &mut add) {
            // The JSON has another shape, which the checks below describe.
            Err(error) if error.is_data() => serde_json::from_slice(&bytes.to_vec()),
            value => value,
        };
        let value: Value = value.map_err(|error| damaged(&error.to_string()))?;
        match value["version"].as_u64() {
            None => return Err(damaged("it has no version")),
            Some(version) if version > VERSION => return Err(CatalogueError::Newer),
            Some(_) => {}
        }
        if !value["copies"].is_array() {
            return Err(damaged("it has no backups"));
        }
        let file = serde_json::from_value(value).ok().filter(|_| is_valid);
        let CatalogueFile { sequence, place, pins, retention, .. } =
            file.ok_or_else(|| damaged("a backup in it lacks its name or number"))?;
        if !is_sorted {
            return Self::read(bytes, false);
        }
        let Self { records: unfolded, folded, .. } = builder.finish();
        records.extend(unfolded);
        let retention = retention.into_iter().map(share_retention).collect();
        Ok(Self { place, pins, retention, folded, ..Self::from_records(sequence, records) })
    }

    fn from_records(sequence: u64, mut records: Vec<BackupRecord>) -> Self {
        records.sort_by_key(|record| record.sequence);
        let highest = records.last().map_or(0, |record| record.sequence);
        Self { sequence: sequence.max(highest), records, ..Self::default() }
    }

    /// One record for each file that may exist. Begun backups are included: a file gets its name
    /// only when it is complete, and a crash may have prevented the catalogue update.
    pub(crate) fn files(&self) -> Vec<BackupRecord> {
        let mut files = BTreeMap::<&str, BackupRecord>::new();
        for record in &self.records {
            match files.get_mut(record.name.as_str()) {
                // An upload to this name has begun, so the file may be the old backup or the new
                // one. Keep the old record, which is certain, but drop its checksum.
                Some(old) if !record.is_taken => old.file.stored_sha256 = None,
                Some(_) | None => drop(files.insert(&record.name, record.clone())),
            }
        }
        files.into_values().collect()
    }

    /// Moves the records of backups that the state `current` does not descend from to `others`.
    pub(crate) fn for_timeline(mut self, current: &DataVersion) -> Self {
        let judge = |record: &mut BackupRecord| {
            if record.cluster() == current.cluster {
                record.is_left = !current.continues(&record.data_version(), record.is_left);
            }
        };
        if self.has_outdated_block(current) {
            self.edit_all(|record, _| {
                judge(record);
                true
            });
        } else {
            self.records.iter_mut().for_each(judge);
        }
        self.assign_blocks(current);
        let is_own = |record: &BackupRecord| record.cluster() == current.cluster && !record.is_left;
        let (records, others) = self.records.into_iter().partition(is_own);
        Self { records, others, ..self }
    }

    pub(crate) fn to_json(&self) -> Value {
        serde_json::from_slice(&self.to_bytes()).expect("it is JSON")
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.to_compact().to_vec()
    }

    pub(super) fn to_compact(&self) -> CompactBytes {
        let (sequence, place, pins) = (self.sequence, self.place.clone(), self.pins.clone());
        let retention = self.retention.iter().map(|(name, record)| (name.clone(), json!(**record)));
        let (version, copies, retention) = (VERSION, Vec::new(), retention.collect());
        let rest = json!(CatalogueFile { version, sequence, copies, place, pins, retention });
        let mut bytes = CompactBytes::default();
        backup_list::write(&mut bytes, &format!("{rest:#}\n"), INDENT, self.texts());
        bytes
    }

    /// The backups whose upload has completed, without the folded ones.
    pub(crate) fn taken(&self) -> impl DoubleEndedIterator<Item = &BackupRecord> {
        self.records.iter().filter(|record| record.is_taken)
    }

    /// The completed backups of other clusters, and those from before a takeover.
    pub(crate) fn taken_by_others(&self) -> impl DoubleEndedIterator<Item = &BackupRecord> {
        self.others.iter().filter(|record| record.is_taken)
    }

    pub(crate) fn newest(&self) -> Option<&BackupRecord> {
        self.taken().next_back()
    }

    pub(crate) fn newest_verified(&self) -> Option<&BackupRecord> {
        self.taken().rev().find(|record| record.is_verified)
    }

    /// Whether a backup of any cluster has this name.
    pub(crate) fn is_known(&self, name: &str) -> bool {
        self.records.iter().chain(&self.others).any(|record| record.name == name)
            || self.folded_names().contains(name)
    }

    /// Records the start of an upload.
    pub(crate) fn begin(&mut self, record: BackupRecord) {
        self.sequence = self.sequence.max(record.sequence);
        self.records.push(record);
    }

    /// Records a completed upload and drops all other records of the same name.
    pub(crate) fn finish(&mut self, mut record: BackupRecord) {
        // Another cluster may have advanced the sequence during the upload.
        if self.others.iter().any(|other| other.sequence >= record.sequence) {
            record.sequence = self.sequence + 1;
        }
        self.sequence = self.sequence.max(record.sequence);
        self.records.retain(|other| other.name != record.name);
        self.others.retain(|other| other.name != record.name);
        self.records.push(record);
    }

    pub(crate) fn newest_mut(&mut self) -> Option<&mut BackupRecord> {
        self.records.iter_mut().rfind(|record| record.is_taken)
    }

    /// Gives the newest backup a newer tag that denotes the same content.
    pub(crate) fn confirm(&mut self, tag: &str, lineage: &Lineage) {
        if let Some(newest) = self.newest_mut() {
            tag.clone_into(&mut newest.tag);
            newest.lineage = lineage.clone();
        }
    }

    /// If the newest backup is an extra one, lets it count as the backup that is scheduled for
    /// `now`.
    pub(crate) fn count_newest_as_scheduled(&mut self, now: i64) {
        if let Some(newest) = self.newest_mut().filter(|newest| newest.turn.is_extra) {
            (newest.turn.is_extra, newest.turn.scheduled_at) = (false, Some(now));
        }
    }

    /// Brings the ages of all backups up to `now`. See [`CountedAge::advance`].
    pub(crate) fn count_ages(&mut self, now: i64, period: i64) {
        self.edit_all(|backup, _| {
            backup.age.get_or_insert(CountedAge::new(backup.taken_at)).advance(now, period);
            true
        });
    }

    /// Corrects the time of the newest backup.
    pub(crate) fn restamp(&mut self, taken_at: i64) {
        if let Some(newest) = self.newest_mut() {
            newest.taken_at = taken_at;
        }
    }

    /// Records the new name of another cluster's backup.
    pub(crate) fn rename_other(&mut self, name: &str, kept_as: &str) {
        self.edit_all(|backup, is_other| {
            if is_other && backup.name == name {
                kept_as.clone_into(&mut backup.name);
            }
            true
        });
    }

    /// Drops the record of a failed upload.
    pub(crate) fn forget_begun(&mut self, sequence: u64) {
        self.records.retain(|record| record.is_taken || record.sequence != sequence);
    }

    /// Keeps only the newest `length` records, which must not exceed [`UNFOLDED`].
    pub(crate) fn shorten(&mut self, length: usize) {
        self.folded.retain(|(_, is_other)| *is_other);
        drop(self.records.drain(..self.records.len().saturating_sub(length)));
    }

    /// Drops the record of a removed backup.
    pub(crate) fn forget(&mut self, name: &str) {
        self.forget_all(&[name.to_owned()]);
    }

    pub(crate) fn forget_all(&mut self, names: &[String]) {
        let names: BTreeSet<_> = names.iter().collect();
        if !names.is_empty() {
            self.edit_all(|record, is_other| is_other || !names.contains(&record.name));
        }
    }
}

/// Parses the row counts, and skips any table whose count is not a number.
fn row_counts<'de, D: Deserializer<'de>>(field: D) -> Result<BTreeMap<String, u64>, D::Error> {
    let tables: BTreeMap<String, Value> = lenient(field)?;
    Ok(tables.into_iter().filter_map(|(name, rows)| Some((name, rows.as_u64()?))).collect())
}

/// Serialises `is_taken` as the word `taken` or `begun`.
fn write_state<S: Serializer>(is_taken: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(if *is_taken { "taken" } else { "begun" })
}

fn read_state<'de, D: Deserializer<'de>>(field: D) -> Result<bool, D::Error> {
    lenient(field).map(|state: String| state == "taken")
}

/// Serialises a time as RFC 3339.
fn write_time<S: Serializer>(time: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&rfc3339(*time))
}

fn read_time<'de, D: Deserializer<'de>>(field: D) -> Result<i64, D::Error> {
    lenient(field).map(|text: String| text.parse().map_or(0, Timestamp::as_millisecond))
}

/// Formats a time as RFC 3339.
pub(crate) fn rfc3339(unix_milliseconds: i64) -> String {
    Timestamp::from_millisecond(unix_milliseconds).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests;
