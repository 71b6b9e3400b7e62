//! Divides the memory budget into shares at startup. Every memory limit in the server is derived
//! from the result, `MemoryShares`.
//!
//! The program and an idle node have a fixed cost. From the remainder come the node's buffers, the
//! caches and the connections. What is left goes to idle read connections and, in equal halves, to
//! the two pools for clients: one for requests and one for work. Under a limit on the address
//! space, the thread stacks also limit the number of connections.
//!
//! With a small budget, some costs become limits. A write needs about 100 bytes for each page that
//! it changes, and checking an argon2id password needs up to 19 MiB. Buckets, log archives and CDC
//! take their memory from the pools. What an extension allocates outside SQLite is not counted.

use super::queue::PoolSize;
use super::set_aside::remainder;
use crate::common::os::MachineMemory;

const MIB: u64 = 1 << 20;

/// The heap and the stacks of an idle node, including the memory to answer `/status`.
const IDLE_BYTES: u64 = 3 * MIB;

/// The minimum budget in addition to the program and an idle node. With less, ordinary requests
/// fail.
const FREE_BYTES_MIN: u64 = 12 * MIB;

/// The node's buffers for Raft, entries and drafts at their usual sizes.
const BUFFERS_BYTES: u64 = 96 * MIB;

/// The limit for the write-back cache. The same limit applies to the cache of pages whose checksums
/// have been verified.
const CACHE_BYTES_MAX: u64 = 1024 * MIB;

/// The part of the node's buffers that the cache always has. Pages beyond it go to a file.
const CACHE_BYTES_IN_BUFFERS: usize = 32 << 20;

/// The part of the clients' shares that the caches never borrow. It absorbs memory that no share
/// accounts for, such as malloc's fragmentation, which is significant under the smallest budgets.
const NEVER_LENT_BYTES: u64 = 8 * MIB;

/// The most that the cache of verified pages borrows. With a share of this size it borrows nothing,
/// because borrowed pages must be copied for each read.
const LENT_TO_READS_BYTES_MAX: u64 = 32 * MIB;

/// The stack and the buffers of a connection.
const CONNECTION_BYTES: u64 = 28 << 10;

/// The stack and the buffers of a TLS connection, which also buffers one record in each direction.
const ENCRYPTED_CONNECTION_BYTES: u64 = 64 << 10;

/// The address space of a connection's stack.
const CONNECTION_ADDRESS_BYTES: u64 = MIB + CONNECTION_BYTES;

/// The address space of the node's own thread stacks. An idle node uses 42 MiB, and peers, backups
/// and the archive add threads.
const OWN_ADDRESS_BYTES: u64 = 56 * MIB;

/// Extra stacks for new connections while the threads of evicted connections are still closing.
const STACKS_SPARE: u64 = 4;

/// The usual connection limit. Each connection has a fixed share, so the limit is higher only if
/// memory is plentiful.
const CONNECTIONS_USUAL: u64 = 320;

/// Above `CONNECTIONS_USUAL`, one connection is allowed for this many bytes of the budget.
const BYTES_PER_CONNECTION: u64 = 384 << 10;

/// Fewer connections would not be enough for a browser in addition to monitoring.
const CONNECTIONS_MIN: u64 = 32;

/// The highest default limit. More connections require `-http-max-conns`.
const CONNECTIONS_MAX: u64 = 1024;

/// The limit on connections from other nodes if memory is plentiful. Most of them carry forwarded
/// requests.
const NODE_CONNECTIONS_MAX: usize = 1024;

/// With a lower limit, a leader with a small budget would refuse its followers' clients long before
/// its own.
const NODE_CONNECTIONS_MIN: usize = 192;

/// How many copies of a value exist while it is written or read. Loading its dump needs twice as
/// many, but a load also gets about twice the memory.
const VALUE_COPIES: u64 = 4;

