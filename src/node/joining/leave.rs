//! Leaving the cluster at shutdown, and the marker file `left` that records it.
//!
//! A node that left voluntarily joins again at its next start, whereas a node that was removed by
//! an operator or the leader does not. The file distinguishes the two cases. It is written before
//! the request, because the response may be lost, and is removed if the response shows that the
//! request changed nothing.
//!
//! The file is empty, unless the node had a different role than its flags specify. It then holds
//! `voter` or `replica`, so that a restart does not undo `promote` or `demote`.
//!
//! The last voter does not leave. After all nodes have stopped, the cluster therefore depends on
//! that voter's disk, and the node that left last is missing the later writes.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde_json::json;

use super::calls::{JoinHost, JoinState, PeerCaller};
use super::error::LeaveError;
use super::messages::MemberAnswer;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::os::lock;
use crate::node::cluster::changes::ChangeRequest;
use crate::node::requests::MemberError;

const VOTER: &[u8] = b"voter";
const REPLICA: &[u8] = b"replica";

pub(in crate::node) fn path(directory: &Path) -> PathBuf {
    directory.join("left")
}

/// The state of the file `left`.
pub(in crate::node) struct LeaveMarker {
    path: PathBuf,
    /// True if an earlier run wrote the file, and this run has neither joined nor begun to leave.
    is_returning: Mutex<bool>,
    /// The role that the file held at startup: true for a voter, false for a replica.
    role: Option<bool>,
}

impl LeaveMarker {
    pub(in crate::node) fn read(directory: &Path) -> Self {
        let path = path(directory);
        let role = match fs::read(&path).as_deref() {
            Ok(VOTER) => Some(true),
            Ok(REPLICA) => Some(false),
            Ok(_) | Err(_) => None,
        };
        Self { is_returning: Mutex::new(fs::is_present(&path)), role, path }
    }

    /// Returns whether this node rejoins as a voter, or `None` if its flags decide the role.
    pub(super) fn role(&self) -> Option<bool> {
        if self.is_returning() { self.role } else { None }
    }

    pub(super) fn is_returning(&self) -> bool {
        *lock(&self.is_returning)
    }

    /// Asks the leader to remove this node. After an error this node may still be a member.
    pub(super) fn leave(
        &self,
        join_state: &JoinState,
        host: &dyn JoinHost,
        caller: &dyn PeerCaller,
    ) -> Result<(), LeaveError> {
        let was_away = std::mem::take(&mut *lock(&self.is_returning));
        let leader = host.leader().ok_or(LeaveError::NoLeader)?;
        let membership = host.membership();
        let leader = membership.members.get(&leader).ok_or(LeaveError::UnlistedLeader)?;
        let id = join_state.own().id.clone();
        let listed = membership.members.get(&id).map(|own| own.is_voter || own.is_joining);
        let role = match listed.or(self.role).filter(|votes| *votes != join_state.own().is_voter) {
            Some(true) => VOTER,
            Some(false) => REPLICA,
            None => b"",
        };
        durable::replace(&self.path, role)?;
        let failure = match host.change(ChangeRequest::Leave { id }) {
            Ok(()) => return Ok(()),
            Err(error @ MemberError::Unknown(_)) => return Err(LeaveError::Change(error)),
            Err(error @ (MemberError::Refused(_) | MemberError::TransferTimedOut)) => {
                LeaveError::Change(error)
            }
            Err(MemberError::NotLeader) => {
                let question = json!(join_state.introduction());
                let answer = caller.call(&leader.raft_address, "leave", &question)?;
                let answer = MemberAnswer::from_json(&answer)?;
                match answer.leader {
                    Some(_) => LeaveError::OtherLeader,
                    None if answer.absent == Some(true) => LeaveError::RemovedBefore,
                    None => return Ok(()),
                }
            }
        };
        if !was_away {
            durable::remove(&self.path)?;
        }
        Err(failure)
    }

    /// Removes the file of an earlier run, once the node is a member again.
    pub(super) fn clear(&self) {
        let mut is_returning = lock(&self.is_returning);
        if std::mem::take(&mut *is_returning) {
            log::info!("this node is back in the cluster that it left");
            durable::remove(&self.path).unwrap_or_else(|error| log::warn!("{error}"));
        }
    }
}
