//! Reconstructs a new file from an old file and a delta, which is a series of steps that each keep
//! some old bytes and then supply some new ones. The parent module has the format.
//!
//! The last bytes are returned only after the SHA-256 has matched, so that a wrong file never looks
//! complete.

use std::io::{self, Read};

use sha2::{Digest as _, Sha256};

use super::{DELTA_MAGIC, HEAD_BYTES, at_most, damaged, fill, read_end, read_field, read_head};

/// A reader of the new file. An `InvalidData` error means that the file cannot be reconstructed
/// from this delta.
pub struct Patched<O, D> {
    /// Dropped after the last byte, because it may pin a snapshot.
    old: Option<O>,
    delta: D,
    length: u64,
    /// Unread bytes of the new file. Always at least `kept + fresh`.
    left: u64,
    /// Bytes that remain in the current step: `kept` from the old file, then `fresh` from the
    /// delta.
    kept: u64,
    fresh: u64,
    /// Bytes of the old file to skip before the next kept byte.
    replaced: u64,
    delta_bytes: u64,
    hash: Sha256,
    sha256: Option<[u8; 32]>,
    is_misfit: bool,
}

impl<O: Read, D: Read> Patched<O, D> {
    /// Reads the header of `delta`.
    pub fn new(old: O, mut delta: D) -> io::Result<Self> {
        let length = read_head(&mut delta, DELTA_MAGIC)?;
        Ok(Self {
            old: Some(old),
            delta,
            length,
            left: length,
            kept: 0,
            fresh: 0,
            replaced: 0,
            delta_bytes: HEAD_BYTES,
            hash: Sha256::new(),
            sha256: None,
            is_misfit: false,
        })
    }

    /// The length of the new file, according to the delta's header.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The number of bytes read from the delta so far.
    pub fn delta_bytes(&self) -> u64 {
        self.delta_bytes
    }

    /// The SHA-256 of the new file, once it has been completely read and verified.
    pub fn sha256(&self) -> Option<[u8; 32]> {
        self.sha256
    }

    /// Whether a read failed because the delta does not fit the old file.
    pub fn is_misfit(&self) -> bool {
        self.is_misfit
    }

    fn field<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.delta_bytes += N as u64;
        read_field(&mut self.delta)
    }

    fn begin_step(&mut self) -> io::Result<()> {
        let kept = u64::from(u32::from_be_bytes(self.field()?));
        let fresh = u64::from(u32::from_be_bytes(self.field()?));
        if !(1..=self.left).contains(&(kept + fresh)) {
            return Err(damaged("a step of the delta is empty or ends behind the file"));
        }
        (self.kept, self.fresh) = (kept, fresh);
        Ok(())
    }

    fn read_kept(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let old = self.old.as_mut().expect("no step begins after the last byte");
        let replaced = std::mem::take(&mut self.replaced);
        io::copy(&mut old.take(replaced), &mut io::sink())
            .and_then(|_| fill(old, buffer))
            .map_err(|error| {
                self.fail_as_mismatch(&format!("the old backup cannot be read: {error}"))
            })?;
        self.kept -= buffer.len() as u64;
        Ok(())
    }

    fn read_fresh(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        fill(&mut self.delta, buffer)?;
        let count = buffer.len() as u64;
        self.fresh -= count;
        self.replaced += count;
        self.delta_bytes += count;
        Ok(())
    }

    fn verify(&mut self) -> io::Result<()> {
        self.old = None;
        let announced: [u8; 32] = self.field()?;
        read_end(&mut self.delta)?;
        if self.hash.finalize_reset()[..] != announced {
            return Err(self.fail_as_mismatch("the result does not have the announced SHA-256"));
        }
        self.sha256 = Some(announced);
        Ok(())
    }

    fn fail_as_mismatch(&mut self, reason: &str) -> io::Error {
        self.is_misfit = true;
        damaged(reason)
    }
}

impl<O: Read, D: Read> Read for Patched<O, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.sha256.is_some() || buffer.is_empty() {
            return Ok(0);
        }
        if self.kept + self.fresh == 0 {
            self.begin_step()?;
        }
        let is_kept = self.kept > 0;
        let chunk = at_most(buffer, if is_kept { self.kept } else { self.fresh });
        if is_kept {
            self.read_kept(chunk)?;
        } else {
            self.read_fresh(chunk)?;
        }
        self.hash.update(&*chunk);
        self.left -= chunk.len() as u64;
        if self.left == 0 {
            self.verify()?;
        }
        Ok(chunk.len())
    }
}
