//! Damages a Raft log at many positions and in several ways, and checks what is salvaged.

use std::fs;

use super::*;

const CHECKPOINT: EntryId = EntryId { term: 2, index: 20 };

/// A log of several segments in which two leaders have replaced entries.
struct TestLog {
    dir: tempfile::TempDir,
    entries: Vec<Entry>,
    /// Every entry that the log has ever held, each with the ID of its predecessor.
    pairs: Vec<(EntryId, Entry)>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl TestLog {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: 1800, ahead_bytes: 0, recent_bytes_max: 0 };
        let (mut log, _) = Log::open(dir.path(), options).unwrap();
        let mut pairs = Vec::new();
        for (term, indexes) in [(1, 1..=8), (2, 7..=26), (3, 24..=34)] {
            log.set_hard_state(&HardState { term, vote: Some(format!("n{term}")) });
            log.truncate_from(*indexes.start());
            for index in indexes {
                let body = format!("{index}@{term} ").repeat(20).into_bytes().into();
                let entry = Entry { id: EntryId { term, index }, kind: EntryKind::Command, body };
                pairs.push((log.last(), entry.clone()));
                log.append(&entry);
                log.sync().unwrap();
            }
        }
        // This batch shows that all entries were synced.
        log.set_hard_state(&HardState { term: 3, vote: Some("n3".to_owned()) });
        log.sync().unwrap();
        let entries = log.entries(CHECKPOINT.index + 1, usize::MAX).unwrap();
        let files = segment::list(dir.path()).unwrap().into_iter();
        let files = files.map(|(_, path)| (path.clone(), fs::read(path).unwrap())).collect();
        Self { dir, entries, pairs, files }
    }

    /// Salvages the log with one file replaced by `bad`, or removed if that is `None`. Returns true
    /// if nothing was lost.
    fn is_lossless_with(&self, (path, good): &(PathBuf, Vec<u8>), bad: Option<&[u8]>) -> bool {
        bad.map_or_else(|| fs::remove_file(path), |bad| fs::write(path, bad)).unwrap();
        let salvage = Salvage::begin(self.dir.path(), CHECKPOINT).unwrap();
        fs::write(path, good).unwrap();
        let kept = salvage.log.entries(CHECKPOINT.index + 1, usize::MAX).unwrap();
        let mut before = CHECKPOINT;
        for entry in &kept {
            assert!(self.pairs.contains(&(before, entry.clone())), "{:?} is misplaced", entry.id);
            before = entry.id;
        }
        let is_lossless = salvage.loss.is_none();
        assert!(!is_lossless || kept == self.entries, "{path:?}: a silent loss after {before:?}");
        if salvage.is_vote_known && is_lossless {
            assert_eq!(salvage.hard_state.vote.as_deref(), Some("n3"));
        }
        is_lossless
    }

    /// Returns the number of the file that contains `text`, and the offset of the text in it.
    fn position_of(&self, text: &str) -> (usize, usize) {
        let find =
            |bytes: &[u8]| bytes.windows(text.len()).position(|part| part == text.as_bytes());
        let mut files = self.files.iter().enumerate();
        files.find_map(|(file, (_, bytes))| Some((file, find(bytes)?))).unwrap()
    }
}

#[test]
fn a_flipped_bit_is_harmless_before_the_checkpoint_and_never_loses_entries_silently() {
    let log_files = TestLog::new();
    let uncovered = log_files.position_of("21@2 ");
    let mut losses = 0;
    for (number, file) in log_files.files.iter().enumerate() {
        for at in (0..file.1.len()).step_by(23) {
            let mut bytes = file.1.clone();
            bytes[at] ^= 1 << (at % 8);
            let is_lossless = log_files.is_lossless_with(file, Some(&bytes));
            assert!(is_lossless || (number, at) >= uncovered, "byte {at} of file {number}");
            losses += usize::from(!is_lossless);
        }
    }
    assert!(losses > 10, "only {losses} flips have hit a live entry");
}

#[test]
fn bad_sectors_are_harmless_before_the_checkpoint_and_never_lose_entries_silently() {
    let log_files = TestLog::new();
    let (uncovered, _) = log_files.position_of("20@2 ");
    assert!(uncovered > 0, "a whole segment is covered");
    // Skip the last segment, because a loss at the very end is indistinguishable from a power cut.
    let (_, sealed) = log_files.files.split_last().unwrap();
    for (number, file) in sealed.iter().enumerate() {
        let mut changes = vec![None];
        for at in (0..file.1.len()).step_by(512) {
            let length = 512.min(file.1.len() - at);
            for sector in [&[0; 512][..], &file.1[..512], &file.1[512..1024]] {
                changes.push(Some(
                    [&file.1[..at], &sector[..length], &file.1[at + length..]].concat(),
                ));
            }
            changes.push(Some(file.1[..at].to_vec()));
        }
        for (change, bytes) in changes.iter().enumerate() {
            let is_lossless = log_files.is_lossless_with(file, bytes.as_deref());
            assert!(is_lossless || number >= uncovered, "change {change} of file {number}");
        }
    }
}

#[test]
fn the_salt_of_a_lost_head_is_found_in_the_records() {
    let log_files = TestLog::new();
    let (number, at) = log_files.position_of("20@2 ");
    let file = &log_files.files[number];
    let mut bytes = file.1.clone();
    bytes[..at].fill(0);
    assert!(log_files.is_lossless_with(file, Some(&bytes)));
}

#[test]
fn a_crash_while_the_logs_are_exchanged_leaves_the_new_one() {
    let log_files = TestLog::new();
    let dir = log_files.dir.path();
    let hard_state = HardState::after_loss(3);
    let mut new = Salvage::begin(dir, CHECKPOINT).unwrap().log;
    new.set_hard_state(&hard_state);
    replace(dir, new).unwrap();
    for moved in 0..=log_files.files.len() {
        let (_, new) = segment::list(dir).unwrap().remove(0);
        fs::rename(new, dir.join(REBUILT)).unwrap();
        for (path, bytes) in &log_files.files[moved..] {
            fs::write(path, bytes).unwrap();
        }
        finish(dir).unwrap();
        let (log, recovered) = Log::open(dir, Options::default()).unwrap();
        assert_eq!((recovered.start, &recovered.hard_state), (CHECKPOINT, &hard_state));
        assert_eq!(log.entries(CHECKPOINT.index + 1, usize::MAX).unwrap(), log_files.entries);
    }
    assert_eq!(segment::list(&dir.join(DAMAGED)).unwrap().len(), log_files.files.len());
}
