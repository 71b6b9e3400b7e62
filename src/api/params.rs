//! Parses the query string into typed parameters.
//!
//! As in rqlite, every endpoint validates all parameters, including those it does not use. The
//! first of several values wins. A flag is on if its name is present, whatever its value. Some
//! names have no effect, such as `noparse`: statements are never parsed or rewritten.

use std::borrow::Cow;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::common::auth::AnonymousAccess;
use crate::common::duration::Span;
use crate::common::stats::{self, Stat};
use crate::engine::files::lineage::Lineage;
use crate::node::Freshness;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The capacity of the list of names already seen. It must be at least the number of names that
/// [`Params::set`] knows.
const VALUES_MAX: usize = 36;

const FILE_NAME_CHARS_MAX: usize = 255;

/// Parameters that are on or off. `flag` maps their names in the query string to the variants.
#[derive(Clone, Copy)]
pub(super) enum QueryFlag {
    Pretty,
    Timings,
    Transaction,
    Queue,
    Wait,
    FreshnessStrict,
    Redirect,
    NoLeader,
    NoArchive,
    Associative,
    BlobArray,
    BlobObject,
    Stored,
    Exact,
    Lossless,
    NoFormulas,
    /// Like `NoFormulas`, with a guard that the console can count and replace.
    MarkFormulas,
    QualifyColumns,
    RaftIndex,
    /// `norwrandom`: `/db/sql` does not replace `random()` and `randomblob(N)`.
    KeepRandom,
    /// `norwtime`: `/db/sql` does not replace `'now'`.
    KeepTime,
    Vacuum,
    Compress,
    NonVoters,
    Sync,
    /// Accepts the write even when disk space is low.
    UseReserve,
    KeepUndoLog,
    /// `/db/load` refuses SQL text if the database has tables.
    NoAppend,
    /// The SQL text of `/db/load` or `/db/inspect` is a dump that replaces the database.
    Replace,
    /// `/db/inspect` only classifies the start of a file.
    Start,
    /// The SQL text of `/db/load` is not a restore.
    PlainWrite,
    Force,
    KeepLater,
    Overwrite,
    AssumeUnaffected,
    NewIds,
    WholeCommand,
    Report,
    Conflicts,
    Progress,
    /// Ends the write hold of the parameter `hold`.
    Release,
    /// Extends the write hold of the parameter `hold`, and never begins one.
    Renew,
    Incomplete,
    Fail,
    Codes,
    /// Each statement chooses between number and text for its values.
    Untyped,
    /// Ends a write request at its first error, even outside a transaction.
    StopOnError,
    Leader,
    Clock,
    Lineage,
}

/// The requested read consistency level. `auto` depends on this node's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestedLevel {
    Auto,
    Fixed(crate::node::Level),
}

impl Default for RequestedLevel {
    fn default() -> Self {
        Self::Fixed(crate::node::Level::Linearizable)
    }
}

/// The requested backup format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestedFormat {
    #[default]
    Binary,
    Delete,
    Sql,
}

/// The fields in which a statement's failure is reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ErrorFields {
    #[default]
    Both,
    /// Only `error`, the message.
    Text,
    /// Only `error_v2`, an object with the message and SQLite's result codes.
    Object,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestOrigin {
    /// A client of this node.
    #[default]
    Client,
    /// Another node that forwards a request because it considers this node the leader.
    Node,
}

impl RequestOrigin {
    /// Adds to a counter of client requests, unless the request was forwarded, in which case the
    /// forwarding node has already counted it.
    pub(super) fn count(self, stat: Stat, n: u64) {
        if self == Self::Client {
            stats::add(stat, n);
        }
    }
}

