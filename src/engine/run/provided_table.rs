//! The interface of a table that the server provides to SQL, although it is not in the database.
//!
//! Whoever opens a connection registers such a table as a virtual table. SQLite would prefer a
//! stored table of the same name, so the executor also lets the provider check each statement.

use std::any::Any;

use rusqlite::{Error, Result};

use super::authorizer::Authorizer;
use super::statement_cache::CachingConnection;
use crate::replication::command::Statement;

/// What happens to a statement of a write.
pub(in crate::engine) enum Admission {
    Run,
    /// The statement succeeds without running.
    Skip,
    /// The statement fails with this message.
    Refuse(&'static str),
}

/// Keeps the SQL of one connection from confusing a provided table with a stored one.
pub(in crate::engine) trait ProvidedTable: Any + Send {
    /// Called before each text of a query. Returns the text to run instead, if any.
    /// `restart_limit` must be called before any SQL runs.
    fn redirect(
        &self,
        connection: &CachingConnection,
        authorizer: &Authorizer,
        statement: &Statement,
        restart_limit: &dyn Fn(),
    ) -> Result<Option<Statement>>;

    /// Called before each statement of a write. `is_in_script` is whether a script is being loaded.
    fn admit(
        &self,
        connection: &CachingConnection,
        authorizer: &Authorizer,
        sql: &str,
        is_in_script: bool,
    ) -> Result<Admission>;

    /// Returns a better message for an error that concerns the table.
    fn explain(&self, error: &Error) -> Option<&'static str>;
}
