//! The responses of `/ps` and `/kill`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

#[derive(Serialize, Deserialize)]
pub(crate) struct WorkList {
    /// The oldest first.
    pub(crate) work: Vec<WorkRow>,
    /// A sentence about the work that holds up writes.
    pub(crate) in_the_way: Option<String>,
    pub(crate) leader: Option<String>,
    /// By node id, why a member's work is missing.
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
    pub(crate) kind: String,
    pub(crate) state: String,
    pub(crate) blocks_writes: bool,
    pub(crate) sql: String,
    pub(crate) detail: String,
    /// The fields of a later release, which other members and `--json` pass on.
    #[serde(flatten)]
    pub(crate) others: Map<String, Value>,
}
