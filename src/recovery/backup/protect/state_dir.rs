//! Chooses and locks the state directory of a root.
//!
//! A file has one lineage for all its targets, even if separate runs of `protect` store them. A run
//! therefore uses the state that has served one of its targets, or else adopts another state of the
//! same root. Only if all of those are in use does it begin a new one, named after its first target.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::error::ProtectError;
use super::known_file::KnownFile;
use super::options::{RootOptions, Superseding};
use crate::common::disk::durable;
use crate::common::disk::lock::{DirectoryLock, LockError};
use crate::common::os::{self, MountTable, fs};
use crate::recovery::backup::shared::destination;
use crate::recovery::restore::format::sidecar;

/// The state directory holds changed pages, so it is as sensitive as the database.
const STATE_MODE: u32 = 0o700;

const RECORD: &str = "root.json";

/// The most symbolic links that the kernel follows in one path (`path_resolution(7)`).
const LINKS_MAX: usize = 40;

/// What a state directory has been used for. Release 0.8.0 has not recorded this.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct RootRecord {
    path: String,
    /// The ids of the targets.
    targets: BTreeSet<String>,
    /// The options of the process that has locked it last.
    #[serde(default)]
    coverage: Coverage,
    /// The mount point of the root's disk, unless that has the state too. The `prepare` script of the
    /// service also reads it.
    mount: Option<String>,
}

/// Which files a process stores, and where.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Coverage {
    targets: BTreeSet<String>,
    excluded: BTreeSet<String>,
}

impl Coverage {
    fn new(root: &RootOptions, ids: &[String]) -> Self {
        let [targets, excluded] = [ids, &root.excluded].map(|all| all.iter().cloned().collect());
        Self { targets, excluded }
    }

    fn includes(&self, other: &Self) -> bool {
        self.targets.is_superset(&other.targets) && self.excluded.is_subset(&other.excluded)
    }
}

pub(super) struct StateDir {
    pub(super) dir: PathBuf,
    lock: DirectoryLock,
}

/// The directory that holds the state directories of a root, unless the user has chosen another.
pub(crate) fn default_parent(root: &Path, is_directory: bool) -> PathBuf {
    let name = root.file_name().unwrap_or_default().to_string_lossy();
    if is_directory {
        root.join(".quorlite-state")
    } else {
        root.with_file_name(format!(".{name}.quorlite"))
    }
}

/// The mount point of the canonical `path`, which need not exist.
pub(super) fn mount_of(path: &Path) -> Option<String> {
    MountTable::read().mount_point(path).map(|point| point.to_string_lossy().into_owned())
}

/// The canonical path of the data at `path`, even if that is a link to a disk that is not mounted.
fn behind_links(path: &Path) -> PathBuf {
    let follow = |link: &PathBuf| fs::read_link(link).ok().map(|to| os::parent_dir(link).join(to));
    let last = std::iter::successors(Some(path.to_owned()), follow).take(LINKS_MAX).last();
    destination::real_path(last.as_deref().unwrap_or(path))
}

/// Fails if `path` was on the disk at `known`, and that disk is gone. The record is in `record`.
pub(super) fn check_mounted(
    path: &Path,
    known: Option<&str>,
    record: &Path,
) -> Result<(), ProtectError> {
    let has_left =
        |(known, now): &(&str, String)| known != now && Path::new(known).starts_with(now);
    let (name, record) = (path.display(), record.display());
    if let Some((known, _)) = known.zip(mount_of(path)).filter(has_left) {
        return Err(ProtectError::Place(format!(
            "{name} is on a disk at {known}, which is not mounted. Mount that disk. If it is gone for \
             good, stop protect and remove {record}"
        )));
    }
    Ok(())
}

/// Fails if a state elsewhere records a missing disk for the root, whose canonical path is `path`.
pub(crate) fn check_recorded_disk(root: &RootOptions, path: &Path) -> Result<(), ProtectError> {
    let states = root.state.iter().flat_map(fs::read_dir).flatten().flatten();
    states.map(|entry| entry.path()).try_for_each(|dir| {
        let record = read_record(&dir);
        let known = record.mount.as_deref().filter(|_| behind_links(record.path.as_ref()) == path);
        check_mounted(path, known, &dir.join(RECORD))
    })
}

/// What the state of a directory knows about the databases that belong in it.
#[derive(PartialEq, Eq)]
pub(crate) enum Completeness {
    /// None is missing, or a running process looks after them.
    Complete,
    Incomplete,
    /// There is no state.
    Unknown,
}

impl Completeness {
    /// Fails if a missing database is on a disk that is not mounted.
    pub(crate) fn read(root: &RootOptions) -> Result<Self, ProtectError> {
        let parent = root.state.clone().unwrap_or_else(|| default_parent(&root.path, true));
        let path = fs::canonicalize(&root.path).unwrap_or_default();
        let mut states =
            fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
        let Some(dir) = states.find(|dir| Path::new(&read_record(dir).path) == path) else {
            return Ok(Self::Unknown);
        };
        let is_lost = |known: &KnownFile| {
            let file = path.join(&known.name);
            known.deleted_at.is_none() && (!fs::is_present(&file) || sidecar::is_at(&file))
        };
        let lost = Vec::from_iter(KnownFile::all(&dir).filter(is_lost));
        for KnownFile { name, mount, .. } in &lost {
            check_mounted(&path.join(name), mount.as_deref(), &KnownFile::dir(&dir, name))?;
        }
        Ok(if !lost.is_empty() && StateDir::take(dir).is_ok() {
            Self::Incomplete
        } else {
            Self::Complete
        })
    }
}

