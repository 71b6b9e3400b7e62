//! Connects the forwarder to the node, which knows the current leader.

use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{Forwarder, Leader, Lookup, Watch};
use crate::http::Client;
use crate::node::Handle;
use crate::os;

/// Finds the leader and forwards requests to it.
pub(crate) struct Remote {
    pub(crate) node: Handle,
    pub(crate) forwarder: Forwarder,
}

impl Remote {
    /// Looks up the leader. Waits briefly if the leadership is being handed over.
    pub(crate) fn find(&self) -> Lookup {
        match self.look() {
            Lookup::Nobody => {
                self.node.await_hand_over();
                self.look()
            }
            found @ (Lookup::Here | Lookup::There(_)) => found,
        }
    }

    /// Waits briefly if this node was elected but cannot serve yet.
    fn look(&self) -> Lookup {
        let began = Instant::now();
        loop {
            if self.node.is_leader() {
                return Lookup::Here;
            }
            let cluster = self.node.cluster();
            if cluster.leader.as_ref() != Some(&cluster.id) {
                let leader = cluster.leader();
                return leader.map_or(Lookup::Nobody, |leader| {
                    Lookup::There(Leader {
                        raft_address: leader.raft_address.clone(),
                        http_address: leader.http_address.clone(),
                    })
                });
            }
            if began.elapsed() >= TAKING_OFFICE_MAX {
                return Lookup::Nobody;
            }
            sleep(LOOK_EVERY);
        }
    }

    /// Builds a check that cancels forwarding if the client leaves or the target loses leadership.
    pub(crate) fn watch(&self, client: Client) -> Watch {
        let node = self.node.clone();
        let lost_since = Mutex::new(None);
        Arc::new(move |raft_address| {
            if client.is_gone() {
                return Err("the client has gone".to_owned());
            }
            let leads =
                node.cluster().leader().is_some_and(|leader| leader.raft_address == raft_address);
            let mut since = os::lock(&lost_since);
            if leads {
                *since = None;
                return Ok(());
            }
            if since.get_or_insert_with(Instant::now).elapsed() < LOST_LEADER_MAX {
                return Ok(());
            }
            Err("it lost leadership and has not responded".to_owned())
        })
    }
}

/// Polling interval while waiting for this node to start serving.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How long to keep waiting for a response from a node that lost leadership.
pub(super) const LOST_LEADER_MAX: Duration = Duration::from_secs(5);

/// How long to wait for this node to start serving after it wins an election.
pub(super) const TAKING_OFFICE_MAX: Duration = Duration::from_secs(1);
