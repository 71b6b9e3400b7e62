//! Builds the contents of test files, and copies directories.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::Random;

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("memory takes it");
    encoder.finish().expect("memory takes it")
}

/// Returns a copy of `good` that has `bytes` at `offset`.
pub(crate) fn patched(good: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
    let mut file = good.to_vec();
    file[offset..offset + bytes.len()].copy_from_slice(bytes);
    file
}

/// Returns pseudo-random bytes, which are the same in each run.
pub(crate) fn noise(bytes: usize) -> Vec<u8> {
    let mut random = Random(7);
    (0..bytes.div_ceil(8)).flat_map(|_| random.next().to_le_bytes()).take(bytes).collect()
}

/// Replaces the directory `to` with a copy of `from` that keeps all times and permissions.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).ok();
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.is_ok_and(|status| status.success()), "{} can be copied", from.display());
}
