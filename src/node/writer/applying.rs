//! Applies committed entries to SQLite on the writer thread, exactly once and in order.
//!
//! Most entries contain the pages that the leader changed, and consecutive ones share an SQLite
//! transaction. Other entries, such as a load (a replacement of the database) or a membership
//! change, are applied one at a time. The caller that waits for an entry gets its response once the
//! entry is applied.
//!
//! An entry that fails for a local reason, such as a full disk, is neither answered nor skipped,
//! because all nodes must reach the same result. The writer reports the fault and retries.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Cursor, Seek};
use std::time::Duration;

use super::Writer;
use super::differences::Difference;
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::stats::{self, Stat};
use crate::common::util::injected_bug::{InjectedBug, planted};
use crate::engine::files::alone;
use crate::engine::legacy::SqlReplayer;
use crate::engine::replay;
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::outcome::{Outcome, StatementResult};
use crate::engine::state_machine::{PagesTask, Written};
use crate::engine::write::apply::Task;
use crate::node::cluster::membership::Membership;
use crate::node::directory::skipped;
use crate::node::proposals::{NewEntry, PendingReply, ReplyTo};
use crate::node::requests::Answer;
use crate::replication::command::{Changes, Command, Pages, Stamp, Work};
use crate::replication::raft::{EntryId, EntryKind, Index, leadership_in};
use crate::replication::storage::Entry;

/// Entries per SQLite transaction. Trades the cost of commits against the first entry's latency.
const ENTRIES_PER_TRANSACTION: usize = 512;

/// Minimum time between two transactions on a follower. A transaction after each append would delay
/// the acknowledgement that the leader waits for. As a result, reads at level `none` can be this
/// much staler.
const FOLLOWER_APPLIES_EVERY: Duration = Duration::from_millis(5);

/// Consecutive I/O errors after which the process exits instead of retrying.
const IO_ERRORS_MAX: u32 = 5;

/// Bytes of changes per SQLite transaction. Trades the cost of commits against latency.
const PAGES_BYTES_PER_TRANSACTION: usize = 1 << 20;

