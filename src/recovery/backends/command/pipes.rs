//! Streams data to or from an operator's backup command, and kills the command's process group if
//! it stalls or the node shuts down.
//!
//! `feed` writes a file to a command's stdin. The command treats EOF as the end of the backup, so
//! its input must stay open until everything is sent or the command is dead, even if the node is
//! killed. Otherwise a truncated backup would be stored as complete. A second process, the *guard*,
//! therefore also holds the pipe open. The guard is a small shell script that leads the command's
//! process group and kills the group when the node disappears.
//!
//! `start` returns a reader of a command's stdout. The output counts as complete only if the
//! command exits with status 0.

use std::io::{self, ErrorKind, PipeWriter, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use rustix::io::ioctl_fionread;
use rustix::process::Pid;

use super::program::{
    CommandError, CommandFailure, ExternalCommand, OutputError, StderrTail, Variables, kill,
};
use crate::common::os;
use crate::common::os::fs::OpenOptions;
use crate::common::util::stop::Stop;
use crate::common::util::streams;

/// Interval between checks of the command's progress.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// Bytes written at a time.
const FEED_BYTES: usize = 64 << 10;

/// The guard's script. It reads one line when everything is sent, and then closes the command's
/// input. It reads a second line when the command has exited. On early EOF it kills the whole
/// group, itself included, so that no process lives to see the input close.
const GUARD: &str = "{ read -r sent && exec >&- && read -r ended; } || kill -KILL 0";

/// Bytes read at a time.
const CHUNK_BYTES: usize = 128 << 10;

/// The number of chunks that are read ahead.
const CHUNKS_MAX: usize = 4;

/// Interval between checks for shutdown.
const STOP_POLL_EVERY: Duration = Duration::from_millis(100);

/// A running command whose stdin we write to, in a separate process group with its guard.
struct InputProcess {
    guard: Child,
    process: Child,
    input: Option<PipeWriter>,
    stderr: StderrTail,
    watchdog: Watchdog,
}

/// A watchdog that kills the command on timeout or shutdown. Dropping it stops the watchdog.
struct Watchdog {
    _running: Sender<()>,
    /// Set if the watchdog has killed the command.
    kill_reason: Arc<Mutex<Option<CommandFailure>>>,
    last_progress: LastProgress,
}

/// When the command last made progress; `None` while it has nothing to read.
type LastProgress = Arc<Mutex<Option<Instant>>>;

/// Runs the program on all of `source`. It must read everything and exit with status 0.
pub(super) fn feed(
    program: &ExternalCommand,
    variables: Variables<'_>,
    source: &mut dyn Read,
) -> Result<(), CommandError> {
    InputProcess::start(program, variables).map_err(CommandFailure::NotStarted)?.feed(source)
}

impl InputProcess {
    fn start(program: &ExternalCommand, variables: Variables<'_>) -> io::Result<Self> {
        let (output, input) = io::pipe()?;
        let mut guard = guard(&input).map_err(|error| {
            io::Error::new(error.kind(), format!("sh (needed to supervise it): {error}"))
        })?;
        let group = Pid::from_child(&guard);
        let started = program.spawn(variables, output.into(), Stdio::null(), Some(group));
        let watchdog = || Watchdog::start(group, program.timeout, program.stop.clone());
        match started.and_then(|started| Ok((started, watchdog()?))) {
            Ok(((process, stderr), watchdog)) => {
                Ok(Self { guard, process, input: Some(input), stderr, watchdog })
            }
            Err(error) => {
                kill(group);
                guard.wait()?;
                Err(error)
            }
        }
    }

    /// On failure the process group is killed.
    fn feed(mut self, source: &mut dyn Read) -> Result<(), CommandError> {
        let fed = self.send(source).and_then(|()| self.await_reading());
        match &fed {
            Ok(()) => self.notify_guard(),
            // The command has exited, or is about to.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(_) => kill(self.group()),
        }
        drop(self.input.take());
        let status = self.process.wait().map_err(CommandFailure::Broken)?;
        let kill_reason = os::lock(&self.watchdog.kill_reason).take();
        let cause = match (kill_reason, fed) {
            (Some(cause), _) => cause,
            (None, _) if !status.success() => CommandFailure::Failed(status),
            (None, Ok(())) => {
                self.notify_guard();
                self.guard.wait().map_err(CommandFailure::Broken)?;
                return Ok(());
            }
            (None, Err(error)) if error.kind() == ErrorKind::BrokenPipe => CommandFailure::Unread,
            (None, Err(error)) => CommandFailure::Broken(error),
        };
        kill(self.group());
        // Reap the guard only after the kill: until then its process group ID cannot be reused.
        self.guard.wait().map_err(CommandFailure::Broken)?;
        Err(CommandError { cause, stderr_tail: self.stderr.tail() })
    }

    fn send(&mut self, source: &mut dyn Read) -> io::Result<()> {
        let Some(input) = &mut self.input else { return Ok(()) };
        let mut buffer = vec![0; FEED_BYTES];
        while let count @ 1.. = source.read(&mut buffer)? {
            self.watchdog.set_waiting(true);
            input.write_all(&buffer[..count])?;
            self.watchdog.set_waiting(false);
        }
        Ok(())
    }

    /// Sends the guard one of its two lines. If the guard is gone, so is the command.
    fn notify_guard(&mut self) {
        if let Some(Err(error)) = self.guard.stdin.as_mut().map(|input| input.write_all(b"\n")) {
            log::debug!("the command's guard is gone: {error}");
        }
    }

    fn group(&self) -> Pid {
        Pid::from_child(&self.guard)
    }

    /// Waits until the pipe is empty, because the command could exit with bytes unread.
    fn await_reading(&mut self) -> io::Result<()> {
        let Some(input) = &self.input else { return Ok(()) };
        let (mut left, began) = (u64::MAX, Instant::now());
        loop {
            let has_ended = self.process.try_wait()?.is_some();
            let before = std::mem::replace(&mut left, ioctl_fionread(input)?);
            if left != before {
                self.watchdog.set_waiting(true);
            }
            if left == 0 {
                return Ok(());
            }
            if has_ended {
                return Err(ErrorKind::BrokenPipe.into());
            }
            thread::sleep(short_pause(began));
        }
    }
}

impl Watchdog {
    fn start(group: Pid, timeout: Duration, stop: Stop) -> io::Result<Self> {
        let (running, ended) = bounded::<()>(0);
        let kill_reason = Arc::new(Mutex::new(None));
        let shared_reason = Arc::clone(&kill_reason);
        let last_progress = LastProgress::default();
        let since = Arc::clone(&last_progress);
        os::spawn("backup-watch", move || {
            while ended.recv_timeout(POLL_EVERY) == Err(RecvTimeoutError::Timeout) {
                let late = os::lock(&since).is_some_and(|since| since.elapsed() > timeout);
                let cause = if stop.is_set() {
                    CommandFailure::Stopping
                } else if late {
                    CommandFailure::Stalled
                } else {
                    continue;
                };
                *os::lock(&shared_reason) = Some(cause);
                kill(group);
                return;
            }
        })?;
        Ok(Self { _running: running, kill_reason, last_progress })
    }

    /// Restarts the timeout if `for_command` is true. Otherwise suspends it, because we are waiting
    /// for the source and the command is not to blame.
    fn set_waiting(&self, for_command: bool) {
        *os::lock(&self.last_progress) = for_command.then(Instant::now);
    }
}

/// The pause in a wait that usually ends within a millisecond.
fn short_pause(began: Instant) -> Duration {
    (began.elapsed() / 2).clamp(POLL_EVERY / 50, POLL_EVERY)
}

/// Starts a guard that holds this input open.
fn guard(input: &PipeWriter) -> io::Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", GUARD]).stdin(Stdio::piped()).stdout(input.try_clone()?);
    command.stderr(Stdio::null()).process_group(0).spawn()
}