/// All parameters of a request.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Params {
    /// One bit for each `QueryFlag`.
    flags: u64,
    /// Determined by the listener that received the request, not by the query string.
    pub(super) origin: RequestOrigin,
    /// Extra attempts to reach the leader.
    pub(super) retries: u32,
    /// The parameter `timeout`, if the client has specified it.
    pub(super) given_timeout: Option<Duration>,
    /// Time limit per statement, if requested.
    pub(super) db_timeout: Option<Duration>,
    pub(super) linearizable_timeout: Option<Duration>,
    pub(super) freshness: Option<Freshness>,
    pub(super) level: RequestedLevel,
    /// The number of log entries that `/snapshot` keeps when it compacts the log.
    pub(super) trailing_logs: u64,
    /// A log index. Depending on the route, it is the entry that must have been applied, the entry
    /// to revert, or the first entry of a page of history.
    pub(super) index: u64,
    /// The parameter `q`: the SQL statement of a GET request.
    pub(super) sql: Option<String>,
    pub(super) format: RequestedFormat,
    pub(super) error_fields: ErrorFields,
    /// The parameter `limit` of `/db/optimize`.
    pub(super) analysis_limit: Option<i64>,
    /// The time after which `/metrics/samples` begins.
    pub(super) since: Option<String>,
    /// The tables to include in an SQL dump. Empty means all tables.
    pub(super) tables: Vec<String>,
    /// Whether `ver=2` requests the newer format of `/nodes`.
    pub(super) wants_node_list: bool,
    /// Path into `/status` or `/debug/vars`.
    pub(super) key: Option<String>,
    /// How old the last verified backup may be for `/readyz`.
    pub(super) backup_max_age: Option<Duration>,
    /// The label of the backup target that `backup_max_age` applies to.
    pub(super) backup_target: Option<String>,
    /// Selects the historical state just before this log entry.
    pub(super) before: Option<u64>,
    /// Selects which of the requests in the entry `index` is reverted.
    pub(super) request: Option<usize>,
    /// The entries to revert, as an alternative to `index`.
    pub(super) entries: Option<String>,
    /// The checksum of the preview that a revert must match.
    pub(super) shown: Option<String>,
    /// The ticket under which a client's revert holds back other writes.
    pub(super) hold: Option<String>,
    /// Selects the historical state at this time.
    pub(super) at: Option<String>,
    /// Selects the database that `/backups/fetch` has returned this ticket for.
    pub(super) fetched: Option<String>,
    /// The name of an uploaded file, for the history.
    pub(super) file_name: Option<String>,
    /// The words to search for in the history of statements.
    pub(super) grep: String,
    /// How long a query waits for its result to change.
    pub(super) watch: Option<Duration>,
    /// The format of a query's rows. Only `/db/query` validates it.
    pub(super) text: Option<String>,
    /// The ancestry of a loaded file: the stored states that it descends from.
    pub(super) ancestors: Lineage,
    /// The ticket of the restored settings that a load applies first.
    pub(super) settings_ticket: Option<String>,
    /// The most that a cluster may allow without a login if it is to accept a load.
    pub(super) anonymous_max: Option<AnonymousAccess>,
    /// The id of the running work that `/kill` cancels.
    pub(super) work_id: Option<String>,
    /// The client's tag of the running work that `/kill` cancels, as an alternative to `work_id`.
    pub(super) work_tag: Option<String>,
}

/// The reason why a query string is rejected. Its `Display` output is the response body.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadParam {
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("invalid URL escape {0:?}")]
    Escape(String),
    #[error("{0} is not a valid duration")]
    Duration(String),
    #[error("{0} is not a valid integer")]
    Integer(String),
    #[error("freshness_strict requires freshness")]
    StrictWithoutFreshness,
    #[error("replace takes no value: leave it out to keep the tables")]
    ReplaceValue,
    #[error("query parameter not set")]
    EmptySql,
}

