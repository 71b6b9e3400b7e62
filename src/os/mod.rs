//! Operating system services: named threads, locks, clocks, memory and disk space.
//!
//! Platform differences and clock access are kept here, so that they are easy to find. This module
//! knows nothing about nodes or requests.

mod eager;
pub(crate) mod family;
mod machine;
#[cfg(test)]
#[path = "../../tests/nodes/simulated.rs"]
pub(crate) mod simulated;
mod worker;

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

pub(crate) use eager::Eager;
pub(crate) use machine::Machine;
pub(crate) use worker::{Aside, Assistant, Sleeper, Worker};

/// The highest nice value.
const LOWEST_PRIORITY: i32 = 19;

/// With this nice increment, a thread gets a third of the time of one that competes with it.
const YIELDING: i32 = 5;

/// With less memory than this, all threads share one malloc arena.
const MEMORY_FOR_POOLS: u64 = 2 << 30;

/// The stack below the caller's frame that [`shed_stack`] leaves for the calls that it makes.
const STACK_BYTES_KEPT: usize = 8 << 10;

/// Exit code after a fatal internal error.
const DIED: i32 = 70;

/// Exit code of a process whose disk failed.
const DIED_OF_DISK: i32 = 74;

/// Spawns a thread with a name, which debuggers and `top -H` show.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_boxed(Builder::new(), name, Box::new(work))
}

/// Spawns a named thread with the given stack size, for threads that exist in large numbers.
pub fn spawn_with_stack<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_boxed(Builder::new().stack_size(stack_bytes), name, Box::new(work))
}

/// With the box, the code that starts a thread is compiled once per result and not per closure.
fn spawn_boxed<T: Send + 'static>(
    builder: Builder,
    name: &str,
    work: Box<dyn FnOnce() -> T + Send>,
) -> io::Result<JoinHandle<T>> {
    builder.name(name.to_owned()).spawn(work)
}

/// Locks a mutex, ignoring poisoning. No code panics with a locked value half updated, and a panic
/// in a thread that owns state ends the process (see [`spawn_owner`]).
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The processor time that this thread has used.
pub(crate) fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The wall clock: time since 1970. It may go back; only stamps and reports may use it.
pub fn wall_clock() -> Duration {
    #[cfg(test)]
    if let Some(time) = simulated::get(|machine| machine.wall_clock) {
        return time;
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The wall clock in milliseconds.
pub(crate) fn unix_milliseconds() -> i64 {
    milliseconds(wall_clock())
}

/// A length of time in the unit of [`unix_milliseconds`].
pub(crate) fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// The monotonic clock.
pub fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = simulated::get(|machine| machine.now) {
        return now;
    }
    Instant::now()
}

/// Time elapsed since `then` on the monotonic clock.
pub fn since(then: Instant) -> Duration {
    now().saturating_duration_since(then)
}

/// How long to wait for another thread: `usual`, or zero in a single-threaded simulation.
pub fn patience(usual: Duration) -> Duration {
    #[cfg(test)]
    if simulated::is_set() {
        return Duration::ZERO;
    }
    usual
}

/// The pause that follows `earlier` pauses. It doubles from `first` up to `most`.
pub(crate) fn backoff(first: Duration, most: Duration, earlier: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(earlier)).min(most)
}

/// Takes a shared POSIX lock on one byte, without waiting. It bars only other processes.
pub(crate) fn lock_shared(file: &File, byte: u8) -> io::Result<()> {
    lock_part(file, libc::F_RDLCK, byte, 1)
}

/// Like `lock_shared`, but the lock is exclusive and on the first bytes.
pub(crate) fn lock_first(file: &File, bytes: u64) -> io::Result<()> {
    lock_part(file, libc::F_WRLCK, 0, bytes.try_into().unwrap_or(i32::MAX))
}

