//! Stores *detached bodies*: payloads that are too large for the Raft log, such as an uploaded
//! database. Each is a file named by the SHA-256 of its contents, and a log entry refers to it by
//! that name.
//!
//! A node may append such an entry only if it holds the body. A body is therefore written under a
//! temporary name (`Staging`), and gets its final name only when it is complete and synced. This
//! module does not know which bodies are still needed; the caller tracks that.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use sha2::{Digest as _, Sha256};

use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File, OpenOptions};
use crate::common::stats::{self, Stat};
use crate::common::util::hex;

/// The buffer size for verifying a body.
const READ_BYTES: usize = 256 << 10;

/// A handle to the directory of detached bodies.
#[derive(Clone, Debug)]
pub struct Bodies {
    dir: PathBuf,
    /// The number for the name of the next temporary file.
    next: Arc<AtomicU64>,
}

/// A complete and synced body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The body's name: its SHA-256 as 64 lower-case hexadecimal digits.
    pub sha256: String,
    /// The body's length.
    pub bytes: u64,
    /// The path of its file.
    pub path: PathBuf,
}

impl Bodies {
    /// Opens the directory, creating it if needed.
    pub fn open(dir: &Path) -> io::Result<Self> {
        durable::create_folder(dir)?;
        Ok(Self { dir: dir.to_owned(), next: Arc::default() })
    }

    /// The path of the directory.
    pub fn folder(&self) -> &Path {
        &self.dir
    }

    /// Starts a new body and returns its writer.
    pub fn stage(&self) -> io::Result<Staging> {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let path = self.dir.join(format!("incoming-{number}.{}", durable::TEMPORARY));
            let file = match OpenOptions::new().write(true).create_new(true).open(&path) {
                // A crash left this file behind, and `sweep` has not removed it yet.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created.map_err(|error| durable::at(&path, &error))?,
            };
            let hash = Sha256::new();
            return Ok(Staging { file, path, hash, bytes: 0, is_named: false, syncing: None });
        }
    }

    /// The path of a body; `None` if it does not exist or the name is invalid.
    pub fn path_of(&self, sha256: &str) -> Option<PathBuf> {
        let path = self.path_for(sha256)?;
        fs::is_file(&path).then_some(path)
    }

    /// Verifies a body. Returns false if the device cannot read it, or if its contents no longer
    /// match its name.
    pub fn is_whole(&self, sha256: &str) -> io::Result<bool> {
        let path = self.path_of(sha256).ok_or_else(|| not_held(sha256))?;
        match File::open(&path).and_then(|mut file| sha256_of(&mut file)) {
            Err(error) if durable::is_bad_block(&error) => Ok(false),
            hash => hash.map(|hash| hash == sha256).map_err(|error| durable::at(&path, &error)),
        }
    }

    /// Removes a body if it exists.
    pub fn remove(&self, sha256: &str) -> io::Result<()> {
        let path = self.path_for(sha256).ok_or_else(|| not_held(sha256))?;
        durable::remove(&path)
    }

    /// Removes unfinished files and unwanted bodies at startup, and returns the bytes freed. Must
    /// not run while a body is being staged.
    pub fn sweep(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<u64> {
        let mut freed = 0;
        let at = |error: io::Error| durable::at(&self.dir, &error);
        for entry in fs::read_dir(&self.dir).map_err(at)? {
            let entry = entry.map_err(at)?;
            let path = entry.path();
            let name = entry.file_name();
            let name = name.to_str().unwrap_or_default();
            let is_unfinished = path.extension().is_some_and(|ending| ending == durable::TEMPORARY);
            if is_unfinished || (is_name(name) && !is_wanted(name)) {
                freed += entry.metadata().map_err(at)?.len();
                fs::remove_file(&path).map_err(|error| durable::at(&path, &error))?;
            }
        }
        if freed > 0 {
            durable::sync_folder(&self.dir)?;
        }
        Ok(freed)
    }

    fn path_for(&self, sha256: &str) -> Option<PathBuf> {
        is_name(sha256).then(|| self.dir.join(sha256))
    }
}

/// Reads `source` to its end, and returns its SHA-256 in hexadecimal digits.
pub(crate) fn sha256_of(source: &mut dyn Read) -> io::Result<String> {
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; READ_BYTES]);
    while let count @ 1.. = source.read(&mut buffer)? {
        hash.update(&buffer[..count]);
    }
    Ok(hex::encode(&hash.finalize()))
}

