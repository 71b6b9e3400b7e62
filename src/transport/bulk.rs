//! The thread of a peer's bulk connection. It sends appends, detached bodies and snapshots.
//!
//! Transfers go in pieces, so they delay an append by at most one piece. If an append refers to a
//! body that the peer lacks, the peer asks for it and the append waits.
//!
//! A large entry that was lost in transit is resent like a body, in resumable pieces. A peer of an
//! older release refuses that and gets the entry in one request.

use std::sync::Arc;
use std::time::Instant;

use sha2::{Digest as _, Sha256};

use super::contents::{Contents, Digest};
use super::exchange::{Connection, Reply, Trouble};
use super::limits::{
    APPEND_BYTES_MAX, BULK_PAUSE, BULK_PAUSE_MAX, ENTRY_BYTES_WHOLE, LOG_WAIT_MAX, LOG_WAIT_STEP,
};
use super::links::MESSAGE_PATH;
use super::peer::{AppendOrder, Bulk, Lane, SnapshotOrder};
use super::receiving::MALFORMED;
use super::sending::{Handing, Pace, Progress, Sending, Step};
use crate::command::Command;
use crate::raft::{Append, EntryId, Index};
use crate::stats::{self, Stat};
use crate::storage::{Entry, ReadError, Reader};
use crate::{hex, memory, os};

/// The approximate size of an entry without its body. The log's reader uses the same value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Runs the send loop until the peer is removed or the transport stops.
pub(super) fn run(connection: Connection) {
    let pace = Pace::new(memory::scaled(APPEND_BYTES_MAX), memory::scaled(APPEND_BYTES_MAX));
    let (handing, sending, lost, lent) = (None, None, None, None);
    Sender { connection, failures: 0, handing, sending, pace, lost, lent }.run();
}

struct Sender {
    connection: Connection,
    /// Failures in a row.
    failures: u32,
    /// The body transfer in progress.
    handing: Option<Handing>,
    /// The snapshot transfer in progress. A new order resumes it, even in a later term, because a
    /// snapshot holds only committed entries.
    sending: Option<Sending>,
    /// The size limit for the next append.
    pace: Pace,
    /// A large entry whose last append was lost.
    lost: Option<EntryId>,
    /// The hash and body of the entry that is being sent in pieces.
    lent: Option<(Digest, Arc<[u8]>)>,
}

impl Sender {
    fn run(&mut self) {
        loop {
            let holds_open = self.handing.is_some() || self.sending.is_some();
            match self.connection.peer.next_bulk(holds_open) {
                Bulk::Append(order) => self.append(order),
                Bulk::Body(sha256) => self.hand_on(&sha256),
                Bulk::Snapshot(order) => self.send_state(order),
                Bulk::Idle => {
                    self.handing = None;
                    self.sending = None;
                }
                Bulk::Stop => return,
            }
        }
    }

    fn append(&mut self, mut order: AppendOrder) {
        let contents = self.gather(&mut order).ok_or(Trouble::Lost);
        let reply = contents.and_then(|contents| self.deliver_somehow(&order, &contents));
        match &reply {
            Ok(_) => self.failures = 0,
            Err(_) => self.rest(),
        }
        let Connection { shared, peer, .. } = &self.connection;
        if peer.is_stopping() {
            return;
        }
        peer.append_ended();
        if let Ok(Reply::Message(answer)) = reply {
            shared.events.received(&peer.id, answer);
        }
        shared.events.append_ended(&peer.id);
    }

