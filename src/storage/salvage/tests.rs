//! Damages a Raft log at many positions and in several ways, and checks what is salvaged.

use std::fs;

use super::*;

const CHECKPOINT: EntryId = EntryId { term: 2, index: 20 };

/// A log of several segments in which two leaders have replaced entries.
struct Written {
    folder: tempfile::TempDir,
    entries: Vec<Entry>,
    /// Every entry that the log has ever held, each with the ID of its predecessor.
    pairs: Vec<(EntryId, Entry)>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl Written {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: 1800, ahead_bytes: 0, recent_bytes_max: 0 };
        let (mut log, _) = Log::open(folder.path(), options).unwrap();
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
        let files = segment::list(folder.path()).unwrap().into_iter();
        let files = files.map(|(_, path)| (path.clone(), fs::read(path).unwrap())).collect();
        Self { folder, entries, pairs, files }
    }

    /// Salvages the log with one file replaced by `bad`, or removed if that is `None`. Returns true
    /// if nothing was lost.
    fn is_whole_with(&self, (path, good): &(PathBuf, Vec<u8>), bad: Option<&[u8]>) -> bool {
        bad.map_or_else(|| fs::remove_file(path), |bad| fs::write(path, bad)).unwrap();
        let salvage = Salvage::begin(self.folder.path(), CHECKPOINT).unwrap();
        fs::write(path, good).unwrap();
        let kept = salvage.log.entries(CHECKPOINT.index + 1, usize::MAX).unwrap();
        let mut before = CHECKPOINT;
        for entry in &kept {
            assert!(self.pairs.contains(&(before, entry.clone())), "{:?} is misplaced", entry.id);
            before = entry.id;
        }
        let is_whole = salvage.loss.is_none();
        assert!(!is_whole || kept == self.entries, "{path:?}: a silent loss after {before:?}");
        if salvage.is_vote_known && is_whole {
            assert_eq!(salvage.hard_state.vote.as_deref(), Some("n3"));
        }
        is_whole
    }

    /// Returns the number of the file that contains `text`, and the offset of the text in it.
    fn place_of(&self, text: &str) -> (usize, usize) {
        let find = |bytes: &[u8]| bytes.windows(text.len()).position(|it| it == text.as_bytes());
        let mut files = self.files.iter().enumerate();
        files.find_map(|(file, (_, bytes))| Some((file, find(bytes)?))).unwrap()
    }
}

#[test]
fn a_flipped_bit_costs_nothing_before_the_checkpoint_and_is_never_silent() {
    let written = Written::new();
    let uncovered = written.place_of("21@2 ");
    let mut losses = 0;
    for (number, file) in written.files.iter().enumerate() {
        for at in (0..file.1.len()).step_by(23) {
            let mut bytes = file.1.clone();
            bytes[at] ^= 1 << (at % 8);
            let is_whole = written.is_whole_with(file, Some(&bytes));
            assert!(is_whole || (number, at) >= uncovered, "byte {at} of file {number}");
            losses += usize::from(!is_whole);
        }
    }
    assert!(losses > 10, "only {losses} flips have hit a live entry");
}

#[test]
fn lost_and_misplaced_sectors_cost_nothing_before_the_checkpoint_and_are_never_silent() {
    let written = Written::new();
    let (uncovered, _) = written.place_of("20@2 ");
    assert!(uncovered > 0, "a whole segment is covered");
    // Skip the last segment, because a loss at the very end is indistinguishable from a power cut.
    let (_, sealed) = written.files.split_last().unwrap();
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
            let is_whole = written.is_whole_with(file, bytes.as_deref());
            assert!(is_whole || number >= uncovered, "change {change} of file {number}");
        }
    }
}

#[test]
fn the_salt_of_a_lost_head_is_found_in_the_records() {
    let written = Written::new();
    let (number, at) = written.place_of("20@2 ");
    let file = &written.files[number];
    let mut bytes = file.1.clone();
    bytes[..at].fill(0);
    assert!(written.is_whole_with(file, Some(&bytes)));
}

#[test]
fn a_crash_while_the_logs_are_exchanged_leaves_the_new_one() {
    let written = Written::new();
    let folder = written.folder.path();
    let hard_state = HardState::in_doubt(3);
    let mut new = Salvage::begin(folder, CHECKPOINT).unwrap().log;
    new.set_hard_state(&hard_state);
    replace(folder, new).unwrap();
    for moved in 0..=written.files.len() {
        let (_, new) = segment::list(folder).unwrap().remove(0);
        fs::rename(new, folder.join(REBUILT)).unwrap();
        for (path, bytes) in &written.files[moved..] {
            fs::write(path, bytes).unwrap();
        }
        finish(folder).unwrap();
        let (log, recovered) = Log::open(folder, Options::default()).unwrap();
        assert_eq!((recovered.start, &recovered.hard_state), (CHECKPOINT, &hard_state));
        assert_eq!(log.entries(CHECKPOINT.index + 1, usize::MAX).unwrap(), written.entries);
    }
    assert_eq!(segment::list(&folder.join(DAMAGED)).unwrap().len(), written.files.len());
}
