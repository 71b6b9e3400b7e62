//! The backends of the types `ssh` and `rclone`, which reach a directory through those programs.
//!
//! They start their commands as `exec` does. But we know these commands, so the directory has the
//! layout of any other target, with its catalogue and subdirectories. Each request is slow, so the
//! callers treat it like a bucket. A file is uploaded under a temporary name, and then renamed.
//!
//! A file counts as missing only while the target's own directory exists, because an unmounted disk
//! must not look like the end of the log.
//!
//! | file | purpose |
//! |---|---|
//! | `ssh`, `rclone` | the command lines for each operation, and how to read their listings |

mod rclone;
mod ssh;

use std::io::{self, BufRead as _, BufReader, Read};
use std::sync::{LazyLock, MutexGuard};
use std::time::Duration;

use super::backend::{
    BackendError, BackendKind, BackendPurpose, BoxedReader, FileMetadata, FileVersion, ListedFile,
    PutRequest, StorageBackend, optional,
};
use super::command::{self, ExternalCommand};
use super::facts::{TargetFact, TargetFacts};
use super::recent_answers::RecentAnswers;
use crate::common::fields::{ConfigError, forbid};
use crate::common::os;
use crate::common::util::advice::Advice;
use crate::common::util::stop::Stop;
use crate::recovery::backends::{BackendConfig, Link, VERSIONS};

/// The exit statuses of `rclone` for a missing directory and a missing file. Our scripts use the first
/// only for the target's own directory.
const NO_DIRECTORY: i32 = 3;
const NO_FILE: i32 = 4;

/// How long a command may make no progress. Both programs notice a dead connection earlier.
const TIMEOUT: Duration = Duration::from_mins(10);

const TEMP_PREFIX: &str = ".upload-";

/// The start of the names of this process's temporary files.
static OWN_PREFIX: LazyLock<String> =
    LazyLock::new(|| format!("{TEMP_PREFIX}{}-", os::random_name()));

