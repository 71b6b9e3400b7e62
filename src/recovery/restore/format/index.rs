//! The index of an archive: the JSON file that describes one timeline (one cluster's sequence of
//! Raft entries) at a target. The leader writes it, and a restore reads it first.
//!
//! It lists three things:
//!
//! * The *base backups*, to which the log can be applied.
//! * The *runs*. A run is a numbered series of log files that one leader wrote.
//! * The *breaks*: loads (which replace the whole database) and gaps. The log cannot be replayed
//!   across them.
//!
//! A run is stored as a range of file numbers, so the index stays small and is rarely written. The
//! last run may have more files than the index records.
//!
//! Each leader has two runs. The last one holds the newest entries in *small files*, one for each
//! upload. The run before it holds the *merged files*: its file N replaces the small files from
//! `N * SMALL_FILES_MAX` on.

use std::io::Read;
use std::ops::{Deref, Range};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;

use super::backup_list;
use super::loss::ArchiveCheck;
use super::sightings::Sightings;
use crate::common::fields::lenient;
use crate::common::util::clock_record::{ClockRecord, DatedEntry, WantedTime};
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::interner::Interner;
use crate::engine::export::start::Start;
use crate::engine::files::lineage::Lineage;

/// Small files are merged once there are this many, because a reader of the newest state must fetch
/// each of them.
pub(crate) const SMALL_FILES_MAX: u32 = 64;

/// Fetching a log file costs a restore about as much as this many bytes of a full backup.
const FILE_COST: u64 = 16 << 10;

/// Appended to the name of a run of small files to form the name of its run of merged files.
pub(crate) const MERGED: &str = "-m";

/// The index of one timeline. The file is written with its keys sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct ArchiveIndex {
    #[serde(skip)]
    pub(crate) timeline: String,
    /// Sorted by entry.
    #[serde(rename = "copies")]
    pub(crate) bases: Vec<BaseBackup>,
    pub(crate) runs: Vec<LogRun>,
    pub(crate) breaks: Vec<LogBreak>,
    /// The recorded steps (jumps) of the leaders' clocks, which are needed to resolve a time to an
    /// entry.
    #[serde(flatten)]
    pub(crate) clock: ClockRecord,
    /// Retention has expired the entries up to and including this one.
    pub(crate) expired: u64,
    /// Whether the last leader encrypted the log.
    #[serde(rename = "encrypted", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_encrypted: bool,
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) takeover: Option<TakeoverRecord>,
    /// The lineage (the ancestry of the data) of a state that the log has reached. It is updated
    /// for each new term with a write, and for each load.
    #[serde(default, skip_serializing_if = "Lineage::is_empty")]
    pub(crate) lineage: Lineage,
    /// The uncompressed size of the whole log so far, plus [`FILE_COST`] for each file.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) log_cost: Option<u64>,
    /// The result of the last daily check for lost files.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) check: Option<ArchiveCheck>,
    /// Records that the newest backup contains all entries of the log.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) covered: Option<CoveredLog>,
    /// Set only for a protected file.
    #[serde(default, deserialize_with = "lenient", skip_serializing_if = "Option::is_none")]
    pub(crate) sightings: Option<Sightings>,
}

/// Records that the newest backup contains all entries of the log. Without this record, a reader
/// must assume that a lost last file had later entries.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct CoveredLog {
    /// The entry of the backup.
    entry: u64,
    /// The last log file.
    file: String,
}

/// The takeover (manual failover) with which a timeline began.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct TakeoverRecord {
    /// In milliseconds since 1970.
    pub(crate) unix_ms: i64,
    /// The clusters whose timelines end with this takeover, whatever they have written since.
    pub(crate) replaces: Vec<String>,
    /// The timeline that the node had before, if it is at this target.
    pub(crate) parent: Option<String>,
    /// The term and index of the last entry that the node had of that timeline.
    pub(crate) last: (u64, u64),
}

/// A backup that entries can be applied to.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct BaseBackup {
    /// Shared among all copies of the index and the catalogue, which may list many backups.
    #[serde(flatten, deserialize_with = "read_base", serialize_with = "write_base")]
    stored: Arc<StoredBase>,
    /// The result of verifying this backup against the log.
    #[serde(flatten)]
    pub(crate) proof: ReplayCheck,
}

