//! `/db/sql`: shows a statement with its non-deterministic parts replaced.
//!
//! The output is only informational. Statements that run are never rewritten: nodes agree because
//! only the leader runs SQL, and all nodes write the pages that it changed. The endpoint exists
//! because rqlite clients use it to check SQL, and they get the same fields here. Only `random()`,
//! `randomblob(N)` and `'now'` are replaced. CREATE statements are left unchanged, because they
//! store the call itself.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Instant;

use crate::api::body::{self, Submission};
use crate::api::call::{RouteCall, RouteResult};
use crate::api::encode::json::{indent, push_array, push_double, push_string};
use crate::api::encode::reply;
use crate::api::guards::memory::{READ_BYTES, refusal};
use crate::api::params::{Params, QueryFlag};
use crate::common::http::Method;
use crate::common::os;
use crate::common::util::sql_cause::SqlCause;
use crate::engine::sql::lexer::{Kind, Token, Tokens};
use crate::node::ReadError;
use crate::replication::command::Statement;

/// Largest `N` for which `randomblob(N)` is replaced.
const BLOB_BYTES_MAX: usize = 4096;
/// The Julian day of 1970-01-01.
const JULIAN_DAY_1970: f64 = 2_440_587.5;
/// Without leap seconds, as SQLite counts.
const SECONDS_PER_DAY: f64 = 86_400.0;

/// Returns the rewritten form of each statement, or its syntax error.
pub(in crate::api) fn sql(call: &mut RouteCall<'_, '_>) -> RouteResult {
    let started = Instant::now();
    let Submission { statements, held: _held, .. } = if call.request.method == Method::Get {
        call.params.sql.as_ref().ok_or_else(|| reply::text(400, "query not specified"))?;
        call.sql_in_query()
    } else {
        let body = call.body()?;
        call.parse(body, body::BodyFormat::Json)?
    };
    let mut job = call.job(READ_BYTES)?;
    let errors: Result<Vec<_>, ReadError> = job.run(|| {
        statements.iter().map(|statement| call.node.reads().syntax_error(&statement.sql)).collect()
    });
    if let Some(shortage) = job.shortage() {
        return Ok(refusal(shortage));
    }
    let mut out = b"{\"results\":".to_vec();
    push_array(&mut out, statements.iter().zip(&errors?), |out, (statement, error)| {
        push_analysis(out, statement, error.as_deref(), call.params);
    });
    if call.has(QueryFlag::Timings) {
        out.extend(b",\"time\":");
        push_double(&mut out, started.elapsed().as_secs_f64());
    }
    out.push(b'}');
    Ok(reply::bytes(if call.has(QueryFlag::Pretty) { indent(&out) } else { out }))
}

fn push_analysis(out: &mut Vec<u8>, statement: &Statement, error: Option<&str>, params: &Params) {
    out.extend(b"{\"original\":");
    push_string(out, &statement.sql);
    if let Some(error) = error.filter(|error| is_about_syntax(error)) {
        out.extend(b",\"error\":");
        push_string(out, error);
    } else {
        let mut rewriter = Rewriter {
            replaces_random: !params.has(QueryFlag::KeepRandom),
            replaces_time: !params.has(QueryFlag::KeepTime),
            julian_day: os::wall_clock().as_secs_f64() / SECONDS_PER_DAY + JULIAN_DAY_1970,
            random: &mut || RandomState::new().build_hasher().finish(),
        };
        out.extend(b",\"rewritten\":");
        push_string(out, &rewriter.rewrite(&statement.sql));
    }
    out.push(b'}');
}

/// Separates syntax errors from other SQLite errors, such as a missing table.
fn is_about_syntax(error: &str) -> bool {
    matches!(SqlCause::classify(None, error), Some(SqlCause::Syntax | SqlCause::Incomplete))
}

struct Rewriter<'r> {
    replaces_random: bool,
    replaces_time: bool,
    /// The current time, which replaces `'now'`.
    julian_day: f64,
    random: &'r mut dyn FnMut() -> u64,
}

/// An open parenthesis, with the word before it and the current argument's index.
struct Bracket {
    name: String,
    argument: usize,
    /// Whether the position is inside an ORDER BY clause, where `random()` is not replaced.
    is_ordering: bool,
}

