//! Handles SIGINT, SIGTERM and SIGHUP in the client: removes temporary files, reports what was and
//! was not done, and exits.
//!
//! A separate thread waits for signals, so a blocked read or request cannot delay the exit. The
//! thread takes the same lock that is held while a temporary file is created or *published*
//! (renamed to its final name), so a file is either removed or fully published. Before it exits,
//! the thread reports published files, unanswered writes and partial progress on standard error.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::termios::{self, OptionalActions, Termios};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{cancel, ctrl_c};
use crate::client::failure::Status;
use crate::common::os::fs;
use crate::common::os::{self, process_tree};

/// Files to remove when the program is interrupted.
static TEMP_PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The file that this command has published. It stays set until the exit, so that a signal that
/// arrives just before the end does not make a finished backup look failed.
static PUBLISHED: Mutex<Option<PathBuf>> = Mutex::new(None);

/// The number of writes sent but not yet answered.
static WRITES_IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);

/// Whether the running command handles signals itself.
static HAS_OWN_HANDLER: AtomicBool = AtomicBool::new(false);

/// Whether a child command of the user is running. It must not outlive this program.
static HAS_COMMAND: AtomicBool = AtomicBool::new(false);

/// How long that child command gets between SIGTERM and SIGKILL.
const COMMAND_GRACE: Duration = Duration::from_secs(5);

/// Describes the progress of a command that writes in batches.
static PROGRESS_MESSAGE: Mutex<Option<String>> = Mutex::new(None);

/// A hook that runs between a signal and the exit.
static BEFORE_END: Mutex<Option<Box<dyn FnOnce() + Send>>> = Mutex::new(None);

/// Timeout for a final message, in case stderr blocks.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The terminal settings to restore on a signal.
static TERMINAL: Mutex<Option<Termios>> = Mutex::new(None);

/// Attempts to remove a directory in which a running check may still be creating files.
const REMOVALS_MAX: u32 = 100;

/// A temporary file or directory that is removed on drop or on a signal.
#[derive(Debug)]
pub(crate) struct TempPath {
    path: PathBuf,
    /// The locked file that protects the path from other commands. It is dropped after the path
    /// has been removed.
    owner: Option<Box<(TempPath, fs::File)>>,
}

/// While this guard exists, the signal handler reports an unknown outcome.
#[derive(Debug)]
#[must_use]
pub(crate) struct InFlightWrite(());

/// Makes signals exit with [`Status::Interrupted`]. Signals that are already ignored, as under
/// `nohup`, stay ignored.
pub(crate) fn watch() -> io::Result<()> {
    os::outlive_file_limits()?;
    ctrl_c::record()?;
    let handled = [SIGHUP, SIGINT, SIGTERM].into_iter().filter(|&signal| !os::is_ignored(signal));
    let mut signals = Signals::new(handled)?;
    let wait = move || {
        if signals
            .forever()
            .any(|signal| !HAS_OWN_HANDLER.load(Ordering::Relaxed) && stop_work(signal))
        {
            end();
        }
    };
    os::spawn("signals", wait).map(drop)
}

/// Stops signals from ending the program, for a caller that has its own handler.
pub(crate) fn leave_signals_alone() {
    HAS_OWN_HANDLER.store(true, Ordering::Relaxed);
}

/// Stops signal handling before a normal exit. A handler that is already running wins, so the files
/// that it removed are not reported as I/O errors.
pub(crate) fn unwatch() {
    // Never unlocked. The signal thread either blocks on it, or already holds it and exits.
    std::mem::forget(os::lock(&TEMP_PATHS));
}

/// Runs a child command with `input` on its standard input. A signal to the client also ends the
/// command and all its descendants.
pub(crate) fn run_command(command: &mut Command, input: &[u8]) -> io::Result<ExitStatus> {
    let signal_lock = os::lock(&TEMP_PATHS);
    let mut child = command.stdin(Stdio::piped()).spawn()?;
    HAS_COMMAND.store(true, Ordering::Relaxed);
    drop(signal_lock);
    // Ignore write errors, because the command need not read its input.
    child.stdin.take().map(|mut pipe| pipe.write_all(input).ok());
    child.wait().inspect(|_| HAS_COMMAND.store(false, Ordering::Relaxed))
}

/// Registers `work` to run when a signal arrives, before the exit. It must finish within seconds.
pub(crate) fn before_end(work: Box<dyn FnOnce() + Send>) {
    *os::lock(&BEFORE_END) = Some(work);
}

/// Runs the hook, and returns whether the program should exit. Only SIGINT kills a write that was
/// already sent; after other signals, the server continues with it.
fn stop_work(signal: i32) -> bool {
    if let Some(work) = os::lock(&BEFORE_END).take() {
        work();
    }
    let continues =
        signal == SIGINT && cancel::handle_ctrl_c(WRITES_IN_FLIGHT.load(Ordering::Relaxed) > 0);
    !continues
}

