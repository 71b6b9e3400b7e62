//! The guard: a second process that runs the command of `quorlite lock`, and kills it when the
//! lock's lease expires.
//!
//! The command must not outlive the lease even if the client hangs or dies. The guard therefore
//! sends no network requests that could delay it, and has its own process group and name, so that
//! it survives when the client is killed or stopped.
//!
//! The client sends the guard 8-byte integers over a socket pair. A negative number is a signal to
//! forward to the command; any other is the new end of the lease, in milliseconds of system uptime.
//! The guard sends back one byte if it has killed the command, and otherwise exits with the
//! command's status.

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

use crate::client::signals::interrupt;
use crate::client::terminal;
use crate::common::os::{self, process_tree};

/// The first argument that makes the program run as a guard.
pub(in crate::client) const GUARD: &str = "--guard-a-lock";

const FORWARDED_SIGNALS: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The guard reads the clock at least this often, because its timer does not advance during a
/// suspend.
const CLOCK_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Exit statuses as in a shell: the command cannot be run, was not found, or was killed by a signal
/// (whose number is added to `SIGNALLED`).
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNALLED: i32 = 128;

/// The status of a command that has died of SIGINT.
pub(super) const INTERRUPTED: i32 = SIGNALLED + SIGINT;

/// The client's handle to the guard.
pub(super) struct GuardProcess {
    process: Child,
    socket: Arc<UnixStream>,
}

/// How the command ended. After `Killed`, none of its processes remains.
pub(super) enum CommandEnd {
    Status(i32),
    Killed,
}

fn forwarded_signals() -> impl Iterator<Item = i32> {
    FORWARDED_SIGNALS.into_iter().filter(|&signal| !os::is_ignored(signal))
}

fn send_to_guard(mut socket: &UnixStream, number: i64) {
    // Ignore errors: the guard may have exited, which the next read detects.
    socket.write_all(&number.to_le_bytes()).ok();
}

pub(super) fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl GuardProcess {
    /// Starts the guard, which starts the command. The command gets SIGTERM `grace` before the
    /// uptime `end`, and SIGKILL at `end`.
    pub(super) fn start(
        args: &[OsString],
        variables: [(&str, String); 2],
        (end, grace): (Duration, Duration),
    ) -> io::Result<Self> {
        let (socket, guard_socket) = UnixStream::pair()?;
        fcntl_setfd(&guard_socket, FdFlags::empty())?;
        process_tree::adopt_orphans()?;
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(forwarded_signals())?;
        interrupt::leave_signals_alone();
        let numbers = [
            guard_socket.as_raw_fd().into(),
            process::getpgrp().as_raw_pid().into(),
            milliseconds(end),
            milliseconds(grace),
        ];
        let mut guard = Command::new("/proc/self/exe");
        // The server binary accepts `GUARD` too, because it may be installed as the client.
        guard.arg0("lock-guard").arg(GUARD).args(numbers.map(|number: i64| number.to_string()));
        let process = guard.args(args).envs(variables).process_group(0).spawn()?;
        let socket = Arc::new(socket);
        let to_guard = Arc::clone(&socket);
        os::spawn("passing", move || {
            for signal in &mut signals {
                // The terminal has sent these to the command too.
                let is_typed = matches!(signal.si_signo, SIGINT | SIGQUIT);
                if !is_typed || signal.si_code != libc::SI_KERNEL {
                    send_to_guard(&to_guard, -i64::from(signal.si_signo));
                }
            }
        })?;
        Ok(Self { process, socket })
    }

    /// Sets the uptime at which the lease ends. A time in the past ends the command immediately.
    pub(super) fn set_end(&self, end: Duration) {
        send_to_guard(&self.socket, milliseconds(end));
    }

    /// Waits up to `time` for the command to end. Returns `None` if it is still running.
    pub(super) fn wait(&mut self, time: Duration) -> Option<CommandEnd> {
        self.socket
            .set_read_timeout(Some(time.clamp(Duration::from_millis(1), CLOCK_CHECK_EVERY)))
            .ok()?;
        let is_killed = match (&*self.socket).read(&mut [0]) {
            Ok(count) => count > 0,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
            Err(_) => return None,
        };
        let status = self.process.wait().ok().and_then(|status| status.code());
        if !is_killed && let Some(status) = status {
            return Some(CommandEnd::Status(status));
        }
        // If the guard itself was killed, this process has adopted the command's processes.
        process_tree::end_descendants(Duration::ZERO);
        Some(CommandEnd::Killed)
    }
}

