//! The distributed locks of `quorlite lock`, presented to SQL as the table `quorlite_locks`.
//!
//! Locks are records in the cluster state (a small replicated map outside the database). They
//! appear as a table so that clients of all releases can send the same statements. Each lock has a
//! *fence*, a number that rises with each acquisition. A *fenced write* checks that number to
//! verify that its sender still holds the lock.
//!
//! Release 0.4.0 kept the locks in a real table, the *stored table*. The first lock request *moves*
//! the locks: one log entry copies the stored rows into the state. From then on, a stored table
//! with a column `fence` is *outdated*, because a fenced write could mistake its rows for the
//! current locks. Only restoring a backup brings one back. Queries are redirected to the cluster's
//! locks, and no other SQL may read the outdated table. The next write drops it before running,
//! unless the table belongs to the user.
//!
//! | file | purpose |
//! |---|---|
//! | `records` | the lock records, and the rules for pruning them |
//! | `requests` | runs a request that writes locks |
//! | `statements` | keeps other SQL from using an outdated stored table |
//! | `view` | the locks as one connection sees them |
//! | `virtual_table` | the read-only table through which SQL reads the locks |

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
use crate::replication::command::Batch;

pub(crate) use records::{has_moved, moved_at};
pub(crate) use requests::{LockRequest, show_in_draft};
pub(super) use view::LockView;
pub(crate) use virtual_table::SeenLocks;

pub(crate) const NAME: &str = "quorlite_locks";

/// The client sends this statement before it acquires a lock. Lock requests and stored tables are
/// recognised by this text, so it must never change.
pub(crate) const CREATE: &str = "CREATE TABLE IF NOT EXISTS quorlite_locks(name TEXT PRIMARY KEY, \
    holder TEXT, token TEXT NOT NULL, fence INTEGER NOT NULL, lease INTEGER NOT NULL, \
    renewed INTEGER NOT NULL, kept_until INTEGER NOT NULL) WITHOUT ROWID";

/// [`CREATE`] as `sqlite_schema` stores it.
pub(super) fn definition() -> String {
    CREATE.replace("IF NOT EXISTS ", "")
}

/// A query that returns the name of the stored table if Quorlite owns it. The table counts as the
/// user's if the user has added an index or a trigger to it, or a foreign key that refers to it.
pub(super) fn stored_sql() -> String {
    format!(
        "SELECT name FROM main.sqlite_schema WHERE name = '{NAME}' AND sql = '{}' AND NOT EXISTS(\
         SELECT 1 FROM main.sqlite_schema WHERE name <> '{NAME}' AND (lower(tbl_name) = '{NAME}' \
         OR type = 'table' AND lower(sql) GLOB '*references*{NAME}*'))",
        definition()
    )
}

/// A query that returns no row if no table or view is called `quorlite_locks`. Otherwise its two
/// columns report whether Quorlite owns that table, and whether it [`has_fences`].
pub(crate) fn is_ours_sql() -> String {
    format!(
        "SELECT EXISTS({}), iif(rootpage, \
         EXISTS(SELECT 1 FROM pragma_table_xinfo('{NAME}') WHERE lower(name) = 'fence'), 0) \
         FROM main.sqlite_schema WHERE lower(name) = '{NAME}' AND type IN ('table', 'view')",
        stored_sql()
    )
}

/// Whether there is a stored table with a column `fence`, which a fenced write could mistake for
/// the locks. This reads no page.
fn has_fences(connection: &Connection) -> rusqlite::Result<bool> {
    connection.column_exists(Some("main"), NAME, "fence")
}

/// Whether the database has a stored table that Quorlite owns.
pub(crate) fn is_stored(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare(&stored_sql())?.exists([])
}

/// Whether each statement of the request writes to the table of locks.
pub(crate) fn is_lock_request(batch: &Batch) -> bool {
    !batch.statements.is_empty()
        && batch.statements.iter().all(|statement| is_lock_sql(&statement.sql))
}

pub(crate) fn is_lock_sql(sql: &str) -> bool {
    let writes_locks = |piece: &&str| {
        let tokens: Vec<_> = non_blank(piece).take(TOKENS_TO_TARGET).collect();
        WriteStatement::parse(&tokens).is_some_and(|write| write.target == NAME)
    };
    contains(sql, NAME) && (sql == CREATE || Splitter::pieces(sql).iter().all(writes_locks))
}

/// The number of tokens in `INSERT OR REPLACE INTO main.quorlite_locks`. Only these are read,
/// because the rest of a statement may be huge.
const TOKENS_TO_TARGET: usize = 7;
