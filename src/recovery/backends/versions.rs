//! Emulates mutable files at an append-only backup target, where no file may be replaced.
//!
//! A few files at a target change over time: the catalogue of backups, and the archive's list of
//! timelines, indexes, settings and sign of life. This module calls them *lists*.
//! `VersionedBackend` wraps every backend. At an append-only target, it stores each change of a
//! list as a new numbered file, and reads return the version with the highest number:
//!
//! ```text
//! NAME.catalogue.json        NAME.lists/catalogue.0000000001
//! NAME.log/timelines         NAME.lists/timelines.0000000001
//! NAME.log/TIMELINE.index    NAME.lists/TIMELINE.index.0000000001
//! NAME.log/CLUSTER.settings  NAME.lists/CLUSTER.settings.0000000001
//! NAME.log/alive             NAME.lists/alive.0000000001
//! ```
//!
//! Reads always look for versions before the *plain* file (left column), so a reader need not know
//! whether the target is append-only. Version 1 of a list is never removed, so that a client that
//! cannot list files can still detect that the plain file is outdated.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::backend::{
    BackendError, BackendKind, BoxedReader, BucketLifecycle, CATALOGUE, FileMetadata, FileRole,
    LOG, ListedFile, PutRequest, StorageBackend, VERSIONS,
};
use super::series;
use crate::common::os::{self, SpaceSource};
use crate::common::util::compact_bytes::CompactBytes;

/// The versions of one list, by their numbers.
type Versions = BTreeMap<u64, ListedFile>;

pub(super) struct VersionedBackend {
    backend: Box<dyn StorageBackend>,
    is_append_only: bool,
    /// If set, versions stored after this time, in milliseconds since 1970, are ignored.
    as_of: Option<i64>,
    /// Set once the backend has turned out to allow no listing and to have no version 1 of a list.
    /// Only plain files are used then.
    is_plain: AtomicBool,
    /// The highest version that was last seen under each prefix.
    highest: Mutex<BTreeMap<String, u64>>,
}

impl VersionedBackend {
    pub(super) fn new(
        backend: Box<dyn StorageBackend>,
        is_append_only: bool,
        as_of: Option<i64>,
    ) -> Self {
        Self {
            backend,
            is_append_only,
            as_of,
            is_plain: AtomicBool::new(false),
            highest: Mutex::default(),
        }
    }

    /// The common prefix of the names of a file's versions; `None` unless the file is a list.
    fn prefix(&self, name: &str) -> Option<String> {
        let list = list_name(&*self.backend, name)?;
        Some(format!("{}{list}.", directory(&*self.backend)))
    }

    fn all_versions(&self, prefix: &str) -> Result<Versions, BackendError> {
        self.versions(prefix, self.backend.list(prefix))
    }

    /// Lists a subset of the versions that includes the current one.
    fn last_versions(&self, prefix: &str) -> Result<Versions, BackendError> {
        if self.as_of.is_some() {
            return self.all_versions(prefix);
        }
        let list =
            |after: &str| self.versions(prefix, series::list_ends(&*self.backend, prefix, after));
        let known = os::lock(&self.highest).remove(prefix);
        let since = known.map(|known| list(&numbered(prefix, known.saturating_sub(1))));
        // The known version is listed again, because it may have been lost.
        let versions = match since.transpose()? {
            Some(versions) if !versions.is_empty() => versions,
            _ => list("")?,
        };
        if let Some(highest) = versions.keys().next_back() {
            os::lock(&self.highest).insert(prefix.to_owned(), *highest);
        }
        Ok(versions)
    }

    /// Indexes the versions in a listing by their numbers. If the backend does not allow listing,
    /// returns no versions, or fails if the target is append-only or is known to have versions.
    fn versions(
        &self,
        prefix: &str,
        listing: Result<Option<Vec<ListedFile>>, BackendError>,
    ) -> Result<Versions, BackendError> {
        let reason = match listing {
            Ok(Some(files)) => {
                let number = |file: &ListedFile| file.name.strip_prefix(prefix)?.parse().ok();
                return Ok(files
                    .into_iter()
                    .filter_map(|file| Some((number(&file)?, file)))
                    .collect());
            }
            Ok(None) => "sub has no \"list\" command".to_owned(),
            Err(error @ BackendError::Temporary(_)) => return Err(error),
            Err(error) => error.to_string(),
        };
        // If versions exist, the plain file is outdated and must not be used. Version 1 is always
        // kept for this check.
        let has_versions = || self.backend.stat(&numbered(prefix, 1)).is_ok();
        if self.is_append_only || !self.is_plain.load(Ordering::Relaxed) && has_versions() {
            return Err(BackendError::Permanent(format!(
                "{} is append-only, and cannot be used without listing its files: {reason}",
                self.describe()
            )));
        }
        self.is_plain.store(true, Ordering::Relaxed);
        Ok(BTreeMap::new())
    }

