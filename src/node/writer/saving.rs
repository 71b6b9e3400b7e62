//! The writer's first steps: orders come in, and what they want kept goes into the log.
//!
//! A statement may take minutes. Votes, the leader's entries and this node's word for them must not
//! wait for it. So SQLite looks in here between its instructions (`db::meanwhile`), on the writer's
//! own thread, and the log is written while the statement goes on. Whatever needs the database
//! waits for its end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::named_bodies::NamedBodies;
use super::pace::Pace;
use super::pending::Pending;
use crate::command::Command;
use crate::node::board::Board;
use crate::node::bodies::discard;
use crate::node::messages::{Append, Event, Install, Order, Wires};
use crate::node::proposals::{NewEntry, Request};
use crate::os;
use crate::raft::{EntryId, EntryKind, Index};
use crate::stats::{self, Stat};
use crate::storage::{Entry, Log, LogError};

/// Orders taken at one go; the consensus thread already gathers proposals into few of them.
const ORDERS_PER_TURN: usize = 64;

/// Bytes of entries read back from the log at one go.
const REPLAY_BYTES: usize = 4 << 20;

/// How long SQLite is at work before the log is written in between. Less, and a busy node would
/// sync more often than it need; more, and an election would wait for it.
const LOOK_IN_AFTER: Duration = Duration::from_millis(50);

/// The log's end, and all that waits for the log or behind it.
pub(super) struct Saver {
    pub(super) log: Log,
    /// Saved entries that are not applied yet.
    pub(super) pending: Pending,
    /// Everything up to here may be applied.
    pub(super) commit: Index,
    pub(super) bodies: NamedBodies,
    /// Bytes appended since somebody last looked at the disk.
    pub(super) unseen_bytes: u64,
    orders: Receiver<Order>,
    /// What is to be saved, in order.
    unsaved: VecDeque<Append>,
    /// What needs the database.
    visits: VecDeque<Order>,
    /// What clients want run.
    pub(super) requests: VecDeque<Request>,
    /// Writes that have failed for want of room: what the core asked for before it knew is refused.
    failures: u64,
    /// What comes behind a database that is being installed, with the bodies that it names. It is not
    /// refused any more: the core and the disk would know of different logs.
    installed: Option<(Append, Vec<(Index, String)>)>,
    /// When the log was last attended to.
    looked_in_at: Instant,
    /// No order comes any more.
    is_over: bool,
    shortage: Shortage,
    pace: Pace,
    events: Sender<Event>,
    board: Arc<Board>,
}

/// What was not written for want of room, since this was last asked.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// What the system said.
    pub(super) is_full: Option<LogError>,
    /// A leader's entries were not taken, since little is left.
    pub(super) has_refused: bool,
}

/// What goes to the disk in one write.
struct Batch {
    number: u64,
    /// What may be applied once it is there.
    commit: Index,
    /// The log is as it was up to here, should it fail.
    common: Index,
    entries: Vec<NewEntry>,
    /// The bodies that these name, claimed for them.
    bodies: Vec<(Index, String)>,
    /// A database has taken the place of everything just before.
    follows_install: bool,
    /// Somebody waits for it.
    matters: bool,
}

impl Saver {
    pub(super) fn new(
        log: Log,
        applied: Index,
        bodies: NamedBodies,
        orders: Receiver<Order>,
        wires: &Wires,
    ) -> Self {
        Self {
            log,
            pending: Pending::default(),
            commit: applied,
            bodies,
            unseen_bytes: 0,
            orders,
            unsaved: VecDeque::new(),
            visits: VecDeque::new(),
            requests: VecDeque::new(),
            failures: 0,
            installed: None,
            looked_in_at: os::now(),
            is_over: false,
            shortage: Shortage::default(),
            pace: Pace::default(),
            events: wires.events.clone(),
            board: Arc::clone(&wires.board),
        }
    }

    /// Waits for an order, and takes those that have queued up behind it.
    pub(super) fn await_orders(&mut self, wait_max: Duration) {
        if self.unsaved.is_empty() && self.visits.is_empty() && !self.is_over {
            match self.orders.recv_timeout(wait_max) {
                Ok(order) => self.sort(order),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => self.is_over = true,
            }
        }
        self.take_orders();
    }

    /// Takes what has queued up.
    pub(super) fn take_orders(&mut self) {
        for _ in 0..ORDERS_PER_TURN {
            if self.is_over {
                return;
            }
            let Ok(order) = self.orders.try_recv() else { return };
            self.sort(order);
        }
    }

    fn sort(&mut self, order: Order) {
        match order {
            Order::Append(append) => self.unsaved.push_back(append),
            Order::Run(request) => self.requests.push_back(request),
            Order::Stop => self.is_over = true,
            visit => self.visits.push_back(visit),
        }
    }

