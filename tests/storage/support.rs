//! Helpers for the tests of the Raft log: entries and options, a log's files as bytes, and a small
//! seeded generator.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorlite::replication::raft::{EntryId, EntryKind, HardState, Index, Term};
use quorlite::replication::storage::{Entry, Log, OpenError, Options, Recovered};

/// The files of a log by name.
pub(crate) type Image = BTreeMap<String, Vec<u8>>;

/// Options without preallocation, so that a file holds only records.
pub(crate) fn no_preallocation() -> Options {
    Options { ahead_bytes: 0, ..Options::default() }
}

/// Options with segments so small that a new one begins every few entries.
pub(crate) fn tiny_segments() -> Options {
    Options { segment_bytes: 600, ahead_bytes: 128, recent_bytes_max: 300 }
}

pub(crate) fn id(term: Term, index: Index) -> EntryId {
    EntryId { term, index }
}

/// Builds an entry whose body is derived from its id, so that changes are detectable.
pub(crate) fn entry(term: Term, index: Index) -> Entry {
    let length = usize::try_from(index * 7 % 60).expect("a small number");
    sized_entry(term, index, length)
}

pub(crate) fn sized_entry(term: Term, index: Index, length: usize) -> Entry {
    let kind = match index % 5 {
        0 => EntryKind::Membership,
        1 => EntryKind::Noop,
        _ => EntryKind::Command,
    };
    let text = format!("{term}.{index};");
    Entry { id: id(term, index), kind, body: text.bytes().cycle().take(length).collect() }
}

pub(crate) fn hard_state(term: Term, vote: &str) -> HardState {
    HardState { term, vote: (!vote.is_empty()).then(|| vote.to_owned()) }
}

pub(crate) fn open(dir: &Path, options: Options) -> (Log, Recovered) {
    Log::open(dir, options).expect("the log opens")
}

/// Returns all entries that are not compacted.
pub(crate) fn entries(log: &Log) -> Vec<Entry> {
    let mut all = Vec::new();
    loop {
        let next = log.start().index + 1 + all.len() as u64;
        let more = log.entries(next, 20_000).expect("the log can be read");
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}

/// Reads all files in the directory.
pub(crate) fn image(dir: &Path) -> Image {
    let mut files = Image::new();
    for entry in fs::read_dir(dir).expect("the folder is there") {
        let entry = entry.expect("it can be listed");
        let name = entry.file_name().into_string().expect("names are plain");
        files.insert(name, fs::read(entry.path()).expect("the file can be read"));
    }
    files
}

/// Makes the directory hold exactly the files of `image`.
pub(crate) fn restore(dir: &Path, image: &Image) {
    for name in self::image(dir).into_keys() {
        if !image.contains_key(&name) {
            fs::remove_file(dir.join(name)).expect("it can be removed");
        }
    }
    for (name, bytes) in image {
        fs::write(dir.join(name), bytes).expect("it can be written");
    }
}

/// Returns the name and content of the only segment of a log.
pub(crate) fn only_file(image: &Image) -> (String, Vec<u8>) {
    assert_eq!(image.len(), 1, "one segment was expected");
    let (name, bytes) = image.first_key_value().expect("there is one");
    (name.clone(), bytes.clone())
}

pub(crate) fn is_damaged(opened: &Result<(Log, Recovered), OpenError>) -> bool {
    matches!(opened, Err(OpenError::Damaged { .. }))
}

/// A xorshift generator, whose output for a seed never changes.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }

    pub(crate) fn below_size(&mut self, limit: usize) -> usize {
        usize::try_from(self.below(limit as u64)).expect("it is below a size")
    }

    pub(crate) fn is_chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}
