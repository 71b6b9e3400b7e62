//! Divides the budget. Every limit on memory follows from here.

use super::queue::PoolSize;
use crate::os::MachineMemory;

const MIB: u64 = 1 << 20;

/// The heap and the stacks of an idle node, and `/status`.
const IDLE_BYTES: u64 = 3 * MIB;

/// What the budget must leave beside the program and an idle node, or ordinary requests fail.
const FREE_BYTES_MIN: u64 = 12 * MIB;

/// The node's buffers for Raft, entries and drafts at their usual sizes.
const BUFFERS_BYTES: u64 = 96 * MIB;

/// The most memory for the write-back cache, and the same again for checked pages.
const CACHE_BYTES_MAX: u64 = 1024 * MIB;

/// The part of the node's buffers that the cache always has. Pages beyond it go to a file.
const CACHE_BYTES_IN_BUFFERS: usize = 32 << 20;

/// The part of the clients' shares that the cache never borrows. It absorbs what no share counts,
/// such as malloc's fragmentation, which is significant under the smallest budgets.
const NEVER_LENT_BYTES: u64 = 8 * MIB;

/// The stack and the buffers of a connection.
const CONNECTION_BYTES: u64 = 28 << 10;

/// The same with TLS, which buffers a record each way.
const ENCRYPTED_CONNECTION_BYTES: u64 = 64 << 10;

/// The address space of a connection's stack.
const CONNECTION_ADDRESS_BYTES: u64 = MIB + CONNECTION_BYTES;

/// The address space of the node's own stacks. An idle node has 42 MiB. Peers, backups and the
/// archive add threads.
const OWN_ADDRESS_BYTES: u64 = 56 * MIB;

/// Stacks for new connections while the threads of those that they displace are still closing.
const STACKS_SPARE: u64 = 4;

/// Connections have a fixed share, so they get many only where memory is plentiful.
const CONNECTIONS_USUAL: u64 = 320;

/// Beyond `CONNECTIONS_USUAL`, there is a connection for this much of the budget.
const BYTES_PER_CONNECTION: u64 = 384 << 10;

/// Fewer connections would not serve a browser beside the monitoring.
const CONNECTIONS_MIN: u64 = 32;

/// More connections need `-http-max-conns`.
const CONNECTIONS_MAX: u64 = 1024;

/// Connections from other nodes, where memory is plentiful. Most carry forwarded requests.
const NODE_CONNECTIONS_MAX: usize = 1024;

/// With fewer, a small leader would refuse the clients of its followers long before its own.
const NODE_CONNECTIONS_MIN: usize = 192;

/// The copies of a value while it is written or read. Loading its dump takes twice as many, and a
/// load gets about twice the memory.
const VALUE_COPIES: u64 = 4;

/// The buffers and the cache beside a value.
const BESIDE_VALUE_BYTES: u64 = MIB;

/// What a job may use without its pool, where memory is plentiful. It covers an ordinary read.
const JOB_BYTES_MAX: u64 = MIB;

/// What the configuration asks of the budget.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BudgetOptions {
    /// The value of `-memory-max`, if it is given.
    pub(crate) bytes: Option<u64>,
    /// Whether clients use TLS.
    pub(crate) is_encrypted: bool,
    /// The buffers that CDC and the archive hold all the time.
    pub(crate) standing_bytes: u64,
    /// The largest buffer that cannot be made smaller: a password hash or a part of an upload.
    pub(crate) block_bytes: u64,
}

/// The budget and its parts, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryShares {
    /// The whole budget.
    pub(crate) bytes: u64,
    /// The least budget with which this program works.
    pub(crate) bytes_min: u64,
    /// The node's buffers. Clients cannot take them.
    buffers: u64,
    /// What the write-back cache has beyond its part of `buffers`. Checked pages have as much.
    cache: u64,
    /// How many clients may be connected.
    pub(crate) connections: usize,
    /// The stack and the buffers of each of them.
    pub(super) connection_bytes: u64,
    /// The part of the shares of connections and pools that the cache may borrow if it is unused.
    pub(super) lendable: u64,
    /// How many stacks of connections fit into the address space, also those from other nodes.
    pub(crate) stacks: usize,
    /// The caches of the read connections that are not in use.
    pub(crate) idle_readers: u64,
    /// What each connection has for its job. With hundreds of clients, the pool's lock is slow.
    pub(super) job_bytes: u64,
    /// Bodies and the statements parsed from them.
    pub(crate) requests: PoolSize,
    /// SQLite's heap, results, backups and password hashes.
    pub(crate) work: PoolSize,
    /// The largest password hash or part of an upload that the budget allows. Such a buffer takes
    /// all of `work.largest`, so only one can exist at a time.
    pub(crate) block_bytes_max: u64,
}

