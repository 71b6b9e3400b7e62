//! Finds a write that would store the `last_insert_rowid()` of a new connection, which is 0.
//!
//! Its sender means the row of an earlier request. Each request has its own connection here, and
//! rqlite's writes share one.

use super::class::StatementClass;
use super::lexer::{Token, non_blank};
use super::scan::contains;
use super::splitter::Splitter;

/// The place of the text that has such a write, if these texts are all that a connection runs.
pub(crate) fn find_unset<'s>(texts: impl Iterator<Item = &'s str> + Clone) -> Option<usize> {
    // Most requests are spared the lexer.
    texts.clone().find(|sql| contains(sql, "_insert_rowid"))?;
    for (place, text) in texts.enumerate() {
        for sql in Splitter::pieces(text) {
            let class = StatementClass::of(sql);
            if class.changes_rows() && calls_for_first_row(sql, class) {
                return Some(place);
            }
            if class == StatementClass::Insert {
                return None;
            }
        }
    }
    None
}

/// `RETURNING`, and an INSERT's later rows of `VALUES` or `UNION`, may see what it has inserted.
fn calls_for_first_row(sql: &str, class: StatementClass) -> bool {
    let (mut before, mut depth) = (None::<Token<'_>>, 0_usize);
    // The bracket depth of the current `VALUES`, and that at which a second row has begun.
    // Each is cleared when its bracket closes.
    let (mut values, mut later_rows) = (None, None);
    for token in non_blank(sql).take_while(|token| !token.is_word("RETURNING")) {
        if token.is_sign("(") {
            let may_see_row = class == StatementClass::Insert && later_rows.is_some();
            if !may_see_row && before.is_some_and(|it| it.is_word("last_insert_rowid")) {
                return true;
            }
            depth += 1;
        } else if token.is_sign(")") {
            values = values.filter(|open| *open < depth);
            later_rows = later_rows.filter(|open| *open < depth);
            depth = depth.saturating_sub(1);
        } else if token.is_word("VALUES") {
            values = values.or(Some(depth));
        } else if token.is_word("ON") {
            // The commas of an upsert do not separate rows.
            values = values.filter(|open| *open < depth);
        } else if token.is_word("UNION") || token.is_sign(",") && values == Some(depth) {
            later_rows = later_rows.or(Some(depth));
        }
        before = Some(token);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &str = "INSERT INTO c(p) VALUES(last_insert_rowid())";
    const UPSERT: &str = "ON CONFLICT DO UPDATE SET t = 1, p = last_insert_rowid()";

    #[test]
    fn only_a_write_before_the_first_insert_is_found() {
        let cases: [(&[&str], _); 19] = [
            (&[CHILD], Some(0)),
            (&["BEGIN", "DELETE FROM c", CHILD], Some(2)),
            (&["SELECT 1; UPDATE p SET a = 1 WHERE id = LAST_INSERT_ROWID ()"], Some(0)),
            (&["WITH n AS (SELECT last_insert_rowid()) INSERT INTO c SELECT * FROM n"], Some(0)),
            (&["INSERT INTO c VALUES(date('now'), (SELECT last_insert_rowid()))"], Some(0)),
            (&["INSERT INTO c SELECT (SELECT 1), (SELECT 2), last_insert_rowid()"], Some(0)),
            (&["WITH v AS (VALUES(1), (2)) UPDATE c SET p = last_insert_rowid()"], Some(0)),
            (&["INSERT INTO c SELECT last_insert_rowid() UNION SELECT 1"], Some(0)),
            (
                &["DELETE FROM p WHERE id NOT IN (SELECT 1 UNION SELECT last_insert_rowid())"],
                Some(0),
            ),
            (&[&format!("INSERT INTO c VALUES(5) {UPSERT}")], Some(0)),
            (&[&format!("INSERT INTO c VALUES(4), (5) {UPSERT}")], None),
            (&["INSERT INTO c SELECT * FROM (VALUES(NULL), (last_insert_rowid()))"], None),
            (&["INSERT INTO c SELECT NULL UNION ALL SELECT last_insert_rowid()"], None),
            (&["INSERT INTO p DEFAULT VALUES", CHILD], None),
            (&["REPLACE INTO p VALUES(1); UPDATE c SET p = last_insert_rowid()"], None),
            (&["SELECT last_insert_rowid()"], None),
            (&["INSERT INTO c VALUES(NULL), (last_insert_rowid())"], None),
            (&["INSERT INTO c VALUES('last_insert_rowid()') RETURNING last_insert_rowid()"], None),
            (
                &["CREATE TRIGGER t AFTER INSERT ON p BEGIN \
                SELECT 1; INSERT INTO c VALUES(last_insert_rowid()); END"],
                None,
            ),
        ];
        for (texts, expected) in cases {
            assert_eq!(find_unset(texts.iter().copied()), expected, "{texts:?}");
        }
    }
}
