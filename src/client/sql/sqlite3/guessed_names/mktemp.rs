//! Recognises a file from `mktemp`, or a file in a directory from `mktemp -d`, so that
//! `quorlite sqlite3` does not mistake a script's throwaway database for the cluster.
//!
//! Without a template, `mktemp` produces a recognisable name such as `tmp.XXXXXXXXXX`. With a
//! template, the only evidence is that the file is new, private and randomly named. A file from
//! `touch app.db && chmod 600 app.db` must not match, so a name that appears literally in the
//! script's text is not considered random.

use std::cell::LazyCell;
use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::os::script::CallingScript;
use crate::os::{self, fs};

/// How far a file system's timestamps may lag behind the system clock.
const CLOCK_LAG_MAX: Duration = Duration::from_secs(1);

/// The minimum length of a random suffix, because a portable template ends in `XXXXXX`.
const RANDOM_BYTES_MIN: usize = 6;

const EXTENSIONS: [&str; 5] = [".db", ".db3", ".s3db", ".sqlite", ".sqlite3"];

/// Whether `path` or one of its parent directories appears to come from `mktemp`. `path` must be
/// absolute and free of symbolic links. The directory in which the script was started and the home
/// directory never count as temporary.
pub(super) fn is_from_mktemp(path: &Path, script: Option<&CallingScript>) -> bool {
    let real = |folder: Option<PathBuf>| folder.and_then(|it| fs::canonicalize(it).ok());
    let home = real(env::var_os("HOME").map(PathBuf::from));
    let first = real(script.and_then(CallingScript::first_folder));
    let text =
        LazyCell::new(|| script.into_iter().flat_map(CallingScript::texts).collect::<String>());
    let current = env::current_dir().ok();
    let temporary = real(Some(env::temp_dir())).filter(|it| Some(it) != home.as_ref());
    let age = script.map_or(Duration::MAX, CallingScript::session_age);
    let mut candidates = path.ancestors().take_while(|it| !holds(it, &home) && !holds(it, &first));
    candidates.any(|entry| {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let is_temporary = entry.parent() == temporary.as_deref();
        let is_derived = EXTENSIONS.iter().any(|it| name.contains(&format!("{it}.")));
        let is_spelled = || text.contains(&*name);
        let is_from_template = if entry == path && !fs::is_present(entry) {
            // After `mktemp -u` or `rm` the file does not exist, so only its name can be examined.
            let is_random = || (is_derived || !is_spelled()) && has_random_suffix(&name, &text);
            (is_temporary || is_derived) && (is_random() || suffix(&name) == "tmp")
        } else {
            (is_temporary || looks_random(&name)) && is_new_and_private(entry, age) && !is_spelled()
        };
        // The current directory is excluded like the starting directory, unless the script uses
        // `mktemp` and may thus have changed into its temporary directory.
        has_default_name(&name)
            || is_from_template && (!holds(entry, &current) || text.contains("mktemp"))
    })
}

fn holds(folder: &Path, inner: &Option<PathBuf>) -> bool {
    inner.as_ref().is_some_and(|it| it.starts_with(folder))
}

/// GNU's `mktemp` appends ten characters to `tmp.`, and that of BusyBox six.
fn has_default_name(name: &str) -> bool {
    let Some(rest) = stem(name).strip_prefix("tmp.") else { return false };
    matches!(rest.bytes().take_while(u8::is_ascii_alphanumeric).count(), 6 | 10)
}

/// Whether the name ends in a random suffix, as `app.db.x7KqPa` does. The usual evidence is a
/// capital letter after the first character. One random suffix in 15 has none, so a template of the
/// same length in the script's `text` counts too. A date is not random.
fn has_random_suffix(name: &str, text: &str) -> bool {
    let last = suffix(name);
    let fits_template = text.split(|it| it != 'X').any(|run| run.len() == last.len())
        && !text.contains(last)
        && !last.bytes().all(|it| it.is_ascii_digit());
    last.len() >= RANDOM_BYTES_MIN
        && (fits_template || last.bytes().skip(1).any(|it| it.is_ascii_uppercase()))
}

fn suffix(name: &str) -> &str {
    stem(name).rsplit_once(['.', '-', '_']).map_or("", |(_, last)| last)
}

fn looks_random(name: &str) -> bool {
    let stem = stem(name).trim_start_matches('.');
    stem.bytes().any(|it| it == b'.' || it.is_ascii_digit() || it.is_ascii_uppercase())
}

fn stem(name: &str) -> &str {
    EXTENSIONS.iter().find_map(|it| name.strip_suffix(it)).unwrap_or(name)
}

fn is_new_and_private(entry: &Path, age_max: Duration) -> bool {
    let Ok(found) = fs::metadata(entry) else { return false };
    let is_private = found.mode() & 0o777 == if found.is_dir() { 0o700 } else { 0o600 };
    let since = UNIX_EPOCH + os::wall_clock().saturating_sub(age_max).saturating_sub(CLOCK_LAG_MAX);
    is_private && found.created().or_else(|_| found.modified()).is_ok_and(|made| made >= since)
}