/// Creates a directory of the state, but not its parent.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(STATE_MODE).create(dir) {
        Err(_) if fs::is_dir(dir) => Ok(()),
        Ok(()) => durable::sync_folder_of(dir),
        Err(error) => {
            let text = "choose another state directory with --state";
            Err(io::Error::new(
                error.kind(),
                format!("cannot create {}: {error}; {text}", dir.display()),
            ))
        }
    }
}

fn read_record(dir: &Path) -> RootRecord {
    let bytes = fs::read(dir.join(RECORD)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

impl StateDir {
    /// `path` is the root's canonical path, and `ids` are those of its targets.
    pub(super) fn lock(
        root: &RootOptions,
        path: &Path,
        ids: &[String],
    ) -> Result<Self, ProtectError> {
        let default = || default_parent(&root.path, root.is_directory);
        let parent = std::path::absolute(root.state.clone().unwrap_or_else(default))?;
        create(&parent)?;
        let (state, name) =
            (Self::choose(root, &parent, path, ids)?, path.to_string_lossy().into_owned());
        let (known, record_path) = (read_record(&state.dir), state.dir.join(RECORD));
        check_same_root(root, &known, path)?;
        let data = behind_links(path);
        check_mounted(&data, known.mount.as_deref().filter(|_| known.path == name), &record_path)?;
        let targets = known.targets.iter().chain(ids).cloned().collect();
        // A record on the same disk would vanish with it, and a container may mount both elsewhere.
        let mount = mount_of(if root.is_directory { &data } else { os::parent_dir(&data) })
            .filter(|mount| mount_of(&destination::real_path(&state.dir)).as_ref() != Some(mount));
        let record = RootRecord { path: name, targets, coverage: Coverage::new(root, ids), mount };
        if record != known {
            durable::replace(&record_path, json!(record).to_string().as_bytes())?;
        }
        Ok(state)
    }

    fn choose(
        root: &RootOptions,
        parent: &Path,
        path: &Path,
        ids: &[String],
    ) -> Result<Self, ProtectError> {
        let entries = fs::read_dir(parent).map_err(|error| durable::at(parent, &error))?;
        let mut states = Vec::from_iter(
            entries.flatten().map(|entry| (entry.path(), read_record(&entry.path()))),
        );
        states.sort_by(|a, b| a.0.cmp(&b.0));
        let has_served = |id: &String| {
            states.iter().find(|(dir, record)| dir.ends_with(id) || record.targets.contains(id))
        };
        let own = ids.iter().find_map(has_served).map(|(dir, _)| dir.clone());
        if own.is_none() {
            let mut others = states.iter().filter(|(_, record)| Path::new(&record.path) == path);
            if let Some(adopted) = others.find_map(|(dir, _)| Self::take(dir.clone()).ok()) {
                return Ok(adopted);
            }
        }
        let dir = own.unwrap_or_else(|| parent.join(&ids[0]));
        create(&dir)?;
        Self::take(dir.clone()).or_else(|error| {
            let LockError::Held { .. } = error else { return Err(io::Error::other(error).into()) };
            let known = read_record(&dir);
            check_same_root(root, &known, path)?;
            Err(ProtectError::InUse {
                root: root.path.display().to_string(),
                holder: error.to_string(),
                is_covered: known.coverage.includes(&Coverage::new(root, ids)),
            })
        })
    }

    fn take(dir: PathBuf) -> Result<Self, LockError> {
        DirectoryLock::take_unwatched(&dir).map(|lock| Self { dir, lock })
    }

    /// Whether the directory has been deleted, moved or hidden since it was locked.
    pub(super) fn is_gone(&self) -> bool {
        self.lock.is_gone_from(&self.dir)
    }

    /// Fails if the disk of a root that is a directory is not mounted.
    pub(super) fn check_disk(&self, path: &Path) -> Result<(), ProtectError> {
        check_mounted(path, read_record(&self.dir).mount.as_deref(), &self.dir.join(RECORD))
    }
}

/// Fails if one `--state` and one target are used for two files that both exist.
fn check_same_root(
    root: &RootOptions,
    known: &RootRecord,
    path: &Path,
) -> Result<(), ProtectError> {
    let other = Path::new(&known.path);
    let is_declared = matches!(root.superseding, Superseding::All);
    if root.state.is_some() && other != path && fs::is_present(other) && !is_declared {
        return Err(two_roots(
            other,
            path,
            ". If the first one is no longer used, add --supersede",
        ));
    }
    Ok(())
}

pub(super) fn two_roots(first: &Path, second: &Path, more: &str) -> ProtectError {
    let [first, second] = [first, second].map(|path| path.display());
    ProtectError::Usage(format!(
        "{first} and {second} have the same target, which can hold only one of them. Give each its \
         own URL, or protect their directory{more}"
    ))
}

/// The canonical path of a root. A file, or the target of its link, may have yet to appear.
pub(super) fn real_path(root: &RootOptions) -> Result<PathBuf, ProtectError> {
    let name = root.path.display();
    if root.is_directory {
        let found = fs::canonicalize(&root.path)
            .ok()
            .filter(|dir| fs::is_dir(dir) && !os::is_unmounted(dir));
        return found.ok_or_else(|| {
            ProtectError::Place(format!(
                "{name} is missing, or its disk is not mounted. Mount that disk. If the directory is \
                 lost, get it back with `{}`", root.restore_all_advice()
            ))
        });
    }
    let dir = fs::canonicalize(os::parent_dir(&root.path)).map_err(|_| {
        ProtectError::Usage(format!(
            "the directory of {name} does not exist: create it for the application's user"
        ))
    })?;
    Ok(dir.join(root.path.file_name().unwrap_or_default()))
}
