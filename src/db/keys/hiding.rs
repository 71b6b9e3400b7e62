//! What user SQL sees of the table of keys.
//!
//! No name hides a table from all schema tools, because Prisma and Django skip only fixed names. So
//! a query of the schema table gets a common table expression of that name, without our rows.
//!
//! Release 0.4.0 has documented the plain name, so that still reaches the rows.

use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection, Result};

use super::{HIDDEN, PLAIN};
use crate::db::sql::class::StatementClass;
use crate::db::sql::lexer::{Token, non_blank};
use crate::db::sql::queries::SCHEMA_SQL;
use crate::db::sql::scan::contains;
use crate::db::sql::table_names::{is_named, renamed};

/// Compiles one statement of user SQL with `prepare`.
pub(in crate::db) fn compile<T>(
    connection: &Connection,
    sql: &str,
    prepare: impl Fn(&str) -> Result<T>,
) -> Result<T> {
    let renamed = with_hidden_name(connection, sql)?;
    let sql = renamed.as_deref().unwrap_or(sql);
    match without_keys(sql).map(|filtered| prepare(&filtered)) {
        // A mistake is reported for the user's own text.
        Some(Err(rusqlite::Error::SqlInputError { .. })) | None => prepare(sql),
        Some(Err(error)) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => {
            prepare(sql)
        }
        Some(compiled) => compiled,
    }
}

/// Such a statement must not be cached, because the name may come to mean another table.
pub(in crate::db) fn may_have_plain_name(sql: &str) -> bool {
    contains(sql, PLAIN)
}

/// Replaces the plain name if the statement takes it for a table that has the hidden name now.
fn with_hidden_name(connection: &Connection, sql: &str) -> Result<Option<String>> {
    use StatementClass::{Change, Insert, Query};
    if !may_have_plain_name(sql) || !matches!(StatementClass::of(sql), Query | Insert | Change) {
        return Ok(None);
    }
    // Running a query also makes SQLite notice that another connection has renamed the table.
    let mut find = connection.prepare("SELECT 1 FROM main.sqlite_schema WHERE name = ?1")?;
    let is_missing = |error: rusqlite::Error| {
        let message = error.to_string().to_ascii_lowercase().replace("main.", "");
        message.starts_with(&format!("no such table: {PLAIN}"))
    };
    if !find.exists([HIDDEN])? || !Batch::new(connection, sql).next().is_err_and(is_missing) {
        return Ok(None);
    }
    Ok(Some(renamed(sql, PLAIN, HIDDEN)))
}

/// Returns `None` unless it is a query that may read the schema table.
fn without_keys(sql: &str) -> Option<String> {
    let may_read = || contains(sql, "qlite_master") || contains(sql, "qlite_schema");
    // After a restore, the client of 0.4.0 compares the result of `SCHEMA_SQL` with its file.
    if StatementClass::of(sql) != StatementClass::Query || !may_read() || sql == SCHEMA_SQL {
        return None;
    }
    let tokens = non_blank(sql).skip_while(|token| token.is_sign(";"));
    let has = |name: &&str| tokens.clone().any(|token| is_named(&token, name));
    let ids = ["rowid", "oid", "_rowid_"].into_iter().filter(has);
    let ids: String = ids.flat_map(|name| [", rowid AS ", name]).collect();
    let mut pairs = tokens.clone().zip(tokens.clone().skip(1));
    // The row ids become columns, which a star would show and a natural join would compare.
    let takes_all_columns = |(before, it): (Token<'_>, Token<'_>)| {
        it.is_word("NATURAL") || (it.is_sign("*") && !before.is_sign("("))
    };
    if !ids.is_empty() && pairs.any(takes_all_columns) {
        return None;
    }
    let has_with = tokens.clone().next()?.is_word("WITH");
    // SQLite does not need the word RECURSIVE.
    let first = tokens.clone().find(|it| !it.is_word("WITH") && !it.is_word("RECURSIVE"))?;
    let rest = &sql[first.text.as_ptr().addr() - sql.as_ptr().addr()..];
    let rows = format!(
        "NOT MATERIALIZED (SELECT *{ids} FROM main.sqlite_schema WHERE {})",
        super::is_of_user_sql()
    );
    let comma = if has_with { "," } else { "" };
    Some(format!("WITH sqlite_master AS {rows}, sqlite_schema AS {rows}{comma} {rest}"))
}
