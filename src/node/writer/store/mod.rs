//! Owns everything that the writer thread stores: the Raft log, the database with its draft, and
//! the outbox of change events.
//!
//! Work on the database may take minutes, and votes, appends and acknowledgements must not wait for
//! it. The writer's other parts therefore change the database only through `Store::change` and
//! `Store::run_sql`, which let SQLite's callbacks use the log while they run. Only this work runs
//! in the middle of a statement:
//!
//! * Both receive messages, save appends to the log, and drop overdue requests.
//! * `run_sql` also serves requests for snapshots, and lets the caller interrupt the statement.
//!
//! `checkpoints` makes the database durable and compacts the log, `retention` decides how much of
//! the log stays, and `replacing` installs a whole new database.

mod change_events;
mod checkpoints;
mod outbox_opener;
mod replacing;
mod retention;
mod thresholds;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use self::change_events::ChangeEvents;
use self::retention::Retention;
pub(super) use self::thresholds::{CheckpointThresholds, SMALL_BYTES};
use super::inbox::Inbox;
use super::queue::RequestQueue;
use super::saving::LogSaver;
use super::snapshots;
use crate::common::os;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::meanwhile;
use crate::engine::state_machine::StateMachine;
use crate::engine::write::drafting::{DraftBase, Drafter, PauseHook};
use crate::node::messages::LeaderSnapshot;
use crate::node::settings::Capture;
use crate::node::shared::SharedState;
use crate::replication::command::{Command, Stamp};
use crate::replication::storage::Entry;

/// Consecutive I/O errors after which the process exits instead of retrying.
const IO_ERRORS_MAX: u32 = 5;

/// How often a running statement checks for snapshot requests. Ordinary writes finish sooner.
const PAUSE_EVERY: Duration = Duration::from_millis(100);

/// The node's log and database, and the messages that wait for them.
pub(super) struct Store {
    inbox: Inbox,
    saver: LogSaver,
    /// The database, to which committed entries are applied.
    machine: StateMachine,
    /// The draft, in which the leader runs SQL.
    drafter: Drafter,
    events: ChangeEvents,
    thresholds: CheckpointThresholds,
    /// When the last transaction of committed entries began.
    applied_at: Instant,
    /// Consecutive I/O errors since the last success.
    io_errors: u32,
    shared: Arc<SharedState>,
}

impl Store {
    pub(super) fn new(
        inbox: Inbox,
        saver: LogSaver,
        (machine, drafter): (StateMachine, Drafter),
        events: ChangeEvents,
        thresholds: CheckpointThresholds,
        shared: Arc<SharedState>,
    ) -> Self {
        let applied_at = os::now();
        Self {
            inbox,
            saver,
            machine,
            drafter,
            events,
            thresholds,
            applied_at,
            io_errors: 0,
            shared,
        }
    }

    /// Runs `work` on the database and the draft, and keeps saving the log meanwhile.
    pub(super) fn change<T>(
        &mut self,
        work: impl FnOnce(&mut StateMachine, &mut Drafter) -> T,
    ) -> T {
        let Self { inbox, saver, machine, drafter, .. } = self;
        meanwhile::during(&mut || saver.save_meanwhile(inbox), || work(machine, drafter))
    }

    /// Like `change`, for SQL in the draft. `work` gets a hook for its pauses, which always calls
    /// `watch`, and periodically calls `check` and serves the queued requests for snapshots.
    pub(super) fn run_sql<T>(
        &mut self,
        mut watch: impl FnMut(&Inbox),
        mut check: impl FnMut(),
        work: impl FnOnce(&mut Drafter, DraftBase<'_>, PauseHook<'_>) -> T,
    ) -> T {
        let Self { inbox, saver, machine, drafter, .. } = self;
        let (inbox, (base, mut source)) = (RefCell::new(inbox), machine.split());
        let mut paused_at = os::now();
        let mut pause = || {
            watch(&inbox.borrow());
            if os::since(paused_at) < PAUSE_EVERY {
                return;
            }
            check();
            inbox.borrow_mut().receive();
            let next = || inbox.borrow_mut().take_database_message(snapshots::is_request);
            std::iter::from_fn(next).for_each(|message| snapshots::serve(&mut source, message));
            paused_at = os::now();
        };
        let mut save = || saver.save_meanwhile(&mut inbox.borrow_mut());
        meanwhile::during(&mut save, || work(drafter, base, &mut pause))
    }

    /// Discards the draft, which rolls back any transaction in it.
    pub(super) fn discard_draft(&mut self) {
        self.change(|_, drafter| drafter.discard());
    }

    pub(super) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    pub(super) fn drafter(&self) -> &Drafter {
        &self.drafter
    }

    pub(super) fn saver(&self) -> &LogSaver {
        &self.saver
    }

    pub(super) fn saver_mut(&mut self) -> &mut LogSaver {
        &mut self.saver
    }