#[expect(unsafe_code, reason = "rustix locks only whole files")]
fn lock_part(file: &File, kind: i32, start: u8, bytes: i32) -> io::Result<()> {
    // SAFETY: the structure is plain numbers, and the call only reads it.
    let code = unsafe {
        let mut lock: libc::flock = std::mem::zeroed();
        lock.l_type = kind.try_into().expect("it is small");
        (lock.l_start, lock.l_len) = (start.into(), bytes.into());
        libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(file), libc::F_SETLK, &raw const lock)
    };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Gives a part of a file its disk space, if the file system can do that.
pub(crate) fn allocate(file: &File, part: Range<u64>) -> io::Result<()> {
    let flags = rustix::fs::FallocateFlags::empty();
    match rustix::fs::fallocate(file, flags, part.start, part.end - part.start) {
        Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Sends a part of a file to the device and waits for that, if the system can. It is no sync. After
/// an error the kernel may have dropped the pages, and a later sync does not say so again.
pub(crate) fn write_out(file: &File, part: Range<u64>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        let (start, length) = (part.start.cast_signed(), (part.end - part.start).cast_signed());
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
        #[expect(unsafe_code, reason = "rustix has no wrapper (sync_file_range(2))")]
        // SAFETY: the call takes only numbers, and the file is open.
        if unsafe { libc::sync_file_range(descriptor, start, length, flags) } != 0 {
            let error = io::Error::last_os_error();
            let is_unknown = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM));
            return if is_unknown { Ok(()) } else { Err(error) };
        }
    }
    Ok(())
}

/// Bytes available to unprivileged users on the file system that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    #[cfg(test)]
    if let Some(bytes) = simulated::get(|machine| machine.free_bytes) {
        return Ok(bytes);
    }
    let status = rustix::fs::statvfs(path)?;
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// The size of the file system that holds `path`, or would hold it. Unlimited if it is unknown.
pub(crate) fn disk_bytes(path: &Path) -> u64 {
    let mut folders = path.ancestors().chain([Path::new(".")]);
    let status = folders.find_map(|folder| rustix::fs::statvfs(folder).ok());
    let bytes = status.map(|status| status.f_blocks.saturating_mul(status.f_frsize));
    bytes.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// The bytes that a job leaves free on the disk of `path`: the `usual` ones, or fewer on a small disk.
pub(crate) fn margin(path: &Path, usual: u64) -> u64 {
    /// A job may need several margins at once, and must still fit beside the node's own.
    const SHARE_OF_DISK: u64 = 16;
    usual.min(disk_bytes(path) / SHARE_OF_DISK)
}

/// Whether a write failed because of a full disk, a quota or the file size limit (`ulimit -f`).
pub fn is_no_room(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Catches SIGXFSZ, so that a write past the file size limit fails instead of killing the process.
pub fn outlive_file_limits() -> io::Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default()).map(drop)
}

/// The process's memory limit: the least of physical memory, cgroups(7) limits, `ulimit` and the
/// address space.
pub fn memory_bytes() -> u64 {
    Machine::read().bytes
}

/// Limits malloc to one arena if memory is scarce or the address space is limited. Otherwise each
/// thread's arena reserves 64 MiB of address space and retains freed memory. Call this before
/// spawning threads.
pub fn share_memory_if_little() {
    let machine = Machine::read();
    share_memory_of(machine.bytes, &machine);
}

/// Like [`share_memory_if_little`], for a process that may use `bytes`.
pub(crate) fn share_memory_of(bytes: u64, machine: &Machine) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if bytes < MEMORY_FOR_POOLS || machine.address_bytes.is_some() {
        #[expect(unsafe_code, reason = "glibc's only way but for the environment (mallopt(3))")]
        // SAFETY: takes two numbers; no other thread allocates yet.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
        }
    }
}

/// Limits the free memory that malloc keeps at the end of each arena, where [`return_memory`] does
/// not reach it. By default the limit grows with the largest block ever freed, up to 64 MiB.
pub fn keep_little_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for option in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        /// Larger than the buffers of backups and ordinary requests, so those are reused.
        const BYTES: i32 = 1 << 20;
        #[expect(unsafe_code, reason = "glibc's only way but for the environment (mallopt(3))")]
        // SAFETY: takes two numbers; no other thread allocates yet.
        unsafe {
            libc::mallopt(option, BYTES);
        }
    }
}

