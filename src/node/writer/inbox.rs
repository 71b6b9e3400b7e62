//! Receives the writer thread's messages, and sorts them by the step that handles them.

use std::collections::VecDeque;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::queue::RequestQueue;
use crate::common::os;
use crate::node::messages::{AppendBatch, WriterMessage};

/// Limit on the messages received at a time. The consensus thread already combines proposals into
/// few messages.
const MESSAGES_PER_TURN: usize = 64;

/// The messages that the writer has not handled yet.
pub(super) struct Inbox {
    channel: Receiver<WriterMessage>,
    spin: os::SpinWait,
    appends: VecDeque<AppendBatch>,
    requests: RequestQueue,
    /// All other messages. They need the database, and so wait until no statement runs.
    others: VecDeque<WriterMessage>,
    /// A request arrived since the writer last tried to run them, for example during a checkpoint.
    has_new_requests: bool,
    /// No more messages will arrive.
    is_closed: bool,
    /// The number of messages that were ever received.
    received: u64,
}

impl Inbox {
    pub(super) fn new(channel: Receiver<WriterMessage>, requests: RequestQueue) -> Self {
        Self {
            channel,
            spin: os::SpinWait::default(),
            appends: VecDeque::new(),
            requests,
            others: VecDeque::new(),
            has_new_requests: false,
            is_closed: false,
            received: 0,
        }
    }

    /// Waits up to `wait_max` for a message, then receives any others that are queued.
    pub(super) fn wait(&mut self, wait_max: Duration) {
        // Skip the call if there is no time to wait, because even then the channel would yield the
        // processor.
        if !self.has_received_work() && !self.is_closed && !wait_max.is_zero() {
            match self.spin.receive(&self.channel, self.requests.until_overdue().min(wait_max)) {
                Ok(message) => self.sort(message),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => self.is_closed = true,
            }
        }
        self.receive();
    }

    /// Receives queued messages without blocking.
    pub(super) fn receive(&mut self) {
        for _ in 0..MESSAGES_PER_TURN {
            if self.is_closed {
                return;
            }
            let Ok(message) = self.channel.try_recv() else { return };
            self.sort(message);
        }
    }

    fn sort(&mut self, message: WriterMessage) {
        self.received += 1;
        match message {
            WriterMessage::AppendBatch(append) => self.appends.push_back(append),
            WriterMessage::Run(request) => {
                self.requests.push(request);
                self.has_new_requests = true;
            }
            WriterMessage::Stop => self.is_closed = true,
            other => self.others.push_back(other),
        }
    }

    /// The appends that are not written to the log yet.
    pub(super) fn appends(&mut self) -> &mut VecDeque<AppendBatch> {
        &mut self.appends
    }

    pub(super) fn requests(&self) -> &RequestQueue {
        &self.requests
    }

    pub(super) fn requests_mut(&mut self) -> &mut RequestQueue {
        &mut self.requests
    }

    /// Records that the writer is about to try the queued requests, so that it may sleep afterwards
    /// even if they cannot run yet.
    pub(super) fn note_requests_seen(&mut self) {
        self.has_new_requests = false;
    }

    pub(super) fn has_database_messages(&self) -> bool {
        !self.others.is_empty()
    }

    /// Takes the first message that needs the database and satisfies `is_wanted`.
    pub(super) fn take_database_message(
        &mut self,
        is_wanted: impl Fn(&WriterMessage) -> bool,
    ) -> Option<WriterMessage> {
        let position = self.others.iter().position(is_wanted)?;
        self.others.remove(position)
    }

    fn has_received_work(&self) -> bool {
        !self.appends.is_empty() || !self.others.is_empty() || self.has_new_requests
    }

    pub(super) fn has_unreceived(&self) -> bool {
        !self.channel.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_received_work() || self.has_unreceived()
    }

    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Whether nothing waits for the writer, and no message has arrived since `received` returned
    /// this count. An append counts even if it is saved, because its entries are not applied yet.
    pub(super) fn is_idle_since(&self, received: u64) -> bool {
        self.received == received && !self.has_work() && self.requests.waiting().is_empty()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether all messages are handled and no more will arrive.
    pub(super) fn is_drained(&self) -> bool {
        self.is_closed && self.appends.is_empty() && self.others.is_empty()
    }
}
