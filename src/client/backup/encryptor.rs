//! Encrypts a backup on a thread of its own.
//!
//! A backup that is verified also goes to a private clear file. The thread then reads that file, so
//! it can fall behind the download and catch up during the check.

use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use sha2::{Digest as _, Sha256};

use super::download::Downloaded;
use crate::client::failure::Failure;
use crate::client::inspect::unwritable;
use crate::client::interrupt::TempPath;
use crate::client::{inspect, private_folder};
use crate::encrypt::Recipients;
use crate::os;
use crate::os::fs::{self, File};
use crate::storage::durable;

/// Pieces that may wait in memory: 2 MiB even out the pace of the two threads.
const IN_MEMORY_MAX: usize = 8;

/// Pieces that may wait in the clear file: a gigabyte, for which the queue takes 128 KiB.
const IN_FILE_MAX: usize = 4096;

enum ClearChunk {
    InMemory(Vec<u8>),
    /// The next so many bytes of the clear file.
    InFile(usize),
    /// Without this the result does not open, so a failed download never looks whole.
    End,
}

/// The encryption of one backup. Dropping it abandons the work.
pub(super) struct BackupEncryptor {
    pieces: Option<Sender<ClearChunk>>,
    thread: Option<JoinHandle<io::Result<Downloaded>>>,
    is_abandoned: Arc<AtomicBool>,
    /// The encrypted file. `None` for a stream.
    path: Option<PathBuf>,
    clear: Option<(File, TempPath)>,
}

/// The thread's side.
struct EncryptionWorker {
    recipients: Recipients,
    pieces: Receiver<ClearChunk>,
    is_abandoned: Arc<AtomicBool>,
    path: Option<PathBuf>,
    clear: Option<File>,
}

/// Counts and hashes what is written. A stream needs no hash.
struct HashingFile {
    file: File,
    bytes: u64,
    hash: Option<Sha256>,
}

/// Makes the private folder for the check, unless it would be inside the folder `target`.
pub(super) fn prepare_check(target: &Path) -> Result<(), Failure> {
    let of_sqlite = std::env::var_os("SQLITE_TMPDIR").map(PathBuf::from);
    // A missing folder is reported when the backup begins.
    let Ok(real) = fs::canonicalize(target) else { return Ok(()) };
    for (name, folder) in
        [("TMPDIR", Some(inspect::scratch_folder())), ("SQLITE_TMPDIR", of_sqlite)]
    {
        let is_inside = |it: &PathBuf| fs::canonicalize(it).is_ok_and(|it| it.starts_with(&real));
        if let Some(folder) = folder.filter(is_inside) {
            return Err(Failure::usage(format!(
                "the check of an encrypted backup needs a clear copy in {}, which is in the \
                 backup's folder: set {name} to a folder outside {}, or give --no-verify",
                folder.display(),
                real.display()
            )));
        }
    }
    private_folder::enter().map(drop)
}

impl BackupEncryptor {
    /// Encrypts into `output`, which is the file at `path` or else a stream. Also fills `clear`.
    pub(super) fn start(
        recipients: &Recipients,
        output: File,
        path: Option<&Path>,
        clear: Option<(File, TempPath)>,
    ) -> Result<BackupEncryptor, Failure> {
        let failed = |error| Failure::local("cannot start the encryption", &error);
        let (sender, pieces) = bounded(if clear.is_some() { IN_FILE_MAX } else { IN_MEMORY_MAX });
        let (path, is_abandoned) = (path.map(Path::to_owned), Arc::default());
        let work = EncryptionWorker {
            recipients: recipients.clone(),
            pieces,
            is_abandoned: Arc::clone(&is_abandoned),
            path: path.clone(),
            clear: clear.as_ref().map(|(file, _)| file.try_clone()).transpose().map_err(failed)?,
        };
        let thread = os::spawn("encrypt", move || work.run(output)).map_err(failed)?;
        Ok(BackupEncryptor {
            pieces: Some(sender),
            thread: Some(thread),
            is_abandoned,
            path,
            clear,
        })
    }

    pub(super) fn clear_path(&self) -> Option<&Path> {
        self.clear.as_ref().map(|(_, copy)| copy.path())
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let Some((file, copy)) = &mut self.clear else {
            return self.send(ClearChunk::InMemory(bytes.to_vec()));
        };
        file.write_all(bytes).map_err(|error| unwritable(copy, &error))?;
        self.send(ClearChunk::InFile(bytes.len()))
    }

    /// Declares the backup whole. Does not wait.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.send(ClearChunk::End)
    }

    /// Waits for the thread. Returns the size of the result, and its hash if it is a file.
    pub(super) fn wait(&mut self) -> Result<Downloaded, Failure> {
        self.pieces = None;
        let ended = self.thread.take().and_then(|thread| thread.join().ok());
        ended.unwrap_or_else(|| Err(abandoned())).map_err(|error| match &self.path {
            Some(path) => Failure::unwritable(path, &error),
            None => error.into(),
        })
    }

    fn send(&mut self, piece: ClearChunk) -> Result<(), Failure> {
        let is_sent = self.pieces.as_ref().is_some_and(|pieces| pieces.send(piece).is_ok());
        // The thread ends early only with an error.
        if is_sent { Ok(()) } else { self.wait().map(drop) }
    }
}

impl Drop for BackupEncryptor {
    /// Waits, because a second attempt writes to the same file.
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.wait().ok();
    }
}

impl EncryptionWorker {
    fn run(&self, file: File) -> io::Result<Downloaded> {
        // Not even the header is written before the server has sent something.
        let mut piece = self.next()?;
        let output =
            HashingFile { file, bytes: 0, hash: self.path.as_ref().map(|_| Sha256::new()) };
        let mut writer = self.recipients.encrypt_into(output)?;
        let (mut buffer, mut at) = (Vec::new(), 0);
        loop {
            match piece {
                ClearChunk::InMemory(bytes) => writer.write_all(&bytes)?,
                ClearChunk::InFile(count) => {
                    buffer.resize(count, 0);
                    self.clear.as_ref().ok_or_else(abandoned)?.read_exact_at(&mut buffer, at)?;
                    writer.write_all(&buffer)?;
                    at += count as u64;
                }
                ClearChunk::End => break,
            }
            piece = self.next()?;
        }
        let HashingFile { file, bytes, hash } = writer.finish()?;
        if let Some(path) = &self.path {
            durable::sync(&file, path)?;
        }
        Ok(Downloaded {
            bytes,
            sha256: hash.unwrap_or_default().finalize().into(),
            transferred: None,
        })
    }

    fn next(&self) -> io::Result<ClearChunk> {
        let piece = self.pieces.recv().map_err(|_| abandoned())?;
        if self.is_abandoned.load(Ordering::Relaxed) { Err(abandoned()) } else { Ok(piece) }
    }
}

fn abandoned() -> io::Error {
    io::Error::other("the encryption ended early")
}

impl Write for HashingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        if let Some(hash) = &mut self.hash {
            hash.update(&bytes[..count]);
        }
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