/// Gives back the part of this thread's stack that only deeper calls have used. Threads of
/// connections live long, and one deeply nested statement would stay resident in each.
pub(crate) fn shed_stack() {
    let (mut attributes, mut bottom, mut bytes) = (MaybeUninit::uninit(), ptr::null_mut(), 0);
    let page = rustix::param::page_size();
    let in_use = (&raw const page).addr().saturating_sub(STACK_BYTES_KEPT) / page * page;
    #[expect(unsafe_code, reason = "the only way to find and to empty a stack (madvise(2))")]
    // SAFETY: the attributes are read only if they were filled. The range is this thread's stack
    // below all live frames. It stays mapped, and reads as zeros afterwards.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return;
        }
        libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut bottom, &raw mut bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        if (bottom.addr()..bottom.addr() + bytes).contains(&in_use) {
            libc::madvise(bottom, in_use - bottom.addr(), libc::MADV_DONTNEED);
        }
    }
}

/// Raises the open-file limit to the hard limit, since most shells and service managers set it
/// lower. Returns the limit in effect.
pub fn raise_files_max() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: maximum, maximum };
    let files_max = if setrlimit(Resource::Nofile, raised).is_ok() { maximum } else { current };
    files_max.map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX))
}

/// Total size of the files in a folder, recursively. Unreadable entries count as 0.
pub fn folder_bytes(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
        found => found.map_or(0, |metadata| metadata.len()),
    };
    entries.flatten().map(bytes).sum()
}

/// Spawns a thread that owns state which other threads rely on. A panic in it ends the process,
/// because that state can no longer be trusted.
pub fn spawn_owner(
    name: &'static str,
    stack_bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn_with_stack(name, stack_bytes, move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            die(&format!("thread {name} panicked"));
        }
    })
}

/// Logs the reason and exits immediately, like a crash. The next start recovers.
pub fn die(why: &str) -> ! {
    log::error!("{why}");
    #[cfg(test)]
    assert!(!simulated::is_set(), "{why}");
    #[expect(clippy::exit, reason = "the one place that ends the process without unwinding")]
    std::process::exit(DIED)
}

/// Like `die`, for a disk failure. Adds advice for the operator.
pub fn die_of_disk(why: &str) -> ! {
    #[cfg(test)]
    assert!(!simulated::is_set(), "{why}");
    log::error!(
        "{why}: stopping because the disk can no longer be relied on (is it failing, or mounted \
         read-only?); check the system log, then start this node again: it \
         resumes from the data that was synced"
    );
    #[expect(clippy::exit, reason = "as above, with a code of its own")]
    std::process::exit(DIED_OF_DISK)
}

/// Gives the calling thread the lowest CPU priority. Its I/O priority follows (ioprio_set(2)).
pub fn lower_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, LOWEST_PRIORITY) {
        log::warn!("cannot lower the priority of a background thread: {error}");
    }
}

/// Lets other threads go first, but never starves the calling one. For work that holds a snapshot.
pub fn yield_priority() {
    // The work is correct at any priority.
    rustix::process::nice(YIELDING).ok();
}

/// Starts a graceful shutdown by raising SIGTERM.
pub fn ask_to_stop() {
    if let Err(error) = signal_hook::low_level::raise(signal_hook::consts::SIGTERM) {
        die(&format!("the process cannot signal itself: {error}"));
    }
}

/// The kernel's ID of the calling thread; 0 if unavailable.
pub fn thread_id() -> u64 {
    let link = std::fs::read_link("/proc/thread-self").ok();
    let name = link.as_ref().and_then(|path| path.file_name()?.to_str());
    name.and_then(|name| name.parse().ok()).unwrap_or(0)
}

/// A sample of a thread's scheduling state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Total CPU time in nanoseconds.
    pub ran: u64,
    /// Whether it is blocked on a lock, channel or join. Disk I/O and sleeping do not count.
    pub waits_for_thread: bool,
}

