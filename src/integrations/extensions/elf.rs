//! Checks the ELF header (see elf(5)) of a SQLite extension before it is loaded.
//!
//! This gives useful errors where the system's loader does not: it reports a library for another
//! processor as "not found", and crashes on a truncated one.

/// The first bytes of every library.
pub(super) const MAGIC: &[u8] = b"\x7fELF";
/// The size of the 64-bit header, which is larger than the 32-bit one.
pub(super) const HEADER_BYTES: u64 = 64;
/// Values of `e_machine`, with Rust's names.
const MACHINES: [(u64, &str); 5] =
    [(3, "x86"), (40, "arm"), (62, "x86_64"), (183, "aarch64"), (243, "riscv64")];

/// Why a library cannot run here.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadLibrary {
    #[error("it is not a Linux library: get the build for Linux")]
    NotElf,
    #[error("it is truncated: copy it again")]
    Truncated,
    #[error("it is built for the processor {other}: get the build for {own}")]
    Processor { other: &'static str, own: &'static str },
}

/// Checks that a library of `length` bytes is complete and was built for the processor `own`.
pub(super) fn check_elf(header: &[u8], length: u64, own: &'static str) -> Result<(), BadLibrary> {
    if !header.starts_with(MAGIC) {
        return Err(BadLibrary::NotElf);
    }
    // Reads a field of the header. Byte 5 is 1 in a little-endian file.
    let number = |at: usize, bytes: usize| {
        let mut digits = header.get(at..at + bytes).ok_or(BadLibrary::Truncated)?.to_vec();
        if header.get(5) == Some(&1) {
            digits.reverse();
        }
        Ok::<_, BadLibrary>(digits.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    };
    let machine = number(18, 2)?;
    if let Some((_, other)) = MACHINES.iter().find(|known| known.0 == machine && known.1 != own) {
        return Err(BadLibrary::Processor { other, own });
    }
    // The section table is at the end of the file. Its offset is at byte 32 in a 32-bit file (byte
    // 4 is 1), and otherwise at byte 40.
    let sections = if number(4, 1)? == 1 { number(32, 4)? } else { number(40, 8)? };
    if sections > length { Err(BadLibrary::Truncated) } else { Ok(()) }
}
