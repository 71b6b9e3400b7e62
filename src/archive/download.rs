//! Unpacks a stored copy into a file, and compares its checksum.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use sha2::{Digest as _, Sha256};

use crate::db::load::LoadError;
use crate::db::upload::{Kind, Room, Upload};
use crate::hex;
use crate::os;
use crate::places::Reader;
use crate::stats::{self, Stat};
use crate::stop::Stop;
use crate::storage::durable;

/// Bytes that stay free on the disk while the copy is staged.
const FREE_BYTES_MIN: u64 = 32 << 20;

const COPY_BYTES: usize = 256 << 10;

/// Why a copy is not restored.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Unfit {
    pub(crate) why: String,
    /// Whether the cause is a read error, bad content or a local problem.
    pub(crate) fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Reading,
    Content,
    Node,
}

/// Unpacks a stored copy into `path` and compares its SHA-256.
pub(crate) fn download(
    stream: Reader,
    path: &Path,
    sha256: Option<String>,
    stop: &Stop,
) -> Result<u64, Unfit> {
    let own = |why: String| Unfit { why, fault: Fault::Node };
    let failed = |error: io::Error| own(durable::at(path, &error).to_string());
    let folder = path.parent().map(PathBuf::from).unwrap_or_default();
    let digest = Arc::new(Mutex::new(Sha256::new()));
    let counted = Counted { stream, stop: stop.clone(), digest: Arc::clone(&digest) };
    let mut upload = Upload::new(counted, Room { folder, reserve: FREE_BYTES_MIN })?;
    if upload.kind() != Kind::Database {
        let why = "it is no SQLite database".to_owned();
        return Err(Unfit { why, fault: Fault::Content });
    }
    let mut file = File::create(path).map_err(failed)?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut bytes = 0;
    loop {
        let count = match upload.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(LoadError::from(error).into()),
        };
        file.write_all(&buffer[..count]).map_err(failed)?;
        bytes += count as u64;
    }
    drop(upload);
    let found = hex::encode(&std::mem::take(&mut *os::lock(&digest)).finalize());
    if let Some(sha256) = sha256.filter(|sha256| *sha256 != found) {
        let why = format!(
            "it has changed since it was stored: its SHA-256 is {found}, and {sha256} in the catalogue"
        );
        return Err(Unfit { why, fault: Fault::Content });
    }
    durable::sync_open(&file, path).map_err(|error| own(error.to_string()))?;
    Ok(bytes)
}

impl From<LoadError> for Unfit {
    fn from(error: LoadError) -> Self {
        let fault = match error {
            LoadError::Read(_) => Fault::Reading,
            LoadError::NoSpace { .. } => Fault::Node,
            _ => Fault::Content,
        };
        Self { why: error.to_string(), fault }
    }
}

/// A reader that counts and hashes the download, and fails on shutdown.
struct Counted {
    stream: Reader,
    stop: Stop,
    digest: Arc<Mutex<Sha256>>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.stop.is_set() {
            return Err(io::Error::other("the node is stopping"));
        }
        let count = self.stream.read(buffer)?;
        os::lock(&self.digest).update(&buffer[..count]);
        stats::add(Stat::DownloadBytes, count as u64);
        Ok(count)
    }
}
