//! Receives the writer thread's messages, and saves entries and votes to the Raft log.
//!
//! `LogSaver` sorts the incoming messages into queues, and combines all queued appends into one
//! write and one sync. If an append fails for lack of disk space, the Raft core is notified, and
//! the appends that it issued before it knew of the failure are dropped too.
//!
//! A statement may take minutes, and votes, appends and acknowledgements must not wait for it.
//! SQLite therefore calls back into this module between instructions (`engine::run::meanwhile`), on
//! the writer thread, to write the log. Messages that need the database wait until the statement
//! ends, except for requests for a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::entry_bodies::EntryBodies;
use super::pending::UnappliedEntries;
use super::sync_latency::SyncLatency;
use crate::common::disk::pacing;
use crate::common::stats::{self, Stat};
use crate::common::{memory, os};
use crate::node::bodies::discard;
use crate::node::consensus::EventSender;
use crate::node::messages::{AppendBatch, ConsensusEvent, LeaderSnapshot, WriterMessage};
use crate::node::proposals::{NewEntry, WriterRequest};
use crate::node::shared::SharedState;
use crate::replication::command::{Command, Work};
use crate::replication::raft::{EntryId, EntryKind, Index};
use crate::replication::storage::{Entry, Log, LogError, Options};

/// Limit on the messages received at a time. The consensus thread already combines proposals into
/// few messages.
const MESSAGES_PER_TURN: usize = 64;

/// Bytes of entries read from the log at a time.
const REPLAY_BYTES: usize = 4 << 20;

/// Interval between log writes during a statement. A shorter one would cause needless syncs, and a
/// longer one would delay elections.
const SAVE_MEANWHILE_AFTER: Duration = Duration::from_millis(50);

/// How far ahead the log is zero-filled on a slow device. Batches are larger on such a device, and
/// a sync that extends the file takes twice as long.
const SLOW_AHEAD_BYTES: u64 = 512 << 10;

/// Owns the log and the writer's queues.
pub(super) struct LogSaver {
    pub(super) log: Log,
    /// Saved entries that are not applied yet.
    pub(super) pending: UnappliedEntries,
    /// All entries up to this index may be applied.
    pub(super) commit: Index,
    pub(super) bodies: EntryBodies,
    /// Bytes appended since free space was last measured.
    pub(super) unmeasured_bytes: u64,
    pub(super) messages: Receiver<WriterMessage>,
    spin: os::SpinWait,
    /// The appends that have been received, but not written to the log yet.
    unsaved: VecDeque<AppendBatch>,
    /// Messages that need the database.
    pub(super) database_messages: VecDeque<WriterMessage>,
    /// Client requests waiting to run.
    pub(super) requests: VecDeque<WriterRequest>,
    /// Calls that continue an open transaction. They run before `requests`.
    pub(super) continuing: VecDeque<WriterRequest>,
    /// A request arrived since the writer last tried to run them, for example during a checkpoint.
    pub(super) has_new_requests: bool,
    /// The number of failed appends. Appends that the core issued before it knew of a failure are
    /// refused.
    failures: u64,
    /// The append that follows a snapshot that is being installed, with its claimed bodies. Once
    /// the snapshot is in place, the append must not be refused, or the core and the disk would
    /// disagree about the log.
    pub(super) installed: Option<(AppendBatch, Vec<(Index, String)>)>,
    /// When `save` last ran.
    saved_at: Instant,
    /// No more messages will arrive.
    is_over: bool,
    pub(super) shortage: DiskShortage,
    /// The size of the leader's entries that were refused, until there is space for them.
    pub(super) refused_bytes: Option<u64>,
    sync_latency: SyncLatency,
    events: EventSender,
    pub(super) shared: Arc<SharedState>,
}

/// Disk space failures that the writer has not handled yet.
#[derive(Debug, Default)]
pub(super) struct DiskShortage {
    /// The error from a log write that hit a full disk.
    pub(super) full_error: Option<LogError>,
    /// The size of that write, unless it contained only strong reads.
    pub(super) unsaved_bytes: Option<u64>,
    /// A leader's entries were refused because space is low.
    pub(super) has_refused: bool,
}

/// The content of one log write.
#[derive(Default)]
struct LogWrite {
    /// The number of the last `Ready` in this write. 0 if there is nothing to save.
    number: u64,
    /// The commit index once the batch is durable.
    commit: Index,
    /// The last index that stays intact if the write fails.
    common: Index,
    entries: Vec<NewEntry>,
    /// The detached bodies (large payloads outside the log) that were claimed for `entries`.
    bodies: Vec<(Index, String)>,
    /// A leader's database was installed just before this batch.
    follows_install: bool,
    /// The consensus thread must be woken after the sync.
    wakes_consensus: bool,
}

