//! The statements of a log entry as JSON.

use serde_json::{Value, json};

use crate::db::history;

/// Returns one object for each statement of an entry, the last one first. Returns none for an entry
/// without a write. If its writes have left every byte as it was, each object has `unchanged`.
pub fn changes(index: u64, body: &[u8]) -> Vec<Value> {
    history::newest_first(index, body).iter().map(|statement| json!(statement)).collect()
}
