//! Decodes request bodies, which have a `Content-Length` or are chunked. Handlers read them through
//! `Body`, which never reads past the end of the request.
//!
//! A truncated, stalled or malformed body (RFC 9112, section 7.1) is an error, because half an SQL
//! statement must not run. After an error, all further reads fail and the connection is closed. No
//! allocation depends on a length that the client declared.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use super::counters::Count;
use super::input::InputBuffer;
use super::limits::{CHUNK_LINE_BYTES_MAX, Limits, TRAILER_BYTES_MAX};
use super::stream::ClientStream;

/// A request body. The first read sends `100 Continue` if the client expects it, so check
/// authorization before reading.
pub struct Body<'c> {
    pub(super) incoming: &'c mut RequestReader,
}

impl Body<'_> {
    /// Bytes announced by `Content-Length`; `None` when chunked; `Some(0)` without a body.
    pub fn length(&self) -> Option<u64> {
        self.incoming.length
    }

    /// Limits a body that has not been read yet. Returns false if its announced length exceeds
    /// `bytes_max`. If it is chunked, the read that reaches the excess fails with `reason`.
    pub(crate) fn limit(&mut self, bytes_max: u64, reason: &'static str) -> bool {
        self.incoming.chunk_allowance = Some((bytes_max, reason));
        self.length().is_none_or(|length| length <= bytes_max)
    }
}

impl Read for Body<'_> {
    /// Fails with `UnexpectedEof` if the body is truncated, `TimedOut` if the client is too slow,
    /// and `InvalidData` if the chunks are malformed.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.incoming.read(buffer)
    }
}

/// State of the body decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// Inside a body with a `Content-Length`.
    Sized { left: u64 },
    /// Before a chunk-size line.
    ChunkSize,
    /// Inside a chunk's data.
    ChunkData { left: u64 },
    /// Before the CRLF that ends a chunk.
    ChunkEnd,
    /// Inside the trailers, which may take `left` more bytes.
    Trailers { left: usize },
    /// After the last chunk and the trailers.
    Done,
}

/// How much of a body the handler left unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnreadBody {
    Nothing,
    /// So few bytes remain that reading them is cheaper than a new connection.
    Little,
    /// Too much to drain, or an unknown amount.
    Much,
}

/// The receiving side of a connection.
pub(super) struct RequestReader {
    pub(super) stream: ClientStream,
    pub(super) input: InputBuffer,
    framing: Framing,
    length: Option<u64>,
    /// How many more bytes the chunks may have, and the error if they have more.
    chunk_allowance: Option<(u64, &'static str)>,
    expects_continue: bool,
    /// The error that ended this body. Every later read fails with it.
    failed: Option<ErrorKind>,
    timeout: BodyTimeout,
}

impl RequestReader {
    pub(super) fn new(stream: ClientStream) -> Self {
        Self {
            stream,
            input: InputBuffer::new(),
            framing: Framing::Done,
            length: None,
            chunk_allowance: None,
            expects_continue: false,
            failed: None,
            timeout: BodyTimeout::default(),
        }
    }

    /// Resets the decoder for a new body.
    pub(super) fn begin(&mut self, framing: Framing, expects_continue: bool, limits: &Limits) {
        self.length = if let Framing::Sized { left } = framing { Some(left) } else { None };
        self.framing = framing;
        self.chunk_allowance = None;
        self.expects_continue = expects_continue && !self.is_finished();
        self.failed = None;
        self.timeout = BodyTimeout::new(limits);
    }

    /// Discards buffered body bytes without blocking, and reports how much remains.
    pub(super) fn discard_buffered(&mut self, drain_bytes_max: u64) -> UnreadBody {
        if !self.is_finished() && !self.expects_continue && self.failed.is_none() {
            self.timeout.may_wait = false;
            self.drain(drain_bytes_max);
            self.timeout.may_wait = true;
        }
        if self.failed.is_some() || self.expects_continue {
            return UnreadBody::Much;
        }
        if self.is_finished() {
            return UnreadBody::Nothing;
        }
        let is_little = matches!(self.framing, Framing::Sized { left } if left <= drain_bytes_max);
        if is_little { UnreadBody::Little } else { UnreadBody::Much }
    }

