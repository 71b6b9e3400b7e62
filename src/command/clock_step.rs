//! The entry that records a step of the leader's clock.
//!
//! It is a read, which every release passes over. Its payload is an object, and that of a client's
//! read is an array.

use serde_json::json;

use super::Command;
use crate::util::clock_record::ClockStep;

pub(crate) fn payload(step: &ClockStep) -> Vec<u8> {
    json!(step).to_string().into_bytes()
}

/// The step that the entry with this body records, if any.
pub(crate) fn in_entry(body: &[u8]) -> Option<ClockStep> {
    let outline = Command::outline(body).ok()?;
    let is_step = outline.kind == "read" && outline.payload.starts_with(b"{");
    if is_step { serde_json::from_slice(outline.payload).ok() } else { None }
}