    /// Builds an append's contents; `None` if its entries are unavailable or it was withdrawn.
    fn gather(&self, order: &mut AppendOrder) -> Option<Contents<'static>> {
        let shared = &self.connection.shared;
        let recent = std::mem::take(&mut order.recent);
        let Append { prev, commit, round, .. } = order.append;
        let entries = gather(&shared.log, &order.append, recent, self.pace.bytes())?;
        // Check the epoch after reading. If it is unchanged, no truncation affected the read.
        let is_current = order.epoch == shared.epoch();
        is_current.then_some(Contents::Append { prev, commit, round, entries })
    }

    /// Sends an append in one request, or in pieces if its large entry was lost before.
    fn deliver_somehow(
        &mut self,
        order: &AppendOrder,
        contents: &Contents<'_>,
    ) -> Result<Reply, Trouble> {
        if let Some(in_pieces) = self.lend(contents) {
            let reply = self.deliver(order, &in_pieces);
            self.lent = None;
            if !matches!(reply, Err(Trouble::Refused(MALFORMED))) {
                return reply;
            }
        }
        let reply = self.deliver(order, contents);
        let is_large = contents.entry_bytes() > ENTRY_BYTES_WHOLE;
        self.lost = match (contents, &reply) {
            (Contents::Append { entries, .. }, Err(Trouble::Lost)) if is_large => {
                entries.first().map(|entry| entry.id)
            }
            _ => None,
        };
        reply
    }

    /// Builds a `LargeAppend` if the append's only entry was lost before.
    fn lend(&mut self, contents: &Contents<'_>) -> Option<Contents<'static>> {
        let Contents::Append { prev, commit, round, entries } = contents else { return None };
        let [entry] = &entries[..] else { return None };
        if self.lost != Some(entry.id) {
            return None;
        }
        let sha256: Digest = Sha256::digest(&entry.body).into();
        self.lent = Some((sha256, Arc::clone(&entry.body)));
        let (term, kind) = (entry.id.term, entry.kind);
        let (prev, commit, round) = (*prev, *commit, *round);
        Some(Contents::LargeAppend { prev, commit, round, term, kind, sha256 })
    }

    fn deliver(&mut self, order: &AppendOrder, contents: &Contents<'_>) -> Result<Reply, Trouble> {
        let envelope = self.connection.envelope(order.append.term, order.membership_index);
        let mut handed = None;
        loop {
            self.connection.peer.count(|figures| figures.appends += 1);
            stats::add(Stat::TransportAppendsSent, 1);
            let began = Instant::now();
            let reply = self.connection.exchange(MESSAGE_PATH, &envelope, contents);
            self.pace.note(&reply, contents.entry_bytes(), began);
            match reply? {
                Reply::BodyNeeded(sha256) if handed.as_ref() != Some(&sha256) => {
                    self.hand_over(&sha256, order.epoch, contents)?;
                    handed = Some(sha256);
                }
                Reply::BodyNeeded(_) => return Err(Trouble::Lost),
                reply => return Ok(reply),
            }
        }
    }

    /// Transfers the whole body that an append needs.
    fn hand_over(
        &mut self,
        sha256: &str,
        epoch: u64,
        contents: &Contents<'_>,
    ) -> Result<(), Trouble> {
        loop {
            let is_over =
                epoch != self.connection.shared.epoch() || self.connection.peer.is_stopping();
            match self.step(sha256) {
                _ if is_over => return Err(Trouble::Lost),
                Step::Held => return Ok(()),
                Step::Onwards => {}
                Step::Failed => return Err(Trouble::Lost),
                Step::Impossible => {
                    let names = |entry: &&Entry| {
                        Command::body_named_by(&entry.body)
                            .is_ok_and(|it| it.as_deref() == Some(sha256))
                    };
                    if let Contents::Append { entries, commit, .. } = contents
                        && let Some(Entry { id, .. }) = entries.iter().find(names)
                        && id.index <= *commit
                    {
                        self.connection.shared.log.note_unreadable(id.index..=id.index);
                    }
                    return Err(Trouble::Lost);
                }
            }
        }
    }

    /// Sends one piece of a queued body.
    fn hand_on(&mut self, sha256: &str) {
        match self.step(sha256) {
            Step::Onwards => self.failures = 0,
            Step::Failed => self.rest(),
            Step::Impossible => self.connection.peer.withdraw_body(sha256),
            Step::Held => {
                self.failures = 0;
                let Connection { shared, peer, .. } = &self.connection;
                let is_wanted = peer.is_body_wanted(sha256) && !peer.is_stopping();
                peer.withdraw_body(sha256);
                if is_wanted {
                    shared.events.body_held(&peer.id, sha256);
                }
            }
        }
    }

    fn step(&mut self, sha256: &str) -> Step {
        let handing = self.handing.take().filter(|handing| handing.is_of(sha256));
        let mut handing = match handing.map_or_else(|| self.open(sha256), Ok) {
            Ok(handing) => handing,
            Err(step) => return step,
        };
        let step = handing.step(&mut self.connection);
        if step == Step::Onwards || step == Step::Failed {
            self.handing = Some(handing);
        }
        step
    }

    fn open(&self, sha256: &str) -> Result<Handing, Step> {
        if let Some((digest, body)) = &self.lent
            && hex::encode(digest) == sha256
        {
            return Ok(Handing::of_entry(*digest, Arc::clone(body)));
        }
        let opened = Handing::open(&*self.connection.shared.bodies, sha256);
        opened.map_err(|error| {
            log::warn!("cannot send body {sha256} to {}: {error}", self.connection.peer.id);
            if error.kind() == std::io::ErrorKind::NotFound {
                Step::Impossible
            } else {
                Step::Failed
            }
        })
    }

    /// Performs one step of the snapshot transfer.
    fn send_state(&mut self, order: SnapshotOrder) {
        // No body is queued, and an open one would keep the space of a deleted file.
        self.handing = None;
        let Connection { shared, peer, .. } = &self.connection;
        let open = || Sending::open(&*shared.source, &peer.id);
        let mut sending = match self.sending.take().map_or_else(open, Ok) {
            Ok(sending) => sending,
            Err(error) => {
                log::warn!("cannot open a snapshot for {}: {error}", peer.id);
                self.rest();
                return self.state_ended(order, None);
            }
        };
        match sending.step(&mut self.connection, order) {
            Progress::Onwards => {
                self.failures = 0;
                self.sending = Some(sending);
            }
            Progress::Stuck => {
                self.sending = Some(sending);
                self.rest();
            }
            Progress::Failed => {
                drop(sending);
                self.rest();
                self.state_ended(order, None);
            }
            Progress::Sent(last, reply) => {
                drop(sending);
                self.failures = 0;
                stats::add(Stat::TransportSnapshotsSent, 1);
                self.state_ended(order, Some((last, reply)));
            }
        }
    }

    fn state_ended(&self, order: SnapshotOrder, sent: Option<(EntryId, Reply)>) {
        let Connection { shared, peer, .. } = &self.connection;
        if !peer.snapshot_ended(order) || peer.is_stopping() {
            return;
        }
        shared.events.snapshot_ended(&peer.id, sent.as_ref().map(|(last, _)| *last));
        if let Some((_, Reply::Message(answer))) = sent {
            shared.events.received(&peer.id, answer);
        }
    }

    fn rest(&mut self) {
        self.connection
            .peer
            .pause(Lane::Bulk, os::backoff(BULK_PAUSE, BULK_PAUSE_MAX, self.failures));
        self.failures = self.failures.saturating_add(1);
    }
}

