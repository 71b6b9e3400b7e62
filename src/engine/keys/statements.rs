//! Renames the table of idempotency keys before a user's CREATE statement that involves it.
//!
//! The table has either a plain name (`quorlite_keys`) or a hidden one. There are two cases:
//!
//! * An SQL dump creates its own table of keys. The existing table gets the hidden name, so that
//!   the plain name is free. If the database had no user tables, the existing keys are deleted.
//! * A new schema object, such as an index or a view, refers to the plain name. The table gets that
//!   name back.

use rusqlite::{Error, Result, ffi};

use super::gathering::{forget_all, gather, is_taken};
use super::{HIDDEN, PLAIN, SPARE, is_definition, tables};
use crate::engine::run::authorizer::Authorizer;
use crate::engine::run::statement_cache::CachingConnection;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::scan::contains;
use crate::engine::sql::table_names::{NameUse, renamed};
use crate::engine::user_objects::has_user_tables;

const NAME_NEEDED: &str = "table quorlite_keys already exists, and cannot be replaced with the \
    keys of this dump while one of your indexes, views, triggers or tables refers to it: drop that \
    first";

/// Renames the table of keys if `sql` requires it. Must be called before each statement of a
/// write.
pub(in crate::engine) fn arrange(
    connection: &CachingConnection,
    authorizer: &Authorizer,
    sql: &str,
) -> Result<()> {
    if StatementClass::from_sql(sql) != StatementClass::Create {
        return Ok(());
    }
    let mut dump = connection.dump.get();
    if dump.replaces_keys.is_none() {
        dump.replaces_keys = Some(!has_user_tables(connection)?);
    }
    if is_definition(sql.trim().trim_end_matches(';')) {
        if dump.replaces_keys.replace(false) == Some(true) {
            forget_all(connection)?;
        }
        if let Some(name) = tables(connection)?.first() {
            dump.has_taken_plain_name |= *name == PLAIN;
            if gather(connection, authorizer, HIDDEN)? == PLAIN && !contains(sql, SPARE) {
                let code = ffi::Error::new(ffi::SQLITE_ERROR);
                return Err(Error::SqliteFailure(code, Some(NAME_NEEDED.to_owned())));
            }
        }
    } else if needs_plain_name(sql)
        && !is_taken(connection, PLAIN)?
        && is_taken(connection, HIDDEN)?
    {
        // Rename the table instead of rewriting the statement, because the schema stores the
        // statement's text, which must also work in a dump.
        gather(connection, authorizer, PLAIN)?;
    }
    connection.dump.set(dump);
    Ok(())
}

/// Moves the keys back to the plain name after a dump was loaded, if they had that name before.
pub(in crate::engine) fn end_dump(
    connection: &CachingConnection,
    authorizer: &Authorizer,
) -> Result<()> {
    if connection.dump.take().has_taken_plain_name && !tables(connection)?.is_empty() {
        gather(connection, authorizer, PLAIN)?;
    }
    Ok(())
}

fn needs_plain_name(sql: &str) -> bool {
    contains(sql, PLAIN)
        && match NameUse::classify(sql, PLAIN) {
            Some(used) => used == NameUse::Indexes,
            None => renamed(sql, PLAIN, HIDDEN) != sql,
        }
}
