//! Decides where a statement without a semicolon ends, for input in the style of rqlite's shell.
//!
//! rqlite's shell runs each line immediately, even a `DELETE` in a trigger body. Here, an
//! incomplete statement waits for the next line. A complete statement without a semicolon may also
//! continue, for example with `WHERE`. It ends if the next line starts with a statement keyword.
//!
//! A program may send one line and then wait for the result. A pause in the input therefore ends
//! the statement too, unless running it early could change the wrong rows.

use crate::engine::sql::lexer::{Token, non_blank};

/// Keywords that start a statement.
const BEGINNINGS: &str = "ALTER ANALYZE ATTACH BEGIN COMMIT CREATE DELETE DETACH DROP END EXPLAIN \
    INSERT PRAGMA REINDEX RELEASE REPLACE ROLLBACK SAVEPOINT SELECT UPDATE VACUUM VALUES WITH";

/// Whether a line is a dot-command of the shell, possibly misspelt.
pub(in crate::client) fn may_be_command(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    line.starts_with(b".") || [b"quit", b"exit"].iter().any(|word| line.eq_ignore_ascii_case(*word))
}

/// Whether a line begins a new statement or dot-command.
pub(super) fn begins_item(line: &str) -> bool {
    let is_beginning = |token: Token<'_>| BEGINNINGS.split(' ').any(|word| token.is_word(word));
    may_be_command(line.as_bytes()) || non_blank(line).next().is_some_and(is_beginning)
}

/// Whether a line is empty or a `--` comment.
pub(super) fn is_blank(line: &str) -> bool {
    non_blank(line).next().is_none() && !line.contains("/*")
}

/// Whether a further clause could narrow the rows that this statement changes or stores.
pub(super) fn chooses_rows(text: &str) -> bool {
    let reads = ["SELECT", "VALUES", "EXPLAIN", "PRAGMA"];
    if non_blank(text).next().is_some_and(|token| reads.iter().any(|word| token.is_word(word))) {
        return false;
    }
    outermost(text)
        .any(|token| ["DELETE", "SELECT", "UPDATE"].iter().any(|word| token.is_word(word)))
}

/// The tokens that are not inside parentheses.
pub(in crate::client) fn outermost(text: &str) -> impl Iterator<Item = Token<'_>> {
    let mut depth = 0_usize;
    non_blank(text).filter(move |token| {
        match token.text {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0
    })
}