    /// Calls `get` on the current version of a file. If that version has just been superseded and
    /// removed, tries once more with the new current version.
    fn fetch<T>(
        &self,
        name: &str,
        get: impl Fn(&str) -> Result<T, BackendError>,
    ) -> Result<T, BackendError> {
        let current = self.current(name)?;
        match get(&current) {
            Err(BackendError::Missing(_)) if current != name => get(&self.current(name)?),
            result => result,
        }
    }

    /// The name under which the current content of a file is stored.
    fn current(&self, name: &str) -> Result<String, BackendError> {
        let Some(prefix) = self.prefix(name) else { return Ok(name.to_owned()) };
        let mut versions = self.last_versions(&prefix)?.into_values();
        let newest = versions.rfind(|file| existed_at(file, self.as_of));
        Ok(newest.map_or_else(|| name.to_owned(), |file| file.name))
    }
}

/// The short name of a file, if it is one of the lists that change over time.
pub(crate) fn list_name<'n>(backend: &dyn StorageBackend, name: &'n str) -> Option<&'n str> {
    match name.strip_prefix(backend.name())? {
        CATALOGUE => Some("catalogue"),
        rest => rest.strip_prefix(LOG)?.strip_prefix('/').filter(|name| is_list(name)),
    }
}

/// Whether a file with this name in the archive's directory is a list.
pub(crate) fn is_list(name: &str) -> bool {
    ["timelines", "alive"].contains(&name)
        || name.ends_with(".index")
        || name.ends_with(".settings")
}

/// The directory that holds the versions of all lists, with a trailing slash.
pub(crate) fn directory(backend: &dyn StorageBackend) -> String {
    format!("{}{VERSIONS}/", backend.name())
}

fn numbered(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:010}")
}

/// Whether `file` had been stored by `time`. It is always true if `time` is `None`.
fn existed_at(file: &ListedFile, time: Option<i64>) -> bool {
    time.is_none_or(|time| file.stored_at.is_some_and(|stored_at| stored_at <= time))
}

/// Whether the lists at this backend have versions.
pub(crate) fn has_versions(backend: &dyn StorageBackend) -> bool {
    backend
        .list_first(&directory(backend), "", 1)
        .is_ok_and(|files| files.is_some_and(|files| !files.is_empty()))
}

/// The paths of all numbered versions of the list `name`.
pub(crate) fn paths_of(
    backend: &dyn StorageBackend,
    name: &str,
) -> Result<Vec<String>, BackendError> {
    if !has_versions(backend) {
        return Ok(Vec::new());
    }
    let files = backend.list(&format!("{}{name}.", directory(backend)))?;
    Ok(files.into_iter().flatten().map(|file| file.name).collect())
}

/// Returns the names of the versions and plain files that had been superseded by the time `as_of`,
/// except for version 1 of each list.
pub(crate) fn outdated(
    backend: &dyn StorageBackend,
    as_of: Option<i64>,
) -> Result<Vec<String>, BackendError> {
    let (dir, base_name) = (directory(backend), backend.name());
    let mut lists = BTreeMap::<_, BTreeMap<u64, _>>::new();
    let files = backend.list(&dir)?.unwrap_or_default();
    for file in files.iter().filter(|file| existed_at(file, as_of)) {
        if let Some((list, number)) = file.name[dir.len()..].rsplit_once('.')
            && let Ok(number) = number.parse()
        {
            lists.entry(list).or_default().insert(number, file.name.clone());
        }
    }
    let mut names = Vec::new();
    for (list, mut versions) in lists {
        let plain = match list {
            "catalogue" => format!("{base_name}{CATALOGUE}"),
            _ => format!("{base_name}{LOG}/{list}"),
        };
        if backend.list(&plain)?.into_iter().flatten().any(|file| file.name == plain) {
            names.push(plain);
        }
        versions.pop_last();
        versions.remove(&1);
        names.extend(versions.into_values());
    }
    Ok(names)
}

