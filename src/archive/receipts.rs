//! What each log file was when it was stored, so that the daily check needs only a listing.
//!
//! The receipts are a cache in the data directory, and followers copy them from the leader. At the
//! target they would make the index large. A file without a receipt is read once.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::report::SharedReceipts;
use crate::os;
use crate::os::fs;
use crate::restore::file_mark::FileMark;
use crate::restore::index::MERGED;
use crate::restore::log_file::LogFileSummary;
use crate::storage::durable;

/// The file is written whole, so seldom. After a crash, the log of this time is read once.
const SAVE_EVERY: Duration = Duration::from_hours(2);

/// Receipts in one answer to a follower, about 50 KB.
const SHARED_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct LogReceipt {
    pub(super) name: String,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) unix_ms: Option<i64>,
    pub(super) mark: FileMark,
    /// The entries that have a detached body.
    pub(super) bodies: Vec<(u64, Option<FileMark>)>,
}

impl LogReceipt {
    pub(super) fn new(
        name: &str,
        file: &LogFileSummary,
        mark: FileMark,
        known: &[(u64, Option<FileMark>)],
    ) -> Self {
        let mark_of = |entry| known.iter().rfind(|it| it.0 == entry)?.1.clone();
        let bodies = file.bodies.iter().map(|entry| (*entry, mark_of(*entry))).collect();
        let LogFileSummary { first, last, time, .. } = *file;
        Self { name: name.to_owned(), first, last, unix_ms: time, mark, bodies }
    }
}

/// The receipts of one timeline. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LogReceipts(Arc<Mutex<ReceiptState>>);

#[derive(Default)]
struct ReceiptState {
    file: PathBuf,
    timeline: String,
    by_last_entry: BTreeMap<u64, LogReceipt>,
    unsaved_since: Option<Instant>,
    /// The bodies whose entries are not in a merged file yet.
    bodies: Vec<(u64, Option<FileMark>)>,
}

impl LogReceipts {
    pub(super) fn load(file: PathBuf) -> Self {
        let text = fs::read_to_string(&file).unwrap_or_default();
        let (all, mut lines) = (Self::default(), text.lines());
        all.follow_timeline(lines.next().unwrap_or_default());
        lines.for_each(|line| all.add_line(line));
        os::lock(&all.0).file = file;
        os::lock(&all.0).unsaved_since = None;
        all
    }

    /// The folder for the receipts of earlier timelines.
    pub(super) fn earlier_folder(&self) -> PathBuf {
        os::lock(&self.0).file.with_extension("earlier")
    }

    /// Forgets the receipts of another timeline, and returns its name.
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

    pub(super) fn note_body(&self, entry: u64, mark: FileMark) {
        os::lock(&self.0).bodies.push((entry, Some(mark)));
    }

    pub(super) fn note_file(&self, name: &str, file: &LogFileSummary, mark: FileMark) {
        let receipt = LogReceipt::new(name, file, mark, &os::lock(&self.0).bodies);
        if name.contains(MERGED) {
            os::lock(&self.0).bodies.retain(|(entry, _)| *entry > file.last);
        }
        self.add(receipt);
    }

    /// The receipt of a merged file replaces those of its pieces.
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

    /// Whether this file is known to have entries after `entry`.
    pub(super) fn ends_after(&self, name: &str, entry: u64) -> bool {
        os::lock(&self.0).by_last_entry.values().any(|it| it.name == name && it.last > entry)
    }

    /// The oldest comes first.
    pub(super) fn all(&self) -> Vec<LogReceipt> {
        os::lock(&self.0).by_last_entry.values().cloned().collect()
    }

    /// The entry from which a follower lacks receipts.
    pub(super) fn end(&self) -> u64 {
        os::lock(&self.0).by_last_entry.keys().next_back().map_or(0, |last| last.saturating_add(1))
    }

    /// The leader's answer to a follower whose receipts [end](Self::end) at this entry.
    pub(super) fn share(&self, end: u64) -> SharedReceipts {
        let state = os::lock(&self.0);
        let oldest = state.by_last_entry.keys().next().copied();
        SharedReceipts { oldest, lines: state.lines(end, SHARED_MAX) }
    }

    /// Takes the leader's answer. Returns whether the leader has no further receipts.
    pub(super) fn copy(&self, timeline: &str, shared: &SharedReceipts) -> bool {
        let asked_from = self.end();
        // The question was about the entries of another timeline.
        if self.follow_timeline(timeline).is_some() {
            return false;
        }
        self.forget_before(shared.oldest.unwrap_or(0));
        let lines = shared.lines.lines();
        lines.clone().for_each(|it| self.add_line(it));
        // Lines that cannot be read would come again and again.
        lines.count() < SHARED_MAX || self.end() <= asked_from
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
        if let Err(why) = durable::replace(&state.file, text.as_bytes()) {
            log::debug!("the receipts of the log files are not saved: {why}");
        }
    }
}

impl ReceiptState {
    fn lines(&self, from: u64, most: usize) -> String {
        let wanted = self.by_last_entry.range(from..).take(most);
        wanted.map(|(_, receipt)| json!(receipt).to_string() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_of_another_timeline_asks_until_it_has_all_receipts_of_an_idle_leader() {
        for (count, questions) in [(3, 2), (2 * SHARED_MAX as u64, 4)] {
            let (leader, follower) = (LogReceipts::default(), LogReceipts::default());
            follower.follow_timeline("former");
            for entry in 1..=count {
                leader.add(LogReceipt { first: entry, last: entry, ..LogReceipt::default() });
            }
            let asked = (1..10).find(|_| follower.copy("t", &leader.share(follower.end())));
            assert_eq!((asked, follower.all()), (Some(questions), leader.all()));
            let unreadable = SharedReceipts { oldest: None, lines: "?\n".repeat(SHARED_MAX) };
            assert!(follower.copy("t", &unreadable));
        }
    }

    #[test]
    fn a_follower_has_the_leaders_receipts_after_a_merge_and_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let load = || LogReceipts::load(folder.path().join("receipts"));
        let (leader, follower) = (LogReceipts::default(), load());
        for (first, last) in [(1, 4), (5, 6), (7, 7), (5, 9), (10, 10)] {
            leader.add(LogReceipt { first, last, ..LogReceipt::default() });
            leader.forget_before(last / 2);
            follower.copy("t", &leader.share(follower.end()));
        }
        follower.save();
        let entries: Vec<_> = load().all().iter().map(|it| (it.first, it.last)).collect();
        assert_eq!(entries, [(5, 9), (10, 10)]);
        assert_eq!(load().follow_timeline("u").as_deref(), Some("t"));
    }
}