/// Ends the child command, removes the temporary files, restores the terminal, reports what was
/// done, and exits the process.
fn end() {
    let temp_paths = os::lock(&TEMP_PATHS);
    if HAS_COMMAND.load(Ordering::Relaxed) {
        // Adopt orphans only now, so that processes that earlier commands left in the background
        // survive.
        process_tree::adopt_orphans().ok();
        process_tree::end_descendants(process_tree::uptime() + COMMAND_GRACE);
    }
    // Remove in reverse order, because a directory is registered before its files.
    for path in temp_paths.iter().rev() {
        remove(path);
    }
    // The main thread still runs, and SQLite creates a file again if it opens its path now. Forbid
    // new file descriptors, and then remove what has appeared.
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), maximum: Some(0) }).ok();
    for path in &*temp_paths {
        fs::remove_file(path).ok();
    }
    if let Some(terminal) = &*os::lock(&TERMINAL) {
        // Best effort: the program is exiting.
        termios::tcsetattr(io::stdin(), OptionalActions::Now, terminal).ok();
    }
    if let Some(path) = &*os::lock(&PUBLISHED) {
        print_with_timeout(format!(
            "{} is written, but a signal interrupted the later steps",
            path.display()
        ));
    }
    if WRITES_IN_FLIGHT.load(Ordering::Relaxed) > 0 {
        print_with_timeout(
            "the outcome is unknown, so check before you retry: a signal ended the wait for the \
             answer"
                .to_owned(),
        );
    }
    if let Some(written) = os::lock(&PROGRESS_MESSAGE).take() {
        print_with_timeout(written);
    }
    ctrl_c::die_if_pressed();
    signal_hook::low_level::exit(Status::Interrupted as i32);
}

/// Sets the progress message that the signal handler prints.
pub(crate) fn set_progress_message(message: String) {
    *os::lock(&PROGRESS_MESSAGE) = Some(message);
}

/// Stops reporting the published file. The shell calls this, because it outlives its commands.
pub(crate) fn forget_published() {
    *os::lock(&PUBLISHED) = None;
}

/// Prints to standard error with a timeout.
fn print_with_timeout(text: String) {
    let (sender, done) = mpsc::channel();
    let write = move || {
        // An error on stderr cannot be reported.
        writeln!(io::stderr(), "quorlite: {text}").ok();
        sender.send(()).ok();
    };
    if os::spawn("last words", write).is_ok() {
        done.recv_timeout(MESSAGE_TIMEOUT).ok();
    }
}

/// Saves the terminal settings of standard input, to restore them on a signal.
pub(crate) fn restore_terminal_at_end() {
    *os::lock(&TERMINAL) = termios::tcgetattr(io::stdin()).ok();
}

impl TempPath {
    /// Registers `path` for removal unless it is published.
    pub(crate) fn new(path: &Path) -> TempPath {
        os::lock(&TEMP_PATHS).push(path.to_owned());
        TempPath { path: path.to_owned(), owner: None }
    }

    /// Creates `path` with `make` and registers it, atomically with respect to the signal handler.
    /// Nothing is registered if `make` fails.
    pub(crate) fn create<T>(
        path: &Path,
        make: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<(TempPath, T)> {
        let mut temp_paths = os::lock(&TEMP_PATHS);
        let made = make()?;
        temp_paths.push(path.to_owned());
        Ok((TempPath { path: path.to_owned(), owner: None }, made))
    }

    /// Keeps the owner file (see `temp_files`) for as long as this path exists.
    pub(crate) fn with_owner(mut self, owner: (TempPath, fs::File)) -> TempPath {
        self.owner = Some(Box::new(owner));
        self
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `publish`, which renames the file, with the signal handler locked out. Removes the file
    /// on error.
    pub(crate) fn publish<T>(
        self,
        name: &Path,
        publish: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut temp_paths = os::lock(&TEMP_PATHS);
        let published = publish();
        if published.is_ok() {
            temp_paths.retain(|path| *path != self.path);
            *os::lock(&PUBLISHED) = Some(name.to_owned());
        }
        // Unlock first, because dropping `self` takes the lock.
        drop(temp_paths);
        published
    }

    /// Unregisters the path without removing it.
    pub(crate) fn forget(self) {
        os::lock(&TEMP_PATHS).retain(|path| *path != self.path);
    }
}

impl InFlightWrite {
    /// Marks the point from which the request may have been executed.
    pub(crate) fn begin() -> InFlightWrite {
        WRITES_IN_FLIGHT.fetch_add(1, Ordering::Relaxed);
        InFlightWrite(())
    }
}

impl Drop for InFlightWrite {
    fn drop(&mut self) {
        WRITES_IN_FLIGHT.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        let mut temp_paths = os::lock(&TEMP_PATHS);
        if let Some(at) = temp_paths.iter().position(|path| *path == self.path) {
            temp_paths.remove(at);
            remove(&self.path);
        }
    }
}

/// Removes a file or directory, ignoring errors.
fn remove(path: &Path) {
    if fs::remove_file(path).is_ok() {
        return;
    }
    for _ in 0..REMOVALS_MAX {
        match fs::remove_dir_all(path) {
            // SQLite has created another file in the directory meanwhile, so try again.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Ok(()) | Err(_) => return,
        }
    }
}
