//! Stages an upload (a SQLite file or SQL text) as a validated detached body: a file that one small
//! log entry can refer to by SHA-256.
//!
//! Staging happens before anything is proposed, on the caller's thread and in bounded memory, while
//! other writes continue. An upload that fails validation changes nothing.

use std::convert::identity;
use std::io::{self, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::bodies::BodyRefs;
use super::requests::{Accept, LoadError, ProposeError};
use super::undo_trimming::UndoTrimming;
use crate::common::os::fs::File;
use crate::common::os::{self, SpaceSource};
use crate::common::util::error_code::ErrorCode;
use crate::common::util::streams;
use crate::engine::check::load::{self, LoadError as FileError};
use crate::engine::check::upload::{Kind, Room, Upload};
use crate::engine::files::lineage::Ancestor;
use crate::engine::files::replace::{JOURNAL_BYTES_AT, ROLLBACK_BYTES};
use crate::engine::running;
use crate::engine::sql::splitter::Splitter;
use crate::replication::command::Work;
use crate::replication::raft::EntryId;
use crate::replication::storage::bodies::{Body, Staging, sha256_of};

/// Disk space kept free for the log while an upload is staged.
const FREE_BYTES_MIN: u64 = 32 << 20;

/// Length of the SHA-256 prefix that identifies a loaded file among the backups of a target.
const NAME_BYTES: usize = 8;

const COPY_BYTES: usize = 256 << 10;

/// A body is synced in steps of this size, so that writing to disk overlaps with receiving.
const SYNC_BYTES: u64 = 16 << 20;

/// How long to wait for another load of the same file. Enough for a few gigabytes.
const SAME_FILE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Stores and validates uploads.
pub(super) struct UploadStore {
    pub(super) body_refs: Arc<BodyRefs>,
    /// Where uploads are stored.
    pub(super) dir: PathBuf,
    pub(super) space: SpaceSource,
}

/// A complete, synced and validated upload. Dropping it releases its reference to the body.
pub(crate) struct StagedBody {
    body_refs: Arc<BodyRefs>,
    body: Body,
    kind: Kind,
    /// If set, the upload's entry must directly follow this entry in the log.
    pub(super) follows: Option<EntryId>,
}

/// Which databases a load may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replaces {
    Anything,
    OnlyEmpty,
}

impl Drop for StagedBody {
    fn drop(&mut self) {
        self.body_refs.release(&self.body.sha256);
    }
}

impl StagedBody {
    /// Stores changes that are too large for a log entry as a detached body.
    pub(super) fn from_changes(
        body_refs: &Arc<BodyRefs>,
        changes: &mut dyn Read,
    ) -> io::Result<Self> {
        let mut staging = body_refs.stage()?;
        copy(changes, &mut staging, &mut |_| (), identity, identity)?;
        let body = body_refs.finish(staging)?;
        Ok(Self { body_refs: Arc::clone(body_refs), body, kind: Kind::Script, follows: None })
    }

    pub(super) fn path(&self) -> &Path {
        &self.body.path
    }

    pub(super) fn sha256(&self) -> &str {
        &self.body.sha256
    }

    /// Identifies the uploaded database by a prefix of the SHA-256 that a scheduled backup with the
    /// same content would have, so that the load can be traced to that backup.
    pub(super) fn as_ancestor(&self) -> io::Result<Ancestor> {
        let mut file = File::open(self.path())?;
        let mut head = [0; JOURNAL_BYTES_AT + ROLLBACK_BYTES.len()];
        file.read_exact(&mut head)?;
        // A body is in WAL mode, and a scheduled backup is not.
        head[JOURNAL_BYTES_AT..].copy_from_slice(&ROLLBACK_BYTES);
        let sha256 = sha256_of(&mut head.chain(file))?;
        Ok(Ancestor::File(sha256[..2 * NAME_BYTES].to_owned(), os::unix_milliseconds()))
    }

    /// Returns the work for this upload's log entry.
    pub(super) fn work(&self, replaces: Replaces) -> Work {
        let sha256 = self.body.sha256.clone();
        match self.kind {
            Kind::Database => Work::Load { sha256, only_if_empty: replaces == Replaces::OnlyEmpty },
            Kind::Script | Kind::Empty => Work::Script { sha256 },
        }
    }
}

impl UploadStore {
    /// Stores and validates a whole upload. Returns `None` if it is empty, or is text without a
    /// statement.
    pub(super) fn stage(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        undo_use: UndoTrimming,
    ) -> Result<Option<StagedBody>, LoadError> {
        self.stage_watched(upload, accept, undo_use, &mut |_| ())
    }

    /// Like `stage`, but calls `on_text` whenever more SQL text has been written to the file.
    pub(super) fn stage_watched(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        undo_use: UndoTrimming,
        on_text: &mut dyn FnMut(&Staging),
    ) -> Result<Option<StagedBody>, LoadError> {
        self.store(&mut running::receiving(upload), accept, undo_use, on_text).map_err(|error| {
            let LoadError::NoSpace(reason) = error else { return error };
            LoadError::NoSpace(format!("{reason}. {}", self.space.advice(&self.dir, os::MOVE_DATA)))
        })
    }

