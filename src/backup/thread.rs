//! The `backup` thread of a target: watches the clocks and leadership, and takes a backup when one
//! is due.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{never, select};

use super::board::TargetBoard;
use super::config::Due;
use super::order::{Report, Unfulfilled};
use super::run::{Outcome, Runner};
use super::timetable::{Now, Timetable};
use crate::archive::ArchiverHandle;
use crate::os::{self, Sleeper, Worker};
use crate::past::catalogue::Catalogue;
use crate::places::memory::{Fact, Memory};
use crate::stats::{self, Stat};
use crate::stop::Stop;

/// Maximum drift in milliseconds between the two clocks per check. More counts as a jump.
const DRIFT_MAX: u64 = 10_000;

/// Maximum interval between checks of leadership and the wall clock.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The same while the archive is being opened. No write can be restored before the first backup.
const OPENING_POLL_EVERY: Duration = Duration::from_millis(50);

/// The longest pause between a follower's attempts to read the catalogue. Each is one request.
const TRY_EVERY_MAX: Duration = Duration::from_hours(1);

/// How often an idle leader reads the catalogue, to notice a test restore. Each time is one
/// request.
const LOOK_EVERY: Duration = Duration::from_hours(1);

/// The running threads; dropping this ends them.
pub struct Thread(pub(super) Vec<Running>);

/// The threads of one target.
pub(super) struct Running {
    stop: Stop,
    worker: Worker,
    /// It stops after the backups, so that it sees what they did last.
    archiving: Option<ArchiverHandle>,
}

impl Thread {
    /// Cancels the running backups without waiting for them.
    pub fn begin_stop(&mut self) {
        self.0.iter_mut().for_each(Running::begin_stop);
    }

    /// Ends the threads without sending the last entries.
    pub(super) fn cancel(self) {
        self.0.iter().filter_map(|it| it.archiving.as_ref()).for_each(ArchiverHandle::cancel);
    }

