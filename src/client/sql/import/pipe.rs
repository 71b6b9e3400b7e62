//! Reads the piped input of `import` on a background thread, and tracks what became of each line.
//!
//! The thread copies the input into an in-memory *backlog*, from which the import reads. As a
//! result, the program that writes to the pipe does not wait for the cluster, and each line keeps
//! its time of arrival. When the input pauses, a read can return `WouldBlock`, so that the import
//! sends the rows that it has.
//!
//! With `--follow`, a named pipe that is given as FILE never ends. When its writer closes it, the
//! thread waits for the next one.
//!
//! A pipe cannot be read twice. When rows are committed in batches, each line is therefore kept
//! until it is *settled*, which means stored or reported. After a signal, the import gets some time
//! to store what was read, and any lines that are still unsettled are printed.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Read};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::counts::LineCounts;
use super::options::ImportCommand;
use super::text::{self, CHUNK_BYTES, Flow, TextBuffer};
use crate::client::failure::{Failure, Status};
use crate::client::signals::{cancel, interrupt};
use crate::client::terminal;
use crate::common::os;
use crate::common::os::fs::{self, UnwatchedFile};
use crate::common::util::streams;

/// How much input `--follow` buffers during an outage. This is enough for three days at one short
/// line per second.
const BACKLOG_BYTES_MAX: usize = 14 << 20;

/// The total time for which one batch waits for more input. A line should be stored within a
/// second, and this leaves the rest of that second for the write.
const LINGER: Duration = Duration::from_millis(250);

/// How soon the thread notices a signal while the pipe is silent.
const POLL_TIME: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// After a signal, new requests may still begin for this long.
const SENDING_GRACE: Duration = Duration::from_secs(5);

/// After a signal, the program exits within this time, because Docker kills it after ten seconds.
const EXIT_GRACE: Duration = Duration::from_secs(8);

/// A shared handle to the decoded text of a pipe, and to the import's line counts and signal state.
#[derive(Clone, Default)]
pub(super) struct Pipe(Arc<(Mutex<PipeState>, Condvar)>);

#[derive(Default)]
pub(super) struct PipeState {
    pub(super) counts: LineCounts,
    /// Whether a read has returned the end of the input.
    has_ended: bool,
    /// Whether the cluster currently accepts no rows.
    pub(super) is_in_outage: bool,
    backlog: VecDeque<u8>,
    /// The text that has left the backlog but is not settled yet. `None` unless rows are stored in
    /// batches, and only then does a read return `WouldBlock` at a pause.
    unsettled: Option<TextBuffer>,
    /// For each chunk of input, its last line and its time of arrival in Unix milliseconds.
    arrivals: VecDeque<(u64, i64)>,
    /// How the input ended, once it has. A read returns this after the backlog is drained.
    end: Option<io::Result<()>>,
    /// The part of [`LINGER`] that remains for the current batch. `None` if nothing was read since
    /// the last pause.
    linger: Option<Duration>,
    signalled_at: Option<Instant>,
    /// Whether the import has returned, so that the signal thread need not wait for it.
    is_finished: bool,
}

impl Pipe {
    /// Starts the thread that reads `file`.
    pub(super) fn start(import: &ImportCommand, file: UnwatchedFile) -> io::Result<Pipe> {
        let pipe = Pipe::without_input(import);
        let (shared, import) = (pipe.clone(), import.clone());
        let read = move || {
            let end = shared.read_all(&file, &import);
            shared.state().end = Some(end);
            shared.wake();
        };
        os::spawn("pipe", read)?;
        Ok(pipe)
    }

    /// Creates a `Pipe` that only keeps counts and handles signals. A followed file needs no
    /// backlog, because its lines wait in the file.
    pub(super) fn without_input(import: &ImportCommand) -> Pipe {
        let pipe = Pipe::default();
        pipe.state().unsettled = import.is_in_batches().then(TextBuffer::default);
        let (shared, import) = (pipe.clone(), import.clone());
        interrupt::before_end(Box::new(move || shared.stop(&import)));
        pipe
    }

    /// Copies `file` to the backlog, which for a followed named pipe includes all later writers.
    fn read_all(&self, file: &UnwatchedFile, import: &ImportCommand) -> io::Result<()> {
        let is_file = file.metadata()?.is_file();
        let (charset, check) = (import.charset(is_file), import.start_check(is_file));
        let followed = (import.follow && import.file != "-").then(|| named_pipe(&import.file));
        loop {
            self.fill(text::decoded(self.until_signal(file), charset, check), import)?;
            let Some(Some(path)) = &followed else { return Ok(()) };
            // Otherwise the next writer's first line would continue this one.
            if self.state().counts.is_within_line() {
                self.push(b"\n", import.stamp.is_some());
            }
            self.await_writer(file, path)?;
        }
    }

