//! The thread of a peer's urgent connection. It sends small urgent messages one at a time, in order.

use super::contents::Contents;
use super::exchange::{Connection, Reply, Trouble};
use super::limits::URGENT_PAUSE;
use super::peer::{Lane, Urgent};
use crate::os::Eager;
use crate::raft::{Index, Message, Payload};
use crate::stats::{self, Stat};

/// The request path for Raft messages.
pub(super) const MESSAGE_PATH: &str = "/raft/message";

/// Runs the send loop until the peer is removed or the transport stops.
pub(super) fn run(mut connection: Connection) {
    let mut eager = Eager::default();
    loop {
        match connection.peer.next_urgent(&mut eager) {
            Urgent::Send(message, membership_index) => {
                let is_heartbeat = matches!(message.payload, Payload::Heartbeat { .. });
                let ended = send(&mut connection, message, membership_index);
                if ended.is_err() {
                    stats::add(Stat::FailedHeartbeats, is_heartbeat.into());
                    connection.peer.pause(Lane::Urgent, URGENT_PAUSE);
                }
            }
            Urgent::Probe => connection.probe(),
            Urgent::Stop => return,
        }
    }
}

fn send(
    connection: &mut Connection,
    message: Message,
    membership_index: Index,
) -> Result<(), Trouble> {
    let envelope = connection.envelope(message.term, membership_index);
    let contents = Contents::Message(message.payload);
    connection.peer.count(|figures| figures.messages += 1);
    stats::add(Stat::TransportMessagesSent, 1);
    let reply = connection.exchange(MESSAGE_PATH, &envelope, &contents)?;
    if let Reply::Message(answer) = reply
        && !connection.peer.is_stopping()
    {
        connection.shared.events.received(&connection.peer.id, answer);
    }
    Ok(())
}
