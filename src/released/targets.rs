//! The released traits for targets and sources of backups, kept for compatibility.
//!
//! Quorlite's own programs use [`crate::recovery::backends`] directly. `Adapter` implements the traits on top
//! of those backends, and converts their typed errors to strings. The *catalogue* is the file that
//! lists a target's backups.

use std::io::Read;
use std::sync::Arc;

use serde_json::Value;

use crate::common::fields::Fields;
use crate::recovery::archive::Peers;
use crate::recovery::backends::{
    BackendConfig, BackendError, BackendKind, Copy, GuardedReader, IDLE_TIMEOUT, Seen,
};
use crate::recovery::backup::target::{self, Context, Found};
use crate::recovery::restore::{BackupCandidates, BackupListing, TargetLocation, TimelineOptions};

/// The released traits report errors as strings.
type TextResult<T> = Result<T, String>;
/// A callback that fails if the caller may no longer replace the file.
type MayReplace<'a> = &'a mut dyn FnMut() -> TextResult<()>;

/// Builds a target from the `type` and `sub` fields of a configuration.
pub fn open_target(kind: &str, sub: Value, context: &Context) -> Result<Box<dyn Target>, String> {
    let target = Fields::new("in sub", sub)
        .and_then(|sub| target::BackupTarget::new(&BackendConfig::new(kind, sub), context));
    Ok(Box::new(Adapter(stringify_error(target)?)))
}

/// Builds a restore source from the `type` and `sub` fields of a configuration.
pub fn open_source(kind: &str, sub: Value, context: &Context) -> Result<Box<dyn Source>, String> {
    let open = |sub| {
        BackupListing::new(
            TargetLocation::new(BackendConfig::new(kind, sub)),
            IDLE_TIMEOUT,
            &context.stop,
        )
    };
    let listing = stringify_error(Fields::new("in sub", sub).and_then(open))?;
    Ok(Box::new(Adapter(BackupCandidates::new(
        vec![listing],
        TimelineOptions::default(),
        &context.stop,
    ))))
}

/// A destination for backups.
pub trait Target: Send {
    /// The target's name in `/status` and the log: `dir:/x, file:y` or `s3://bucket/path`.
    fn describe(&self) -> String;

    /// The name of backups, without the timestamp prefix.
    fn name(&self) -> &str;

    /// Whether the target can remove backups.
    fn can_remove(&self) -> bool {
        true
    }

    /// Free space at the target, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Gives the target access to the other nodes. Called once, before any I/O.
    fn attach(&mut self, _peers: Arc<dyn Peers>) {}

    /// Creates the target if possible and checks it, at startup. A failure may be temporary.
    fn probe(&mut self) -> Result<(), String> {
        self.check()
    }

    /// Checks before each backup that the target is usable. A failure may be temporary.
    fn check(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// Looks up a backup by name.
    fn find(&mut self, _name: &str) -> Result<Found, String> {
        Ok(Found::Unknown)
    }

    /// Removes the leftovers of an interrupted upload of this name, but never a complete backup.
    fn discard(&mut self, _name: &str) -> Result<(), String> {
        Ok(())
    }

    /// Identifies the stored version of a backup, by modification time or ETag; `None` if
    /// unavailable.
    fn mark(&mut self, _name: &str) -> Result<Option<String>, String> {
        Ok(None)
    }

    /// Computes the SHA-256 of a stored backup; `None` if that would need a download.
    fn digest(&mut self, _name: &str) -> Result<Option<String>, String> {
        Ok(None)
    }

    /// Preserves a file by renaming it to the unused name `kept_as`. On failure it keeps its old
    /// name.
    fn set_aside(&mut self, name: &str, _kept_as: &str) -> Result<(), String> {
        Err(format!("{name} cannot be renamed at {}", self.describe()))
    }

    /// Reads the catalogue; `None` if there is none yet or reading it is not permitted.
    fn catalogue(&mut self) -> Result<Option<Vec<u8>>, String>;

    /// Whether there may be a catalogue that this node has no right to read.
    fn hides_catalogue(&self) -> bool {
        false
    }

    /// Whether other clusters may keep their backups in the same catalogue.
    fn is_shared(&self) -> bool {
        true
    }

    /// Replaces the catalogue atomically.
    fn save_catalogue(&mut self, catalogue: &[u8]) -> Result<(), String>;

    /// Like [`Self::save_catalogue`], but fails if `may_replace` fails. That callback is called as
    /// late as possible.
    fn save_catalogue_if(
        &mut self,
        catalogue: &[u8],
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        may_replace()?;
        self.save_catalogue(catalogue)
    }

    /// Stores a backup under its name. On success it is complete and as durable as the target
    /// allows. A failure leaves no partial backup under that name.
    fn put(&mut self, copy: &Copy, source: &mut dyn Read) -> Result<(), String>;

    /// Like [`Self::put`], but fails if `may_replace` fails. That callback is called after all of
    /// `source` has been read, just before the backup gets its final name.
    fn put_if(
        &mut self,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.put(
            copy,
            &mut GuardedReader { source, may_replace: &mut with_backend_error(may_replace) },
        )
    }

    /// Like [`Self::put_if`], but also fails if the name no longer holds what the caller has
    /// `seen`, as far as the target can tell.
    fn put_over(
        &mut self,
        _seen: &Seen,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        self.put_if(copy, source, may_replace)
    }

    /// Removes a backup. Succeeds if it is missing, and fails if a reader has locked it.
    fn remove(&mut self, name: &str) -> Result<(), String>;
}

/// A location from which a backup can be restored.
pub trait Source {
    /// The source's name in the log.
    fn describe(&self) -> String;