/// A reader of the running command's stdout. Dropping it early kills the command.
pub(super) struct OutputProcess {
    program: ExternalCommand,
    child: Child,
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: io::Cursor<Vec<u8>>,
    stderr: StderrTail,
    has_ended: bool,
}

/// Starts the command and returns a reader of its stdout. A separate thread reads the pipe, because
/// a process that has left the group may hold the pipe open forever.
pub(super) fn start(
    program: &ExternalCommand,
    variables: Variables<'_>,
) -> io::Result<OutputProcess> {
    // Stdin is write-only, so that reading it fails, as under nohup. A storing command that is run
    // here by mistake would otherwise take EOF for an empty backup.
    let no_input = OpenOptions::new().write(true).open("/dev/null")?.into_unwatched()?;
    let (mut child, stderr) = program.spawn(variables, no_input.into(), Stdio::piped(), None)?;
    let stdout = child.stdout.take();
    let (send, chunks) = bounded(CHUNKS_MAX);
    let (program, chunk) = (program.clone(), io::Cursor::default());
    let output = OutputProcess { program, child, chunks, chunk, stderr, has_ended: false };
    os::spawn("restore-read", move || {
        stdout.into_iter().for_each(|stdout| forward_output(stdout, &send));
    })?;
    Ok(output)
}

