//! Reads the body of a backup response, and detects a truncated or wrong transfer.
//!
//! The body is streamed through two buffers, so that another thread hashes one chunk while the next
//! arrives. The checks cover the end of the transfer, the announced length and digest, the first
//! bytes, the last bytes of a dump, and the length in the database header. The contents are not
//! verified here; `run` does that for a backup to a file.

use std::io::{Read, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

use super::source::BackupSpec;
use crate::client::connection::ServerResponse;
use crate::client::failure::Failure;
use crate::client::terminal::Terminal;
use crate::common::os::BackgroundQueue;
use crate::common::util::streams;

pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// Bytes used to detect the file type: the size of a database header.
pub(super) const START_BYTES: usize = 100;

/// Bytes kept to check the end of a dump.
const END_BYTES: usize = 16;

/// Headers that announce the SHA-256 of the body (RFC 9530, and its predecessor `Digest`).
const DIGEST_HEADERS: [&str; 3] = ["repr-digest", "content-digest", "digest"];

/// A callback that receives the next chunk of a backup.
pub(super) type ChunkSink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), Failure>;

/// The size and hash of a complete download.
pub(super) struct Downloaded {
    pub(super) bytes: u64,
    pub(super) sha256: [u8; 32],
    /// For a `--delta` backup, the bytes transferred: the checksums sent plus the pages received.
    pub(super) transferred: Option<u64>,
}

/// Why a download failed.
pub(super) enum DownloadError {
    /// The transfer broke off after this many bytes were written. A retry may succeed.
    Truncated(u64, String),
    /// Applying a delta (only the changed pages) did not produce the backup. A full download may
    /// succeed.
    DeltaMismatch(String),
    /// Any other failure, which is not retried.
    Failed(Failure),
}

impl From<Failure> for DownloadError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Passes the body to `write` in chunks. On error the written bytes are not a valid backup.
pub(super) fn copy(
    response: &mut ServerResponse,
    spec: &BackupSpec,
    terminal: Terminal,
    write: ChunkSink<'_>,
) -> Result<Downloaded, DownloadError> {
    let announced = response.length();
    if announced.is_none() && response.header("transfer-encoding").is_none() {
        return bad("the server does not say where the backup ends, so it may be incomplete");
    }
    let headers = DIGEST_HEADERS.iter().filter_map(|name| response.header(name));
    let digests: Vec<String> = headers.flat_map(digests_in).collect();
    copy_stream(&mut response.reader(), (announced, &digests), spec, terminal, write)
}

/// Passes what `copy` writes to `write`, compressed with zstd if the `spec` asks for that. Returns
/// the size and hash of what `write` has received.
pub(super) fn pack<E: From<Failure>>(
    spec: &BackupSpec,
    write: ChunkSink<'_>,
    copy: impl FnOnce(ChunkSink<'_>) -> Result<Downloaded, E>,
) -> Result<Downloaded, E> {
    if !spec.zstd {
        return copy(write);
    }
    let failed = |error| Failure::local("cannot compress the backup", &error);
    let mut encoder =
        zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL).map_err(failed)?;
    encoder.include_checksum(true).map_err(failed)?;
    let (mut hash, mut bytes) = (Sha256::new(), 0);
    let mut pass_on = |packed: Vec<u8>| {
        hash.update(&packed);
        bytes += packed.len() as u64;
        if packed.is_empty() { Ok(()) } else { write(&packed) }
    };
    let plain = copy(&mut |chunk| {
        encoder.write_all(chunk).map_err(failed)?;
        pass_on(std::mem::take(encoder.get_mut()))
    })?;
    pass_on(encoder.finish().map_err(failed)?)?;
    Ok(Downloaded { bytes, sha256: hash.finalize().into(), ..plain })
}

fn bad<T>(text: &str) -> Result<T, DownloadError> {
    Err(DownloadError::Failed(Failure::bad_file(text)))
}

/// Like [`copy`], for any source, with the length and the digests that it has announced.
pub(super) fn copy_stream(
    mut reader: &mut dyn Read,
    (announced, digests): (Option<u64>, &[String]),
    spec: &BackupSpec,
    terminal: Terminal,
    write: ChunkSink<'_>,
) -> Result<Downloaded, DownloadError> {
    let progress = terminal.progress("copying", announced);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut hasher = BackgroundQueue::default();
    let mut hashing = hasher.start("hash", || (Sha256::new(), vec![0; BUFFER_BYTES]));
    let mut bytes = 0;
    let (mut start, mut end) = (Vec::new(), Vec::new());
    loop {
        let count = streams::fill(&mut reader, &mut buffer)
            .map_err(|error| DownloadError::Truncated(bytes, error.to_string()))?;
        let chunk = &buffer[..count];
        if bytes == 0 {
            start.extend_from_slice(&chunk[..count.min(START_BYTES)]);
            let is_truncated = count == 0 && announced.is_some_and(|announced| announced > 0);
            if !is_truncated && !spec.may_begin_with(&start) {
                return bad(&format!("the server did not send {}", spec.noun()));
            }
        }
        if count == 0 {
            break;
        }
        end.extend_from_slice(&chunk[count.saturating_sub(END_BYTES)..]);
        end.drain(..end.len().saturating_sub(END_BYTES));
        write(chunk).map_err(DownloadError::Failed)?;
        let (mut hash, spare) = hashing.wait();
        let written = std::mem::replace(&mut buffer, spare);
        hashing = hasher.start("hash", move || {
            hash.update(&written[..count]);
            (hash, written)
        });
        bytes += count as u64;
        progress.add(count as u64);
    }
    if let Some(announced) = announced.filter(|&announced| announced != bytes) {
        return Err(DownloadError::Truncated(bytes, format!("{bytes} of {announced} bytes came")));
    }
    if !spec.may_end_with(&end) {
        return bad("the backup is cut short: SQL text of a server ends with COMMIT;");
    }
    if let Some(error) = spec.length_error(&start, bytes) {
        return bad(&format!("the backup is bad: {error}"));
    }
    let sha256: [u8; 32] = hashing.wait().0.finalize().into();
    let actual = STANDARD.encode(sha256);
    match digests.iter().find(|announced| **announced != actual) {
        None => Ok(Downloaded { bytes, sha256, transferred: None }),
        Some(announced) => bad(&format!(
            "the backup is not what the server announced: its SHA-256 is {actual}, not {announced}"
        )),
    }
}

/// Extracts `sha-256=:BASE64:`, or the older `SHA-256=BASE64`, from a header.
fn digests_in(header: &str) -> Vec<String> {
    let pairs = header.split(',').filter_map(|pair| pair.trim().split_once('='));
    pairs
        .filter(|(name, _)| name.eq_ignore_ascii_case("sha-256"))
        .map(|(_, value)| value.trim_matches(':').to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_found_in_both_notations() {
        assert_eq!(digests_in("sha-512=:x:, sha-256=:Yg==:"), ["Yg=="]);
        assert_eq!(digests_in("SHA-256=Yg==,MD5=z"), ["Yg=="]);
        assert!(digests_in("md5=z").is_empty());
    }
}
