//! A bounded pipe of reusable chunks from a producer thread, such as a dump or a compressor, to a
//! reader.
//!
//! The reader sees EOF only if the producer succeeds, so that a failed export never looks complete.
//! A producer's error or panic becomes a read error. Dropping the reader stops the producer at its
//! next chunk.

use std::io::{self, BufRead as _, Cursor, Read, Write};
use std::time::Duration;

use crossbeam_channel::{Receiver, SendTimeoutError, Sender, bounded};

use crate::common::{memory, os};

/// The usual chunk size. It is large enough to amortise system calls.
const CHUNK_BYTES: usize = 256 << 10;

/// Queued chunks, in addition to the one being filled and the one being read.
const CHUNKS_WAITING: usize = 1;

/// How often a blocked producer checks for cancellation.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The minimum chunk size, which applies under a small memory budget.
const CHUNK_BYTES_MIN: usize = 64 << 10;

/// The size of a chunk. Other export modules size their buffers by it, so that all of them shrink
/// with the memory budget.
pub(super) fn chunk_bytes() -> usize {
    memory::scaled(CHUNK_BYTES).max(CHUNK_BYTES_MIN)
}

/// A message from the producer.
enum PipeMessage {
    Chunk(Vec<u8>),
    Failed(io::Error),
    End,
}

/// The reading end.
#[derive(Debug)]
pub struct Pipe {
    messages: Receiver<PipeMessage>,
    /// Returns used buffers to the producer.
    recycled: Sender<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
    is_at_end: bool,
}

/// The writing end.
#[derive(Debug)]
pub(crate) struct PipeSink {
    messages: Sender<PipeMessage>,
    recycled: Receiver<Vec<u8>>,
    chunk: Vec<u8>,
}

impl Pipe {
    /// Runs `work` in a new thread. Waits for its first chunk, so early errors are returned here.
    pub(crate) fn start(
        name: &str,
        work: impl FnOnce(&mut PipeSink) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (messages, receiver) = bounded(CHUNKS_WAITING);
        let (sender, recycled) = bounded(CHUNKS_WAITING + 2);
        let mut sink = PipeSink { messages, recycled, chunk: Vec::with_capacity(chunk_bytes()) };
        os::spawn(name, move || {
            let result = work(&mut sink).and_then(|()| sink.send_chunk(|| Ok(())));
            let last = result.map_or_else(PipeMessage::Failed, |()| PipeMessage::End);
            // The send fails only if the reader is gone.
            drop(sink.messages.send(last));
        })?;
        let mut pipe = Self {
            messages: receiver,
            recycled: sender,
            chunk: Cursor::default(),
            is_at_end: false,
        };
        pipe.receive()?;
        Ok(pipe)
    }

    fn receive(&mut self) -> io::Result<()> {
        let broken = |_| io::Error::other("the thread that makes the copy has died");
        match self.messages.recv().map_err(broken)? {
            PipeMessage::Chunk(chunk) => {
                let empty = std::mem::replace(&mut self.chunk, Cursor::new(chunk)).into_inner();
                // Recycle the buffer, unless a large value has grown it or enough are queued.
                if empty.capacity() <= 2 * chunk_bytes() {
                    drop(self.recycled.try_send(empty));
                }
            }
            PipeMessage::End => self.is_at_end = true,
            PipeMessage::Failed(error) => return Err(error),
        }
        Ok(())
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.fill_buf()?.is_empty() && !self.is_at_end {
            self.receive()?;
        }
        self.chunk.read(buffer)
    }
}

impl PipeSink {
    /// The chunk being filled. [`PipeSink::send_if_full`] sends it once it is full.
    pub(super) fn chunk(&mut self) -> &mut Vec<u8> {
        &mut self.chunk
    }

    /// Sends the chunk if it is full, polling `check_aborted` while blocked. Fails if
    /// `check_aborted` fails or the reader has been dropped.
    pub(super) fn send_if_full(
        &mut self,
        check_aborted: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        if self.chunk.len() < chunk_bytes() {
            return Ok(());
        }
        self.send_chunk(check_aborted)
    }

    /// Sends the chunk even if it is not full.
    fn send_chunk(&mut self, check_aborted: impl Fn() -> io::Result<()>) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let empty = self.recycled.try_recv().unwrap_or_default();
        let mut message = PipeMessage::Chunk(std::mem::replace(&mut self.chunk, empty));
        self.chunk.clear();
        loop {
            match self.messages.send_timeout(message, POLL_EVERY) {
                Ok(()) => return check_aborted(),
                Err(SendTimeoutError::Timeout(unsent)) => message = unsent,
                Err(SendTimeoutError::Disconnected(_)) => {
                    return Err(io::Error::from(io::ErrorKind::BrokenPipe));
                }
            }
            check_aborted()?;
        }
    }
}

impl Write for PipeSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        self.send_if_full(|| Ok(()))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
