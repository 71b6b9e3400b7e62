//! Sends changes that are too large for a log entry as a detached body, ahead of their entry.
//!
//! No other request runs meanwhile, because its entry would have to wait for this one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use super::Writer;
use crate::node::loads::{HAND_OVER_STILL_MAX, Staged};
use crate::node::messages::Event;
use crate::node::proposals::Made;
use crate::node::requests::ProposeError;
use crate::node::status::PeerStatus;
use crate::os;

/// How often to check whether a majority holds the body.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(10);

/// How often to check the peers' progress.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// An entry whose changes are being sent to the peers.
pub(super) struct Detaching {
    made: Made,
    staged: Arc<Staged>,
    held: Receiver<()>,
    /// Body bytes sent to the peers, as of `moved_at`.
    taken: u64,
    moved_at: Instant,
    asked_at: Instant,
    peers: Option<Receiver<Vec<PeerStatus>>>,
}

impl Writer {
    /// Starts sending an entry's changes. The entry is proposed once a majority holds them.
    pub(super) fn detach(&mut self, made: Made, staged: Staged) {
        let (reply, held) = bounded(1);
        let sha256 = staged.sha256().to_owned();
        self.saver().tell(Event::HandBody { sha256, reply });
        let (staged, now) = (Arc::new(staged), os::now());
        let (taken, peers) = (0, None);
        let detaching =
            Detaching { made, staged, held, taken, moved_at: now, asked_at: now, peers };
        self.detaching = Some(detaching);
    }

    /// Proposes or fails the entry if its transfer has ended. Returns true while it still runs.
    pub(super) fn is_detaching(&mut self) -> bool {
        let Some(mut detaching) = self.detaching.take() else { return false };
        let error = match detaching.held.try_recv() {
            Ok(()) => {
                self.place(detaching.made, Some(detaching.staged));
                return false;
            }
            Err(TryRecvError::Disconnected) => ProposeError::NotLeader,
            Err(TryRecvError::Empty) if !self.is_still(&mut detaching) => {
                self.detaching = Some(detaching);
                return true;
            }
            Err(TryRecvError::Empty) => {
                let sha256 = detaching.staged.sha256().to_owned();
                self.saver().tell(Event::KeepBody { sha256 });
                ProposeError::Refused(format!(
                    "no majority of the nodes has received the changes, and the transfer has \
                     stalled for {} s (is a disk full?); nothing was changed",
                    HAND_OVER_STILL_MAX.as_secs()
                ))
            }
        };
        self.machine.drop_draft();
        self.refuse(detaching.made, &error);
        false
    }

    /// Whether the transfer has made no progress for too long.
    fn is_still(&self, detaching: &mut Detaching) -> bool {
        if let Some(peers) = detaching.peers.take() {
            match peers.try_recv() {
                Ok(peers) => {
                    let taken = peers.iter().map(|peer| peer.link.body_bytes).sum();
                    if taken > detaching.taken {
                        (detaching.taken, detaching.moved_at) = (taken, os::now());
                    }
                }
                Err(TryRecvError::Empty) => detaching.peers = Some(peers),
                Err(TryRecvError::Disconnected) => {}
            }
        } else if os::since(detaching.asked_at) >= ASK_EVERY {
            detaching.asked_at = os::now();
            let (reply, peers) = bounded(1);
            self.saver().tell(Event::Peers { reply });
            detaching.peers = Some(peers);
        }
        os::since(detaching.moved_at) >= HAND_OVER_STILL_MAX
    }
}
