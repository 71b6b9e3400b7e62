//! Computes the length and SHA-256 of a backup or an archive file while it is transferred, and
//! aborts the transfer on shutdown. The upload rate limit is not here, but in `link`.

use std::io::{self, BufReader, Read};
use std::sync::{Arc, OnceLock};

use sha2::{Digest as _, Sha256};

use crate::common::stats::{self, Stat};
use crate::common::util::hex;
use crate::common::util::stop::Stop;

/// Buffer size for hashing.
const READ_BYTES: usize = 256 << 10;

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
            return Err(io::Error::other("the target did not read the whole backup"));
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

/// Computes the SHA-256 of a stream.
pub(crate) fn digest(source: &mut dyn Read, stop: &Stop) -> io::Result<String> {
    MeteredReader::new(source, stop.clone()).drain()
}

#[cfg(test)]
mod tests {
    use super::*;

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
