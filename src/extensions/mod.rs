//! `-extensions-path`: finds SQLite extensions and loads them at startup.
//!
//! | file | purpose |
//! |---|---|
//! | `sources` | files, folders, zip and tar.gz; explains a library that cannot run here |
//!
//! Reports members that have other extensions than this node.
//!
//! Such a node replicates correctly, so its lack would show only when it serves a query or leads.

mod sources;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::db;
use crate::node::Handle;
use crate::os::{self, Worker};
use crate::storage::lock::{DirectoryLock, LockError};

/// The folder of the data directory for extensions. Only its subfolder `unpacked` is ours.
pub(crate) const FOLDER: &str = "extensions";

/// The pause between comparisons doubles up to this. Extensions change only at a restart.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The first pause, in which a starting node usually learns its members.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// Why the program cannot start with its extensions.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(
        "this program is linked statically and cannot load extensions: build it with `cargo build \
         --release`"
    )]
    Static,
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Source(#[from] sources::BadSource),
    #[error(transparent)]
    Refused(db::extensions::EnableError),
}

/// Loads the extensions at these paths. Call it before the node starts.
pub(crate) fn load(paths: &[PathBuf], directory: &Path) -> Result<(), LoadError> {
    if paths.is_empty() {
        return Ok(());
    }
    // A running node may use the unpacked files.
    let _lock = DirectoryLock::take(directory)?;
    enable(paths, Some(&directory.join(FOLDER).join("unpacked")))?;
    log::info!("loaded extensions: {}", db::extensions::names().join(", "));
    Ok(())
}

/// Loads the client's extensions, which it needs to check dumps and to query files.
pub(crate) fn load_for_client() -> Result<(), LoadError> {
    let list = std::env::var("QUORLITE_EXTENSIONS").unwrap_or_default();
    if list.is_empty() {
        return Ok(());
    }
    let paths: Vec<PathBuf> = list.split_terminator(',').map(PathBuf::from).collect();
    enable(&paths, None)
}

fn enable(paths: &[PathBuf], unpacked: Option<&Path>) -> Result<(), LoadError> {
    if cfg!(target_feature = "crt-static") {
        return Err(LoadError::Static);
    }
    db::extensions::enable(sources::libraries(paths, unpacked)?).map_err(LoadError::Refused)
}

/// The thread that compares. Dropping this ends it.
pub(crate) struct Members {
    /// The extensions of each member that differs, by id.
    pub(crate) differing: Arc<Mutex<BTreeMap<String, Value>>>,
    _worker: Worker,
}

impl Members {
    /// `info` probes the node at a Raft address.
    pub(crate) fn watch(
        node: Handle,
        info: impl Fn(&str) -> Option<Value> + Send + 'static,
    ) -> io::Result<Self> {
        let differing = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let (shared, mut rounds) = (Arc::clone(&differing), 0);
        let worker = Worker::spawn("extensions", Duration::ZERO, move |sleeper| {
            while sleeper.sleep(os::backoff(PAUSE_MIN, PAUSE_MAX, rounds)) {
                rounds += 1;
                let found = compare(&node, &info);
                let mut known = os::lock(&shared);
                for (id, names) in found.iter().filter(|(id, _)| !known.contains_key(*id)) {
                    log::warn!(
                        "node {id} has other extensions than this node, namely {names}: give all \
                         nodes the same -extensions-path"
                    );
                }
                *known = found;
            }
        })?;
        Ok(Self { differing, _worker: worker })
    }
}

fn compare(node: &Handle, info: &impl Fn(&str) -> Option<Value>) -> BTreeMap<String, Value> {
    let (cluster, own) = (node.cluster(), json!(db::extensions::names()));
    let others = cluster.members.into_values().filter(|member| member.id != cluster.id);
    others
        .filter_map(|member| {
            let names = info(&member.raft_address)?.get("extensions").cloned().unwrap_or(json!([]));
            (names != own).then_some((member.id, names))
        })
        .collect()
}
