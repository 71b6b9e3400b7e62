//! Keeps an existing file under another name when overwriting it could lose data.
//!
//! Both `backup` and `mirror` replace a local file with a new state of the database. They overwrite
//! the file only if it holds no database, or if it is an ancestor of the new state, meaning that
//! the new state has all its writes. For a backup, the sidecar (the metadata file `FILE.json`)
//! shows this. Any other file may be the last copy of some writes, so it gets a name such as
//! `app.db.with-lost-writes-2024-05-01`. That name is longer than any backup name, so later runs
//! neither count nor remove the file.
//!
//! A virtual machine that is resumed from a memory snapshot starts no new Raft term, so that
//! rollback is detected only until it has written as many entries as it lost.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::recovery::{how_to_compare, how_to_restore};
use super::source::is_dump;
use crate::client::connection::ConnectionSettings;
use crate::client::input::inspect;
use crate::client::input::local::LIVE;
use crate::client::input::sidecar::{self, Sidecar};
use crate::client::terminal::Terminal;
use crate::common::encrypt::is_encrypted;
use crate::common::os::fs::{self, File, Metadata};
use crate::common::util::advice::absolute;
use crate::engine::check::upload;
use crate::engine::files::own_names;
use crate::engine::files::verdict::{CopyVerdict, DataVersion};
use crate::engine::write::mirror::with_suffix;

/// The suffix for the copy of a WAL that may belong to another database.
pub(in crate::client) const UNKNOWN_WAL_ENDING: &str = ".saved-wal";

/// Bytes read to detect the file type.
const START_BYTES: u64 = 100;

/// Why a file must not be overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum PreserveReason {
    OtherCluster,
    /// The file has writes that the cluster lacks, because the cluster went back to an earlier
    /// state.
    Ahead,
    /// The file has been modified since it was written.
    Changed,
    /// There is no evidence that the file is an ancestor of the new state.
    Unknown,
    /// The file's entry numbers are consistent with an ancestor, but its sidecar has no lineage
    /// (the random ids of the Raft terms) to confirm that.
    OlderSidecar,
    /// `restore --replace` has been told to put another state in its place.
    Replaced,
}

/// The file, if any, at the path that the new backup will get.
pub(super) struct ExistingFile {
    path: PathBuf,
    metadata: Option<Metadata>,
    /// `None` if the file may be replaced.
    reason: Option<PreserveReason>,
}

/// An old file that was preserved under a new name.
pub(in crate::client) struct PreservedFile {
    /// The original path.
    old: PathBuf,
    /// The path under which the file is kept.
    pub(in crate::client) path: PathBuf,
    reason: PreserveReason,
    /// The old and the new path of its sidecar.
    sidecars: (PathBuf, PathBuf),
}

impl PreserveReason {
    /// Returns `None` if the old file may be overwritten.
    pub(in crate::client) fn from_verdict(verdict: CopyVerdict) -> Option<PreserveReason> {
        match verdict {
            CopyVerdict::Ancestor => None,
            CopyVerdict::Ahead => Some(PreserveReason::Ahead),
            CopyVerdict::Foreign => Some(PreserveReason::OtherCluster),
            CopyVerdict::Unknown => Some(PreserveReason::Unknown),
        }
    }

    /// Returns the reason as a phrase that follows the file's name in a message.
    pub(super) fn phrase(self) -> &'static str {
        match self {
            PreserveReason::OtherCluster => "is a backup of another cluster",
            PreserveReason::Ahead => "has writes that the cluster has lost",
            PreserveReason::Replaced => "is replaced by a restore",
            PreserveReason::Changed => "has changed since it was taken",
            PreserveReason::Unknown => "is not known to be an earlier backup of this database",
            PreserveReason::OlderSidecar => {
                "has a sidecar that is too old to prove that the cluster has its writes, which is \
                 expected once after an upgrade"
            }
        }
    }

    /// Returns the suffix for the new name.
    fn file_suffix(self) -> &'static str {
        match self {
            PreserveReason::OtherCluster => own_names::OF_ANOTHER_CLUSTER,
            PreserveReason::Ahead => own_names::WITH_LOST_WRITES,
            PreserveReason::Changed => own_names::CHANGED,
            PreserveReason::Replaced => own_names::BEFORE_RESTORE,
            PreserveReason::Unknown | PreserveReason::OlderSidecar => own_names::OF_UNKNOWN_ORIGIN,
        }
    }
}

