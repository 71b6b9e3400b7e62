//! Reads and changes the cluster state: the replicated map of users, backup targets, named settings
//! and locks.
//!
//! Changes use optimistic concurrency control. The caller's closure edits a copy of the state, and
//! the writer thread proposes the difference only if no setting has changed in the meantime.
//! Otherwise the closure runs again on the new state.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::disk::Disk;
use super::health::Health;
use super::leadership::Leadership;
use super::raft::RaftStatus;
use super::writes;
use crate::common::os;
use crate::common::settings::{
    ClusterState, STATE_BYTES_MAX, SettingValues, SharedClusterState, StateChange,
};
use crate::node::identity::monitor::IdentityMonitor;
use crate::node::messages::{NodeChannels, WriterMessage};
use crate::node::request_context::RequestContext;
use crate::node::requests::{Allowance, ProposeError};
use crate::node::shared::SharedState;
use crate::node::undo_trimming::UndoTrimming;
use crate::node::write_request::{Patience, WriteKind};

/// How long a caller waits for a majority's confirmation, or for a writer that a fault has stalled.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Interval between retries during a leadership transfer. A leader with a full disk keeps offering
/// the leadership to other voters, for one election timeout each time.
const TRANSFER_POLL_EVERY: Duration = Duration::from_millis(100);

/// The reason why a change of the cluster state failed, or has an unknown outcome.
#[derive(Debug)]
pub(crate) enum StateError<E> {
    /// The `edit` closure returned this error.
    Refused(E),
    /// The state would exceed [`STATE_BYTES_MAX`].
    TooLarge,
    Propose(ProposeError),
}

/// Reads and changes the replicated map of users, backup targets, named settings and locks.
pub(crate) struct StateStore {
    shared: Arc<SharedState>,
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    monitor: Arc<IdentityMonitor>,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    leadership: Arc<Leadership>,
    disk: Arc<Disk>,
}

impl StateStore {
    pub(super) fn new(
        channels: &NodeChannels,
        monitor: &Arc<IdentityMonitor>,
        raft: &Arc<RaftStatus>,
        health: &Arc<Health>,
        leadership: &Arc<Leadership>,
        disk: &Arc<Disk>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            writer: channels.writer_queue.clone(),
            monitor: Arc::clone(monitor),
            raft: Arc::clone(raft),
            health: Arc::clone(health),
            leadership: Arc::clone(leadership),
            disk: Arc::clone(disk),
        }
    }

    /// The state as of the last entry that this node has applied.
    pub(crate) fn get(&self) -> Arc<ClusterState> {
        self.shared.writer.cluster_state.get()
    }

    /// Returns a view that follows the state, and does not keep the node alive.
    pub(crate) fn shared(&self) -> SharedClusterState {
        self.shared.writer.cluster_state.clone()
    }

    /// The named settings that are in effect on this node.
    pub(crate) fn setting_values(&self) -> Arc<SettingValues> {
        self.shared.writer.setting_values.get()
    }

    /// Changes the state on the leader, and returns once the change is committed and applied on
    /// this node.
    ///
    /// `edit` may run several times. If it fails or changes nothing, its result is returned only
    /// after confirming that it saw the current settings. Each changed setting is logged with
    /// `author`.
    pub(crate) fn change<T, E>(
        &self,
        request: &RequestContext,
        author: &str,
        patience: &Patience,
        mut edit: impl FnMut(&mut ClusterState) -> Result<T, E>,
    ) -> Result<T, StateError<E>> {
        let began = os::now();
        loop {
            let before = self.get();
            let mut after = ClusterState::clone(&before);
            let result = edit(&mut after).map_err(StateError::Refused);
            let is_final = if result.is_err() || after == *before {
                self.is_current(&before).map_err(StateError::Propose)?
            } else if after.encode().len() > STATE_BYTES_MAX.max(before.encode().len()) {
                return Err(StateError::TooLarge);
            } else {
                let proposed = self.propose_change(request, before.change_to(&after), patience);
                log_change(author, &proposed, &before.describe_change_to(&after));
                match proposed {
                    Err(ProposeError::Transferring) if os::since(began) < WAIT_MAX => {
                        std::thread::sleep(TRANSFER_POLL_EVERY);
                        false
                    }
                    result => result.map_err(StateError::Propose)?,
                }
            };
            if is_final {
                return result;
            }
        }
    }

    /// Creates the cluster state unless it exists.
    pub(crate) fn begin(
        &self,
        request: &RequestContext,
        patience: &Patience,
    ) -> Result<(), ProposeError> {
        let empty = ClusterState::default();
        if !self.get().has_begun() {
            self.propose_change(request, empty.change_to(&empty), patience)?;
        }
        Ok(())
    }

    /// Whether `state` has the latest committed settings. Confirms the leadership with a majority.
    fn is_current(&self, state: &ClusterState) -> Result<bool, ProposeError> {
        self.leadership.confirm_lead(WAIT_MAX).map_err(|_| ProposeError::NotLeader)?;
        self.raft.wait_applied(WAIT_MAX).map_err(ProposeError::NotReady)?;
        Ok(state.settings_version() == self.get().settings_version())
    }

    /// Proposes `change` and waits for the outcome. Returns false if another change came first.
    fn propose_change(
        &self,
        request: &RequestContext,
        change: StateChange,
        patience: &Patience,
    ) -> Result<bool, ProposeError> {
        if let Some(reason) = self.monitor.wiped_member_error() {
            return Err(ProposeError::NotReady(reason));
        }
        self.disk.open_reserve_if_short()?;
        let _permit = self.shared.request_gate.enter(request.admission());
        self.health.check_fault(false)?;
        let limits = (Allowance::Reserve, UndoTrimming::MayShorten, patience.clone());
        let answer =
            writes::send_to_writer(&self.writer, &self.shared, WriteKind::State(change), limits)?;
        Ok(writes::wait(&self.shared, request, &answer, WAIT_MAX)?.index > 0)
    }
}

fn log_change(author: &str, proposed: &Result<bool, ProposeError>, changes: &[String]) {
    let verb = match proposed {
        Ok(true) => "has",
        Err(ProposeError::OutcomeUnknown(_)) => "may have",
        Ok(false) | Err(_) => return,
    };
    changes.iter().for_each(|change| log::info!("{author} {verb} {change}"));
}
