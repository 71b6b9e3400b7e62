//! The files that keep decisions on cluster identity across restarts. The last two hold JSON.
//!
//! * `claimed` names a node of another cluster that has called this one as its member.
//! * `order` holds a command from its acceptance until it is carried out.
//! * `superseded` names the node that has taken over without this one.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::os::fs;
use crate::raft::Term;
use crate::storage::durable;
use crate::util::advice::advice;

pub(in crate::node) const CLAIMED: &str = "claimed";
/// Name prefix of the file that gets the data of a node which a takeover has left out.
pub(super) const BEFORE_REJOIN: &str = "before-rejoin-";
/// The same for a node that has acknowledged writes which its cluster has lost.
pub(super) const LOST_WRITES: &str = "lost-writes-";
const ORDER: &str = "order";
pub(in crate::node) const SUPERSEDED: &str = "superseded";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::node) enum RecoveryOrder {
    Takeover {
        history: String,
        /// The node was ignoring a leader that lacked its committed entries.
        #[serde(default)]
        ends_fork: bool,
    },
    /// It stays until the node is a member, because the flags may name no node to join.
    Rejoin {
        id: String,
        /// The incarnation whose data is put aside.
        incarnation: String,
        cluster: String,
        /// The Raft address to join.
        address: String,
        /// The name of the file in the data directory that gets the data.
        file: String,
        /// The cluster still has the old incarnation as a member.
        #[serde(default)]
        is_listed: bool,
        /// Describes the committed writes of this node that the cluster lacks.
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
    /// Its timeline, and those that this has replaced.
    pub(super) histories: Vec<String>,
    /// The timelines have diverged: both nodes took over. Only the operator knows whose data
    /// counts.
    pub(super) is_rival: bool,
    /// Its cluster has removed the node of this side's takeover, which is therefore void.
    #[serde(default)]
    pub(super) has_removed: bool,
}

impl Successor {
    /// The node then stays fenced after a restart while its successor is off.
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

pub(in crate::node) fn successor(directory: &Path) -> io::Result<Option<Successor>> {
    read_json(&directory.join(SUPERSEDED))
}

/// Keeps a restart from serving before the node `caller` has called again.
pub(super) fn note_claim(directory: &Path, caller: &str) {
    if let Err(error) = fs::write(directory.join(CLAIMED), caller) {
        log::warn!("the next start must learn again that node {caller} calls this one: {error}");
    }
}

pub(super) fn take_claim(directory: &Path) -> Option<String> {
    let caller = fs::read_to_string(directory.join(CLAIMED)).ok()?;
    fs::remove_file(directory.join(CLAIMED)).ok().map(|()| caller)
}

pub(super) fn order(directory: &Path) -> io::Result<Option<RecoveryOrder>> {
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

/// Keeps the description of a loss for `lost_writes`. The alarm does not depend on it.
pub(super) fn note_loss(file: &Path, loss: &str) {
    if let Err(error) = durable::replace(&file.with_extension("txt"), format!("{loss} ").as_bytes())
    {
        log::warn!("cannot keep the description of the lost writes: {error}");
    }
}

/// Describes a file with writes that the cluster has lost, as long as there is one.
pub(super) fn lost_writes(directory: &Path) -> Option<String> {
    let names = fs::read_dir(directory).ok()?.flatten();
    let names = names.filter_map(|file| file.file_name().into_string().ok());
    let name = names.filter(|it| it.starts_with(LOST_WRITES) && it.ends_with(".sqlite")).min()?;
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

/// Returns the Raft address that this node is to rejoin, if it is.
pub(in crate::node) fn rejoins_at(directory: &Path) -> io::Result<Option<String>> {
    let Some(RecoveryOrder::Rejoin { address, .. }) = order(directory)? else { return Ok(None) };
    Ok(Some(address))
}

pub(in crate::node) fn remove_order(directory: &Path) -> io::Result<()> {
    let path = directory.join(ORDER);
    if fs::is_present(&path) { durable::remove(&path) } else { Ok(()) }
}