/// The part of a [`BaseBackup`] that never changes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct StoredBase {
    pub(crate) name: String,
    /// When the database reached this state, in milliseconds since 1970.
    #[serde(rename = "unix_ms")]
    pub(crate) time: i64,
    /// SHA-256 of the stored file.
    #[serde(default, deserialize_with = "lenient")]
    pub(crate) sha256: Option<String>,
    /// The backup's position in the log, and what else a replay needs in order to start from it.
    #[serde(with = "stored_start")]
    pub(crate) start: Start,
}

impl StoredBase {
    fn shared(self) -> Arc<Self> {
        static ALL: Interner<StoredBase> = Interner::new();
        ALL.share((self.name.clone(), self.time, self.sha256.clone()), self)
    }
}

fn read_base<'de, D: Deserializer<'de>>(fields: D) -> Result<Arc<StoredBase>, D::Error> {
    StoredBase::deserialize(fields).map(StoredBase::shared)
}

fn write_base<S: Serializer>(base: &StoredBase, serializer: S) -> Result<S::Ok, S::Error> {
    base.serialize(serializer)
}

impl Deref for BaseBackup {
    type Target = StoredBase;

    fn deref(&self) -> &StoredBase {
        &self.stored
    }
}

#[cfg(test)]
impl std::ops::DerefMut for BaseBackup {
    fn deref_mut(&mut self) -> &mut StoredBase {
        Arc::make_mut(&mut self.stored)
    }
}

/// The result of verifying a backup: whether the previous backup plus the log gave the same pages.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "StoredReplayCheck", into = "StoredReplayCheck")]
pub(crate) enum ReplayCheck {
    Untried,
    Passed,
    Failed(String),
}

#[derive(Deserialize, Serialize)]
struct StoredReplayCheck {
    /// Whether the verification passed; `None` if it has not been tried.
    #[serde(default, deserialize_with = "lenient")]
    proven: Option<bool>,
    #[serde(default, deserialize_with = "lenient")]
    error: Option<String>,
}

/// A numbered series of log files that one leader wrote.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LogRun {
    pub(crate) name: String,
    #[serde(with = "pair")]
    pub(crate) files: Range<u32>,
}

/// Entries that cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct LogBreak {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// Whether the break is a load, which replaced the database. Otherwise the node dropped the
    /// entries before they were archived.
    #[serde(rename = "load")]
    pub(crate) is_load: bool,
    /// The time of the state before the break, for a reader without the decryption key. If it is
    /// absent, only the log files have it.
    #[serde(rename = "before_unix_ms", default, deserialize_with = "lenient")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time_before: Option<i64>,
}

impl BaseBackup {
    pub(crate) fn new(name: String, taken_at: i64, sha256: Option<String>, start: Start) -> Self {
        // A database that has never received a request has no clock value yet.
        let time =
            if start.applied_state.clock == 0 { taken_at } else { start.applied_state.clock };
        Self {
            stored: StoredBase { name, time, sha256, start }.shared(),
            proof: ReplayCheck::Untried,
        }
    }

    pub(crate) fn entry(&self) -> u64 {
        self.start.applied_state.applied.index
    }
}

impl From<StoredReplayCheck> for ReplayCheck {
    fn from(stored: StoredReplayCheck) -> Self {
        stored.proven.map_or(Self::Untried, |_| stored.error.map_or(Self::Passed, Self::Failed))
    }
}

impl From<ReplayCheck> for StoredReplayCheck {
    fn from(check: ReplayCheck) -> Self {
        match check {
            ReplayCheck::Untried => Self { proven: None, error: None },
            ReplayCheck::Passed => Self { proven: Some(true), error: None },
            ReplayCheck::Failed(reason) => Self { proven: Some(false), error: Some(reason) },
        }
    }
}

impl LogRun {
    pub(crate) fn file(&self, number: u32) -> String {
        format!("{}-{number:08}", self.name)
    }

    /// The name of the file into which the small file with this number is merged.
    pub(crate) fn merged_file(&self, number: u32) -> String {
        format!("{}{MERGED}-{:08}", self.name, number / SMALL_FILES_MAX)
    }