impl MemoryShares {
    pub(super) const UNLIMITED: Self = Self {
        bytes: u64::MAX,
        bytes_min: 0,
        buffers: BUFFERS_BYTES,
        cache: 16 * MIB,
        connections: usize::MAX,
        connection_bytes: 0,
        lendable: 0,
        stacks: usize::MAX,
        idle_readers: u64::MAX,
        job_bytes: 0,
        requests: PoolSize::UNLIMITED,
        work: PoolSize::UNLIMITED,
        block_bytes_max: u64::MAX,
    };

    /// Divides the given budget, or else three quarters of the machine's memory. The last quarter
    /// is for the kernel's sockets and file cache, and for other programs.
    pub(crate) fn of(machine: &MachineMemory, needs: BudgetOptions) -> Self {
        let mut aside = 0;
        loop {
            let shares = Self::beside(aside, machine, needs);
            if shares.block_bytes_max >= needs.block_bytes {
                return shares;
            }
            aside += (needs.block_bytes - shares.block_bytes_max).next_multiple_of(MIB);
        }
    }

    /// The largest budget that the machine can keep. Under a limit on the address space, the
    /// stacks of the connections get a third of what the node's own leave.
    pub(crate) fn bytes_max(machine: &MachineMemory) -> u64 {
        let Some(limit) = machine.address_bytes else { return machine.bytes };
        let space = limit.saturating_sub(OWN_ADDRESS_BYTES);
        let count = (space / 3 / CONNECTION_ADDRESS_BYTES).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        space.saturating_sub(count * CONNECTION_ADDRESS_BYTES).min(machine.bytes)
    }

    /// Divides the budget after setting bytes `aside` for a block that the pool cannot hold.
    fn beside(aside: u64, machine: &MachineMemory, needs: BudgetOptions) -> Self {
        let fixed = machine.program_bytes + IDLE_BYTES + needs.standing_bytes + aside;
        let bytes_min = (fixed + FREE_BYTES_MIN).next_multiple_of(MIB);
        let usual = (machine.bytes / 4 * 3).min(Self::bytes_max(machine));
        let bytes = needs.bytes.unwrap_or(usual).max(bytes_min);
        let free = bytes - fixed;
        let buffers = (free / 4).min(BUFFERS_BYTES);
        let each = if needs.is_encrypted { ENCRYPTED_CONNECTION_BYTES } else { CONNECTION_BYTES };
        let addressable = machine.address_bytes.map_or(u64::MAX, |limit| {
            limit.saturating_sub(OWN_ADDRESS_BYTES).saturating_sub(bytes) / CONNECTION_ADDRESS_BYTES
        });
        let wanted = (free / BYTES_PER_CONNECTION).clamp(CONNECTIONS_USUAL, CONNECTIONS_MAX);
        let connections = wanted.min(free / 3 / each).min(addressable).max(CONNECTIONS_MIN);
        let stacks = addressable.max(connections).saturating_add(STACKS_SPARE);
        let is_small = buffers < BUFFERS_BYTES;
        let job_bytes = if is_small { 0 } else { (free / 16 / connections).min(JOB_BYTES_MAX) };
        let cache = ((free - 4 * buffers) / 8).min(CACHE_BYTES_MAX);
        let rest = free - buffers - 2 * cache - connections * (each + job_bytes);
        let half = (rest - rest / 16) / 2;
        let unused = (connections * each + 2 * half).saturating_sub(NEVER_LENT_BYTES);
        // Malloc keeps the addresses of memory that clients have freed, so they cannot be lent.
        let lendable = if machine.address_bytes.is_some() { 0 } else { unused };
        Self {
            bytes,
            bytes_min,
            buffers,
            cache,
            connections: usize::try_from(connections).unwrap_or(usize::MAX),
            connection_bytes: each,
            lendable,
            stacks: usize::try_from(stacks).unwrap_or(usize::MAX),
            idle_readers: rest / 16,
            job_bytes,
            requests: PoolSize { common: half / 4, largest: half - half / 4 },
            work: PoolSize { common: half / 3, largest: half - half / 3 },
            block_bytes_max: aside + half - half / 3,
        }
    }

    /// Whether the node's buffers are smaller than usual.
    pub(crate) const fn is_small(&self) -> bool {
        self.buffers < BUFFERS_BYTES
    }

    pub(super) fn scaled(&self, usual: usize) -> usize {
        if !self.is_small() {
            return usual;
        }
        usize::try_from(usual as u64 * self.buffers / BUFFERS_BYTES).unwrap_or(usual).max(1)
    }

    /// How many connections other nodes may have. They are among the node's buffers.
    pub(crate) fn node_connections(&self) -> usize {
        self.scaled(NODE_CONNECTIONS_MAX).max(NODE_CONNECTIONS_MIN)
    }

