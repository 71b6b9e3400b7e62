//! Records the size and checksum of each archive log file at its upload. With these *receipts*, the
//! daily check (`log_check`) needs only a listing of the target and no downloads.
//!
//! The receipts are a cache in the data directory, because storing them at the target would make
//! the archive's index large. Followers copy them from the leader. If a receipt is lost, the check
//! downloads that file once. If the last file is in cold storage, a new leader needs its receipt to
//! continue the timeline, and otherwise begins a new one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::report::SharedReceipts;
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs;
use crate::recovery::restore::format::file_fingerprint::FileFingerprint;
use crate::recovery::restore::format::index::MERGED;
use crate::recovery::restore::format::log_file::LogFileSummary;

/// Interval between saves. It is long because each save rewrites the whole file. After a crash, the
/// check downloads the log files of this period once.
const SAVE_EVERY: Duration = Duration::from_hours(2);

/// Maximum number of receipts in one response to a follower, about 50 KB.
const SHARED_MAX: usize = 256;

/// Describes one stored log file, which holds the entries `first..=last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct LogReceipt {
    pub(super) name: String,
    pub(super) first: u64,
    pub(super) last: u64,
    /// The time of the last entry that has a time.
    pub(super) unix_ms: Option<i64>,
    /// The size and checksums of the stored file.
    pub(super) mark: FileFingerprint,
    /// The entries whose body is stored as a separate file, each with that file's fingerprint if it
    /// is known.
    pub(super) bodies: Vec<(u64, Option<FileFingerprint>)>,
}

impl LogReceipt {
    pub(super) fn new(
        name: &str,
        file: &LogFileSummary,
        fingerprint: FileFingerprint,
        known: &[(u64, Option<FileFingerprint>)],
    ) -> Self {
        let fingerprint_of = |entry| known.iter().rfind(|body| body.0 == entry)?.1.clone();
        let bodies = file.bodies.iter().map(|entry| (*entry, fingerprint_of(*entry))).collect();
        let LogFileSummary { first, last, time, .. } = *file;
        Self { name: name.to_owned(), first, last, unix_ms: time, mark: fingerprint, bodies }
    }
}

/// The receipts of one timeline (one cluster's sequence of entries). Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LogReceipts(Arc<Mutex<ReceiptState>>);

#[derive(Default)]
struct ReceiptState {
    /// Where the receipts are saved.
    file: PathBuf,
    timeline: String,
    by_last_entry: BTreeMap<u64, LogReceipt>,
    unsaved_since: Option<Instant>,
    /// The fingerprints of the uploaded bodies whose entries are not in a merged log file yet.
    bodies: Vec<(u64, Option<FileFingerprint>)>,
}

impl LogReceipts {
    pub(super) fn load(file: PathBuf) -> Self {
        let all = Self::default();
        all.attach(file);
        all
    }

    /// Reads the receipts from `file`, in which they are saved from now on.
    pub(super) fn attach(&self, file: PathBuf) {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let mut lines = text.lines();
        self.follow_timeline(lines.next().unwrap_or_default());
        lines.for_each(|line| self.add_line(line));
        os::lock(&self.0).file = file;
        os::lock(&self.0).unsaved_since = None;
    }

    /// The directory for the receipts of earlier timelines.
    pub(super) fn earlier_dir(&self) -> PathBuf {
        os::lock(&self.0).file.with_extension("earlier")
    }

    /// Switches to `timeline`. If the receipts belonged to another timeline, drops them and returns
    /// that timeline's name.
    pub(super) fn follow_timeline(&self, timeline: &str) -> Option<String> {
        let mut state = os::lock(&self.0);
        if state.timeline == timeline {
            return None;
        }
        state.by_last_entry.clear();
        state.bodies.clear();
        state.unsaved_since.get_or_insert_with(os::now);
        Some(std::mem::replace(&mut state.timeline, timeline.to_owned()))
            .filter(|former| !former.is_empty())
    }

    pub(super) fn record_body(&self, entry: u64, fingerprint: FileFingerprint) {
        os::lock(&self.0).bodies.push((entry, Some(fingerprint)));
    }

    pub(super) fn record_file(
        &self,
        name: &str,
        file: &LogFileSummary,
        fingerprint: FileFingerprint,
    ) {
        let receipt = LogReceipt::new(name, file, fingerprint, &os::lock(&self.0).bodies);
        if name.contains(MERGED) {
            os::lock(&self.0).bodies.retain(|(entry, _)| *entry > file.last);
        }
        self.add(receipt);
    }

    /// Adds a receipt. The receipt of a merged file replaces those of the small files that it
    /// covers.
    pub(super) fn add(&self, receipt: LogReceipt) {
        let mut state = os::lock(&self.0);
        let all = &mut state.by_last_entry;
        while let Some((&last, _)) = all.range(receipt.first..).next()
            && last < receipt.last
        {
            all.remove(&last);
        }
        all.insert(receipt.last, receipt);
        state.unsaved_since.get_or_insert_with(os::now);
    }

