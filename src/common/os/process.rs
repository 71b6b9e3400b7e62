//! Control of this process: exiting after a fatal error, requesting a shutdown, replacing the
//! program, dropping root privileges, querying signals and notifying systemd.

use std::ffi::{CString, OsString};
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::ptr;

use sd_notify::NotifyState;
use socket2::{Domain, SockAddr, Socket, Type};

use super::Guest;
#[cfg(test)]
use super::simulated;

/// Exit code after a fatal internal error.
const EXIT_FATAL: i32 = 70;

/// Exit code of a process whose disk failed.
const EXIT_DISK_FAILURE: i32 = 74;

/// Sends a notification to systemd, if it listens. `sd_notify::notify` would mistake the name of an
/// abstract socket, `@name`, for a path.
pub(crate) fn notify_supervisor(states: &[NotifyState<'_>]) -> io::Result<()> {
    if Guest::is_present() {
        return Ok(());
    }
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let mut name = name.into_vec();
    if let Some(first @ b'@') = name.first_mut() {
        *first = 0;
    }
    let address = SockAddr::unix(OsString::from_vec(name))?;
    let text: String = states.iter().map(|state| format!("{state}\n")).collect();
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(text.as_bytes(), &address).map(drop)
}

/// Logs the reason and exits immediately, like a crash. The next start recovers.
pub fn die(reason: &str) -> ! {
    log::error!("{reason}");
    #[cfg(test)]
    assert!(!simulated::is_set(), "{reason}");
    log::logger().flush();
    #[expect(clippy::exit, reason = "the one place that ends the process without unwinding")]
    std::process::exit(EXIT_FATAL)
}

/// Like `die`, for a disk failure. Adds advice for the operator.
pub fn die_of_disk(reason: &str) -> ! {
    die_of_directory(&format!(
        "{reason}: stopping because the disk can no longer be relied on (is it failing, or mounted \
         read-only?); check the system log, then start this node again: it \
         resumes from the data that was synced"
    ))
}

/// Like `die_of_disk`, for a `reason` that already includes advice for the operator.
pub(super) fn die_of_directory(reason: &str) -> ! {
    #[cfg(test)]
    assert!(!simulated::is_set(), "{reason}");
    log::error!("{reason}");
    log::logger().flush();
    #[expect(clippy::exit, reason = "as above, with a code of its own")]
    std::process::exit(EXIT_DISK_FAILURE)
}

/// Starts a graceful shutdown by raising SIGTERM. If the node is embedded in another program, which
/// owns the signals, calls the node's stop callback instead.
pub fn ask_to_stop() {
    if Guest::ask_to_stop() {
        return;
    }
    if let Err(error) = signal_hook::low_level::raise(signal_hook::consts::SIGTERM) {
        die(&format!("the process cannot signal itself: {error}"));
    }
}

/// Replaces this process with `program`, and returns only if that fails. `Command::exec` is not
/// used because it would first make SIGPIPE fatal again, while other threads may still write to
/// closed TLS connections.
pub(crate) fn exec(program: &Path, arguments: impl Iterator<Item = OsString>) -> io::Error {
    let words = [program.into()].into_iter().chain(arguments);
    let words = words.map(|word| CString::new(word.into_encoded_bytes()));
    let words = match words.collect::<Result<Vec<_>, _>>() {
        Ok(words) => words,
        Err(error) => return error.into(),
    };
    let list: Vec<_> = words.iter().map(|word| word.as_ptr()).chain([ptr::null()]).collect();
    log::logger().flush();
    #[expect(unsafe_code, reason = "the only way that leaves the signals alone (execv(3))")]
    // SAFETY: `words` outlives the call, and `list` ends with a null pointer after the program.
    unsafe {
        libc::execv(list[0], list[1..].as_ptr())
    };
    io::Error::last_os_error()
}

/// Permanently drops root privileges and continues as `user`, with `group` and the user's
/// supplementary groups.
pub(crate) fn become_user(user: u32, group: u32) -> io::Result<()> {
    let groups = supplementary_groups(user).unwrap_or_default();
    #[expect(unsafe_code, reason = "only libc changes the user of all threads (setuid(2))")]
    // SAFETY: the pointer and the length are those of `groups`, which outlives the call.
    let has_failed = unsafe {
        libc::setgroups(groups.len(), groups.as_ptr()) != 0
            || libc::setgid(group) != 0
            || libc::setuid(user) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Reads a user's groups from `/etc/passwd` and `/etc/group`, because a statically linked program
/// cannot load the modules that `initgroups` needs.
fn supplementary_groups(user: u32) -> Option<Vec<u32>> {
    let id = |line: &str| line.split(':').nth(2)?.parse::<u32>().ok();
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let name = users.lines().find(|line| id(line) == Some(user))?.split(':').next()?;
    let has_user = |line: &&str| {
        line.split(':').nth(3).is_some_and(|all| all.split(',').any(|member| member == name))
    };
    let groups = std::fs::read_to_string("/etc/group").ok()?;
    Some(groups.lines().filter(has_user).filter_map(id).collect())
}

/// Whether this process ignores a signal, as it may under `nohup` or as a background job.
pub fn is_ignored(signal: i32) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::uninit();
    #[expect(unsafe_code, reason = "the only way to ask without changing it (sigaction(2))")]
    // SAFETY: no new action is passed, and the old action is fully written if the call returns 0.
    unsafe {
        libc::sigaction(signal, ptr::null(), action.as_mut_ptr()) == 0
            && action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}