    /// Waits until the named pipe `file` has a writer or some input again. It cannot block in
    /// `poll`, which reports the missing writer at once.
    fn await_writer(&self, file: &UnwatchedFile, path: &Path) -> io::Result<()> {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        loop {
            let is_there =
                fs::metadata(path).ok().map(identity) == Some(identity(file.metadata()?));
            let mut wanted = [PollFd::new(file, PollFlags::IN)];
            rustix::io::retry_on_intr(|| poll(&mut wanted, Some(&Timespec::default())))?;
            if wanted[0].revents() != PollFlags::HUP || self.is_signalled() {
                return Ok(());
            } else if !is_there {
                return Err(io::Error::other("the named pipe was removed: start the import again"));
            }
            drop(self.wait(self.state(), LINGER));
        }
    }

    /// Copies the input to the backlog until the input ends or a signal arrives.
    fn fill(&self, mut text: impl Read, import: &ImportCommand) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            self.await_capacity(if import.follow { BACKLOG_BYTES_MAX } else { CHUNK_BYTES });
            match streams::read(&mut text, &mut buffer)? {
                0 => return Ok(()),
                count => self.push(&buffer[..count], import.stamp.is_some()),
            }
        }
    }

    /// Wraps `file` in a reader that, after a signal, returns what is already in the pipe and then
    /// fails.
    fn until_signal<'r>(&'r self, mut file: &'r UnwatchedFile) -> impl Read + 'r {
        let (mut is_stopped, was_terminal) = (false, file.is_terminal());
        let read = move |buffer: &mut [u8]| {
            while !is_stopped {
                let mut wanted = [PollFd::new(file, PollFlags::IN)];
                let was_signalled = self.is_signalled();
                let time = if was_signalled { Timespec::default() } else { POLL_TIME };
                let is_ready = poll(&mut wanted, Some(&time))? > 0;
                is_stopped = was_signalled;
                if is_ready {
                    match file.read(buffer)? {
                        // The same signal may have killed the writer in the middle of a line, so
                        // this is not a clean end of the input.
                        0 if self.is_signalled() => break,
                        0 if was_terminal && !file.is_terminal() => {
                            return Err(io::Error::other("the device has hung up or is unplugged"));
                        }
                        count => return Ok(count),
                    }
                }
            }
            Err(io::Error::other("a signal has come"))
        };
        streams::from_fn(read)
    }

    /// Blocks while the backlog uses more than `bytes_max` bytes, unless a signal has arrived.
    fn await_capacity(&self, bytes_max: usize) {
        let (mut state, mut has_warned) = (self.state(), false);
        while state.backlog.len() + state.arrivals.len() * size_of::<(u64, i64)>() > bytes_max
            && state.signalled_at.is_none()
        {
            if state.is_in_outage && !std::mem::replace(&mut has_warned, true) {
                drop(state);
                terminal::print_error(format_args!(
                    "{} MiB of lines wait for the cluster, so the writer of the pipe must wait too",
                    bytes_max >> 20
                ));
                state = self.state();
            }
            state = self.wait(state, LINGER);
        }
    }

    /// Appends `text` to the backlog and counts its lines. With `is_stamped`, also records its time
    /// of arrival.
    fn push(&self, text: &[u8], is_stamped: bool) {
        let mut state = self.state();
        state.counts.add(text);
        state.backlog.extend(text);
        if is_stamped && !text.is_empty() {
            let arrival = (state.counts.read(), os::unix_milliseconds());
            state.arrivals.push_back(arrival);
        }
        self.wake();
    }

    /// Waits until there is something to read or the input ends. Returns false if `deadline` passes
    /// first.
    pub(super) fn await_input(&self, deadline: Instant) -> bool {
        let mut state = self.state();
        while state.backlog.is_empty()
            && state.end.is_none()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            state = self.wait(state, left);
        }
        Instant::now() < deadline
    }

    /// Returns when an unsettled line was read, in Unix milliseconds. For a followed file, that is
    /// now.
    pub(super) fn arrival(&self, line: u64) -> i64 {
        let arrivals = &self.state().arrivals;
        let arrival = arrivals.get(arrivals.partition_point(|(last, _)| *last < line));
        arrival.map_or_else(os::unix_milliseconds, |(_, time)| *time)
    }

    /// Reports and counts a bad line that is skipped.
    pub(super) fn leave_out(&self, message: &str) {
        terminal::print_error(format_args!("{message} (the line is left out)"));
        self.state().counts.bad += 1;
    }

    /// Records that all lines up to `line` are stored or reported, and that `rows` more rows are in
    /// the table.
    pub(super) fn settle(&self, line: u64, rows: u64) {
        let mut state = self.state();
        if let Some(unsettled) = &mut state.unsettled {
            unsettled.consume(
                Flow::Ended,
                |lines| while lines.number < line && lines.next().is_some() {},
            );
        }
        state.counts.settled = line;
        state.counts.stored += rows;
        state.linger = state.linger.and(Some(LINGER));
        while state.arrivals.front().is_some_and(|(last, _)| *last <= line) {
            state.arrivals.pop_front();
        }
    }

    /// Fails if it is too late after a signal to begin a request.
    pub(super) fn check_grace(&self) -> Result<(), Failure> {
        let is_late = self.state().signalled_at.is_some_and(|at| at.elapsed() > SENDING_GRACE);
        if is_late { Err(Failure::silent(Status::Interrupted)) } else { Ok(()) }
    }

    /// Handles a signal, on the signal thread. An import in batches first gets up to `EXIT_GRACE`
    /// to store what was read. Then the unsettled lines are printed.
    fn stop(&self, import: &ImportCommand) {
        let stores = import.is_in_batches();
        let (mut state, began) = (self.state(), Instant::now());
        state.signalled_at = Some(began);
        while stores && !state.is_finished && began.elapsed() < EXIT_GRACE {
            state = self.wait(state, LINGER);
        }
        if !stores && state.has_ended {
            state.counts.unconfirmed = state.counts.read();
        }
        state.print_unsettled(import.input_name());
        interrupt::set_progress_message(state.counts.summary(&import.table));
    }

    /// Marks the import as finished. After a signal this does not return, because the signal thread
    /// ends the program.
    pub(super) fn finish(&self, failure: Option<&Failure>) {
        let is_signalled = self.is_signalled();
        if let Some(failure) = failure
            && is_signalled
            && !matches!(failure.status, Status::Interrupted | Status::LocalFile)
        {
            terminal::print_error(failure);
        }
        self.state().is_finished = true;
        self.wake();
        if is_signalled {
            cancel::await_exit();
        }
    }

    /// Whether the reading thread has reached the end of the input. The backlog may still hold
    /// text.
    pub(super) fn is_closed(&self) -> bool {
        self.state().end.is_some()
    }

    pub(super) fn is_signalled(&self) -> bool {
        self.state().signalled_at.is_some()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, PipeState> {
        os::lock(&self.0.0)
    }

    fn wake(&self) {
        self.0.1.notify_all();
    }

    fn wait<'s>(
        &self,
        state: MutexGuard<'s, PipeState>,
        time: Duration,
    ) -> MutexGuard<'s, PipeState> {
        self.0.1.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Returns the real path of `file` if it is a named pipe. An anonymous pipe, such as `/dev/fd/63`,
