//! Detects whether SQL reads the clock, by running it.
//!
//! SQL has many ways to get the time, such as `CURRENT_TIMESTAMP`, `datetime()` and
//! `unixepoch('subsec')`, and the same functions also convert stored dates. The text alone is
//! therefore unreliable. Every clock read ends in the VFS method `xCurrentTimeInt64`, so this
//! module watches for calls to that method.
//!
//! `observe` watches arbitrary work on the current thread. `is_read_by` evaluates the parts of an
//! expression in an empty in-memory database, called the probe.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::sync::{Mutex, Once};

use rusqlite::limits::Limit;
use rusqlite::{Connection, OpenFlags, params_from_iter};

use super::sql::lexer::{Kind, Token};
use super::sql::tokens::{name_of, top_level};
use super::vfs_adapter::{ResultCode, Vfs, VfsHandle};
use crate::common::os;

const VFS_NAME: &CStr = c"quorlite-clock-probe";

/// The longest value in a probe, so that a call such as `zeroblob(1e9)` fails at once.
const VALUE_BYTES_MAX: i32 = 4096;

/// The memory limit for cached results. An application repeats a few expressions many times.
const CACHE_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static WAS_READ: Cell<bool> = const { Cell::new(false) };
}

static PROBE: Mutex<Option<ClockProbe>> = Mutex::new(None);

/// An empty database in which expressions are evaluated, with a cache of the results by query.
struct ClockProbe {
    connection: Connection,
    cache: BTreeMap<String, bool>,
    cache_bytes: usize,
}

/// Runs `work`, and also returns whether it has read the clock. Only connections whose VFS has
/// [`current_time`] are watched, such as those to a virtual database.
pub(crate) fn observe<T>(work: impl FnOnce() -> T) -> (T, bool) {
    let was_read_before = WAS_READ.replace(false);
    let result = work();
    let was_read = WAS_READ.get();
    WAS_READ.set(was_read_before || was_read);
    (result, was_read)
}

/// Whether any part of an expression without subqueries reads the clock.
///
/// Each function call and each word runs on its own, because a branch such as that of
/// `CASE WHEN paid THEN datetime() END` would be skipped for some rows.
pub(super) fn is_read_by(expression: &[Token<'_>]) -> bool {
    (0..expression.len()).filter(|at| expression[*at].kind == Kind::Word).any(|at| {
        let rest = &expression[at..];
        let is_call = rest.get(1).is_some_and(|next| next.is_sign("("));
        let length = if is_call { top_level(rest).nth(2).unwrap_or(rest.len()) } else { 1 };
        let mut probe = os::lock(&PROBE);
        if probe.is_none() {
            *probe = ClockProbe::open().ok();
        }
        probe.as_mut().is_some_and(|probe| probe.is_read_by(&rest[..length]))
    })
}

/// Returns the time of the VFS below, and records for [`observe`] that the clock was read.
pub(super) fn current_time(below: VfsHandle) -> Result<i64, ResultCode> {
    WAS_READ.set(true);
    below.current_time()
}

/// The VFS of the [`ClockProbe`].
struct ProbeVfs;

impl Vfs for ProbeVfs {
    fn current_time(&self, below: VfsHandle) -> Result<i64, ResultCode> {
        current_time(below)
    }
}

impl ClockProbe {
    fn open() -> rusqlite::Result<Self> {
        static REGISTERED: Once = Once::new();
        REGISTERED.call_once(|| {
            VfsHandle::current_default().register_above(VFS_NAME, &ProbeVfs);
        });
        let connection =
            Connection::open_in_memory_with_flags_and_vfs(OpenFlags::default(), VFS_NAME)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
        Ok(Self { connection, cache: BTreeMap::new(), cache_bytes: 0 })
    }

    fn is_read_by(&mut self, term: &[Token<'_>]) -> bool {
        let query = query_for(term);
        if let Some(was_read) = self.cache.get(&query) {
            return *was_read;
        }
        // Errors are ignored, because many terms, such as a lone `CASE`, are not valid expressions.
        let (_, was_read) = observe(|| self.run(&query));
        self.cache_bytes += size_of::<String>() + query.len();
        if self.cache_bytes > CACHE_BYTES_MAX {
            (self.cache, self.cache_bytes) = Default::default();
        } else {
            self.cache.insert(query, was_read);
        }
        was_read
    }

    /// Runs a query once with NULL and once with 0 for all its parameters. The first run reaches the
    /// clock in `date(coalesce(?, 'now'))`, and the second in `strftime(?, 'now')`.
    fn run(&self, query: &str) -> rusqlite::Result<()> {
        let mut statement = self.connection.prepare(query)?;
        for value in [None, Some(0)] {
            statement.exists(params_from_iter(vec![value; statement.parameter_count()]))?;
        }
        Ok(())
    }
}

/// Builds a query that evaluates a term without its table, by binding each column name to a
/// parameter.
fn query_for(term: &[Token<'_>]) -> String {
    let is_name = |at: usize| matches!(term[at].kind, Kind::Word | Kind::Quoted);
    let is_qualifier =
        |at: usize| is_name(at) && term.get(at + 1).is_some_and(|next| next.is_sign("."));
    let (mut expression, mut names) = (String::new(), BTreeSet::new());
    for (at, token) in term.iter().enumerate() {
        if is_qualifier(at) || at > 0 && is_qualifier(at - 1) {
            continue;
        }
        if is_name(at) {
            names.extend(name_of(token));
        }
        expression += token.text;
        // The tokens of `||` and `1e-3` must stay together, but `--` would begin a comment.
        let needs_space = |next: &Token<'_>| {
            token.kind != Kind::Sign && next.kind != Kind::Sign
                || token.is_sign("-") && next.is_sign("-")
        };
        expression += if term.get(at + 1).is_some_and(needs_space) { " " } else { "" };
    }
    let columns = names.iter().map(|name| format!(",:any AS \"{}\"", name.replace('"', "\"\"")));
    format!("SELECT {expression} FROM (SELECT NULL{})", columns.collect::<Vec<_>>().concat())
}

#[cfg(test)]
mod tests {
    use crate::engine::db::sql::lexer;

    fn is_read_by(expression: &str) -> bool {
        super::is_read_by(&lexer::non_blank(expression).collect::<Vec<_>>())
    }

    #[test]
    fn every_form_of_clock_read_is_detected() {
        for expression in [
            "current_timestamp",
            "datetime()",
            "date ( )",
            "julianday() * 86400.5",
            "strftime('%s')",
            "strftime(:format, 'NOW')",
            "unixepoch('subsec')",
            "datetime('n' || 'ow', '+' || main.t.\"days\" || ' days')",
            "date(coalesce(day, 'now'))",
            "CASE WHEN paid THEN CAST(time() AS TEXT) END",
            "from_an_extension(CURRENT_DATE)",
        ] {
            assert!(is_read_by(expression) && is_read_by(expression), "{expression}");
        }
    }

    #[test]
    fn a_conversion_of_a_stored_date_does_not_read_the_clock() {
        for expression in [
            "'now'",
            "upper('now')",
            "unixepoch(created)",
            "datetime(?)",
            "date('2030-01-01', '+1 day')",
            "\"current_time\"",
            "hex(zeroblob(1e9))",
            "datetime(",
        ] {
            assert!(!is_read_by(expression), "{expression}");
        }
    }
}