    /// Whether something has been ordered that was not taken yet.
    #[cfg(test)]
    pub(super) fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }

    /// The next order that needs the database.
    pub(super) fn next_visit(&mut self) -> Option<Order> {
        self.visits.pop_front()
    }

    /// Whether all that was ordered is done, and nothing more will be.
    pub(super) fn is_over(&self) -> bool {
        self.is_over && self.unsaved.is_empty() && self.visits.is_empty()
    }

    /// Called by SQLite, amid a statement.
    pub(super) fn look_in(&mut self) {
        if os::since(self.looked_in_at) >= LOOK_IN_AFTER {
            self.take_orders();
            self.save(false);
        }
    }

    /// Makes what was ordered durable: one write, one sync. Stops at a database that takes the place
    /// of everything, and gives it out if it can be installed now.
    pub(super) fn save(&mut self, can_install: bool) -> Option<Install> {
        let mut batch = self.begin();
        if let Some((append, bodies)) = self.installed.take() {
            batch.follows_install = true;
            self.gather(append, bodies, &mut batch);
        }
        let mut install = None;
        while let Some(mut append) = self.unsaved.pop_front() {
            if append.install.is_some() {
                if !can_install {
                    self.unsaved.push_front(append);
                    break;
                }
                // Should this fail, the core has the database sent again.
                self.finish(batch);
                batch = self.begin();
            }
            if append.failures < self.failures {
                self.drop_append(append, "the disk was full when this was to be written");
                continue;
            }
            let (bodies, why) = if self.lacks_room_for(&append) {
                self.shortage.has_refused = true;
                stats::add(Stat::LogRefusedForRoom, 1);
                (None, "there is no room on the disk")
            } else {
                (self.claim_bodies(&append), "a file that it needs is not here")
            };
            let Some(bodies) = bodies else {
                self.finish(batch);
                self.refuse_append(append, why);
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
        self.looked_in_at = os::now();
        install
    }

    /// The database is a copy of the leader's as of `last`: the log begins behind it.
    pub(super) fn begin_behind(&mut self, last: EntryId) {
        if let Err(error) = self.log.reset(last) {
            os::die_of_disk(&error.to_string());
        }
        while let Some(new) = self.pending.pop() {
            let why = "this node fell too far behind the leader to see what became of it";
            new.give_up(&self.board, why);
        }
        self.commit = last.index;
        self.bodies.forget_from(0);
    }

    /// Drops what a checkpoint covers from the log, but for its last `trailing` entries; how many
    /// bytes the log has then.
    pub(super) fn compact(&mut self, checkpoint: EntryId, trailing: u64) -> u64 {
        let start = self.log.start();
        let index = checkpoint.index.saturating_sub(trailing).max(start.index);
        let term = self.log.term_at(index).unwrap_or(start.term);
        if let Err(error) = self.log.compact(EntryId { term, index }) {
            os::die_of_disk(&error.to_string());
        }
        let start = self.log.start();
        self.tell(Event::Compacted { start });
        self.bodies.forget_up_to(start.index);
        self.log.bytes_on_disk()
    }

    /// What was not written for want of room.
    pub(super) fn take_shortage(&mut self) -> Shortage {
        std::mem::take(&mut self.shortage)
    }

    fn begin(&mut self) -> Batch {
        Batch {
            number: 0,
            commit: self.commit,
            common: self.log.last().index,
            entries: Vec::new(),
            bodies: Vec::new(),
            follows_install: false,
            matters: false,
        }
    }

    fn finish(&mut self, batch: Batch) {
        if batch.number > 0 {
            self.sync(batch);
        } else {
            self.commit = batch.commit;
        }
    }

    /// Puts what a ready asks for into the log's next write.
    fn gather(&mut self, append: Append, bodies: Vec<(Index, String)>, batch: &mut Batch) {
        if let Some(hard_state) = append.hard_state {
            self.log.set_hard_state(&hard_state);
            batch.matters = true;
        }
        for new in append.entries {
            let index = new.entry.id.index;
            if index <= self.log.last().index {
                self.replace_from(index, batch);
            }
            self.log.append(&new.entry);
            // What the core waits for, or what others must be told, is worth waking it.
            batch.matters |=
                new.entry.kind != EntryKind::Command || index > append.commit_once_durable;
            batch.entries.push(new);
        }
        batch.bodies.extend(bodies);
        let reach = append.commit_once_durable.min(self.log.last().index);
        batch.commit = batch.commit.max(append.commit).max(reach);
        batch.number = batch.number.max(append.number);
    }

    /// Drops entries that conflict with the leader's. They may yet be committed by way of others.
    fn replace_from(&mut self, index: Index, batch: &mut Batch) {
        self.log.truncate_from(index);
        batch.common = batch.common.min(index - 1);
        let saved = self.pending.split_off(index);
        let kept = batch.entries.iter().position(|new| new.entry.id.index >= index);
        let unsaved = kept.map(|from| batch.entries.split_off(from)).unwrap_or_default();
        for new in saved.into_iter().chain(unsaved) {
            new.give_up(&self.board, "another leader took over before it was committed");
        }
        self.bodies.forget_from(index);
        for (_, sha256) in batch.bodies.extract_if(.., |(named_by, _)| *named_by >= index) {
            self.bodies.release(&sha256);
        }
    }

    /// Syncs, and has everybody see how the disk gets on.
    fn timed_sync(&mut self) -> Result<(), LogError> {
        let (board, pace) = (&self.board, &mut self.pace);
        let mut began = os::now();
        board.post_syncing(true);
        let mut on_step = || {
            let now = os::now();
            pace.note(now.saturating_duration_since(began), now);
            began = now;
            board.post_syncing(true);
        };
        let synced = self.log.sync_by_steps(&mut on_step);
        on_step();
        board.post_syncing(false);
        board.post_sync_time(pace.longest());
        synced
    }

    fn sync(&mut self, batch: Batch) {
        let synced = self.timed_sync();
        match synced {
            Ok(()) => {
                stats::add(Stat::LogSyncs, 1);
                stats::add(Stat::LogEntries, batch.entries.len() as u64);
                let bytes: u64 =
                    batch.entries.iter().map(|entry| entry.entry.body.len() as u64).sum();
                stats::add(Stat::LogBytes, bytes);
                self.unseen_bytes += bytes;
                self.bodies.name(batch.bodies);
                self.pending.push(batch.entries);
                self.commit = batch.commit;
                self.board.post_saved(batch.number);
                if batch.matters || batch.follows_install {
                    self.tell(Event::Saved);
                }
            }
            Err(error @ LogError::Full { .. }) if batch.follows_install => {
                os::die_of_disk(&format!(
                    "{error}, behind the leader's copy of the database; the next start goes on with that"
                ))
            }
            Err(error @ LogError::Full { .. }) => {
                self.failures += 1;
                let text = error.to_string();
                for new in batch.entries {
                    new.refuse(&self.board, &text);
                }
                for (_, sha256) in batch.bodies {
                    self.bodies.release(&sha256);
                }
                let index = batch.common;
                let term = self.log.term_at(index).unwrap_or_default();
                self.tell(Event::AppendFailed { last: EntryId { term, index } });
                self.shortage.is_full = Some(error);
            }
            Err(error) => os::die_of_disk(&format!("{error}; what the disk holds is unknown")),
        }
    }

    /// Takes out committed entries from `next` on, as many as are in memory, and at least one: after
    /// a start they are only in the log.
    pub(super) fn take_run(&mut self, next: Index, entries_max: usize) -> VecDeque<NewEntry> {
        if self.pending.lacks(next) {
            let found = self.log.entries(next, REPLAY_BYTES);
            let found = found.unwrap_or_else(|error| os::die_of_disk(&error.to_string()));
            self.pending.put_back(found);
        }
        let run = self.pending.take_run(next, self.commit, entries_max);
        if run.is_empty() {
            os::die("a committed entry is neither in memory nor in the log: cannot go on");
        }
        run
    }

    /// Tells those whose entry is not committed that it may yet be, or not.
    pub(super) fn give_up_waiting(&mut self) {
        for new in self.pending.behind(self.commit) {
            let why = "leadership was lost before it was committed; it may be done yet, or not";
            new.stop_waiting(why);
        }
    }

    /// Whether what another node sends must not be taken, for want of room. What this node itself
    /// has placed was let in by the leader it is, and votes and the like are small and needed.
    fn lacks_room_for(&self, append: &Append) -> bool {
        let foreign = append.entries.iter().filter(|new| !new.is_own);
        let mut commands = foreign.filter(|new| new.entry.kind == EntryKind::Command).peekable();
        if commands.peek().is_none() {
            return false;
        }
        let bytes: u64 = commands.map(|new| new.entry.body.len() as u64).sum();
        self.board.room().lacks_room_to_follow(bytes + self.unseen_bytes)
    }

    /// Claims the bodies that entries name, so that whoever brought them may let go. `None`: one is
    /// not here. The entry must not be written then: who holds an entry holds its body.
    fn claim_bodies(&self, append: &Append) -> Option<Vec<(Index, String)>> {
        let mut claimed: Vec<(Index, String)> = Vec::new();
        for Entry { id, kind, body } in append.entries.iter().map(|new| &new.entry) {
            if *kind != EntryKind::Command {
                continue;
            }
            let named = Command::body_named_by(body).unwrap_or_else(|error| {
                os::die(&format!("entry {} cannot be read: {error}", id.index))
            });
            let Some(sha256) = named else { continue };
            if !self.bodies.claim(&sha256) {
                claimed.iter().for_each(|(_, sha256)| self.bodies.release(sha256));
                return None;
            }
            claimed.push((id.index, sha256));
        }
        Some(claimed)
    }

    /// Lets go of what a ready asked for and will not be written.
    fn drop_append(&self, append: Append, why: &str) {
        for new in append.entries {
            new.refuse(&self.board, why);
        }
        if let Some(install) = append.install {
            discard(&install.file);
        }
    }

    /// Takes nothing of this, as if the disk had been full: the core hears that, and whoever sent
    /// it sends it again.
    fn refuse_append(&mut self, append: Append, why: &str) {
        self.failures += 1;
        self.drop_append(append, why);
        let last = self.log.last();
        self.tell(Event::AppendFailed { last });
    }

    /// The consensus thread ends before this one only when the node stops.
    pub(super) fn tell(&self, event: Event) {
        drop(self.events.send(event));
    }
}
