//! Hides the table of idempotency keys from user SQL, by rewriting statements as they are compiled.
//!
//! No table name is ignored by all schema tools, because Prisma and Django skip only fixed names. A
//! query of the schema table is therefore prefixed with common table expressions that shadow
//! `sqlite_master` and `sqlite_schema`, and that omit the rows of Quorlite's own tables.
//!
//! Release 0.4.0 documented the table under its plain name, `quorlite_keys`. A statement that uses
//! this name is rewritten to use the hidden name, so that it still works.
//!
//! The table remains visible in `main.sqlite_schema` and `PRAGMA table_list`, to views and writes,
//! and to a query that combines `rowid` with `*` or `NATURAL`.

use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection, Result};

use super::{HIDDEN, PLAIN};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::lexer::{Token, non_blank};
use crate::engine::sql::queries::SCHEMA_SQL;
use crate::engine::sql::scan::contains;
use crate::engine::sql::table_names::{is_named, renamed};

/// Compiles one statement of user SQL with `prepare`, after rewriting it if necessary.
pub(in crate::engine) fn compile<T>(
    connection: &Connection,
    sql: &str,
    prepare: impl Fn(&str) -> Result<T>,
) -> Result<T> {
    let renamed = with_hidden_name(connection, sql)?;
    let sql = renamed.as_deref().unwrap_or(sql);
    match without_keys(sql).map(|filtered| prepare(&filtered)) {
        // After an SQL error, compile the text without the filter, so that the message refers to
        // the user's SQL.
        Some(Err(rusqlite::Error::SqlInputError { .. })) | None => prepare(sql),
        Some(Err(error)) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => {
            prepare(sql)
        }
        Some(compiled) => compiled,
    }
}

/// Whether the SQL contains the plain name. Such a statement must not be cached, because the name
/// may later refer to another table.
pub(in crate::engine) fn may_have_plain_name(sql: &str) -> bool {
    contains(sql, PLAIN)
}

/// Returns the SQL with the plain name replaced, if the statement refers to a table of that name
/// and the table now has the hidden name.
fn with_hidden_name(connection: &Connection, sql: &str) -> Result<Option<String>> {
    use StatementClass::{Change, Insert, Query};
    if !may_have_plain_name(sql)
        || !matches!(StatementClass::from_sql(sql), Query | Insert | Change)
    {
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

/// Returns the query rewritten to use a filtered schema table. Returns `None` if the statement is
/// not a query that may read the schema table, or must not be rewritten.
fn without_keys(sql: &str) -> Option<String> {
    let may_read = || contains(sql, "qlite_master") || contains(sql, "qlite_schema");
    // After a restore, the client compares the result of `SCHEMA_SQL` with its file.
    if StatementClass::from_sql(sql) != StatementClass::Query || !may_read() || sql == SCHEMA_SQL {
        return None;
    }
    let tokens = non_blank(sql).skip_while(|token| token.is_sign(";"));
    let has = |name: &&str| tokens.clone().any(|token| is_named(&token, name));
    let ids = ["rowid", "oid", "_rowid_"].into_iter().filter(has);
    let ids: String = ids.flat_map(|name| [", rowid AS ", name]).collect();
    let mut pairs = tokens.clone().zip(tokens.clone().skip(1));
    // The filter exposes row ids as ordinary columns, which `*` would return and a natural join
    // would compare.
    let uses_all_columns = |(before, token): (Token<'_>, Token<'_>)| {
        token.is_word("NATURAL") || (token.is_sign("*") && !before.is_sign("("))
    };
    if !ids.is_empty() && pairs.any(uses_all_columns) {
        return None;
    }
    let has_with = tokens.clone().next()?.is_word("WITH");
    // SQLite does not need the word RECURSIVE.
    let first =
        tokens.clone().find(|token| !token.is_word("WITH") && !token.is_word("RECURSIVE"))?;
    let rest = &sql[first.text.as_ptr().addr() - sql.as_ptr().addr()..];
    let rows = format!(
        "NOT MATERIALIZED (SELECT *{ids} FROM main.sqlite_schema WHERE {})",
        crate::engine::user_objects::condition_sql()
    );
    let comma = if has_with { "," } else { "" };
    Some(format!("WITH sqlite_master AS {rows}, sqlite_schema AS {rows}{comma} {rest}"))
}
