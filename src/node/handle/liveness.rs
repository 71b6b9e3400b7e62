//! Whether the two threads that own the node's state still live, for whoever watches over the
//! process.
//!
//! Slow is not dead. The consensus thread waits for nothing, so that it answers whenever the
//! machine lets it run. The writer may spend minutes within one statement, or waiting for a disk:
//! when it does not answer, what the system says of the thread decides. Only one that stands still
//! behind a lock or a channel, without having run at all between two looks, is taken for dead.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::{Handle, Inner};
use crate::node::board::Board;
use crate::node::messages::{Event, Order};
use crate::os::Activity;

/// Why the process is no good any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dead {
    /// The consensus thread has not answered in time.
    Consensus,
    /// The writer thread stands still and answers nobody.
    Writer,
}

/// Looks at the threads again and again.
pub struct Pulse {
    events: Sender<Event>,
    orders: Sender<Order>,
    board: Arc<Board>,
    /// What the writer was asked and has not answered.
    asked: Option<Receiver<()>>,
    /// What it was doing when it last failed to answer.
    seen: Option<Activity>,
}

impl Pulse {
    /// Looks at this node.
    pub fn of(node: &Handle) -> Self {
        let Inner { events, orders, board, .. } = &*node.inner;
        let (events, orders, board) = (events.clone(), orders.clone(), Arc::clone(board));
        Self { events, orders, board, asked: None, seen: None }
    }

    /// Looks, and waits for each of the two threads no longer than this. Those of a node that is
    /// stopping count as alive.
    ///
    /// # Errors
    /// The thread that shows no sign of life.
    pub fn feel(&mut self, wait_max: Duration) -> Result<(), Dead> {
        let (reply, answer) = bounded(1);
        let asked = self.events.send_timeout(Event::Pulse { reply }, wait_max);
        if matches!(asked, Err(error) if error.is_timeout())
            || answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout)
        {
            return Err(Dead::Consensus);
        }
        if self.writer_answers(wait_max) || !self.writer_stands_still() {
            return Ok(());
        }
        Err(Dead::Writer)
    }

    /// Asks one question at a time: a writer that is busy for an hour finds one.
    fn writer_answers(&mut self, wait_max: Duration) -> bool {
        let answer = self.asked.take().unwrap_or_else(|| {
            let (reply, answer) = bounded(1);
            // A writer that has ended has dropped the other end of the answer.
            drop(self.orders.send(Order::Pulse { reply }));
            answer
        });
        if answer.recv_timeout(wait_max) == Err(RecvTimeoutError::Timeout) {
            self.asked = Some(answer);
            return false;
        }
        self.seen = None;
        true
    }

    /// Whether the thread is where it was at the last look, and waits for another one. What the
    /// system does not tell counts as a sign of life.
    fn writer_stands_still(&mut self) -> bool {
        let now = Activity::of(self.board.writer_thread());
        let before = std::mem::replace(&mut self.seen, now);
        now.is_some_and(|now| now.waits_for_thread && before == Some(now))
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;
    use crate::os;

    #[test]
    fn one_that_stands_still_is_dead_at_the_second_look() {
        let ((events, event_queue), (orders, order_queue)) = (unbounded(), unbounded());
        let board = Arc::new(Board::default());
        let mut pulse = Pulse { events, orders, board, asked: None, seen: None };
        let wait = Duration::from_secs(1);
        assert_eq!(pulse.feel(wait), Err(Dead::Consensus), "nobody answers");
        let consensus = os::spawn("consensus", move || event_queue.iter().for_each(drop)).unwrap();
        assert_eq!(pulse.feel(wait), Ok(()), "who the writer is is not known");
        let (go_on, held_up) = bounded::<()>(0);
        let board = Arc::clone(&pulse.board);
        let writer = os::spawn("writer", move || {
            board.post_writer_thread(os::thread_id());
            held_up.recv().ok();
            order_queue.iter().for_each(drop);
        });
        while pulse.feel(wait) == Ok(()) {}
        assert_eq!(pulse.feel(wait), Err(Dead::Writer));
        drop(go_on);
        while pulse.feel(wait) == Err(Dead::Writer) {}
        drop(pulse);
        consensus.join().unwrap();
        writer.unwrap().join().unwrap();
    }
}
