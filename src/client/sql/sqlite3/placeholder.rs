//! Decides whether the file on the command line of `sqlite3` means the cluster.
//!
//! Every name does, unless [`VARIABLE`] names one file. That file must be no database. Then the
//! real `sqlite3` fails if it attaches it, and `rm` or a `cp` onto it is noticed.

use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::client::failure::Failure;
use crate::client::inspect;
use crate::client::restore::RestoreInput;
use crate::client::sidecar::Sidecar;
use crate::os::fs;

const VARIABLE: &str = "QUORLITE_PLACEHOLDER";

/// How many programs called `sqlite3` have led back here, as a link or a wrapper script does.
const TRIED: &str = "QUORLITE_SQLITE3_TRIED";

/// SQLite takes a shorter file for an empty database.
const BYTES_MIN: usize = 2;

/// Splits a file's name into its path and the query of a URI (SQLite: uri.html).
pub(super) fn path_and_query(file: &str) -> (&str, &str) {
    file.strip_prefix("file:").map_or((file, ""), |uri| uri.split_once('?').unwrap_or((uri, "")))
}

/// A script that checks its backup must not get the cluster's answer.
pub(super) fn check_is_no_backup(path: &str) -> Result<(), Failure> {
    if placeholder().is_some() || Sidecar::read(Path::new(path)).is_none() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{path} is a backup, but here every name means the cluster: open it with the real \
         sqlite3, or set {VARIABLE} as `quorlite help client` says. For the cluster, use another \
         name or remove {path}.json"
    )))
}

/// Returns only if the call is for the cluster, or if it fails.
pub(in crate::client::sql) fn pass_on_other_file(words: &[String]) -> Result<(), Failure> {
    let Some(placeholder) = placeholder() else { return Ok(()) };
    check(&placeholder)?;
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let wanted = identity(&placeholder);
    // Any word counts, because only the real program knows which of its options take a value.
    let is_ours = |word: &String| {
        matches!(word.as_str(), "-version" | "--version")
            || (wanted.is_some() && identity(Path::new(path_and_query(word).0)) == wanted)
    };
    if words.iter().any(is_ours) { Ok(()) } else { Err(become_sqlite3(words, &placeholder)) }
}

fn placeholder() -> Option<PathBuf> {
    env::var_os(VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from)
}

fn check(placeholder: &Path) -> Result<(), Failure> {
    let why = if placeholder.is_relative() {
        "is relative, and a script may change its folder: give the full path"
    } else if !fs::is_file(placeholder) {
        "is no file: correct the path, or write a line of text to it. Removing it deletes nothing \
         in the cluster"
    } else {
        let start = inspect::start_of(placeholder, RestoreInput::MAGIC.len() as u64);
        match start.map_err(|error| Failure::unreadable(placeholder.display(), &error))? {
            start if start == RestoreInput::MAGIC => {
                "is a database, whose data the cluster may lack: load it with `quorlite restore` \
                 if you want that data, move it away, and write a line of text in its place"
            }
            start if start.len() < BYTES_MIN => {
                "is empty, so other programs would use it as a database: write a line of text to it"
            }
            _ => return Ok(()),
        }
    };
    Err(Failure::usage(format!("{VARIABLE}: {} {why}", placeholder.display())))
}

fn become_sqlite3(words: &[String], placeholder: &Path) -> Failure {
    let tried: usize = env::var(TRIED).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
    let folders = env::var_os("PATH").unwrap_or_default();
    let can_run =
        |path: &PathBuf| fs::metadata(path).is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0);
    let mut programs = env::split_paths(&folders).map(|it| it.join("./sqlite3")).filter(can_run);
    let Some(program) = programs.nth(tried) else {
        return Failure::usage(format!(
            "only {} means the cluster ({VARIABLE}). Another database needs the real sqlite3: \
             install it in a folder of PATH",
            placeholder.display()
        ));
    };
    let error = Command::new(&program).args(words).env(TRIED, (tried + 1).to_string()).exec();
    Failure::local(format!("cannot run {}", program.display()), &error)
}