    fn store(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        undo_use: UndoTrimming,
        on_text: &mut dyn FnMut(&Staging),
    ) -> Result<Option<StagedBody>, LoadError> {
        let margin = os::margin(&self.dir, FREE_BYTES_MIN);
        // The log can obtain most of that margin by trimming the undo log. A revert, which must not
        // trim the undo log, has to work on a nearly full disk too, so it also gets a reduced
        // margin.
        let is_revert = undo_use == UndoTrimming::Keep && matches!(accept, Accept::FileOrText);
        let waived = if is_revert { margin } else { self.space.expendable_bytes(&self.dir) };
        // At least an eighth of the margin always stays free.
        let reserve = margin.saturating_sub(waived).max(margin / 8);
        let capacity = Room { folder: self.dir.clone(), reserve, source: self.space.clone() };
        let mut upload = Upload::new(upload, capacity).map_err(upload_error)?;
        let kind = upload.kind();
        match (kind, accept) {
            (Kind::Empty, _) => return Ok(None),
            (Kind::Script, Accept::File) => {
                return Err(LoadError::BadFile("invalid SQLite data".to_owned()));
            }
            (Kind::Database | Kind::Script, Accept::FileOrText | Accept::File) => {}
        }
        let mut staging = self.body_refs.stage().map_err(disk_error)?;
        let mut on_write = |staging: &Staging| {
            if kind == Kind::Script {
                on_text(staging);
            }
        };
        copy(
            &mut upload,
            &mut staging,
            &mut on_write,
            |error| upload_error(error.into()),
            disk_error,
        )?;
        let body = match kind {
            Kind::Database => self
                .body_refs
                .finish_exclusive(staging, os::patience(SAME_FILE_WAIT_MAX))
                .map_err(disk_error)?,
            Kind::Script | Kind::Empty => Some(self.body_refs.finish(staging).map_err(disk_error)?),
        };
        let Some(body) = body else {
            let text = "the same file is being loaded already; wait until that is done";
            return Err(LoadError::Propose(ProposeError::Refused(text.to_owned())));
        };
        let staged =
            StagedBody { body_refs: Arc::clone(&self.body_refs), body, kind, follows: None };
        if kind == Kind::Script && !has_statement(staged.path()).map_err(disk_error)? {
            return Ok(None);
        }
        if kind == Kind::Database {
            for warning in
                load::check(&staged.body.path, running::not_killed_check()).map_err(upload_error)?
            {
                log::warn!("the loaded database is intact, but: {warning}");
            }
            if let Some(large) = load::large_schema(&staged.body.path).map_err(upload_error)? {
                let refusal =
                    ProposeError::RefusedBecause(ErrorCode::MemoryLimit, large.to_string());
                return Err(LoadError::Propose(refusal));
            }
        }
        Ok(Some(staged))
    }
}

/// Whether the SQL text in a file has more than whitespace and comments.
fn has_statement(path: &Path) -> io::Result<bool> {
    let mut splitter = Splitter::new();
    for byte in BufReader::new(File::open(path)?).bytes() {
        splitter.ends_at(byte?);
        if splitter.is_in_statement() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Copies `source` into a staged body, and calls `on_write` after each piece. `read_error` and
/// `write_error` convert the errors of each side.
fn copy<E>(
    source: &mut dyn Read,
    staging: &mut Staging,
    on_write: &mut dyn FnMut(&Staging),
    read_error: fn(io::Error) -> E,
    write_error: fn(io::Error) -> E,
) -> Result<(), E> {
    let mut buffer = vec![0; COPY_BYTES];
    let mut synced = 0;
    let mut count = COPY_BYTES;
    while count == COPY_BYTES {
        // A chunked upload arrives in pieces of a few kilobytes, and small writes are expensive.
        count = streams::fill(source, &mut buffer).map_err(read_error)?;
        staging.write_all(&buffer[..count]).map_err(write_error)?;
        on_write(staging);
        if staging.bytes() - synced >= SYNC_BYTES {
            synced = staging.bytes();
            staging.sync_behind().map_err(write_error)?;
        }
    }
    Ok(())
}

fn upload_error(error: FileError) -> LoadError {
    match error {
        FileError::Read(error) => LoadError::Upload(error.to_string()),
        FileError::NoSpace { .. } => LoadError::NoSpace(error.to_string()),
        FileError::Stopped
        | FileError::PackShort(_)
        | FileError::PackDamaged(..)
        | FileError::ZstdWindow
        | FileError::Archive(_)
        | FileError::Text(_)
        | FileError::Unknown { .. }
        | FileError::Header(_)
        | FileError::HeaderShort { .. }
        | FileError::Short { .. }
        | FileError::Ragged { .. }
        | FileError::OfPages(_)
        | FileError::Damaged(_) => LoadError::BadFile(error.to_string()),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn disk_error(error: io::Error) -> LoadError {
    let text = format!("the upload cannot be stored: {error}");
    if os::is_no_room(&error) { LoadError::NoSpace(text) } else { LoadError::Failed(text) }
}

/// How long a body transfer may make no progress on any peer, which allows for a peer's restart.
/// The total transfer time is unlimited.
pub(super) const BODY_STALL_MAX: Duration = Duration::from_secs(60);

/// Returns the error for a transfer that has stalled for too long. `what` describes the data that
/// has not reached a majority.
pub(super) fn stalled(what: &str) -> ProposeError {
    ProposeError::Refused(format!(
        "no majority of the nodes has {what}, and the transfer has stalled for {} s (is a disk \
         full?); nothing was changed",
        BODY_STALL_MAX.as_secs()
    ))
}