impl Activity {
    /// Samples the thread with this ID; `None` if `/proc` does not provide the data.
    pub fn of(thread: u64) -> Option<Self> {
        let read =
            |what: &str| std::fs::read_to_string(format!("/proc/self/task/{thread}/{what}")).ok();
        let ran = read("schedstat")?.split_whitespace().next()?.parse().ok()?;
        // The number of the system call it is in, or "running".
        let call = read("syscall")?;
        let number = call.split_whitespace().next()?.parse::<libc::c_long>();
        Some(Self { ran, waits_for_thread: number == Ok(libc::SYS_futex) })
    }
}

/// Replaces this process by `program`, and returns only if that fails. `Command::exec` would first
/// make SIGPIPE fatal again, while other threads may still write to closed TLS connections.
pub(crate) fn exec(program: &Path, arguments: impl Iterator<Item = OsString>) -> io::Error {
    let words = [program.into()].into_iter().chain(arguments);
    let words = words.map(|word| CString::new(word.into_encoded_bytes()));
    let words = match words.collect::<Result<Vec<_>, _>>() {
        Ok(words) => words,
        Err(error) => return error.into(),
    };
    let list: Vec<_> = words.iter().map(|word| word.as_ptr()).chain([ptr::null()]).collect();
    #[expect(unsafe_code, reason = "the only way that leaves the signals alone (execv(3))")]
    // SAFETY: `words` outlives the call, and `list` ends with a null pointer after the program.
    unsafe {
        libc::execv(list[0], list[1..].as_ptr())
    };
    io::Error::last_os_error()
}

/// Gives up the rights of root for good, and goes on as this user and group.
pub(crate) fn become_user(user: u32, group: u32) -> io::Result<()> {
    #[expect(unsafe_code, reason = "only libc changes the user of all threads (setuid(2))")]
    // SAFETY: the list of groups is empty, so its pointer is not read.
    let has_failed = unsafe {
        libc::setgroups(0, ptr::null()) != 0 || libc::setgid(group) != 0 || libc::setuid(user) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Whether this process ignores a signal, as it may under `nohup` or as a background job.
pub fn is_ignored(signal: i32) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::uninit();
    #[expect(unsafe_code, reason = "the only way to ask without changing it (sigaction(2))")]
    // SAFETY: no new action is given, and the old one is written whole where 0 is returned.
    unsafe {
        libc::sigaction(signal, ptr::null(), action.as_mut_ptr()) == 0
            && action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}

/// An unpredictable random number.
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    fill_random(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Length of a [`random_name`].
pub const RANDOM_NAME_BYTES: usize = 32;

/// A unique random name of 32 hexadecimal digits.
pub fn random_name() -> String {
    format!("{:016x}{:016x}", random_u64(), random_u64())
}

/// Makes the allocator return freed memory to the system.
pub fn return_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "glibc's only way; it takes its own locks (malloc_trim(3))")]
    // SAFETY: takes no pointer and may be called at any time from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Fills a buffer of at most 256 bytes with unpredictable random data.
pub fn fill_random(bytes: &mut [u8]) {
    #[cfg(test)]
    if simulated::is_set() {
        return simulated::fill(bytes);
    }
    let filled = rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty());
    // Small requests are filled whole once the system has booted (getrandom(2)).
    assert!(filled == Ok(bytes.len()), "the system gives no random bytes: {filled:?}");
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn what_a_thread_waits_for() {
        let (tell, told) = mpsc::channel();
        let (go_on, wait) = mpsc::channel::<()>();
        let thread = spawn("waiting", move || {
            tell.send(thread_id()).unwrap();
            wait.recv().ok();
        });
        let id = told.recv().unwrap();
        assert!(id > 0 && id != thread_id());
        while !Activity::of(id).unwrap().waits_for_thread {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(Activity::of(id), Activity::of(id), "it does not run");
        // The current thread is running.
        let before = Activity::of(thread_id()).unwrap();
        assert!(!before.waits_for_thread);
        while Activity::of(thread_id()).unwrap().ran == before.ran {}
        drop(go_on);
        thread.unwrap().join().unwrap();
    }
}
