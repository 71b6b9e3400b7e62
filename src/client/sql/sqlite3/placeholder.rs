//! Decides whether the database file on the command line of `quorlite sqlite3` means the cluster.
//!
//! A *placeholder* is a text file that the user has configured to stand for the cluster, typically
//! at the path of the old database. A call with a placeholder runs on the cluster, and a call with
//! any other file is passed to the real `sqlite3`. If no placeholder is configured, every file
//! name is refused, because nothing tells the live database from a scratch file.
//!
//! A placeholder must exist and must not be a database, so that the real `sqlite3` fails if a
//! script attaches it, and so that an `rm` or a `cp` onto it is noticed.

use std::borrow::Cow;
use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use percent_encoding::percent_decode_str;

use super::command_line::CommandLine;
use crate::client::connection;
use crate::client::failure::Failure;
use crate::client::input::SQLITE_MAGIC;
use crate::client::input::inspect;
use crate::common::os::fs;
use crate::engine::write::mirror::with_suffix;

const VARIABLE: &str = "QUORLITE_PLACEHOLDER";

const ELF_MAGIC: &[u8] = b"\x7fELF";

/// The minimum size of a placeholder, because SQLite treats a shorter file as an empty database.
const BYTES_MIN: usize = 2;

struct Placeholders {
    paths: Vec<PathBuf>,
    /// The environment variable or settings file that lists the paths, for messages.
    source: String,
}

impl Placeholders {
    fn read() -> Result<Option<Self>, Failure> {
        if let Some(list) = env::var_os(VARIABLE).filter(|list| !list.is_empty()) {
            return Ok(Some(Self::from_list(list.as_ref(), Path::new(""), VARIABLE.to_owned())));
        }
        Ok(connection::placeholder_in_file()?.map(|(list, file)| {
            let source = format!("--placeholder in {}", file.display());
            Self::from_list(&list, &file.with_file_name(""), source)
        }))
    }

    /// Parses `list`, whose paths are separated by colons as in `PATH`, and are relative to
    /// `directory`. If the whole list is the name of an existing file, it is a single path that may
    /// contain colons.
    fn from_list(list: &Path, directory: &Path, source: String) -> Self {
        let whole = directory.join(list);
        let parts = env::split_paths(list).filter(|path| !path.is_empty());
        let mut paths: Vec<_> = parts.map(|path| directory.join(path)).collect();
        if paths.is_empty() || fs::is_file(&whole) {
            paths = vec![whole];
        }
        Self { paths, source }
    }

    fn contain(&self, file: &Path) -> bool {
        self.paths.iter().any(|path| is_same_file(file, path))
    }
}

/// Splits a file's name into its path and the query of a URI (SQLite: uri.html).
pub(super) fn path_and_query(file: &str) -> (Cow<'_, str>, &str) {
    let Some(uri) = file.strip_prefix("file:") else { return (file.into(), "") };
    let uri = uri.split_once('#').map_or(uri, |(before, _)| before);
    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    let path = path.trim_prefix("//localhost");
    (percent_decode_str(path).decode_utf8_lossy(), query)
}

/// Fails unless the file on the command line is a placeholder.
pub(in crate::client::sql) fn check_means_cluster(line: &CommandLine<'_>) -> Result<(), Failure> {
    let Some(name) = &line.file else { return Ok(()) };
    Err(Failure::usage(match Placeholders::read()? {
        Some(placeholders) if placeholders.contain(name.as_ref()) => return Ok(()),
        Some(Placeholders { source, .. }) => format!("{name} is not a file that {source} names"),
        None => format!(
            "no placeholder is declared, so {name} could mean the cluster or a local file. Put a \
             line of text into the file that means the cluster, and set {VARIABLE} to its full \
             path; other files then go to the real sqlite3. See `quorlite help sqlite3`"
        ),
    }))
}

/// Replaces this process with the real `sqlite3` if placeholders are configured and no argument is
/// one of them. Returns only if the call is for the cluster, or on failure.
pub(in crate::client::sql) fn pass_on_other_file(words: &[String]) -> Result<(), Failure> {
    let Some(placeholders) = Placeholders::read()? else { return Ok(()) };
    placeholders.paths.iter().try_for_each(|path| check(path, &placeholders.source))?;
    // Check every argument, because only the real `sqlite3` knows which of its options take a
    // value.
    let is_ours = |word: &String| {
        matches!(word.as_str(), "-version" | "--version")
            || placeholders.contain(Path::new(&*path_and_query(word).0))
    };
    if words.iter().any(is_ours) { Ok(()) } else { Err(exec_sqlite3(words, &placeholders)) }
}

fn is_same_file(first: &Path, second: &Path) -> bool {
    let [first, second] = [first, second]
        .map(|path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino())));
    first.is_some() && first == second
}

/// Fails unless `placeholder` is an absolute path to a file that SQLite cannot use as a database.
fn check(placeholder: &Path, source: &str) -> Result<(), Failure> {
    let problem = if placeholder.is_relative() {
        "is relative, and a script may change its working directory: give the full path"
    } else if !fs::is_file(placeholder) {
        "is not a file: correct the path, or write a line of text to it. Removing it deletes \
         nothing in the cluster"
    } else {
        let start = inspect::start_of(placeholder, SQLITE_MAGIC.len() as u64);
        match start.map_err(|error| Failure::unreadable(placeholder.display(), &error))? {
            start if start == SQLITE_MAGIC => {
                "is a database, whose data the cluster may lack: load it with `quorlite restore` \
                 if you want that data, move it away together with any -wal and -journal file, and \
                 write a line of text in its place"
            }
            start if start.len() < BYTES_MIN => {
                "is empty, so other programs would use it as a database: write a line of text to it"
            }
            _ if ["-wal", "-journal"]
                .iter()
                .any(|suffix| fs::is_file(&with_suffix(placeholder, suffix))) =>
            {
                "has a -wal or -journal file next to it, from which SQLite would read old data: \
                 move that to the old database"
            }
            _ => return Ok(()),
        }
    };
    Err(Failure::usage(format!("{source}: {} {problem}", placeholder.display())))
}

/// Whether `path` is a native executable other than this program. A wrapper script, or a link to or
/// copy of this program, would call `quorlite sqlite3` again.
fn is_real_sqlite3(path: &Path) -> bool {
    let own_bytes = fs::metadata("/proc/self/exe").map_or(0, |metadata| metadata.len());
    let is_ours = |path: &Path| path.ends_with("quorlite") || path.ends_with("quorlited");
    fs::metadata(path)
        .is_ok_and(|metadata| metadata.mode() & 0o111 != 0 && metadata.len() != own_bytes)
        && fs::canonicalize(path).is_ok_and(|path| !is_ours(&path))
        && inspect::starts_with(path, ELF_MAGIC)
}

/// Replaces this process with the real `sqlite3` from `PATH`. Returns only on failure.
fn exec_sqlite3(words: &[String], Placeholders { paths, source }: &Placeholders) -> Failure {
    let dirs = env::var_os("PATH").unwrap_or_default();
    let mut programs = env::split_paths(&dirs).map(|dir| Path::new(".").join(dir).join("sqlite3"));
    let Some(program) = programs.find(|path| is_real_sqlite3(path)) else {
        let names: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        return Failure::usage(format!(
            "only {} means the cluster ({source}). Another database needs the real sqlite3: \
             install it in a directory in PATH",
            names.join(" or ")
        ));
    };
    let error = Command::new(&program).args(words).exec();
    Failure::local(format!("cannot run {}", program.display()), &error)
}
