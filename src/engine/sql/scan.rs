//! Quick checks on an SQL text that may hold several statements. The module `class` classifies a
//! single statement.
//!
//! The checks decide only whether a text may share a transaction with other requests, and what is
//! rejected early. Permissions are enforced by the authorizer, so misjudged SQL merely runs slower
//! or is rejected later.

use super::class::StatementClass;
use super::lexer::{head, non_blank};
use super::pragmas::Pragma;
use super::splitter::Splitter;

/// Whether `sql` holds only whitespace, comments and semicolons.
pub(in crate::engine) fn is_blank(sql: &str) -> bool {
    head(sql).is_none()
}

/// Whether the result may depend on the database, unlike that of `SELECT 1`.
pub(crate) fn may_read_table(sql: &str) -> bool {
    non_blank(sql).any(|token| ["FROM", "IN", "PRAGMA"].iter().any(|word| token.is_word(word)))
}

/// Whether `sql` must not share a transaction with other requests, because it may end the
/// transaction, cannot run in one, or changes the connection's state.
pub fn must_run_alone(sql: &str) -> bool {
    if !may_be_several(sql) && !mentions_rollback(sql) {
        return head(sql).is_some_and(|token| StatementClass::for_keyword(token).runs_alone());
    }
    let mut at_start = true;
    non_blank(sql).any(|token| {
        let starts = std::mem::replace(&mut at_start, token.is_sign(";"));
        token.is_word("ROLLBACK") || (starts && StatementClass::for_keyword(token).runs_alone())
    })
}

/// Whether `sql` sets `journal_mode`, `wal_autocheckpoint`, `synchronous` or `query_only`, or runs
/// `wal_checkpoint`. Such a request is rejected as a whole.
pub fn disallowed_pragma(sql: &str) -> bool {
    let may_be_several = may_be_several(sql);
    let mut tokens = non_blank(sql);
    let mut at_start = true;
    while let Some(token) = tokens.next() {
        let pragma = || Pragma::after_keyword(tokens.clone());
        if at_start && token.is_word("PRAGMA") && pragma().is_some_and(Pragma::refuses_request) {
            return true;
        }
        // EXPLAIN does not stop a pragma that acts while it is compiled.
        let explains = || ["EXPLAIN", "QUERY", "PLAN"].iter().any(|word| token.is_word(word));
        at_start = token.is_sign(";") || (at_start && explains());
        if !at_start && !may_be_several {
            break;
        }
    }
    false
}

/// Whether anything follows a semicolon. If not, there is one statement and callers need only its
/// first tokens. Tokenizing each statement completely would take a fifth of the time of a bulk
/// insert.
pub(in crate::engine) fn may_be_several(sql: &str) -> bool {
    memchr::memchr(b';', sql.as_bytes()).is_some_and(|at| at + 1 < sql.len())
}

fn mentions_rollback(sql: &str) -> bool {
    let bytes = sql.as_bytes();
    let mut ends =
        memchr::memchr2_iter(b'k', b'K', bytes).filter_map(|at| bytes[..=at].last_chunk::<8>());
    ends.any(|word| word.eq_ignore_ascii_case(b"ROLLBACK"))
}

/// Whether a statement of `sql` starts with BEGIN or SAVEPOINT, even if the rest is misspelt.
pub(crate) fn has_begin(sql: &str) -> bool {
    let mut heads = Splitter::pieces(sql).into_iter().filter_map(head);
    heads.any(|token| StatementClass::for_keyword(token).begins())
}

/// Whether the first statement is a PRAGMA.
pub fn is_pragma(sql: &str) -> bool {
    StatementClass::from_sql(sql).is_pragma()
}

/// Whether this keyword appears anywhere in `sql`.
pub(in crate::engine) fn has_word(sql: &str, word: &str) -> bool {
    non_blank(sql).any(|token| token.is_word(word))
}

/// Whether the SQL of a schema element creates a virtual table.
pub(crate) fn is_virtual_table(sql: &str) -> bool {
    non_blank(sql).nth(1).is_some_and(|token| token.is_word("VIRTUAL"))
}

/// Returns the first `count` words, quoted names or strings. Skips all other tokens.
pub fn words(sql: &str, count: usize) -> Vec<&str> {
    non_blank(sql).filter_map(|token| token.name()).take(count).collect()
}

/// Where the first statement begins, in bytes; `None` when there is nothing to run.
pub(crate) fn first_word(sql: &str) -> Option<usize> {
    head(sql).map(|token| token.text.as_ptr().addr() - sql.as_ptr().addr())
}

/// Whether `sql` contains `part`, which must begin in lower case, ignoring case. This is much
/// faster than the lexer if `part` begins with a rare letter.
pub(crate) fn contains(sql: &str, part: &str) -> bool {
    let (sql, part) = (sql.as_bytes(), part.as_bytes());
    memchr::memchr2_iter(part[0], part[0].to_ascii_uppercase(), sql)
        .any(|at| sql.get(at..at + part.len()).is_some_and(|text| text.eq_ignore_ascii_case(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_texts() {
        for sql in ["", " ", ";", "-- x", "/* ; */ ; -- ;\n", "/* open", "\u{0}x"] {
            assert!(is_blank(sql), "{sql:?}");
        }
        for sql in ["x", "'", "/**/1", "-- a\nb"] {
            assert!(!is_blank(sql), "{sql:?}");
        }
    }

    #[test]
    fn statements_that_may_end_a_transaction_run_alone() {
        for sql in [
            "BEGIN",
            "/* x */ commit",
            "SELECT 1; end",
            "INSERT OR rollback INTO t VALUES(1)",
            "CREATE TABLE t(a UNIQUE ON CONFLICT ROLLBACK)",
            "vacuum",
            "PRAGMA user_version",
        ] {
            assert!(must_run_alone(sql), "{sql:?}");
        }
        for sql in [
            "INSERT INTO t VALUES('ROLLBACK; BEGIN', \"rollback\", :rollback)",
            "SELECT CASE WHEN 1 THEN 2 END -- ; COMMIT",
            "UPDATE t SET a = 'it''s; BEGIN'",
            "CREATE TABLE t(beginning, [end])",
        ] {
            assert!(!must_run_alone(sql), "{sql:?}");
        }
    }

    #[test]
    fn disallowed_pragmas_however_written() {
        for sql in [
            "PRAGMA journal_mode=delete",
            "pragma main . \"JOURNAL_MODE\" (wal)",
            "-- c\n/* c */ PRAGMA/**/synchronous = 2",
            "SELECT 1; PRAGMA 'query_only'=0",
            "PRAGMA wal_checkpoint",
            "PRAGMA [wal_checkpoint](TRUNCATE)",
            "EXPLAIN QUERY PLAN PRAGMA `wal_autocheckpoint`=1",
            ";;PRAGMA main.wal_checkpoint",
        ] {
            assert!(disallowed_pragma(sql), "{sql:?}");
        }
        for sql in [
            "PRAGMA journal_mode",
            "PRAGMA synchronous; SELECT '=1'",
            "SELECT 'PRAGMA journal_mode=wal'",
            "-- PRAGMA journal_mode=wal\nSELECT 1",
            "PRAGMA table_info(journal_mode)",
            "INSERT INTO pragma(journal_mode) VALUES(1)",
        ] {
            assert!(!disallowed_pragma(sql), "{sql:?}");
        }
    }
}
