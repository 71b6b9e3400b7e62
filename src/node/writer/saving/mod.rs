//! Saves entries and votes to the Raft log, and keeps the saved entries until they are applied.
//!
//! `LogSaver` combines all queued appends into one write and one sync. Only after that sync does
//! it tell the consensus thread that the entries are saved, or let the writer apply them.
//!
//! If an append fails for lack of disk space, the Raft core is notified, and the appends that it
//! issued before it knew of the failure are dropped too. Any other disk error ends the process.

mod compaction;
mod entry_bodies;
mod pending;
mod sync_latency;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use self::entry_bodies::{ChangesReader, EntryBodies};
use self::pending::UnappliedEntries;
use self::sync_latency::SyncLatency;
use super::inbox::Inbox;
use crate::common::disk::pacing;
use crate::common::stats::{self, Stat};
use crate::common::{memory, os};
use crate::node::bodies::discard;
use crate::node::consensus::EventSender;
use crate::node::messages::{AppendBatch, ConsensusEvent, LeaderSnapshot};
use crate::node::proposals::NewEntry;
use crate::node::shared::SharedState;
use crate::replication::command::{Command, Work};
use crate::replication::raft::{EntryId, EntryKind, Index};
use crate::replication::storage::{Entry, Log, LogError, Options};

/// Bytes of entries read from the log at a time.
const REPLAY_BYTES: usize = 4 << 20;

/// Interval between log writes during a statement. A shorter one would cause needless syncs, and a
/// longer one would delay elections.
const SAVE_MEANWHILE_AFTER: Duration = Duration::from_millis(50);

/// How far ahead the log is zero-filled on a slow device. Batches are larger on such a device, and
/// a sync that extends the file takes twice as long.
const SLOW_AHEAD_BYTES: u64 = 512 << 10;

