//! Per-thread fake clocks, free disk space and randomness for tests. While a thread has a simulated
//! `Machine`, the functions of `os` return these values instead of the real ones.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The values that a simulated machine reports.
#[derive(Clone, Copy)]
pub(crate) struct Machine {
    pub(crate) now: Instant,
    pub(crate) wall_clock: Duration,
    pub(crate) free_bytes: u64,
}

thread_local! {
    static MACHINE: Cell<Option<Machine>> = const { Cell::new(None) };
}

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    /// How long the disk of the simulated machine has made no progress.
    pub(crate) static DISK_STALL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Seeds the simulated random numbers.
pub(crate) fn seed(seed: u64) {
    RANDOM.set(seed);
}

/// Fills `bytes` from the seeded generator (splitmix64).
pub(super) fn fill(bytes: &mut [u8]) {
    for chunk in bytes.chunks_mut(8) {
        let state = RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        RANDOM.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let mixed = (mixed ^ (mixed >> 31)).to_le_bytes();
        chunk.copy_from_slice(&mixed[..chunk.len()]);
    }
}

/// Sets this thread's simulated machine; `None` restores the real one.
pub(crate) fn set(machine: Option<Machine>) {
    MACHINE.set(machine);
}

pub(super) fn is_set() -> bool {
    MACHINE.get().is_some()
}

pub(super) fn get<T>(read: impl FnOnce(Machine) -> T) -> Option<T> {
    MACHINE.get().map(read)
}
