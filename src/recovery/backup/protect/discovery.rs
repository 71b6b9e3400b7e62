//! Finds the SQLite files below a directory, now and as they appear.
//!
//! A file is recognised by its header. Events name the paths to examine again. If they cannot be had
//! for every directory, the whole tree is searched again and again instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use glob::{MatchOptions, Pattern};

use super::destination::read_specs;
use super::error::ProtectError;
use super::notice::Notice;
use super::options::RootOptions;
use super::schedule::SCAN_SHARE;
use crate::common::os::events::{self, EventHandler, Subscription, WatchFlags};
use crate::common::os::fs::{self, File};
use crate::common::os::{self, MountTable};
use crate::engine::files::own_names::is_own;
use crate::recovery::backup::shared::destination::real_path;

const MAGIC: &[u8; 16] = b"SQLite format 3\0";

/// Each page size is a multiple of this.
const PAGE_BYTES_MIN: u64 = 512;

/// Beyond this many changed paths, the whole tree is searched instead.
const CHANGED_MAX: usize = 10_000;

/// The pause between two searches while the events are complete.
const SEARCH_EVERY: Duration = Duration::from_hours(1);

pub(super) struct Discovery {
    path: PathBuf,
    /// The pause between two searches while events may be missing. `None` if none follows the first.
    retry_pause: Option<Duration>,
    excluded: Vec<Pattern>,
    /// The state directory and the directory targets, which may be below the root.
    own_dirs: Vec<PathBuf>,
    notices: Sender<Notice>,
    /// The directories, and the files that are too short to have a header yet.
    watched: BTreeMap<PathBuf, Subscription>,
    changed: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// Why events may be missing.
    blindness: Option<String>,
    mounts: Vec<String>,
    /// The end of the last search, and how long it took.
    searched: Option<(Instant, Duration)>,
    /// What may hide a database, by path.
    pub(super) problems: BTreeMap<PathBuf, String>,
}

pub(super) fn parse_patterns(patterns: &[String]) -> Result<Vec<Pattern>, ProtectError> {
    let parse = |text: &String| {
        Pattern::new(text.trim_prefix("./").trim_end_matches('/'))
            .map_err(|error| ProtectError::Usage(format!("cannot exclude {text}: {}", error.msg)))
    };
    patterns.iter().map(parse).collect()
}

/// A pattern without a slash applies to each name, and any other to the path below the root. One
/// that begins with a slash applies to the whole path.
fn is_match(pattern: &Pattern, below: &Path, whole: &Path) -> bool {
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    let matches = |path: &Path| pattern.matches_path_with(path, options);
    match pattern.as_str().find('/') {
        None => below.iter().map(Path::new).any(matches),
        Some(0) => whole.ancestors().any(matches),
        Some(_) => below.ancestors().any(matches),
    }
}

/// Whether a directory holds a database that would be protected.
pub(crate) fn has_database(root: &RootOptions) -> Result<bool, ProtectError> {
    let Ok(path) = fs::canonicalize(&root.path) else { return Ok(false) };
    let mut discovery = Discovery::new(root, path, None, crossbeam_channel::unbounded().0)?;
    Ok(!discovery.find(true).is_empty())
}

impl Discovery {
    /// `path` is the canonical path of the root.
    pub(super) fn new(
        root: &RootOptions,
        path: PathBuf,
        retry_pause: Option<Duration>,
        notices: Sender<Notice>,
    ) -> Result<Self, ProtectError> {
        let targets =
            read_specs(root)?.into_iter().filter_map(|(_, spec)| spec.location.address.directory());
        let (own_dirs, mounts) = (targets.chain(root.state.clone()), MountTable::read());
        Ok(Self {
            excluded: parse_patterns(&root.excluded)?,
            // Resolving a path on a network share may hang.
            own_dirs: own_dirs
                .map(|dir| mounts.resolve_up_to_blocking(&dir).unwrap_or_else(|| real_path(&dir)))
                .collect(),
            path,
            retry_pause,
            notices,
            watched: BTreeMap::new(),
            changed: Arc::default(),
            blindness: None,
            mounts: Vec::new(),
            searched: None,
            problems: BTreeMap::new(),
        })
    }

    pub(super) fn is_left_out(&self, path: &Path) -> bool {
        let below = path.strip_prefix(&self.path).unwrap_or(path);
        self.excluded.iter().any(|pattern| is_match(pattern, below, path))
            || self.own_dirs.iter().any(|dir| dir == path && *dir != self.path)
            || path != self.path && (path.ends_with("lost+found") || is_own(path))
    }

    /// Returns whether a disk has been mounted or unmounted below the root since the last call.
    pub(super) fn has_new_mounts(&mut self) -> bool {
        let mounts = MountTable::read().ids_below(&self.path);
        let has_changed = std::mem::replace(&mut self.mounts, mounts) != self.mounts;
        self.searched.take_if(|_| has_changed);
        has_changed
    }

    pub(super) fn examine_later(&self, path: &Path) {
        os::lock(&self.changed).insert(path.to_owned());
        self.notices.send(Notice::Changed).ok();
    }

