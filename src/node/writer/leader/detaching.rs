//! Tracks the replication of changes that are too large for a log entry.
//!
//! The writer thread stores such changes as a detached body, a separate file that the entry refers
//! to by SHA-256. The consensus thread sends the file to the peers, and the writer polls here until
//! a majority has stored it. Only then is the entry proposed. No other request runs in the
//! meantime, because its entry would have to wait for this one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use crate::common::os;
use crate::node::consensus::EventSender;
use crate::node::loads::{BODY_STALL_MAX, StagedBody, stalled};
use crate::node::messages::ConsensusEvent;
use crate::node::proposals::ExecutedRequest;
use crate::node::requests::ProposeError;
use crate::node::status::PeerStatus;
use crate::node::write_request::WriteRequest;

/// How often to check whether a majority holds the body.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(10);

/// How often to check the peers' progress.
const PROGRESS_CHECK_EVERY: Duration = Duration::from_secs(1);

/// An entry whose changes are being sent to the peers.
pub(super) struct DetachedUpload {
    /// The encoded entry, after the earlier entries of its series.
    bodies: Vec<Vec<u8>>,
    ran: Vec<ExecutedRequest>,
    staged: Arc<StagedBody>,
    /// Receives the result of the transfer from the consensus thread.
    held: Receiver<Result<(), ProposeError>>,
    /// Body bytes sent to the peers, as of `progressed_at`.
    sent_bytes: u64,
    progressed_at: Instant,
    checked_at: Instant,
    /// The pending query for the peers' progress.
    peers: Option<oneshot::Receiver<Vec<PeerStatus>>>,
}

impl DetachedUpload {
    /// Starts sending an entry's changes. The entry is proposed once a majority holds them.
    pub(super) fn start(
        bodies: Vec<Vec<u8>>,
        ran: Vec<ExecutedRequest>,
        staged: StagedBody,
        events: &EventSender,
    ) -> Self {
        let (reply, held) = bounded(1);
        events.send(ConsensusEvent::ReplicateBody { sha256: staged.sha256().to_owned(), reply });
        let (staged, now) = (Arc::new(staged), os::now());
        Self {
            bodies,
            ran,
            staged,
            held,
            sent_bytes: 0,
            progressed_at: now,
            checked_at: now,
            peers: None,
        }
    }

    /// Returns whether a majority holds the changes. An error ends the transfer.
    pub(super) fn is_held(&mut self, events: &EventSender) -> Result<bool, ProposeError> {
        match self.held.try_recv() {
            Ok(result) => result.map(|()| true),
            Err(TryRecvError::Disconnected) => Err(ProposeError::NotLeader),
            Err(TryRecvError::Empty) if !self.is_stalled(events) => Ok(false),
            Err(TryRecvError::Empty) => {
                self.withdraw(events);
                Err(stalled("received the changes"))
            }
        }
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = &WriteRequest> {
        self.ran.iter().map(|ran| &ran.request)
    }

    /// Stops sending the changes.
    pub(super) fn withdraw(&self, events: &EventSender) {
        events.send(ConsensusEvent::WithdrawBody { sha256: self.staged.sha256().to_owned() });
    }

    /// Returns what `start` was given.
    pub(super) fn finish(self) -> (Vec<Vec<u8>>, Vec<ExecutedRequest>, Arc<StagedBody>) {
        (self.bodies, self.ran, self.staged)
    }

    /// Whether the transfer has made no progress for too long.
    fn is_stalled(&mut self, events: &EventSender) -> bool {
        if let Some(peers) = self.peers.take() {
            match peers.try_recv() {
                Ok(peers) => {
                    let sent_bytes = peers.iter().map(|peer| peer.link.body_bytes).sum();
                    if sent_bytes > self.sent_bytes {
                        (self.sent_bytes, self.progressed_at) = (sent_bytes, os::now());
                    }
                }
                Err(oneshot::TryRecvError::Empty) => self.peers = Some(peers),
                Err(oneshot::TryRecvError::Disconnected) => {}
            }
        } else if os::since(self.checked_at) >= PROGRESS_CHECK_EVERY {
            self.checked_at = os::now();
            let (reply, peers) = oneshot::channel();
            events.send(ConsensusEvent::Peers { reply });
            self.peers = Some(peers);
        }
        os::since(self.progressed_at) >= BODY_STALL_MAX
    }
}