    /// Discards the rest of the body. Returns false if it exceeds `bytes_max` or reading fails.
    pub(super) fn drain(&mut self, bytes_max: u64) -> bool {
        let mut discarded = [0; 4096];
        let mut left = bytes_max;
        while left > 0 && !self.is_finished() {
            let Ok(count @ 1..) = self.read(&mut discarded[..at_most(4096, left)]) else { break };
            left -= count as u64;
        }
        self.is_finished()
    }

    fn is_finished(&self) -> bool {
        matches!(self.framing, Framing::Done | Framing::Sized { left: 0 })
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(kind) = self.failed {
            return Err(kind.into());
        }
        if buffer.is_empty() || self.is_finished() {
            return Ok(0);
        }
        if std::mem::take(&mut self.expects_continue) && self.input.is_empty() {
            self.stream.write_all(&[b"HTTP/1.1 100 Continue\r\n\r\n"], &|| true)?;
        }
        let result = self.decode(buffer);
        if let Err(error) = &result
            && error.kind() != ErrorKind::WouldBlock
        {
            self.failed = Some(error.kind());
            self.stream.socket.tally.increment(Count::BadBodies);
        }
        result
    }

    fn decode(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.framing {
                Framing::Done | Framing::Sized { left: 0 } => return Ok(0),
                Framing::Sized { left } => {
                    let count = self.read_data(buffer, left)?;
                    self.framing = Framing::Sized { left: left - count as u64 };
                    return Ok(count);
                }
                Framing::ChunkData { left: 0 } => self.framing = Framing::ChunkEnd,
                Framing::ChunkData { left } => {
                    let count = self.read_data(buffer, left)?;
                    self.framing = Framing::ChunkData { left: left - count as u64 };
                    return Ok(count);
                }
                Framing::ChunkEnd => {
                    self.buffer_line(2)?;
                    self.input.consume(2);
                    self.framing = Framing::ChunkSize;
                }
                Framing::ChunkSize => {
                    let length = self.buffer_line(CHUNK_LINE_BYTES_MAX)?;
                    let size = chunk_size(&self.input.pending()[..length]);
                    self.input.consume(length + 2);
                    if let Some((left, reason)) = &mut self.chunk_allowance {
                        *left =
                            left.checked_sub(size.unwrap_or(0)).ok_or_else(|| invalid(reason))?;
                    }
                    self.framing = match size {
                        None => return Err(invalid("a chunk has no valid size")),
                        Some(0) => Framing::Trailers { left: TRAILER_BYTES_MAX },
                        Some(left) => Framing::ChunkData { left },
                    };
                }
                Framing::Trailers { left } => {
                    let length = self.buffer_line(left)?;
                    let is_valid = is_trailer(&self.input.pending()[..length]);
                    self.input.consume(length + 2);
                    self.framing = match length {
                        0 => Framing::Done,
                        _ if is_valid => Framing::Trailers { left: left - length - 2 },
                        _ => return Err(invalid("a trailer is not valid")),
                    };
                }
            }
        }
    }

    /// Reads up to `left` body bytes. Large reads bypass the input buffer.
    fn read_data(&mut self, buffer: &mut [u8], left: u64) -> io::Result<usize> {
        let wanted = at_most(buffer.len(), left);
        let buffer = &mut buffer[..wanted];
        if self.input.is_empty() {
            if wanted >= self.input.spare().len() {
                return self.timeout.receive(&mut self.stream, buffer);
            }
            self.fill()?;
        }
        let count = wanted.min(self.input.pending().len());
        buffer[..count].copy_from_slice(&self.input.pending()[..count]);
        self.input.consume(count);
        Ok(count)
    }

