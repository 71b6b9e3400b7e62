//! Restores a backup as the first database of a new cluster.
//!
//! Any founding node may have a backup, and the leader loads its own. Every node applies that entry
//! only if the database is empty. So competing attempts, retries and concurrent writes are safe.

use std::io::Read;
use std::time::Duration;

use super::Handle;
use crate::command::{Statement, Value};
use crate::db::outcome::StatementResult;
use crate::node::loads::Replaces;
use crate::node::requests::{Accept, LoadError, ProposeError};

/// The same emptiness test that the write connection uses.
const IS_EMPTY: &str = "SELECT NOT EXISTS(SELECT 1 FROM sqlite_schema)";

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The backup is now the database.
    Loaded,
    /// The database was not empty and is unchanged.
    NotEmpty,
}

impl Handle {
    /// Loads `copy` if this node leads and the database is empty. Safe to retry after any error.
    pub fn restore(&self, copy: &mut dyn Read, wait_max: Duration) -> Result<Restored, LoadError> {
        let answer = self.load_over(copy, Accept::File, wait_max, Replaces::Nothing)?;
        match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
            None => Ok(Restored::Loaded),
            Some(_) if !self.is_empty().unwrap_or(true) => Ok(Restored::NotEmpty),
            Some(StatementResult::Failed(why)) => Err(LoadError::BadFile(why)),
            Some(StatementResult::Rows(_) | StatementResult::Written { .. }) => {
                let text = "the load was answered with rows".to_owned();
                Err(LoadError::Propose(ProposeError::Refused(text)))
            }
        }
    }

    /// Whether the local database has an empty schema.
    pub fn is_empty(&self) -> Result<bool, String> {
        let rows = self.inner.ask(&[Statement::plain(IS_EMPTY)])?;
        let first = rows.first().and_then(|rows| rows.values.first());
        Ok(matches!(first, Some(Value::Integer(1))))
    }

    /// Allows writes again.
    pub fn end_restoring(&self) {
        self.inner.board.post_restoring(false);
    }

    /// Whether writes are refused because a restore is pending.
    pub fn is_restoring(&self) -> bool {
        self.inner.board.is_restoring()
    }
}
