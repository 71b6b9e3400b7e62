//! Runs the command after `--`, and decides what a signal means.
//!
//! While the command runs, it gets every signal, and its end stops `protect`. At any other time, a
//! signal stops `protect`, and a second one ends it at once, which loses nothing that is on the disk.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::client::failure::{Failure, Status};
use crate::client::signals::interrupt;
use crate::common::os::{self, process_tree};
use crate::recovery::backup::protect::Overview;

const STOPPING: [i32; 3] = [SIGHUP, SIGINT, SIGTERM];
const ONLY_FORWARDED: [i32; 4] = [SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH];

/// The statuses with which a shell reports that it cannot run a command, and a death by a signal.
const NOT_FOUND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;
const SIGNALLED: i32 = 128;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Before,
    Running(Pid),
    /// The command has ended by itself, so the next signal is the first.
    Ended,
    Stopping,
}

pub(super) struct Application<'c> {
    words: &'c [OsString],
    overview: Overview,
    stage: Arc<Mutex<Stage>>,
    /// Gives the exit status.
    waiter: Option<JoinHandle<i32>>,
    status: i32,
}

impl<'c> Application<'c> {
    /// Takes over the signals. `words` is empty if there is no command.
    pub(super) fn new(words: &'c [OsString], overview: Overview) -> Result<Self, Failure> {
        let stage = Arc::new(Mutex::new(Stage::Before));
        let (shared, stopped) = (Arc::clone(&stage), overview.clone());
        handle_signals(!words.is_empty(), move |signal| {
            let mut stage = os::lock(&shared);
            match *stage {
                Stage::Running(child) => forward(signal, child),
                _ if !STOPPING.contains(&signal.si_signo) => {}
                Stage::Stopping => signal_hook::low_level::exit(Status::Interrupted as i32),
                Stage::Before | Stage::Ended => {
                    *stage = Stage::Stopping;
                    stopped.finish();
                }
            }
        })?;
        Ok(Self { words, overview, stage, waiter: None, status: 0 })
    }

    /// Starts the command, unless `protect` is stopping. Only the main thread may call this, because
    /// the command is killed when the calling thread ends: it must not write without protection.
    pub(super) fn start(&mut self) {
        let mut stage = os::lock(&self.stage);
        let (Some((program, arguments)), Stage::Before) = (self.words.split_first(), *stage) else {
            return;
        };
        let mut command = Command::new(program);
        process_tree::die_with_parent(command.args(arguments));
        let (shared, overview) = (Arc::clone(&self.stage), self.overview.clone());
        let started = command.spawn().and_then(|mut child| {
            let running = Stage::Running(Pid::from_child(&child));
            let wait = move || {
                let status = child.wait().map_or(NOT_EXECUTABLE, shell_status);
                *os::lock(&shared) = Stage::Ended;
                overview.finish();
                status
            };
            os::spawn_small("command", wait).map(|waiter| (running, Some(waiter)))
        });
        (*stage, self.waiter) = started.unwrap_or_else(|error| {
            log::error!("cannot run {}: {error}", program.display());
            self.status =
                if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
            self.overview.finish();
            (Stage::Ended, None)
        });
    }

    /// Stops the command if it still runs, and returns its exit status.
    pub(super) fn end(self) -> i32 {
        if let Stage::Running(child) = *os::lock(&self.stage) {
            kill_process(child, Signal::TERM).ok();
        }
        self.waiter.map_or(self.status, |waiter| waiter.join().unwrap_or(NOT_EXECUTABLE))
    }
}

/// Runs this program again as a child, reaps every orphan, and returns that child's exit status.
/// `protect` itself cannot wait for any process, or it would take the statuses of its own programs,
/// such as `ssh`.
pub(super) fn run_as_init() -> Result<i32, Failure> {
    let failed = |error: io::Error| Failure::local("cannot start as process 1", &error);
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    let child = Command::new(std::env::current_exe().unwrap_or(name.into())).args(words).spawn();
    let child = Pid::from_child(&child.map_err(failed)?);
    handle_signals(true, move |signal| forward(signal, child))?;
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((ended, status))) if ended == child => {
                return Ok(shell_status(ExitStatus::from_raw(status.as_raw())));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(failed(error.into())),
        }
    }
}

/// Signals that are ignored, as under `nohup`, stay ignored.
fn handle_signals(
    has_child: bool,
    handle: impl Fn(&libc::siginfo_t) + Send + 'static,
) -> Result<(), Failure> {
    let all = STOPPING.into_iter().chain(ONLY_FORWARDED.into_iter().filter(|_| has_child));
    let started = SignalsInfo::<WithRawSiginfo>::new(all.filter(|&signal| !os::is_ignored(signal)))
        .and_then(|mut signals| {
            interrupt::leave_signals_alone();
            os::spawn_small("finish", move || signals.forever().for_each(|signal| handle(&signal)))
        });
    started.map(drop).map_err(|error| Failure::local("cannot wait for signals", &error))
}

fn forward(signal: &libc::siginfo_t, child: Pid) {
    // A terminal sends its keys to the child too, but a hangup only to the leader of the session.
    let has_it = signal.si_code == libc::SI_KERNEL && signal.si_signo != SIGHUP;
    if let Some(signal) = Signal::from_named_raw(signal.si_signo).filter(|_| !has_it) {
        kill_process(child, signal).ok();
    }
}

fn shell_status(status: ExitStatus) -> i32 {
    status.code().unwrap_or(SIGNALLED + status.signal().unwrap_or(0))
}