/// What the guard waits for.
enum GuardEvent {
    /// A new end of the lease, or a negated signal number.
    FromClient(i64),
    ClientGone,
    /// The command has exited.
    Ended(WaitStatus),
}

/// The main function of the guard process. `arguments` are those after [`GUARD`].
pub(in crate::client) fn run(arguments: &[OsString]) -> ExitCode {
    let number = |word: &OsString| word.to_str()?.parse::<u64>().ok();
    let numbers: Option<Vec<u64>> = arguments.iter().take(4).map(number).collect();
    let (Some(&[socket, group, end, grace]), Some([program, args @ ..])) =
        (numbers.as_deref(), arguments.get(4..))
    else {
        return ExitCode::from(CANNOT_RUN);
    };
    let mut command = Command::new(program);
    command.args(args).process_group(i32::try_from(group).unwrap_or(0));
    let times = [end, grace].map(Duration::from_millis);
    match guard(i32::try_from(socket).unwrap_or(0), &mut command, times) {
        Ok(status) => ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX)),
        Err(error) => {
            terminal::print_error(format_args!("cannot run {}: {error}", program.display()));
            ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN })
        }
    }
}

/// Runs `command` until it exits, the lease ends or the client is gone. Returns the exit status.
fn guard(socket: i32, command: &mut Command, [mut end, grace]: [Duration; 2]) -> io::Result<i32> {
    let socket = Arc::new(UnixStream::from(process_tree::inherited(socket)?));
    // Survive a supervisor that signals all processes of a service. Install a handler instead of
    // ignoring the signals, because the command would inherit the ignoring.
    for signal in forwarded_signals() {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    process_tree::adopt_orphans()?;
    process_tree::die_with_parent(command);
    let is_due = |end: Duration| process_tree::uptime() + grace >= end;
    let kill_command = |end: Duration| {
        process_tree::end_descendants(end.min(process_tree::uptime() + grace));
        (&*socket).write_all(&[1]).map(|()| 0).or(Ok(0))
    };
    if is_due(end) {
        return kill_command(end);
    }
    let child = Pid::from_child(&command.spawn()?);
    let (sender, events) = unbounded();
    let (ended, from_client) = (sender.clone(), Arc::clone(&socket));
    os::spawn("client", move || {
        let mut bytes = [0; 8];
        while (&*from_client).read_exact(&mut bytes).is_ok() {
            sender.send(GuardEvent::FromClient(i64::from_le_bytes(bytes))).ok();
        }
        sender.send(GuardEvent::ClientGone).ok();
    })?;
    os::spawn("children", move || {
        let exits = std::iter::repeat_with(|| process::wait(WaitOptions::empty()));
        let mut exits = exits.take_while(|exit| !matches!(exit, Err(rustix::io::Errno::CHILD)));
        let exited = exits.find_map(|exit| exit.ok()?.filter(|(process, _)| *process == child));
        exited.map(|(_, status)| ended.send(GuardEvent::Ended(status)).ok());
    })?;
    let mut is_signalled = false;
    while !is_due(end) {
        match events
            .recv_timeout(end.saturating_sub(process_tree::uptime() + grace).min(CLOCK_CHECK_EVERY))
        {
            Ok(GuardEvent::FromClient(number)) if number >= 0 => {
                end = Duration::from_millis(number.unsigned_abs());
            }
            Ok(GuardEvent::FromClient(number)) => {
                let signal = i32::try_from(-number).ok().and_then(Signal::from_named_raw);
                is_signalled |= !matches!(signal, Some(Signal::USR1 | Signal::USR2 | Signal::HUP));
                signal.map(|signal| process::kill_process(child, signal));
            }
            Ok(GuardEvent::Ended(status)) => {
                let signal = status.terminating_signal().map(|signal| SIGNALLED + signal);
                // A shell that dies of a signal leaves its children running.
                if is_signalled || signal.is_some() {
                    process_tree::end_descendants(end.min(process_tree::uptime() + grace));
                }
                return Ok(signal.or(status.exit_status()).unwrap_or(0));
            }
            Ok(GuardEvent::ClientGone) => break,
            Err(_) => {}
        }
    }
    kill_command(end)
}