/// Collects the entries after `append.prev`, up to `bytes_max` unless the first one is larger.
/// Returns `None` if they are unavailable.
pub(crate) fn gather(
    log: &Reader,
    append: &Append,
    recent: Vec<Entry>,
    bytes_max: usize,
) -> Option<Vec<Entry>> {
    let first = append.prev.index + 1;
    let mut chain = Chain { append, last: append.prev, entries: Vec::new(), bytes: 0, bytes_max };
    chain.extend(recent)?;
    let next = chain.last.index + 1;
    if next <= append.last && chain.bytes < bytes_max {
        chain.extend(read(log, next, bytes_max - chain.bytes)?)?;
    }
    let is_empty = chain.entries.is_empty() && first <= append.last;
    (!is_empty).then_some(chain.entries)
}

/// Collects entries and checks that they can be consecutive in the log of the append's leader.
struct Chain<'a> {
    append: &'a Append,
    last: EntryId,
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Chain<'_> {
    /// Adds entries until one is not wanted or does not fit. Returns `None` if one fails the check.
    fn extend(&mut self, entries: Vec<Entry>) -> Option<()> {
        let Append { term, last, .. } = *self.append;
        for entry in entries.into_iter().take_while(|entry| entry.id.index <= last) {
            let id = entry.id;
            if id.index != self.last.index + 1 || id.term < self.last.term || id.term > term {
                return None;
            }
            let bytes = entry.body.len() + ENTRY_OVERHEAD_BYTES;
            if !self.entries.is_empty() && self.bytes + bytes > self.bytes_max {
                break;
            }
            self.last = id;
            self.bytes += bytes;
            self.entries.push(entry);
        }
        Some(())
    }
}

/// Reads entries, waiting briefly if the log writer has not appended them yet.
fn read(log: &Reader, from: Index, bytes_max: usize) -> Option<Vec<Entry>> {
    let until = Instant::now() + LOG_WAIT_MAX;
    loop {
        match log.entries(from, bytes_max) {
            Ok(entries) if entries.is_empty() && Instant::now() < until => {
                std::thread::sleep(LOG_WAIT_STEP);
            }
            Ok(entries) => return Some(entries),
            Err(ReadError::Compacted { .. } | ReadError::Absent { .. }) => return None,
            Err(error @ (ReadError::Damaged { .. } | ReadError::Io { .. })) => {
                log::error!("an entry cannot be sent: {error}");
                return None;
            }
        }
    }
}
