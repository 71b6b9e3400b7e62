//! The files in the data directory that keep decisions on cluster identity across restarts.
//!
//! * `claimed` holds the id of a node in another cluster that has addressed this node as its
//!   member.
//! * `order` holds a takeover (a manual failover to this node) or a rejoin as JSON, from its
//!   acceptance until it is carried out.
//! * `superseded` describes, as JSON, the node that has taken over without this node.
//! * `disputed` holds the `info` answer of a forked node because of which this node has stopped.
//! * `before-rejoin-N.sqlite`, `before-repair-N.sqlite` and `lost-writes-N.sqlite` hold the data
//!   that this node had before it was replaced.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::advice::advice;
use crate::node::joining::info::NodeInfo;
use crate::node::saved_copies::LOST_WRITES;
use crate::replication::raft::Term;

pub(in crate::node) const CLAIMED: &str = "claimed";
pub(in crate::node) const DISPUTED: &str = "disputed";
const ORDER: &str = "order";
pub(in crate::node) const SUPERSEDED: &str = "superseded";

/// A recovery command that the node has accepted, and carries out at its next start.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::node) enum RecoveryOrder {
    Takeover {
        /// The random name of the new timeline, the series of database states that the takeover
        /// begins.
        history: String,
        /// Whether the node knew of a fork.
        #[serde(default)]
        ends_fork: bool,
    },
    /// This order stays on disk until the node is a member, because the flags may not specify a
    /// node to join.
    Rejoin {
        id: String,
        /// The incarnation (the random name of a data directory) whose data is moved aside.
        incarnation: String,
        cluster: String,
        /// The Raft address to join.
        address: String,
        /// The name of the file in the data directory that receives the old data.
        file: String,
        /// Whether the cluster still has the old incarnation as a member.
        #[serde(default)]
        is_listed: bool,
        /// Describes the committed writes of this node that the cluster does not have.
        #[serde(default)]
        loss: Option<String>,
    },
}

/// The node that has taken over.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::node) struct Successor {
    pub(super) node: String,
    /// The Raft address at which its cluster answered.
    pub(super) address: String,
    /// The term at which its timeline begins.
    pub(super) since: Term,
    /// Its timeline, and the timelines that this timeline has replaced.
    pub(super) histories: Vec<String>,
    /// Whether both nodes took over, so that the timelines have diverged. Only the operator can
    /// decide whose data to keep.
    pub(super) is_rival: bool,
    /// Whether its cluster has removed the node that took over on this side, which makes that
    /// takeover void.
    #[serde(default)]
    pub(super) has_removed: bool,
}

impl Successor {
    /// Writes the `superseded` file, so that this node still refuses writes after a restart even if
    /// the successor is down.
    pub(super) fn write(&self, directory: &Path) {
        let text = json!(self).to_string();
        if let Err(error) = durable::replace(&directory.join(SUPERSEDED), text.as_bytes()) {
            log::warn!("the next start must learn of the takeover again: {error}");
        }
    }
}

impl fmt::Display for Successor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        if self.has_removed {
            return write!(
                f,
                "the cluster of node {node} still runs, and has removed the node that took over \
                 here, so this node accepts no write: switch it off, or run `quorlite rejoin` on \
                 this node"
            );
        }
        if self.is_rival {
            return write!(
                f,
                "node {node} and this node have both taken over, so this node accepts no write: \
                 run `quorlite takeover` again on the one whose data is to stay, then `quorlite \
                 rejoin` on the other"
            );
        }
        write!(
            f,
            "node {node} has taken over, so this node has old data and accepts no write: run \
             `quorlite rejoin` on this node"
        )
    }
}

pub(in crate::node) fn read_successor(directory: &Path) -> io::Result<Option<Successor>> {
    read_json(&directory.join(SUPERSEDED))
}

/// Returns the node on the other side of a fork that has stopped this node, if there is one.
pub(super) fn read_witness(directory: &Path) -> Option<NodeInfo> {
    let warn = |error: &io::Error| log::warn!("this node must learn of a fork again: {error}");
    read_json(&directory.join(DISPUTED)).inspect_err(warn).ok()?
}