/// The writing end of the Raft log.
pub(super) struct LogSaver {
    log: Log,
    /// Saved entries that are not applied yet.
    pending: UnappliedEntries,
    /// All entries up to this index may be applied.
    commit: Index,
    bodies: EntryBodies,
    /// Bytes appended since free space was last measured.
    unmeasured_bytes: u64,
    /// The number of failed appends. Appends that the core issued before it knew of a failure are
    /// refused.
    failures: u64,
    /// The append that follows a snapshot that is being installed, with its claimed bodies. Once
    /// the snapshot is in place, the append must not be refused, or the core and the disk would
    /// disagree about the log.
    installed: Option<(AppendBatch, Vec<(Index, String)>)>,
    /// When `save` last ran.
    saved_at: Instant,
    shortage: DiskShortage,
    /// The size of the leader's entries that were refused, until there is space for them.
    refused_bytes: Option<u64>,
    sync_latency: SyncLatency,
    events: EventSender,
    shared: Arc<SharedState>,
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
        events: EventSender,
        shared: Arc<SharedState>,
    ) -> Self {
        Self {
            log,
            pending: UnappliedEntries::default(),
            commit,
            bodies,
            unmeasured_bytes: 0,
            failures: 0,
            installed: None,
            saved_at: os::now(),
            shortage: DiskShortage::default(),
            refused_bytes: None,
            sync_latency: SyncLatency::default(),
            events,
            shared,
        }
    }

    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    /// The last entry that may be applied: it is committed, and synced in this log.
    pub(super) fn commit(&self) -> Index {
        self.commit
    }

    pub(super) fn bodies(&self) -> &EntryBodies {
        &self.bodies
    }

    pub(super) fn bodies_mut(&mut self) -> &mut EntryBodies {
        &mut self.bodies
    }

    /// Saves new entries and drops overdue requests during long work on the database. It is called
    /// thousands of times a second, and usually returns immediately.
    pub(super) fn save_meanwhile(&mut self, inbox: &mut Inbox) {
        if os::since(self.saved_at) >= SAVE_MEANWHILE_AFTER {
            inbox.receive();
            self.save(inbox.appends(), false);
            inbox.requests_mut().drop_overdue();
        }
    }

    /// Saves `appends` with one write and one sync. Stops at an append that installs a snapshot. If
    /// `can_install`, returns that snapshot, and the caller must install it and call this again.
    pub(super) fn save(
        &mut self,
        appends: &mut VecDeque<AppendBatch>,
        can_install: bool,
    ) -> Option<LeaderSnapshot> {
        let mut batch = self.begin();
        if let Some((append, bodies)) = self.installed.take() {
            batch.follows_install = true;
            self.gather(append, bodies, &mut batch);
            // Later appends get a write of their own, which may fail on a full disk.
            self.finish(batch);
            batch = self.begin();
        }
        let mut install = None;
        while let Some(mut append) = appends.pop_front() {
            if append.install.is_some() {
                if !can_install {
                    appends.push_front(append);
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
                    self.events.send(ConsensusEvent::AppendWanted);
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
            self.bodies.refs().release(&sha256);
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
                    self.events.send(ConsensusEvent::Saved);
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
                    self.bodies.refs().release(&sha256);
                }
                let index = batch.common;
                let term = self.log.term_at(index).unwrap_or_default();
                self.events.send(ConsensusEvent::AppendFailed { last: EntryId { term, index } });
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

    /// Puts back the unapplied rest of a `take_run`.
    pub(super) fn return_run(&mut self, run: VecDeque<NewEntry>) {
        self.pending.put_front(run);
    }

    /// Takes the first unapplied entry if its index is at most `last`, because it will be skipped.
    pub(super) fn take_skipped(&mut self, last: Index) -> Option<NewEntry> {
        self.pending.pop_up_to(last)
    }

    /// Returns the unapplied entry at `index`, if it is in memory.
    pub(super) fn unapplied(&mut self, index: Index) -> Option<&mut NewEntry> {
        self.pending.entries_after(index - 1).next().filter(|new| new.entry.id.index == index)
    }

    /// Tells the log how far the database has come, for the record of its own progress.
    pub(super) fn record_applied(&mut self, applied: EntryId, changed: EntryId) {
        self.log.record_applied(applied, changed);
    }

    /// Returns an unknown outcome to the callers of all uncommitted entries.
    pub(super) fn give_up_waiting(&mut self) {
        for new in self.pending.entries_after(self.commit) {
            let reason = "leadership was lost before it was committed; the outcome is unknown";
            new.stop_waiting(reason);
        }
    }

    pub(super) fn take_shortage(&mut self) -> DiskShortage {
        std::mem::take(&mut self.shortage)
    }

    /// The bytes appended since `note_measured`.
    pub(super) fn unmeasured_bytes(&self) -> u64 {
        self.unmeasured_bytes
    }

    /// Records that the free disk space is being measured.
    pub(super) fn note_measured(&mut self) {
        self.unmeasured_bytes = 0;
    }

    /// Whether the leader's entries are being refused for lack of space.
    pub(super) fn is_refusing(&self) -> bool {
        self.refused_bytes.is_some()
    }

    /// Lets the leader resend the refused entries, if there is now space for them.
    pub(super) fn request_resend_if_space(&mut self) {
        if self.refused_bytes.is_some_and(|bytes| !self.lacks_space_for(bytes)) {
            self.refused_bytes = None;
            self.events.send(ConsensusEvent::AppendWanted);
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
                claimed.iter().for_each(|(_, sha256)| self.bodies.refs().release(sha256));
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
        self.events.send(ConsensusEvent::AppendFailed { last });
    }

    /// Refuses the snapshot that `save` has returned, which must not have changed the database.
    pub(super) fn refuse_install(&mut self) {
        let (append, bodies) = self.installed.take().expect("`save` has returned a snapshot");
        for (_, sha256) in bodies {
            self.bodies.refs().release(&sha256);
        }
        self.refuse_append(append, "there is no free space on the disk");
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
