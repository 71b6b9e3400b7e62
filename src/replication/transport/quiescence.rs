//! Quiescence: the nodes of an idle cluster agree on fewer heartbeats.
//!
//! A leader sends [`QUIESCE_HEADER`] with each heartbeat. A follower that holds the whole log and
//! does not need frequent heartbeats responds with status 204 and the same header. That empty
//! response stands for the Raft reply `FrameContents::unchanged_reply`. Any other response is an
//! objection.
//!
//! A quiescent follower cannot conclude from a short silence that its leader has died. Instead it
//! watches the connection on which the heartbeats arrive, which closes when the leader's process
//! exits.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::common::{http, os};

/// The header with which a leader offers to send fewer heartbeats, and a follower agrees.
pub(super) const QUIESCE_HEADER: &str = "x-quorlite-rest";

/// How long a follower objects after a read that needed frequent heartbeats. Clients that poll
/// repeat their read within this time.
const HEARTBEATS_WANTED_FOR: Duration = Duration::from_mins(1);

/// The quiescence state that a node's consensus thread shares with the transport's threads.
#[derive(Debug)]
pub(crate) struct Quiescence {
    has_objection: AtomicBool,
    heartbeats_wanted_at: Mutex<Option<Instant>>,
    /// The `ConnectionGuard` of the connection on which the last heartbeat arrived.
    heartbeat_link: Mutex<Option<Weak<dyn Any + Send + Sync>>>,
    wakeup: (Sender<()>, Receiver<()>),
}

/// Lives as long as a connection, and wakes the consensus thread when the connection closes.
struct ConnectionGuard(Sender<()>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.try_send(()).ok();
    }
}

impl Quiescence {
    pub(super) fn new() -> Self {
        Self {
            has_objection: AtomicBool::new(false),
            heartbeats_wanted_at: Mutex::default(),
            heartbeat_link: Mutex::default(),
            wakeup: bounded(1),
        }
    }

    pub(super) fn record_objection(&self) {
        self.has_objection.store(true, Ordering::Release);
    }

    /// On a leader: whether a follower has objected since the last call.
    pub(crate) fn take_objection(&self) -> bool {
        self.has_objection.swap(false, Ordering::AcqRel)
    }

    /// On a follower: requests every heartbeat during the next [`HEARTBEATS_WANTED_FOR`].
    pub(crate) fn want_heartbeats(&self) {
        *os::lock(&self.heartbeats_wanted_at) = Some(os::now());
    }

    pub(super) fn wants_heartbeats(&self) -> bool {
        os::lock(&self.heartbeats_wanted_at).is_some_and(|at| os::since(at) < HEARTBEATS_WANTED_FOR)
    }

    /// Watches the connection on which a heartbeat has arrived.
    pub(super) fn watch(&self, connection: &http::Client) {
        let heartbeat_link = connection.keep(|| Arc::new(ConnectionGuard(self.wakeup.0.clone())));
        *os::lock(&self.heartbeat_link) = Some(heartbeat_link);
    }

    /// Whether the connection of the last heartbeat is still open.
    pub(crate) fn has_heartbeat_link(&self) -> bool {
        os::lock(&self.heartbeat_link)
            .as_ref()
            .is_some_and(|heartbeat_link| heartbeat_link.strong_count() > 0)
    }

    /// Returns the channel that receives a message when the consensus thread must wake up.
    pub(crate) fn wakeup(&self) -> &Receiver<()> {
        &self.wakeup.1
    }

    pub(crate) fn wake(&self) {
        // If the channel is full, a wake-up is already pending.
        self.wakeup.0.try_send(()).ok();
    }
}
