//! The thread of a peer's bulk connection. It sends the leader's appends, snapshots and detached
//! bodies (files that log entries refer to by SHA-256), while heartbeats use a separate connection.
//!
//! Snapshots and bodies are sent in pieces, so they delay an append by at most one piece. If an
//! append refers to a body that the peer does not have, the peer requests the body, and the append
//! is sent again after the transfer.
//!
//! A large entry that was lost in transit is resent like a body, in resumable pieces.

use std::sync::Arc;
use std::time::Instant;

use sha2::{Digest as _, Sha256};

use super::contents::{Digest, FrameContents};
use super::exchange::{PeerConnection, PeerReply, PeerRequestError};
use super::limits::{
    APPEND_BYTES_MAX, BULK_PAUSE, BULK_PAUSE_MAX, ENTRY_BYTES_WHOLE, LOG_WAIT_MAX, LOG_WAIT_STEP,
};
use super::links::MESSAGE_PATH;
use super::peer::{Bulk, Lane, QueuedAppend, QueuedSnapshot};
use super::sending::{AdaptiveSize, BodyStep, BodyUpload, SnapshotStep, SnapshotUpload};
use crate::common::stats::{self, Stat};
use crate::common::util::hex;
use crate::common::{memory, os};
use crate::replication::command::Command;
use crate::replication::raft::{Append, EntryId, Index};
use crate::replication::storage::{Entry, ReadError, Reader};

/// The approximate size of an entry without its body. The log's reader uses the same value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Runs the send loop until the peer is removed or the transport stops.
pub(super) fn run(connection: PeerConnection) {
    let request_size =
        AdaptiveSize::new(memory::scaled(APPEND_BYTES_MAX), memory::scaled(APPEND_BYTES_MAX));
    let (body_upload, snapshot_upload, lost, large_entry) = (None, None, None, None);
    BulkSender {
        connection,
        failures: 0,
        body_upload,
        snapshot_upload,
        request_size,
        lost,
        large_entry,
    }
    .run();
}

struct BulkSender {
    connection: PeerConnection,
    /// The number of consecutive failures, for the backoff.
    failures: u32,
    /// The body transfer in progress.
    body_upload: Option<BodyUpload>,
    /// The snapshot transfer in progress. A newly queued snapshot resumes it, even in a later term,
    /// because a snapshot holds only committed entries.
    snapshot_upload: Option<SnapshotUpload>,
    /// The size limit for the next append.
    request_size: AdaptiveSize,
    /// A large entry whose last append was lost.
    lost: Option<EntryId>,
    /// The hash and body of the entry that is being sent in pieces.
    large_entry: Option<(Digest, Arc<[u8]>)>,
}

impl BulkSender {
    fn run(&mut self) {
        loop {
            let has_transfer = self.body_upload.is_some() || self.snapshot_upload.is_some();
            match self.connection.peer.next_bulk(has_transfer) {
                Bulk::Append(queued) => self.append(queued),
                Bulk::Body(sha256) => self.send_body_piece(&sha256),
                Bulk::Snapshot(queued) => self.send_snapshot(queued),
                Bulk::Idle => {
                    self.body_upload = None;
                    self.snapshot_upload = None;
                }
                Bulk::Stop => return,
            }
        }
    }

    fn append(&mut self, mut queued: QueuedAppend) {
        let contents = self.gather(&mut queued).ok_or(PeerRequestError::Lost);
        let reply = contents.and_then(|contents| self.send_append(&queued, &contents));
        match &reply {
            Ok(_) => self.failures = 0,
            Err(_) => self.back_off(),
        }
        let PeerConnection { shared, peer, .. } = &self.connection;
        if peer.is_stopping() {
            return;
        }
        peer.append_ended();
        if let Ok(PeerReply::Message(message, tag)) = reply {
            shared.events.received(&peer.id, message, tag);
        }
        shared.events.append_ended(&peer.id);
    }

