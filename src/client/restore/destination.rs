//! Finds the real path at which `restore -o FILE --replace` puts a file, and creates the
//! directories that have been lost with it.
//!
//! Every name comes from the caller's path, and never from the file's record. A missing directory is
//! created only if the recorded path has the same name at that level, because its owner and mode are
//! unknown otherwise. The directory of `--all` stands for the protected one, whatever its name.
//!
//! Root often restores into the directory of an application, which could make FILE a link
//! to any other file. A link that leaves the directory is therefore followed only to the recorded
//! path or, without a record, if it is not such a user's.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::access;
use crate::client::failure::Failure;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::advice::advice;
use crate::engine::export::stored_record::FilePlace;
use crate::replication::storage::copies;

/// The most symbolic links that the kernel follows in one path (`path_resolution(7)`).
const LINKS_MAX: usize = 40;

/// A file that was restored below a bare mount point would be outdated, and its disk would later
/// hide the application's writes.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is on a disk of /etc/fstab that is not mounted. Mount that disk. If it is lost, remove its \
     line from /etc/fstab",
    .0.display()
)]
pub(in crate::client) struct UnmountedDisk(PathBuf);

pub(in crate::client) struct RestoreDestination {
    /// The file's path without symbolic links, because its journals are next to that path.
    pub(in crate::client) path: PathBuf,
    /// The nearest of its directories that exists.
    pub(in crate::client) existing_dir: PathBuf,
    /// The owners of the links that lead to `path`, if it is not in the given directory.
    link_owners: Vec<u32>,
    /// How many of the innermost directories are at or below that of `--all`.
    own_dirs: usize,
}

impl RestoreDestination {
    /// Neither the file nor its directory has to exist.
    pub(in crate::client) fn resolve(name: &Path) -> Result<Self, Failure> {
        Self::follow_links(name).map_err(|error| Failure::unwritable(name, &error))
    }

    /// Like [`Self::resolve`] for a file of our own, which is never reached through a link of its name.
    pub(super) fn without_link(name: &Path) -> Result<Self, Failure> {
        let found = std::path::absolute(name).and_then(|path| Self::in_real_dir(&path));
        found.map_err(|error| Failure::unwritable(name, &error))
    }

    fn follow_links(name: &Path) -> io::Result<Self> {
        let mut found = Self::in_real_dir(&std::path::absolute(name)?)?;
        let (given, mut link_owners) = (found.path.clone(), Vec::new());
        while let Ok(target) = fs::read_link(&found.path) {
            if link_owners.len() == LINKS_MAX {
                return Err(rustix::io::Errno::LOOP.into());
            }
            link_owners.push(fs::symlink_metadata(&found.path)?.uid());
            found = Self::in_real_dir(&found.existing_dir.join(target))?;
        }
        link_owners.retain(|_| found.path.parent() != given.parent());
        Ok(Self { link_owners, ..found })
    }

    /// Resolves the links in the existing directories of the absolute `path`.
    fn in_real_dir(path: &Path) -> io::Result<Self> {
        let dir = path.ancestors().skip(1).find(|dir| fs::symlink_metadata(dir).is_ok());
        let dir = dir.ok_or(io::ErrorKind::IsADirectory)?;
        let (existing_dir, rest) = (fs::canonicalize(dir)?, path.strip_prefix(dir));
        let path = existing_dir.join(rest.expect("it is an ancestor"));
        Ok(Self { path, existing_dir, link_owners: Vec::new(), own_dirs: 0 })
    }

    pub(super) fn with_own_dirs(self, own_dirs: usize) -> Self {
        Self { own_dirs, ..self }
    }

    pub(in crate::client) fn check_disk(&self) -> Result<(), UnmountedDisk> {
        let is_missing = !fs::is_present(&self.path) && os::is_unmounted(&self.existing_dir);
        if is_missing { Err(UnmountedDisk(self.path.clone())) } else { Ok(()) }
    }

    /// Fails if a link leads to a place that the user may not have meant.
    pub(super) fn check_links(&self, place: Option<&FilePlace>) -> Result<(), Failure> {
        let owner = fs::metadata(&self.path).or_else(|_| fs::metadata(&self.existing_dir));
        let owner = owner.map_err(|error| Failure::unwritable(&self.path, &error))?.uid();
        let trusted = [0, rustix::process::geteuid().as_raw(), owner];
        let is_meant = |link: &u32| {
            place.map_or_else(|| trusted.contains(link), |place| place.is_at(&self.path))
        };
        if self.link_owners.iter().all(is_meant) {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "the file is a link that leads out of its directory, so nothing was restored. If you \
             mean the file that it leads to, name that: {}",
            advice!("-o {}", self.path.display())
        )))
    }

    /// Creates the missing directories in `temp_dir`, and then moves them into place, so that a
    /// crash cannot leave one with the wrong owner. Returns remarks for the user.
    pub(super) fn create_dirs(
        &self,
        place: Option<&FilePlace>,
        temp_dir: &Path,
    ) -> Result<Vec<String>, Failure> {
        let dir = os::parent_dir(&self.path);
        let missing: Vec<_> = dir.ancestors().take_while(|dir| *dir != self.existing_dir).collect();
        let Some(&top) = missing.last() else { return Ok(Vec::new()) };
        let below =
            |dir: &'_ Path| dir.strip_prefix(&self.existing_dir).map_or_default(Path::to_owned);
        let is_recorded = |place: &&FilePlace| {
            place.directories.len() >= missing.len()
                && os::parent_dir(Path::new(&place.path)).ends_with(below(dir))
        };
        if missing.len() > self.own_dirs && place.filter(is_recorded).is_none() {
            return Err(Failure::local_file(format!(
                "the directory {} does not exist: create it for the application's user",
                missing[self.own_dirs].display()
            )));
        }
        let staged = |dir| temp_dir.join("directories").join(below(dir));
        let create = || {
            fs::DirBuilder::new().mode(0o700).recursive(true).create(staged(dir))?;
            let mut remarks = Vec::new();
            for (dir, recorded) in
                missing.iter().zip(place.iter().flat_map(|place| &place.directories))
            {
                remarks.extend(access::restore_dir(&File::open(staged(dir))?, dir, recorded)?);
                copies::sync_folder_of(&staged(dir))?;
            }
            copies::rename_new(&staged(top), top).map(|()| remarks)
        };
        create().map_err(|error| Failure::unwritable(dir, &error))
    }
}
