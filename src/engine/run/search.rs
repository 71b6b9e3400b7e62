//! Linear-time replacements for `instr()` and `replace()` (SQLite: lang_corefunc.html).
//!
//! The built-in versions are quadratic. Two long strings can take hours inside a single VM
//! instruction, where no limit can interrupt them. The replacements return the same results.

use std::borrow::Cow;

use memchr::memmem;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{Assign, ToSql, ValueRef};
use rusqlite::{Connection, Error, Result, ffi};

use super::raw;
use crate::common::memory;

/// Patterns up to this length use a naive search, which is cheaper when matches are frequent.
const SHORT_BYTES: usize = 16;

/// The flags of a function whose result depends only on its arguments.
pub(super) const PURE: FunctionFlags = FunctionFlags::SQLITE_UTF8
    .union(FunctionFlags::SQLITE_DETERMINISTIC)
    .union(FunctionFlags::SQLITE_INNOCUOUS);

/// The result of `replace()`.
enum Replaced {
    /// The first argument, with its original type.
    Unchanged,
    /// Text that may be invalid UTF-8, and the bytes charged to the memory budget for it.
    Text(Vec<u8>, usize),
}

impl Drop for Replaced {
    fn drop(&mut self) {
        if let Self::Text(_, charged) = self {
            memory::refund(*charged);
        }
    }
}

impl ToSql for Replaced {
    fn to_sql(&self, result: Assign<'_>) -> Result<()> {
        match self {
            Self::Unchanged => result.assign_arg(0),
            Self::Text(text, _) => ValueRef::Text(text).to_sql(result),
        }
    }
}

/// Overrides the built-in functions. Results are limited to `bytes_max` bytes. With `keeps_type`,
/// an empty pattern returns the first argument without converting it to text, as log entries of
/// format 1 require.
pub(in crate::engine) fn install(
    connection: &Connection,
    bytes_max: usize,
    keeps_type: bool,
) -> Result<()> {
    connection.create_scalar_function("instr", 2, PURE, |context| {
        let are_blobs = (0..2).all(|at| matches!(context.get_raw(at), ValueRef::Blob(_)));
        let (Some(searched), Some(pattern)) = (text(context, 0)?, text(context, 1)?) else {
            return Ok(None);
        };
        Ok(Some(position(&searched, &pattern, !are_blobs)))
    })?;
    connection.create_scalar_function("replace", 3, PURE, move |context| {
        let (Some(searched), Some(pattern)) = (text(context, 0)?, text(context, 1)?) else {
            return Ok(None);
        };
        if pattern.first().is_none_or(|first| *first == 0) {
            let text = || Replaced::Text(searched.into_owned(), 0);
            return Ok(Some(if keeps_type { Replaced::Unchanged } else { text() }));
        }
        let Some(replacement) = text(context, 2)? else { return Ok(None) };
        let error = |code| Error::SqliteFailure(ffi::Error::new(code), None);
        // The result is built here, and then SQLite copies it.
        let growth = replacement.len().saturating_sub(pattern.len());
        let matches = if growth > 0 { memmem::find_iter(&searched, &pattern).count() } else { 0 };
        let bytes = matches.saturating_mul(growth).saturating_add(searched.len());
        if growth > 0 && bytes > bytes_max {
            return Err(error(ffi::SQLITE_TOOBIG));
        }
        memory::charge(bytes).map_err(|_| error(ffi::SQLITE_NOMEM))?;
        let text = replace(&searched, &pattern, &replacement);
        let fits = text.len() <= bytes_max;
        // Built in either case, because dropping it refunds the charge.
        let replaced = Replaced::Text(text, bytes);
        if fits { Ok(Some(replaced)) } else { Err(error(ffi::SQLITE_TOOBIG)) }
    })
}

/// Returns an argument as text, or `None` for NULL.
pub(super) fn text<'c>(context: &'c Context<'_>, at: usize) -> Result<Option<Cow<'c, [u8]>>> {
    match context.get_raw(at) {
        ValueRef::Null => Ok(None),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Ok(Some(Cow::Borrowed(bytes))),
        number @ (ValueRef::Integer(_) | ValueRef::Real(_)) => {
            raw::number_as_text(context, number).map(|text| Some(Cow::Owned(text.into_bytes())))
        }
    }
}

