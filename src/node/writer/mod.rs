//! The writer thread, the only thread that writes to the Raft log and to SQLite.
//!
//! All orders that queue up while it is busy form one batch: one log write, one sync and one SQLite
//! transaction. A slow disk thus gets larger batches without tuning. The writer must never
//! acknowledge or apply an entry that is not durable in its own log.
//!
//! Each turn must run these steps in order:
//!
//! 1. gather: take the queued orders (`saving`);
//! 2. save: append to the log, sync once, notify the consensus thread (`saving`);
//! 3. apply: write committed entries to the database and respond to callers (`applying`);
//! 4. run: on a leader, run client requests and propose their changes (`running`,
//!    `transactions`);
//! 5. attend: carry out other orders (`upkeep`), and do a slice of a checkpoint (`checkpoints`).

mod answers;
mod applying;
mod checkpoints;
mod detaching;
mod disk_space;
mod holder;
mod holding;
mod idle;
mod named_bodies;
mod overdue;
mod pace;
mod pending;
mod pinning;
mod publishing;
mod running;
mod saving;
mod superseding;
mod tail;
mod transactions;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use self::named_bodies::NamedBodies;
use super::directory::Directory;
use super::settings::Settings;
use crate::stats::{self, Stat};
use crate::storage::lock::DirectoryLock;
use crossbeam_channel::Receiver;

use self::answers::Answers;
use self::checkpoints::{Checkpoints, Policy};
use self::detaching::Detaching;
use self::disk_space::DiskSpace;
use self::holder::Holder;
use self::idle::Idle;
use self::saving::Saver;
use self::upkeep::Upkeep;
use super::board::Board;
use super::bodies::discard;
use super::consensus::Turns;
use super::messages::{Hold, Install, Order, PinAt, Wires};
use super::sessions::table::Sessions;
use crate::db::meanwhile::do_meanwhile;
use crate::db::state_machine::StateMachine;
use crate::os;
use crate::raft::Index;
use crate::storage::outbox::Outbox;

pub(super) struct Writer {
    /// Also used during statements. Hold this lock across a SQLite call only to freeze the log.
    saver: Arc<Mutex<Saver>>,
    machine: StateMachine,
    board: Arc<Board>,
    answers: Answers,
    upkeep: Upkeep,
    checkpoints: Checkpoints,
    room: DiskSpace,
    idle: Idle,
    /// I/O errors since the last success.
    troubles: u32,
    /// When to retry an entry that failed to apply.
    retry_at: Option<Instant>,
    /// When the last transaction of committed entries began.
    applied_at: Instant,
    pins_at: Vec<PinAt>,
    /// Orders for pins that wait for a flush, each with its time of arrival.
    waiting_pins: Vec<(Instant, Order)>,
    /// Set while a repair waits for the leader's database.
    hold: Option<Hold>,
    /// Entries that the operator has listed to be skipped.
    skipped: BTreeSet<Index>,
    /// Cloned into each in-flight entry made here, so the reference count counts them.
    under_way: Arc<()>,
    /// How many requests to run one by one because their batch hit a fault.
    one_by_one: usize,
    /// The seed of the last stamp that the writer issued.
    seed: u64,
    consensus: Turns,
    /// An entry whose changes are being sent to the peers ahead of it.
    detaching: Option<Detaching>,
    /// Set while a transaction is open in the draft.
    holder: Option<Holder>,
    sessions: Arc<Sessions>,
    /// Set with change data capture.
    outbox: Option<Arc<Outbox>>,
    /// Whether the outbox has been told that the latest changes came without events.
    lacks_events: bool,
    announces_loads: bool,
}

impl Writer {
    /// Takes over the log and the database. The caller must keep the lock until the node has stopped.
    pub(super) fn new(
        directory: Directory,
        settings: &Settings,
        wires: &Wires,
        orders: Receiver<Order>,
        consensus: Turns,
    ) -> (Self, DirectoryLock) {
        let Directory {
            lock, reserve, log, machine, claims, named_bodies, skipped, outbox, ..
        } = directory;
        let applied = machine.applied();
        let bodies = NamedBodies::new(claims, named_bodies, wires.tasks.clone());
        let outputs = (consensus.sender(&wires.events), Arc::clone(&wires.board));
        let saver = Saver::new(log, applied.index, bodies, orders, outputs);
        let writer = Self {
            saver: Arc::new(Mutex::new(saver)),
            board: Arc::clone(&wires.board),
            answers: Answers::start(),
            upkeep: Upkeep::new(settings.checkpoint_interval, applied, wires.tasks.clone()),
            checkpoints: Checkpoints::new(policy(settings), applied),
            room: DiskSpace::new(&settings.directory, reserve, settings.disk),
            idle: Idle::new(settings.checkpoint_interval),
            troubles: 0,
            machine,
            retry_at: None,
            applied_at: os::now(),
            pins_at: Vec::new(),
            waiting_pins: Vec::new(),
            hold: None,
            skipped,
            under_way: Arc::new(()),
            seed: os::random_u64(),
            consensus,
            detaching: None,
            holder: None,
            sessions: Arc::clone(&wires.sessions),
            one_by_one: 0,
            outbox,
            lacks_events: false,
            announces_loads: directory.announces_loads,
        };
        (writer, lock)
    }

