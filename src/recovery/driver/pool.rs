//! Keeps the sleeping tasks, and lends those that are due to worker threads.
//!
//! A task costs no thread between its turns. A turn may take hours, or hang for ever on a dead file
//! server, and must not hold up the other tasks. If all workers are stuck in such turns, the pool
//! therefore starts a *stand-in*, and it ends surplus workers as soon as they are idle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};

use super::{Driver, Message};
use crate::common::os;
use crate::recovery::restore::TARGETS_MAX;

/// The number of workers while no turn is slow.
pub(super) const WORKERS: usize = 2;

/// A node's limit with stand-ins. All four tasks of each of its targets can hang at once.
pub(super) const WORKERS_MAX: usize = 4 * TARGETS_MAX + WORKERS;

/// How long due tasks wait for a worker before a stand-in is started.
const STAND_IN_AFTER: Duration = Duration::from_millis(20);

/// The pause after the system has refused a thread.
const SPAWN_RETRY: Duration = Duration::from_secs(1);

pub(crate) trait Task {
    /// Does the work that is due, and returns the pause until the next turn. A request ends the pause
    /// early. `Duration::MAX` waits only for a request.
    fn turn(&mut self, is_stopped: &dyn Fn() -> bool) -> Duration;

    /// Runs after the last turn.
    fn finish(&mut self) {}
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId(u64);

/// Dropping this stops the task.
pub(crate) struct TaskHandle {
    id: TaskId,
    driver: Driver,
    wait_max: Duration,
    /// Closing this tells the task to stop. Nothing is ever sent.
    running: Option<Sender<()>>,
    /// Disconnects when the task has been dropped.
    ended: Receiver<()>,
}

type BoxedTask = Box<dyn Task + Send>;
type Preparation = Box<dyn FnOnce() -> BoxedTask + Send>;

enum TaskStage {
    New(Preparation),
    Prepared(BoxedTask),
}

/// A task, and the other ends of its handle's channels.
pub(super) struct StartedTask {
    id: TaskId,
    stage: TaskStage,
    driver: Driver,
    stopped: Receiver<()>,
    _alive: Sender<()>,
}

pub(super) enum PoolMessage {
    Start(StartedTask),
    Wake(TaskId),
    /// A turn has ended. Unless the task has ended too, it comes back with its pause.
    Returned(TaskId, Option<(StartedTask, Duration)>),
}

/// A task that is on a worker.
struct LentTask {
    worker: Sender<StartedTask>,
    is_woken: bool,
}

#[derive(Default)]
pub(super) struct Pool {
    workers_max: usize,
    /// The ends of the pauses, so that a turn costs the same however many tasks sleep.
    timers: BTreeSet<(Instant, TaskId)>,
    /// Each with the end of its pause, if that has one.
    sleeping: BTreeMap<TaskId, (StartedTask, Option<Instant>)>,
    due: VecDeque<StartedTask>,
    lent: BTreeMap<TaskId, LentTask>,
    /// A worker ends when its sender is dropped.
    idle: Vec<Sender<StartedTask>>,
    /// When a stand-in may start, unless a worker has become free by then.
    stand_in_at: Option<Instant>,
}

impl TaskId {
    pub(super) fn unused() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl TaskHandle {
    pub(super) fn start(
        driver: &Driver,
        id: TaskId,
        wait_max: Duration,
        prepare: Preparation,
    ) -> Self {
        let ((running, stopped), (alive, ended)) = (bounded(0), bounded(0));
        let stage = TaskStage::New(prepare);
        let task = StartedTask { id, stage, driver: driver.clone(), stopped, _alive: alive };
        driver.send(Message::Pool(PoolMessage::Start(task)));
        Self { id, driver: driver.clone(), wait_max, running: Some(running), ended }
    }

    /// Asks the task to stop, without waiting for it.
    pub(crate) fn begin_stop(&mut self) {
        self.running = None;
        self.driver.wake(self.id);
    }

    pub(crate) fn stop(&mut self) {
        self.begin_stop();
        self.ended.recv_timeout(self.wait_max).ok();
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Pool {
    pub(super) fn new(workers_max: usize) -> Self {
        Self { workers_max, ..Self::default() }
    }

    pub(super) fn handle(&mut self, message: PoolMessage) {
        match message {
            PoolMessage::Start(task) => self.due.push_back(task),
            PoolMessage::Wake(id) => {
                self.end_pause(id);
                self.lent.entry(id).and_modify(|lent| lent.is_woken = true);
            }
            PoolMessage::Returned(id, returned) => {
                let Some(LentTask { worker, is_woken }) = self.lent.remove(&id) else { return };
                if self.idle.len() < WORKERS {
                    self.idle.push(worker);
                }
                match returned {
                    Some((task, _)) if is_woken => self.due.push_back(task),
                    Some((task, pause)) => {
                        let end = Instant::now().checked_add(pause);
                        self.timers.extend(end.map(|end| (end, id)));
                        self.sleeping.insert(id, (task, end));
                    }
                    None => {}
                }
            }
        }
    }

    /// Lends the due tasks to workers. Returns when it must be called again at the latest.
    pub(super) fn dispatch(&mut self) -> Option<Instant> {
        let now = Instant::now();
        while let Some((_, id)) = self.timers.first().filter(|(end, _)| *end <= now) {
            self.end_pause(*id);
        }
        while !self.due.is_empty()
            && let Some(worker) = self.idle.pop().or_else(|| self.start_worker(now))
            && let Some(task) = self.due.pop_front()
        {
            let id = task.id;
            // An idle worker is waiting for this.
            worker.send(task).ok();
            self.lent.insert(id, LentTask { worker, is_woken: false });
            self.stand_in_at = None;
        }
        self.timers.first().map(|(end, _)| *end).into_iter().chain(self.stand_in_at).min()
    }

    fn end_pause(&mut self, id: TaskId) {
        if let Some((task, end)) = self.sleeping.remove(&id) {
            if let Some(end) = end {
                self.timers.remove(&(end, id));
            }
            self.due.push_back(task);
        }
    }

    /// Returns `None` if the due tasks must wait.
    fn start_worker(&mut self, now: Instant) -> Option<Sender<StartedTask>> {
        if self.lent.len() >= self.workers_max {
            return None;
        }
        let wait = if self.lent.len() < WORKERS { Duration::ZERO } else { STAND_IN_AFTER };
        if now < *self.stand_in_at.get_or_insert(now + wait) {
            return None;
        }
        let (worker, tasks) = bounded(1);
        if let Err(error) = os::spawn("backup", move || tasks.iter().for_each(work)) {
            log::error!("the backups wait, because a thread cannot start: {error}");
            self.stand_in_at = Some(now + SPAWN_RETRY);
            return None;
        }
        Some(worker)
    }
}

/// Gives a task one turn, and sends it back to the driver.
fn work(task: StartedTask) {
    let (id, driver) = (task.id, task.driver.clone());
    let returned = catch_unwind(AssertUnwindSafe(|| task.turn())).unwrap_or_else(|_| {
        log::error!("a task of a backup target has panicked: restart the program to resume it");
        None
    });
    driver.send(Message::Pool(PoolMessage::Returned(id, returned)));
}

impl StartedTask {
    /// Returns `None` if the task has ended.
    fn turn(self) -> Option<(Self, Duration)> {
        let is_stopped = || self.stopped.try_recv() == Err(TryRecvError::Disconnected);
        let mut task = match self.stage {
            TaskStage::New(prepare) => prepare(),
            TaskStage::Prepared(task) => task,
        };
        let pause = if is_stopped() { Duration::ZERO } else { task.turn(&is_stopped) };
        if is_stopped() {
            task.finish();
            return None;
        }
        Some((Self { stage: TaskStage::Prepared(task), ..self }, pause))
    }
}
