//! The JSON response bodies of `/ps` and `/kill`, which list and cancel running work.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

#[derive(Serialize, Deserialize)]
pub(crate) struct WorkList {
    /// The running work, oldest first.
    pub(crate) work: Vec<WorkRow>,
    /// A sentence that describes the work that is blocking writes, if any.
    pub(crate) in_the_way: Option<String>,
    pub(crate) leader: Option<String>,
    /// For each member whose work is missing from the list, the reason.
    pub(crate) unknown: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct KilledWork {
    pub(crate) killed: Vec<WorkRow>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkRow {
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) user: Option<String>,
    pub(crate) age_ms: i64,
    /// The name of a `WorkKind`: a query, write, transaction, backup, restore or revert.
    pub(crate) kind: String,
    /// `running`, `waiting`, `idle`, `receiving`, `sending`, `committing`, or `ending` after a
    /// kill.
    pub(crate) state: String,
    pub(crate) blocks_writes: bool,
    pub(crate) sql: String,
    /// Extra text to display, such as a route, a backup target or the current step.
    pub(crate) detail: String,
    /// Fields from a later release, which are preserved so that other members and `--json` can pass
    /// them on.
    #[serde(flatten)]
    pub(crate) others: Map<String, Value>,
}
