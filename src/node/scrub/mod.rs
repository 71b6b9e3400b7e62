//! The `scrub` thread periodically reads the whole database to find corruption.
//!
//! A scrub verifies each page's checksum, has SQLite check each table, and compares the content
//! with the other nodes. It reads at low priority and a limited rate, in *slices*: read
//! transactions of a few milliseconds. Reading a corrupt page *heals* it if a peer can supply the
//! page. A node with other damage refuses backups and snapshots, gives up leadership and reports
//! that it is not ready.
//!
//! Repairs, which replace the whole database, run on the same thread, so they never overlap with a
//! scrub.
//!
//! | file | purpose |
//! |---|---|
//! | `compare` | comparing digests across nodes |
//! | `damage` | persisting known damage across restarts, with the checks that failed |
//! | `error` | why a scrub, a repair or a peer's request fails |
//! | `healing` | recording and clearing damage, and choosing the remedy |
//! | `rebuild` | building a new file without the lost pages, if they hold no rows |
//! | `repair` | replacing a damaged database with the leader's; serving peers that need data |

mod compare;
mod damage;
pub(super) mod error;
mod healing;
mod rebuild;
pub(super) mod repair;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use self::damage::FailedChecks;
use self::error::ScrubError;
use self::rebuild::RebuildAttempts;
use super::handle::Handle;
use super::handle::backups::SnapshotError;
use super::messages::{ScrubTask, TaskReply, WriterMessage};
use super::settings::ScrubSettings;
use super::shared::SharedState;
use super::status::{Comparison, ScrubReport, SharedScrub};
use crate::common::os;
use crate::engine::check::scrub::{Finding, Slice, Structure};
use crate::engine::query::readers::Readers;
use crate::replication::raft::{EntryId, Index};

pub(super) use compare::DigestJobs;
pub(super) use damage::{clear as clear_damage, read as known_damage};

/// Capacity of the task queue. Further tasks are refused.
pub(in crate::node) const TASKS_MAX: usize = 16;

/// Delay of the first scrub, unless the interval is shorter. A machine is busy just after boot.
const FIRST_AFTER: Duration = Duration::from_secs(3600);

/// Limit on the bytes read in one transaction, which take some milliseconds from a slow SD card.
const SLICE_BYTES_MAX: u64 = 4 << 20;

/// Read transactions (slices) per second at a low rate. Each opens a connection.
const SLICES_PER_SECOND: u64 = 2;

/// Attempts per slice, because the limits on pinned (open) snapshots can cancel a slice.
const ATTEMPTS: u32 = 5;

const ATTEMPT_EVERY: Duration = Duration::from_secs(1);

/// Limit on the findings (reported problems) kept per scrub.
const FINDINGS_MAX: usize = 100;

/// From this many tables on, one check of the whole database is tried first, because the time of
/// separate checks grows with the square of their number.
const WHOLE_CHECK_TABLES_MIN: usize = 256;

/// The scrub thread's state.
struct Scrubber {
    handle: Handle,
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
    tasks: Receiver<ScrubTask>,
    settings: ScrubSettings,
    /// Callers waiting for the running scrub.
    waiting: Vec<TaskReply<ScrubError>>,
    /// Tasks that arrived during a scrub.
    deferred: VecDeque<ScrubTask>,
    /// Whether a request has read a corrupt page during the running scrub.
    has_corrupt_read: bool,
    /// When the node next tries to heal or repair its damage.
    heal_at: Option<Instant>,
    mismatch: Option<PageMismatch>,
    /// The last change of data when the database was last saved for a repair.
    saved_at: Option<EntryId>,
    rebuilds: RebuildAttempts,
}

/// A log entry that cannot be applied, because it was made from different pages than this node has.
#[derive(Clone, Copy)]
struct PageMismatch {
    index: Index,
    /// Whether the node has asked the voters about the entry. Only the first attempt logs an error.
    was_checked: bool,
    /// Whether the database may have writes that the cluster does not have.
    is_forked: bool,
}

/// Running totals of a scrub.
#[derive(Default)]
struct ScrubTotals {
    pages: u64,
    bytes: u64,
    findings: Vec<Finding>,
    /// The tables whose structure could not be checked, each with the reason.
    skipped: Vec<(String, String)>,
    failed_checks: FailedChecks,
}

