//! Limits the length of one statement or line, for all readers of SQL.
//!
//! A failed allocation aborts the program. So the limit follows the memory that it may have.

use std::io;
use std::sync::LazyLock;

use crate::db::splitter::{
    DUMPED_BYTES_MAX, STATEMENT_BYTES_MAX, Splitter, UNCLOSED_BYTES_MAX, UNCLOSED_QUOTE, invalid,
};
use crate::os::MachineMemory;

/// A statement of this length fits wherever the client starts.
const SHORT_BYTES_MAX: usize = 1 << 20;

/// The address space of stacks, buffers and other statements.
const RESERVED_BYTES: u64 = 32 << 20;

/// A statement is in memory twice on its way. A growing buffer reserves as much again.
const RESIDENT_COPIES: u64 = 2;
const RESERVED_COPIES: u64 = 3;

static FITTING_BYTES_MAX: LazyLock<usize> = LazyLock::new(|| {
    let MachineMemory { bytes, address_bytes, program_bytes } = MachineMemory::read();
    let addresses =
        address_bytes.unwrap_or(u64::MAX).saturating_sub(program_bytes + RESERVED_BYTES);
    let fits = (bytes / RESIDENT_COPIES).min(addresses / RESERVED_COPIES);
    usize::try_from(fits).unwrap_or(usize::MAX).max(SHORT_BYTES_MAX)
});

/// Fails if a statement may not grow to this length.
pub(super) fn check_length(bytes: usize) -> io::Result<()> {
    if bytes <= SHORT_BYTES_MAX || bytes <= STATEMENT_BYTES_MAX.min(*FITTING_BYTES_MAX) {
        return Ok(());
    }
    Err(too_long(STATEMENT_BYTES_MAX.min(*FITTING_BYTES_MAX), STATEMENT_BYTES_MAX))
}

/// Like [`check_length`], for a dump that runs in a local file. Only its buffer must be able to
/// double, because SQLite reports its own lack of memory as an error.
pub(super) fn check_dumped_length(bytes: usize) -> io::Result<()> {
    if bytes <= SHORT_BYTES_MAX || bytes <= DUMPED_BYTES_MAX && has_memory_for(bytes, 2) {
        return Ok(());
    }
    Err(too_long(bytes.min(DUMPED_BYTES_MAX), DUMPED_BYTES_MAX))
}

/// Whether the allocator grants `copies` times this size now. A cgroup fails no allocation, so its
/// limit is checked separately.
pub(super) fn has_memory_for(bytes: usize, copies: usize) -> bool {
    static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(crate::os::memory_bytes);
    let mut probe = Vec::<u8>::new();
    let is_granted = probe.try_reserve_exact(bytes * copies).is_ok();
    // The optimizer would otherwise remove the unused allocation.
    std::hint::black_box(&probe);
    is_granted && bytes as u64 * RESIDENT_COPIES <= *MEMORY_BYTES
}

fn too_long(bytes_max: usize, ceiling: usize) -> io::Error {
    let why = if bytes_max < ceiling { " with this little memory" } else { "" };
    invalid(&format!(
        "a statement is too long: the limit is {} MiB{why}; look for an unclosed quote or a \
         missing semicolon",
        bytes_max >> 20
    ))
}

/// Frees the spare room of a long statement, and refuses it if it ends inside quotes. SQLite's
/// error would repeat all of that text.
pub(super) fn finish(mut text: String) -> io::Result<String> {
    if text.len() > UNCLOSED_BYTES_MAX {
        if Splitter::ends_in_quotes(&text) {
            return Err(invalid(UNCLOSED_QUOTE));
        }
        text.shrink_to_fit();
    }
    Ok(text)
}