    /// Returns the names of the databases that may be new or have changed. `is_thorough` demands all
    /// that exist now.
    pub(super) fn find(&mut self, is_thorough: bool) -> BTreeSet<String> {
        events::catch_up();
        let (changed, mut found) = (std::mem::take(&mut *os::lock(&self.changed)), BTreeSet::new());
        let is_due = self.searched.is_none_or(|(at, took)| match self.blindness {
            Some(_) => {
                is_thorough
                    || os::since(at) >= self.retry_pause.unwrap_or_default().max(took * SCAN_SHARE)
            }
            None => os::since(at) >= SEARCH_EVERY,
        });
        if is_due || changed.contains(&self.path) {
            let (began, was_blind) = (os::now(), self.blindness.take().is_some());
            self.visit(self.path.clone(), &mut found);
            self.searched = Some((os::now(), os::since(began)));
            if let Some(reason) = self.blindness.as_ref().filter(|_| !was_blind) {
                log::info!(
                    "{} is searched repeatedly for new files: {reason}",
                    self.path.display()
                );
            }
        } else {
            let retried = Vec::from_iter(self.problems.keys().cloned());
            changed.into_iter().chain(retried).for_each(|path| self.visit(path, &mut found));
        }
        found
    }

    /// Examines `start` and everything below it.
    fn visit(&mut self, start: PathBuf, found: &mut BTreeSet<String>) {
        let below = self.watched.range(start.clone()..).map(|(path, _)| path);
        let below = Vec::from_iter(below.take_while(|path| path.starts_with(&start)).cloned());
        // These stay until their replacements exist, so that no event is lost in between.
        let _outdated = Vec::from_iter(below.iter().filter_map(|path| self.watched.remove(path)));
        self.problems.retain(|path, _| !path.starts_with(&start));
        let mut pending = vec![start];
        while let Some(path) = pending.pop() {
            match self.examine(&path, &mut pending) {
                Ok(true) => self.add(&path, found),
                Err(error)
                    if !matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) =>
                {
                    let text = format!(
                        "{} cannot be read ({error}), and may hold data. Give this user access, or \
                         leave it out with --exclude",
                        path.display()
                    );
                    self.problems.insert(path, text);
                }
                Ok(false) | Err(_) => {}
            }
        }
    }

    fn add(&mut self, path: &Path, found: &mut BTreeSet<String>) {
        let name = path.strip_prefix(&self.path).ok().and_then(Path::to_str);
        if let Some(name) = name.filter(|name| !name.contains(char::is_control)) {
            found.insert(name.to_owned());
        } else {
            let text = "has a name that is not UTF-8, or has control characters: rename it";
            self.problems.insert(path.to_owned(), format!("{path:?} {text}"));
        }
    }

    /// Returns whether `path` is a database. The entries of a directory are added to `pending`.
    fn examine(&mut self, path: &Path, pending: &mut Vec<PathBuf>) -> io::Result<bool> {
        let metadata = fs::symlink_metadata(path)?;
        if !(metadata.is_dir() || metadata.is_file()) || self.is_left_out(path) {
            return Ok(false);
        }
        if metadata.is_dir() {
            let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
            self.watch(path, names | WatchFlags::CLOSE_WRITE | WatchFlags::ONLYDIR);
            for entry in fs::read_dir(path)? {
                pending.push(entry?.path());
            }
            return Ok(false);
        }
        if metadata.len() < MAGIC.len() as u64 {
            self.watch(path, WatchFlags::MODIFY);
        }
        let mut start = Vec::new();
        match File::options()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(path)
        {
            Ok(file) => {
                file.take(MAGIC.len() as u64).read_to_end(&mut start).map(|_| start == MAGIC)
            }
            Err(error) if metadata.len() > 0 && metadata.len() % PAGE_BYTES_MIN == 0 => Err(error),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn watch(&mut self, path: &Path, flags: WatchFlags) {
        if self.retry_pause.is_none() {
            return;
        }
        let (own, root) = (path.to_owned(), self.path.clone());
        let (changed, notices) = (Arc::clone(&self.changed), self.notices.clone());
        let handler: EventHandler = Arc::new(move |event| {
            let mut changed = os::lock(&changed);
            if changed.is_empty() {
                notices.send(Notice::Changed).ok();
            }
            if changed.len() >= CHANGED_MAX
                || event.flags.contains(events::ReadFlags::QUEUE_OVERFLOW)
            {
                changed.insert(root.clone());
                return;
            }
            // The first transaction of a database may write its header last.
            let name = event.name.to_str().and_then(|name| name.strip_suffix("-journal"));
            let name = name.map_or(event.name, AsRef::as_ref);
            changed.insert(if name.is_empty() { own.clone() } else { own.join(name) });
        });
        let flags = flags | WatchFlags::DONT_FOLLOW;
        match events::check_local(path)
            .and_then(|()| events::subscribe(path, None, flags, &handler))
        {
            Ok(subscription) => drop(self.watched.insert(path.to_owned(), subscription)),
            // The read that follows reports these, if they matter.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
                ) => {}
            Err(error) => self.blindness = Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_applies_to_names_or_to_a_path() {
        let excludes = |pattern: &str| {
            let pattern = parse_patterns(&[pattern.to_owned()]).unwrap().remove(0);
            is_match(&pattern, "a/cache/x.db".as_ref(), "/srv/a/cache/x.db".as_ref())
        };
        for pattern in ["*.db", "cache", "cache/", "a/cache", "./a/*", "**/cache/*", "/srv/a"] {
            assert!(excludes(pattern), "{pattern}");
        }
        for pattern in ["x", "cache/x.db", "*/x.db", "srv", "/a"] {
            assert!(!excludes(pattern), "{pattern}");
        }
    }
}