    /// Runs until told to stop.
    pub(super) fn run(mut self) {
        self.board.writer.set_writer_thread(os::thread_id());
        let saver = Arc::clone(&self.saver);
        do_meanwhile(move || {
            if let Ok(mut saver) = saver.try_lock() {
                saver.save_meanwhile();
            }
        });
        self.begin();
        while !self.turn(self.idle_max()) {}
        self.end();
    }

    /// Publishes the initial state before the first turn.
    pub(super) fn begin(&mut self) {
        self.publish_state();
        self.check_room();
    }

    /// Makes a checkpoint and saves the page checksums after the last turn.
    fn end(&mut self) {
        self.apply_committed();
        self.last_checkpoint();
        self.machine.save_sums();
    }

    fn saver(&self) -> MutexGuard<'_, Saver> {
        os::lock(&self.saver)
    }

    /// Waits up to `wait_max` for orders and processes one batch. Returns true if it was the last.
    pub(super) fn turn(&mut self, wait_max: Duration) -> bool {
        let wait_max = if self.can_apply() { wait_max.min(self.apply_delay()) } else { wait_max };
        let wait_max = wait_max.min(self.checkpoints.pause.unwrap_or(wait_max));
        self.saver().await_orders(wait_max);
        self.save();
        if self.apply_delay().is_zero() {
            self.apply_committed();
        }
        self.saver().take_orders();
        self.run_requests();
        loop {
            let visit = self.saver().next_visit();
            let Some(visit) = visit else { break };
            self.attend(visit);
        }
        self.write_back();
        self.pin_waiting();
        self.keep_up();
        self.saver().is_over()
    }

    /// Returns how long the writer may sleep before housekeeping or a retry is due.
    fn idle_max(&self) -> Duration {
        if self.detaching.is_some() {
            return detaching::POLL_EVERY;
        }
        if self.is_holder_awaited() {
            return holder::POLL_EVERY;
        }
        let upkeep = self.upkeep.idle_max();
        let until = |at: Instant| at.saturating_duration_since(os::now());
        self.retry_at.map_or(upkeep, |at| upkeep.min(until(at)))
    }

    /// Makes all queued appends and installs durable.
    fn save(&mut self) {
        loop {
            let install = self.saver().save(true);
            let Some(install) = install else { break };
            self.install(install);
        }
        let shortage = self.saver().take_shortage();
        self.note_shortage(shortage);
    }

    /// Installs the leader's database and restarts the log after it. The mark is written first and
    /// records the log's new start, in case of a crash between the two steps.
    fn install(&mut self, install: Install) {
        let last = install.standing.applied;
        let Install { file, standing } = install;
        // Hold the lock, because later appends must not reach the log before it is reset.
        let mut saver = os::lock(&self.saver);
        if let Err(fault) = self.save_outbox().and_then(|()| self.machine.install(&file, standing))
        {
            os::die_of_disk(&format!(
                "the leader's copy of the database cannot take the place of this one: {fault}; \
                 the next start asks for it again"
            ));
        }
        saver.begin_behind(last);
        drop(saver);
        self.machine.note_log_begun();
        discard(&file);
        stats::add(Stat::NumRestores, 1);
        log::info!("took over the leader's database as of entry {}", last.index);
        self.after_install(last);
        self.end_hold(Ok(last));
    }
}

fn policy(settings: &Settings) -> Policy {
    Policy {
        entries_max: settings.checkpoint_entries,
        wal_bytes_max: settings.checkpoint_wal_bytes,
        interval: settings.checkpoint_interval,
    }
}

/// The simulation's view of the writer.
#[cfg(test)]
impl Writer {
    pub(super) fn applied(&self) -> Index {
        self.machine.applied().index
    }

    pub(super) fn save_meanwhile(&self) {
        self.saver().save_meanwhile();
    }

    pub(super) fn has_orders(&self) -> bool {
        self.saver().has_orders()
    }
}
