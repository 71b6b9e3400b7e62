//! Storage backends for backups and archives: a folder, a command, an S3 or a GCS bucket.
//!
//! A [`StorageBackend`] stores named files and has no policy. A [`BackendConfig`] opens one.
//!
//! | file | purpose |
//! |---|---|
//! | `backend` | the interface; its errors |
//! | `source` | a file of targets, or a URL in its place |
//! | `versions` | lists at a backend where no file may be replaced |
//! | `series` | finding the last of many numbered files |
//! | `folder` | a folder on a local or network disk |
//! | `command` | an operator's commands, and running them |
//! | `s3`, `gcs`, `bucket` | the two object stores; what they share |
//! | `facts` | facts about a backend that survive restarts |
//! | `throttle` | counting and hashing a stream |
//! | `link` | the upload limit; waiting for the end of an outage |

mod backend;
mod bucket;
pub(crate) mod command;
pub(crate) mod facts;
mod folder;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gcs;
mod link;
mod s3;
pub(crate) mod series;
pub(crate) mod source;
pub(crate) mod throttle;
pub(crate) mod versions;

use std::path::{Path, PathBuf};

#[cfg(test)]
pub(crate) use backend::FileMetadata;
pub(crate) use backend::{
    BackendError, BackendKind, BackendPurpose, BoxedReader, BucketLifecycle, CATALOGUE, FileRole,
    GuardedReader, LOG, ListedFile, MayReplace, PIN_PREFIX, PutRequest, StorageBackend, VERSIONS,
    optional,
};
pub use backend::{Copy, Seen};
pub(crate) use bucket::{IDLE_TIMEOUT, PART_BYTES};
pub(crate) use folder::disk::FolderDisk;
pub(crate) use folder::{METADATA, check_mounted, create_log_folder};
pub(crate) use link::{Link, LinkState, Waiter};
pub(crate) use s3::{S3_REGION_DEFAULT, lasting_s3_keys, s3_region_in_environment};

use self::versions::VersionedBackend;
use crate::fields::{ConfigError, Fields};
use crate::util::stop::Stop;

/// Each thread opens a backend for itself, so that it has connections of its own.
#[derive(Clone)]
pub(crate) struct BackendConfig {
    /// The fields `type` and `sub` of a configuration.
    pub(crate) kind: String,
    pub(crate) sub: Fields,
    /// Whether no file may be replaced or removed.
    pub(crate) is_append_only: bool,
    /// Hides the versions of lists that arrived after this time, in milliseconds since 1970.
    pub(crate) as_of: Option<i64>,
    pub(crate) link: Link,
}

impl BackendConfig {
    pub(crate) fn new(kind: &str, sub: Fields) -> Self {
        Self {
            kind: kind.to_owned(),
            sub,
            is_append_only: false,
            as_of: None,
            link: Link::default(),
        }
    }

    /// Takes the fields `type` and `sub`.
    pub(crate) fn take(fields: &mut Fields) -> Result<Self, ConfigError> {
        Ok(Self::new(&fields.word("type")?, fields.object("sub", "in sub")?))
    }

    /// Builds the backend, without connecting to it.
    pub(crate) fn open(
        &self,
        purpose: BackendPurpose,
        stop: &Stop,
    ) -> Result<Box<dyn StorageBackend>, ConfigError> {
        let (sub, link) = (self.sub.clone(), self.link.clone());
        let backend: Box<dyn StorageBackend> = match self.kind.as_str() {
            "file" => Box::new(folder::FolderBackend::new(sub, purpose, stop)?.over(link)),
            "exec" => Box::new(command::CommandBackend::new(sub, purpose, stop)?.over(link)),
            "s3" => Box::new(s3::S3Client::new(sub, &purpose, stop)?.over(link)),
            "gcs" => Box::new(gcs::GcsClient::new(sub, &purpose, stop)?.over(link)),
            kind => {
                return Err(ConfigError::Rule(format!(
                    "unsupported storage type \"{kind}\": file, exec, s3 or gcs is needed"
                )));
            }
        };
        Ok(Box::new(VersionedBackend::new(backend, self.is_append_only, self.as_of)))
    }

    /// The same backend for a reader that waits for the end of each outage.
    pub(crate) fn waiting(&self) -> Self {
        let link = self.link.fork();
        link.wait_always();
        Self { link, ..self.clone() }
    }

    /// The directory that holds the backups, if the target is one.
    pub(crate) fn directory(&self) -> Option<PathBuf> {
        let file = (self.kind == "file").then(|| folder::path(self.sub.clone()).ok())??;
        file.parent().map(Path::to_owned)
    }

    pub(crate) fn is_bucket(&self) -> bool {
        matches!(self.kind.as_str(), "s3" | "gcs")
    }

    /// Whether the user has chosen a class for backups that cannot be read at once.
    pub(crate) fn stores_cold(&self) -> bool {
        let class = self.sub.peek("storage_class");
        self.kind == "s3"
            && class.is_some_and(|class| class.as_str().is_some_and(s3::is_cold_class))
    }

    /// Whether the backend has a way to list its files.
    pub(crate) fn can_list(&self) -> bool {
        self.kind != "exec" || self.sub.peek("list").is_some()
    }
}