impl Params {
    /// Parses a query string without its leading `?`.
    pub(super) fn parse(query: &str) -> Result<Self, BadParam> {
        let mut params = Self::default();
        let (mut seen, mut count) = ([const { Cow::Borrowed("") }; VALUES_MAX], 0);
        if query.contains(';') {
            return Err(BadParam::Semicolon);
        }
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?;
            let value = decode(value)?;
            if let Some(flag) = flag(&name) {
                // As in rqlite, a flag's value is ignored, but `replace=false` would delete tables.
                if matches!(flag, QueryFlag::Replace) && !["", "true"].contains(&&*value) {
                    return Err(BadParam::ReplaceValue);
                }
                params.flags |= 1 << flag as u32;
            } else if !seen[..count].contains(&name) && params.set(&name, value)? {
                seen[count] = name;
                count += 1;
            }
        }
        params.resolve()
    }

    /// Longest wait for a queued batch or another node.
    pub(super) fn timeout(&self) -> Duration {
        self.given_timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Whether the request selects a historical state with `at`, `before` or `fetched`.
    pub(super) fn has_moment(&self) -> bool {
        self.at.is_some() || self.before.is_some() || self.fetched.is_some()
    }

    pub(super) fn has(&self, flag: QueryFlag) -> bool {
        self.flags & (1 << flag as u32) != 0
    }

    /// Sets the parameter `name`. Returns false if there is no such parameter.
    fn set(&mut self, name: &str, value: Cow<'_, str>) -> Result<bool, BadParam> {
        // A negative duration or number counts as zero.
        let span = || value.parse().map(Span::or_zero).map_err(|_| BadParam::Duration(name.into()));
        let integer = || value.parse::<i64>().map_err(|_| BadParam::Integer(name.into()));
        let count = || integer().map(|number| number.max(0).unsigned_abs());
        match name {
            "timeout" => self.given_timeout = Some(span()?),
            "db_timeout" => self.db_timeout = Some(span()?).filter(|time| !time.is_zero()),
            "linearizable_timeout" => self.linearizable_timeout = Some(span()?),
            "freshness" => {
                self.freshness = Some(Freshness { staleness_max: span()?, strict: false });
            }
            "level" => self.level = read_level(&value),
            "retries" => self.retries = count()?.try_into().unwrap_or(u32::MAX),
            "trailing_logs" => self.trailing_logs = count()?,
            "index" => self.index = count()?,
            "q" if value.is_empty() => return Err(BadParam::EmptySql),
            "q" => self.sql = Some(value.into_owned()),
            "fmt" => self.format = read_format(&value),
            "tables" => self.tables = read_names(&value),
            "errors" => self.error_fields = read_error_fields(&value),
            "limit" => self.analysis_limit = Some(integer()?),
            "since" => self.since = Some(value.into_owned()),
            "entries" => self.entries = Some(value.into_owned()),
            "shown" => self.shown = Some(value.into_owned()),
            "hold" => self.hold = Some(value.into_owned()),
            "before" => self.before = Some(count()?),
            "request" => self.request = Some(count()?.try_into().unwrap_or_default()),
            "at" => self.at = Some(value.into_owned()),
            "fetched" => self.fetched = Some(value.into_owned()),
            "name" => self.file_name = Some(read_file_name(&value)),
            "grep" => self.grep = value.into_owned(),
            "watch" if value.is_empty() => self.watch = Some(TIMEOUT_DEFAULT),
            "watch" => self.watch = Some(span()?),
            "format" => self.text = Some(value.into_owned()),
            "origin" => self.ancestors = Lineage::parse(&value),
            "settings" => self.settings_ticket = Some(value.into_owned()),
            "anonymous" => self.anonymous_max = Some(AnonymousAccess::from_name(&value)),
            "id" => self.work_id = Some(value.into_owned()),
            "tag" => self.work_tag = Some(value.into_owned()),
            "ver" => self.wants_node_list = value == "2",
            "key" => self.key = Some(value.into_owned()),
            "backup_target" => self.backup_target = Some(value.into_owned()),
            "backup_max_age" => self.backup_max_age = Some(span()?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Resolves parameters that depend on each other, since they can come in any order.
    fn resolve(mut self) -> Result<Self, BadParam> {
        let strict = self.has(QueryFlag::FreshnessStrict);
        if strict && self.freshness.is_none() {
            return Err(BadParam::StrictWithoutFreshness);
        }
        let limited = self.freshness.filter(|freshness| !freshness.staleness_max.is_zero());
        self.freshness = limited.map(|freshness| Freshness { strict, ..freshness });
        Ok(self)
    }
}

fn flag(name: &str) -> Option<QueryFlag> {
    Some(match name {
        "pretty" => QueryFlag::Pretty,
        "timings" => QueryFlag::Timings,
        "transaction" => QueryFlag::Transaction,
        "queue" => QueryFlag::Queue,
        "wait" => QueryFlag::Wait,
        "freshness_strict" => QueryFlag::FreshnessStrict,
        "redirect" => QueryFlag::Redirect,
        "noleader" => QueryFlag::NoLeader,
        "keep_past" => QueryFlag::KeepUndoLog,
        "no_append" => QueryFlag::NoAppend,
        "replace" => QueryFlag::Replace,
        "start" => QueryFlag::Start,
        "plain_write" => QueryFlag::PlainWrite,
        "no_archive" => QueryFlag::NoArchive,
        "associative" => QueryFlag::Associative,
        "blob_array" => QueryFlag::BlobArray,
        "blob_object" => QueryFlag::BlobObject,
        "stored" => QueryFlag::Stored,
        "exact" => QueryFlag::Exact,
        "lossless" => QueryFlag::Lossless,
        "no_formulas" => QueryFlag::NoFormulas,
        "mark_formulas" => QueryFlag::MarkFormulas,
        "qualify_columns" => QueryFlag::QualifyColumns,
        "raft_index" => QueryFlag::RaftIndex,
        "norwrandom" => QueryFlag::KeepRandom,
        "norwtime" => QueryFlag::KeepTime,
        "vacuum" => QueryFlag::Vacuum,
        "compress" => QueryFlag::Compress,
        "nonvoters" => QueryFlag::NonVoters,
        "sync" => QueryFlag::Sync,
        "use_reserve" => QueryFlag::UseReserve,
        "keep_later" => QueryFlag::KeepLater,
        "overwrite" => QueryFlag::Overwrite,
        "assume_unaffected" => QueryFlag::AssumeUnaffected,
        "new_ids" => QueryFlag::NewIds,
        "whole_command" => QueryFlag::WholeCommand,
        "report" => QueryFlag::Report,
        "conflicts" => QueryFlag::Conflicts,
        "progress" => QueryFlag::Progress,
        "release" => QueryFlag::Release,
        "renew" => QueryFlag::Renew,
        "force" => QueryFlag::Force,
        "incomplete" => QueryFlag::Incomplete,
        "fail" => QueryFlag::Fail,
        "codes" => QueryFlag::Codes,
        "untyped" => QueryFlag::Untyped,
        "stop_on_error" => QueryFlag::StopOnError,
        "leader" => QueryFlag::Leader,
        "clock" => QueryFlag::Clock,
        "lineage" => QueryFlag::Lineage,
        _ => return None,
    })
}

/// Decodes `+` and percent escapes. Invalid UTF-8, which no parameter can use, becomes U+FFFD.
fn decode(text: &str) -> Result<Cow<'_, str>, BadParam> {
    if !text.contains(['%', '+']) {
        return Ok(Cow::Borrowed(text));
    }
    for (position, _) in text.match_indices('%') {
        let escape = &text.as_bytes()[position..text.len().min(position + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            return Err(BadParam::Escape(String::from_utf8_lossy(escape).into_owned()));
        }
    }
    let spaced = text.replace('+', " ");
    Ok(Cow::Owned(percent_decode_str(&spaced).decode_utf8_lossy().into_owned()))
}

/// Parses a level. An unknown name means the default, because some clients use their own names for
/// a read from the leader.
fn read_level(value: &str) -> RequestedLevel {
    const LEVELS: &[(&str, RequestedLevel)] = &[
        ("none", RequestedLevel::Fixed(crate::node::Level::None)),
        ("weak", RequestedLevel::Fixed(crate::node::Level::Weak)),
        ("linearizable", RequestedLevel::Fixed(crate::node::Level::Linearizable)),
        ("strong", RequestedLevel::Fixed(crate::node::Level::Strong)),
        ("auto", RequestedLevel::Auto),
    ];
    let entry = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
    entry.map_or_else(RequestedLevel::default, |(_, level)| *level)
}

fn read_names(value: &str) -> Vec<String> {
    value.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Limits a name to what a log entry can hold, and a terminal can print.
fn read_file_name(value: &str) -> String {
    value.chars().filter(|letter| !letter.is_control()).take(FILE_NAME_CHARS_MAX).collect()
}

/// As in rqlite, an unknown name means both fields.
fn read_error_fields(value: &str) -> ErrorFields {
    match value {
        "v1" | "V1" => ErrorFields::Text,
        "v2" | "V2" => ErrorFields::Object,
        _ => ErrorFields::Both,
    }
}

/// Unknown formats mean the default one.
fn read_format(value: &str) -> RequestedFormat {
    match value {
        _ if value.eq_ignore_ascii_case("sql") => RequestedFormat::Sql,
        _ if value.eq_ignore_ascii_case("delete") => RequestedFormat::Delete,
        _ => RequestedFormat::Binary,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_and_the_first_one_wins() {
        let params = Params::parse(
            "timeout=2s&timeout=x&level=STRONG&q=SELECT+%271%27%2b1&fmt=SQL&tables=a,%20b,,&ver=2\
             &key=store.raft&trailing_logs=9&index=7&db_timeout=1ms&retries=-1&unknown=%41&pretty=false",
        )
        .unwrap();
        assert_eq!(params.timeout(), Duration::from_secs(2));
        assert_eq!(params.level, RequestedLevel::Fixed(crate::node::Level::Strong));
        assert_eq!(params.sql.as_deref(), Some("SELECT '1'+1"));
        assert_eq!(params.format, RequestedFormat::Sql);
        assert_eq!(params.tables, ["a", " b"]);
        assert!(
            params.wants_node_list
                && params.has(QueryFlag::Pretty)
                && !params.has(QueryFlag::Timings)
        );
        assert_eq!(params.key.as_deref(), Some("store.raft"));
        assert_eq!((params.trailing_logs, params.index), (9, 7));
        assert_eq!(params.retries, 0);
        assert_eq!(Params::parse("retries=3").unwrap().retries, 3);
        assert_eq!(params.db_timeout, Some(Duration::from_millis(1)));
        assert_eq!(Params::parse("&&level=nonsense&fmt=x").unwrap(), Params::default());
        assert_eq!(Params::parse("Pretty").unwrap(), Params::default());
    }

    #[test]
    fn all_parameters_fit_into_one_query_twice() {
        let arms = include_str!("params.rs").lines().map(str::trim);
        let names = arms.filter_map(|arm| arm.strip_prefix('"')?.split_once('"'));
        // This flag refuses a value.
        let names: Vec<_> = names.filter(|name| name.0 != "replace").collect();
        let query =
            |value| names.iter().flat_map(|name| [name.0, "=", value, "&"]).collect::<String>();
        let once = Params::parse(&query("0")).unwrap();
        assert_eq!((once.before, once.backup_max_age), (Some(0), Some(Duration::ZERO)));
        assert_eq!(Params::parse(&(query("0") + &query("x") + "%71=x")), Ok(once));
    }

    #[test]
    fn freshness_parameters_combine_in_any_order() {
        let freshness = |strict| Some(Freshness { staleness_max: Duration::from_secs(1), strict });
        let read = |query| Params::parse(query).unwrap().freshness;
        assert_eq!(read("freshness_strict&freshness=1s"), freshness(true));
        assert_eq!(read("freshness=1s"), freshness(false));
        assert_eq!(read("freshness=0&freshness_strict"), None);
    }

    #[test]
    fn errors_have_the_texts_that_clients_expect() {
        for (query, text) in [
            ("a;b", "invalid semicolon separator in query"),
            ("q=%zz", "invalid URL escape \"%zz\""),
            ("q=1%2", "invalid URL escape \"%2\""),
            ("timeout=5", "timeout is not a valid duration"),
            ("timeout", "timeout is not a valid duration"),
            ("freshness=1w", "freshness is not a valid duration"),
            ("db_timeout=x", "db_timeout is not a valid duration"),
            ("linearizable_timeout=1", "linearizable_timeout is not a valid duration"),
            ("retries=1.5", "retries is not a valid integer"),
            ("trailing_logs=x", "trailing_logs is not a valid integer"),
            ("freshness_strict", "freshness_strict requires freshness"),
            ("q=", "query parameter not set"),
        ] {
            assert_eq!(Params::parse(query).unwrap_err().to_string(), text, "{query}");
        }
    }
}