    /// The memory for the write-back cache.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.scaled(CACHE_BYTES_IN_BUFFERS) + usize::try_from(self.cache).unwrap_or(0)
    }

    /// The memory for checked pages of the main file.
    pub(crate) fn resident_bytes(&self) -> usize {
        usize::try_from(self.cache).unwrap_or(0)
    }

    /// What a load takes from the pool for requests, to use it for its work.
    pub(crate) const fn borrowed_by_load(&self) -> u64 {
        if self.is_small() { self.requests.largest } else { 0 }
    }

    /// The largest schema. Every read holds it beside its values, and malloc adds half to it.
    pub(crate) const fn schema_bytes_max(&self) -> u64 {
        self.work.largest / 3
    }

    /// The largest schema that a read can hold at all. A backup of a working node is within it.
    pub(crate) const fn loaded_schema_bytes_max(&self) -> u64 {
        self.work.largest / 5 * 3
    }

    /// The largest value or row that may be written. It can be read and dumped again.
    pub(crate) const fn value_bytes_max(&self) -> u64 {
        self.work.largest.saturating_sub(BESIDE_VALUE_BYTES) / VALUE_COPIES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(mib: u64) -> MachineMemory {
        MachineMemory { bytes: mib * MIB, address_bytes: None, program_bytes: 16 * MIB }
    }

    #[test]
    fn the_shares_stay_within_the_budget() {
        for mib in [31, 48, 64, 128, 256, 1000, 1 << 20] {
            for is_encrypted in [false, true] {
                let needs = BudgetOptions {
                    bytes: Some(mib * MIB),
                    is_encrypted,
                    ..BudgetOptions::default()
                };
                let shares = MemoryShares::of(&machine(64), needs);
                let each = if is_encrypted { ENCRYPTED_CONNECTION_BYTES } else { CONNECTION_BYTES };
                let each = each + shares.job_bytes;
                let pools = shares.requests.bytes() + shares.work.bytes() + shares.idle_readers;
                let own = 16 * MIB + IDLE_BYTES + shares.buffers + 2 * shares.cache;
                assert!(pools + own + shares.connections as u64 * each <= mib * MIB, "{shares:?}");
                assert!(mib < 48 || is_encrypted || shares.connections > 300, "{shares:?}");
            }
        }
    }

    #[test]
    fn the_default_leaves_room_and_always_starts() {
        assert_eq!(MemoryShares::of(&machine(128), BudgetOptions::default()).bytes, 96 * MIB);
        assert_eq!(MemoryShares::of(&machine(32), BudgetOptions::default()).bytes, 31 * MIB);
        let large = MemoryShares::of(&machine(8192), BudgetOptions::default());
        assert_eq!((large.connections, large.scaled(4 << 20)), (1024, 4 << 20));
        assert!(large.value_bytes_max() > 256 * MIB);
    }

    #[test]
    fn a_block_gets_what_the_pool_lacks_and_no_more() {
        let needs = BudgetOptions { block_bytes: 19 * MIB, ..BudgetOptions::default() };
        for mib in [32, 64, 96, 128] {
            let shares = MemoryShares::of(&machine(mib), needs);
            assert!((19 * MIB..20 * MIB).contains(&shares.block_bytes_max), "{shares:?}");
            let pools = shares.requests.bytes() + shares.work.common + shares.block_bytes_max;
            assert!(16 * MIB + IDLE_BYTES + shares.buffers + pools < shares.bytes, "{shares:?}");
        }
        assert_eq!(
            MemoryShares::of(&machine(256), needs),
            MemoryShares::of(&machine(256), BudgetOptions::default())
        );
    }

    #[test]
    fn a_small_leader_takes_fewer_connections_from_its_followers() {
        let of = |mib| MemoryShares::of(&machine(mib), BudgetOptions::default()).node_connections();
        assert_eq!([64, 256, 1024].map(of), [192, 461, 1024]);
    }

    #[test]
    fn stacks_fit_into_a_limited_address_space() {
        let machine = MachineMemory { address_bytes: Some(256 * MIB), ..machine(256) };
        assert!(
            (64..128).contains(&MemoryShares::of(&machine, BudgetOptions::default()).connections)
        );
        for limit in [128, 192, 256, 1024, 8192].map(|mib| mib * MIB) {
            let machine = MachineMemory { bytes: limit, address_bytes: Some(limit), ..machine };
            let shares = MemoryShares::of(&machine, BudgetOptions::default());
            let stacks = OWN_ADDRESS_BYTES + shares.connections as u64 * CONNECTION_ADDRESS_BYTES;
            assert!(shares.bytes + stacks <= limit, "{shares:?}");
            assert_eq!(shares.lendable, 0);
        }
    }
}
