//! The released function that lists the statements of a Raft log entry as JSON, kept for
//! compatibility.

use serde_json::{Value, json};

use crate::engine::db::history;

/// Returns one object for each statement of an entry, the last statement first. The list is empty
/// for an entry without a write. If the entry's writes changed no byte, each object has the key
/// `unchanged`.
pub fn changes(index: u64, body: &[u8]) -> Vec<Value> {
    history::newest_first(index, body).iter().map(|statement| json!(statement)).collect()
}