impl LogSaver {
    pub(super) fn new(
        log: Log,
        commit: Index,
        bodies: EntryBodies,
        messages: Receiver<WriterMessage>,
        (events, shared): (EventSender, Arc<SharedState>),
    ) -> Self {
        Self {
            log,
            pending: UnappliedEntries::default(),
            commit,
            bodies,
            unmeasured_bytes: 0,
            messages,
            spin: os::SpinWait::default(),
            unsaved: VecDeque::new(),
            database_messages: VecDeque::new(),
            requests: VecDeque::new(),
            continuing: VecDeque::new(),
            has_new_requests: false,
            failures: 0,
            installed: None,
            saved_at: os::now(),
            is_over: false,
            shortage: DiskShortage::default(),
            refused_bytes: None,
            sync_latency: SyncLatency::default(),
            events,
            shared,
        }
    }

    fn has_taken_work(&self) -> bool {
        !self.unsaved.is_empty() || !self.database_messages.is_empty() || self.has_new_requests
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_taken_work() || !self.messages.is_empty()
    }

    /// Waits up to `wait_max` for a message, then receives any others that are queued.
    pub(super) fn await_messages(&mut self, wait_max: Duration) {
        // Skip the call if there is no time to wait, because even then the channel would yield the
        // processor.
        if !self.has_taken_work() && !self.is_over && !wait_max.is_zero() {
            match self.spin.receive(&self.messages, self.until_overdue().min(wait_max)) {
                Ok(message) => self.enqueue(message),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => self.is_over = true,
            }
        }
        self.take_messages();
    }

    /// Receives queued messages without blocking.
    pub(super) fn take_messages(&mut self) {
        for _ in 0..MESSAGES_PER_TURN {
            if self.is_over {
                return;
            }
            let Ok(message) = self.messages.try_recv() else { return };
            self.enqueue(message);
        }
    }

    fn enqueue(&mut self, message: WriterMessage) {
        match message {
            WriterMessage::AppendBatch(append) => self.unsaved.push_back(append),
            WriterMessage::Run(request) => {
                self.queue_of(&request).push_back(request);
                self.has_new_requests = true;
            }
            WriterMessage::Stop => self.is_over = true,
            other => self.database_messages.push_back(other),
        }
    }

    pub(super) fn queue_of(&mut self, request: &WriterRequest) -> &mut VecDeque<WriterRequest> {
        if request.continues() { &mut self.continuing } else { &mut self.requests }
    }

    /// Whether all messages are handled and no more will arrive.
    pub(super) fn is_over(&self) -> bool {
        self.is_over && self.unsaved.is_empty() && self.database_messages.is_empty()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_over
    }

    /// Saves new entries while a statement runs. Called by SQLite.
    pub(super) fn save_meanwhile(&mut self) {
        if os::since(self.saved_at) >= SAVE_MEANWHILE_AFTER {
            self.take_messages();
            self.save(false);
            self.drop_overdue();
        }
    }

    /// Saves the queued appends with one write and one sync. Stops at an append that installs a
    /// snapshot. If `can_install`, returns that snapshot, and the caller must install it and call
    /// this again.
    pub(super) fn save(&mut self, can_install: bool) -> Option<LeaderSnapshot> {
        let mut batch = self.begin();
        if let Some((append, bodies)) = self.installed.take() {
            batch.follows_install = true;
            self.gather(append, bodies, &mut batch);
            // Later appends get a write of their own, which may fail on a full disk.
            self.finish(batch);
            batch = self.begin();
        }
        let mut install = None;
        while let Some(mut append) = self.unsaved.pop_front() {
            if append.install.is_some() {
                if !can_install {
                    self.unsaved.push_front(append);
                    break;
                }
                // If this write fails, the leader sends the snapshot again.
                self.finish(batch);
                batch = self.begin();
            }
            if append.failures < self.failures {
                self.drop_append(append, "the disk was full when this was to be written");
                continue;
            }
            let refused_bytes =
                received_bytes(&append).filter(|bytes| self.lacks_space_for(*bytes));
            let lacks_space = refused_bytes.is_some();
            let (bodies, reason) = if lacks_space {
                (self.shortage.has_refused, self.refused_bytes) = (true, refused_bytes);
                stats::add(Stat::LogRefusedForRoom, 1);
                (None, "there is no free space on the disk")
            } else {
                (self.claim_bodies(&append), "a file that it needs is not here")
            };
            let Some(bodies) = bodies else {
                self.finish(batch);
                self.refuse_append(append, reason);
                if !lacks_space {
                    // An earlier load of the same file has consumed the body.
                    self.send_event(ConsensusEvent::AppendWanted);
                }
                batch = self.begin();
                continue;
            };
            install = append.install.take();
            if install.is_some() {
                self.installed = Some((append, bodies));
                break;
            }
            self.gather(append, bodies, &mut batch);
        }
        self.finish(batch);
        self.saved_at = os::now();
        install
    }