    /// The small files from which file `number` may have been merged; `None` unless this is a run
    /// of merged files.
    pub(crate) fn small_files_of(&self, number: u32) -> Option<Self> {
        let first = number.checked_mul(SMALL_FILES_MAX)?;
        let name = self.name.strip_suffix(MERGED)?.to_owned();
        Some(Self { name, files: first..first.saturating_add(SMALL_FILES_MAX) })
    }
}

impl ArchiveIndex {
    /// The time of a backup's state, adjusted by any later correction of the clock that dated it.
    pub(in crate::recovery::restore) fn date_of(&self, base: &BaseBackup) -> i64 {
        let now = crate::common::os::unix_milliseconds();
        WantedTime { record: &self.clock, time: now, now }
            .date_of(DatedEntry { entry: base.entry(), time: base.time })
    }

    /// The cluster that writes the timeline.
    pub(in crate::recovery::restore) fn cluster(&self) -> Option<&str> {
        Some(self.timeline.rsplit_once('-')?.0)
    }

    /// Whether the timeline began with a takeover that replaced the cluster of `other`.
    pub(in crate::recovery::restore) fn replaces(&self, other: &Self) -> bool {
        let mut replaced = self.takeover.iter().flat_map(|takeover| &takeover.replaces);
        replaced.any(|cluster| other.cluster() == Some(cluster))
    }

    /// Begins a run at entry `first`. The run's name includes the last part of the timeline's name,
    /// so that the run can be attributed to its timeline if the index is lost.
    pub(crate) fn begin_run(&mut self, first: u64, random: u64) {
        let name = format!("{first:020}-{}{:08x}", self.suffix(), random >> 32);
        self.runs.retain(|run| !run.files.is_empty());
        self.runs.push(LogRun { name, files: 0..0 });
    }

    /// Adds `files` files with `bytes` uncompressed bytes in total to `log_cost`.
    pub(crate) fn add_cost(&mut self, files: usize, bytes: u64) {
        let cost = files as u64 * FILE_COST + bytes;
        if cost > 0 {
            self.log_cost = Some(self.log_cost.unwrap_or(0).saturating_add(cost));
        }
    }

    /// Whether [`Self::begin_run`] of this timeline generated this run name.
    pub(in crate::recovery::restore) fn owns_run(&self, run: &str) -> bool {
        is_run_of(run, &self.timeline)
    }

    fn suffix(&self) -> &str {
        self.timeline.rsplit('-').next().unwrap_or_default()
    }

    /// The number of log files in all runs.
    pub(crate) fn file_count(&self) -> usize {
        self.runs.iter().map(|run| run.files.len()).sum()
    }

    /// The name of a log file, by its position among all of them.
    pub(crate) fn file(&self, position: usize) -> Option<String> {
        self.find(position).map(|(run, number)| run.file(number))
    }

    /// Records whether the newest backup contains everything that the leader has `applied`.
    pub(crate) fn record_applied(&mut self, applied: u64) {
        let entry = self.bases.last().map(BaseBackup::entry).filter(|entry| *entry >= applied);
        self.covered = entry.zip(self.last_file()).map(|(entry, file)| CoveredLog { entry, file });
    }

    /// Whether the leader has recorded that no log file goes beyond the backup of this entry.
    pub(in crate::recovery::restore) fn is_covered_at(&self, entry: u64) -> bool {
        self.last_file().is_some_and(|file| self.covered == Some(CoveredLog { entry, file }))
    }

    fn last_file(&self) -> Option<String> {
        self.file(self.file_count().checked_sub(1)?)
    }

    /// Returns the run and the file number of the log file at this position.
    pub(crate) fn find(&self, mut position: usize) -> Option<(&LogRun, u32)> {
        for run in &self.runs {
            match run.files.clone().nth(position) {
                Some(number) => return Some((run, number)),
                None => position -= run.files.len(),
            }
        }
        None
    }

    /// Replaces the small files of the last run by their merged file.
    pub(crate) fn merge_small_files(&mut self) {
        let Some(LogRun { name, files }) = self.runs.pop() else { return };
        let (merged, number) = (format!("{name}{MERGED}"), files.start / SMALL_FILES_MAX);
        match self.runs.last_mut().filter(|run| run.name == merged) {
            Some(run) => run.files.end = number + 1,
            None => self.runs.push(LogRun { name: merged, files: number..number + 1 }),
        }
        let next = (number + 1) * SMALL_FILES_MAX;
        self.runs.push(LogRun { name, files: next..next });
    }

