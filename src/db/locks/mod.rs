//! The locks of `quorlite lock`. They are records of the cluster state, and SQL sees them as the
//! table `quorlite_locks`. So the clients of all releases send the same statements.
//!
//! Release 0.4.0 stored that table in the database, and so does a cluster whose state has not
//! begun. The first lock request afterwards *moves* the locks: one entry puts the stored rows into
//! the state. From then on a stored table with a column `fence` is *outdated*. Only a backup
//! brings one back. Queries are led past it, and no other SQL may read it. The next write drops it
//! before it runs, unless it is the user's.
//!
//! | file | purpose |
//! |---|---|
//! | `records` | the records, and which of them are kept |
//! | `requests` | runs a request that writes locks |
//! | `statements` | leads other SQL past a stored table |
//! | `view` | what all other SQL sees of them |
//! | `virtual_table` | the table through which it reads them |

mod records;
mod requests;
mod statements;
mod view;
mod virtual_table;

use rusqlite::Connection;

use super::sql::lexer::non_blank;
use super::sql::scan::contains;
use super::sql::splitter::Splitter;
use super::sql::statement::WriteStatement;
use crate::command::Batch;

pub(crate) use records::{has_moved, moved_at};
pub(super) use view::LockView;
pub(crate) use virtual_table::SeenLocks;

pub(crate) const NAME: &str = "quorlite_locks";

/// The client sends this before it takes a lock. Its requests and stored tables are recognised by
/// this text, so it never changes.
pub(crate) const CREATE: &str = "CREATE TABLE IF NOT EXISTS quorlite_locks(name TEXT PRIMARY KEY, \
    holder TEXT, token TEXT NOT NULL, fence INTEGER NOT NULL, lease INTEGER NOT NULL, \
    renewed INTEGER NOT NULL, kept_until INTEGER NOT NULL) WITHOUT ROWID";

/// [`CREATE`] as the schema keeps it.
pub(super) fn definition() -> String {
    CREATE.replace("IF NOT EXISTS ", "")
}

/// A query for the name of the stored table, if it is ours. An index, a trigger or a foreign key of
/// the user's makes it the user's.
pub(super) fn stored_sql() -> String {
    format!(
        "SELECT name FROM main.sqlite_schema WHERE name = '{NAME}' AND sql = '{}' AND NOT EXISTS(\
         SELECT 1 FROM main.sqlite_schema WHERE name <> '{NAME}' AND (lower(tbl_name) = '{NAME}' \
         OR type = 'table' AND lower(sql) GLOB '*references*{NAME}*'))",
        definition()
    )
}

/// A query with no row if no table or view has the name. Otherwise it says whether that is ours,
/// and whether it [`has_fences`].
pub(crate) fn is_ours_sql() -> String {
    format!(
        "SELECT EXISTS({}), iif(rootpage, \
         EXISTS(SELECT 1 FROM pragma_table_xinfo('{NAME}') WHERE lower(name) = 'fence'), 0) \
         FROM main.sqlite_schema WHERE lower(name) = '{NAME}' AND type IN ('table', 'view')",
        stored_sql()
    )
}

/// Whether a fenced write could take a stored table for the locks. This reads no page.
fn has_fences(connection: &Connection) -> rusqlite::Result<bool> {
    connection.column_exists(Some("main"), NAME, "fence")
}

pub(crate) fn is_stored(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare(&stored_sql())?.exists([])
}

/// Whether each statement of the request writes to the table of locks.
pub(crate) fn is_lock_request(batch: &Batch) -> bool {
    !batch.statements.is_empty() && batch.statements.iter().all(|it| is_lock_sql(&it.sql))
}

pub(crate) fn is_lock_sql(sql: &str) -> bool {
    let writes_locks = |piece: &&str| {
        let tokens: Vec<_> = non_blank(piece).take(TOKENS_TO_TARGET).collect();
        WriteStatement::of(&tokens).is_some_and(|write| write.target == NAME)
    };
    contains(sql, NAME) && (sql == CREATE || Splitter::pieces(sql).iter().all(writes_locks))
}

/// As many as in `INSERT OR REPLACE INTO main.quorlite_locks`. The rest of a statement may be huge.
const TOKENS_TO_TARGET: usize = 7;
