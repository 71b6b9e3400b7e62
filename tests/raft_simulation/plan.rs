//! Derives a run's cluster size, faults and fault rates from its seed. This is swarm testing: runs
//! that omit most faults reach states that runs with all of them never do.

use super::random::Random;

/// Units of time in a tick of an average clock.
pub(super) const TICK: u64 = 100;

/// Runs with this seed or a higher one restore disk images.
pub(super) const IMAGES_FROM: u64 = 1_000_000_000_000_000;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) voters: u64,
    /// Additional nodes that may become members.
    pub(super) spares: u64,
    pub(super) election_ticks: u32,
    pub(super) heartbeat_ticks: u32,
    /// Units of time until the faults stop.
    pub(super) length: u64,
    pub(super) clients: u64,
    pub(super) keys: u64,
    /// The maximum number of entries in one append.
    pub(super) batch: u64,
    /// This rate and the next two are per thousand messages.
    pub(super) drops: u64,
    pub(super) duplicates: u64,
    pub(super) delays: u64,
    /// This and the following fields give the mean time between faults. 0 disables the fault.
    pub(super) partitions: u64,
    pub(super) crashes: u64,
    pub(super) pauses: u64,
    pub(super) stalls: u64,
    pub(super) full_disks: u64,
    pub(super) jumps: u64,
    pub(super) wipes: u64,
    pub(super) images: u64,
    /// Whether a write that a crash interrupts may partly reach the disk.
    pub(super) is_torn: bool,
    /// Whether clocks run at different speeds, from half to double.
    pub(super) is_uneven: bool,
    pub(super) slow_disks: bool,
    /// The mean time between two membership changes. 0 disables them.
    pub(super) changes: u64,
    pub(super) transfers: u64,
    /// Entries kept in the log after a checkpoint. `checkpoints` is a rate per thousand writes.
    pub(super) trailing: u64,
    pub(super) checkpoints: u64,
    /// Commands per thousand that have a detached body (a payload that is sent separately).
    pub(super) bodies: u64,
}

impl Plan {
    pub(super) fn draw(random: &mut Random) -> Self {
        let election_ticks = [6, 10, 20][super::random::to_usize(random.below(3))];
        let timeout = u64::from(election_ticks) * TICK;
        let mut rate = |low: u64, high: u64| {
            if random.chance(450) { random.between(low, high) } else { 0 }
        };
        let often = |timeouts: u64| timeouts * timeout;
        Self {
            drops: rate(5, 300),
            duplicates: rate(5, 400),
            delays: rate(5, 300),
            partitions: rate(often(1), often(12)),
            crashes: rate(often(1), often(12)),
            pauses: rate(often(1), often(12)),
            stalls: rate(often(1), often(12)),
            full_disks: rate(often(2), often(12)),
            jumps: rate(often(2), often(12)),
            wipes: rate(often(5), often(25)),
            images: 0,
            changes: rate(often(1), often(8)),
            transfers: rate(often(1), often(8)),
            checkpoints: rate(10, 300),
            bodies: rate(20, 300),
            voters: [1, 2, 3, 3, 3, 4, 5, 5][super::random::to_usize(random.below(8))],
            spares: random.below(3),
            election_ticks,
            heartbeat_ticks: if random.chance(500) { 1 } else { 2 },
            length: often(random.between(10, 60)),
            clients: random.between(1, 5),
            keys: random.between(1, 4),
            batch: [1, 3, 100][super::random::to_usize(random.below(3))],
            is_torn: random.chance(500),
            is_uneven: random.chance(400),
            slow_disks: random.chance(400),
            trailing: random.below(10),
        }
    }

    /// Adds disk images, and also partitions, because a term is only used twice if members cannot
    /// reach each other.
    pub(super) fn with_images(self, random: &mut Random) -> Self {
        let timeout = self.timeout();
        let images = random.between(2 * timeout, 8 * timeout);
        let partitions = random.between(2 * timeout, 12 * timeout);
        Self { images, partitions, length: 2 * self.length, ..self }
    }

    /// Whether a crash may lose synced entries. This is only allowed in runs with fixed members,
    /// because a node that has lost a membership change would not know which nodes to ask.
    pub(super) fn has_losses(&self) -> bool {
        self.voters > 1 && self.changes == 0 && self.wipes == 0
    }

    pub(super) fn timeout(&self) -> u64 {
        u64::from(self.election_ticks) * TICK
    }
}