const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Buffer size for reading changes from a detached body (a file that holds a large entry's changes
/// outside the log).
const BUFFER_BYTES: usize = 256 << 10;

const NOT_EMPTY: &str = "the database is not empty";

const LOAD_STALLED: &str = "the disk became full after the load was committed. This node keeps its \
    old database until you free some space, and then completes the load by itself";

/// Reads the changes of an entry, from memory or from its detached body.
pub(super) trait ChangesReader: BufRead + Seek {}

impl<T: BufRead + Seek> ChangesReader for T {}

/// The result of applying consecutive entries.
struct AppliedRun {
    /// The outcomes of each entry.
    outcomes: Vec<Vec<Outcome>>,
    /// The stamp of the last entry.
    stamp: Option<Stamp>,
}

impl AppliedRun {
    /// The result of one entry.
    fn single(outcomes: Vec<Outcome>, stamp: Option<Stamp>) -> Self {
        Self { outcomes: vec![outcomes], stamp }
    }
}

impl Writer {
    /// Returns how much longer committed entries may wait, so that later ones can share their
    /// transaction.
    pub(super) fn apply_delay(&self) -> Duration {
        if self.shared.consensus.is_leading() || !self.saver().database_messages.is_empty() {
            return Duration::ZERO;
        }
        FOLLOWER_APPLIES_EVERY.saturating_sub(os::since(self.applied_at))
    }

    /// Whether committed entries are ready to be applied. Entries can become committed while a
    /// statement runs.
    pub(super) fn can_apply(&self) -> bool {
        let is_stalled = self.apply_pause.is_some() || self.retry_at.is_some();
        !is_stalled && self.saver().commit > self.machine.applied().index
    }

    /// Applies committed entries until none is left or one fails.
    pub(super) fn apply_committed(&mut self) {
        if self.is_paused() || self.retry_at.is_some_and(|at| os::now() < at) {
            return;
        }
        let mut entries_max = if self.retry_at.is_some() { 1 } else { ENTRIES_PER_TRANSACTION };
        loop {
            let commit = self.saver().commit;
            let next = self.machine.applied().index + 1;
            if next > commit {
                return;
            }
            if next <= self.shared.writer.replay_end() {
                // Save votes and appends during the startup replay, because an election must not
                // wait for all of it.
                self.saver().save_meanwhile();
            }
            self.take_due_snapshots();
            match self.apply_next(next, entries_max.min(self.entries_before_snapshot())) {
                Ok(()) => self.clear_fault(),
                // Retry one by one, so that a failing entry does not block earlier ones.
                Err(fault)
                    if entries_max > 1
                        && !fault.needs_restart
                        && self.machine.applied().index + 1 < commit =>
                {
                    entries_max = 1;
                }
                Err(fault) if self.is_permanent(&fault) => match self.skip_to_load() {
                    Ok(true) => self.clear_fault(),
                    Ok(false) => return self.stall(&fault),
                    Err(other) => return self.stall(&other),
                },
                Err(fault) => return self.stall(&fault),
            }
        }
    }

    /// Whether the node can get past this fault only by replacing its database.
    fn is_permanent(&self, fault: &Fault) -> bool {
        // If this is a retry, the first failure has already freed all the space that can be freed.
        let is_too_large = fault.kind == FaultKind::DiskFull && self.retry_at.is_some();
        fault.kind == FaultKind::Damaged || (is_too_large && !self.shared.consensus.is_leading())
    }

    /// Applies as many entries from `next` on as fit into one transaction.
    fn apply_next(&mut self, next: Index, entries_max: usize) -> Result<(), Fault> {
        // Take the entries out of the saver, because it may save more while they are applied.
        let mut run = self.saver().take_run(next, entries_max);
        let bodies = self.saver().bodies.bytes_in(..=next);
        self.machine.sizes_mut().set_freeable_bytes(bodies + self.space.held_bytes());
        self.applied_at = os::now();
        let result = self.with_undo_checks(|writer| writer.apply_run(&run));
        let spent = os::since(self.applied_at);
        self.checkpoints.add_apply_time(spent);
        stats::set_duration(Stat::ApplyDuration, spent);
        let result = result.map(|result| self.finish(result, &mut run));
        self.saver().pending.put_front(run);
        result
    }

    /// Applies the leading entries of `run` that can share one transaction, or else only the first
    /// entry. Their change events go to the outbox first.
    fn apply_run(&mut self, run: &VecDeque<NewEntry>) -> Result<AppliedRun, Fault> {
        let mut commands = Vec::new();
        let mut bytes = 0;
        for new in run {
            let id = new.entry.id;
            let Some(command) = command_of(new) else { break };
            if self.is_skipped(id.index, &command) || bytes > PAGES_BYTES_PER_TRANSACTION {
                break;
            }
            let is_same_kind = commands.first().is_none_or(|(_, first): &(_, Cow<'_, Command>)| {
                std::mem::discriminant(&first.work) == std::mem::discriminant(&command.work)
            });
            let shares = can_share(&command.work);
            let is_alone = commands.is_empty() && matches!(command.work, Work::Pages(_));
            if !is_same_kind || !(shares || is_alone) {
                break;
            }
            bytes += if matches!(command.work, Work::Pages(_)) { new.entry.body.len() } else { 0 };
            commands.push((id, command));
            if !shares {
                break;
            }
        }
        let entries = run.iter().zip(&commands).map(|(new, (_, command))| (&new.entry, &**command));
        self.publish_events(entries)?;
        match commands.first().map(|(_, first)| &first.work) {
            None => self.apply_single(&run[0]),
            Some(Work::Pages(_)) => self.write_pages(run, &commands),
            Some(_) => self.apply_batches(&commands),
        }
    }

    /// Whether the operator has listed the entry to be skipped.
    fn is_skipped(&self, index: Index, command: &Command) -> bool {
        replay::should_skip(&self.skipped, index, &command.work)
    }

    /// Runs entries that hold SQL, the format of release 0.1.0.
    fn apply_batches(
        &mut self,
        commands: &[(EntryId, Cow<'_, Command>)],
    ) -> Result<AppliedRun, Fault> {
        let mut tasks = Vec::with_capacity(commands.len());
        for (id, command) in commands {
            let Work::Batch(batch) = &command.work else { unreachable!("they are all alike") };
            tasks.push(Task { id: *id, stamp: command.stamp, batch });
        }
        self.drafter.discard();
        let applied = SqlReplayer::default().apply(&mut self.machine, &tasks)?;
        let stamp = tasks[..applied.len()].last().map(|task| task.stamp);
        let outcomes = applied.into_iter().map(|result| result.outcomes).collect();
        Ok(AppliedRun { outcomes, stamp })
    }

    /// Writes the pages that a leader's transactions changed.
    fn write_pages(
        &mut self,
        run: &VecDeque<NewEntry>,
        commands: &[(EntryId, Cow<'_, Command>)],
    ) -> Result<AppliedRun, Fault> {
        let mut sources = Vec::with_capacity(commands.len());
        for (new, (_, command)) in run.iter().zip(commands) {
            let Work::Pages(pages) = &command.work else { unreachable!("they are all alike") };
            sources.push((self.changes_of(&new.entry, pages)?, pages, command.stamp, new.entry.id));
        }
        let fitting = self.count_fitting(sources.iter().map(|(_, pages, ..)| *pages));
        if fitting == 0 {
            return Err(self.report_divergence(Difference::Chain));
        }
        sources.truncate(fitting);
        let count = self.ensure_space(sources.iter_mut().map(|(changes, ..)| changes).collect())?;
        sources.truncate(count);
        let mut tasks = Vec::with_capacity(sources.len());
        for (changes, pages, stamp, id) in &mut sources {
            tasks.push(PagesTask { id: *id, stamp: *stamp, pages, changes: changes.as_mut() });
        }
        if self.outbox.is_some() && self.machine.sizes().is_resized_by(tasks[0].changes) {
            self.save_outbox()?;
        }
        // Write together only entries with similar timestamps, because the undo log expires the
        // entries of one call together.
        let (limits, first) = (self.machine.undo_log().limits(), tasks[0].stamp.unix_milliseconds);
        let close =
            tasks.iter().take_while(|task| limits.are_close(first, task.stamp.unix_milliseconds));
        let bodies: Vec<&[u8]> = close.zip(run).map(|(_, new)| &*new.entry.body).collect();
        // A large entry is cheapest to write directly to the WAL, unless it would have to wait for
        // a running checkpoint. In that case, provide a second reader of its changes.
        let pages = tasks[0].pages;
        let would_wait =
            matches!(pages.changes, Changes::InBody(_)) && self.machine.stored().is_writing_back();
        let mut second = would_wait.then(|| self.changes_of(&run[0].entry, pages)).transpose()?;
        let second = second.as_mut().map(|reader| -> &mut dyn BufRead { reader });
        let before = self.machine.sizes().database_bytes();
        let written = self.machine.write_entries(
            &mut tasks[..bodies.len()],
            &bodies,
            second,
            &mut self.drafter,
        )?;
        if written == [Written::Differs] {
            return Err(self.report_divergence(Difference::Pages));
        }
        let entries = run.iter().zip(&tasks[..written.len()]);
        self.record_size(before, entries.map(|(new, task)| (&new.entry, task.pages)));
        let stamp = tasks[..written.len()].last().map(|task| task.stamp);
        let outcomes = vec![Vec::new(); written.len()];
        Ok(AppliedRun { outcomes, stamp })
    }

    pub(super) fn changes_of<'e>(
        &self,
        entry: &'e Entry,
        pages: &Pages,
    ) -> Result<Box<dyn ChangesReader + 'e>, Fault> {
        Ok(match &pages.changes {
            Changes::Here(range) => Box::new(Cursor::new(&entry.body[range.clone()])),
            Changes::InBody(sha256) => {
                let path = self.saver().bodies.path(sha256)?;
                let file = File::open(path).map_err(|error| Fault::unreadable(&error))?;
                Box::new(BufReader::with_capacity(BUFFER_BYTES, file))
            }
        })
    }

    /// Applies an entry that cannot share a transaction, or that changes nothing.
    fn apply_single(&mut self, new: &NewEntry) -> Result<AppliedRun, Fault> {
        let entry = &new.entry;
        let id = entry.id;
        let Some(command) = command_of(new) else {
            if entry.kind == EntryKind::Membership {
                let text = String::from_utf8_lossy(&entry.body).into_owned();
                let voters = |text: &str| {
                    Membership::decode(text.as_bytes()).map(|members| members.voters())
                };
                let (old, new) = (voters(&self.machine.applied_state().membership), voters(&text));
                if new == Some(1) && old > new {
                    alone::write(self.machine.folder(), id);
                } else if new > Some(1) && old != new {
                    self.checkpoints.voters_changed_at = id.index;
                }
                self.machine.applied_state_mut().set_membership(&text);
            } else {
                self.machine.applied_state_mut().begin_leadership(id, leadership_in(&entry.body));
            }
            self.machine.skip(id, None);
            return Ok(AppliedRun::single(Vec::new(), None));
        };
        if self.is_skipped(id.index, &command) {
            log::warn!("entry {} is skipped because {} lists it", id.index, skipped::NAME);
            self.machine.skip(id, None);
            return Ok(AppliedRun::single(vec![failed(skipped::SKIPPED.to_owned())], None));
        }
        self.publish_events([(entry, &*command)])?;
        let stamp = command.stamp;
        let outcomes = match &command.work {
            Work::Read => {
                self.machine.apply_read(id, stamp, &entry.body);
                Vec::new()
            }
            Work::State(change) => {
                self.machine.skip(id, Some(stamp));
                self.apply_state_change(change.clone());
                Vec::new()
            }
            // Check at apply time, so that every node sees the same earlier writes and agrees.
            Work::Load { only_if_empty: true, .. } if !self.machine.is_empty()? => {
                self.machine.skip(id, Some(stamp));
                vec![failed(NOT_EMPTY.to_owned())]
            }
            Work::Load { sha256, only_if_empty, .. } => {
                let failures = self.load(new, stamp, sha256)?;
                stats::add(Stat::NumRestores, u64::from(*only_if_empty && failures.is_empty()));
                failures
            }
            Work::Script { sha256 } => {
                let body = self.saver().bodies.path(sha256)?;
                self.drafter.discard();
                vec![SqlReplayer::default().run_script(&mut self.machine, id, stamp, &body)?]
            }
            Work::Begin { changed, pages } => {
                let begun = self.machine.begin_pages(id, stamp, (*changed, *pages))?;
                if begun == Written::Differs {
                    // The leader compared its data with a majority before this entry, so the local
                    // data is the wrong one.
                    return Err(self.report_divergence(Difference::Outvoted));
                }
                Vec::new()
            }
            Work::Pages(_) | Work::Batch(_) => unreachable!("these share a transaction"),
        };
        Ok(AppliedRun::single(outcomes, Some(stamp)))
    }

    /// Replaces the database with the file in a detached body. Returns no outcomes on success, and
    /// one failed outcome if the file is unusable.
    fn load(&mut self, new: &NewEntry, stamp: Stamp, sha256: &str) -> Result<Vec<Outcome>, Fault> {
        let (id, origin) = (new.entry.id, Command::origin(&new.entry.body));
        let after = self.machine.applied_state().clone().after_load(id, stamp, &origin);
        self.save_outbox()?;
        let file = self.saver().bodies.consume(sha256, id.index)?;
        let sender = Command::load_sender(&new.entry.body);
        let replaced =
            self.machine.replace_next(after, stamp, file.path(), &sender, &mut self.drafter);
        self.saver().bodies.end_use(sha256, &file, matches!(replaced, Ok(Ok(()))));
        if let Err(unusable) = replaced? {
            return Ok(vec![failed(unusable)]);
        }
        // Do this before responding, so that the client can immediately load the same file again.
        self.after_load(id);
        // Any known damage was in the old file.
        self.shared.set_damage(None);
        Ok(Vec::new())
    }

    /// Publishes the new applied state, removes the applied entries from `run`, and responds to
    /// their callers. Requests that ran against an outdated database are queued again instead.
    fn finish(&mut self, done: AppliedRun, run: &mut VecDeque<NewEntry>) {
        let AppliedRun { outcomes, stamp } = done;
        let applied = self.machine.applied();
        let applied_state = self.machine.applied_state();
        self.shared.writer.update_disk(|disk| {
            disk.applied = applied;
            disk.update_from(applied_state);
            if let Some(stamp) = stamp {
                disk.applied_unix_milliseconds = stamp.unix_milliseconds;
            }
        });
        if let Some(outbox) = &self.outbox {
            outbox.pass(applied.index);
        }
        self.shared.catch_up(applied.index);
        let count = outcomes.len();
        for (outcomes, mut new) in outcomes.into_iter().zip(run.drain(..count)) {
            let must_rerun = |waiting: &mut PendingReply| {
                matches!(&waiting.reply, ReplyTo::Each(batch) if batch.is_outdated)
                    && !planted(InjectedBug::AcknowledgesVoidEntry)
            };
            let rerun = new.waiting.take_if(must_rerun);
            self.answer(new, outcomes);
            if let Some(PendingReply { reply: ReplyTo::Each(runs), .. }) = rerun {
                self.run_again(runs);
            }
        }
    }

    /// Responds to the caller of an applied entry.
    pub(super) fn answer(&self, new: NewEntry, outcomes: Vec<Outcome>) {
        new.end_in_flight(&self.shared);
        if let Some(waiting) = new.waiting {
            let answer = Answer { index: new.entry.id.index, outcomes };
            self.answers.send(waiting, answer, new.entry.body.len());
        }
    }

    /// Publishes a fault that prevents applying the next entry, and schedules a retry.
    fn stall(&mut self, fault: &Fault) {
        if fault.kind == FaultKind::Stopped && self.shared.is_stopping() {
            if self.retry_at.is_none() {
                log::info!("stopped amid an entry; the next start applies it from its beginning");
            }
            self.retry_at = Some(os::now() + RETRY_AFTER);
            return;
        }
        self.exit_if_fatal(fault);
        let next: Index = self.machine.applied().index + 1;
        let is_first = self.retry_at.is_none();
        if is_first {
            log::error!("entry {next} cannot be applied: {fault}; trying again until it can");
        }
        self.retry_at = Some(os::now() + RETRY_AFTER);
        self.shared.writer.fault.set(Some(fault.clone()));
        if fault.kind == FaultKind::DiskFull {
            // The draft (the overlay in which the leader runs SQL) may occupy as much disk space as
            // the entry needs.
            self.drafter.discard();
            // The failed attempt has filled the disk with useless WAL frames.
            self.machine.trim_wal().ok();
            self.handle_full_disk();
            let undo_bytes = self.machine.undo_log().bytes();
            if !is_first && !self.space.failed_space_check {
                self.trim_oldest_undo();
            }
            if !is_first && self.machine.undo_log().bytes() >= undo_bytes {
                self.report_stalled_load(next);
            }
        }
    }

    /// If entry `next` is a load, tells its caller that no more space can be freed. The entry is
    /// committed, so it cannot be withdrawn.
    fn report_stalled_load(&self, next: Index) {
        let mut saver = self.saver();
        let Some(new) = saver.pending.entries_after(next - 1).next() else { return };
        let is_load = |waiting: &PendingReply| matches!(waiting.command.work, Work::Load { .. });
        if new.entry.id.index == next && new.waiting.as_ref().is_some_and(is_load) {
            new.stop_waiting(LOAD_STALLED);
        }
    }

    /// Exits the process if a retry cannot help, or if the disk keeps failing or stays read-only.
    pub(super) fn exit_if_fatal(&mut self, fault: &Fault) {
        self.io_errors += u32::from(fault.kind == FaultKind::InputOutput);
        if fault.needs_restart || self.io_errors >= IO_ERRORS_MAX {
            os::die_of_disk(&format!("{}: {fault}", self.machine.folder().display()));
        }
    }

    /// Clears the fault after an entry was applied successfully.
    fn clear_fault(&mut self) {
        self.io_errors = 0;
        if self.retry_at.take().is_some() {
            log::info!("applying resumes at entry {}", self.machine.applied().index);
            self.shared.writer.fault.set(None);
        }
    }
}

/// Whether entries of this kind can share a transaction.
fn can_share(work: &Work) -> bool {
    matches!(work, Work::Batch(_) | Work::Pages(Pages { changes: Changes::Here(_), .. }))
}

/// Returns an entry's command, or `None` if the entry is not for the state machine.
fn command_of(pending: &NewEntry) -> Option<Cow<'_, Command>> {
    let entry = &pending.entry;
    if entry.kind != EntryKind::Command {
        return None;
    }
    if let Some(waiting) = &pending.waiting {
        return Some(Cow::Borrowed(&waiting.command));
    }
    match Command::decode(&entry.body) {
        Ok(command) => Some(Cow::Owned(command)),
        Err(error) => os::die(&format!(
            "entry {} cannot be read: {error}; was it written by a later version?",
            entry.id.index
        )),
    }
}

fn failed(text: String) -> Outcome {
    Outcome::new(StatementResult::Failed(text), None)
}