    pub(super) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    pub(super) fn inbox_mut(&mut self) -> &mut Inbox {
        &mut self.inbox
    }

    pub(super) fn queue(&self) -> &RequestQueue {
        self.inbox.requests()
    }

    pub(super) fn queue_mut(&mut self) -> &mut RequestQueue {
        self.inbox.requests_mut()
    }

    pub(super) fn events(&self) -> &ChangeEvents {
        &self.events
    }

    pub(super) fn thresholds(&self) -> &CheckpointThresholds {
        &self.thresholds
    }

    pub(super) fn thresholds_mut(&mut self) -> &mut CheckpointThresholds {
        &mut self.thresholds
    }

    pub(super) fn retention(&self) -> Retention<'_> {
        Retention::new(&self.saver, &self.machine, &self.shared)
    }

    /// Writes the received appends to the log, and syncs it. Stops at a snapshot from the leader,
    /// which the caller must install before it calls this again.
    pub(super) fn save(&mut self) -> Option<LeaderSnapshot> {
        self.saver.save(self.inbox.appends(), true)
    }

    /// Saves the log during long work that is not SQLite's.
    pub(super) fn save_meanwhile(&mut self) {
        self.saver.save_meanwhile(&mut self.inbox);
    }

    /// Begins or ends change data capture. `is_at_entry` means that the last applied entry changed
    /// the setting.
    pub(super) fn set_capture(&mut self, capture: Option<Capture>, is_at_entry: bool) {
        let wanted = capture.map(|capture| capture.wanted.spilling_to(&self.shared.space));
        let bytes_max = wanted.as_ref().map(|wanted| wanted.bytes_max);
        self.change(|_, drafter| drafter.capture(wanted));
        let (applied, last) = (self.machine.applied().index, self.saver.log().last().index);
        match bytes_max {
            Some(bytes_max) => self.events.begin(applied, last, bytes_max, is_at_entry),
            None => self.events.end(),
        }
    }

    /// Adds to the outbox the change events of the entries that are about to be applied.
    pub(super) fn publish_events<'e>(
        &mut self,
        entries: impl IntoIterator<Item = (&'e Entry, &'e Command)>,
    ) -> Result<(), Fault> {
        self.events.publish(entries, self.machine.applied_state(), &mut self.saver, &mut self.inbox)
    }

    /// Prepares a transaction of committed entries. `reserve_bytes` is the disk space that
    /// releasing the reserve would free for a checkpoint.
    pub(super) fn begin_applying(&mut self, reserve_bytes: u64) {
        let bodies = self.saver.bodies().bytes_in(..=self.machine.applied().index + 1);
        self.machine.sizes_mut().set_freeable_bytes(bodies + reserve_bytes);
        self.applied_at = os::now();
    }

    /// When `begin_applying` was last called.
    pub(super) fn applied_at(&self) -> Instant {
        self.applied_at
    }

    /// Publishes the applied state for other threads. `stamp` is that of the last applied entry.
    pub(super) fn publish_applied(&self, stamp: Option<Stamp>) {
        let applied_state = self.machine.applied_state();
        self.shared.writer.update_disk(|disk| {
            disk.applied = applied_state.applied;
            disk.update_from(applied_state);
            if let Some(stamp) = stamp {
                disk.applied_unix_milliseconds = stamp.unix_milliseconds;
            }
        });
        if let Some(outbox) = self.events.outbox() {
            outbox.pass(applied_state.applied.index);
        }
        self.shared.catch_up(applied_state.applied.index);
    }

    /// Publishes the state of both the database and the log for other threads.
    pub(super) fn publish_state(&self) {
        let applied_state = self.machine.applied_state();
        let (log_start, log_bytes) = (self.saver.log().start(), self.saver.bytes());
        self.shared.writer.update_disk(|disk| {
            disk.applied = applied_state.applied;
            disk.update_from(applied_state);
            disk.applied_unix_milliseconds =
                disk.applied_unix_milliseconds.max(applied_state.clock);
            disk.checkpoint = self.thresholds.last();
            disk.log_start = log_start;
            disk.log_bytes = log_bytes;
        });
    }

    /// Measures the free disk space. If that fails, space counts as unlimited.
    pub(super) fn free_bytes(&self) -> u64 {
        os::free_bytes(self.machine.folder()).unwrap_or(u64::MAX)
    }

    /// Exits the process if a retry cannot help, or if the disk keeps failing or stays read-only.
    pub(super) fn exit_if_fatal(&mut self, fault: &Fault) {
        self.io_errors += u32::from(fault.kind == FaultKind::InputOutput);
        if fault.needs_restart || self.io_errors >= IO_ERRORS_MAX {
            os::die_of_disk(&format!("{}: {fault}", self.machine.folder().display()));
        }
    }

    /// Records that the disk works again.
    pub(super) fn note_success(&mut self) {
        self.io_errors = 0;
    }
}