pub(super) fn start(handle: Handle, tasks: Receiver<ScrubTask>) -> std::io::Result<JoinHandle<()>> {
    let settings = handle.monitor().settings.scrub;
    let (waiting, deferred) = (Vec::new(), VecDeque::new());
    let (has_corrupt_read, heal_at, mismatch) = (false, None, None);
    let scrub = Scrubber {
        shared: Arc::clone(&handle.channels().shared),
        readers: Arc::clone(handle.readers()),
        handle,
        tasks,
        settings,
        waiting,
        deferred,
        has_corrupt_read,
        heal_at,
        mismatch,
        saved_at: None,
        rebuilds: RebuildAttempts::default(),
    };
    os::spawn("scrub", move || {
        os::lower_priority();
        scrub.run();
    })
}

impl Scrubber {
    fn run(mut self) {
        os::fs::remove_dir_all(self.handle.folder().join(rebuild::TEMP_DIR)).ok();
        self.publish(|state| state.status.settings = self.settings);
        let mut due = self.settings.interval.map(|every| Instant::now() + every.min(FIRST_AFTER));
        loop {
            self.publish(|state| state.due = due);
            self.schedule_healing();
            match self.next_task(due) {
                ScrubTask::Stop => return,
                ScrubTask::FetchBody(sha256) => self.fetch_body(&sha256),
                ScrubTask::Compare => self.compare_and_report(),
                ScrubTask::Differs { index, is_forked } => {
                    self.record_mismatch(index, is_forked);
                }
                ScrubTask::Heal => self.heal(),
                // A disk that has damaged one page may have damaged others.
                ScrubTask::CorruptRead => {
                    self.check_unhealed();
                    self.deferred.push_back(ScrubTask::Scrub(None));
                }
                ScrubTask::Scrub(reply) => {
                    self.waiting.extend(reply);
                    self.scrub_and_report();
                    due = self.settings.interval.map(|every| Instant::now() + every);
                }
                ScrubTask::Repair(reply) => {
                    self.repair_and_report(reply);
                }
            }
        }
    }

    /// Waits for the next task, which may be a healing attempt or the scrub that is scheduled for
    /// `due`.
    fn next_task(&mut self, due: Option<Instant>) -> ScrubTask {
        if let Some(task) = self.deferred.pop_front() {
            return task;
        }
        let Some(first) = due.into_iter().chain(self.heal_at).min() else {
            return self.tasks.recv().unwrap_or(ScrubTask::Stop);
        };
        match self.tasks.recv_deadline(first) {
            Ok(task) => task,
            Err(RecvTimeoutError::Timeout) if Some(first) == self.heal_at => ScrubTask::Heal,
            Err(RecvTimeoutError::Timeout) => ScrubTask::Scrub(None),
            Err(RecvTimeoutError::Disconnected) => ScrubTask::Stop,
        }
    }

    /// Updates the scrub status that other threads can read.
    fn publish<T>(&self, change: impl FnOnce(&mut SharedScrub) -> T) -> T {
        change(&mut self.handle.repairs().state())
    }

    fn scrub_and_report(&mut self) {
        let began = Instant::now();
        let result = self.scrub().map(|totals| {
            let comparison = self.compare();
            self.conclude(began, totals, comparison);
        });
        if let Err(error @ (ScrubError::Unreadable(_) | ScrubError::Damaged(_))) = &result {
            log::warn!("the scrub of the database was not finished: {error}");
        }
        self.publish(|state| {
            state.status.running = None;
            state.status.failure = result.as_ref().err().map(ToString::to_string);
        });
        if std::mem::take(&mut self.has_corrupt_read) && self.shared.damage().is_none() {
            self.check_unhealed();
        }
        for reply in self.waiting.drain(..) {
            // The caller may have stopped waiting.
            reply.send(result.clone()).ok();
        }
    }

    /// Compares with the peers, and publishes either a match with the majority or the damage.
    fn compare_and_report(&self) {
        let comparison = self.compare();
        let cluster = self.handle.raft().cluster();
        let voters = cluster.members.values().filter(|member| member.is_voter);
        let voters: Vec<&str> = voters.map(|member| member.id.as_str()).collect();
        match self.evaluate_comparison(&comparison) {
            Some(finding) => self.record_damage(
                &[finding],
                FailedChecks { differs: true, ..FailedChecks::default() },
            ),
            None if comparison.has_majority(&voters) => {
                self.shared.set_matches_majority(true);
            }
            None => {}
        }
    }

