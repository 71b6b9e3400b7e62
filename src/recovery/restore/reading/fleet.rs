//! Finds all databases whose backups are below one directory or prefix, for `verify --all`, `restore --all`
//! and `backups --from`.
//!
//! The search reads only listings. It walks the directories level by level, and never lists a whole
//! bucket, because one append-only archive may have millions of files. A database is recognised by
//! any of its parts, so that one which has lost its catalogue or its archive is still reported:
//!
//! * its catalogue, `NAME.catalogue.json`;
//! * an archive's files in the directory `NAME.log` or `NAME.lists`;
//! * a backup with the default name.
//!
//! The listings also show when files last arrived, and some of the files that are lost.

use std::collections::{BTreeMap, BTreeSet};

use super::location::TargetLocation;
use super::store::{ALIVE, ArchiveError, ArchiveStore};
use crate::common::os;
use crate::common::util::stop::Stop;
use crate::common::util::target_url::NAME_DEFAULT;
use crate::recovery::backends::{
    BackendConfig, BackendKind, BackendPurpose, CATALOGUE, LOG, ListedFile, METADATA, PIN_PREFIX,
    StorageBackend, VERSIONS, series, versions,
};
use crate::recovery::restore::format::index::{LogRun, is_name};
use crate::recovery::restore::format::label::time_of;
use crate::recovery::restore::format::last_sign::PLAIN_BYTES_MAX;
use crate::recovery::restore::format::pin_name::PinName;

/// The number of directories that are listed at once. A bucket's client keeps ten connections open.
const LISTINGS_AT_ONCE: usize = 8;

/// Only root can read this directory of a disk, and it holds no backups.
const LOST_AND_FOUND: &str = "lost+found/";

/// A database, or a directory that cannot be listed and may hold some.
pub(crate) struct FoundDatabase {
    /// The directory, relative to the start of the search. It is empty or ends with a slash.
    pub(crate) dir: String,
    /// The configured name of the backups.
    pub(crate) name: String,
    pub(crate) location: TargetLocation,
    pub(crate) listed: Result<ListedDatabase, ArchiveError>,
}

/// What the listings show of a database. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListedDatabase {
    /// When the newest backup or log file was stored. A command lists no times.
    pub(crate) newest_at: Option<i64>,
    /// The later of that time and the time of the last sign of life.
    pub(crate) seen_at: Option<i64>,
    /// Why the newest state cannot be restored, if the listings show that.
    pub(crate) damage: Option<String>,
    pub(crate) has_backup: bool,
    /// Whether a sign of life is long enough to record a deletion.
    may_be_deleted: bool,
}

/// Returns the databases in and below the directory of `root`, sorted by path. They have the keys
/// of `root`. Fails if that directory itself cannot be listed.
pub(crate) fn find_databases(root: &TargetLocation) -> Result<Vec<FoundDatabase>, ArchiveError> {
    let search = Search { root, backend: open(&root.address)? };
    let (mut found, mut level) = search.visit("")?;
    while !level.is_empty() {
        let dirs = std::mem::take(&mut level);
        let collect = |dir: &String, visited: Result<(Vec<_>, Vec<_>), _>| {
            let (databases, subdirs) = visited.unwrap_or_else(|error| {
                (vec![search.found(dir, NAME_DEFAULT, Err(error))], vec![])
            });
            found.extend(databases);
            level.extend(subdirs);
            Ok::<(), ArchiveError>(())
        };
        os::for_each_parallel(&dirs, LISTINGS_AT_ONCE, |dir| search.visit(dir), collect)?;
    }
    found.sort_by(|a, b| (&a.dir, &a.name).cmp(&(&b.dir, &b.name)));
    Ok(found)
}

impl FoundDatabase {
    /// The path below the start of the search, without the default name of backups.
    pub(crate) fn path(&self) -> String {
        match self.dir.strip_suffix('/') {
            _ if self.name != NAME_DEFAULT => format!("{}{}", self.dir, self.name),
            dir => dir.unwrap_or(".").to_owned(),
        }
    }

    /// When `protect` found that the file was deleted, if it has not come back since.
    pub(crate) fn deleted_at(&self) -> Result<Option<i64>, ArchiveError> {
        if !self.listed.as_ref().is_ok_and(|listed| listed.may_be_deleted) {
            return Ok(None);
        }
        let sign =
            self.location.without_identity_files().store(&Stop::default())?.sign_of_life()?;
        Ok(sign.filter(|sign| sign.is_deletion).map(|sign| sign.time))
    }