    fn add_line(&self, line: &str) {
        if let Ok(receipt) = serde_json::from_str(line) {
            self.add(receipt);
        }
    }

    pub(super) fn forget_before(&self, entry: u64) {
        os::lock(&self.0).by_last_entry.retain(|last, _| *last >= entry);
    }

    /// Whether the log file `name` is known to have entries after `entry`.
    pub(super) fn ends_after(&self, name: &str, entry: u64) -> bool {
        self.last_entry_of(name).is_some_and(|last| last > entry)
    }

    /// The last entry of the log file `name`, if that file has a receipt.
    pub(super) fn last_entry_of(&self, name: &str) -> Option<u64> {
        let state = os::lock(&self.0);
        Some(state.by_last_entry.values().rfind(|receipt| receipt.name == name)?.last)
    }

    /// Returns all receipts, oldest first.
    pub(super) fn all(&self) -> Vec<LogReceipt> {
        os::lock(&self.0).by_last_entry.values().cloned().collect()
    }

    /// The first entry that the receipts do not cover, or 0. A follower requests receipts from
    /// there.
    pub(super) fn end(&self) -> u64 {
        os::lock(&self.0).by_last_entry.keys().next_back().map_or(0, |last| last.saturating_add(1))
    }

    /// Builds the leader's response to a follower whose receipts [end](Self::end) at this entry.
    pub(super) fn share(&self, end: u64) -> SharedReceipts {
        let state = os::lock(&self.0);
        let oldest = state.by_last_entry.keys().next().copied();
        SharedReceipts { oldest, lines: state.lines(end, SHARED_MAX) }
    }

    /// Applies the leader's response on a follower. Returns false if the follower must ask again
    /// for further receipts.
    pub(super) fn copy(&self, timeline: &str, shared: &SharedReceipts) -> bool {
        let requested_from = self.end();
        // The request used an entry number of another timeline, so the response is useless.
        if self.follow_timeline(timeline).is_some() {
            return false;
        }
        self.forget_before(shared.oldest.unwrap_or(0));
        let lines = shared.lines.lines();
        lines.clone().for_each(|line| self.add_line(line));
        // Also stop if there was no progress, because unparsable lines would be sent forever.
        lines.count() < SHARED_MAX || self.end() <= requested_from
    }

    pub(super) fn is_save_due(&self) -> bool {
        os::lock(&self.0).unsaved_since.is_some_and(|since| os::since(since) >= SAVE_EVERY)
    }

    pub(super) fn save(&self) {
        let mut state = os::lock(&self.0);
        if state.unsaved_since.take().is_none() {
            return;
        }
        let text = format!("{}\n{}", state.timeline, state.lines(0, usize::MAX));
        if let Err(error) = durable::replace(&state.file, text.as_bytes()) {
            log::debug!("the receipts of the log files are not saved: {error}");
        }
    }
}

impl ReceiptState {
    fn lines(&self, from: u64, limit: usize) -> String {
        let wanted = self.by_last_entry.range(from..).take(limit);
        wanted.map(|(_, receipt)| json!(receipt).to_string() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_on_another_timeline_fetches_all_receipts_of_an_idle_leader() {
        for (count, expected) in [(3, 2), (2 * SHARED_MAX as u64, 4)] {
            let (leader, follower) = (LogReceipts::default(), LogReceipts::default());
            follower.follow_timeline("former");
            for entry in 1..=count {
                leader.add(LogReceipt { first: entry, last: entry, ..LogReceipt::default() });
            }
            let requests = (1..10).find(|_| follower.copy("t", &leader.share(follower.end())));
            assert_eq!((requests, follower.all()), (Some(expected), leader.all()));
            let unreadable = SharedReceipts { oldest: None, lines: "?\n".repeat(SHARED_MAX) };
            assert!(follower.copy("t", &unreadable));
        }
    }

    #[test]
    fn a_follower_has_the_leaders_receipts_after_a_merge_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let load = || LogReceipts::load(dir.path().join("receipts"));
        let (leader, follower) = (LogReceipts::default(), load());
        for (first, last) in [(1, 4), (5, 6), (7, 7), (5, 9), (10, 10)] {
            leader.add(LogReceipt { first, last, ..LogReceipt::default() });
            leader.forget_before(last / 2);
            follower.copy("t", &leader.share(follower.end()));
        }
        follower.save();
        let entries: Vec<_> =
            load().all().iter().map(|receipt| (receipt.first, receipt.last)).collect();
        assert_eq!(entries, [(5, 9), (10, 10)]);
        assert_eq!(load().follow_timeline("u").as_deref(), Some("t"));
    }
}
