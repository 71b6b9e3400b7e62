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

use crate::common::os::script::CallingScript;
use crate::common::os::{self, fs};

/// How far a file system's timestamps may lag behind the system clock.
const CLOCK_LAG_MAX: Duration = Duration::from_secs(1);

/// The minimum length of a random suffix, because a portable template ends in `XXXXXX`.
const RANDOM_BYTES_MIN: usize = 6;

const EXTENSIONS: [&str; 5] = [".db", ".db3", ".s3db", ".sqlite", ".sqlite3"];

/// Whether `path` or one of its parent directories appears to come from `mktemp`. `path` must be
/// absolute and free of symbolic links. The directory in which the script was started and the home
/// directory never count as temporary.
pub(super) fn is_from_mktemp(path: &Path, script: Option<&CallingScript>) -> bool {
    let real = |dir: Option<PathBuf>| dir.and_then(|path| fs::canonicalize(path).ok());
    let home = real(env::var_os("HOME").map(PathBuf::from));
    let start_dir = real(script.and_then(CallingScript::initial_dir));
    let text =
        LazyCell::new(|| script.into_iter().flat_map(CallingScript::texts).collect::<String>());
    let current = env::current_dir().ok();
    let temporary = real(Some(env::temp_dir())).filter(|path| Some(path) != home.as_ref());
    let age = script.map_or(Duration::MAX, CallingScript::session_age);
    let mut candidates = path
        .ancestors()
        .take_while(|path| !is_ancestor(path, &home) && !is_ancestor(path, &start_dir));
    candidates.any(|entry| {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        let is_temporary = entry.parent() == temporary.as_deref();
        let is_derived = EXTENSIONS.iter().any(|extension| name.contains(&format!("{extension}.")));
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
            || is_from_template && (!is_ancestor(entry, &current) || text.contains("mktemp"))
    })
}

fn is_ancestor(dir: &Path, inner: &Option<PathBuf>) -> bool {
    inner.as_ref().is_some_and(|path| path.starts_with(dir))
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
    let fits_template = text.split(|letter| letter != 'X').any(|run| run.len() == last.len())
        && !text.contains(last)
        && !last.bytes().all(|byte| byte.is_ascii_digit());
    last.len() >= RANDOM_BYTES_MIN
        && (fits_template || last.bytes().skip(1).any(|byte| byte.is_ascii_uppercase()))
}

fn suffix(name: &str) -> &str {
    stem(name).rsplit_once(['.', '-', '_']).map_or("", |(_, last)| last)
}

fn looks_random(name: &str) -> bool {
    let stem = stem(name).trim_start_matches('.');
    stem.bytes().any(|byte| byte == b'.' || byte.is_ascii_digit() || byte.is_ascii_uppercase())
}

fn stem(name: &str) -> &str {
    EXTENSIONS.iter().find_map(|extension| name.strip_suffix(extension)).unwrap_or(name)
}

fn is_new_and_private(entry: &Path, age_max: Duration) -> bool {
    let Ok(metadata) = fs::metadata(entry) else { return false };
    let is_private = metadata.mode() & 0o777 == if metadata.is_dir() { 0o700 } else { 0o600 };
    let since = UNIX_EPOCH + os::wall_clock().saturating_sub(age_max).saturating_sub(CLOCK_LAG_MAX);
    is_private
        && metadata.created().or_else(|_| metadata.modified()).is_ok_and(|made| made >= since)
}