impl ExistingFile {
    /// Decides whether a backup of the state `new` may overwrite `path`. May read the whole file.
    pub(super) fn examine(path: &Path, new: &DataVersion, terminal: Terminal) -> ExistingFile {
        let metadata = fs::symlink_metadata(path).ok().filter(Metadata::is_file);
        let reason = metadata.as_ref().and_then(|_| preserve_reason(path, new, terminal));
        ExistingFile { path: path.to_owned(), metadata, reason }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file's sidecar if the file is intact and has writes that the new backup lacks.
    pub(super) fn sidecar_if_ahead(&self) -> Option<Sidecar> {
        (self.reason == Some(PreserveReason::Ahead)).then(|| Sidecar::read(&self.path))?
    }

    /// Whether the file was replaced or modified since `examine`.
    pub(super) fn has_changed(&self) -> bool {
        let now = fs::symlink_metadata(&self.path).ok().filter(Metadata::is_file);
        now.as_ref().map(inspect::InodeStamp::from_metadata)
            != self.metadata.as_ref().map(inspect::InodeStamp::from_metadata)
    }

    /// Preserves the file if necessary, and otherwise returns `None`. Uses a hard link so that the
    /// original path is never missing, and falls back to a rename. On error nothing has changed.
    pub(super) fn preserve(&self) -> io::Result<Option<PreservedFile>> {
        let (Some(reason), Some(metadata)) = (self.reason, &self.metadata) else { return Ok(None) };
        let preserved = PreservedFile::plan(&self.path, reason, metadata);
        let advice = "move it away, or give the new backup another name";
        preserved.link().map_err(|error| preserved.failure(&error, advice))?;
        Ok(Some(preserved))
    }
}

impl PreservedFile {
    /// Chooses an unused name for the old file, without changing anything on disk.
    pub(in crate::client) fn plan(
        old: &Path,
        reason: PreserveReason,
        metadata: &Metadata,
    ) -> PreservedFile {
        let path = free_name(old, reason, metadata);
        let sidecars = (sidecar::path_of(old), sidecar::path_for(&path));
        PreservedFile { old: old.to_owned(), path, reason, sidecars }
    }

    /// Builds the error for an old file that must be kept but could not get its new name.
    pub(in crate::client) fn failure(&self, error: &io::Error, advice: &str) -> io::Error {
        let (reason, path) = (self.reason.phrase(), self.path.display());
        let text = format!("it {reason}, and cannot be kept as {path}: {error}; {advice}");
        io::Error::new(error.kind(), text)
    }

    /// Returns the warning for the user.
    pub(in crate::client) fn warning(&self, settings: &ConnectionSettings) -> String {
        let advice = match self.reason {
            PreserveReason::Ahead | PreserveReason::OtherCluster => {
                how_to_restore(&self.path, settings)
            }
            PreserveReason::Changed
            | PreserveReason::Unknown
            | PreserveReason::OlderSidecar
            | PreserveReason::Replaced => how_to_compare(&self.path, LIVE, settings),
        };
        self.warning_with(&advice)
    }

    /// Like [`Self::warning`], after a backup of an application's file.
    pub(super) fn warning_for_file(&self, file: &Path, settings: &ConnectionSettings) -> String {
        self.warning_with(&how_to_compare(&self.path, &absolute(file), settings))
    }

    /// Like [`Self::warning`], with the caller's `advice`.
    pub(in crate::client) fn warning_with(&self, advice: &str) -> String {
        let (old, path) = (self.old.display(), self.path.display());
        let reason = self.reason.phrase();
        format!(
            "the old {old} {reason}: it is kept as {path}; remove that file when you no longer \
             need it. {advice}"
        )
    }

