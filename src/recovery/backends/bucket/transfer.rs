//! Helpers for streaming objects to and from an object store, shared by the S3 and GCS clients.
//!
//! A download resumes with a range request after a broken connection. It requests the same version
//! of the object, so that the bytes of two versions are never mixed. An upload reads its source one
//! part at a time, so that it can resend a part with bounded memory.

use std::io::{self, Read};

use super::failure::{BucketError, BucketErrorKind};
use super::http_client::BucketResponse;
use crate::common::memory::{self, Reservation};
use crate::recovery::backends::backend::{BoxedReader, FileMetadata};

/// Maximum number of consecutive resumes without progress.
const RESUMES_MAX: u32 = 5;

/// The number of bytes that an upload buffers. Google requires a multiple of 256 KiB and recommends
/// this size. S3 requires at least 5 MiB.
pub(crate) const PART_BYTES: u64 = 8 << 20;

/// The part buffer grows in steps of this size, so that small backups use little memory.
const READ_BYTES: u64 = 1 << 20;

/// The remainder of an interrupted download.
#[derive(Clone, Copy)]
pub(in crate::recovery::backends) struct ResumeRange<'a> {
    /// The request fails with [`BucketErrorKind::Changed`] if the object has another version.
    pub(in crate::recovery::backends) version: &'a str,
    /// The value of the `Range` header.
    pub(in crate::recovery::backends) range: &'a str,
}

/// Requests an object, or its remainder, with retries.
type GetObject = Box<dyn Fn(Option<ResumeRange<'_>>) -> Result<BucketResponse, BucketError> + Send>;

/// A resumable reader of an object.
struct ResumableDownload {
    get: GetObject,
    /// The prefix of error messages.
    context: String,
    /// Describes the version being read.
    metadata: FileMetadata,
    bytes_read: u64,
    /// The checksum of the bytes read.
    crc32c: u32,
    body: Box<dyn Read + Send>,
    /// Number of resumes since the last progress.
    resumes: u32,
}

/// Starts a download. `get` must retry by itself, and `describe` extracts the object's metadata
/// from the first response.
pub(in crate::recovery::backends) fn download(
    context: String,
    describe: fn(&BucketResponse) -> FileMetadata,
    get: impl Fn(Option<ResumeRange<'_>>) -> Result<BucketResponse, BucketError> + Send + 'static,
) -> Result<BoxedReader, BucketError> {
    let (response, get) = (get(None)?, Box::new(get));
    let (metadata, body) = (describe(&response), Box::new(response.into_reader()));
    Ok(Box::new(ResumableDownload {
        get,
        context,
        metadata,
        bytes_read: 0,
        crc32c: 0,
        body,
        resumes: 0,
    }))
}

impl ResumableDownload {
    /// Adds the bytes just read to the checksum, and compares it if they are the last.
    fn check(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(expected) = self.metadata.crc32c else { return Ok(()) };
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
        let is_complete = bytes.is_empty() || self.metadata.bytes == Some(self.bytes_read);
        if is_complete && self.crc32c != expected {
            let reason = "its CRC32C shows that it was corrupted in transit; try again";
            return Err(io::Error::other(format!("{}: {reason}", self.context)));
        }
        Ok(())
    }

    /// Requests the rest of the same version after an error, if possible.
    fn recover(&mut self, error: &io::Error) -> io::Result<()> {
        let can_resume = self.metadata.bytes.is_some() && self.metadata.version.is_some();
        if !can_resume || self.resumes >= RESUMES_MAX {
            let text =
                format!("{}: it broke off after {} bytes: {error}", self.context, self.bytes_read);
            return Err(io::Error::new(error.kind(), text));
        }
        self.resumes += 1;
        log::info!("{}: resuming at byte {} after: {error}", self.context, self.bytes_read);
        let range = &format!("bytes={}-", self.bytes_read);
        let rest = self.metadata.version.as_deref().map(|version| ResumeRange { version, range });
        let reason = match (self.get)(rest) {
            Ok(response) if range_start(&response) == Some(self.bytes_read) => {
                self.body = Box::new(response.into_reader());
                return Ok(());
            }
            Ok(_) => "the service cannot resume the download",
            Err(failure) if failure.kind != BucketErrorKind::Changed => {
                return Err(io::Error::other(failure.text));
            }
            Err(_) => "it was replaced while it was read; try again",
        };
        Err(io::Error::other(format!("{}: {reason}", self.context)))
    }
}

impl Read for ResumableDownload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.metadata.bytes == Some(self.bytes_read) {
            return Ok(0);
        }
        loop {
            let error = match self.body.read(buffer) {
                Ok(0) if self.metadata.bytes.is_some() => {
                    io::Error::new(io::ErrorKind::UnexpectedEof, "it ended too early")
                }
                Ok(count) => {
                    self.bytes_read += count as u64;
                    self.resumes = 0;
                    self.check(&buffer[..count])?;
                    if self.metadata.bytes == Some(self.bytes_read) {
                        // The connection returns to the pool only after its body has reported EOF.
                        io::copy(&mut self.body.by_ref().take(1), &mut io::sink()).ok();
                    }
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
fn range_start(response: &BucketResponse) -> Option<u64> {
    if response.status != 206 {
        return None;
    }
    let range = response.header("content-range")?;
    range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok()
}

/// Waits until `bytes` can be reserved from the memory budget for a part.
pub(in crate::recovery::backends) fn reserve(
    bytes: u64,
) -> Result<Option<Reservation>, BucketError> {
    memory::reserve(bytes).map_err(BucketError::local)
}

/// Reads until `part` holds `bytes`. Returns whether the source has ended.
pub(in crate::recovery::backends) fn fill(
    part: &mut Vec<u8>,
    source: &mut dyn Read,
    bytes: u64,
) -> Result<bool, BucketError> {
    while (part.len() as u64) < bytes {
        let wanted = READ_BYTES.min(bytes - part.len() as u64);
        let read = source.take(wanted).read_to_end(part);
        let read =
            read.map_err(|error| BucketError::permanent("cannot read the backup to store", error))?;
        if (read as u64) < wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails if a backup does not have the length that was announced.
pub(in crate::recovery::backends) fn check_total(
    context: &str,
    expected: Option<u64>,
    bytes: u64,
) -> Result<(), BucketError> {
    let Some(expected) = expected.filter(|expected| *expected != bytes) else { return Ok(()) };
    Err(BucketError::permanent(
        context,
        format!("the backup should have {expected} bytes but has {bytes}"),
    ))
}
