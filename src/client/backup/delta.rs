//! `backup --delta`: builds the new backup from an old backup and the pages that have changed.
//!
//! To avoid transferring the whole database, the client sends checksums of the old backup (the
//! base), and the server responds with a delta that contains only the pages that differ.
//!
//! The base is only read. It needs no sidecar (the metadata file of a backup) and may even be
//! damaged, because the result is verified against the server's SHA-256. If a delta cannot be used,
//! the client prints the reason and downloads the whole backup.

use std::io::{self, ErrorKind, Seek as _};
use std::path::PathBuf;

use jiff::Timestamp;

use super::destination::FileDestination;
use super::download::{BUFFER_BYTES, ChunkSink, DownloadError, Downloaded, START_BYTES};
use super::retention::BackupDir;
use super::source::BackupSpec;
use crate::client::connection::{OpenedBody, ServerResponse};
use crate::client::failure::{Failure, Status};
use crate::client::terminal::Terminal;
use crate::common::os::fs::File;
use crate::common::util::streams;
use crate::engine::export::delta::{self, Patched};

/// The old backup that a delta builds on.
pub(super) struct DeltaBase {
    path: PathBuf,
    file: File,
    bytes: u64,
}

/// Why there is no old backup to build on, so that the whole database must be transferred.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoDeltaBase {
    #[error(transparent)]
    Directory(#[from] Failure),
    #[error("there is no old backup {0}")]
    Missing(String),
    #[error("cannot read {0}: {1}")]
    Unreadable(PathBuf, io::Error),
    #[error("{0} is not a plain SQLite file")]
    NotPlain(PathBuf),
}

impl DeltaBase {
    /// Opens the existing output file or, if the name is a pattern, the newest matching backup.
    pub(super) fn find(
        destination: &FileDestination,
        spec: &BackupSpec,
    ) -> Result<DeltaBase, NoDeltaBase> {
        let path = if destination.pattern.has_fields() {
            BackupDir::read(destination)?.newest_path()
        } else {
            // The name has no time fields, so any time gives the same path.
            Some(destination.target(Timestamp::UNIX_EPOCH)).filter(|path| path.exists())
        };
        let path = path.ok_or_else(|| NoDeltaBase::Missing(destination.display_path()))?;
        let unreadable = |error| NoDeltaBase::Unreadable(path.clone(), error);
        let file = File::open(&path).map_err(unreadable)?;
        let bytes = file.metadata().map_err(unreadable)?.len();
        let start = streams::read_prefix(&file, START_BYTES as u64).map_err(unreadable)?;
        if !spec.may_begin_with(&start) {
            return Err(NoDeltaBase::NotPlain(path));
        }
        Ok(DeltaBase { path, file, bytes })
    }

    /// Returns the body of the delta request, which is a stream of checksums of the base.
    pub(super) fn checksums(&self) -> io::Result<OpenedBody> {
        let sums = delta::checksums(self.rewound()?, self.bytes);
        Ok((Box::new(sums), Some(delta::checksums_bytes(self.bytes))))
    }

    /// Returns the reason to fall back to a full download after this response to a delta request,
    /// or `None` if no fallback is needed.
    pub(super) fn fallback_reason(
        &self,
        response: &Result<ServerResponse, Failure>,
    ) -> Option<String> {
        match response {
            Ok(response) if response.lacks_route() => {
                Some("the server does not support deltas".to_owned())
            }
            // A proxy may limit the size of a request.
            Ok(response) if response.status == 413 => {
                Some(format!("the server answered the checksums with {}", response.status_line()))
            }
            Err(failure) if failure.status == Status::LocalFile => {
                Some(format!("{}: {failure}", self.path.display()))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns another handle to the base, after moving the shared file offset to the start.
    fn rewound(&self) -> io::Result<File> {
        let mut file = self.file.try_clone()?;
        file.rewind().map(|()| file)
    }

    /// Applies the delta in `response` to the base, and passes the new backup to `write` in chunks.
    /// `check_space` first receives its length. On error, the bytes written so far are not a valid
    /// backup.
    pub(super) fn patch(
        &self,
        response: &mut ServerResponse,
        spec: &BackupSpec,
        terminal: Terminal,
        check_space: impl FnOnce(u64) -> Result<(), Failure>,
        write: ChunkSink<'_>,
    ) -> Result<Downloaded, DownloadError> {
        let name = self.path.display();
        let to_download_error = |error: io::Error| match error.kind() {
            ErrorKind::InvalidData => {
                DownloadError::DeltaMismatch(format!("the delta does not fit {name} ({error})"))
            }
            _ => DownloadError::Truncated(0, error.to_string()),
        };
        let old = self.rewound().map_err(to_download_error)?;
        let mut new = Patched::new(old, response.reader()).map_err(to_download_error)?;
        let bytes = new.length();
        check_space(bytes).map_err(DownloadError::Failed)?;
        let progress = terminal.progress("copying", Some(bytes));
        let (mut buffer, mut start) = (vec![0; BUFFER_BYTES], Vec::new());
        let sha256 = loop {
            let count = streams::fill(&mut new, &mut buffer).map_err(to_download_error)?;
            start.extend_from_slice(&buffer[..count.min(START_BYTES - start.len())]);
            write(&buffer[..count]).map_err(DownloadError::Failed)?;
            progress.add(count as u64);
            if let Some(sha256) = new.sha256() {
                break sha256;
            }
        };
        drop(progress);
        if !spec.may_begin_with(&start) || spec.length_error(&start, bytes).is_some() {
            return Err(DownloadError::DeltaMismatch(
                "the delta does not produce a complete SQLite file".to_owned(),
            ));
        }
        if new.delta_bytes() >= bytes {
            terminal.remark(format_args!(
                "{name} has nothing in common with the database, so the whole database was copied"
            ));
        }
        let transferred = Some(delta::checksums_bytes(self.bytes) + new.delta_bytes());
        Ok(Downloaded { bytes, sha256, transferred })
    }
}