    fn begin(&mut self) -> LogWrite {
        LogWrite { commit: self.commit, common: self.log.last().index, ..LogWrite::default() }
    }

    /// Writes and syncs `batch`, or only adopts its commit index if it has nothing to save.
    fn finish(&mut self, batch: LogWrite) {
        if batch.number > 0 {
            self.sync(batch);
        } else {
            self.commit = batch.commit;
        }
    }

    /// Adds an append to the next log write.
    fn gather(&mut self, append: AppendBatch, bodies: Vec<(Index, String)>, batch: &mut LogWrite) {
        if let Some(hard_state) = append.hard_state {
            self.log.set_hard_state(&hard_state);
            batch.wakes_consensus = true;
        }
        for new in append.entries {
            let index = new.entry.id.index;
            if index <= self.log.last().index {
                self.replace_from(index, batch);
            }
            self.log.append(&new.entry);
            // Wake the consensus thread only if the core or a peer waits for this entry.
            batch.wakes_consensus |= !new.is_local
                || new.entry.kind != EntryKind::Command
                || index > append.commit_once_durable;
            batch.entries.push(new);
        }
        batch.bodies.extend(bodies);
        let reach = append.commit_once_durable.min(self.log.last().index);
        batch.commit = batch.commit.max(append.commit).max(reach);
        batch.number = batch.number.max(append.number);
    }

    /// Drops entries that conflict with the leader's. Other nodes may still commit them.
    fn replace_from(&mut self, index: Index, batch: &mut LogWrite) {
        self.log.truncate_from(index);
        batch.common = batch.common.min(index - 1);
        let saved = self.pending.split_off(index);
        let kept = batch.entries.iter().position(|new| new.entry.id.index >= index);
        let unsaved = kept.map_or_default(|from| batch.entries.split_off(from));
        for new in saved.into_iter().chain(unsaved) {
            new.give_up(&self.shared, "another leader took over; the outcome is unknown");
        }
        self.bodies.forget_from(index);
        for (_, sha256) in batch.bodies.extract_if(.., |(entry_index, _)| *entry_index >= index) {
            self.bodies.body_refs.release(&sha256);
        }
    }

    /// Syncs the log and publishes how long that takes.
    fn timed_sync(&mut self) -> Result<(), LogError> {
        let (shared, sync_latency) = (&self.shared, &mut self.sync_latency);
        let started = os::now();
        let mut began = started;
        let mut on_step = || {
            let now = os::now();
            sync_latency.record(now.saturating_duration_since(began), now);
            began = now;
        };
        let synced = self.log.sync_by_steps(&mut on_step);
        on_step();
        if synced.is_ok() {
            stats::latency::LOG_SYNCS.record(began.saturating_duration_since(started));
        }
        shared.writer.longest_sync.set(sync_latency.longest);
        shared.writer.usual_sync.set(sync_latency.usual);
        synced
    }

    /// Syncs the log, then caches the entries and publishes the progress. If the disk is full,
    /// refuses the entries and notifies the Raft core. Any other error ends the process.
    fn sync(&mut self, batch: LogWrite) {
        let bytes: u64 = batch.entries.iter().map(|new| new.entry.body.len() as u64).sum();
        let usual = Options::default().ahead_bytes;
        self.log.set_ahead_bytes(if pacing::is_slow() { SLOW_AHEAD_BYTES } else { usual });
        match pacing::log_sync(bytes, || self.timed_sync()) {
            Ok(()) => {
                stats::add(Stat::LogSyncs, 1);
                stats::add(Stat::LogEntries, batch.entries.len() as u64);
                stats::add(Stat::LogBytes, bytes);
                self.unmeasured_bytes += bytes;
                self.bodies.register(batch.bodies);
                self.pending.push(batch.entries);
                self.commit = batch.commit;
                self.shared.writer.set_saved(batch.number);
                if batch.wakes_consensus || batch.follows_install {
                    self.send_event(ConsensusEvent::Saved);
                }
            }
            Err(error @ LogError::Full { .. }) if batch.follows_install => {
                os::die_of_disk(&format!(
                    "{error}, after installing the leader's database; the next start resumes from it"
                ))
            }
            Err(error @ LogError::Full { .. }) => {
                self.failures += 1;
                let text = error.to_string();
                let only_reads = !batch.entries.is_empty() && batch.entries.iter().all(is_read);
                self.shortage.unsaved_bytes = (!only_reads).then_some(bytes);
                for new in batch.entries {
                    new.refuse(&self.shared, &text);
                }
                for (_, sha256) in batch.bodies {
                    self.bodies.body_refs.release(&sha256);
                }
                let index = batch.common;
                let term = self.log.term_at(index).unwrap_or_default();
                self.send_event(ConsensusEvent::AppendFailed { last: EntryId { term, index } });
                self.shortage.full_error = Some(error);
            }
            Err(error) => os::die_of_disk(&format!("{error}; what the disk holds is unknown")),
        }
    }