/// Writes or removes the `disputed` file, so that a stop outlasts a restart.
pub(super) fn record_witness(directory: &Path, witness: Option<&NodeInfo>) {
    let path = directory.join(DISPUTED);
    let result = match witness {
        Some(witness) => durable::replace(&path, json!(witness).to_string().as_bytes()),
        None => durable::unlink(&path).map(drop),
    };
    result.unwrap_or_else(|error| log::warn!("cannot record the state of the fork: {error}"));
}

/// Records that the node `caller` has claimed this node as a member, so that a restart does not
/// begin to serve before `caller` has had time to call again.
pub(super) fn record_claim(directory: &Path, caller: &str) {
    if let Err(error) = fs::write(directory.join(CLAIMED), caller) {
        log::warn!("the next start must learn again that node {caller} calls this one: {error}");
    }
}

/// Reads and removes the `claimed` file. Returns the id of the claiming node.
pub(super) fn take_claim(directory: &Path) -> Option<String> {
    let caller = fs::read_to_string(directory.join(CLAIMED)).ok()?;
    fs::remove_file(directory.join(CLAIMED)).ok().map(|()| caller)
}

pub(super) fn read_order(directory: &Path) -> io::Result<Option<RecoveryOrder>> {
    read_json(&directory.join(ORDER))
}

impl RecoveryOrder {
    pub(in crate::node) fn write(&self, directory: &Path) -> io::Result<()> {
        durable::replace(&directory.join(ORDER), json!(self).to_string().as_bytes())
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let read = durable::read(path)?.map(|bytes| serde_json::from_slice(&bytes));
    read.transpose().map_err(|error| durable::at(path, &error.into()))
}

/// Returns an unused path for the data of a node that rejoins.
pub(super) fn unused_path(directory: &Path, prefix: &str) -> io::Result<PathBuf> {
    let directory = std::path::absolute(directory)?;
    let mut paths = (1..u32::MAX).map(|n| directory.join(format!("{prefix}{n}.sqlite")));
    paths.find(|path| !fs::is_present(path)).ok_or_else(|| io::ErrorKind::AlreadyExists.into())
}

/// Stores the description of a loss next to `file`, for `lost_writes`. A failure is only logged,
/// because the alarm does not depend on the description.
pub(super) fn record_loss(file: &Path, loss: &str) {
    if let Err(error) = durable::replace(&file.with_extension("txt"), format!("{loss} ").as_bytes())
    {
        log::warn!("cannot keep the description of the lost writes: {error}");
    }
}

/// Returns the text of the alarm about lost writes, as long as `directory` has a file with such
/// writes.
pub(super) fn lost_writes(directory: &Path) -> Option<String> {
    let names = fs::read_dir(directory).ok()?.flatten();
    let names = names.filter_map(|file| file.file_name().into_string().ok());
    let name =
        names.filter(|name| name.starts_with(LOST_WRITES) && name.ends_with(".sqlite")).min()?;
    let file = std::path::absolute(directory.join(name)).ok()?;
    let loss = fs::read_to_string(file.with_extension("txt")).unwrap_or_default();
    let file = file.display();
    let diff = advice!("quorlite diff {} live", file);
    let restore = advice!("quorlite restore {} --table NAME --only-missing", file);
    Some(format!(
        "the cluster has lost acknowledged writes, which are kept in {file}. {loss}`{diff}` \
         shows the differences, and `{restore}` brings missing rows back. A removed user or an old password \
         may work again, so check `quorlite users`. Then move the file away, which ends this alarm"
    ))
}

/// Returns the Raft address to join, if a rejoin is pending.
pub(in crate::node) fn pending_rejoin_address(directory: &Path) -> io::Result<Option<String>> {
    let Some(RecoveryOrder::Rejoin { address, .. }) = read_order(directory)? else {
        return Ok(None);
    };
    Ok(Some(address))
}

pub(in crate::node) fn remove_order(directory: &Path) -> io::Result<()> {
    let path = directory.join(ORDER);
    if fs::is_present(&path) { durable::remove(&path) } else { Ok(()) }
}