    /// Gives the old file and its sidecar their new names. Fails if a WAL or journal holds part of
    /// the file.
    fn link(&self) -> io::Result<()> {
        if let Some(part) = inspect::unmerged_journals(&self.old).into_iter().flatten().next() {
            let text = format!("{} holds a part of it, or a program uses it", part.display());
            return Err(io::Error::other(text));
        }
        link_or_rename(&self.old, &self.path)?;
        // Keep the sidecar with the file, unless it no longer describes the file.
        let (old, new) = &self.sidecars;
        if self.reason != PreserveReason::Changed && Sidecar::read_at(old).is_some() {
            link_or_rename(old, new).inspect_err(|_| self.undo())?;
        }
        Ok(())
    }

    /// Reverses `link` if the new backup could not replace the old one.
    pub(super) fn undo(&self) {
        let (old, new) = &self.sidecars;
        for (old, new) in [(&self.old, &self.path), (old, new)] {
            if is_same_file(old, new) {
                fs::remove_file(new).ok();
            } else if !exists(old) {
                fs::rename(new, old).ok();
            }
        }
    }
}

/// Returns an unused path of the form `OLD.REASON-DATE`, with a number appended if needed. The date
/// is that of the file's last modification.
fn free_name(old: &Path, reason: PreserveReason, metadata: &Metadata) -> PathBuf {
    let modified = metadata.modified().ok().and_then(|at| Timestamp::try_from(at).ok());
    let date = modified.map_or_default(|at| at.strftime("%F").to_string());
    let candidate = |number: u64| {
        let count = if number > 1 { format!("-{number}") } else { String::new() };
        with_suffix(old, &format!(".{}-{date}{count}", reason.file_suffix()))
    };
    let is_free = |path: &PathBuf| {
        // SQLite would apply a leftover journal or WAL to the next file with this name.
        let journals =
            ["-journal", "-wal", UNKNOWN_WAL_ENDING].map(|ending| with_suffix(path, ending));
        let has_side_file =
            exists(&sidecar::path_for(path)) || journals.iter().any(|path| exists(path));
        // A killed run may already have linked this file.
        is_same_file(old, path) || !exists(path) && !has_side_file
    };
    (1..).map(candidate).find(is_free).expect("no folder has so many files")
}

/// Returns why the file at `path` must be kept, or `None` if the state `new` may overwrite it.
fn preserve_reason(path: &Path, new: &DataVersion, terminal: Terminal) -> Option<PreserveReason> {
    let Some(sidecar) = Sidecar::read(path) else {
        return may_hold_database(path).then_some(PreserveReason::Unknown);
    };
    if !sidecar::is_intact(&sidecar, path, terminal) {
        return may_hold_database(path).then_some(PreserveReason::Changed);
    }
    let old = sidecar.data_version();
    match new.verdict_on(&old) {
        CopyVerdict::Unknown if old.cluster == new.cluster && old.lineage.is_empty() => {
            Some(PreserveReason::OlderSidecar)
        }
        CopyVerdict::Foreign if sidecar.facts.source_file.is_some() => {
            Some(PreserveReason::Unknown)
        }
        verdict => PreserveReason::from_verdict(verdict),
    }
}

/// Whether the file starts like a database, a gzip file, a dump or an age-encrypted file. Also true
/// if it is unreadable.
fn may_hold_database(path: &Path) -> bool {
    let Ok(start) = inspect::start_of(path, START_BYTES) else { return true };
    upload::may_be_file(&start) || is_dump(&start) || is_encrypted(&start)
}

/// Hard-links `old` to `new`, or renames it if linking fails. Never overwrites another file.
fn link_or_rename(old: &Path, new: &Path) -> io::Result<()> {
    match fs::hard_link(old, new) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if is_same_file(old, new) {
                Ok(())
            } else {
                Err(error)
            }
        }
        Err(_) => {
            File::create_new(new)?;
            fs::rename(old, new).inspect_err(|_| drop(fs::remove_file(new)))
        }
        Ok(()) => Ok(()),
    }
}

fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Whether both paths refer to the same inode.
fn is_same_file(path: &Path, other: &Path) -> bool {
    let identity =
        |path| fs::symlink_metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(path).is_some_and(|inode| identity(other) == Some(inode))
}