/// The memory for buffers and the cache that is needed in addition to the copies of a value.
const VALUE_OVERHEAD_BYTES: u64 = MIB;

/// What a job may use without reserving from its pool, if memory is plentiful. It covers an
/// ordinary read.
const JOB_BYTES_MAX: u64 = MIB;

/// The parts of the configuration that affect the budget.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BudgetOptions {
    /// The value of `-memory-max`, if it is given.
    pub(crate) bytes: Option<u64>,
    /// Whether clients use TLS.
    pub(crate) is_encrypted: bool,
    /// The buffers that CDC and the archive hold permanently.
    pub(crate) permanent_bytes: u64,
    /// The largest buffer that cannot be made smaller: a password hash or a part of an upload.
    pub(crate) block_bytes: u64,
}

/// The budget and its parts, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryShares {
    /// The whole budget.
    pub(crate) bytes: u64,
    /// The smallest budget with which this program works.
    pub(crate) bytes_min: u64,
    /// The node's own buffers, which clients cannot use.
    buffers: u64,
    /// The write-back cache's memory in addition to its part of `buffers`. The cache of verified
    /// pages gets the same amount.
    cache: u64,
    /// How many clients may be connected.
    pub(crate) connections: usize,
    /// The stack and the buffers of each client connection.
    pub(super) connection_bytes: u64,
    /// The part of the shares of connections and pools that the caches may borrow if it is unused.
    pub(super) lendable: u64,
    /// How many stacks of connection threads fit into the address space, including those for
    /// connections from other nodes.
    pub(crate) stacks: usize,
    /// The page caches of idle SQLite read connections.
    pub(crate) idle_readers: u64,
    /// What each connection's job may use without reserving from the pool, whose lock is slow with
    /// hundreds of clients.
    pub(super) job_bytes: u64,
    /// The pool for request bodies and the statements parsed from them.
    pub(crate) requests: PoolSize,
    /// The pool for SQLite's heap, results, backups and password hashes.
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

    /// Divides the configured budget, which defaults to three quarters of the machine's memory. The
    /// last quarter is for the kernel's sockets and file cache, and for other programs.
    pub(crate) fn new(machine: &MachineMemory, options: BudgetOptions) -> Self {
        let mut reserved = 0;
        loop {
            let shares = Self::divide(reserved, machine, options);
            if shares.block_bytes_max >= options.block_bytes {
                return shares;
            }
            reserved += (options.block_bytes - shares.block_bytes_max).next_multiple_of(MIB);
        }
    }

    /// The largest budget that the machine can support. Under a limit on the address space, the
    /// connections' stacks get a third of the space that the node's own stacks leave.
    pub(crate) fn bytes_max(machine: &MachineMemory) -> u64 {
        let Some(limit) = machine.address_bytes else { return machine.bytes };
        let space = limit.saturating_sub(OWN_ADDRESS_BYTES);
        let count = (space / 3 / CONNECTION_ADDRESS_BYTES).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        space.saturating_sub(count * CONNECTION_ADDRESS_BYTES).min(machine.bytes)
    }

    /// Divides the budget after setting `reserved` bytes aside for a block (see `block_bytes`) that
    /// the work pool is too small for.
    fn divide(reserved: u64, machine: &MachineMemory, options: BudgetOptions) -> Self {
        let fixed = machine.program_bytes + IDLE_BYTES + options.permanent_bytes + reserved;
        let bytes_min = (fixed + FREE_BYTES_MIN).next_multiple_of(MIB);
        let usual = (machine.bytes / 4 * 3).min(Self::bytes_max(machine));
        let bytes = options.bytes.unwrap_or(usual).max(bytes_min);
        let free = bytes - fixed;
        let buffers = (free / 4).min(BUFFERS_BYTES);
        let per_connection =
            if options.is_encrypted { ENCRYPTED_CONNECTION_BYTES } else { CONNECTION_BYTES };
        let addressable = machine.address_bytes.map_or(u64::MAX, |limit| {
            limit.saturating_sub(OWN_ADDRESS_BYTES).saturating_sub(bytes) / CONNECTION_ADDRESS_BYTES
        });
        let wanted = (free / BYTES_PER_CONNECTION).clamp(CONNECTIONS_USUAL, CONNECTIONS_MAX);
        let connections =
            wanted.min(free / 3 / per_connection).min(addressable).max(CONNECTIONS_MIN);
        let stacks = addressable.max(connections).saturating_add(STACKS_SPARE);
        let is_small = buffers < BUFFERS_BYTES;
        let job_bytes = if is_small { 0 } else { (free / 16 / connections).min(JOB_BYTES_MAX) };
        let cache = ((free - 4 * buffers) / 8).min(CACHE_BYTES_MAX);
        let rest = free - buffers - 2 * cache - connections * (per_connection + job_bytes);
        let half = (rest - rest / 16) / 2;
        let unused = (connections * per_connection + 2 * half).saturating_sub(NEVER_LENT_BYTES);
        // Malloc keeps the address space of memory that clients have freed, so nothing can be lent
        // if the address space is limited.
        let lendable = if machine.address_bytes.is_some() { 0 } else { unused };
        Self {
            bytes,
            bytes_min,
            buffers,
            cache,
            connections: usize::try_from(connections).unwrap_or(usize::MAX),
            connection_bytes: per_connection,
            lendable,
            stacks: usize::try_from(stacks).unwrap_or(usize::MAX),
            idle_readers: rest / 16,
            job_bytes,
            requests: PoolSize { common: half / 4, largest: half - half / 4 },
            work: PoolSize { common: half / 3, largest: half - half / 3 },
            block_bytes_max: reserved + half - half / 3,
        }
    }

    /// Whether the node's buffers are smaller than usual.
    pub(crate) const fn is_small(&self) -> bool {
        self.buffers < BUFFERS_BYTES
    }

    /// Scales a buffer's `usual` size down in proportion to the node's share for buffers.
    pub(super) fn scaled(&self, usual: usize) -> usize {
        if !self.is_small() {
            return usual;
        }
        usize::try_from(usual as u64 * self.buffers / BUFFERS_BYTES).unwrap_or(usual).max(1)
    }

    /// How many connections other nodes may open. Their memory counts as part of the node's
    /// buffers.
    pub(crate) fn node_connections(&self) -> usize {
        self.scaled(NODE_CONNECTIONS_MAX).max(NODE_CONNECTIONS_MIN)
    }

    /// The memory for the write-back cache.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.scaled(CACHE_BYTES_IN_BUFFERS) + usize::try_from(self.cache).unwrap_or(0)
    }

    /// The memory for caching verified pages of the database files.
    pub(crate) fn resident_bytes(&self) -> usize {
        usize::try_from(self.cache).unwrap_or(0)
    }

    /// How much the cache of verified pages may borrow instead. Most of the lendable memory is left
    /// to the write-back cache, whose pages cost a write as well as a read if they do not fit.
    pub(crate) fn lendable_to_reads(&self) -> usize {
        usize::try_from((self.lendable / 8).min(LENT_TO_READS_BYTES_MAX)).unwrap_or(0)
    }

    /// How much a load reserves from the pool for requests, to use as additional work memory.
    pub(crate) fn borrowed_by_load(&self) -> u64 {
        if self.is_small() { remainder(self.requests).largest } else { 0 }
    }

    /// How much of the work pool a script may use as a page cache. A program without a budget gets
    /// nothing, because it does not know how much memory it has.
    pub(crate) fn script_cache_bytes(&self) -> u64 {
        if self.bytes == Self::UNLIMITED.bytes { 0 } else { remainder(self.work).common / 4 }
    }

    /// The size limit for the schema. Every read holds the schema in addition to its values, and
    /// malloc's overhead adds half as much again.
    pub(crate) fn schema_bytes_max(&self) -> u64 {
        remainder(self.work).largest / 3
    }

    /// The largest schema that a read can hold at all. The schema in a backup of a working node is
    /// within this limit.
    pub(crate) fn loaded_schema_bytes_max(&self) -> u64 {
        remainder(self.work).largest / 5 * 3
    }

    /// The largest value or row that may be written, chosen so that it can also be read and dumped.
    pub(crate) fn value_bytes_max(&self) -> u64 {
        remainder(self.work).largest.saturating_sub(VALUE_OVERHEAD_BYTES) / VALUE_COPIES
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
                let options = BudgetOptions {
                    bytes: Some(mib * MIB),
                    is_encrypted,
                    ..BudgetOptions::default()
                };
                let shares = MemoryShares::new(&machine(64), options);
                let per_connection =
                    if is_encrypted { ENCRYPTED_CONNECTION_BYTES } else { CONNECTION_BYTES };
                let per_connection = per_connection + shares.job_bytes;
                let pools = shares.requests.bytes() + shares.work.bytes() + shares.idle_readers;
                let node_bytes = 16 * MIB + IDLE_BYTES + shares.buffers + 2 * shares.cache;
                assert!(
                    pools + node_bytes + shares.connections as u64 * per_connection <= mib * MIB,
                    "{shares:?}"
                );
                assert!(mib < 48 || is_encrypted || shares.connections > 300, "{shares:?}");
            }
        }
    }

    #[test]
    fn default_budget_leaves_headroom_and_meets_the_minimum() {
        assert_eq!(MemoryShares::new(&machine(128), BudgetOptions::default()).bytes, 96 * MIB);
        assert_eq!(MemoryShares::new(&machine(32), BudgetOptions::default()).bytes, 31 * MIB);
        let large = MemoryShares::new(&machine(8192), BudgetOptions::default());
        assert_eq!((large.connections, large.scaled(4 << 20)), (1024, 4 << 20));
        assert!(large.value_bytes_max() > 256 * MIB);
    }

    #[test]
    fn only_the_shortfall_is_reserved_for_a_large_block() {
        let options = BudgetOptions { block_bytes: 19 * MIB, ..BudgetOptions::default() };
        for mib in [32, 64, 96, 128] {
            let shares = MemoryShares::new(&machine(mib), options);
            assert!((19 * MIB..20 * MIB).contains(&shares.block_bytes_max), "{shares:?}");
            let pools = shares.requests.bytes() + shares.work.common + shares.block_bytes_max;
            assert!(16 * MIB + IDLE_BYTES + shares.buffers + pools < shares.bytes, "{shares:?}");
        }
        assert_eq!(
            MemoryShares::new(&machine(256), options),
            MemoryShares::new(&machine(256), BudgetOptions::default())
        );
    }

    #[test]
    fn small_budget_allows_fewer_node_connections() {
        let connections =
            |mib| MemoryShares::new(&machine(mib), BudgetOptions::default()).node_connections();
        assert_eq!([64, 256, 1024].map(connections), [192, 461, 1024]);
    }

    #[test]
    fn stacks_fit_into_a_limited_address_space() {
        let machine = MachineMemory { address_bytes: Some(256 * MIB), ..machine(256) };
        assert!(
            (64..128).contains(&MemoryShares::new(&machine, BudgetOptions::default()).connections)
        );
        for limit in [128, 192, 256, 1024, 8192].map(|mib| mib * MIB) {
            let machine = MachineMemory { bytes: limit, address_bytes: Some(limit), ..machine };
            let shares = MemoryShares::new(&machine, BudgetOptions::default());
            let stacks = OWN_ADDRESS_BYTES + shares.connections as u64 * CONNECTION_ADDRESS_BYTES;
            assert!(shares.bytes + stacks <= limit, "{shares:?}");
            assert_eq!(shares.lendable, 0);
        }
    }
}
