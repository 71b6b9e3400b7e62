//! A minimal gRPC client, which makes one call to an OpenTelemetry collector on a new HTTP/2
//! connection (RFC 9113).
//!
//! gRPC is needed because command lines written for rqlite specify a collector's gRPC port. The
//! gRPC libraries would need an async runtime, whereas one small call needs little of HTTP/2: the
//! request fits into the first flow-control window, and its headers are literals.
//!
//! The response's headers are not decoded. A collector sends a message and trailers if it accepted
//! the request, and only trailers if it did not.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use super::message::varint;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const PATH: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";

/// This and the next four constants are HTTP/2 frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// This and the next three constants are frame flags.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// The largest frame that every peer accepts (section 4.2).
const FRAME_BYTES_MAX: usize = 16_384;

/// The initial flow-control window: what each side may send before the other allows more (section
/// 6.9.2).
const WINDOW_BYTES: usize = 65_535;

/// Sends `message`. Returns the response, or `None` if the server refuses the call.
pub(super) fn call(
    mut stream: impl Read + Write,
    scheme: &str,
    authority: &str,
    message: &[u8],
) -> io::Result<Option<Vec<u8>>> {
    stream.write_all(&request(scheme, authority, message)?)?;
    stream.flush()?;
    let mut body = Vec::new();
    while body.len() <= WINDOW_BYTES {
        let (kind, flags, payload) = read_frame(&mut stream)?;
        match kind {
            SETTINGS | PING if flags & ACK == 0 => {
                let echo = if kind == PING { &payload[..] } else { &[] };
                stream.write_all(&frame(kind, ACK, echo))?;
            }
            DATA if flags & END_STREAM != 0 => break,
            DATA => body.extend(unpadded(flags, &payload).ok_or_else(not_grpc)?),
            HEADERS if flags & END_STREAM != 0 => {
                return match body.split_first_chunk() {
                    None => Ok(None),
                    Some((head, response)) if *head == prefix(response) => {
                        Ok(Some(response.to_vec()))
                    }
                    Some(_) => Err(not_grpc()),
                };
            }
            RST_STREAM => return Ok(None),
            _ => {}
        }
    }
    Err(not_grpc())
}

fn request(scheme: &str, authority: &str, message: &[u8]) -> io::Result<Vec<u8>> {
    let body = [&prefix(message), message].concat();
    if body.len() > WINDOW_BYTES {
        return Err(io::Error::other("the metrics are too large: use the collector's HTTP port"));
    }
    let headers = [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", PATH),
        (":authority", authority),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let block = headers.map(|(name, value)| [vec![0], literal(name), literal(value)].concat());
    let mut bytes = [PREFACE, &frame(SETTINGS, 0, &[])].concat();
    bytes.extend(frame(HEADERS, END_HEADERS, &block.concat()));
    bytes.extend(body.chunks(FRAME_BYTES_MAX).flat_map(|chunk| frame(DATA, 0, chunk)));
    bytes.extend(frame(DATA, END_STREAM, &[]));
    Ok(bytes)
}

/// The prefix of a gRPC message: a flag for "not compressed", and the length.
fn prefix(message: &[u8]) -> [u8; 5] {
    let [.., a, b, c, d] = message.len().to_be_bytes();
    [0, a, b, c, d]
}

/// Encodes a header string without compression (RFC 7541, section 5.2).
fn literal(text: &str) -> Vec<u8> {
    let length = match text.len().checked_sub(0x7f) {
        None => varint(text.len()),
        Some(more) => [vec![0x7f], varint(more)].concat(),
    };
    [&length, text.as_bytes()].concat()
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let [.., a, b, c] = payload.len().to_be_bytes();
    let stream = u8::from(matches!(kind, DATA | HEADERS));
    [&[a, b, c, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Returns a frame's kind, flags and payload.
fn read_frame(stream: &mut impl Read) -> io::Result<(u8, u8, Vec<u8>)> {
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    // The first byte of a permitted frame length is always 0, unlike that of an HTTP/1 response.
    let [0, high, low, kind, flags, ..] = head else { return Err(not_grpc()) };
    let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
    stream.read_exact(&mut payload)?;
    Ok((kind, flags, payload))
}

fn unpadded(flags: u8, payload: &[u8]) -> Option<&[u8]> {
    if flags & PADDED == 0 {
        return Some(payload);
    }
    payload.get(1..payload.len().checked_sub((*payload.first()?).into())?)
}

fn not_grpc() -> io::Error {
    io::Error::other("its response is not gRPC")
}

/// A connection with one deadline for all reads and writes, so that a very slow peer cannot hold it
/// open.
pub(super) struct DeadlineSocket {
    stream: TcpStream,
    deadline: Instant,
}

impl DeadlineSocket {
    pub(super) fn connect(address: &str, time_max: Duration) -> io::Result<Self> {
        let mut stream = Err(ErrorKind::AddrNotAvailable.into());
        for address in address.to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, time_max));
        }
        Ok(Self { stream: stream?, deadline: Instant::now() + time_max })
    }

    fn time_left(&self) -> io::Result<Duration> {
        self.deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut.into())
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.time_left()?))?;
        self.stream.read(buffer)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(self.time_left()?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
