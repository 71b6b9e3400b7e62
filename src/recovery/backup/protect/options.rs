//! What the user has asked `protect` for, and the facts that follow from a file's path.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::error::ProtectError;
use crate::common::os::{self, fs};
use crate::common::util::advice::{Advice, absolute, advice};
use crate::common::util::stop::Stop;
use crate::common::util::target_url::{NAME_DEFAULT, TargetUrl};
use crate::engine::files::lineage::Lineage;
use crate::engine::follow::error::FollowError;
use crate::recovery::backends::hashing::digest;
use crate::recovery::backup::settings::spec::TargetSpec;
use crate::recovery::restore::format::sidecar::{self, Sidecar};

/// With more files than this, none keeps a descriptor or a temporary copy between its turns.
const FEW_FILES_MAX: usize = 64;

/// A file or a directory that is to be protected.
#[derive(Clone, Default)]
pub(crate) struct RootOptions {
    pub(crate) path: PathBuf,
    pub(crate) is_directory: bool,
    /// The URL of each target, or the path of a file that describes targets.
    pub(crate) targets: Vec<String>,
    /// Patterns for the files and directories that are left out.
    pub(crate) excluded: Vec<String>,
    /// By default, the state is next to the file, or in the directory.
    pub(crate) state: Option<PathBuf>,
    /// Whether a file that changes too often may be locked for a scan.
    pub(crate) may_lock: bool,
    pub(crate) superseding: Superseding,
    /// Whether missing data is restored first. The application may then have yet to create it.
    pub(crate) restores: bool,
    /// Whether that includes the files that a directory lacks next to others, as before a command.
    pub(crate) restores_each: bool,
}

/// The files that are declared to replace whatever their targets hold.
#[derive(Clone, Default)]
pub(crate) enum Superseding {
    #[default]
    Nothing,
    All,
    Files(Vec<PathBuf>),
}

/// What all files of a process share.
pub(super) struct ProcessFacts {
    pub(super) is_once: bool,
    /// Whether the process protects one named file, and nothing else.
    pub(super) is_for_one_file: bool,
    pub(super) file_count: AtomicUsize,
}

/// The options of one start of one file.
pub(super) struct FileOptions {
    pub(super) root: Arc<RootOptions>,
    pub(super) process: Arc<ProcessFacts>,
    pub(super) file: PathBuf,
    /// The file's path below the root, if that is a directory.
    pub(super) below: Option<Arc<str>>,
    pub(super) supersedes: bool,
}

impl RootOptions {
    /// A directory that does not exist yet is marked by a slash at its end.
    pub(crate) fn new(path: PathBuf, targets: Vec<String>) -> Self {
        let is_directory = fs::is_dir(&path) || path.as_os_str().as_encoded_bytes().ends_with(b"/");
        Self { path, is_directory, targets, ..Self::default() }
    }

    pub(super) fn restore_all_advice(&self) -> Advice {
        let specs = TargetSpec::read(Path::new(&self.targets[0])).unwrap_or_default();
        advice!("quorlite restore --all --from {} -o {}", self.targets[0], absolute(&self.path))
            .and([TargetSpec::restore_options(&specs)])
    }
}

impl Superseding {
    pub(super) fn includes(&self, file: &Path) -> bool {
        let is_file = |named: &PathBuf| {
            fs::canonicalize(named)
                .is_ok_and(|named| fs::canonicalize(file).is_ok_and(|file| file == named))
        };
        match self {
            Self::Nothing => false,
            Self::All => true,
            Self::Files(files) => files.iter().any(is_file),
        }
    }
}

/// The command that restores `file` from the URL or the file `target`.
pub(crate) fn restore_advice(target: &str, file: &Path) -> Advice {
    let specs = TargetSpec::read(Path::new(target)).unwrap_or_default();
    advice!("quorlite restore --from {} -o {} --replace", target, absolute(file))
        .and([TargetSpec::restore_options(&specs)])
}

impl FileOptions {
    pub(super) fn name(&self) -> String {
        self.file.display().to_string()
    }

    pub(super) fn is_one_of_many(&self) -> bool {
        self.process.file_count.load(Ordering::Relaxed) > FEW_FILES_MAX
    }

    /// The directory of the file.
    pub(super) fn dir(&self) -> &Path {
        os::parent_dir(&self.file)
    }

    /// The command that restores the file from its first target.
    pub(super) fn restore_advice(&self) -> Advice {
        self.advice_for(self.root.targets.first().map_or("URL", String::as_str))
    }

    /// The command that restores the file from this target of its root.
    pub(super) fn advice_for(&self, target: &str) -> Advice {
        let url_below = |dir: &str| TargetUrl::parse(target).ok()?.whole_below(dir, NAME_DEFAULT);
        let below = self.below.as_deref().and_then(url_below);
        restore_advice(below.as_deref().unwrap_or(target), &self.file)
    }

    /// The option that declares this file, and no other, to be the right one.
    pub(super) fn supersede_advice(&self) -> Advice {
        if self.process.is_for_one_file {
            return advice!("--supersede");
        }
        advice!("--supersede={}", absolute(&self.file))
    }

    pub(super) fn unreadable(&self, error: FollowError) -> ProtectError {
        match error {
            FollowError::Missing if !self.root.restores && self.below.is_none() => {
                ProtectError::Missing { file: self.name(), restore: self.restore_advice() }
            }
            error => ProtectError::Unreadable { file: self.name(), error },
        }
    }

    pub(super) fn restored_from(&self) -> Option<Lineage> {
        sidecar::restored_from(&self.file)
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
}
