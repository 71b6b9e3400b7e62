//! Identifies the disk that holds a backup directory.
//!
//! The path alone is not enough: the same path can be a different disk on each host, or after the
//! operator swaps disks. The disk's id is therefore a random name, stored in a file in the
//! directory. A directory on the same file system as the data directory gets no id automatically,
//! because it may be a mount point whose disk is not mounted.

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::common::disk::durable;
use crate::common::os::fs::{self, OpenOptions};
use crate::recovery::backends::BackendConfig;
use crate::replication::storage::copies;

/// The file in the backup directory that holds the disk's id.
const FILE: &str = ".quorlite-disk";

/// The most bytes read from the id file, because other users may write to the directory.
const ID_BYTES_MAX: u64 = 64;

/// The id file is readable by all, because nodes that share a disk may run as different users.
const MODE: u32 = 0o644;

/// The disk of a backup directory, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupDisk {
    pub(crate) id: Option<String>,
    /// Whether the data directory is on the same file system.
    pub(crate) has_data: bool,
}

impl BackupDisk {
    /// Reads the disk's identity. Returns `None` unless the target is a directory that exists.
    pub(crate) fn for_target(config: &BackendConfig, data_dir: &Path) -> Option<Self> {
        if config.kind != "file" {
            return None;
        }
        let dir = PathBuf::from(config.sub.clone().required_text("dir").ok()?);
        let has_data = fs::metadata(&dir).ok()?.dev() == fs::metadata(data_dir).ok()?.dev();
        Some(Self { id: Self::id(&dir), has_data })
    }

    pub(super) fn id(dir: &Path) -> Option<String> {
        let file = super::open(&dir.join(FILE));
        let id = file.and_then(|file| io::read_to_string(file.take(ID_BYTES_MAX)));
        id.ok().filter(|id| !id.is_empty())
    }

    /// Gives the disk of a directory an id, unless it has one. Failures are ignored, because
    /// backups work without an id.
    pub(crate) fn assign_id(dir: &Path) {
        let path = dir.join(FILE);
        match fs::symlink_metadata(&path) {
            // A power cut can leave the file empty.
            Ok(metadata) if metadata.len() == 0 => drop(fs::remove_file(&path)),
            Ok(_) => return,
            Err(_) => {}
        }
        let Ok(mut file) = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&path)
        else {
            return;
        };
        let written = file.write_all(crate::common::os::random_name().as_bytes());
        if let Err(error) = written
            .and_then(|()| durable::sync(&file, &path))
            .and_then(|()| copies::sync_folder_of(&path))
        {
            log::debug!("the disk gets its identity later: {error}");
            fs::remove_file(&path).ok();
        }
    }
}