    /// Buffers a line of up to `bytes_max` bytes including CRLF. Returns its length without CRLF.
    fn buffer_line(&mut self, bytes_max: usize) -> io::Result<usize> {
        loop {
            let pending = self.input.pending();
            let window = &pending[..pending.len().min(bytes_max)];
            if let Some(end) = window.iter().position(|byte| *byte == b'\n') {
                let line = window[..end].strip_suffix(b"\r");
                return line.map(<[u8]>::len).ok_or_else(|| invalid("a line does not end in CRLF"));
            }
            if window.len() == bytes_max {
                return Err(invalid("a line between chunks is too long"));
            }
            self.fill()?;
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        let count = self.timeout.receive(&mut self.stream, self.input.spare())?;
        self.input.filled(count);
        Ok(())
    }
}

/// Enforces a body's stall timeout and minimum rate. Time spent in the handler does not count.
#[derive(Default)]
struct BodyTimeout {
    stall_max: Duration,
    /// The minimum average rate, in bytes per second.
    rate_min: u64,
    /// The bytes received so far.
    received: u64,
    waited: Duration,
    /// When false, only buffered bytes are available and `receive` fails with `WouldBlock`.
    may_wait: bool,
}

impl BodyTimeout {
    fn new(limits: &Limits) -> Self {
        Self {
            stall_max: limits.body_timeout,
            rate_min: limits.body_rate_min.max(1),
            may_wait: true,
            ..Self::default()
        }
    }

    /// Reads at least one byte, or fails if the client has closed the connection or is too slow.
    fn receive(&mut self, stream: &mut ClientStream, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.may_wait {
            return Err(ErrorKind::WouldBlock.into());
        }
        loop {
            match stream.try_read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.received += count as u64;
                    return Ok(count);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            let start = Instant::now();
            stream.socket.wait(self.next_timeout())?;
            self.waited += start.elapsed();
        }
    }

    /// Returns the timeout for the next wait. Every `rate_min` bytes received add one second to the
    /// total allowance, but a single wait never exceeds `stall_max`.
    fn next_timeout(&self) -> Duration {
        let earned = Duration::from_secs(self.received / self.rate_min);
        (self.stall_max + earned).saturating_sub(self.waited).min(self.stall_max)
    }
}

/// Parses a chunk-size line strictly, ignoring any extension.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let end = line.iter().position(|byte| *byte == b';').unwrap_or(line.len());
    let (digits, extension) = line.split_at(end);
    let is_exact = (1..=15).contains(&digits.len()) && digits.iter().all(u8::is_ascii_hexdigit);
    if !is_exact || !extension.iter().all(|byte| is_printable(*byte)) {
        return None;
    }
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

fn is_trailer(line: &[u8]) -> bool {
    let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
    line.iter().all(|byte| is_printable(*byte))
        && !name.is_empty()
        && name.len() < line.len()
        && name.iter().all(u8::is_ascii_graphic)
}

fn is_printable(byte: u8) -> bool {
    byte == b'\t' || byte == b' ' || byte.is_ascii_graphic()
}

/// Returns the smaller of `capacity` and `left`, without overflow on 32-bit systems.
pub(super) fn at_most(capacity: usize, left: u64) -> usize {
    usize::try_from(left).map_or(capacity, |left| capacity.min(left))
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_size_is_hex_digits_with_optional_extension() {
        assert_eq!(chunk_size(b"1aF"), Some(0x1af));
        assert_eq!(chunk_size(b"5;a=b"), Some(5));
        for line in [&b""[..], b" 5", b"5 ", b"+5", b"0x5", b"-1", b"5_0", b";a", b"5;a\x01"] {
            assert_eq!(chunk_size(line), None, "{line:?}");
        }
        assert_eq!(chunk_size(b"fffffffffffffff"), Some(0xfff_ffff_ffff_ffff));
        assert_eq!(chunk_size(b"1000000000000000"), None);
    }

    #[test]
    fn timeout_grows_with_bytes_received_up_to_stall_limit() {
        let mut timeout = BodyTimeout::new(&Limits::default());
        assert_eq!(timeout.next_timeout(), Duration::from_secs(10));
        timeout.waited = Duration::from_secs(12);
        timeout.received = 4 * 1024;
        assert_eq!(timeout.next_timeout(), Duration::from_secs(2));
        timeout.received = 1 << 30;
        assert_eq!(timeout.next_timeout(), Duration::from_secs(10));
    }
}