/// has none.
pub(super) fn named_pipe(file: &str) -> Option<PathBuf> {
    let path = fs::canonicalize(file).ok()?;
    fs::metadata(&path).ok()?.file_type().is_fifo().then_some(path)
}

impl PipeState {
    /// Prints the lines that are not known to be stored. They exist nowhere else, so the service's
    /// log has to preserve them.
    fn print_unsettled(&mut self, name: &str) {
        let Some(mut unsettled) = self.unsettled.take() else { return };
        unsettled.tail().extend(&self.backlog);
        unsettled.consume(Flow::Ended, |lines| {
            for line in lines.filter(|line| !line.text.is_empty()) {
                let (number, text) = (line.number, String::from_utf8_lossy(line.text));
                let is_sent = number <= self.counts.unconfirmed;
                let fate = if is_sent { "in doubt" } else { "not stored" };
                terminal::warn(format_args!("{name}:{number}: {fate}: {text}"));
            }
        });
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state();
        while state.backlog.is_empty() {
            match (&state.end, state.linger) {
                (Some(Err(error)), _) => {
                    return Err(io::Error::new(error.kind(), error.to_string()));
                }
                (Some(Ok(())), _) => {
                    state.has_ended = true;
                    return Ok(0);
                }
                (None, Some(Duration::ZERO)) if state.unsettled.is_some() => {
                    state.linger = None;
                    state.backlog.shrink_to(CHUNK_BYTES);
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                (None, Some(left)) if state.unsettled.is_some() => {
                    let began = Instant::now();
                    state = self.wait(state, left);
                    state.linger = Some(left.saturating_sub(began.elapsed()));
                }
                (None, _) => state = self.0.1.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
        state.linger.get_or_insert(LINGER);
        self.wake();
        let count = state.backlog.read(buffer)?;
        if let Some(unsettled) = &mut state.unsettled {
            unsettled.tail().extend_from_slice(&buffer[..count]);
        }
        Ok(count)
    }
}
