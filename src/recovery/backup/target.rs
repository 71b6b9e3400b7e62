//! A backup target: a storage backend (directory, bucket or command) together with its catalogue,
//! the JSON file that lists its backups.
//!
//! This layer hides where the catalogue is kept, and copes with credentials that permit writing but
//! not reading.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use super::local_catalogue::{LocalCatalogue, ReplicatedCatalogue};
use crate::common::fields::ConfigError;
use crate::common::util::compact_bytes::CompactBytes;
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::archive::Peers;
use crate::recovery::backends::facts::{TargetFact, TargetFacts};
use crate::recovery::backends::{
    self, BackendConfig, BackendError, BackendKind, BackendPurpose, BoxedReader, Copy, FileRole,
    FileVersion, Link, MayReplace, PutRequest, StorageBackend,
};
use crate::recovery::restore::SourceSettings;
pub use crate::recovery::restore::reading::backup_files::Found;
use crate::recovery::restore::reading::{backup_files, catalogue_file};

/// The node state that a target needs.
#[derive(Clone, Debug)]
pub struct Context {
    /// The data directory.
    pub folder: PathBuf,
    /// Set on shutdown. Long operations must then fail promptly.
    pub stop: Stop,
}

/// A storage backend and its catalogue.
pub struct BackupTarget {
    /// Stores the files.
    pub backend: Box<dyn StorageBackend>,
    pub(in crate::recovery) context: Context,
    /// The state of the network connection, used only by `backend`.
    pub(super) link: Link,
    home: CatalogueHome,
    hides_catalogue: Cell<bool>,
    /// Equal for two configurations of one location.
    pub(super) key: String,
    /// Returns the present settings of the cluster, which each backup records.
    pub(in crate::recovery) settings: Box<dyn Fn() -> SourceSettings + Send + Sync>,
}

/// Where the catalogue is kept.
enum CatalogueHome {
    /// At the target, next to the backups.
    Directory,
    /// In the bucket, where the credentials may not allow reading it. The facts record whether this
    /// node has ever read it.
    Bucket(RefCell<TargetFacts>),
    /// A command's real destination is unknown, so the nodes keep the catalogue.
    Nodes(ReplicatedCatalogue),
}

impl BackupTarget {
    /// Opens the backend for storing backups, without connecting to it.
    pub fn new(address: &BackendConfig, context: &Context) -> Result<Self, ConfigError> {
        let address = BackendConfig { link: address.link.fork(), ..address.clone() };
        let mut sub = address.sub.clone();
        let command = sub.take("command").unwrap_or_default();
        let backend =
            address.open(BackendPurpose::Backup(context.folder.clone()), &context.stop)?;
        let key = format!(
            "{} {command} {:?}",
            backend.describe().replace("/,", ","),
            sub.take("endpoint")
        );
        let home = match backend.kind() {
            // The machine that prunes the target must find the catalogue there.
            BackendKind::Command if address.is_append_only => CatalogueHome::Directory,
            BackendKind::Folder => CatalogueHome::Directory,
            BackendKind::Bucket => CatalogueHome::Bucket(
                TargetFacts::for_backend(&context.folder, "", &*backend).into(),
            ),
            BackendKind::Command => CatalogueHome::Nodes(ReplicatedCatalogue::new(
                LocalCatalogue::new(&context.folder),
                backend.name(),
                &command,
            )),
        };
        Ok(Self {
            backend,
            context: context.clone(),
            link: address.link,
            home,
            hides_catalogue: Cell::new(false),
            key,
            settings: Box::new(SourceSettings::default),
        })
    }

    /// Makes the nodes keep a separate catalogue for this command, because there are several.
    pub(super) fn use_per_command_catalogue(&mut self) {
        if let CatalogueHome::Nodes(catalogue) = &mut self.home {
            catalogue.is_per_command = true;
        }
    }

    /// The target's name in `/status` and the log.
    pub fn describe(&self) -> String {
        self.backend.describe()
    }

