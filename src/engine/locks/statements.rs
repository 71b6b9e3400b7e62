//! Keeps user SQL from mistaking a stored table for the cluster's locks.
//!
//! Release 0.4.0 kept locks in a real table called `quorlite_locks`. Once they have moved into the
//! cluster state, a virtual table has that name. A restored backup can bring the *outdated* stored
//! table back, and SQLite would prefer it to the virtual table. The executor therefore calls this
//! module before each statement: queries are rewritten to use the virtual table's second name, and
//! writes that would misuse the name are refused.

use rusqlite::{Error, Result};

use super::view::SECOND_NAME;
use super::{CREATE, NAME, definition, has_fences};
use crate::engine::run::authorizer::ConnectionMode;
use crate::engine::run::denial::AuthorizerDenial;
use crate::engine::run::execute::{ExecError, Executor};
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

impl Executor<'_> {
    /// Redirects a query from an outdated stored table to the virtual table. Returns the statement
    /// to run instead, or `None` if there is no need.
    pub(in crate::engine) fn redirect_lock_query(
        &self,
        Statement { sql, parameters }: &Statement,
    ) -> Result<Option<Statement>, ExecError> {
        if !self.connection.locks.has_moved() || self.access == ConnectionMode::Write {
            return Ok(None);
        }
        // A read connection is not reused after a schema change, so queries that do not mention the
        // table can use the cached result.
        let is_stored = match self.connection.locks.is_stored.get() {
            Some(known) if !contains(sql, NAME) => known,
            _ => {
                (self.before_each)();
                // Only a query makes SQLite notice a change that has just been applied.
                let read =
                    self.connection.execute_batch("SELECT 1 FROM main.sqlite_schema LIMIT 0");
                read.map_err(|error| self.exec_error(&error))?;
                self.has_outdated_locks()?
            }
        };
        // After a restore, the client compares the result of `count_sql` with its file.
        let is_outdated = is_stored && *sql != count_sql(NAME);
        self.authorizer.outdated_locks.set(is_outdated);
        let redirected =
            || Statement { sql: renamed(sql, NAME, SECOND_NAME), parameters: parameters.clone() };
        Ok(is_outdated.then(redirected))
    }

    /// Checks how a statement uses the name of the lock table. Returns false if the statement must
    /// be skipped as a no-op. Must be called before each statement of a write.
    pub(in crate::engine) fn protect_locks(&self, sql: &str) -> Result<bool, ExecError> {
        let used = if contains(sql, NAME) { NameUse::classify(sql, NAME) } else { None };
        let is_absent = || self.connection.table_exists(None, NAME) == Ok(false);
        // A schema tool may have put the table into a migration while it was stored.
        if used == Some(NameUse::DropsIfPresent) && is_absent() {
            return Ok(false);
        }
        if !self.connection.locks.has_moved() {
            return Ok(true);
        }
        let is_outdated = self.has_outdated_locks()?;
        let may_read = || {
            used == Some(NameUse::Indexes) || StatementClass::from_sql(sql) == StatementClass::Drop
        };
        self.authorizer.outdated_locks.set(is_outdated && !may_read());
        let is_from_dump =
            || self.may_write_shadows || sql.trim().trim_end_matches(';') == definition();
        Err(ExecError::Failed(match used {
            _ if sql == CREATE => {
                if is_absent() || is_outdated { NOT_LOCK_REQUEST } else { NAME_TAKEN }.into()
            }
            Some(NameUse::CreatesIfAbsent) => return Ok(false),
            Some(NameUse::Claims) if !is_from_dump() => NAME_RESERVED.into(),
            // The triggers and views that check fences would follow the table to a new name.
            Some(NameUse::Alters) if is_outdated => AuthorizerDenial::OutdatedLocks.to_string(),
            _ => return Ok(true),
        }))
    }

    /// Whether the database has an outdated stored table. Remembers the result, and discards the
    /// cached statements if it has changed.
    fn has_outdated_locks(&self) -> Result<bool, ExecError> {
        let is_outdated = has_fences(self.connection).map_err(|error| self.exec_error(&error))?;
        if self.connection.locks.is_stored.replace(Some(is_outdated)) != Some(is_outdated) {
            self.connection.forget_compiled();
        }
        Ok(is_outdated)
    }

    /// Returns a better message if `error` is SQLite's refusal to modify the virtual table.
    pub(in crate::engine) fn explain_locks(&self, error: &Error) -> Option<&'static str> {
        // A lock holder recognises by this message that a restore has removed the stored table.
        const MISSING: &str = "no such table: quorlite_locks";
        let message = if self.connection.locks.has_moved() { NOT_LOCK_REQUEST } else { MISSING };
        error.to_string().starts_with("table quorlite_locks may not be").then_some(message)
    }
}