    fn compare(&self) -> Comparison {
        compare::compare(&self.handle)
    }

    fn scrub(&mut self) -> Result<ScrubTotals, ScrubError> {
        loop {
            let (mut totals, database) = (ScrubTotals::default(), self.database_name());
            match self.check_all(&mut totals) {
                Err(ScrubError::Damaged(fault)) => {
                    let description = fault.to_string();
                    totals.findings.push(Finding { page: None, table: None, what: description });
                }
                checked => checked?,
            }
            // If the database was replaced meanwhile, the findings concern the old file, so scrub
            // again.
            if totals.findings.is_empty() || database == self.database_name() {
                return Ok(totals);
            }
        }
    }

    fn check_all(&mut self, totals: &mut ScrubTotals) -> Result<(), ScrubError> {
        self.read_pages(totals)?;
        match self.with_slice(Slice::tables)? {
            Err(finding) => totals.findings.push(finding),
            Ok(tables) => self.check_tables(&tables, totals)?,
        }
        Ok(())
    }

    fn read_pages(&mut self, totals: &mut ScrubTotals) -> Result<(), ScrubError> {
        let rate = self.settings.rate.unwrap_or(u64::MAX);
        let bytes_max = (rate / SLICES_PER_SECOND).min(SLICE_BYTES_MAX);
        let mut first = 1;
        let mut database = String::new();
        // A damaged node must quickly find all of its bad pages, also once the first are healed.
        let mut is_urgent = false;
        loop {
            let began = Instant::now();
            let (name, pages, read) = self.with_slice(|slice| {
                let read = slice.read(first, bytes_max)?;
                Ok((slice.database().to_owned(), slice.pages(), read))
            })?;
            if name != database {
                let was_replaced = !database.is_empty();
                database = name;
                if was_replaced {
                    // The database was replaced meanwhile, so start over.
                    *totals = ScrubTotals::default();
                    first = 1;
                    continue;
                }
            }
            totals.pages += u64::from(read.pages);
            totals.bytes += read.bytes;
            for finding in read.findings {
                self.confirm(finding, totals)?;
            }
            let (done, total) = (totals.pages, u64::from(pages));
            self.publish(|state| state.status.running = Some((done, total)));
            is_urgent |= self.shared.damage().is_some();
            self.throttle(if is_urgent { 0 } else { read.bytes }, began)?;
            // A scrub takes hours, and a damaged node must not wait that long to be healed.
            if std::mem::take(&mut self.has_corrupt_read) {
                self.check_unhealed();
            }
            if self.waiting.is_empty() && self.heal_at.is_some_and(|at| at <= Instant::now()) {
                self.heal();
                self.schedule_healing();
            }
            match read.next {
                Some(next) => first = next,
                None => return Ok(()),
            }
        }
    }

    /// Rereads a bad page, because faulty memory or cables can cause transient errors.
    fn confirm(&mut self, finding: Finding, totals: &mut ScrubTotals) -> Result<(), ScrubError> {
        let Some(page) = finding.page else { return Ok(()) };
        // A limit of one byte reads only this page.
        let again = self.with_slice(|slice| slice.read(page, 1))?;
        if again.findings.is_empty() {
            log::warn!("{finding}; a second read was correct");
            return Ok(());
        }
        totals.failed_checks.add_page(page);
        if totals.findings.len() < FINDINGS_MAX {
            totals.findings.push(finding);
        }
        Ok(())
    }

    fn check_tables(
        &mut self,
        mut tables: &[String],
        totals: &mut ScrubTotals,
    ) -> Result<(), ScrubError> {
        let shared = Arc::clone(&self.shared);
        let should_continue = move || !shared.is_stopping();
        if tables.len() >= WHOLE_CHECK_TABLES_MIN
            && self.with_slice(|slice| slice.is_intact(should_continue.clone()))?
        {
            return Ok(());
        }
        while !tables.is_empty() {
            let results = self.with_slice(|slice| slice.check(tables, should_continue.clone()))?;
            let checked;
            (checked, tables) = tables.split_at(results.len());
            for (table, result) in checked.iter().zip(results) {
                Self::add_result(table, result, totals);
            }
            self.throttle(0, Instant::now())?;
        }
        Ok(())
    }

