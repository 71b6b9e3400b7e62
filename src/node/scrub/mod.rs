//! The `scrub` thread periodically reads the whole database to find corruption.
//!
//! It verifies each page's checksum, has SQLite check each table, and compares the content with the
//! other nodes. It reads at low priority and a limited rate, in transactions of a few milliseconds.
//! Reading heals what a peer can supply. A node with other damage refuses backups and snapshots,
//! gives up leadership and reports that it is not ready.
//!
//! Repairs run on the same thread, so they never overlap with a scrub.
//!
//! | file | purpose |
//! |---|---|
//! | `compare` | comparing digests across nodes |
//! | `damage` | persisting known damage across restarts, with the checks that failed |
//! | `error` | why a scrub, a repair or a request of a peer fails |
//! | `healing` | recording and clearing damage; what the node does about it |
//! | `repair` | replacing a damaged database with the leader's; pages and bodies for the peers |

mod compare;
mod damage;
pub(super) mod error;
mod mending;
pub(super) mod repair;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use self::damage::Doubts;
use self::error::ScrubError;
use super::handle::Handle;
use super::handle::backups::{self, PinError};
use super::messages::{Order, Task, TaskReply};
use super::settings::ScrubSettings;
use super::status::{Comparison, ScrubBoard, ScrubReport};
use crate::db::scrub::{Finding, Slice, Structure};
use crate::os::{self, lock};
use crate::raft::Index;

pub(super) use compare::Digests;
pub(super) use damage::read as known_damage;

/// Capacity of the task queue. Further tasks are refused.
pub(in crate::node) const TASKS_MAX: usize = 16;

/// Delay of the first scrub, unless the interval is shorter. A machine is busy just after boot.
const FIRST_AFTER: Duration = Duration::from_secs(3600);

/// Most bytes read in one transaction: some milliseconds from a slow card.
const SLICE_BYTES_MAX: u64 = 4 << 20;

/// Read transactions (slices) per second at a low rate. Each opens a connection.
const SLICES_PER_SECOND: u64 = 2;

/// Attempts per slice, because the limits on pinned snapshots can cancel one.
const ATTEMPTS: u32 = 5;

const ATTEMPT_EVERY: Duration = Duration::from_secs(1);

/// Limit on the findings kept per scrub.
const FINDINGS_MAX: usize = 100;

/// The scrub thread's state.
struct Scrub {
    handle: Handle,
    tasks: Receiver<Task>,
    settings: ScrubSettings,
    /// Callers waiting for the running scrub.
    waiting: Vec<TaskReply<ScrubError>>,
    /// Tasks that arrived during a scrub.
    later: VecDeque<Task>,
    /// Whether a request has met damage during the running scrub.
    is_alarmed: bool,
    /// When the node next tries to get rid of its damage.
    mend_at: Option<Instant>,
    differs_at: Option<PageMismatch>,
}

/// An entry that was made from other pages than this node has.
#[derive(Clone, Copy)]
struct PageMismatch {
    index: Index,
    /// Whether the node has asked the voters about it. Only the first attempt logs an error.
    was_checked: bool,
}

/// Running totals of a scrub.
#[derive(Default)]
struct Tally {
    pages: u64,
    bytes: u64,
    findings: Vec<Finding>,
    skipped: Vec<(String, String)>,
    doubts: Doubts,
}

pub(super) fn start(handle: Handle, tasks: Receiver<Task>) -> std::io::Result<JoinHandle<()>> {
    let settings = handle.desk().settings.scrub;
    let (waiting, later) = (Vec::new(), VecDeque::new());
    let (is_alarmed, mend_at, differs_at) = (false, None, None);
    let scrub = Scrub { handle, tasks, settings, waiting, later, is_alarmed, mend_at, differs_at };
    os::spawn("scrub", move || {
        os::lower_priority();
        scrub.run();
    })
}

impl Scrub {
    fn run(mut self) {
        self.show(|state| state.status.settings = self.settings);
        let mut due = self.settings.interval.map(|every| Instant::now() + every.min(FIRST_AFTER));
        loop {
            self.show(|state| state.due = due);
            self.mend_soon();
            match self.next(due) {
                Task::Stop => return,
                Task::FetchBody(sha256) => self.fetch_body(&sha256),
                Task::Compare => self.compare_and_tell(),
                Task::Differs(index) => {
                    self.differs_at = Some(PageMismatch { index, was_checked: false });
                }
                Task::Skipped => self.check_skipped(),
                Task::Mend => self.mend(),
                // A disk that has damaged one page may have damaged others.
                Task::Alarm => {
                    self.check_unhealed();
                    self.later.push_back(Task::Scrub(None));
                }
                Task::Scrub(reply) => {
                    self.waiting.extend(reply);
                    self.scrub_and_tell();
                    due = self.settings.interval.map(|every| Instant::now() + every);
                }
                Task::Repair(reply) => {
                    self.repair_and_tell(reply);
                }
            }
        }
    }