    /// The configured name of backups, without the timestamp prefix.
    pub fn name(&self) -> &str {
        self.backend.name()
    }

    /// Gives the target access to the other nodes. Called once, before any I/O.
    pub(crate) fn attach(&mut self, peers: Arc<dyn Peers>) {
        if let CatalogueHome::Nodes(catalogue) = &mut self.home {
            catalogue.peers = Some(peers);
        }
    }

    /// Looks up a backup by name.
    pub fn find(&self, name: &str) -> Result<Found, BackendError> {
        backup_files::find(&*self.backend, name)
    }

    /// Opens a file if the target is a command that can print it. Such a target does not report
    /// sizes.
    pub(super) fn fetch(&self, name: &str) -> Option<BoxedReader> {
        if self.backend.kind() != BackendKind::Command {
            return None;
        }
        self.backend.get(name).ok()
    }

    /// Identifies the stored version of a backup. Returns `None` if the backend does not report
    /// one.
    pub fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        backup_files::version(&*self.backend, name)
    }

    /// Stores a backup, unless the file under its name has changed since it was `seen`.
    pub fn put(
        &self,
        backup: &Copy,
        seen: &FileVersion,
        source: &mut dyn Read,
        may_replace: MayReplace<'_>,
    ) -> Result<(), BackendError> {
        let content = FileRole::Backup(backup, seen);
        self.backend.put(PutRequest { name: &backup.name, content, source, may_replace })
    }

    pub(super) fn catalogue_name(&self) -> String {
        catalogue_file::name(&*self.backend)
    }

    /// Reads the catalogue; `None` if there is none yet or reading it is not permitted.
    pub fn catalogue(&self) -> Result<Option<CompactBytes>, BackendError> {
        let mut facts = match &self.home {
            CatalogueHome::Directory => {
                return backends::optional(catalogue_file::fetch(&*self.backend));
            }
            CatalogueHome::Nodes(catalogue) => {
                return Ok(catalogue.newest()?.as_deref().map(Into::into));
            }
            CatalogueHome::Bucket(facts) => facts.borrow_mut(),
        };
        match catalogue_file::fetch(&*self.backend) {
            Ok(bytes) => {
                facts.record(TargetFact::ReadableCatalogue, "yes");
                self.hides_catalogue.set(false);
                Ok(Some(bytes))
            }
            Err(BackendError::Missing(_)) => Ok(None),
            // Without list permission, a missing object is also reported as denied. But if it was
            // readable before, starting a new one would lose the list of backups.
            Err(BackendError::Denied(reason))
                if facts.get(TargetFact::ReadableCatalogue).is_none() =>
            {
                if !self.hides_catalogue.replace(true) {
                    log::warn!("{reason}: older backups are not known, and none is removed");
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether this node has never read the bucket's catalogue. It would then interpret a denied
    /// read as a sign of write-only credentials.
    pub(super) fn has_never_read(&self) -> bool {
        let CatalogueHome::Bucket(facts) = &self.home else { return false };
        facts.borrow().get(TargetFact::ReadableCatalogue).is_none()
    }

    /// Whether there may be a catalogue that this node has no right to read.
    pub(super) fn hides_catalogue(&self) -> bool {
        self.hides_catalogue.get()
    }

    /// Whether other clusters may keep their backups in the same catalogue.
    pub(crate) fn is_shared(&self) -> bool {
        !matches!(self.home, CatalogueHome::Nodes(_))
    }

    /// Replaces the catalogue atomically.
    pub fn save_catalogue(
        &self,
        mut bytes: impl Read,
        may_replace: MayReplace<'_>,
    ) -> Result<(), BackendError> {
        if let CatalogueHome::Nodes(catalogue) = &self.home {
            may_replace()?;
            return Ok(catalogue.save(&streams::read_prefix(bytes, u64::MAX)?)?);
        }
        let (name, source) = (&self.catalogue_name(), &mut bytes);
        self.backend.put(PutRequest { name, content: FileRole::Catalogue, source, may_replace })
    }
}