/// All paths are relative to the target's directory.
#[derive(Clone, Copy)]
enum Operation<'o> {
    /// Prints a listing with one entry. The empty path is the target's directory.
    Stat(&'o str),
    List(&'o str),
    Read(&'o str),
    /// Creates missing directories, as `Rename` does.
    Write(&'o str),
    Rename(&'o str, &'o str),
    Remove(&'o str),
    CreateRoot,
}

trait RemoteProgram: Send + Sync {
    /// The URL of the target's directory.
    fn url(&self) -> String;

    fn command(&self, operation: Operation<'_>) -> Vec<String>;

    /// Whether [`NO_DIRECTORY`] means the target's own directory, and [`NO_FILE`] anything in it.
    fn reports_missing_root(&self) -> bool;

    /// The names of directories end with a slash.
    fn parse_listing(&self, output: &str) -> Option<Vec<ListedFile>>;

    /// The command with which the user creates the target's directory.
    fn create_advice(&self) -> Advice;
}

pub(super) struct RemoteBackend {
    program: Box<dyn RemoteProgram>,
    /// The directory of the backups below that of the target. It is empty or ends with a slash.
    subdir: String,
    name: String,
    purpose: BackendPurpose,
    link: Link,
    stop: Stop,
}

impl RemoteBackend {
    pub(super) fn new(
        config: &BackendConfig,
        purpose: BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let (kind, mut sub) = (config.kind.as_str(), config.sub.clone());
        let dir = sub.text("dir")?.unwrap_or_default();
        let program: Box<dyn RemoteProgram> = if kind == "ssh" {
            Box::new(ssh::Ssh::new(&sub.required_text("host")?, dir)?)
        } else {
            Box::new(rclone::Rclone::new(&sub.required_text("remote")?, &dir)?)
        };
        let (subdir, name) = (sub.text("subdir")?.unwrap_or_default(), sub.required_text("name")?);
        forbid(name.contains('/'), "name must be a plain file name")?;
        sub.finish()?;
        if config.is_append_only {
            os::lock(&config.link.answers).expect_versions();
        }
        Ok(Self { program, subdir, name, purpose, link: config.link.clone(), stop: stop.clone() })
    }

    fn answers(&self) -> MutexGuard<'_, RecentAnswers> {
        os::lock(&self.link.answers)
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.subdir)
    }

    fn command(&self, operation: Operation<'_>) -> ExternalCommand {
        let words = self.program.command(operation);
        ExternalCommand { words, timeout: TIMEOUT, stop: self.stop.clone() }
    }

    fn run(&self, operation: Operation<'_>, name: &str) -> Result<String, BackendError> {
        let output = io::read_to_string(self.command(operation).output(&[])?)
            .map_err(|error| self.failure(operation, name, &error))?;
        self.answers().record_root(true);
        Ok(output)
    }

    fn failure(&self, operation: Operation<'_>, name: &str, error: &io::Error) -> BackendError {
        let is_root = matches!(operation, Operation::Stat(""));
        match command::exit_status(error) {
            Some(NO_DIRECTORY | NO_FILE) if is_root => self.missing_root(),
            Some(NO_DIRECTORY) if self.program.reports_missing_root() => self.missing_root(),
            Some(NO_FILE) if self.program.reports_missing_root() => self.missing(name),
            Some(NO_DIRECTORY | NO_FILE) => {
                self.check().err().unwrap_or_else(|| self.missing(name))
            }
            _ => BackendError::Temporary(format!("{}: {error}", self.locate(name))),
        }
    }

    fn listing(
        &self,
        operation: Operation<'_>,
        name: &str,
    ) -> Result<Vec<ListedFile>, BackendError> {
        self.program.parse_listing(&self.run(operation, name)?).ok_or_else(|| {
            BackendError::Temporary(format!(
                "the listing of {} cannot be read: check that a login prints no other text",
                self.locate(name)
            ))
        })
    }

    fn missing(&self, name: &str) -> BackendError {
        BackendError::Missing(format!("{} does not exist", self.locate(name)))
    }

    fn missing_root(&self) -> BackendError {
        self.answers().record_root(false);
        BackendError::Temporary(format!(
            "{} does not exist: mount its disk. If the target is new, run: {}",
            self.program.url(),
            self.program.create_advice()
        ))
    }

    /// Stores `source` under a temporary name, and gives it its `name` if `may_replace` agrees.
    fn store(
        &self,
        name: &str,
        source: &mut dyn Read,
        may_replace: impl FnOnce() -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let temp = self.path(&format!("{}{}", *OWN_PREFIX, os::random_name()));
        let source = &mut self.link.pace(source, &self.stop);
        let stored = self.command(Operation::Write(&temp)).run_on(&[], source).and_then(|()| {
            may_replace()?;
            self.run(Operation::Rename(&temp, &self.path(name)), name)
        });
        stored.map(drop).map_err(|error| {
            self.run(Operation::Remove(&temp), name).ok();
            match error {
                BackendError::Changed(_) => error,
                _ => {
                    BackendError::Temporary(format!("cannot store {}: {error}", self.locate(name)))
                }
            }
        })
    }

    /// Includes the temporary files.
    fn entries(&self, dir: &str) -> Result<Vec<ListedFile>, BackendError> {
        let path = self.path(dir);
        if self.answers().has_no_versions(&path) {
            return Ok(Vec::new());
        }
        let files = optional(self.listing(Operation::List(&path), dir))?.unwrap_or_default();
        if dir == format!("{}{VERSIONS}/", self.name) {
            self.answers().record_versions(&path, files.is_empty());
        }
        Ok(files)
    }
}

impl StorageBackend for RemoteBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Bucket
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn locate(&self, name: &str) -> String {
        format!("{}/{}", self.program.url(), self.path(name))
    }

    /// Creates the target's directory, unless this machine has seen it before.
    fn probe(&self) -> Result<(), BackendError> {
        if let (BackendPurpose::Backup(data), "") = (&self.purpose, self.subdir.as_str()) {
            let mut facts = TargetFacts::new(data, self.program.url());
            if facts.get(TargetFact::Mount).is_none() {
                self.run(Operation::CreateRoot, "")?;
                facts.record(TargetFact::Mount, "yes");
            }
        }
        self.check()
    }

    fn check(&self) -> Result<(), BackendError> {
        if self.answers().has_root() {
            return Ok(());
        }
        self.run(Operation::Stat(""), "").map(drop)
    }

    fn lists_at_once(&self) -> bool {
        true
    }

    fn reports_versions(&self) -> bool {
        false
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        let found = self.listing(Operation::Stat(&self.path(name)), name).and_then(|mut listed| {
            // A bucket shows any unused name as a directory.
            listed.pop_if(|file| !file.name.ends_with('/')).ok_or_else(|| self.missing(name))
        });
        Ok(FileMetadata { bytes: found?.bytes, ..FileMetadata::default() })
    }

    fn version(&self, _name: &str) -> Result<Option<String>, BackendError> {
        Ok(None)
    }

    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        let path = self.path(name);
        let read = Operation::Read(&path);
        let mut output = BufReader::new(self.command(read).output(&[])?);
        // For a missing object of a bucket, `rclone` prints nothing.
        if output.fill_buf().map_err(|error| self.failure(read, name, &error))?.is_empty() {
            return self.stat(name).map(|_| Box::new(io::empty()) as BoxedReader);
        }
        Ok(Box::new(output))
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let mut files = self.list_with_dirs(&prefix[..prefix.rfind('/').map_or(0, |at| at + 1)])?;
        let is_wanted =
            |file: &ListedFile| file.name.starts_with(prefix) && !file.name.ends_with('/');
        files.iter_mut().for_each(|files| files.retain(is_wanted));
        Ok(files)
    }

    fn list_with_dirs(&self, dir: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let mut files = self.entries(dir)?;
        files.retain(|file| !file.name.starts_with(TEMP_PREFIX) || file.name.ends_with('/'));
        files.iter_mut().for_each(|file| file.name.insert_str(0, dir));
        Ok(Some(files))
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        let PutRequest { name, content, source, may_replace } = put;
        self.store(name, source, || {
            if *content.expected_state() == FileVersion::Absent
                && optional(self.stat(name))?.is_some()
            {
                return Err(BackendError::Changed(format!("{} exists already", self.locate(name))));
            }
            may_replace()
        })
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        self.store(kept_as, &mut self.get(name)?, || Ok(()))
    }

    fn discard_abandoned(&self) -> Result<(), BackendError> {
        let is_abandoned =
            |name: &String| name.starts_with(TEMP_PREFIX) && !name.starts_with(&*OWN_PREFIX);
        let names = self.entries("")?.into_iter().map(|file| file.name);
        names.filter(is_abandoned).try_for_each(|name| self.remove(&name))
    }

    fn remove(&self, name: &str) -> Result<(), BackendError> {
        self.run(Operation::Remove(&self.path(name)), name)
            .map(drop)
            .or_else(|error| optional(self.stat(name))?.map_or(Ok(()), |_| Err(error)))
    }
}