    /// Whether the target is known not to have this pin.
    pub(crate) fn lacks_pin(&self, pin: &PinName) -> bool {
        open(&self.location.address).is_ok_and(|backend| pin.exists_at(&*backend) == Ok(false))
    }

    /// Whether the very first backup of this database is of a state after `time`.
    pub(crate) fn begins_after(&self, time: i64) -> bool {
        let catalogue = self.location.catalogue(&Stop::default()).unwrap_or_default();
        let all = catalogue.taken().chain(catalogue.taken_by_others());
        let logged = all.filter_map(|backup| {
            Some((backup.log.as_ref()?.start.applied_state.clock, backup.sequence))
        });
        logged.min().is_some_and(|(first, sequence)| first > time && sequence <= 1)
    }
}

/// Returns all files of a database, with its sign of life last. Returns `None` if it has a pin.
pub(crate) fn files_of_unpinned(store: &ArchiveStore) -> Result<Option<Vec<String>>, ArchiveError> {
    let backend = store.backend();
    let (name, mut files) = (backend.name(), Vec::new());
    for prefix in [String::new(), format!("{name}{LOG}/")] {
        files.extend(backend.list(&prefix)?.into_iter().flatten().map(|file| file.name));
    }
    files.retain(|file| file.contains(name) || file == METADATA);
    files.sort_by_key(|file| *file == store.path(ALIVE));
    Ok((!files.iter().any(|file| file.starts_with(PIN_PREFIX))).then_some(files))
}

fn open(address: &BackendConfig) -> Result<Box<dyn StorageBackend>, ArchiveError> {
    let opened = address.open(BackendPurpose::Archive, &Stop::default());
    opened.map_err(|error| ArchiveError::Usage(format!("cannot use the target: {error}")))
}

struct Search<'r> {
    root: &'r TargetLocation,
    /// Serves all directories, so that they share the connections to a bucket.
    backend: Box<dyn StorageBackend>,
}

impl Search<'_> {
    /// Returns the databases in `dir`, and its other subdirectories.
    fn visit(&self, dir: &str) -> Result<(Vec<FoundDatabase>, Vec<String>), ArchiveError> {
        let mut files = self.backend.list_with_dirs(dir)?.ok_or_else(|| {
            ArchiveError::Usage("the target cannot be listed: give sub a \"list\" command".into())
        })?;
        files.iter_mut().for_each(|file| file.name = file.name.split_off(dir.len()));
        let names = files.iter().map(|file| file.name.as_str());
        let mut subdirs: BTreeSet<&str> = names.filter(|name| name.ends_with('/')).collect();
        let mut found = Vec::new();
        for (name, is_certain) in candidates(&files) {
            let own = [LOG, VERSIONS].map(|suffix| format!("{name}{suffix}/"));
            let present = own.iter().filter(|subdir| subdirs.contains(subdir.as_str()));
            let present: Vec<_> = present.map(|subdir| format!("{dir}{subdir}")).collect();
            let listed = self.survey((dir, name), &files, &present, is_certain).transpose();
            if let Some(listed) = listed {
                found.push(self.found(dir, name, listed));
                subdirs.retain(|subdir| own.iter().all(|own| own != subdir));
            }
        }
        // A command has one flat list, in which directories are only parts of names.
        let is_flat = self.backend.kind() == BackendKind::Command;
        let subdirs = subdirs.into_iter().filter(|subdir| !is_flat && *subdir != LOST_AND_FOUND);
        Ok((found, subdirs.map(|subdir| format!("{dir}{subdir}")).collect()))
    }

    /// Lists the `subdirs` of a database's archive. `files` are those next to them. Returns `None`
    /// if they belong to another program, such as a directory `nginx.log`.
    fn survey(
        &self,
        (dir, name): (&str, &str),
        files: &[ListedFile],
        subdirs: &[String],
        is_certain: bool,
    ) -> Result<Option<ListedDatabase>, ArchiveError> {
        // A command recognises only the subdirectories of its configured name.
        let is_command = self.backend.kind() == BackendKind::Command;
        let own = is_command.then(|| open(&self.root.address.below(dir, name))).transpose()?;
        let backend = own.as_deref().unwrap_or(&*self.backend);
        let mut archive = Vec::new();
        for subdir in subdirs {
            archive.extend(series::list_ends(backend, subdir, "")?.unwrap_or_default());
        }
        let is_own = |file: &ListedFile| {
            log_file_of(file).is_some() || versions::is_list(without_version(file))
        };
        if !is_certain && !archive.iter().any(is_own) {
            return Ok(None);
        }
        let is_backup =
            |file: &&ListedFile| file.name == name || time_of(&file.name, name).is_some();
        let time =
            |file: &ListedFile| file.stored_at.or(time_of(&file.name, name).map(|(time, _)| time));
        let backup = files.iter().filter(is_backup).max_by_key(|file| time(file));
        let backup_at = backup.and_then(time);
        let log = archive.iter().filter(|file| log_file_of(file).is_some());
        let newest_at = log.clone().filter_map(|file| file.stored_at).max().max(backup_at);
        let signs = archive.iter().filter(|file| without_version(file) == ALIVE);
        let damage = match backup {
            None => Some("there is no backup".to_owned()),
            Some(file) if file.bytes == Some(0) => Some(format!("{} is empty", file.name)),
            Some(file) => lost_log_file(backend, &archive, file.stored_at)?
                .map(|path| format!("{} is missing", backend.locate(&path))),
        };
        Ok(Some(ListedDatabase {
            newest_at: newest_at.filter(|_| log.clone().all(|file| file.stored_at.is_some())),
            has_backup: backup.is_some(),
            may_be_deleted: signs
                .clone()
                .any(|file| file.bytes.is_none_or(|bytes| bytes > PLAIN_BYTES_MAX)),
            seen_at: signs.filter_map(|file| file.stored_at).max().max(newest_at),
            damage,
        }))
    }

    fn found(
        &self,
        dir: &str,
        name: &str,
        listed: Result<ListedDatabase, ArchiveError>,
    ) -> FoundDatabase {
        let address = self.root.address.below(dir, name);
        let location = TargetLocation { address, has_no_log: false, ..self.root.clone() };
        FoundDatabase { dir: dir.to_owned(), name: name.to_owned(), location, listed }
    }
}