impl Rewriter<'_> {
    fn rewrite(&mut self, sql: &str) -> String {
        let all: Vec<Token<'_>> = Tokens::of(sql).collect();
        let non_blank: Vec<usize> =
            (0..all.len()).filter(|position| all[*position].kind != Kind::Blank).collect();
        let at = |n: usize| non_blank.get(n).map(|position| all[*position]);
        let (mut out, mut copied) = (String::new(), 0);
        let mut brackets = vec![Bracket { name: String::new(), argument: 0, is_ordering: false }];
        let mut is_create = false;
        let mut n = 0;
        while let Some(token) = at(n) {
            let before = n.checked_sub(1).and_then(at);
            if before.is_none_or(|before| before.is_sign(";")) {
                is_create = token.is_word("create");
            }
            let bracket = brackets.last_mut().expect("the outermost is never closed");
            let ahead = [at(n + 1), at(n + 2), at(n + 3)];
            if let Some((width, text)) = self.replacement(token, before, ahead, bracket)
                && !is_create
            {
                out.extend(
                    all[copied..non_blank[n]].iter().map(|token| token.text).chain([&*text]),
                );
                copied = non_blank[n + width - 1] + 1;
                n += width;
                continue;
            }
            track(&mut brackets, token, before);
            n += 1;
        }
        out.extend(all[copied..].iter().map(|token| token.text));
        out
    }

    /// Returns the number of tokens to replace and their replacement.
    fn replacement(
        &mut self,
        token: Token<'_>,
        before: Option<Token<'_>>,
        ahead: [Option<Token<'_>>; 3],
        bracket: &Bracket,
    ) -> Option<(usize, String)> {
        let is = |token: Option<Token<'_>>, sign| token.is_some_and(|t| t.is_sign(sign));
        if self.replaces_random && is(ahead[0], "(") {
            if token.is_word("random") && is(ahead[1], ")") && !bracket.is_ordering {
                return Some((3, (self.random)().cast_signed().to_string()));
            }
            if token.is_word("randomblob") && is(ahead[2], ")") {
                let length = ahead[1]?.text.parse().ok().filter(|n| *n <= BLOB_BYTES_MAX)?;
                return Some((4, self.random_blob(length)));
            }
        }
        let is_whole_argument =
            (is(before, "(") || is(before, ",")) && (is(ahead[0], ")") || is(ahead[0], ","));
        let is_now = token.name().is_some_and(|name| name.eq_ignore_ascii_case("now"));
        (self.replaces_time && is_now && is_whole_argument && takes_time(bracket))
            .then(|| (1, format!("{:.6}", self.julian_day)))
    }

    fn random_blob(&mut self, length: usize) -> String {
        let mut digits = String::new();
        while digits.len() < 2 * length.max(1) {
            digits.push_str(&format!("{:016x}", (self.random)()));
        }
        digits.truncate(2 * length.max(1));
        format!("x'{digits}'")
    }
}

/// Whether the current argument is the time value of one of SQLite's date functions.
fn takes_time(bracket: &Bracket) -> bool {
    match bracket.name.as_str() {
        "date" | "time" | "datetime" | "julianday" | "unixepoch" => bracket.argument == 0,
        "strftime" => bracket.argument == 1,
        "timediff" => bracket.argument <= 1,
        _ => false,
    }
}

/// Tracks parentheses, commas and ORDER BY.
fn track(brackets: &mut Vec<Bracket>, token: Token<'_>, before: Option<Token<'_>>) {
    let bracket = brackets.last_mut().expect("the outermost is never closed");
    if token.is_sign("(") {
        let name = before.filter(|t| t.kind == Kind::Word).map(|t| t.text.to_ascii_lowercase());
        let is_ordering = bracket.is_ordering;
        brackets.push(Bracket { name: name.unwrap_or_default(), argument: 0, is_ordering });
    } else if token.is_sign(")") {
        if brackets.len() > 1 {
            brackets.pop();
        }
    } else if token.is_sign(",") {
        bracket.argument += 1;
    } else if token.is_word("by") && before.is_some_and(|before| before.is_word("order")) {
        bracket.is_ordering = true;
    } else if token.is_word("limit") || token.is_sign(";") {
        bracket.is_ordering = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(sql: &str) -> String {
        let mut rewriter = Rewriter {
            replaces_random: true,
            replaces_time: true,
            julian_day: 2_461_365.5,
            random: &mut || 0xfedc_ba98_7654_3210,
        };
        rewriter.rewrite(sql)
    }

    #[test]
    fn calls_that_differ_from_node_to_node_are_replaced() {
        for (sql, expected) in [
            ("INSERT INTO t VALUES(random())", "INSERT INTO t VALUES(-81985529216486896)"),
            ("SELECT RANDOM /* x */ ( ), 1", "SELECT -81985529216486896, 1"),
            ("SELECT randomblob(2), randomblob(0)", "SELECT x'fedc', x'fe'"),
            ("SELECT datetime('now', '+1 day')", "SELECT datetime(2461365.500000, '+1 day')"),
            ("SELECT strftime('%s', 'NOW')", "SELECT strftime('%s', 2461365.500000)"),
            ("SELECT timediff(\"now\", now)", "SELECT timediff(2461365.500000, 2461365.500000)"),
            ("SELECT 1; SELECT date('now')", "SELECT 1; SELECT date(2461365.500000)"),
        ] {
            assert_eq!(rewrite(sql), expected);
        }
    }

    #[test]
    fn other_sql_is_unchanged() {
        for sql in [
            "SELECT * FROM t ORDER BY random() LIMIT 1",
            "SELECT * FROM (SELECT a FROM t ORDER BY abs(random()))",
            "SELECT 'random()', \"random\", random, randomblob(n), randomblob(9999999)",
            "SELECT date('now ', 'now'), upper('now'), date(a = 'now'), date()",
            "CREATE TABLE t(a DEFAULT (random()), b DEFAULT (date('now')))",
            "-- random()\n",
            "",
        ] {
            assert_eq!(rewrite(sql), sql);
        }
    }

    #[test]
    fn only_syntax_errors_are_reported() {
        assert!(is_about_syntax("near \"SELEC\": syntax error"));
        assert!(!is_about_syntax("no such table: t"));
    }
}
