//! Helpers for supervising a command and its descendants: receiving an inherited descriptor,
//! adopting orphans, and terminating the whole process tree.

use std::collections::BTreeSet;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions};
use rustix::time::{ClockId, clock_gettime};

/// The first and the longest pause while waiting for processes to exit. Each check reads the status
/// of all processes on the machine, so a command that ignores SIGTERM is checked less often.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);

/// The time since boot. Unlike `Instant`, it keeps advancing while the machine is suspended.
pub(crate) fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Takes ownership of a descriptor that the parent has left open for this process, and prevents
/// child processes from inheriting it.
#[expect(unsafe_code, reason = "only a number names an inherited descriptor")]
pub(crate) fn inherited(number: RawFd) -> io::Result<OwnedFd> {
    if number <= 2 {
        return Err(Errno::BADF.into());
    }
    fs::symlink_metadata(format!("/proc/self/fd/{number}"))?;
    // SAFETY: the descriptor is open, and nothing else owns it, because the caller has not opened
    // any file yet.
    let owned = unsafe { OwnedFd::from_raw_fd(number) };
    fcntl_setfd(&owned, FdFlags::CLOEXEC)?;
    Ok(owned)
}

/// Makes the kernel kill the command when the calling thread ends.
#[expect(unsafe_code, reason = "only the child itself can ask for that")]
pub(crate) fn die_with_parent(command: &mut Command) {
    let set_signal = || Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call and does not allocate.
    unsafe { command.pre_exec(set_signal) };
}

/// Makes this process the parent of any orphans among its descendants, so that none can escape
/// termination.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Sends SIGTERM to each child, and SIGKILL once [`uptime`] reaches `kill_at`. Returns when no
/// descendant is left.
pub(crate) fn end_descendants(kill_at: Duration) {
    let mut signalled = BTreeSet::new();
    let mut pause = POLL_PAUSE_MIN;
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Err(Errno::CHILD) => return,
            Ok(Some(_)) | Err(_) => continue,
            Ok(None) => {}
        }
        for child in children() {
            // Errors are ignored, because the child may have exited in the meantime.
            if uptime() >= kill_at {
                process::kill_process(child, Signal::KILL).ok();
            } else if signalled.insert(child.as_raw_pid()) {
                process::kill_process(child, Signal::TERM).ok();
                pause = POLL_PAUSE_MIN;
            }
        }
        std::thread::sleep(kill_at.saturating_sub(uptime()).clamp(POLL_PAUSE_MIN, pause));
        pause = (2 * pause).min(POLL_PAUSE_MAX);
    }
}

fn children() -> impl Iterator<Item = Pid> {
    let own_pid = std::process::id().to_string();
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
        let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let status = fs::read(entry.path().join("stat")).ok()?;
        // The parent's id follows the process name, which is in parentheses and may contain any
        // character.
        let after_name = status.rsplit(|byte| *byte == b')').next()?;
        (after_name.split(|byte| *byte == b' ').nth(2)? == own_pid.as_bytes()).then_some(process)
    })
}
