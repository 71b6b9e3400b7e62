//! Tests checksums and deltas: round trips, sizes, and reproducible random corruption.

use super::*;
use crate::chance::{Random, to_usize};

const BLOCK: usize = BLOCK_BYTES_MIN;

fn read_all(mut source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes).map(|_| bytes)
}

fn noise(random: &mut Random, bytes: usize) -> Vec<u8> {
    std::iter::repeat_with(|| random.next().to_be_bytes()).flatten().take(bytes).collect()
}

fn sums_of(old: &[u8]) -> Vec<u8> {
    read_all(checksums(old, old.len() as u64)).unwrap()
}

fn delta_of(sums: &[u8], new: &[u8]) -> io::Result<Vec<u8>> {
    read_all(difference(Checksums::read(sums)?, new, new.len() as u64))
}

fn patch(old: &[u8], delta: &[u8]) -> io::Result<Vec<u8>> {
    read_all(Patched::new(old, delta)?)
}

/// Flips a bit, truncates or inserts a byte. Half of the time, the damage is in the first fields.
fn damage(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let limit = if random.chance(500) { 24 } else { bytes.len() as u64 };
    let at = to_usize(random.below(limit));
    match random.below(4) {
        0 => bytes.truncate(at),
        1 => bytes.insert(at + 1, 0),
        _ => bytes[at] ^= 1 << random.below(8),
    }
    bytes
}

#[test]
fn grown_shrunk_and_changed_files_round_trip() {
    let mut random = Random::new(1);
    let whole = noise(&mut random, 2 * CHUNK_BYTES + BLOCK);
    let lengths = [0, 1, 512, BLOCK, BLOCK + 512, CHUNK_BYTES, CHUNK_BYTES + 1, whole.len()];
    for old in lengths.map(|length| &whole[..length]) {
        let sums = sums_of(old);
        assert_eq!(sums.len() as u64, checksums_bytes(old.len() as u64));
        for &length in &lengths[1..] {
            let mut new = whole[..length].to_vec();
            for _ in 0..random.below(40) {
                new[to_usize(random.below(length as u64))] ^= 1;
            }
            let delta = delta_of(&sums, &new).unwrap();
            let mut patched = Patched::new(old, &delta[..]).unwrap();
            assert!(read_all(&mut patched).unwrap() == new, "from {} to {length}", old.len());
            assert_eq!(patched.delta_bytes(), delta.len() as u64);
        }
    }
}

#[test]
fn one_page_in_a_hundred_costs_under_one_and_a_half_percent() {
    let old = noise(&mut Random::new(2), 400 * BLOCK);
    let mut new = old.clone();
    new.iter_mut().step_by(100 * BLOCK).for_each(|byte| *byte ^= 1);
    let sums = sums_of(&old);
    let bytes = sums.len() + delta_of(&sums, &new).unwrap().len();
    assert!(bytes * 1000 < new.len() * 15, "{bytes}");
}

#[test]
fn the_formats_are_stable() {
    assert_eq!(checksum(b"123456789"), 0xe306_9283_cbf4_3926_u64.to_be_bytes());
    assert_eq!(sums_of(b"a"), b"QLSUMS01\0\0\0\0\0\0\0\x01");
    let steps = b"QLDELT01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01b";
    let wanted = [&steps[..], &Sha256::digest(b"b")[..]].concat();
    assert_eq!(delta_of(&sums_of(b"a"), b"b").unwrap(), wanted);
    assert_eq!(block_layout(4 << 30), (BLOCK, BLOCKS_MAX));
    assert_eq!(block_layout((4 << 30) + 1), (2 * BLOCK, BLOCKS_MAX / 2));
    assert_eq!(block_layout(u64::MAX), (CHUNK_BYTES, BLOCKS_MAX));
}

#[test]
fn the_wrong_old_file_never_yields_a_complete_result() {
    let new = noise(&mut Random::new(3), 3 * BLOCK);
    let delta = delta_of(&sums_of(&new), &new).unwrap();
    for old in [&[0; 3 * BLOCK], &new[..BLOCK]] {
        let mut patched = Patched::new(old, &delta[..]).unwrap();
        assert!(patched.read_exact(&mut vec![0; new.len()]).is_err());
        assert!(patched.is_misfit() && patched.sha256().is_none());
        assert!(read_all(patched).is_err(), "the error stays");
    }
}

#[test]
fn damage_gives_an_error_or_the_right_file() {
    let old = noise(&mut Random::new(4), 5 * BLOCK);
    let mut new = old.clone();
    new[2 * BLOCK] ^= 1;
    let sums = sums_of(&old);
    let delta = delta_of(&sums, &new).unwrap();
    for seed in 0..2000 {
        let mut random = Random::new(seed);
        assert!(patch(&old, &damage(&mut random, &delta)).is_err(), "seed {seed}");
        // A wrong checksum only makes the delta larger.
        if let Ok(delta) = delta_of(&damage(&mut random, &sums), &new) {
            assert!(patch(&old, &delta).unwrap() == new, "seed {seed}");
        }
    }
}