    fn next(&mut self, due: Option<Instant>) -> Task {
        if let Some(task) = self.later.pop_front() {
            return task;
        }
        let Some(first) = due.into_iter().chain(self.mend_at).min() else {
            return self.tasks.recv().unwrap_or(Task::Stop);
        };
        match self.tasks.recv_deadline(first) {
            Ok(task) => task,
            Err(RecvTimeoutError::Timeout) if Some(first) == self.mend_at => Task::Mend,
            Err(RecvTimeoutError::Timeout) => Task::Scrub(None),
            Err(RecvTimeoutError::Disconnected) => Task::Stop,
        }
    }

    fn show<T>(&self, change: impl FnOnce(&mut ScrubBoard) -> T) -> T {
        change(&mut lock(&self.handle.inner.scrub))
    }

    fn scrub_and_tell(&mut self) {
        let began = Instant::now();
        let result = self.scrub().map(|tally| {
            let comparison = self.compare();
            self.conclude(began, tally, comparison);
        });
        if let Err(why @ (ScrubError::Unreadable(_) | ScrubError::Damaged(_))) = &result {
            log::warn!("the scrub of the database was not finished: {why}");
        }
        self.show(|state| {
            state.status.running = None;
            state.status.failure = result.as_ref().err().map(ToString::to_string);
        });
        if std::mem::take(&mut self.is_alarmed) && self.handle.inner.board.damage().is_none() {
            self.check_unhealed();
        }
        for reply in self.waiting.drain(..) {
            // The caller may have stopped waiting.
            reply.try_send(result.clone()).ok();
        }
    }

    /// Compares with the peers, and publishes either a match with the majority or the damage.
    fn compare_and_tell(&self) {
        let comparison = self.compare();
        let cluster = self.handle.cluster();
        let voters = cluster.members.values().filter(|member| member.is_voter);
        let voters: Vec<&str> = voters.map(|member| member.id.as_str()).collect();
        match self.verdict(&comparison) {
            Some(finding) => self.found(&[finding], Doubts { differs: true, ..Doubts::default() }),
            None if comparison.has_majority(&voters) => {
                self.handle.inner.board.set_like_majority(true);
            }
            None => {}
        }
    }

    fn compare(&self) -> Comparison {
        compare::compare(&self.handle)
    }

    fn scrub(&mut self) -> Result<Tally, ScrubError> {
        loop {
            let (mut tally, database) = (Tally::default(), self.database_name());
            match self.check_all(&mut tally) {
                Err(ScrubError::Damaged(fault)) => {
                    let what = fault.to_string();
                    tally.findings.push(Finding { page: None, table: None, what });
                }
                checked => checked?,
            }
            // What was found in a file says nothing of the one that has replaced it.
            if tally.findings.is_empty() || database == self.database_name() {
                return Ok(tally);
            }
        }
    }

    fn check_all(&mut self, tally: &mut Tally) -> Result<(), ScrubError> {
        self.read_pages(tally)?;
        match self.with_slice(Slice::tables)? {
            Err(finding) => tally.findings.push(finding),
            Ok(tables) => tables.iter().try_for_each(|table| self.check_table(table, tally))?,
        }
        Ok(())
    }

    fn read_pages(&mut self, tally: &mut Tally) -> Result<(), ScrubError> {
        let rate = self.settings.rate.unwrap_or(u64::MAX);
        let bytes_max = (rate / SLICES_PER_SECOND).min(SLICE_BYTES_MAX);
        let mut first = 1;
        let mut database = String::new();
        loop {
            let began = Instant::now();
            let (name, pages, read) = self.with_slice(|slice| {
                let read = slice.read(first, bytes_max)?;
                Ok((slice.database().to_owned(), slice.pages(), read))
            })?;
            if name != database {
                let is_other = !database.is_empty();
                database = name;
                if is_other {
                    // The database was replaced meanwhile, so start over.
                    *tally = Tally::default();
                    first = 1;
                    continue;
                }
            }
            tally.pages += u64::from(read.pages);
            tally.bytes += read.bytes;
            for finding in read.findings {
                self.confirm(finding, tally)?;
            }
            let (done, all) = (tally.pages, u64::from(pages));
            self.show(|state| state.status.running = Some((done, all)));
            self.rest(read.bytes, began)?;
            // A scrub takes hours, and a damaged node must not wait for its end.
            if std::mem::take(&mut self.is_alarmed) {
                self.check_unhealed();
            }
            if self.waiting.is_empty() && self.mend_at.is_some_and(|at| at <= Instant::now()) {
                self.mend();
                self.mend_soon();
            }
            match read.next {
                Some(next) => first = next,
                None => return Ok(()),
            }
        }
    }

