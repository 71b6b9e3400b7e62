//! Simulates bit rot: changes a file, but not its modification time.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Returns the most recently modified database file in this data directory.
pub(crate) fn database_in(directory: &Path) -> PathBuf {
    let entries = fs::read_dir(directory.join("db")).expect("the folder is there");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("it can be read").path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "sqlite"))
        .collect();
    paths.sort_by_key(|path| {
        path.metadata().and_then(|metadata| metadata.modified()).expect("times")
    });
    paths.pop().expect("there is a database")
}

/// Returns the Raft log's newest segment in this data directory.
pub(crate) fn last_segment_in(directory: &Path) -> PathBuf {
    let entries = fs::read_dir(directory.join("raft")).expect("the folder is there");
    let paths = entries.map(|entry| entry.expect("it can be read").path());
    let segments = paths.filter(|path| path.extension().is_some_and(|ending| ending == "log"));
    segments.max().expect("there is a log")
}

/// Counts the occurrences of `text` in the file.
pub(crate) fn count_text(path: &Path, text: &str) -> usize {
    offsets_of(path, text).len()
}

pub(crate) fn offsets_of(path: &Path, text: &str) -> Vec<usize> {
    let bytes = fs::read(path).expect("it can be read");
    let windows = bytes.windows(text.len()).enumerate();
    windows.filter(|(_, window)| *window == text.as_bytes()).map(|(at, _)| at).collect()
}

/// Flips a bit in the last byte of each occurrence of `text`. Returns the number of occurrences.
pub(crate) fn flip_text(path: &Path, text: &str) -> usize {
    let offsets = offsets_of(path, text);
    for at in &offsets {
        flip(path, at + text.len() - 1);
    }
    offsets.len()
}

/// Flips a bit of the byte at `at`.
pub(crate) fn flip(path: &Path, at: usize) {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("it opens");
    let time = modified(&file);
    let mut byte = [0];
    let at = u64::try_from(at).expect("small");
    file.read_exact_at(&mut byte, at).expect("it can be read");
    file.write_all_at(&[byte[0] ^ 1], at).expect("it can be written");
    file.set_modified(time).expect("it is one's own");
}

/// Overwrites the file's bytes starting at offset `at`.
pub(crate) fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(path).expect("it opens");
    let time = modified(&file);
    file.write_all_at(bytes, at as u64).expect("it can be written");
    file.set_modified(time).expect("it is one's own");
}

/// Fills the Raft log with `byte`, from the start of the last record that contains `text` to the
/// end of the log.
pub(crate) fn erase_log_from(directory: &Path, text: &str, byte: u8) {
    let path = last_segment_in(directory);
    let inside = offsets_of(&path, text).pop().expect("the log holds the text");
    let start = offsets_of(&path, "QLR\x11").into_iter().rfind(|at| *at < inside);
    let start = start.expect("a record holds it");
    let length = fs::read(&path).expect("it can be read").len();
    overwrite(&path, start, &vec![byte; length - start]);
}

/// Drops the unsynced end of `mark.spare`, which records the states of the WAL since the last
/// checkpoint, as a power cut may. Recovery then cannot use the WAL in place of the Raft log,
/// whether or not the node had time to write to the WAL.
pub(crate) fn lose_wal_states(directory: &Path) {
    let path = directory.join("db/mark.spare");
    shorten(&path, offsets_of(&path, "\n").get(1).map_or(0, |end| end + 1));
}

/// Truncates the file to this length.
pub(crate) fn shorten(path: &Path, length: usize) {
    let file = OpenOptions::new().write(true).open(path).expect("it opens");
    let time = modified(&file);
    file.set_len(length as u64).and_then(|()| file.set_modified(time)).expect("it is one's own");
}

fn modified(file: &File) -> std::time::SystemTime {
    file.metadata().and_then(|metadata| metadata.modified()).expect("the system keeps times")
}
