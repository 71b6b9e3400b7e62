//! Reads a copy part by part, so that an upload can repeat a part with bounded memory.

use std::io::Read;

use super::failure::Failure;
use crate::memory::{self, Held};
use crate::places::{MayReplace, PlaceError};

/// The part buffer grows in steps of this size, so that small copies use little memory.
const READ_BYTES: u64 = 1 << 20;

/// Waits until the memory budget has room for a part of `bytes`.
pub(in crate::places) fn reserve(bytes: u64) -> Result<Option<Held>, Failure> {
    memory::reserve(bytes).map_err(|short| Failure::of_ours(short.to_string()))
}

/// Reads until `part` holds `bytes`. Returns whether the source has ended.
pub(in crate::places) fn fill(
    part: &mut Vec<u8>,
    source: &mut dyn Read,
    bytes: u64,
) -> Result<bool, Failure> {
    while (part.len() as u64) < bytes {
        let wanted = READ_BYTES.min(bytes - part.len() as u64);
        let read = source
            .take(wanted)
            .read_to_end(part)
            .map_err(|error| Failure::of_ours(format!("cannot read the copy to store: {error}")))?;
        if (read as u64) < wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads a small document, which is sent in one request.
pub(in crate::places) fn whole_document(
    source: &mut dyn Read,
    may_replace: MayReplace<'_>,
) -> Result<Vec<u8>, PlaceError> {
    let mut body = Vec::new();
    source.read_to_end(&mut body)?;
    may_replace().map(|()| body)
}

/// Fails if a copy does not have the length that was announced.
pub(in crate::places) fn check_total(
    asked: &str,
    expected: Option<u64>,
    bytes: u64,
) -> Result<(), Failure> {
    match expected {
        Some(expected) if expected != bytes => Err(Failure::of_ours(format!(
            "{asked}: the copy should have {expected} bytes but has {bytes}"
        ))),
        Some(_) | None => Ok(()),
    }
}
