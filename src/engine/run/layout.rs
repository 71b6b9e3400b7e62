//! Applies the pragmas `page_size` and `auto_vacuum`, which take effect only at a VACUUM.

use rusqlite::{Connection, Result};

use super::authorizer::Authorizer;
use super::schema;

/// Repeats the pragmas before a VACUUM, because they may have been set on another connection.
pub(super) fn set_pragmas(connection: &Connection, authorizer: &Authorizer) -> Result<()> {
    let set = |(name, value)| connection.pragma_update(None, name, value);
    authorizer.as_trusted(|| authorizer.layout().into_iter().try_for_each(set))
}

/// Applies the pragmas immediately if the database is empty. Plain SQLite needs no VACUUM for a new
/// database, but a node's database already has its first page.
pub(super) fn apply_if_empty(connection: &Connection, authorizer: &Authorizer) -> Result<()> {
    if connection.is_autocommit() && schema::is_empty(connection)? {
        set_pragmas(connection, authorizer)?;
        authorizer.as_trusted(|| connection.execute_batch("VACUUM"))?;
    }
    Ok(())
}