    /// Opens the chosen backup as stored, possibly compressed; `None` if it does not exist. The
    /// stream fails if the transfer is truncated.
    fn open(&mut self) -> Result<Option<Box<dyn Read + Send>>, String>;

    /// The expected SHA-256 of the stream that was opened last, if known.
    fn sha256(&self) -> Option<String> {
        None
    }

    /// Rejects the last backup, so that the next [`Self::open`] returns another. Returns false if
    /// there is no other, or if a read error (`is_unreadable`) may be temporary.
    fn pass_over(&mut self, _is_unreadable: bool) -> bool {
        false
    }
}

struct Adapter<T>(T);

impl Target for Adapter<target::BackupTarget> {
    fn describe(&self) -> String {
        self.0.describe()
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn can_remove(&self) -> bool {
        self.0.backend.can_remove()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.backend.free_bytes()
    }

    fn attach(&mut self, peers: Arc<dyn Peers>) {
        self.0.attach(peers);
    }

    fn probe(&mut self) -> TextResult<()> {
        stringify_error(self.0.backend.probe())
    }

    fn check(&mut self) -> TextResult<()> {
        stringify_error(self.0.backend.check())
    }

    fn find(&mut self, name: &str) -> TextResult<Found> {
        stringify_error(self.0.find(name))
    }

    fn discard(&mut self, name: &str) -> TextResult<()> {
        stringify_error(self.0.backend.discard(name))
    }

    fn mark(&mut self, name: &str) -> TextResult<Option<String>> {
        stringify_error(self.0.version(name))
    }

    fn digest(&mut self, name: &str) -> TextResult<Option<String>> {
        stringify_error(self.0.backend.digest(name))
    }

    fn set_aside(&mut self, name: &str, kept_as: &str) -> TextResult<()> {
        stringify_error(self.0.backend.set_aside(name, kept_as))
    }

    fn catalogue(&mut self) -> TextResult<Option<Vec<u8>>> {
        Ok(stringify_error(self.0.catalogue())?.map(|bytes| bytes.to_vec()))
    }

    fn hides_catalogue(&self) -> bool {
        self.0.hides_catalogue
    }

    fn is_shared(&self) -> bool {
        self.0.is_shared()
    }

    fn save_catalogue(&mut self, catalogue: &[u8]) -> TextResult<()> {
        self.save_catalogue_if(catalogue, &mut || Ok(()))
    }

    fn save_catalogue_if(
        &mut self,
        catalogue: &[u8],
        may_replace: MayReplace<'_>,
    ) -> TextResult<()> {
        stringify_error(self.0.save_catalogue(catalogue, &mut with_backend_error(may_replace)))
    }

    fn put(&mut self, copy: &Copy, source: &mut dyn Read) -> TextResult<()> {
        match self.0.backend.kind() {
            BackendKind::Bucket => self.put_over(&Seen::Unknown, copy, source, &mut || Ok(())),
            BackendKind::Folder | BackendKind::Command => self.put_if(copy, source, &mut || Ok(())),
        }
    }

    fn put_if(
        &mut self,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: MayReplace<'_>,
    ) -> TextResult<()> {
        let seen = match self.0.backend.version(&copy.name) {
            Ok(Some(version)) => Seen::Marked(version),
            Ok(None) if self.0.backend.kind() == BackendKind::Folder => Seen::Absent,
            Err(BackendError::Missing(_)) => Seen::Absent,
            Ok(None) | Err(BackendError::Denied(_)) => Seen::Unknown,
            Err(error) => return Err(error.to_string()),
        };
        self.put_over(&seen, copy, source, may_replace)
    }

    fn put_over(
        &mut self,
        seen: &Seen,
        copy: &Copy,
        source: &mut dyn Read,
        may_replace: MayReplace<'_>,
    ) -> TextResult<()> {
        stringify_error(self.0.put(copy, seen, source, &mut with_backend_error(may_replace)))
    }

    fn remove(&mut self, name: &str) -> TextResult<()> {
        stringify_error(self.0.backend.remove(name))
    }
}

impl Source for Adapter<BackupCandidates> {
    fn describe(&self) -> String {
        self.0.describe()
    }

    fn open(&mut self) -> TextResult<Option<Box<dyn Read + Send>>> {
        stringify_error(self.0.open())
    }

    fn sha256(&self) -> Option<String> {
        self.0.sha256()
    }

    fn pass_over(&mut self, is_unreadable: bool) -> bool {
        self.0.reject(is_unreadable)
    }
}

fn stringify_error<T>(result: Result<T, impl ToString>) -> TextResult<T> {
    result.map_err(|error| error.to_string())
}

fn with_backend_error(may_replace: MayReplace<'_>) -> impl FnMut() -> Result<(), BackendError> {
    move || may_replace().map_err(BackendError::Changed)
}
