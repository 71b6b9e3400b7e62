//! The faults and fault rates of one run of the node simulation, derived from its seed.

use super::random::{Random, to_usize};

/// The parameters of a run. Rates are per million steps unless stated otherwise.
#[derive(Debug)]
pub(super) struct FaultPlan {
    pub(super) nodes: usize,
    /// Milliseconds until the faults stop.
    pub(super) length: u64,
    pub(super) kills: u64,
    /// Kills per thousand that happen during a write.
    pub(super) torn: u64,
    pub(super) pauses: u64,
    pub(super) partitions: u64,
    /// Per thousand messages.
    pub(super) drops: u64,
    pub(super) slow_disks: u64,
    pub(super) full_disks: u64,
    /// Long statements that keep the writer busy.
    pub(super) statements: u64,
    pub(super) checkpoints: u64,
    /// Leadership transfers.
    pub(super) transfers: u64,
    pub(super) removals: u64,
    /// Only for runs without removals, because the two together can destroy the majority
    /// permanently.
    pub(super) lost_disks: u64,
    /// Also only for runs without removals.
    pub(super) corruption: u64,
    /// Restores per thousand requests.
    pub(super) loads: u64,
    /// Large rows per thousand rows.
    pub(super) large: u64,
}

impl FaultPlan {
    pub(super) fn draw(random: &mut Random) -> Self {
        let mut rate = |low, high| if random.chance(500) { random.between(low, high) } else { 0 };
        Self {
            kills: rate(200, 3_000),
            pauses: rate(200, 2_000),
            partitions: rate(200, 2_000),
            drops: rate(5, 200),
            slow_disks: rate(100, 1_000),
            full_disks: rate(100, 1_000),
            statements: rate(200, 5_000),
            checkpoints: rate(1_000, 30_000),
            transfers: rate(200, 3_000),
            removals: rate(100, 1_000),
            lost_disks: 0,
            corruption: 0,
            loads: rate(5, 150),
            large: rate(50, 600),
            torn: random.below(1_000),
            nodes: [1, 2, 3, 3, 3, 4, 5][to_usize(random.below(7))],
            length: random.between(20, 120) * 1_000,
        }
    }
}
