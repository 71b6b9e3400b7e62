//! Encrypts a backup for `--recipient` on a separate thread while it is being downloaded.
//!
//! The downloading thread normally passes plaintext chunks to the encryption thread through a small
//! queue. Verification needs the plaintext, so a backup that will be verified is also written to a
//! private temporary file. The encryption thread then reads its input from that file, which lets it
//! fall behind the download and catch up during verification.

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
use crate::client::input::inspect;
use crate::client::input::inspect::unwritable;
use crate::client::signals::interrupt::TempPath;
use crate::client::temporary::private_dir;
use crate::common::disk::durable;
use crate::common::encrypt::Recipients;
use crate::common::os;
use crate::common::os::fs::{self, File};

/// Maximum number of chunks queued in memory. These 2 MiB even out the pace of the two threads.
const IN_MEMORY_MAX: usize = 8;

/// Maximum number of chunks waiting in the plaintext file. They add up to a gigabyte, for which the
/// queue itself needs 128 KiB.
const IN_FILE_MAX: usize = 4096;

/// A message to the encryption thread.
enum PlainChunk {
    InMemory(Vec<u8>),
    /// The length of the next chunk, which must be read from the plaintext file.
    InFile(usize),
    /// The backup is complete. Without this message the output cannot be decrypted, so a failed
    /// download never looks complete.
    End,
}

/// The encryption of one backup. Dropping it abandons the work.
pub(super) struct BackupEncryptor {
    /// The queue to the thread. `wait` closes it by setting this to `None`.
    chunks: Option<Sender<PlainChunk>>,
    thread: Option<JoinHandle<io::Result<Downloaded>>>,
    is_abandoned: Arc<AtomicBool>,
    /// The encrypted file. `None` for a stream.
    path: Option<PathBuf>,
    /// The unencrypted copy, if the backup will be verified.
    plain: Option<(File, TempPath)>,
}

/// The state of the encryption thread.
struct EncryptionWorker {
    recipients: Recipients,
    chunks: Receiver<PlainChunk>,
    is_abandoned: Arc<AtomicBool>,
    path: Option<PathBuf>,
    plain: Option<File>,
}

/// Counts and hashes what is written. A stream needs no hash.
struct HashingFile {
    file: File,
    bytes: u64,
    hash: Option<Sha256>,
}

/// Creates the private directory in which the unencrypted copy is verified. Fails if `TMPDIR` or
/// `SQLITE_TMPDIR` is inside the backup directory, where no plaintext may be written.
pub(super) fn prepare_check(backup_dir: &Path) -> Result<(), Failure> {
    let sqlite_tmpdir = std::env::var_os("SQLITE_TMPDIR").map(PathBuf::from);
    // A missing directory is reported later, when the backup begins.
    let Ok(real_dir) = fs::canonicalize(backup_dir) else { return Ok(()) };
    for (name, dir) in
        [("TMPDIR", Some(inspect::temp_file_dir())), ("SQLITE_TMPDIR", sqlite_tmpdir)]
    {
        let is_inside = |dir: &PathBuf| {
            fs::canonicalize(dir).is_ok_and(|resolved| resolved.starts_with(&real_dir))
        };
        if let Some(dir) = dir.filter(is_inside) {
            return Err(Failure::usage(format!(
                "verifying an encrypted backup needs an unencrypted copy in {}, which is in the \
                 backup's directory: set {name} to a directory outside {}, or use --no-verify",
                dir.display(),
                real_dir.display()
            )));
        }
    }
    private_dir::enter().map(drop)
}

impl BackupEncryptor {
    /// Starts the thread, which encrypts into `output`. `path` is the path of `output`, or `None`
    /// for a stream. If `plain` is given, the unencrypted backup is also written to that file.
    pub(super) fn start(
        recipients: &Recipients,
        output: File,
        path: Option<&Path>,
        plain: Option<(File, TempPath)>,
    ) -> Result<BackupEncryptor, Failure> {
        let failed = |error| Failure::local("cannot start the encryption", &error);
        let (sender, chunks) = bounded(if plain.is_some() { IN_FILE_MAX } else { IN_MEMORY_MAX });
        let (path, is_abandoned) = (path.map(Path::to_owned), Arc::default());
        let worker = EncryptionWorker {
            recipients: recipients.clone(),
            chunks,
            is_abandoned: Arc::clone(&is_abandoned),
            path: path.clone(),
            plain: plain.as_ref().map(|(file, _)| file.try_clone()).transpose().map_err(failed)?,
        };
        let thread = os::spawn("encrypt", move || worker.run(output)).map_err(failed)?;
        Ok(BackupEncryptor {
            chunks: Some(sender),
            thread: Some(thread),
            is_abandoned,
            path,
            plain,
        })
    }

    /// Returns the path of the unencrypted copy, if there is one.
    pub(super) fn plaintext_path(&self) -> Option<&Path> {
        self.plain.as_ref().map(|(_, copy)| copy.path())
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let Some((file, copy)) = &mut self.plain else {
            return self.send(PlainChunk::InMemory(bytes.to_vec()));
        };
        file.write_all(bytes).map_err(|error| unwritable(copy, &error))?;
        self.send(PlainChunk::InFile(bytes.len()))
    }

    /// Tells the thread that the backup is complete, without waiting for it.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.send(PlainChunk::End)
    }

    /// Waits for the thread. Returns the size of the result, and its hash if it is a file.
    pub(super) fn wait(&mut self) -> Result<Downloaded, Failure> {
        self.chunks = None;
        let ended = self.thread.take().and_then(|thread| thread.join().ok());
        ended.unwrap_or_else(|| Err(abandoned())).map_err(|error| match &self.path {
            Some(path) => Failure::unwritable(path, &error),
            None => error.into(),
        })
    }

    fn send(&mut self, chunk: PlainChunk) -> Result<(), Failure> {
        let is_sent = self.chunks.as_ref().is_some_and(|chunks| chunks.send(chunk).is_ok());
        // The thread exits early only on an error, which `wait` returns.
        if is_sent { Ok(()) } else { self.wait().map(drop) }
    }
}

impl Drop for BackupEncryptor {
    /// Waits for the thread to exit, because a retry of the download writes to the same file.
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.wait().ok();
    }
}

impl EncryptionWorker {
    fn run(&self, file: File) -> io::Result<Downloaded> {
        // Not even the header is written before the server has sent something.
        let mut chunk = self.next()?;
        let output =
            HashingFile { file, bytes: 0, hash: self.path.as_ref().map(|_| Sha256::new()) };
        let mut writer = self.recipients.encrypt_into(output)?;
        let (mut buffer, mut offset) = (Vec::new(), 0);
        loop {
            match chunk {
                PlainChunk::InMemory(bytes) => writer.write_all(&bytes)?,
                PlainChunk::InFile(count) => {
                    buffer.resize(count, 0);
                    self.plain
                        .as_ref()
                        .ok_or_else(abandoned)?
                        .read_exact_at(&mut buffer, offset)?;
                    writer.write_all(&buffer)?;
                    offset += count as u64;
                }
                PlainChunk::End => break,
            }
            chunk = self.next()?;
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

    /// Waits for the next chunk. Fails if the encryption has been abandoned.
    fn next(&self) -> io::Result<PlainChunk> {
        let chunk = self.chunks.recv().map_err(|_| abandoned())?;
        if self.is_abandoned.load(Ordering::Relaxed) { Err(abandoned()) } else { Ok(chunk) }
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
