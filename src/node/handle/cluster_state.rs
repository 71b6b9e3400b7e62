//! Reads and changes the cluster state: the replicated map of users, backup targets, named settings
//! and locks.
//!
//! Changes use optimistic concurrency control. The caller's closure edits a copy of the state, and
//! the writer thread proposes the difference only if no setting has changed in the meantime.
//! Otherwise the closure runs again on the new state.

use std::sync::Arc;
use std::time::Duration;

use super::{Handle, writes};
use crate::common::os;
use crate::common::settings::{
    ClusterState, STATE_BYTES_MAX, SettingValues, SharedClusterState, StateChange,
};
use crate::node::messages::WriterMessage;
use crate::node::proposals::{WriteOptions, WriterRequest};
use crate::node::requests::ProposeError;
use crate::node::settings::ClusterSettings;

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

impl Handle {
    /// The state as of the last entry that this node has applied.
    pub(crate) fn cluster_state(&self) -> SharedClusterState {
        self.inner.shared.writer.cluster_state.clone()
    }

    /// How this node reaches the other members.
    pub(crate) fn cluster_settings(&self) -> &ClusterSettings {
        &self.inner.monitor.settings.cluster
    }

    /// Returns the Raft address of a member to which secrets must not be sent, if there is one.
    pub(crate) fn cleartext_address(&self) -> Option<String> {
        let mut addresses = self.cluster().members.into_values().map(|member| member.raft_address);
        addresses.find(|address| self.cluster_settings().would_expose(address))
    }

    /// The named settings that are in effect on this node.
    pub(crate) fn setting_values(&self) -> Arc<SettingValues> {
        self.inner.shared.writer.setting_values.get()
    }

    /// Changes the state on the leader, and returns once the change is committed and applied on
    /// this node.
    ///
    /// `edit` may run several times. If it fails or changes nothing, its result is returned only
    /// after confirming that it saw the current settings. Each changed setting is logged with
    /// `author`.
    pub(crate) fn change_cluster_state<T, E>(
        &self,
        author: &str,
        options: &WriteOptions,
        mut edit: impl FnMut(&mut ClusterState) -> Result<T, E>,
    ) -> Result<T, StateError<E>> {
        let began = os::now();
        loop {
            let before = self.cluster_state().get();
            let mut after = ClusterState::clone(&before);
            let result = edit(&mut after).map_err(StateError::Refused);
            let is_final = if result.is_err() || after == *before {
                self.is_current(&before).map_err(StateError::Propose)?
            } else if after.encode().len() > STATE_BYTES_MAX.max(before.encode().len()) {
                return Err(StateError::TooLarge);
            } else {
                let proposed = self.propose_change(before.change_to(&after), options);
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
    pub(crate) fn begin_cluster_state(&self, options: &WriteOptions) -> Result<(), ProposeError> {
        let empty = ClusterState::default();
        if !self.cluster_state().get().has_begun() {
            self.propose_change(empty.change_to(&empty), options)?;
        }
        Ok(())
    }

    /// Whether this node has joined a cluster that has settings, and has not received them yet. The
    /// node may already have some of the data, but not the users that protect it.
    pub(crate) fn awaits_settings(&self) -> bool {
        !self.inner.shared.is_caught_up()
            && self.cluster_state().get().settings_version()
                < self.inner.monitor.join_state.identity().settings_at_join()
    }

    /// Whether `state` has the latest committed settings. Confirms the leadership with a majority.
    fn is_current(&self, state: &ClusterState) -> Result<bool, ProposeError> {
        self.confirm_lead(WAIT_MAX).map_err(|_| ProposeError::NotLeader)?;
        self.wait_applied(WAIT_MAX).map_err(ProposeError::NotReady)?;
        Ok(state.settings_version() == self.cluster_state().get().settings_version())
    }

    /// Proposes `change` and waits for the outcome. Returns false if another change came first.
    fn propose_change(
        &self,
        change: StateChange,
        options: &WriteOptions,
    ) -> Result<bool, ProposeError> {
        if let Some(reason) = self.monitor().wiped_member_error() {
            return Err(ProposeError::NotReady(reason));
        }
        self.open_reserve_if_short()?;
        let _permit = self.inner.shared.request_gate.enter();
        self.check_fault(false)?;
        let (reply, answer) = oneshot::channel();
        let request = WriterRequest::for_state_change(change, reply, options.clone());
        self.inner.writer.send(WriterMessage::Run(request)).map_err(|_| ProposeError::Stopped)?;
        Ok(writes::wait(self, &answer, WAIT_MAX)?.index > 0)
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
