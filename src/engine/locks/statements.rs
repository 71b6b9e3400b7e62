//! Keeps user SQL from mistaking a stored table for the cluster's locks.
//!
//! Release 0.4.0 kept locks in a real table called `quorlite_locks`. Once they have moved into the
//! cluster state, a virtual table has that name. A restored backup can bring the *outdated* stored
//! table back, and SQLite would prefer it to the virtual table. The executor therefore shows
//! each statement to this `ProvidedTable`: queries are rewritten to use the virtual table's second
//! name, and writes that would misuse the name are refused.

use rusqlite::{Error, Result};

use super::view::{LockView, SECOND_NAME};
use super::{CREATE, NAME, definition};
use crate::engine::run::authorizer::{Authorizer, BlockedTable};
use crate::engine::run::provided_table::{Admission, ProvidedTable};
use crate::engine::run::statement_cache::CachingConnection;
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::queries::count_sql;
use crate::engine::sql::scan::contains;
use crate::engine::sql::table_names::{NameUse, renamed};
use crate::replication::command::Statement;

const NOT_LOCK_REQUEST: &str = "quorlite_locks shows the cluster's locks, which are not in the database: \
    change them with `quorlite lock`, or with a request to /db/execute that has no key and only \
    writes rows of this table";

const NAME_TAKEN: &str = "a table or view of yours has the name quorlite_locks, and hides the \
    cluster's locks: rename it";

const NAME_RESERVED: &str = "table quorlite_locks already exists, and shows the cluster's locks: \
    leave this statement out, or choose another name";

const OUTDATED: BlockedTable = BlockedTable {
    name: NAME,
    refusal: "a backup has brought back an outdated table quorlite_locks, whose fences do not \
        count: run DROP TABLE IF EXISTS quorlite_locks, and the name shows the cluster's locks \
        again",
};

impl ProvidedTable for LockView {
    /// Redirects a query from an outdated stored table to the virtual table.
    fn redirect(
        &self,
        connection: &CachingConnection,
        authorizer: &Authorizer,
        Statement { sql, parameters }: &Statement,
        restart_limit: &dyn Fn(),
    ) -> Result<Option<Statement>> {
        if !self.has_moved() {
            return Ok(None);
        }
        // A read connection is not reused after a schema change, so queries that do not mention the
        // table can use the cached result.
        let is_stored = match self.last_check() {
            Some(known) if !contains(sql, NAME) => known,
            _ => {
                restart_limit();
                // Only a query makes SQLite notice a change that has just been applied.
                connection.execute_batch("SELECT 1 FROM main.sqlite_schema LIMIT 0")?;
                self.check_outdated(connection)?
            }
        };
        // After a restore, the client compares the result of `count_sql` with its file.
        let is_outdated = is_stored && *sql != count_sql(NAME);
        authorizer.block(is_outdated.then_some(OUTDATED));
        let redirected =
            || Statement { sql: renamed(sql, NAME, SECOND_NAME), parameters: parameters.clone() };
        Ok(is_outdated.then(redirected))
    }

    /// Checks how a statement uses the name of the lock table.
    fn admit(
        &self,
        connection: &CachingConnection,
        authorizer: &Authorizer,
        sql: &str,
        is_in_script: bool,
    ) -> Result<Admission> {
        let used = if contains(sql, NAME) { NameUse::classify(sql, NAME) } else { None };
        let is_absent = || connection.table_exists(None, NAME) == Ok(false);
        // A schema tool may have put the table into a migration while it was stored.
        if used == Some(NameUse::DropsIfPresent) && is_absent() {
            return Ok(Admission::Skip);
        }
        if !self.has_moved() {
            return Ok(Admission::Run);
        }
        let is_outdated = self.check_outdated(connection)?;
        let may_read = || {
            used == Some(NameUse::Indexes) || StatementClass::from_sql(sql) == StatementClass::Drop
        };
        authorizer.block((is_outdated && !may_read()).then_some(OUTDATED));
        let is_from_dump = || is_in_script || sql.trim().trim_end_matches(';') == definition();
        Ok(match used {
            _ if sql == CREATE => Admission::Refuse(if is_absent() || is_outdated {
                NOT_LOCK_REQUEST
            } else {
                NAME_TAKEN
            }),
            Some(NameUse::CreatesIfAbsent) => Admission::Skip,
            Some(NameUse::Claims) if !is_from_dump() => Admission::Refuse(NAME_RESERVED),
            // The triggers and views that check fences would follow the table to a new name.
            Some(NameUse::Alters) if is_outdated => Admission::Refuse(OUTDATED.refusal),
            _ => Admission::Run,
        })
    }

    /// Explains SQLite's refusal to modify the virtual table.
    fn explain(&self, error: &Error) -> Option<&'static str> {
        // A lock holder recognises by this message that a restore has removed the stored table.
        const MISSING: &str = "no such table: quorlite_locks";
        let message = if self.has_moved() { NOT_LOCK_REQUEST } else { MISSING };
        error.to_string().starts_with("table quorlite_locks may not be").then_some(message)
    }
}