    fn add_result(table: &str, result: Structure, totals: &mut ScrubTotals) {
        match result {
            Structure::Skipped(reason) => totals.skipped.push((table.to_owned(), reason)),
            Structure::Checked(table_findings) => {
                // An unreadable page causes secondary findings here. They are used only to add the
                // table's name to the finding for that page.
                let has_no_bad_pages = totals.failed_checks.pages.is_empty();
                for finding in table_findings {
                    if has_no_bad_pages {
                        totals.failed_checks.tables.insert(table.to_owned());
                    }
                    let same = |known: &&mut Finding| {
                        known.page.is_some() && known.page == finding.page && known.table.is_none()
                    };
                    if let Some(known) = totals.findings.iter_mut().find(same) {
                        known.table.clone_from(&finding.table);
                    } else if has_no_bad_pages && totals.findings.len() < FINDINGS_MAX {
                        totals.findings.push(finding);
                    }
                }
            }
        }
    }

    /// Runs `work` in a short read transaction, and retries if that fails or is cancelled.
    fn with_slice<T>(
        &mut self,
        work: impl Fn(&Slice) -> std::io::Result<T>,
    ) -> Result<T, ScrubError> {
        let mut attempt = 1;
        loop {
            let message = |connection, reply| WriterMessage::SnapshotSlice { connection, reply };
            let done = match self.handle.backups().pin_by(message) {
                Ok(slice) => work(&slice),
                Err(SnapshotError::Damaged(fault)) => return Err(ScrubError::Damaged(fault)),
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
    fn throttle(&mut self, bytes: u64, began: Instant) -> Result<(), ScrubError> {
        let time = self.settings.rate.map_or(Duration::ZERO, |rate| {
            Duration::from_millis(bytes.saturating_mul(1000) / rate.max(1))
        });
        self.wait(time.saturating_sub(began.elapsed()))
    }

    /// Sleeps while handling incoming tasks. Fails if the scrub must end.
    fn wait(&mut self, time: Duration) -> Result<(), ScrubError> {
        let until = Instant::now() + time;
        while !self.shared.is_stopping() {
            match self.tasks.recv_deadline(until) {
                Ok(ScrubTask::Scrub(reply)) => self.waiting.extend(reply),
                Ok(ScrubTask::FetchBody(sha256)) => self.fetch_body(&sha256),
                Ok(ScrubTask::Compare) => self.compare_and_report(),
                Ok(ScrubTask::Differs { index, is_forked }) => {
                    self.record_mismatch(index, is_forked);
                    self.schedule_healing();
                }
                Ok(ScrubTask::CorruptRead) => self.has_corrupt_read = true,
                Ok(task) => {
                    self.deferred.push_back(task);
                    return Err(ScrubError::Interrupted);
                }
                Err(RecvTimeoutError::Timeout) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => return Err(ScrubError::Interrupted),
            }
        }
        Err(ScrubError::Interrupted)
    }

    /// Records or clears the damage according to a finished scrub, and publishes the report.
    fn conclude(&mut self, began: Instant, totals: ScrubTotals, comparison: Comparison) {
        let ScrubTotals { pages, bytes, mut findings, skipped, mut failed_checks } = totals;
        for (table, reason) in &skipped {
            log::warn!("table {table} was checked only by its checksums: {reason}");
        }
        let difference = self.evaluate_comparison(&comparison);
        failed_checks.differs = difference.is_some();
        findings.extend(difference);
        if !findings.is_empty() {
            self.record_damage(&findings, failed_checks);
        } else if let Some(description) = self.shared.damage() {
            self.clear_if_disproved(&description, &skipped, &comparison);
        } else {
            log::info!("the database was scrubbed: {pages} pages, and nothing is wrong");
        }
        let (ended, took) = (os::wall_clock(), began.elapsed());
        let report = ScrubReport { ended, took, pages, bytes, findings, skipped, comparison };
        self.publish(|state| {
            state.status.finished += 1;
            state.status.last = Some(report);
        });
    }
}
