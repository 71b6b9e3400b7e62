//! The guard: a second process that runs the command, and ends it when the lease does.
//!
//! It makes no request, so nothing delays it. It has a process group and a name of its own, so it
//! outlives a client that is killed or stopped. The client sends it numbers of eight bytes: a signal
//! to pass on as a negative one, or else the lease's new end in milliseconds of uptime.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::unbounded;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::client::{interrupt, terminal};
use crate::os::{self, family};

/// The guard's first argument.
pub(in crate::client) const GUARD: &str = "--guard-a-lock";

const PASSED_ON: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The guard reads the clock at least this often, because its timer stands still in a suspend.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A shell's statuses: the command cannot run, is not found, or was ended by the signal added to it.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNALLED: i32 = 128;

/// The client's side.
pub(super) struct Guard {
    process: Child,
    line: Arc<UnixStream>,
}

/// How the command has ended. None of its processes is left after `Killed`.
pub(super) enum End {
    Status(i32),
    Cut,
}

fn passed_on() -> impl Iterator<Item = i32> {
    PASSED_ON.into_iter().filter(|&signal| !os::is_ignored(signal))
}

fn tell(mut line: &UnixStream, number: i64) {
    // The guard may have ended, which the next read shows.
    line.write_all(&number.to_le_bytes()).ok();
}

fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Guard {
    /// Starts the command. It gets SIGTERM `grace` before the uptime `end`, and SIGKILL then.
    pub(super) fn start(
        words: &[OsString],
        variables: [(&str, String); 2],
        (end, grace): (Duration, Duration),
    ) -> io::Result<Self> {
        let (line, theirs) = UnixStream::pair()?;
        fcntl_setfd(&theirs, FdFlags::empty())?;
        family::adopt_orphans()?;
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(passed_on())?;
        interrupt::leave_signals_alone();
        let numbers = [
            theirs.as_raw_fd().into(),
            process::getpgrp().as_raw_pid().into(),
            milliseconds(end),
            milliseconds(grace),
        ];
        let mut guard = Command::new("/proc/self/exe");
        // The server's program knows this name too, for it may be the installed client.
        guard.arg0("lock-guard").arg(GUARD).args(numbers.map(|number: i64| number.to_string()));
        let process = guard.args(words).envs(variables).process_group(0).spawn()?;
        let line = Arc::new(line);
        let to_guard = Arc::clone(&line);
        os::spawn("passing", move || {
            for signal in &mut signals {
                // The terminal has sent these to the command too.
                let is_typed = matches!(signal.si_signo, SIGINT | SIGQUIT);
                if !is_typed || signal.si_code != libc::SI_KERNEL {
                    tell(&to_guard, -i64::from(signal.si_signo));
                }
            }
        })?;
        Ok(Self { process, line })
    }

    /// Moves the end of the lease, also into the past.
    pub(super) fn set_end(&self, end: Duration) {
        tell(&self.line, milliseconds(end));
    }

    /// Waits up to `time` for the command's end.
    pub(super) fn wait(&mut self, time: Duration) -> Option<End> {
        self.line.set_read_timeout(Some(time.clamp(Duration::from_millis(1), LOOK_EVERY))).ok()?;
        let is_cut = match (&*self.line).read(&mut [0]) {
            Ok(count) => count > 0,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
            Err(_) => return None,
        };
        let status = self.process.wait().ok().and_then(|status| status.code());
        if !is_cut && let Some(status) = status {
            return Some(End::Status(status));
        }
        // A guard that was killed has left the command's processes to this one.
        family::end_descendants(Duration::ZERO);
        Some(End::Cut)
    }
}

/// What the guard waits for.
enum Event {
    Told(i64),
    ClientGone,
    Ended(WaitStatus),
}

/// Runs the guard. `arguments` are those behind [`GUARD`].
pub(in crate::client) fn run(arguments: &[OsString]) -> ExitCode {
    let number = |word: &OsString| word.to_str()?.parse::<u64>().ok();
    let numbers: Option<Vec<u64>> = arguments.iter().take(4).map(number).collect();
    let (Some(&[line, group, end, grace]), Some([program, words @ ..])) =
        (numbers.as_deref(), arguments.get(4..))
    else {
        return ExitCode::from(CANNOT_RUN);
    };
    let mut command = Command::new(program);
    command.args(words).process_group(i32::try_from(group).unwrap_or(0));
    let times = [end, grace].map(Duration::from_millis);
    match guard(i32::try_from(line).unwrap_or(0), &mut command, times) {
        Ok(status) => ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX)),
        Err(error) => {
            terminal::complain(format_args!("cannot run {}: {error}", program.display()));
            ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN })
        }
    }
}

fn guard(line: i32, command: &mut Command, [mut end, grace]: [Duration; 2]) -> io::Result<i32> {
    let line = Arc::new(UnixStream::from(family::inherited(line)?));
    // A supervisor signals all processes of a service. A handler is not inherited, unlike ignoring.
    for signal in passed_on() {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    family::adopt_orphans()?;
    family::die_with_parent(command);
    let is_due = |end: Duration| family::uptime() + grace >= end;
    let cut = |end: Duration| {
        family::end_descendants(end.min(family::uptime() + grace));
        (&*line).write_all(&[1]).map(|()| 0).or(Ok(0))
    };
    if is_due(end) {
        return cut(end);
    }
    let child = Pid::from_child(&command.spawn()?);
    let (told, events) = unbounded();
    let (ended, from_client) = (told.clone(), Arc::clone(&line));
    os::spawn("client", move || {
        let mut bytes = [0; 8];
        while (&*from_client).read_exact(&mut bytes).is_ok() {
            told.send(Event::Told(i64::from_le_bytes(bytes))).ok();
        }
        told.send(Event::ClientGone).ok();
    })?;
    os::spawn("children", move || {
        let all = std::iter::repeat_with(|| process::wait(WaitOptions::empty()));
        let mut all = all.take_while(|one| !matches!(one, Err(rustix::io::Errno::CHILD)));
        let own = all.find_map(|one| one.ok()?.filter(|(process, _)| *process == child));
        own.map(|(_, status)| ended.send(Event::Ended(status)).ok());
    })?;
    let mut is_signalled = false;
    while !is_due(end) {
        match events.recv_timeout(end.saturating_sub(family::uptime() + grace).min(LOOK_EVERY)) {
            Ok(Event::Told(number)) if number >= 0 => {
                end = Duration::from_millis(number.unsigned_abs());
            }
            Ok(Event::Told(number)) => {
                let signal = i32::try_from(-number).ok().and_then(Signal::from_named_raw);
                is_signalled |= !matches!(signal, Some(Signal::USR1 | Signal::USR2 | Signal::HUP));
                signal.map(|signal| process::kill_process(child, signal));
            }
            Ok(Event::Ended(status)) => {
                let signal = status.terminating_signal().map(|signal| SIGNALLED + signal);
                // A shell that is ended leaves its commands running.
                if is_signalled || signal.is_some() {
                    family::end_descendants(end.min(family::uptime() + grace));
                }
                return Ok(signal.or(status.exit_status()).unwrap_or(0));
            }
            Ok(Event::ClientGone) => break,
            Err(_) => {}
        }
    }
    cut(end)
}