    /// Takes at least one committed entry from `next` on, reading the log if it is not cached.
    pub(super) fn take_run(&mut self, next: Index, entries_max: usize) -> VecDeque<NewEntry> {
        if self.pending.lacks(next) {
            self.pending.put_back(or_die(self.log.entries(next, memory::scaled(REPLAY_BYTES))));
        }
        let run = self.pending.take_run(next, self.commit, entries_max);
        if run.is_empty() {
            os::die("a committed entry is neither in memory nor in the log: cannot go on");
        }
        run
    }

    /// Returns an unknown outcome to the callers of all uncommitted entries.
    pub(super) fn give_up_waiting(&mut self) {
        for new in self.pending.entries_after(self.commit) {
            let reason = "leadership was lost before it was committed; the outcome is unknown";
            new.stop_waiting(reason);
        }
    }

    /// Lets the leader resend the refused entries, if there is now space for them.
    pub(super) fn request_resend_if_space(&mut self) {
        if self.refused_bytes.is_some_and(|bytes| !self.lacks_space_for(bytes)) {
            self.refused_bytes = None;
            self.send_event(ConsensusEvent::AppendWanted);
        }
    }

    fn lacks_space_for(&self, bytes: u64) -> bool {
        self.shared
            .writer
            .disk_space_without_undo()
            .lacks_space_to_follow(bytes + self.unmeasured_bytes)
    }

    /// Acquires references to the entries' detached bodies, so that their uploaders can release
    /// them. Returns `None` if a body is missing. The append must then be refused, because a node
    /// that has an entry must also have its body.
    fn claim_bodies(&self, append: &AppendBatch) -> Option<Vec<(Index, String)>> {
        let mut claimed: Vec<(Index, String)> = Vec::new();
        for Entry { id, kind, body } in append.entries.iter().map(|new| &new.entry) {
            if *kind != EntryKind::Command {
                continue;
            }
            let body_hash = Command::body_named_by(body).unwrap_or_else(|error| {
                os::die(&format!("entry {} cannot be read: {error}", id.index))
            });
            let Some(sha256) = body_hash else { continue };
            if !self.bodies.claim(&sha256) {
                claimed.iter().for_each(|(_, sha256)| self.bodies.body_refs.release(sha256));
                return None;
            }
            claimed.push((id.index, sha256));
        }
        Some(claimed)
    }

    /// Fails the entries of an append that will not be written, and deletes its snapshot.
    fn drop_append(&self, append: AppendBatch, reason: &str) {
        for new in append.entries {
            new.refuse(&self.shared, reason);
        }
        if let Some(install) = append.install {
            discard(&install.file);
        }
    }

    /// Refuses an append as if the disk were full. The core is notified, and the sender retries.
    fn refuse_append(&mut self, append: AppendBatch, reason: &str) {
        self.failures += 1;
        self.drop_append(append, reason);
        let last = self.log.last();
        self.send_event(ConsensusEvent::AppendFailed { last });
    }

    /// Refuses the snapshot that `save` has returned, which must not have changed the database.
    pub(super) fn refuse_install(&mut self) {
        let (append, bodies) = self.installed.take().expect("`save` has returned a snapshot");
        for (_, sha256) in bodies {
            self.bodies.body_refs.release(&sha256);
        }
        self.refuse_append(append, "there is no free space on the disk");
    }

    pub(super) fn send_event(&self, event: ConsensusEvent) {
        self.events.send(event);
    }
}

/// Returns the size of the writes received from a leader, which are refused when disk space is low,
/// or `None` if there are none. This node's own entries were already admitted, and votes, locks,
/// settings and other entries are small and essential.
fn received_bytes(append: &AppendBatch) -> Option<u64> {
    let received = append.entries.iter().filter(|new| !new.is_local);
    let commands = received.filter_map(|new| new.entry.command());
    let writes = commands.filter(|body| !Command::is_state_change(body));
    writes.map(|body| body.len() as u64).reduce(u64::saturating_add)
}

fn is_read(new: &NewEntry) -> bool {
    matches!(new.entry.command().map(Command::decode), Some(Ok(Command { work: Work::Read, .. })))
}

/// Exits the process on an error from the log, because only a restart can determine what the disk
/// holds.
pub(super) fn or_die<T>(result: Result<T, impl ToString>) -> T {
    result.unwrap_or_else(|error| os::die_of_disk(&error.to_string()))
}
