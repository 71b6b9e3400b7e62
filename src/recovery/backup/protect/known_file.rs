//! The record of a file that was found in a directory, by which a later start knows of it.
//!
//! Each such file has a subdirectory of `files` in the root's state directory. It is named by a hash,
//! because the file's path may be too long for a name.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::state_dir;
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::recovery::backup::shared::destination::short_hash;

const FILES: &str = "files";
const RECORD: &str = "file.json";

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct KnownFile {
    /// The path below the root.
    pub(super) name: String,
    /// The mount point of the file's disk.
    pub(super) mount: Option<String>,
    /// Whether the file has had a backup since it appeared.
    pub(super) is_stored: bool,
    /// When the file was found to be deleted, once all targets have been told.
    pub(super) deleted_at: Option<i64>,
}

impl KnownFile {
    pub(super) fn dir(state: &Path, name: &str) -> PathBuf {
        state.join(FILES).join(short_hash(name))
    }

    pub(super) fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(RECORD)).ok()?).ok()
    }

    /// The files that a root's state directory knows of.
    pub(super) fn all(state: &Path) -> impl Iterator<Item = Self> + use<> {
        let dirs = fs::read_dir(state.join(FILES)).into_iter().flatten().flatten();
        dirs.filter_map(|dir| Self::read(&dir.path()))
    }

    /// Creates `dir` if necessary.
    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        if Self::read(dir).as_ref() == Some(self) {
            return Ok(());
        }
        dir.parent().into_iter().chain([dir]).try_for_each(state_dir::create)?;
        durable::replace(&dir.join(RECORD), json!(self).to_string().as_bytes())
    }
}
