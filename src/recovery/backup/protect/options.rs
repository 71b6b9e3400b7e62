//! What the user has asked `protect` for, and the facts that follow from the file's path.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::error::ProtectError;
use crate::common::disk::durable;
use crate::common::os::{self, fs};
use crate::common::util::advice::{Advice, absolute, advice};
use crate::common::util::stop::Stop;
use crate::engine::files::lineage::Lineage;
use crate::engine::follow::error::FollowError;
use crate::recovery::backends::hashing::digest;
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::restore::format::sidecar::{self, Sidecar};

/// The state directory holds changed pages, so it is as sensitive as the database.
const STATE_MODE: u32 = 0o700;

pub(crate) struct ProtectOptions {
    pub(crate) file: PathBuf,
    /// The URL of the target, or the path of the file that describes it.
    pub(crate) target: String,
    /// By default, the state directory is next to the file.
    pub(crate) state: Option<PathBuf>,
    pub(crate) heartbeat: Option<String>,
    /// Whether a file that changes too often may be locked for a scan.
    pub(crate) may_lock: bool,
    /// Whether the file is declared to replace whatever the target holds.
    pub(crate) supersedes: bool,
    /// Whether a start waits for the application to create the file.
    pub(crate) awaits_file: bool,
    pub(crate) is_once: bool,
}

impl ProtectOptions {
    pub(super) fn name(&self) -> String {
        self.file.display().to_string()
    }

    /// The directory of the file.
    pub(super) fn dir(&self) -> &Path {
        os::parent_dir(&self.file)
    }

    /// The command that restores the file.
    pub(crate) fn restore_advice(&self) -> Advice {
        let specs = TargetSpec::read(Path::new(&self.target)).unwrap_or_default();
        advice!("quorlite restore --from {} -o {} --replace", self.target, absolute(&self.file))
            .and([TargetSpec::restore_options(&specs)])
    }

    pub(super) fn unreadable(&self, error: FollowError) -> ProtectError {
        match error {
            FollowError::Missing if !self.awaits_file => {
                ProtectError::Missing { file: self.name(), restore: self.restore_advice() }
            }
            error => ProtectError::Unreadable { file: self.name(), error },
        }
    }

    /// Returns the origin of the file if a restore has written it. A sidecar that is older than the
    /// file belongs to an earlier file with that inode.
    pub(super) fn restored_from(&self) -> Option<Lineage> {
        let file = fs::canonicalize(&self.file).ok()?;
        let (path, metadata) = (sidecar::path_for(&file), fs::metadata(&file).ok()?);
        let written = fs::metadata(&path).ok()?.modified().ok()?;
        let is_stale = metadata.created().is_ok_and(|created| created > written);
        let facts = Sidecar::read_at(&path)?.facts;
        // A file that has shrunk may have been emptied and created again.
        let is_own = !is_stale
            && facts.inode == Some(metadata.ino())
            && facts.bytes.is_some_and(|bytes| bytes <= metadata.len());
        (is_own && !facts.origin.is_empty()).then_some(facts.origin)
    }

    /// Whether the file was restored in place and differs from its sidecar, although nothing has
    /// written to it since.
    pub(super) fn is_damaged_since_restore(&self, stop: &Stop) -> io::Result<bool> {
        let file = fs::canonicalize(&self.file)?;
        let Some(sidecar) = Sidecar::read(&file) else { return Ok(false) };
        let is_unwritten =
            || fs::metadata(&file).map(|now| sidecar.is_written(&now) == Some(false));
        // The application may begin to write while the file is read.
        Ok(is_unwritten()?
            && sidecar.facts.sha256 != Some(digest(&mut fs::File::open(&file)?, stop)?)
            && is_unwritten()?)
    }

    /// Creates the state directory for the target with this id.
    pub(super) fn create_state_dir(&self, id: &str) -> io::Result<PathBuf> {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        let next_to_file = || self.dir().join(format!(".{name}.quorlite"));
        let parent = std::path::absolute(self.state.clone().unwrap_or_else(next_to_file))?;
        let dir = parent.join(id);
        for dir in [&parent, &dir].into_iter().filter(|dir| !fs::is_dir(dir)) {
            fs::DirBuilder::new().mode(STATE_MODE).create(dir).map_err(|error| {
                let text = "choose another state directory with --state";
                io::Error::new(
                    error.kind(),
                    format!("cannot create {}: {error}; {text}", dir.display()),
                )
            })?;
            durable::sync_folder_of(dir)?;
        }
        Ok(dir)
    }
}