/// Returns the names of the databases that a directory may hold, and whether each is certain.
fn candidates(files: &[ListedFile]) -> BTreeMap<&str, bool> {
    let mut names = BTreeMap::new();
    for ListedFile { name: file, .. } in files {
        let subdir = file.strip_suffix('/').unwrap_or_default();
        let is_default = time_of(file, NAME_DEFAULT).is_some();
        if let Some(name) = file.strip_suffix(CATALOGUE).or(is_default.then_some(NAME_DEFAULT)) {
            names.insert(name, true);
        } else if let Some(name) = subdir.strip_suffix(LOG).or(subdir.strip_suffix(VERSIONS)) {
            names.entry(name).or_insert(false);
        }
    }
    names.remove("");
    names
}

/// The last part of a file's path, without the number that a list has at an append-only target.
fn without_version(file: &ListedFile) -> &str {
    let name = file.name.rsplit('/').next().unwrap_or_default();
    let list = name.rsplit_once('.').filter(|(_, number)| number.parse::<u64>().is_ok());
    list.map_or(name, |(list, _)| list)
}

/// The path of a log file's run, and the file's number. `None` for any other file.
fn log_file_of(file: &ListedFile) -> Option<(&str, u32)> {
    let (run, number) = file.name.rsplit_once('-')?;
    let name = run.rsplit('/').next().filter(|name| is_name(name))?;
    // The name of a run begins with an entry, in 20 digits.
    name.split_once('-').filter(|(entry, _)| entry.len() == 20)?;
    Some((run, number.parse().ok()?))
}

/// Returns the path of a log file that is missing between two others of its run, if these were
/// stored after the newest backup, and no merged file has replaced it.
fn lost_log_file(
    backend: &dyn StorageBackend,
    archive: &[ListedFile],
    backup_at: Option<i64>,
) -> Result<Option<String>, ArchiveError> {
    let log: BTreeMap<_, _> =
        archive.iter().filter_map(|file| Some((log_file_of(file)?, file))).collect();
    for ((&(name, number), file), &(next_name, next)) in log.iter().zip(log.keys().skip(1)) {
        if name != next_name || next == number + 1 || file.stored_at <= backup_at {
            continue;
        }
        // Look again, because a long listing leaves files out, and a merge may have been running.
        let run = LogRun { name: name.to_owned(), files: 0..0 };
        let is_listed = |path: &String| {
            let files = backend.list_first(path, "", 1)?;
            Ok::<_, ArchiveError>(files.iter().flatten().any(|file| file.name == *path))
        };
        let path = run.file(number + 1);
        // Retention deletes the oldest files first, so the earlier file must still exist too.
        if !is_listed(&path)? && !is_listed(&run.merged_file(number + 1))? && is_listed(&file.name)?
        {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
