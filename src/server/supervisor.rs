//! Sends systemd notifications: ready, watchdog and stopping.
//!
//! Does nothing unless the environment names a notification socket.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use sd_notify::NotifyState;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::config::Config;
use crate::node::{Dead, Handle, Pulse};
use crate::os::Worker;

/// Health checks per watchdog timeout, so that three may be late on a busy machine.
const LOOKS_PER_DEADLINE: u32 = 4;

/// The check interval divided by this is the time that each thread has to respond.
const WAITS_PER_LOOK: u32 = 3;

/// Owns the watchdog thread, which ends when this is dropped.
pub(super) struct Supervisor {
    _watchdog: Option<Worker>,
}

impl Supervisor {
    /// Reports readiness, and starts the watchdog thread if the supervisor asks for it.
    pub(super) fn report(node: &Handle, config: &Config) -> io::Result<Self> {
        let address = &config.http_advertised;
        let status = format!("serving at {}://{address}", config.http_tls.scheme());
        tell(&[NotifyState::Ready, NotifyState::Status(&status)]);
        node.superseded().inspect(|why| tell_status(why));
        let Some(deadline) = sd_notify::watchdog_enabled().filter(|time| !time.is_zero()) else {
            return Ok(Self { _watchdog: None });
        };
        let mut pulse = Pulse::of(node);
        let watchdog = Worker::spawn("watchdog", Duration::ZERO, move |sleeper| {
            let every = deadline / LOOKS_PER_DEADLINE;
            let mut is_well = true;
            while sleeper.sleep(every) {
                let felt = pulse.feel(every / WAITS_PER_LOOK);
                match felt {
                    Ok(()) => tell(&[NotifyState::Watchdog]),
                    Err(dead) if is_well => complain(dead, &status),
                    Err(_) => {}
                }
                is_well = felt.is_ok();
            }
        })?;
        Ok(Self { _watchdog: Some(watchdog) })
    }

    /// Reports shutdown. From then on only the supervisor's stop timeout applies.
    pub(super) fn stopping(self) {
        tell(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    }
}

/// Sets the line that `systemctl status` shows.
pub(super) fn tell_status(line: &str) {
    tell(&[NotifyState::Status(line)]);
}

/// Runs long work before the node starts. After a restart in place, the watchdog is armed already.
pub(super) fn patiently<T>(work: impl FnOnce() -> T) -> T {
    let deadline = sd_notify::watchdog_enabled().filter(|time| !time.is_zero());
    let _reassuring = deadline.map(|deadline| {
        Worker::spawn("watchdog", Duration::ZERO, move |sleeper| {
            while sleeper.sleep(deadline / LOOKS_PER_DEADLINE) {
                tell(&[NotifyState::Watchdog]);
            }
        })
    });
    work()
}

/// Reports a stall, once per episode, so that the log explains the restart that may follow.
fn complain(dead: Dead, status: &str) {
    let why = match dead {
        Dead::Consensus => "the consensus thread does not answer",
        Dead::Writer => "the writer thread stands still and does not answer",
    };
    log::error!("{why}; unless that ends soon, the supervisor will restart this process");
    tell(&[NotifyState::Status(&format!("{status}, but {why}"))]);
}

fn tell(what: &[NotifyState<'_>]) {
    if let Err(error) = send(what) {
        log::warn!("the supervisor cannot be told ({what:?}): {error}");
    }
}

/// `sd_notify::notify` takes the name of an abstract socket, `@name`, for a path.
fn send(what: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let mut name = name.into_vec();
    if let Some(first @ b'@') = name.first_mut() {
        *first = 0;
    }
    let address = SockAddr::unix(OsString::from_vec(name))?;
    let text: String = what.iter().map(|state| format!("{state}\n")).collect();
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(text.as_bytes(), &address).map(drop)
}
