//! Limits the length of one statement or line, for all of the client's readers of SQL.
//!
//! An unclosed quote can turn the rest of a large file into one statement, and a failed allocation
//! aborts the program. The limit is therefore derived from the memory and address space that the
//! process may use, so that the user gets an error message instead.

use std::io;
use std::sync::LazyLock;

use crate::common::os::MachineMemory;
use crate::engine::sql::splitter::{
    DUMPED_BYTES_MAX, STATEMENT_BYTES_MAX, Splitter, UNCLOSED_BYTES_MAX, UNCLOSED_QUOTE, invalid,
};

/// A statement of this length is always allowed, because it fits on any machine that can run the
/// client.
const SHORT_BYTES_MAX: usize = 1 << 20;

/// The address space that is set aside for stacks, buffers and other statements.
const RESERVED_BYTES: u64 = 32 << 20;

/// A statement is in memory twice while it is sent. A growing buffer reserves address space for a
/// third copy, hence `RESERVED_COPIES`.
const RESIDENT_COPIES: u64 = 2;
const RESERVED_COPIES: u64 = 3;

/// The length of the longest statement that fits in the memory and address space of this process.
static FITTING_BYTES_MAX: LazyLock<usize> = LazyLock::new(|| {
    let MachineMemory { bytes, address_bytes, program_bytes } = MachineMemory::read();
    let addresses =
        address_bytes.unwrap_or(u64::MAX).saturating_sub(program_bytes + RESERVED_BYTES);
    let fits = (bytes / RESIDENT_COPIES).min(addresses / RESERVED_COPIES);
    usize::try_from(fits).unwrap_or(usize::MAX).max(SHORT_BYTES_MAX)
});

/// Fails if a statement may not grow to this length.
pub(crate) fn check_length(bytes: usize) -> io::Result<()> {
    if bytes <= SHORT_BYTES_MAX || bytes <= STATEMENT_BYTES_MAX.min(*FITTING_BYTES_MAX) {
        return Ok(());
    }
    Err(too_long(STATEMENT_BYTES_MAX.min(*FITTING_BYTES_MAX), STATEMENT_BYTES_MAX))
}

/// Like [`check_length`], for a dump that runs in a local database file. Only the statement's
/// buffer must be able to double, because SQLite reports its own allocation failures as errors.
pub(crate) fn check_dumped_length(bytes: usize) -> io::Result<()> {
    if bytes <= SHORT_BYTES_MAX || bytes <= DUMPED_BYTES_MAX && has_memory_for(bytes, 2) {
        return Ok(());
    }
    Err(too_long(bytes.min(DUMPED_BYTES_MAX), DUMPED_BYTES_MAX))
}

/// Whether `copies` times `bytes` can be allocated right now. A cgroup's limit does not make
/// allocations fail, so it is checked separately.
pub(crate) fn has_memory_for(bytes: usize, copies: usize) -> bool {
    static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(crate::common::os::memory_bytes);
    let mut probe = Vec::<u8>::new();
    let is_granted = probe.try_reserve_exact(bytes * copies).is_ok();
    // The optimizer would otherwise remove the unused allocation.
    std::hint::black_box(&probe);
    is_granted && bytes as u64 * RESIDENT_COPIES <= *MEMORY_BYTES
}

fn too_long(bytes_max: usize, ceiling: usize) -> io::Error {
    let cause = if bytes_max < ceiling { " with this little memory" } else { "" };
    invalid(&format!(
        "a statement is too long: the limit is {} MiB{cause}; look for an unclosed quote or a \
         missing semicolon",
        bytes_max >> 20
    ))
}

/// Frees the spare capacity of a long statement. Refuses a long statement that ends inside quotes,
/// because SQLite's error message would repeat all of that text.
pub(crate) fn finish(mut text: String) -> io::Result<String> {
    if text.len() > UNCLOSED_BYTES_MAX {
        if Splitter::ends_in_quotes(&text) {
            return Err(invalid(UNCLOSED_QUOTE));
        }
        text.shrink_to_fit();
    }
    Ok(text)
}