    /// Drops the oldest log file from the index. The last run is kept even if it is empty, because
    /// its leader may still write to it.
    pub(crate) fn forget_first_file(&mut self) {
        self.runs.iter_mut().find_map(|run| run.files.next());
        while self.runs.len() > 1 && self.runs[0].files.is_empty() {
            self.runs.remove(0);
        }
    }

    /// Drops a deleted backup from the index. If its entry is at most `retired`, retention has
    /// deleted it, and the log before the next backup expires too. Otherwise the log is kept,
    /// because a restore now needs it to reach the state that the backup held.
    pub(crate) fn forget_base(&mut self, name: &str, retired: u64) {
        let Some(position) = self.bases.iter().position(|base| base.name == name) else { return };
        if self.bases.remove(position).entry() > retired {
            return;
        }
        self.expired = self.expired.max(self.bases.get(position).map_or(0, BaseBackup::entry));
        self.breaks.retain(|gap| gap.last > self.expired);
        if let Some(sightings) = &mut self.sightings {
            sightings.blind.retain(|period| period.entry >= self.expired);
        }
        if let Some(oldest) = self.bases.first() {
            self.clock.forget_before(DatedEntry { entry: oldest.entry(), time: oldest.time });
        }
    }

    /// The first break after entry `from`, up to entry `to`.
    pub(crate) fn break_between(&self, from: u64, to: u64) -> Option<&LogBreak> {
        self.breaks.iter().find(|gap| from < to && gap.last > from && gap.first <= to)
    }

    /// The ranges of entries that cannot be restored: from a break up to the next backup, or else
    /// up to `archived`, the last entry of the log.
    pub(crate) fn gaps(&self, archived: u64) -> Vec<[u64; 2]> {
        let gap = |log_break: &LogBreak| match self.backup_after(log_break).map(BaseBackup::entry) {
            Some(entry) => (entry > log_break.first).then(|| [log_break.first, entry - 1]),
            None => (!log_break.is_load).then_some([log_break.first, archived]),
        };
        self.breaks.iter().filter_map(gap).collect()
    }

    /// The gaps that a backup has ended, and in which the data differed from that backup.
    pub(crate) fn gaps_with_writes(&self) -> Vec<[u64; 2]> {
        let gap = |log_break: &LogBreak| {
            let backup = self.backup_after(log_break)?;
            (backup.start.applied_state.changed.index > log_break.first)
                .then(|| [log_break.first, backup.entry() - 1])
        };
        let mut gaps: Vec<_> = self.breaks.iter().filter_map(gap).collect();
        // One backup may end several breaks.
        gaps.dedup_by_key(|gap| gap[1]);
        gaps
    }

    fn backup_after(&self, log_break: &LogBreak) -> Option<&BaseBackup> {
        self.bases.iter().find(|backup| backup.entry() >= log_break.last)
    }

    /// Returns the pairs of consecutive backups between which the log is complete, newest first.
    /// `archived` is the last entry of the log.
    pub(crate) fn verifiable(&self, archived: u64) -> impl Iterator<Item = &[BaseBackup; 2]> {
        self.bases.array_windows().rev().filter(move |[old, new]| {
            old.entry() >= self.expired
                && new.entry() <= archived
                && self.break_between(old.entry(), new.entry()).is_none()
                && !self.check.iter().any(|check| check.interrupts(old, new.entry()))
        })
    }

    /// Whether the log leads to this backup from the previous one, so that no restore needs it. The
    /// newest backup is never redundant.
    pub(crate) fn is_redundant(&self, name: &str, archived: u64) -> bool {
        self.bases.last().is_some_and(|newest| newest.name != name)
            && self
                .verifiable(archived)
                .any(|[_, new]| new.name == name && !matches!(new.proof, ReplayCheck::Failed(_)))
    }