    /// Rereads a bad page, because faulty memory or cables can cause transient errors.
    fn confirm(&mut self, finding: Finding, tally: &mut Tally) -> Result<(), ScrubError> {
        let Some(page) = finding.page else { return Ok(()) };
        let again = self.with_slice(|slice| slice.read(page, 1))?;
        if again.findings.is_empty() {
            log::warn!("{finding}; a second read was correct");
            return Ok(());
        }
        tally.doubts.add_page(page);
        if tally.findings.len() < FINDINGS_MAX {
            tally.findings.push(finding);
        }
        Ok(())
    }

    fn check_table(&mut self, table: &str, tally: &mut Tally) -> Result<(), ScrubError> {
        let board = Arc::clone(&self.handle.inner.board);
        let goes_on = move || !board.is_stopping();
        match self.with_slice(|slice| slice.check(table, goes_on.clone()))? {
            Structure::Skipped(why) => tally.skipped.push((table.to_owned(), why)),
            Structure::Checked(found) => {
                // A page that cannot be read causes other findings. They only name its table.
                let is_news = tally.doubts.pages.is_empty();
                for finding in found {
                    if is_news {
                        tally.doubts.tables.insert(table.to_owned());
                    }
                    let same = |known: &&mut Finding| {
                        known.page.is_some() && known.page == finding.page && known.table.is_none()
                    };
                    if let Some(known) = tally.findings.iter_mut().find(same) {
                        known.table.clone_from(&finding.table);
                    } else if is_news && tally.findings.len() < FINDINGS_MAX {
                        tally.findings.push(finding);
                    }
                }
            }
        }
        self.rest(0, Instant::now())
    }

    /// Runs `work` in a short read transaction, and retries if that fails or is cancelled.
    fn with_slice<T>(
        &mut self,
        work: impl Fn(&Slice) -> std::io::Result<T>,
    ) -> Result<T, ScrubError> {
        let mut attempt = 1;
        loop {
            let inner = &self.handle.inner;
            let order = |connection, reply| Order::PinSlice { connection, reply };
            let done = match backups::pin_by(&inner.readers, &inner.orders, order) {
                Ok(slice) => work(&slice),
                Err(PinError::Damaged(fault)) => return Err(ScrubError::Damaged(fault)),
                Err(error) => Err(std::io::Error::other(error)),
            };
            let error = match done {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            self.wait(ATTEMPT_EVERY)?;
            if attempt == ATTEMPTS {
                return Err(ScrubError::Unreadable(Arc::new(error)));
            }
            attempt += 1;
        }
    }

    /// Sleeps long enough to keep within the rate limit.
    fn rest(&mut self, bytes: u64, began: Instant) -> Result<(), ScrubError> {
        // A damaged node must soon know all pages that it lacks.
        let is_urgent = self.handle.inner.board.damage().is_some();
        let time = match self.settings.rate {
            Some(rate) if !is_urgent => {
                Duration::from_millis(bytes.saturating_mul(1000) / rate.max(1))
            }
            Some(_) | None => Duration::ZERO,
        };
        self.wait(time.saturating_sub(began.elapsed()))
    }

    /// Sleeps while handling incoming tasks. Fails if the scrub must end.
    fn wait(&mut self, time: Duration) -> Result<(), ScrubError> {
        let until = Instant::now() + time;
        while !self.handle.inner.board.is_stopping() {
            match self.tasks.recv_deadline(until) {
                Ok(Task::Scrub(reply)) => self.waiting.extend(reply),
                Ok(Task::FetchBody(sha256)) => self.fetch_body(&sha256),
                Ok(Task::Compare) => self.compare_and_tell(),
                Ok(Task::Differs(index)) => {
                    self.differs_at = Some(PageMismatch { index, was_checked: false });
                    self.mend_soon();
                }
                Ok(Task::Skipped) => self.check_skipped(),
                Ok(Task::Alarm) => self.is_alarmed = true,
                Ok(task) => {
                    self.later.push_back(task);
                    return Err(ScrubError::Interrupted);
                }
                Err(RecvTimeoutError::Timeout) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => return Err(ScrubError::Interrupted),
            }
        }
        Err(ScrubError::Interrupted)
    }

    fn conclude(&mut self, began: Instant, tally: Tally, comparison: Comparison) {
        let Tally { pages, bytes, mut findings, skipped, mut doubts } = tally;
        for (table, why) in &skipped {
            log::warn!("table {table} was checked only by its checksums: {why}");
        }
        let difference = self.verdict(&comparison);
        doubts.differs = difference.is_some();
        findings.extend(difference);
        if !findings.is_empty() {
            self.found(&findings, doubts);
        } else if let Some(what) = self.handle.inner.board.damage() {
            self.reconsider(&what, &skipped, &comparison);
        } else {
            log::info!("the database was scrubbed: {pages} pages, and nothing is wrong");
        }
        let (ended, took) = (os::wall_clock(), began.elapsed());
        let report = ScrubReport { ended, took, pages, bytes, findings, skipped, comparison };
        self.show(|state| {
            state.status.finished += 1;
            state.status.last = Some(report);
        });
    }
}
