//! Commands that inspect and manage nodes.
//!
//! | file       | commands                                                      |
//! |------------|---------------------------------------------------------------|
//! | reports    | status, nodes, leader, ready                                  |
//! | membership | remove, promote, demote, stepdown, snapshot, takeover, rejoin |
//! | scrub      | scrub, repair                                                 |

mod damage;
mod orders;
mod reports;

pub(super) use damage::{Repair, Scrub};
pub(super) use orders::{Assign, Rejoin, Remove, Snapshot, Stepdown, Takeover};
pub(super) use reports::{Leader, Nodes, Ready, Status};

use serde_json::Value;

/// Returns a string unquoted, and any other value as compact JSON.
fn raw(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