impl StorageBackend for VersionedBackend {
    fn kind(&self) -> BackendKind {
        self.backend.kind()
    }

    fn name(&self) -> &str {
        self.backend.name()
    }

    fn locate(&self, name: &str) -> String {
        self.backend.locate(name)
    }

    fn describe(&self) -> String {
        self.backend.describe()
    }

    fn endpoint(&self) -> Option<&str> {
        self.backend.endpoint()
    }

    fn can_remove(&self) -> bool {
        !self.is_append_only && self.backend.can_remove()
    }

    fn reclaim_space(&self, space: &SpaceSource, needed: u64) {
        self.backend.reclaim_space(space, needed);
    }

    fn free_bytes(&self) -> Option<u64> {
        self.backend.free_bytes()
    }

    fn probe(&self) -> Result<(), BackendError> {
        self.backend.probe()
    }

    fn check(&self) -> Result<(), BackendError> {
        self.backend.check()
    }

    fn reports_versions(&self) -> bool {
        self.backend.reports_versions()
    }

    fn lists_at_once(&self) -> bool {
        self.backend.lists_at_once()
    }

    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        self.backend.stat(&self.current(name)?)
    }

    fn version(&self, name: &str) -> Result<Option<String>, BackendError> {
        self.backend.version(name)
    }

    fn digest(&self, name: &str) -> Result<Option<String>, BackendError> {
        self.backend.digest(name)
    }

    fn lifecycle(&self, backup: &str, bytes: u64) -> Result<BucketLifecycle, BackendError> {
        self.backend.lifecycle(backup, bytes)
    }

    fn expiry_days(&self, name: &str, bytes: u64) -> Result<Option<u64>, BackendError> {
        self.backend.expiry_days(name, bytes)
    }

    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        self.fetch(name, |name| self.backend.get(name))
    }

    fn read_compact(&self, name: &str) -> Result<CompactBytes, BackendError> {
        self.fetch(name, |name| self.backend.read_compact(name))
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        self.backend.list(prefix)
    }

    fn list_with_dirs(&self, dir: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        self.backend.list_with_dirs(dir)
    }

    fn list_first(
        &self,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Option<Vec<ListedFile>>, BackendError> {
        self.backend.list_first(prefix, after, count)
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        let PutRequest { name, content, source, may_replace } = put;
        let Some(prefix) = self.prefix(name) else {
            let is_new = self.is_append_only && matches!(content, FileRole::Log);
            let content = if is_new { FileRole::Appended } else { content };
            return self.backend.put(PutRequest { name, content, source, may_replace });
        };
        let older = if self.can_remove() {
            self.all_versions(&prefix)?
        } else {
            self.last_versions(&prefix)?
        };
        if older.is_empty() && !self.is_append_only {
            return self.backend.put(PutRequest { name, content, source, may_replace });
        }
        let next = numbered(&prefix, older.keys().last().map_or(1, |last| last.saturating_add(1)));
        self.backend.put(PutRequest {
            name: &next,
            content: FileRole::Appended,
            source,
            may_replace,
        })?;
        if self.can_remove() {
            let mut stale = vec![name.to_owned()];
            // Version 1 is never removed.
            stale.extend(older.range(2..).map(|(_, file)| file.name.clone()));
            let removed = self.backend.remove_all(&stale);
            removed.unwrap_or_else(|error| log::debug!("an old version of a list stays: {error}"));
        }
        Ok(())
    }

    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        // Nothing needs preserving, because writing the next version does not overwrite this one.
        if self.prefix(name).is_some() && (self.is_append_only || self.current(name)? != name) {
            return Ok(());
        }
        self.backend.set_aside(name, kept_as)
    }

    fn discard(&self, name: &str) -> Result<(), BackendError> {
        self.backend.discard(name)
    }

    fn discard_abandoned(&self) -> Result<(), BackendError> {
        self.backend.discard_abandoned()
    }

    fn remove_all(&self, names: &[String]) -> Result<(), BackendError> {
        if self.is_append_only {
            return names.iter().try_for_each(|name| self.remove(name));
        }
        self.backend.remove_all(names)
    }

    fn remove(&self, name: &str) -> Result<(), BackendError> {
        if !self.is_append_only {
            return self.backend.remove(name);
        }
        match super::optional(self.backend.stat(name))? {
            Some(_) => Err(BackendError::Permanent(format!("{} is append-only", self.describe()))),
            None => Ok(()),
        }
    }
}