/// Whether `name` is a valid SHA-256. Names come from clients and peers, so nothing else may be
/// used in a path.
fn is_name(name: &str) -> bool {
    hex::sha256(name).is_some()
}

fn not_held(sha256: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("body {sha256:?} is not held"))
}

/// A body that is being written. Dropping it unfinished removes its file.
#[derive(Debug)]
pub struct Staging {
    file: File,
    path: PathBuf,
    hash: Sha256,
    bytes: u64,
    /// Whether the body is finished, so that dropping it keeps the file.
    is_named: bool,
    /// The background sync in progress.
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl Staging {
    /// Bytes written so far. An interrupted sender resumes from this offset.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The temporary name of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Syncs the bytes written so far, so that finishing is fast.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all().map_err(|error| durable::at(&self.path, &error))
    }

    /// Starts a sync in the background, after waiting for the previous one. At most the data of the
    /// last two intervals between calls is therefore unsynced. If the sync fails, the next call or
    /// [`Staging::finish`] returns the error.
    pub fn sync_behind(&mut self) -> io::Result<()> {
        self.await_sync()?;
        let file = self.file.try_clone().map_err(|error| durable::at(&self.path, &error))?;
        self.syncing = Some(os::spawn("sync-body", move || file.sync_data())?);
        Ok(())
    }

    fn await_sync(&mut self) -> io::Result<()> {
        let Some(syncing) = self.syncing.take() else { return Ok(()) };
        let synced = syncing.join().unwrap_or_else(|_| Err(io::Error::other("a sync panicked")));
        synced.map_err(|error| durable::at(&self.path, &error))
    }

    /// The SHA-256 of the bytes written so far.
    pub fn sha256(&self) -> String {
        hex::encode(&self.hash.clone().finalize())
    }

    /// Syncs the body and renames it to its hash. After an error the body does not exist, unless
    /// only the directory sync failed.
    pub fn finish(mut self) -> io::Result<Body> {
        self.await_sync()?;
        self.sync()?;
        let sha256 = self.sha256();
        let path = self.path.with_file_name(&sha256);
        durable::rename(&self.path, &path)?;
        self.is_named = true;
        Ok(Body { sha256, bytes: self.bytes, path })
    }

    /// Syncs the body but keeps its temporary name, so that the caller owns the file even if
    /// another body has the same contents. The file is removed after an error, or by the next
    /// startup after a crash.
    pub fn finish_apart(mut self) -> io::Result<Body> {
        self.await_sync()?;
        self.sync()?;
        self.is_named = true;
        Ok(Body { sha256: self.sha256(), bytes: self.bytes, path: self.path.clone() })
    }
}

impl Write for Staging {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes).map_err(|error| durable::at(&self.path, &error))?;
        self.hash.update(&bytes[..count]);
        self.bytes += count as u64;
        stats::add(Stat::WrittenBodies, count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.is_named {
            // If this fails, `sweep` removes the file at the next startup.
            fs::remove_file(&self.path).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH_OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    fn staged(bodies: &Bodies) -> Staging {
        let mut staging = bodies.stage().unwrap();
        staging.write_all(b"a").unwrap();
        staging.write_all(b"bc").unwrap();
        assert_eq!(staging.bytes(), 3);
        staging
    }

    #[test]
    fn a_body_is_named_by_its_hash() {
        let dir = tempfile::tempdir().unwrap();
        let bodies = Bodies::open(&dir.path().join("bodies")).unwrap();
        let body = staged(&bodies).finish().unwrap();
        assert_eq!((body.sha256.as_str(), body.bytes), (HASH_OF_ABC, 3));
        assert_eq!(bodies.path_of(HASH_OF_ABC), Some(body.path));
        fs::write(dir.path().join("db"), b"abc").unwrap();
        assert_eq!(bodies.path_of("../db"), None);
        assert_eq!(bodies.remove("../db").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(dir.path().join("db").exists());
    }

    #[test]
    fn abandoned_and_leftover_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let bodies = Bodies::open(dir.path()).unwrap();
        let count = || fs::read_dir(dir.path()).unwrap().count();
        drop(staged(&bodies));
        assert_eq!(count(), 0);
        fs::write(dir.path().join("incoming-1.tmp"), "left by a crash").unwrap();
        staged(&bodies).finish().unwrap();
        assert_eq!(bodies.sweep(|sha256| sha256 == HASH_OF_ABC).unwrap(), 15);
        assert_eq!(count(), 1);
        assert_eq!(bodies.sweep(|_| false).unwrap(), 3);
        assert_eq!(count(), 0);
    }
}
