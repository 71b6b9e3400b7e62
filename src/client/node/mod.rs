//! Commands that inspect and manage nodes.
//!
//! | file   | commands                   |
//! |--------|----------------------------|
//! | status | status                     |
//! | nodes  | nodes, leader              |
//! | ready  | ready                      |
//! | orders | remove, stepdown, snapshot |
//! |        | promote, demote            |
//! | damage | scrub, repair              |
//! | takeover | takeover, rejoin         |

mod damage;
mod nodes;
mod orders;
mod ready;
mod status;
mod takeover;

pub(super) use damage::{Repair, Scrub};
pub(super) use nodes::{Leader, Nodes};
pub(super) use orders::{Assign, Remove, Snapshot, Stepdown};
pub(super) use ready::Ready;
pub(super) use status::Status;
pub(super) use takeover::{Rejoin, Takeover};

use serde_json::Value;

use super::connection::{Answer, Client};
use super::failure::Failure;

/// Sends a GET request and parses the JSON response.
fn fetch(client: &mut Client, target: &str) -> Result<Value, Failure> {
    read(client.get(target)?.successful()?)
}

fn read(answer: Answer) -> Result<Value, Failure> {
    serde_json::from_slice(&answer.bytes()?).map_err(|_| Failure::not_of_this_api())
}

/// Returns a string unquoted, and any other value as compact JSON.
fn raw(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