    /// Builds an append's contents. Returns `None` if its entries are unavailable or the append was
    /// withdrawn.
    fn gather(&self, queued: &mut QueuedAppend) -> Option<FrameContents<'static>> {
        let shared = &self.connection.shared;
        let recent = std::mem::take(&mut queued.recent);
        let Append { prev, commit, round, .. } = queued.append;
        let entries = gather(&shared.log, &queued.append, recent, self.request_size.bytes())?;
        // Check the epoch after reading. It is incremented before the log can be truncated, so if
        // it is unchanged, no truncation affected the read.
        let is_current = queued.epoch == shared.epoch();
        is_current.then_some(FrameContents::Append { prev, commit, round, entries })
    }

    /// Sends an append in one request, or in pieces if its large entry was lost before.
    fn send_append(
        &mut self,
        queued: &QueuedAppend,
        contents: &FrameContents<'_>,
    ) -> Result<PeerReply, PeerRequestError> {
        if let Some(in_pieces) = self.as_large_append(contents) {
            let reply = self.deliver(queued, &in_pieces);
            self.large_entry = None;
            return reply;
        }
        let reply = self.deliver(queued, contents);
        let is_large = contents.entry_bytes() > ENTRY_BYTES_WHOLE;
        self.lost = match (contents, &reply) {
            (FrameContents::Append { entries, .. }, Err(PeerRequestError::Lost)) if is_large => {
                entries.first().map(|entry| entry.id)
            }
            _ => None,
        };
        reply
    }

    /// Builds a `LargeAppend` if the append's only entry was lost before.
    fn as_large_append(&mut self, contents: &FrameContents<'_>) -> Option<FrameContents<'static>> {
        let FrameContents::Append { prev, commit, round, entries } = contents else { return None };
        let [entry] = &entries[..] else { return None };
        if self.lost != Some(entry.id) {
            return None;
        }
        let sha256: Digest = Sha256::digest(&entry.body).into();
        self.large_entry = Some((sha256, Arc::clone(&entry.body)));
        let (term, kind) = (entry.id.term, entry.kind);
        let (prev, commit, round) = (*prev, *commit, *round);
        Some(FrameContents::LargeAppend { prev, commit, round, term, kind, sha256 })
    }

    /// Sends an append. If the peer needs a body first, transfers the body and sends the append
    /// again.
    fn deliver(
        &mut self,
        queued: &QueuedAppend,
        contents: &FrameContents<'_>,
    ) -> Result<PeerReply, PeerRequestError> {
        let envelope = self.connection.envelope(queued.append.term, queued.membership_index);
        let mut sent_body = None;
        loop {
            self.connection.peer.count(|counters| counters.appends += 1);
            stats::add(Stat::TransportAppendsSent, 1);
            let began = Instant::now();
            let reply =
                self.connection.exchange(MESSAGE_PATH, &envelope, contents, Some(queued.tag));
            self.request_size.record_result(&reply, contents.entry_bytes(), began);
            match reply? {
                PeerReply::BodyNeeded(sha256) if sent_body.as_ref() != Some(&sha256) => {
                    self.send_whole_body(&sha256, queued.epoch, contents)?;
                    sent_body = Some(sha256);
                }
                PeerReply::BodyNeeded(_) => return Err(PeerRequestError::Lost),
                reply => return Ok(reply),
            }
        }
    }

    /// Transfers the whole body that an append needs.
    fn send_whole_body(
        &mut self,
        sha256: &str,
        epoch: u64,
        contents: &FrameContents<'_>,
    ) -> Result<(), PeerRequestError> {
        loop {
            let is_cancelled =
                epoch != self.connection.shared.epoch() || self.connection.peer.is_stopping();
            match self.step(sha256) {
                _ if is_cancelled => return Err(PeerRequestError::Lost),
                BodyStep::Held => return Ok(()),
                BodyStep::Continue => {}
                BodyStep::Failed | BodyStep::NoSpace => return Err(PeerRequestError::Lost),
                BodyStep::Impossible => {
                    let needs_body = |entry: &&Entry| {
                        Command::body_named_by(&entry.body)
                            .is_ok_and(|name| name.as_deref() == Some(sha256))
                    };
                    if let FrameContents::Append { entries, commit, .. } = contents
                        && let Some(Entry { id, .. }) = entries.iter().find(needs_body)
                        && id.index <= *commit
                    {
                        self.connection.shared.log.report_unreadable(id.index..=id.index);
                    }
                    return Err(PeerRequestError::Lost);
                }
            }
        }
    }

    /// Sends one piece of a queued body.
    fn send_body_piece(&mut self, sha256: &str) {
        match self.step(sha256) {
            BodyStep::Continue => self.failures = 0,
            BodyStep::Failed => self.back_off(),
            BodyStep::NoSpace => {
                let PeerConnection { shared, peer, .. } = &self.connection;
                if !peer.is_stopping() {
                    shared.events.body_refused(&peer.id, sha256);
                }
                self.back_off();
            }
            BodyStep::Impossible => self.connection.peer.withdraw_body(sha256),
            BodyStep::Held => {
                self.failures = 0;
                let PeerConnection { shared, peer, .. } = &self.connection;
                let is_wanted = peer.is_body_wanted(sha256) && !peer.is_stopping();
                peer.withdraw_body(sha256);
                if is_wanted {
                    shared.events.body_held(&peer.id, sha256);
                }
            }
        }
    }

    /// Performs one step of the transfer of this body, opening the body first if necessary.
    fn step(&mut self, sha256: &str) -> BodyStep {
        let body_upload = self.body_upload.take().filter(|body_upload| body_upload.is_for(sha256));
        let mut body_upload = match body_upload.map_or_else(|| self.open(sha256), Ok) {
            Ok(body_upload) => body_upload,
            Err(step) => return step,
        };
        let step = body_upload.step(&mut self.connection);
        if matches!(step, BodyStep::Continue | BodyStep::Failed | BodyStep::NoSpace) {
            self.body_upload = Some(body_upload);
        }
        step
    }

    fn open(&self, sha256: &str) -> Result<BodyUpload, BodyStep> {
        if let Some((digest, body)) = &self.large_entry
            && hex::encode(digest) == sha256
        {
            return Ok(BodyUpload::for_entry(*digest, Arc::clone(body)));
        }
        let opened = BodyUpload::open(&*self.connection.shared.bodies, sha256);
        opened.map_err(|error| {
            log::warn!("cannot send body {sha256} to {}: {error}", self.connection.peer.id);
            if error.kind() == std::io::ErrorKind::NotFound {
                BodyStep::Impossible
            } else {
                BodyStep::Failed
            }
        })
    }

    /// Performs one step of the snapshot transfer.
    fn send_snapshot(&mut self, queued: QueuedSnapshot) {
        // No body is queued, so close any open body, which could keep a deleted file's disk space
        // in use.
        self.body_upload = None;
        let PeerConnection { shared, peer, .. } = &self.connection;
        let open = || SnapshotUpload::open(&*shared.source, &peer.id);
        let mut snapshot_upload = match self.snapshot_upload.take().map_or_else(open, Ok) {
            Ok(snapshot_upload) => snapshot_upload,
            Err(error) => {
                log::warn!("cannot open a snapshot for {}: {error}", peer.id);
                self.back_off();
                return self.snapshot_ended(queued, None);
            }
        };
        match snapshot_upload.step(&mut self.connection, queued) {
            SnapshotStep::Continue => {
                self.failures = 0;
                self.snapshot_upload = Some(snapshot_upload);
            }
            SnapshotStep::Stuck => {
                self.snapshot_upload = Some(snapshot_upload);
                self.back_off();
            }
            SnapshotStep::Failed => {
                drop(snapshot_upload);
                self.back_off();
                self.snapshot_ended(queued, None);
            }
            SnapshotStep::Sent(last, reply) => {
                drop(snapshot_upload);
                self.failures = 0;
                stats::add(Stat::TransportSnapshotsSent, 1);
                self.snapshot_ended(queued, Some((last, reply)));
            }
        }
    }

    fn snapshot_ended(&self, queued: QueuedSnapshot, sent: Option<(EntryId, PeerReply)>) {
        let PeerConnection { shared, peer, .. } = &self.connection;
        if !peer.snapshot_ended(queued) || peer.is_stopping() {
            return;
        }
        shared.events.snapshot_ended(&peer.id, sent.as_ref().map(|(last, _)| *last));
        if let Some((_, PeerReply::Message(message, tag))) = sent {
            shared.events.received(&peer.id, message, tag);
        }
    }

    fn back_off(&mut self) {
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
    let mut builder =
        AppendBuilder { append, last: append.prev, entries: Vec::new(), bytes: 0, bytes_max };
    builder.extend(recent)?;
    let next = builder.last.index + 1;
    if next <= append.last && builder.bytes < bytes_max {
        builder.extend(read(log, next, bytes_max - builder.bytes)?)?;
    }
    let is_empty = builder.entries.is_empty() && first <= append.last;
    (!is_empty).then_some(builder.entries)
}

/// Collects entries and checks that they can be consecutive in the log of the append's leader.
struct AppendBuilder<'a> {
    append: &'a Append,
    last: EntryId,
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl AppendBuilder<'_> {
    /// Adds entries until one is beyond the append's range or does not fit. Returns `None` if an
    /// entry has an impossible index or term.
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
