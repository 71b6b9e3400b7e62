//! Reports cluster members whose SQLite extensions differ from this node's.
//!
//! Such a member replicates correctly, because followers apply pages and run no SQL. Without this
//! check, a missing extension would be noticed only when the member serves a query or becomes the
//! leader.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::common::os::{self, Worker};
use crate::engine;
use crate::node::Handle;

/// The pause between comparisons doubles up to this. Extensions change only at a restart.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The first pause, during which a starting node usually learns who the members are.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// Owns the thread that compares the extensions. Dropping this ends the thread.
pub(crate) struct ExtensionMonitor {
    /// The extensions of each member that differs, by id.
    pub(crate) differing: Arc<Mutex<BTreeMap<String, Value>>>,
    _worker: Worker,
}

impl ExtensionMonitor {
    /// Starts the thread. `info` fetches the description of the node at a Raft address.
    pub(crate) fn watch(
        node: Handle,
        info: impl Fn(&str) -> Option<Value> + Send + 'static,
    ) -> io::Result<Self> {
        let differing = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let (shared, mut rounds) = (Arc::clone(&differing), 0);
        let worker = Worker::spawn("extensions", Duration::ZERO, move |sleeper| {
            while sleeper.sleep(os::backoff(PAUSE_MIN, PAUSE_MAX, rounds)) {
                rounds += 1;
                let current = compare(&node, &info);
                let mut known = os::lock(&shared);
                for (id, names) in current.iter().filter(|(id, _)| !known.contains_key(*id)) {
                    log::warn!(
                        "node {id} has different extensions from this node, namely {names}: give \
                         all nodes the same -extensions-path"
                    );
                }
                *known = current;
            }
        })?;
        Ok(Self { differing, _worker: worker })
    }
}

fn compare(node: &Handle, info: &impl Fn(&str) -> Option<Value>) -> BTreeMap<String, Value> {
    let (cluster, local) = (node.cluster(), json!(engine::run::extensions::names()));
    let others = cluster.members.into_values().filter(|member| member.id != cluster.id);
    others
        .filter_map(|member| {
            let names = info(&member.raft_address)?.get("extensions").cloned().unwrap_or(json!([]));
            (names != local).then_some((member.id, names))
        })
        .collect()
}
