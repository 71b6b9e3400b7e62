//! Reads a command's stdout.
//!
//! The output counts as complete only if the command exits with status 0.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read};
use std::process::{Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use rustix::process::Pid;

use super::program::{Cause, CommandError, Program, Variables, kill};
use super::stderr::Stderr;
use crate::os;

/// Bytes read at a time.
const PIECE_BYTES: usize = 128 << 10;

/// Pieces read ahead.
const PIECES_MAX: usize = 4;

/// Interval between checks for shutdown.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// A reader of the running command's stdout. Dropping it early kills the command.
pub(super) struct Output {
    program: Program,
    child: Child,
    pieces: Receiver<io::Result<Vec<u8>>>,
    piece: io::Cursor<Vec<u8>>,
    stderr: Stderr,
    has_ended: bool,
}

/// A thread reads the pipe, because a process that has left the group may hold it open for ever.
pub(super) fn start(program: &Program, variables: Variables<'_>) -> io::Result<Output> {
    // Reading fails, as under nohup. A command that stores would take EOF for an empty copy.
    let no_input = OpenOptions::new().write(true).open("/dev/null")?;
    let (mut child, stderr) = program.spawn(variables, no_input.into(), Stdio::piped(), None)?;
    let stdout = child.stdout.take();
    let (send, pieces) = bounded(PIECES_MAX);
    let (program, piece) = (program.clone(), io::Cursor::default());
    let output = Output { program, child, pieces, piece, stderr, has_ended: false };
    os::spawn("restore-read", move || stdout.into_iter().for_each(|stdout| carry(stdout, &send)))?;
    Ok(output)
}

fn carry(mut stdout: ChildStdout, pieces: &crossbeam_channel::Sender<io::Result<Vec<u8>>>) {
    loop {
        let mut piece = vec![0; PIECE_BYTES];
        let read = match stdout.read(&mut piece) {
            Ok(0) => return,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read,
        };
        let is_over = read.is_err();
        let piece = read.map(|count| {
            piece.truncate(count);
            piece
        });
        if pieces.send(piece).is_err() || is_over {
            return;
        }
    }
}

impl Output {
    /// The next piece of output; `None` after the command has exited successfully.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let began = Instant::now();
        loop {
            match self.pieces.recv_timeout(POLL_EVERY) {
                Ok(piece) => return piece.map(Some),
                Err(RecvTimeoutError::Disconnected) => return self.end().map(|()| None),
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.check(began)?;
        }
    }

    fn check(&self, began: Instant) -> io::Result<()> {
        let why = match began.elapsed() {
            _ if self.program.stop.is_set() => Cause::Stopping,
            silence if silence >= self.program.timeout => Cause::Silent(silence),
            _ => return Ok(()),
        };
        Err(io::Error::new(ErrorKind::TimedOut, format!("{} {why}", self.program.name())))
    }

    /// Waits for the exit after EOF. Only the status shows whether the output was complete.
    fn end(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let status = loop {
            match self.child.try_wait()? {
                Some(status) => break status,
                None => self.check(began)?,
            }
            std::thread::sleep(POLL_EVERY.min(self.program.timeout) / 10);
        };
        self.has_ended = true;
        if status.success() {
            return Ok(());
        }
        let error = CommandError { cause: Cause::Failed(status), said: self.stderr.tail() };
        Err(io::Error::other(format!("{} {error}", self.program.name())))
    }
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.piece.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.has_ended {
                return Ok(count);
            }
            match self.next()? {
                Some(piece) => self.piece = io::Cursor::new(piece),
                None => return Ok(0),
            }
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if !self.has_ended {
            kill(Pid::from_child(&self.child));
            self.child.wait().ok();
        }
    }
}