fn forward_output(mut stdout: ChildStdout, chunks: &Sender<io::Result<Vec<u8>>>) {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        match streams::read(&mut stdout, &mut chunk) {
            Ok(0) => return,
            Ok(count) => chunk.truncate(count),
            Err(error) => return drop(chunks.send(Err(error))),
        }
        if chunks.send(Ok(chunk)).is_err() {
            return;
        }
    }
}

impl OutputProcess {
    /// The next chunk of output; `None` after the command has exited successfully.
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let began = Instant::now();
        loop {
            match self.chunks.recv_timeout(STOP_POLL_EVERY) {
                Ok(chunk) => return chunk.map(Some),
                Err(RecvTimeoutError::Disconnected) => return self.end().map(|()| None),
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.check(began)?;
        }
    }

    /// Fails on shutdown, or if the wait that started at `began` has reached the timeout.
    fn check(&self, began: Instant) -> io::Result<()> {
        let silence = began.elapsed();
        let cause = if self.program.stop.is_set() {
            CommandFailure::Stopping
        } else if silence >= self.program.timeout {
            CommandFailure::Silent(silence)
        } else {
            return Ok(());
        };
        Err(io::Error::new(ErrorKind::TimedOut, format!("{} {cause}", self.program.name())))
    }

    /// Waits for the exit after EOF. Only the status shows whether the output was complete.
    fn end(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let status = loop {
            match self.child.try_wait()? {
                Some(status) => break status,
                None => self.check(began)?,
            }
            thread::sleep(short_pause(began));
        };
        self.has_ended = true;
        if status.success() {
            return Ok(());
        }
        let error =
            CommandError { cause: CommandFailure::Failed(status), stderr_tail: self.stderr.tail() };
        Err(io::Error::other(OutputError(self.program.name().to_owned(), error)))
    }
}

impl Read for OutputProcess {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.chunk.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.has_ended {
                return Ok(count);
            }
            match self.next_chunk()? {
                Some(chunk) => self.chunk = io::Cursor::new(chunk),
                None => return Ok(0),
            }
        }
    }
}

impl Drop for OutputProcess {
    fn drop(&mut self) {
        if !self.has_ended {
            kill(Pid::from_child(&self.child));
            self.child.wait().ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, bytes: usize, timeout: u64) -> Result<(), CommandError> {
        let words = ["sh", "-c", script].map(str::to_owned).into();
        let program = ExternalCommand {
            words,
            timeout: Duration::from_millis(timeout),
            stop: Stop::default(),
        };
        feed(&program, &[], &mut io::repeat(7).take(bytes as u64))
    }

    #[test]
    fn a_command_succeeds_only_if_it_reads_all_input() {
        const LONG: u64 = 60_000;
        for bytes in [0, 10, 1 << 20] {
            run(&format!("test $(wc -c) = {bytes}"), bytes, LONG).unwrap();
            let failed = run("cat >/dev/null; echo no space >&2; exit 3", bytes, LONG)
                .unwrap_err()
                .to_string();
            assert_eq!(failed, "failed: exit status 3; it said: no space");
        }
        for bytes in [10, 1 << 20] {
            let unread = run("exit 0", bytes, LONG).unwrap_err().to_string();
            assert!(unread.contains("has not read all"), "{unread}");
            let hung = run("sleep 600", bytes, 50).unwrap_err().to_string();
            assert!(hung.contains("longer than its timeout"), "{hung}");
        }
        let hung = run("cat >/dev/null; sleep 600", 10, 50).unwrap_err().to_string();
        assert!(hung.contains("longer than its timeout"), "{hung}");
    }
}
