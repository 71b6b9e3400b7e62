//! Storage backends for backups and archives: a directory, external commands, or an S3 or Google
//! Cloud Storage bucket.
//!
//! The `backup`, `archive` and `restore` modules reach a target (a configured destination of
//! backups) through one trait, `StorageBackend`. A backend only stores named files; its callers
//! decide what to store and what to delete. A [`BackendConfig`] holds the settings of a target and
//! opens its backend.
//!
//! | file | purpose |
//! |---|---|
//! | `backend` | the trait and its errors |
//! | `source` | parsing the configuration of targets from a JSON file or a URL |
//! | `versions` | storing mutable files as numbered versions at append-only targets |
//! | `series` | finding the last of many numbered files without listing them all |
//! | `folder` | the directory backend, for a local or network disk |
//! | `command` | the backend that runs the operator's commands |
//! | `remote` | a directory that `ssh` or `rclone` reaches |
//! | `recent_answers` | what such a target has just answered, so that it is not asked again |
//! | `s3`, `gcs`, `bucket` | the two object stores, and the code that they share |
//! | `facts` | observations about a target that survive restarts |
//! | `hashing` | counting and hashing a stream |
//! | `link` | the upload rate limit, and waiting for the end of an outage |

mod backend;
mod bucket;
pub(crate) mod command;
pub(crate) mod facts;
mod folder;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gcs;
pub(crate) mod hashing;
mod link;
mod recent_answers;
mod remote;
mod s3;
pub(crate) mod series;
pub(crate) mod source;
pub(crate) mod versions;

use std::path::{Path, PathBuf};

#[cfg(test)]
pub(crate) use backend::FileMetadata;
pub use backend::{BackendError, Copy, FileVersion, MayReplace};
pub(crate) use backend::{
    BackendKind, BackendPurpose, BoxedReader, BucketLifecycle, CATALOGUE, FileRole, LOG,
    ListedFile, PIN_PREFIX, PutRequest, StorageBackend, VERSIONS, optional,
};
pub(crate) use bucket::{IDLE_TIMEOUT, PART_BYTES};
pub(crate) use folder::METADATA;
pub(crate) use folder::disk::BackupDisk;
pub(crate) use folder::mount::{
    DiskError, check_disk, check_mounted, is_on_data_disk, record_leaders_disk,
};
pub(crate) use link::{Link, LinkState, Waiter};
pub(crate) use s3::{S3_REGION_DEFAULT, long_term_s3_keys, s3_region_in_environment};

use self::versions::VersionedBackend;
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::util::stop::Stop;

/// The settings of one backend. Each task or request opens its own backend from them, so that they
/// do not share connections.
#[derive(Clone)]
pub struct BackendConfig {
    /// The configuration's field `type`: "file", "exec", "ssh", "rclone", "s3" or "gcs".
    pub(crate) kind: String,
    /// The configuration's field `sub`, which holds the settings specific to that type.
    pub(crate) sub: Fields,
    /// Whether no file may be replaced or removed.
    pub(crate) is_append_only: bool,
    /// Whether a directory may be on the file system of the data directory, if that is stated.
    pub(crate) same_disk: Option<bool>,
    /// If set, an append-only target is read as it was at this time, in milliseconds since 1970:
    /// later versions of its catalogue and indexes are ignored (see `versions`).
    pub(crate) as_of: Option<i64>,
    /// The upload rate limit and the state of the connection to the target.
    pub(crate) link: Link,
}

impl BackendConfig {
    /// Builds a configuration from its fields `type` and `sub`, with defaults for the others.
    pub fn new(kind: &str, sub: Fields) -> Self {
        Self {
            kind: kind.to_owned(),
            sub,
            is_append_only: false,
            same_disk: None,
            as_of: None,
            link: Link::default(),
        }
    }

    /// Removes the fields `type`, `sub` and `same_disk` from `fields`, and builds a configuration
    /// from them.
    pub(crate) fn take(fields: &mut Fields) -> Result<Self, ConfigError> {
        let config = Self::new(&fields.word("type")?, fields.object("sub", "in sub")?);
        let same_disk = fields.flag("same_disk")?;
        let rule = "same_disk applies only to a directory: leave it out";
        forbid(same_disk.is_some() && config.kind != "file", rule)?;
        Ok(Self { same_disk, ..config })
    }

    /// Builds the backend, without connecting to it.
    pub(crate) fn open(
        &self,
        purpose: BackendPurpose,
        stop: &Stop,
    ) -> Result<Box<dyn StorageBackend>, ConfigError> {
        let (sub, link) = (self.sub.clone(), self.link.clone());
        let backend: Box<dyn StorageBackend> = match self.kind.as_str() {
            "file" => {
                let backend = folder::DirectoryBackend::new(sub, purpose, stop)?;
                Box::new(backend.with_link(link).with_same_disk(self.same_disk))
            }
            "exec" => Box::new(command::CommandBackend::new(sub, purpose, stop)?.with_link(link)),
            "ssh" | "rclone" => Box::new(remote::RemoteBackend::new(self, purpose, stop)?),
            "s3" => Box::new(s3::S3Client::new(sub, &purpose, stop)?.with_link(link)),
            "gcs" => Box::new(gcs::GcsClient::new(sub, &purpose, stop)?.with_link(link)),
            kind => {
                return Err(ConfigError::Rule(format!(
                    "unsupported storage type \"{kind}\": file, exec, ssh, rclone, s3 or gcs is needed"
                )));
            }
        };
        Ok(Box::new(VersionedBackend::new(backend, self.is_append_only, self.as_of)))
    }

    /// Returns a configuration whose requests wait for the end of a network outage instead of
    /// failing after a few attempts.
    pub(crate) fn waiting_out_outages(&self) -> Self {
        let link = self.link.fork();
        link.wait_always();
        Self { link, ..self.clone() }
    }

    /// Returns the settings for the backups called `name` in `dir`, a subdirectory of this
    /// backend's directory. `dir` is empty or ends with a slash.
    pub(crate) fn below(&self, dir: &str, name: &str) -> Self {
        let mut sub = self.sub.clone();
        if let Some(parent) = self.directory() {
            sub.take("path");
            sub.set("dir", parent.join(dir).to_string_lossy().into());
        }
        if self.is_remote() {
            let parent = sub.text("subdir").ok().flatten().unwrap_or_default();
            sub.set("subdir", (parent + dir).into());
        }
        let field = if self.kind == "s3" { "path" } else { "name" };
        let old = sub.text(field).ok().flatten().unwrap_or_default();
        let parent = &old[..old.rfind('/').map_or(0, |at| at + 1)];
        let dir = if self.is_bucket() { dir } else { "" };
        sub.set(field, format!("{parent}{dir}{name}").into());
        Self { sub, ..self.clone() }
    }

    /// The directory that holds the backups; `None` for other kinds of backend.
    pub(crate) fn directory(&self) -> Option<PathBuf> {
        let file = (self.kind == "file").then(|| folder::path(self.sub.clone()).ok())??;
        file.parent().map(Path::to_owned)
    }

    /// Whether `ssh` or `rclone` reaches the directory.
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self.kind.as_str(), "ssh" | "rclone")
    }

    pub(crate) fn is_bucket(&self) -> bool {
        matches!(self.kind.as_str(), "s3" | "gcs")
    }

    /// Whether the user has chosen an S3 storage class, such as `GLACIER`, whose objects cannot be
    /// read immediately.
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
