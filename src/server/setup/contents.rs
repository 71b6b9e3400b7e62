//! Inspects a data directory for `quorlited init` and `join`: whether it holds data, whether its
//! node has peers, and which process runs in it.
//!
//! The commands use this to avoid replacing data. Nothing here takes the directory's lock, because
//! a node installed from a package is usually already running in it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::Pid;
use serde_json::Value;

use super::{FRESH, SetupDir, SetupError};
use crate::common::os::fs;
use crate::engine::entries::may_write;
use crate::engine::files::cluster_state::state_in;
use crate::engine::files::owner;
use crate::node::EMPTY_BYTES_MAX;
use crate::replication::raft::EntryKind;
use crate::replication::storage::watermark::StoredWatermark;
use crate::replication::storage::{Kind, inspect};

/// Other files that count as data: rqlite's log, and a database that is waiting to be loaded.
const OTHER_DATA: [&str; 2] = ["raft.db", "restore/copy"];

/// How many times `/proc/locks` is read. One read may skip a line while other locks change.
const LOCK_READS: usize = 5;

pub(super) struct DirectoryContents {
    pub(super) has_data: bool,
    /// Whether the node's cluster has other members.
    pub(super) has_peers: bool,
}

impl DirectoryContents {
    pub(super) fn read(directory: &Path) -> io::Result<Self> {
        let is_large = |file: fs::DirEntry| {
            let name = file.file_name();
            name.to_string_lossy().ends_with(".sqlite")
                && file.metadata().is_ok_and(|metadata| metadata.len() > EMPTY_BYTES_MAX)
        };
        let mut files = fs::read_dir(directory.join("db")).into_iter().flatten().flatten();
        let has_data =
            files.any(is_large) || OTHER_DATA.iter().any(|name| directory.join(name).exists());
        let mut contents = Self { has_data, has_peers: false };
        // Read the checkpoint record (`db/mark`) too, because the log may no longer hold the last
        // write or membership change.
        let checkpoint = first_line(&directory.join("db/mark"));
        contents.has_data |= checkpoint["changed"]["index"].as_u64().is_some_and(|index| index > 0);
        let membership = checkpoint["membership"].as_str().unwrap_or_default();
        contents.has_data |= state_in(membership).has_settings();
        contents.record_members(membership.as_bytes());
        if !directory.join("raft").is_dir() {
            return Ok(contents);
        }
        // The watermark, which records how far the log was synced, shows writes that a damaged log
        // has lost but the WAL may still have.
        contents.has_data |=
            StoredWatermark::read(&directory.join("raft"))?.watermark().changed.index > 0;
        for item in inspect::inspect(&directory.join("raft"))? {
            let Some(record) = item?.record else { continue };
            let body = record.body.as_deref().unwrap_or_default();
            if record.kind == Kind::Entry(EntryKind::Command) {
                contents.has_data = contents.has_data || may_write(body);
            } else if record.kind == Kind::Entry(EntryKind::Membership) {
                contents.record_members(body);
            }
        }
        Ok(contents)
    }

    fn record_members(&mut self, membership: &[u8]) {
        let membership: Value = serde_json::from_slice(membership).unwrap_or_default();
        self.has_peers = membership["members"].as_array().is_some_and(|all| all.len() > 1);
    }
}

/// Whether a node has run here, but alone and without any write, as is typical after installing the
/// package.
pub(super) fn is_unused(directory: &Path) -> io::Result<bool> {
    let DirectoryContents { has_data, has_peers } = DirectoryContents::read(directory)?;
    Ok(!has_data && !has_peers && directory.join("identity").exists())
}

/// Fails if the node would not start with the id `wanted`.
pub(super) fn check_id(directory: &Path, wanted: Option<&str>) -> Result<(), SetupError> {
    let begins_anew = SetupDir::find(directory).is_none_or(|setup| setup.0.join(FRESH).exists());
    match (first_line(&directory.join("identity"))["id"].as_str(), wanted) {
        (Some(id), Some(wanted)) if id != wanted && !(begins_anew && is_unused(directory)?) => {
            Err(SetupError::OtherId(id.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Whether this node was removed from its cluster: it has been a member, is not among the current
/// `nodes`, and did not leave voluntarily, in which case it would return by itself.
pub(super) fn is_removed(directory: &Path, nodes: &[String]) -> bool {
    let identity = first_line(&directory.join("identity"));
    let [id, incarnation] =
        ["id", "incarnation"].map(|field| identity[field].as_str().unwrap_or_default());
    identity["cluster"].is_string()
        && SetupDir::find(directory).is_some_and(|setup| !setup.0.join(FRESH).exists())
        && !directory.join("left").exists()
        && !nodes.contains(&format!("{id}/{incarnation}"))
}

/// Whether the database belongs to one of these `nodes`. This works even if the identity file is
/// lost.
pub(super) fn is_member(directory: &Path, nodes: Option<&[String]>) -> bool {
    let incarnation = owner::read(&directory.join("db"));
    nodes.into_iter().flatten().any(|node| node.rsplit('/').next() == incarnation.as_deref())
}

/// Parses the first line of a file as JSON, ignoring the checksum on the second line. Returns null
/// on any failure.
fn first_line(path: &Path) -> Value {
    let text = fs::read_to_string(path).unwrap_or_default();
    serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default()
}

/// The process that holds the directory's lock. The PID in the lock file is checked against
/// `/proc/locks`, because it may belong to a process that has exited, or to one in a container.
pub(super) fn lock_holder(directory: &Path) -> Option<Pid> {
    let path = directory.join("lock");
    let (pid_text, inode) = (fs::read_to_string(&path).ok()?, fs::metadata(&path).ok()?.ino());
    let holds = |line: &str| {
        matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, "FLOCK", _, "WRITE", pid, file, ..]
            if pid == pid_text.trim() && file.ends_with(&format!(":{inode}")))
    };
    let is_listed = |_| fs::read_to_string("/proc/locks").is_ok_and(|all| all.lines().any(holds));
    if !(0..LOCK_READS).any(is_listed) {
        return None;
    }
    Pid::from_raw(pid_text.trim().parse().ok()?)
}