    /// Prepares the stop. It waits until each archive can restore all writes so far, or
    /// `is_cancelled` says yes. It cancels the running backups to other targets.
    pub(crate) fn drain(&mut self, is_hurried: &mut dyn FnMut() -> bool) {
        self.0.iter_mut().filter(|it| it.archiving.is_none()).for_each(Running::begin_stop);
        let mut archives: Vec<_> =
            self.0.iter_mut().filter_map(|it| it.archiving.as_mut()).collect();
        archives.iter().for_each(|archive| archive.send_now());
        // A supervisor may end the node while it waits for a target that is away.
        crate::sorting::by_key(&mut archives, |archive| archive.has_alarm());
        let mut was_hurried = false;
        for archive in archives {
            archive.drain(&mut || {
                was_hurried |= is_hurried();
                was_hurried
            });
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

impl Running {
    pub(super) fn start(runner: Runner, archiving: Option<ArchiverHandle>) -> io::Result<Self> {
        let stop = runner.stop.clone();
        let board = runner.board.clone();
        let report = move |failure| board.with(|it| it.heartbeat_error = failure);
        let heartbeat = runner.plan.heartbeat.clone().map(|it| it.start(report)).transpose()?;
        let work = move |sleeper: &Sleeper| Timed { heartbeat, ..Timed::new(runner) }.run(sleeper);
        Ok(Self { stop, worker: Worker::spawn("backup", Duration::MAX, work)?, archiving })
    }

    fn begin_stop(&mut self) {
        self.stop.set();
        self.worker.begin_stop();
    }
}

/// A runner with its timetable.
pub(super) struct Timed {
    pub(super) runner: Runner,
    board: TargetBoard,
    heartbeat: Option<Worker>,
    table: Timetable,
    began: Instant,
    is_leading: bool,
    /// The wall-clock time of `began`, as computed at the last check.
    zero: i64,
    /// Monotonic time of the newest backup that this process took.
    taken: Option<Duration>,
    /// When a schedule began on this node. It tells whether the first backup was missed.
    since: Option<i64>,
    /// Monotonic time at which a follower next tries to read the catalogue.
    try_at: Duration,
    /// Monotonic time at which the leader next looks for clusters that were restored from its own.
    look_at: Duration,
    tag_at_last_look: String,
}

impl Timed {
    pub(super) fn new(runner: Runner) -> Self {
        let (board, began) = (runner.board.clone(), os::now());
        let now = now(began);
        let table = Timetable::new(runner.plan.due.clone(), now);
        Self {
            board,
            since: matches!(runner.plan.due, Due::At(_)).then(|| since(&runner, now.wall)),
            try_at: Duration::ZERO,
            look_at: Duration::ZERO,
            tag_at_last_look: String::new(),
            heartbeat: None,
            runner,
            table,
            began,
            is_leading: false,
            zero: zero(now),
            taken: None,
        }
    }

    fn run(&mut self, sleeper: &Sleeper) {
        let watch = Arc::clone(&self.board.watch);
        loop {
            let pause = self.tick();
            // An on-demand backup waits like a scheduled one, until the leader is ready.
            let is_ready = self.is_leading && !self.board.archive(|log| log.is_opening());
            let ordered = if is_ready { watch.ordered.clone() } else { never() };
            select! {
                recv(ordered) -> first => {
                    let waiting: Vec<_> = first.into_iter().chain(ordered.try_iter()).collect();
                    let report = self.obey();
                    waiting.iter().for_each(|reply| drop(reply.send(report.clone())));
                }
                recv(sleeper.0) -> _ => return,
                recv(watch.asked) -> probe => {
                    if self.is_leading {
                        self.runner.check_newest();
                    }
                    drop(probe);
                }
                default(pause) => {}
            }
        }
    }

    /// Takes a backup if this node leads and one is due. Returns the time until the next check.
    pub(super) fn tick(&mut self) -> Duration {
        let is_due = self.runner.origin.is_due();
        if is_due != self.is_leading {
            self.is_leading = is_due;
            self.on_leadership_change();
        }
        self.watch_clock();
        if !is_due {
            self.try_catalogue();
            return POLL_EVERY;
        }
        if self.board.archive(|log| log.is_opening()) {
            return OPENING_POLL_EVERY;
        }
        // After a failure, the timetable decides when to try again.
        let is_needed = self.board.archive(|log| !log.has_backup_failed && log.needs_backup());
        let is_lost = (self.board.lost().is_some() || self.runner.has_new_keys())
            && self.board.gauges().failures == 0
            && !self.board.archive(|log| log.is_closed());
        let has_turn = self.table.is_due(self.now());
        let is_scheduled = has_turn && !self.table.retries_only_extra(self.now());
        if has_turn || is_needed || is_lost {
            let is_first = is_needed && self.board.gauges().kept == 0;
            if is_first {
                // The archive's first backup takes the place of the first scheduled one.
                self.table.resume(Some(self.now().wall), self.now());
            }
            self.take_one(is_scheduled || is_first).ok();
        }
        self.look_for_restores();
        let now = self.now();
        let wait = self.table.wait(now);
        self.board.with(|it| it.next_due = Some(now.wall.saturating_add(os::milliseconds(wait))));
        wait.min(POLL_EVERY)
    }

    fn now(&self) -> Now {
        now(self.began)
    }

    /// Reads a bucket's catalogue on a follower, until that has worked once. As the leader, the
    /// node then knows that a refusal is temporary, and does not replace the catalogue.
    fn try_catalogue(&mut self) {
        let now = self.now().steady;
        if now < self.try_at || !self.runner.target.has_never_read() {
            return;
        }
        self.try_at = now + self.table.interval().min(TRY_EVERY_MAX);
        if let Err(why) = self.runner.target.catalogue() {
            log::debug!("the catalogue cannot be read yet: {why}");
        }
    }

    /// Lets an idle cluster show that it is alive. The writes of a busy one show that.
    fn look_for_restores(&mut self) {
        let now = self.now().steady;
        if now < self.look_at {
            return;
        }
        self.look_at = now + LOOK_EVERY;
        let tag = self.runner.origin.content_tag();
        if tag == self.tag_at_last_look && self.runner.target.is_shared() {
            self.runner.look_for_restores();
        }
        self.tag_at_last_look = tag;
    }

    /// Handles gaining or losing leadership, which makes the cached state of the target stale.
    fn on_leadership_change(&mut self) {
        self.runner.known = None;
        self.runner.sent_tag = None;
        self.runner.staged = None;
        self.taken = None;
        self.board.with(|it| it.doubt = None);
        if !self.is_leading {
            self.board.with(|it| it.next_due = None);
            return;
        }
        match self.runner.load() {
            Ok(catalogue) => {
                self.resume(&catalogue);
                // The next backup may be a day away.
                if let Err(why) = self.runner.check_not_replaced(&catalogue) {
                    log::warn!("{why}");
                    self.board.failed(&why);
                }
            }
            Err(why) => {
                let place = self.runner.target.describe();
                log::warn!("cannot list the backups at {place}: {why}");
                self.board.failed(&why);
                self.table.failed(self.now());
            }
        }
    }

    fn resume(&mut self, catalogue: &Catalogue) {
        let newest = catalogue.taken().rfind(|it| !it.is_extra).map(|newest| newest.taken_at);
        let now = self.now();
        self.table.resume(newest.or(self.since.filter(|since| *since <= now.wall)), now);
    }

    /// Handles a wall-clock jump: corrects the time of this process's last backup, or else
    /// reschedules.
    fn watch_clock(&mut self) {
        let now = self.now();
        let before = std::mem::replace(&mut self.zero, zero(now));
        if before.abs_diff(self.zero) <= DRIFT_MAX || !self.is_leading {
            return;
        }
        if let Some(taken) = self.taken {
            let age = os::milliseconds(now.steady.saturating_sub(taken));
            self.runner.restamp(now.wall.saturating_sub(age));
        } else if let Some(catalogue) = self.runner.known.clone() {
            self.resume(&catalogue);
        }
    }

    /// Calls the heartbeat's URL, unless the backup has a broken index or the archive is in
    /// trouble.
    fn beat(&self) {
        if self.board.newest().is_some() && self.board.flaw().is_none() {
            self.heartbeat.iter().for_each(Worker::wake);
        }
    }

    /// Takes a backup that has all writes so far.
    pub(super) fn obey(&mut self) -> Report {
        let goal = self.runner.origin.position().changed;
        // After a load, the archive first gets the database as the load left it.
        let first = self.take_one(false)?;
        let is_old = self.board.newest().is_some_and(|copy| copy.position().changed < goal);
        if is_old { self.take_one(false) } else { Ok(first) }
    }

    /// An unscheduled backup leaves the timetable alone, or frequent loads would put it off.
    fn take_one(&mut self, is_scheduled: bool) -> Report {
        let now = self.now();
        self.runner.is_scheduled = is_scheduled;
        if is_scheduled {
            self.table.start(now);
        }
        self.board.running(Some(now.wall));
        let outcome = self.runner.run();
        self.board.running(None);
        match &outcome {
            Ok(outcome @ (Outcome::Taken | Outcome::Unchanged)) => {
                if *outcome == Outcome::Taken {
                    self.taken = Some(now.steady);
                }
                if is_scheduled {
                    self.table.succeeded(self.now());
                } else {
                    self.table.extra_succeeded();
                }
                self.board.succeeded();
                self.beat();
            }
            // Retry soon, because the first tables may be created at any moment.
            Ok(Outcome::Empty) => {
                self.board.with(|it| it.doubt = None);
                self.table.failed(self.now());
            }
            Err(_) if self.runner.stop.is_set() => {}
            Err(why) => {
                stats::add(Stat::UploadsFailed, 1);
                let place = self.runner.target.describe();
                log::warn!("failed to upload to {place}: {why}");
                if is_scheduled {
                    self.table.failed(self.now());
                } else {
                    self.table.extra_failed(self.now());
                }
                self.board.failed(why);
            }
        }
        outcome.map_err(|why| Unfulfilled::Failed(why.to_string()))
    }
}

/// The time at which this node first started with the runner's target, which may be `now`.
fn since(runner: &Runner, now: i64) -> i64 {
    let place = format!("schedule of {}", runner.target.describe());
    let mut memory = Memory::new(&runner.target.context.folder, place);
    let known = memory.get(Fact::Since).and_then(|since| since.parse().ok());
    // A time in the future is from a wrong clock.
    let since = known.unwrap_or(now).min(now);
    memory.note(Fact::Since, &since.to_string());
    since
}

fn now(began: Instant) -> Now {
    Now { steady: os::since(began), wall: os::unix_milliseconds() }
}

/// The wall-clock time at which the monotonic time was zero.
fn zero(now: Now) -> i64 {
    now.wall.saturating_sub(os::milliseconds(now.steady))
}
