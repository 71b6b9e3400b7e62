//! Computes the length and SHA-256 of a backup or an archive file while it is transferred, and
//! aborts the transfer on shutdown. The upload rate limit is not here, but in `link`.

use std::io::{self, BufReader, Read, Write};
use std::sync::{Arc, OnceLock};

use sha2::{Digest as _, Sha256};

use crate::common::stats::{self, Stat};
use crate::common::util::hex;
use crate::common::util::stop::Stop;

/// Buffer size for hashing.
const READ_BYTES: usize = 256 << 10;

const UNFINISHED: &str = "the target did not read the whole backup";

/// A reader that counts and hashes the bytes of its source, and fails once `stop` is set.
pub(crate) struct MeteredReader<R> {
    source: R,
    stop: Stop,
    /// A statistics counter to which the bytes are added as they are read.
    pub(crate) counter: Option<Stat>,
    bytes: u64,
    digest: Sha256,
    /// The SHA-256 in hex, set when the stream reaches EOF.
    pub(crate) sha256: Arc<OnceLock<String>>,
}

impl<R: Read> MeteredReader<R> {
    pub(crate) fn new(source: R, stop: Stop) -> Self {
        Self {
            source,
            stop,
            counter: None,
            bytes: 0,
            digest: Sha256::new(),
            sha256: Arc::default(),
        }
    }

    /// Reads the rest of the stream, and returns the SHA-256 of the whole stream.
    pub(crate) fn drain(mut self) -> io::Result<String> {
        io::copy(&mut BufReader::with_capacity(READ_BYTES, &mut self), &mut io::sink())?;
        Ok(self.finish()?.1)
    }

    /// Returns the byte count and SHA-256. Fails if the stream was not read to its end.
    pub(crate) fn finish(self) -> io::Result<(u64, String)> {
        let Some(sha256) = self.sha256.get() else {
            return Err(io::Error::other(UNFINISHED));
        };
        Ok((self.bytes, sha256.clone()))
    }
}

impl<R: Read> Read for MeteredReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check()?;
        let count = self.source.read(buffer)?;
        self.digest.update(&buffer[..count]);
        self.bytes += count as u64;
        self.counter.into_iter().for_each(|counter| stats::add(counter, count as u64));
        if count == 0 && !buffer.is_empty() {
            self.sha256.get_or_init(|| hex::encode(&self.digest.clone().finalize()));
        }
        Ok(count)
    }
}

/// A writer that counts and hashes the bytes that it passes on.
pub(crate) struct MeteredWriter<W> {
    into: W,
    bytes: u64,
    digest: Sha256,
}

impl<W> MeteredWriter<W> {
    pub(crate) fn new(into: W) -> Self {
        Self { into, bytes: 0, digest: Sha256::new() }
    }

    /// Returns the inner writer, the byte count and the SHA-256 in hex.
    pub(crate) fn finish(self) -> (W, u64, String) {
        (self.into, self.bytes, hex::encode(&self.digest.finalize()))
    }
}

impl<W: Write> Write for MeteredWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.into.write(bytes)?;
        self.digest.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.into.flush()
    }
}

/// Like [`MeteredReader`] for a zstd stream, which it passes on unchanged. It counts and hashes the
/// decompressed bytes, and fails if the stream is not valid.
pub(crate) struct PackedReader<R> {
    source: R,
    stop: Stop,
    content: zstd::stream::write::Decoder<'static, MeteredWriter<io::Sink>>,
    has_ended: bool,
}

impl<R> PackedReader<R> {
    pub(crate) fn new(source: R, stop: Stop) -> io::Result<Self> {
        let content = zstd::stream::write::Decoder::new(MeteredWriter::new(io::sink()))?;
        Ok(Self { source, stop, content, has_ended: false })
    }

    /// Returns the byte count and SHA-256 of the content. Fails if the stream was not read to its end.
    pub(crate) fn finish(mut self) -> io::Result<(u64, String)> {
        if !self.has_ended {
            return Err(io::Error::other(UNFINISHED));
        }
        self.content.flush()?;
        let (_, bytes, sha256) = self.content.into_inner().finish();
        Ok((bytes, sha256))
    }
}

impl<R: Read> Read for PackedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check()?;
        let count = self.source.read(buffer)?;
        self.has_ended |= count == 0 && !buffer.is_empty();
        self.content.write_all(&buffer[..count]).map(|()| count)
    }
}

/// Computes the SHA-256 of a stream.
pub(crate) fn digest(source: &mut dyn Read, stop: &Stop) -> io::Result<String> {
    MeteredReader::new(source, stop.clone()).drain()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_stream_is_passed_on_and_measured_by_its_content() {
        let content = Vec::from_iter((0..300_000_u32).flat_map(u32::to_le_bytes));
        let packed = zstd::encode_all(&*content, 1).unwrap();
        let read = |packed: &[u8]| {
            let (mut reader, mut copied) = (PackedReader::new(packed, Stop::default())?, vec![]);
            reader.read_to_end(&mut copied)?;
            assert_eq!(copied, packed);
            reader.finish()
        };
        let expected = (content.len() as u64, hex::encode(&Sha256::digest(&content)));
        assert_eq!(read(&packed).unwrap(), expected);
        assert_ne!(read(&packed[..packed.len() - 1]).ok(), Some(expected));
        assert!(read(&content).is_err());
    }

    #[test]
    fn streams_are_measured() {
        let bytes = vec![7; 3000];
        let mut metered = MeteredReader::new(&bytes[..], Stop::default());
        let mut copied = Vec::new();
        metered.read_to_end(&mut copied).unwrap();
        let (count, digest) = metered.finish().unwrap();
        assert_eq!((count, copied), (3000, bytes));
        assert_eq!(digest, hex::encode(&Sha256::digest(vec![7; 3000])));

        let mut unfinished = MeteredReader::new(&b"abc"[..], Stop::default());
        unfinished.read_exact(&mut [0; 3]).unwrap();
        assert!(unfinished.finish().is_err(), "nobody has seen its end");
        let stop = Stop::default();
        stop.set();
        let error = MeteredReader::new(&b"abc"[..], stop).read(&mut [0; 3]).unwrap_err();
        assert_eq!(error.to_string(), "the program is stopping");
    }
}
