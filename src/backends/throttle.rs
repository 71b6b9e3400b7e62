//! Counts, hashes and rate-limits a stream, and aborts it on shutdown.

use std::io::{self, BufReader, Read};
use std::thread;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};

use crate::stats::{self, Stat};
use crate::util::hex;
use crate::util::stop::Stop;

/// Maximum interval between checks for shutdown.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Buffer size for hashing.
const READ_BYTES: usize = 256 << 10;

pub(crate) struct MeteredReader<R> {
    source: R,
    stop: Stop,
    /// Limit in bytes per second.
    rate: Option<u64>,
    /// Counts the bytes as they pass.
    pub(crate) counter: Option<Stat>,
    began: Instant,
    bytes: u64,
    digest: Sha256,
    is_over: bool,
}

impl<R: Read> MeteredReader<R> {
    pub(crate) fn new(source: R, rate: Option<u64>, stop: Stop) -> Self {
        let (began, digest) = (Instant::now(), Sha256::new());
        Self { source, stop, rate, counter: None, began, bytes: 0, digest, is_over: false }
    }

    /// Reads the rest, and returns the SHA-256 of all.
    pub(crate) fn drain(mut self) -> io::Result<String> {
        io::copy(&mut BufReader::with_capacity(READ_BYTES, &mut self), &mut io::sink())?;
        Ok(self.finish()?.1)
    }

    /// Returns the byte count and SHA-256. Fails if the stream was not read to its end.
    pub(crate) fn finish(self) -> io::Result<(u64, String)> {
        if !self.is_over {
            return Err(io::Error::other("the target did not read the whole copy"));
        }
        Ok((self.bytes, hex::encode(&self.digest.finalize())))
    }

    /// Sleeps as long as the stream is ahead of its rate.
    fn keep_pace(&self) -> io::Result<()> {
        loop {
            self.stop.check()?;
            let Some(rate) = self.rate else { return Ok(()) };
            let due = Duration::from_secs_f64(self.bytes as f64 / rate as f64);
            let ahead = due.saturating_sub(self.began.elapsed());
            if ahead.is_zero() {
                return Ok(());
            }
            thread::sleep(ahead.min(SLEEP_MAX));
        }
    }
}

impl<R: Read> Read for MeteredReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.keep_pace()?;
        // Read at most a tenth of a second's worth, to keep slow rates smooth.
        let most = self.rate.and_then(|rate| usize::try_from(rate / 10).ok()).unwrap_or(usize::MAX);
        let length = buffer.len().min(most.max(1));
        let count = self.source.read(&mut buffer[..length])?;
        self.digest.update(&buffer[..count]);
        self.bytes += count as u64;
        self.counter.into_iter().for_each(|counter| stats::add(counter, count as u64));
        self.is_over = count == 0 && !buffer.is_empty();
        Ok(count)
    }
}

/// Computes the SHA-256 of a stream.
pub(crate) fn digest(source: &mut dyn Read, stop: &Stop) -> io::Result<String> {
    MeteredReader::new(source, None, stop.clone()).drain()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_measured_and_held_to_their_rate() {
        let began = Instant::now();
        let bytes = vec![7; 3000];
        let mut metered = MeteredReader::new(&bytes[..], Some(10_000), Stop::default());
        let mut copied = Vec::new();
        metered.read_to_end(&mut copied).unwrap();
        assert!(began.elapsed() >= Duration::from_millis(180), "{:?}", began.elapsed());
        let (count, digest) = metered.finish().unwrap();
        assert_eq!((count, copied), (3000, bytes));
        assert_eq!(digest, hex::encode(&Sha256::digest(vec![7; 3000])));

        let mut cut = MeteredReader::new(&b"abc"[..], None, Stop::default());
        cut.read_exact(&mut [0; 3]).unwrap();
        assert!(cut.finish().is_err(), "nobody has seen its end");
        let stop = Stop::default();
        stop.set();
        let error = MeteredReader::new(&b"abc"[..], None, stop).read(&mut [0; 3]).unwrap_err();
        assert_eq!(error.to_string(), "the node is stopping");
    }
}
