//! Commands that inspect and manage nodes.
//!
//! | file       | commands                                                      |
//! |------------|---------------------------------------------------------------|
//! | reports    | status, nodes, leader, ready                                  |
//! | summary    | status on a terminal                                          |
//! | doctor     | doctor                                                        |
//! | running    | ps, kill                                                      |
//! | membership | remove, promote, demote, stepdown, snapshot, takeover, rejoin |
//! | scrub      | scrub, repair                                                 |

mod doctor;
mod membership;
mod reports;
mod running;
mod scrub;
mod summary;

pub(super) use doctor::DoctorCommand;
pub(super) use membership::{
    RejoinCommand, RemoveCommand, RoleCommand, SnapshotCommand, StepdownCommand, TakeoverCommand,
};
pub(super) use reports::{LeaderCommand, NodesCommand, ReadyCommand, StatusCommand, write_aligned};
pub(super) use running::{KillCommand, PsCommand};
pub(super) use scrub::{RepairCommand, ScrubCommand};
pub(super) use summary::NodeStatus;

use serde_json::Value;

/// Returns a string unquoted, and any other value as compact JSON.
fn raw(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
