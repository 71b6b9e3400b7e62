//! Downloads an object as a stream that resumes after a broken connection.

use std::io::{self, Read};

use super::failure::{Failure, Kind};
use super::wire::{Answer, Wire};
use crate::places::place::{Metadata, Reader};

/// Maximum number of consecutive resumes without progress.
const CONTINUED_MAX: u32 = 5;

/// Size limit for reading a catalogue, enough for 100,000 copies.
const WHOLE_BYTES_MAX: u64 = 64 << 20;

/// The remainder of an interrupted download.
#[derive(Clone, Copy)]
pub(in crate::places) struct Rest<'a> {
    /// The request fails with [`Kind::Changed`] if the object has another version.
    pub(in crate::places) version: &'a str,
    /// The value of the `Range` header.
    pub(in crate::places) range: &'a str,
}

/// A resumable reader of an object.
struct Stream<G> {
    /// Requests the object or its rest, with retries.
    get: G,
    asked: String,
    /// Describes the version being read.
    metadata: Metadata,
    read: u64,
    /// The checksum of the bytes read.
    crc32c: u32,
    body: Box<dyn Read + Send>,
    /// Number of resumes since the last progress.
    continued: u32,
}

/// Starts a download. `get` retries by itself, and `describe` reads the first response.
pub(in crate::places) fn download(
    asked: String,
    describe: fn(&Answer) -> Metadata,
    get: impl Fn(Option<Rest<'_>>) -> Result<Answer, Failure> + Send + 'static,
) -> Result<Reader, Failure> {
    let answer = get(None)?;
    let (metadata, body) = (describe(&answer), Box::new(answer.into_reader()));
    Ok(Box::new(Stream { get, asked, metadata, read: 0, crc32c: 0, body, continued: 0 }))
}

/// Reads a small object. A retry begins at its first byte.
pub(in crate::places) fn read_whole(
    wire: &Wire,
    asked: &str,
    get_once: impl Fn() -> Result<Answer, Failure>,
) -> Result<Vec<u8>, Failure> {
    let kind = if wire.rereads { Kind::Transient } else { Kind::Final };
    let cut = |why: String| Failure {
        kind,
        ..Failure::of_ours(format!("{asked}: it was cut short{why}"))
    };
    wire.retry(|| {
        let answer = get_once()?;
        let expected = answer.length();
        let bytes = answer.bytes(WHOLE_BYTES_MAX).map_err(|error| cut(format!(": {error}")))?;
        if expected.is_some_and(|expected| expected != bytes.len() as u64) {
            return Err(cut(String::new()));
        }
        Ok(bytes)
    })
}

impl<G: Fn(Option<Rest<'_>>) -> Result<Answer, Failure>> Stream<G> {
    /// Requests the remaining bytes of the same version of the object.
    fn resume(&mut self) -> Result<(), Failure> {
        let range = format!("bytes={}-", self.read);
        let rest = self.metadata.version.as_deref().map(|version| Rest { version, range: &range });
        let answer = (self.get)(rest)?;
        if begins_at(&answer) != Some(self.read) {
            let text = format!("{}: the service cannot resume the download", self.asked);
            return Err(Failure::of_ours(text));
        }
        self.body = Box::new(answer.into_reader());
        Ok(())
    }

    /// Adds the bytes just read to the checksum, and compares it if they are the last.
    fn check(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(expected) = self.metadata.crc32c else { return Ok(()) };
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
        let is_over = bytes.is_empty() || self.metadata.bytes == Some(self.read);
        if is_over && self.crc32c != expected {
            let why = "its CRC32C shows that it was corrupted in transit; try again";
            return Err(io::Error::other(format!("{}: {why}", self.asked)));
        }
        Ok(())
    }

    /// Resumes after an error, if possible.
    fn recover(&mut self, error: &io::Error) -> io::Result<()> {
        if self.metadata.bytes.is_none()
            || self.metadata.version.is_none()
            || self.continued >= CONTINUED_MAX
        {
            let text = format!("{}: it broke off after {} bytes: {error}", self.asked, self.read);
            return Err(io::Error::new(error.kind(), text));
        }
        self.continued += 1;
        log::info!("{}: resuming at byte {} after: {error}", self.asked, self.read);
        self.resume().map_err(|failure| match failure.kind {
            Kind::Changed => io::Error::other(format!(
                "{}: it was replaced while it was read; try again",
                self.asked
            )),
            _ => io::Error::other(failure.text),
        })
    }
}

impl<G: Fn(Option<Rest<'_>>) -> Result<Answer, Failure>> Read for Stream<G> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.metadata.bytes == Some(self.read) {
            return Ok(0);
        }
        loop {
            let error = match self.body.read(buffer) {
                Ok(0) if self.metadata.bytes.is_some() => {
                    io::Error::new(io::ErrorKind::UnexpectedEof, "it ended too early")
                }
                Ok(count) => {
                    self.read += count as u64;
                    self.continued = 0;
                    self.check(&buffer[..count])?;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
                Err(error) => error,
            };
            self.recover(&error)?;
        }
    }
}

/// The start offset of a partial response.
fn begins_at(answer: &Answer) -> Option<u64> {
    let range = answer.header("content-range").filter(|_| answer.status == 206)?;
    range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok()
}
