//! Buffers a response on disk while standard output is blocked, for example by a pager.
//!
//! A server aborts a response that is not being read, because it holds a database snapshot for it.
//! A background thread therefore reads the response. Normally the thread keeps pace with the
//! consumer. Only when the consumer stalls does it accumulate data in a [`Spool`] (a temporary
//! file).

use std::io::{self, Read, Write as _};
use std::os::fd::OwnedFd;
use std::panic::resume_unwind;
use std::time::Duration;

use crossbeam_channel::{Receiver, SendTimeoutError, Sender, bounded};

use crate::client::failure::Failure;
use crate::client::temporary::spool::{Spool, SpoolReader};
use crate::common::os;
use crate::common::os::fs::File;
use crate::common::util::streams;

/// Bytes read at a time. A socket's buffer holds this much, so a shorter response needs no thread.
pub(crate) const AHEAD_BYTES: usize = 64 << 10;

/// The number of pieces that may be queued for the consumer before the thread waits.
const PIECES_MAX: usize = 2;

/// After this time without a read, the consumer counts as stalled. Servers and proxies wait far
/// longer.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A piece of the data. `None` marks the end explicitly, so that the death of the thread cannot be
/// mistaken for it.
type AheadPiece = io::Result<Option<Spool>>;

pub(crate) struct ReadAhead {
    pieces: Receiver<AheadPiece>,
    current: Option<SpoolReader<Spool>>,
    /// Holds the error if the disk could not store everything that arrived during a stall.
    spool_status: io::Result<()>,
}

impl ReadAhead {
    pub(crate) fn new(mut source: Box<dyn Read + Send>) -> Self {
        let (sender, pieces) = bounded(PIECES_MAX);
        let errors = sender.clone();
        // A send fails only if the consumer is gone.
        let work = move || drop(sender.send(receive(&mut source, &sender).map(|()| None)));
        if let Err(error) = os::spawn("read-ahead", work) {
            errors.send(Err(error)).ok();
        }
        Self { pieces, current: Some(SpoolReader::new(Spool::new())), spool_status: Ok(()) }
    }

    /// Adds the likely cause to the error message of an aborted transfer.
    fn explain(&self, text: &str) -> String {
        match &self.spool_status {
            Ok(()) => text.to_owned(),
            Err(error) => format!("{text} (while the output was not read: {error})"),
        }
    }
}

impl Read for ReadAhead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(current) = &mut self.current {
            if current.offset < current.spool.bytes() {
                return current.read(buffer);
            }
            if self.spool_status.is_ok() {
                self.spool_status = current.spool.check_space();
            }
            let next = self.pieces.recv().map_err(io::Error::other).flatten();
            let next = next
                .map_err(|error| io::Error::new(error.kind(), self.explain(&error.to_string())));
            self.current = next?.map(SpoolReader::new);
        }
        Ok(0)
    }
}

/// Runs `write` with a file that feeds `output` through a [`ReadAhead`]. This is for data that may
/// be stored on disk only in the form in which it is printed, such as an encrypted backup.
pub(crate) fn write_through(
    mut output: File,
    write: &mut dyn FnMut(File) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if output.metadata()?.is_file() {
        return write(output);
    }
    let (reader, writer) = io::pipe()?;
    let mut ahead = ReadAhead::new(Box::new(reader));
    let printer = os::spawn("output", move || io::copy(&mut ahead, &mut output).map(|_| ahead))?;
    let written = write(OwnedFd::from(writer).into());
    let ahead = printer.join().unwrap_or_else(|panic| resume_unwind(panic))?;
    written.map_err(|failure| Failure::new(failure.status, ahead.explain(&failure.text)))
}

/// The background thread: forwards `source` until it ends or the consumer is dropped.
fn receive(source: &mut dyn Read, pieces: &Sender<AheadPiece>) -> io::Result<()> {
    let (mut buffer, mut unsent) = (vec![0; AHEAD_BYTES], None);
    loop {
        let wait = if unsent.is_some() { Duration::ZERO } else { PAUSE_MAX };
        let mut piece = unsent.take().unwrap_or_else(Spool::on_disk);
        let read = streams::read(source, &mut buffer);
        let Ok(count @ 1..) = read else {
            pieces.send(Ok(Some(piece))).ok();
            return read.map(drop);
        };
        piece.write_all(&buffer[..count])?;
        let wait = if piece.check_space().is_ok() { wait } else { Duration::MAX };
        match pieces.send_timeout(Ok(Some(piece)), wait) {
            Ok(()) => {}
            Err(SendTimeoutError::Timeout(piece)) => unsent = piece?,
            Err(SendTimeoutError::Disconnected(_)) => return Ok(()),
        }
    }
}
