//! Encodes and recognises the log entry that records a step (a sudden jump) of the leader's clock.
//!
//! The entry has the kind "read", so that every release applies it as a no-op. Its payload is a
//! JSON object, which distinguishes it from a client's read, whose payload is an array.

use serde_json::json;

use super::Command;
use crate::common::util::clock_record::ClockStep;

pub(crate) fn payload(step: &ClockStep) -> Vec<u8> {
    json!(step).to_string().into_bytes()
}

/// Returns the clock step that the encoded entry `body` records, if any.
pub(crate) fn in_entry(body: &[u8]) -> Option<ClockStep> {
    let outline = Command::outline(body).ok()?;
    let is_step = outline.kind == "read" && outline.payload.starts_with(b"{");
    if is_step { serde_json::from_slice(outline.payload).ok() } else { None }
}
