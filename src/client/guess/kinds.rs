//! Classifies the words of a command line for the rewrite rules in `guess::rules`.
//!
//! A placeholder in a rule, such as `{sql}` or `{time}`, matches only words of that kind. Some
//! kinds also convert the word: `seconds`, for example, turns `30` into `30s`.

use std::net::IpAddr;
use std::path::Path;

use clap::ValueEnum as _;

use crate::client::output::RowFormat;
use crate::common::auth;
use crate::common::util::advice::absolute;
use crate::common::util::guess::WORD_SEPARATOR;
use crate::common::util::target_url;
use crate::common::{duration, os};
use crate::engine::db::class::StatementClass;
use crate::recovery::restore::{self, parse_time};

/// File extensions that indicate compression or encryption, and not the content.
const PACKED: [&str; 3] = ["age", "gz", "zst"];

/// The role names of other database servers, and the equivalent permissions.
const ROLES: [(&str, &str); 3] = [
    ("read ro readonly read-only reader select", "query"),
    ("write rw readwrite read-write read,write writer", "query,execute"),
    ("admin root superuser", "all"),
];

/// Common words for a schedule, and the equivalent cron expressions.
const SCHEDULES: [(&str, &str); 3] = [
    ("nightly daily @daily @midnight", "0 3 * * *"),
    ("hourly @hourly", "0 * * * *"),
    ("weekly @weekly", "0 3 * * 0"),
];

/// Returns the value of the placeholder `{kind}` for `word`, or `None` if the word is not of that
/// kind.
pub(super) fn read(kind: &str, word: &str) -> Option<String> {
    let is_among = |names: &str, word: &str| names.split(' ').any(|name| name == word);
    let ends_with = |endings| ending(word).is_some_and(|suffix| is_among(endings, suffix));
    let is_path = !word.contains("://") && !is_sql(word);
    let fits = match kind {
        "sql" => is_sql(word),
        "read" => is_sql(word) && is_read(word),
        "db" => is_path && ends_with("db db3 sqlite sqlite3 bak"),
        // Exclude database files, because the shell's `>` would truncate them.
        "text" => read("db", word).is_none(),
        "script" => is_path && ends_with("sql"),
        "rows" => is_path && ends_with("csv tsv json jsonl"),
        "config" => is_path && ends_with("json"),
        "file" => is_path && (word.contains(['.', '/']) || os::fs::is_file(word.as_ref())),
        "url" => target_url::is_url(word) && !word.starts_with("http"),
        "location" => word.contains('/'),
        "host" => is_host(word),
        "format" => RowFormat::from_str(word, false).is_ok(),
        "day" => restore::is_day(word),
        "time" => {
            word.parse::<u64>().is_err() && (restore::is_day(word) || parse_time(word).is_ok())
        }
        "secret" => read("perms", word).is_none() && !word.contains([',', ' ']) && !word.is_empty(),
        "perms" if word.split(',').all(auth::is_permission) => true,
        "perms" | "role" => return look_up(&ROLES, word),
        "name" => is_name(word),
        _ => return convert(kind, word),
    };
    fits.then(|| word.to_owned())
}

/// Handles the kinds whose value differs from the word.
fn convert(kind: &str, word: &str) -> Option<String> {
    let path = Path::new(word);
    match kind {
        "names" => word.split(',').all(is_name).then(|| word.replace(',', WORD_SEPARATOR)),
        "pair" => word.contains('=').then(|| word.replacen('=', WORD_SEPARATOR, 1)),
        "user" => word.split(':').next().map(str::to_owned),
        "login" => word.split_once(':').map(|(name, _)| name.to_owned()),
        "ending" => ending(word).map(str::to_owned),
        "stem" => Some(path.file_prefix()?.to_str()?.replace(['-', ' '], "_")),
        "seconds" => word.parse::<u64>().ok().map(|seconds| format!("{seconds}s")),
        "words" => words(word),
        "when" => schedule(word),
        "folder" => {
            let is_plain = !word.contains([':', '?', '#', '%']) && ending(word).is_none();
            let is_dir = word.contains('/') || os::fs::is_dir(path);
            (is_plain && is_dir && !os::fs::is_file(path)).then(|| absolute(path))
        }
        "existing" => convert("folder", word).filter(|_| os::fs::is_dir(path)),
        // A URL to which a parameter can be appended.
        "target" if target_url::is_url(word) => {
            Some(format!("{word}{}", if word.contains('?') { '&' } else { '?' }))
        }
        "target" => convert("folder", word).map(|dir| format!("file://{dir}?")),
        _ => None,
    }
}

fn look_up(table: &[(&str, &str)], word: &str) -> Option<String> {
    let is_named = |names: &str| names.split(' ').any(|name| name.eq_ignore_ascii_case(word));
    table.iter().find(|(names, _)| is_named(names)).map(|(_, meaning)| (*meaning).to_owned())
}

/// Returns the file's extension, ignoring those in `PACKED`.
fn ending(word: &str) -> Option<&str> {
    let name = Path::new(word).file_name()?.to_str()?;
    name.split_once('.')?.1.rsplit('.').find(|ending| !PACKED.contains(ending))
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && word.chars().all(|letter| letter.is_alphanumeric() || letter == '_')
}

fn is_sql(word: &str) -> bool {
    word.contains([' ', '\n', ';'])
        && !matches!(
            StatementClass::from_sql(word),
            StatementClass::Unknown | StatementClass::Blank
        )
}

/// Whether all statements only read. A semicolon inside a string can make a read look like a write.
/// That is harmless, because the command for writes prints rows too.
fn is_read(sql: &str) -> bool {
    sql.split(';').filter(|part| !part.trim().is_empty()).all(|statement| {
        let class = StatementClass::from_sql(statement);
        class.is_read() || (class.is_pragma() && !statement.contains('='))
    })
}

fn is_host(word: &str) -> bool {
    let (host, port) = word.rsplit_once(':').unwrap_or((word, ""));
    let has_port = port.parse::<u16>().is_ok() && host.parse::<u16>().is_err();
    ["http://", "https://"].iter().any(|scheme| word.starts_with(scheme))
        || (has_port && !host.contains([' ', '@']))
        || host == "localhost"
        || host.parse::<IpAddr>().is_ok()
}

/// Splits a command of another shell, such as `.schema t`, `\d t` or `SHOW TABLES;`.
fn words(word: &str) -> Option<String> {
    let words: Vec<_> = word.trim_end_matches([';', ' ']).split_whitespace().collect();
    let (first, rest) = words.split_first()?;
    let dotted = first.strip_prefix('.').filter(|name| is_name(name));
    let is_phrase =
        first.starts_with('\\') || look_up(&[("show describe desc", "")], first).is_some();
    let all = [&[dotted.unwrap_or(first)], rest].concat().join(WORD_SEPARATOR);
    (dotted.is_some() || (is_phrase && all != word)).then_some(all)
}

/// Converts a word such as `nightly`, a time of day, a duration or a cron expression into a
/// parameter of a backup target's URL.
fn schedule(word: &str) -> Option<String> {
    if word.starts_with("schedule=") || word.starts_with("interval=") {
        return Some(word.to_owned());
    }
    if duration::positive(word).is_some() {
        return Some(format!("interval={word}"));
    }
    let clock = || {
        let time = restore::time_of_day(word)?;
        Some(format!("{} {} * * *", time.minute(), time.hour()))
    };
    let cron = || (word.split_whitespace().count() == 5).then(|| word.to_owned());
    Some(format!("schedule={}", look_up(&SCHEDULES, word).or_else(clock).or_else(cron)?))
}