    /// The newest pair of consecutive backups whose newer one can be verified but has not been yet.
    pub(crate) fn unverified(&self, archived: u64) -> Option<&[BaseBackup; 2]> {
        self.verifiable(archived).find(|[_, new]| new.proof == ReplayCheck::Untried)
    }

    /// Appends the index as JSON.
    pub(in crate::recovery::restore) fn write(&self, to: &mut CompactBytes) {
        let rest = json!(Self { bases: Vec::new(), ..self.clone() }).to_string();
        backup_list::write(to, &rest, "", self.bases.iter().map(|base| json!(base).to_string()));
    }

    #[cfg(test)]
    pub(crate) fn parse(timeline: &str, bytes: &[u8]) -> Option<Self> {
        Self::read(timeline, bytes)
    }

    pub(in crate::recovery::restore) fn read(timeline: &str, source: impl Read) -> Option<Self> {
        let mut bases = Vec::new();
        let rest =
            backup_list::read(source, &mut |text| bases.push(backup_list::parse(text))).ok()?;
        let (timeline, bases) = (timeline.to_owned(), bases.into_iter().collect::<Option<_>>()?);
        let index = Self { timeline, bases, ..serde_json::from_value(rest).ok()? };
        index.runs.iter().all(|run| is_name(&run.name)).then_some(index)
    }
}

/// Serialises a range as `[start, end]`.
mod pair {
    use std::ops::Range;

    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        range: &Range<u32>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        [range.start, range.end].serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(field: D) -> Result<Range<u32>, D::Error> {
        <[u32; 2]>::deserialize(field).map(|[start, end]| start..end)
    }
}

/// Serialises a [`Start`] in the JSON form that the `db` module defines for it.
pub(crate) mod stored_start {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};
    use serde_json::Value;

    use crate::engine::export::start::Start;

    pub(crate) fn serialize<S: Serializer>(
        start: &Start,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        start.to_json().serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(field: D) -> Result<Start, D::Error> {
        Start::from_json(&Value::deserialize(field)?).ok_or_else(|| D::Error::custom("no start"))
    }
}

pub(in crate::recovery::restore) fn is_run_of(run: &str, timeline: &str) -> bool {
    let suffix = timeline.rsplit('-').next().unwrap_or_default();
    run.split_once('-').is_some_and(|(_, id)| id.starts_with(suffix))
}

/// Whether text from the target may become part of a file name.
pub(crate) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Describes one of [`ArchiveIndex::gaps_with_writes`].
pub(crate) fn describe_gap([first, last]: [u64; 2]) -> String {
    format!(
        "the archive has a gap: the states after entries {first} to {last} cannot be restored from \
         it. The later states include their writes"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An index in the format that the releases write.
    const GOLDEN: &str = include_str!("index.golden.json").trim_ascii_end();

    fn rewritten(text: &str) -> Option<String> {
        let mut bytes = CompactBytes::default();
        ArchiveIndex::parse("t", text.as_bytes())?.write(&mut bytes);
        String::from_utf8(bytes.to_vec()).ok()
    }

    #[test]
    fn the_format_stays_byte_for_byte() {
        assert_eq!(rewritten(GOLDEN).unwrap(), GOLDEN);
        let index = ArchiveIndex::parse("t", GOLDEN.as_bytes()).unwrap();
        assert_eq!(
            (index.timeline.as_str(), index.file(2).unwrap()),
            ("t", "01-ab-00000004".into())
        );
    }

    #[test]
    fn only_checksums_and_verification_results_are_parsed_leniently() {
        for (from, to, is_read) in [
            (r#""sha256":null,"#, "", true),
            (r#""sha256":null"#, r#""sha256":1,"new":1"#, true),
            (r#""error":null,"#, "", true),
            (r#""proven":null"#, r#""proven":"yes","error":"ignored""#, true),
            (r#""proven":false"#, r#""proven":true"#, true),
            (r#""expired":1,"#, "", false),
            (r#","load":true"#, "", false),
            ("01-ab", "../ab", false),
            ("[2,5]", "[2]", false),
            ("digest", "other", false),
        ] {
            assert!(GOLDEN.contains(from), "{from}");
            assert_eq!(
                rewritten(&GOLDEN.replace(from, to)).as_deref(),
                is_read.then_some(GOLDEN),
                "{to}"
            );
        }
    }
}
