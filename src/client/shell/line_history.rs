//! Stores the lines typed in the shell, without duplicates, in a private file.
//!
//! The file has one input per line, oldest first. A newline is escaped as `\n` and a backslash as
//! `\\`. It is reread before each addition to keep the lines of concurrent sessions.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use crate::client::output::screen;
use crate::common::disk::durable::TemporaryPath;
use crate::common::os::fs::{self, OpenOptions};

/// The name of the file in the home directory.
const FILE_NAME: &str = ".quorlite_history";

/// The default history size. The first of `ENTRIES_VARIABLES` that is set overrides it.
const ENTRIES: usize = 100;

const ENTRIES_VARIABLES: [&str; 2] = ["QUORLITE_HISTFILESIZE", "RQLITE_HISTFILESIZE"];

const MODE: u32 = 0o600;

/// The history file.
#[derive(Debug)]
pub(super) struct LineHistory {
    /// `None` if history is disabled or `HOME` is not set.
    path: Option<PathBuf>,
    pub(super) entries_max: usize,
}

impl LineHistory {
    /// Returns the user's history. A size of zero removes the file.
    pub(super) fn from_environment() -> LineHistory {
        let given = ENTRIES_VARIABLES.iter().find_map(|name| std::env::var(name).ok());
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        let path = home.map(|home| PathBuf::from(home).join(FILE_NAME));
        LineHistory::new(path, entries_max(given.as_deref()))
    }

    fn new(path: Option<PathBuf>, entries_max: usize) -> LineHistory {
        if entries_max > 0 {
            return LineHistory { path, entries_max };
        }
        if let Some(path) = path.filter(|path| path.is_file()) {
            // Removing it is best effort.
            fs::remove_file(path).ok();
        }
        LineHistory { path: None, entries_max }
    }

    /// Returns all entries, oldest first, or none if the file cannot be read.
    pub(super) fn entries(&self) -> Vec<String> {
        // Reading a FIFO or a device might never end.
        let path = self.path.as_ref().filter(|path| path.is_file());
        let bytes = path.and_then(|path| fs::read(path).ok()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).lines().map(unescape).collect()
    }

    /// Adds a line as the newest entry.
    pub(super) fn add(&self, line: &str) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        // Users link the file to `/dev/null` to disable the history, and that device must not be
        // replaced.
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("the history is not a regular file"));
        }
        let mut entries = self.entries();
        entries.retain(|entry| entry != line);
        entries.push(line.to_owned());
        let surplus = entries.len().saturating_sub(self.entries_max);
        // Replace the target of a symlink, not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let mut temp_path = path.clone().into_os_string();
        temp_path.push(format!(".{}", std::process::id()));
        let mut options = OpenOptions::new();
        let opened = options.write(true).create(true).truncate(true).mode(MODE).open(&temp_path);
        let lines = entries[surplus..].iter().map(|entry| escape(entry) + "\n");
        let mut file = opened?;
        let temp_path = TemporaryPath::new(temp_path.into());
        file.write_all(lines.collect::<String>().as_bytes())?;
        fs::rename(&*temp_path, &path).map(|()| temp_path.keep())
    }
}

/// Parses the history size. A negative number means zero.
fn entries_max(given: Option<&str>) -> usize {
    let number = given.and_then(|text| text.trim().parse::<i64>().ok());
    number.map_or(ENTRIES, |number| usize::try_from(number).unwrap_or(0))
}

fn escape(line: &str) -> String {
    line.replace('\\', "\\\\").replace('\r', "").replace('\n', "\\n")
}

fn unescape(line: &str) -> String {
    screen::unescaped(line, &[('n', '\n')]).into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_newest_entries_are_kept_without_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let history = LineHistory::new(Some(path.clone()), 3);
        for line in ["a", "b", "SELECT '\\n',\n 1", "a", "c"] {
            history.add(line).unwrap();
        }
        assert_eq!(history.entries(), ["SELECT '\\n',\n 1", "a", "c"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, MODE);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let none = LineHistory::new(Some(path.clone()), 0);
        none.add("d").unwrap();
        assert!(none.entries().is_empty() && !path.exists());
    }

    #[test]
    fn a_failed_save_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        fs::create_dir(&path).unwrap();
        assert!(LineHistory::new(Some(path), 3).add("a").is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_variable_sets_the_history_size() {
        let sizes = [None, Some("7"), Some("0"), Some("-1"), Some("x")].map(entries_max);
        assert_eq!(sizes, [ENTRIES, 7, 0, 0, ENTRIES]);
    }

    #[test]
    fn only_a_regular_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (path, pipe) = (dir.path().join("history"), dir.path().join("pipe"));
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        std::os::unix::fs::symlink(&pipe, &path).unwrap();
        let history = LineHistory::new(Some(path), 3);
        assert!(history.add("a").is_err() && history.entries().is_empty());
        assert!(pipe.exists() && !pipe.is_file());
    }
}