/// Returns the 1-based position of `pattern` in characters or bytes, or 0 if it is absent.
fn position(searched: &[u8], pattern: &[u8], in_characters: bool) -> i64 {
    let continues = |byte: &&u8| **byte & 0xc0 == 0x80;
    if pattern.is_empty() {
        return 1;
    }
    // Matches never start inside a character, so this pattern can match only at the start.
    if in_characters && continues(&&pattern[0]) {
        return i64::from(searched.starts_with(pattern));
    }
    let Some(at) = memmem::find(searched, pattern) else { return 0 };
    let skipped = if in_characters && at > 0 {
        at - searched[1..=at].iter().filter(continues).count()
    } else {
        at
    };
    i64::try_from(skipped).unwrap_or(i64::MAX).saturating_add(1)
}

/// Replaces all matches.
fn replace(searched: &[u8], pattern: &[u8], replacement: &[u8]) -> Vec<u8> {
    let mut replaced = Vec::with_capacity(searched.len());
    let mut copied = 0;
    let mut put = |at: usize| {
        replaced.extend_from_slice(&searched[copied..at]);
        replaced.extend_from_slice(replacement);
        copied = at + pattern.len();
    };
    if pattern.len() <= SHORT_BYTES {
        let mut at = 0;
        while let Some(part) = searched.get(at..at + pattern.len()) {
            if part[0] == pattern[0] && part == pattern {
                put(at);
                at += pattern.len();
            } else {
                at += 1;
            }
        }
    } else {
        memmem::find_iter(searched, pattern).for_each(put);
    }
    replaced.extend_from_slice(&searched[copied..]);
    replaced
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// Values of every type, including invalid UTF-8 and self-overlapping strings.
    const VALUES: [&str; 24] = [
        "NULL",
        "''",
        "x''",
        "0",
        "1",
        "10.5",
        "1e300",
        "-7",
        "'a'",
        "'aa'",
        "'aab'",
        "'aaab'",
        "'abcabcabd'",
        "'abd'",
        "x'616162'",
        "x'61'",
        "'\u{e9}t\u{e9}'",
        "'t\u{e9}'",
        "'\u{1f600}x\u{1f600}'",
        "CAST(x'a9' AS TEXT)",
        "CAST(x'74c3' AS TEXT)",
        "x'c3a974c3a9'",
        "CAST(x'6100' AS TEXT)",
        "CAST(x'0061' AS TEXT)",
    ];

    #[test]
    fn results_match_the_built_in_functions() {
        let (plain, patched) =
            (Connection::open_in_memory().unwrap(), Connection::open_in_memory().unwrap());
        install(&patched, 1000, false).unwrap();
        let eval = |connection: &Connection, sql: &str| -> Vec<u8> {
            let quoted = format!("SELECT typeof({sql}) || hex({sql})");
            connection.query_row(&quoted, [], |row| row.get::<_, String>(0)).unwrap().into_bytes()
        };
        for first in VALUES {
            for second in VALUES {
                let sql = format!("instr({first}, {second})");
                assert_eq!(eval(&patched, &sql), eval(&plain, &sql), "{sql}");
                for third in ["NULL", "''", "'a'", "'longer'", "x'ff'", "2.50"] {
                    let sql = format!("replace({first}, {second}, {third})");
                    assert_eq!(eval(&patched, &sql), eval(&plain, &sql), "{sql}");
                }
            }
        }
        let sql = "SELECT length(replace(hex(zeroblob(400)), '0', 'ab'))";
        let error = patched.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap_err();
        assert!(error.to_string().contains("too big"), "{error}");
    }

    #[test]
    fn long_patterns_take_no_longer_than_short_ones() {
        let patched = Connection::open_in_memory().unwrap();
        install(&patched, 1 << 28, false).unwrap();
        let begin = Instant::now();
        let sql = "SELECT instr(hex(zeroblob(5000000)), hex(zeroblob(2500000)) || '1')
                   + length(replace(hex(zeroblob(5000000)), hex(zeroblob(2500000)) || '1', ''))";
        let total: i64 = patched.query_row(sql, [], |row| row.get(0)).unwrap();
        assert_eq!(total, 10_000_000);
        assert!(begin.elapsed() < Duration::from_secs(60), "SQLite's own takes hours");
    }
}
