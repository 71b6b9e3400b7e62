//! The first database of a new cluster: a copy that takes the place of nothing.
//!
//! Any of the nodes that begin a cluster may have such a copy, and whichever leads loads it. An
//! entry decides where it is applied, on each node alike: a copy only ever replaces an empty
//! database. So it does no harm that two nodes try, that one of them does not learn what came of its
//! attempt, or that somebody writes in between.

use std::io::Read;
use std::time::Duration;

use super::Handle;
use crate::command::{Statement, Value};
use crate::db::outcome::StatementResult;
use crate::node::loads::Replaces;
use crate::node::requests::{Accept, LoadError, ProposeError};

/// Asks for the same as the write connection does.
const IS_EMPTY: &str = "SELECT NOT EXISTS(SELECT 1 FROM sqlite_schema)";

/// What came of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The copy is the database.
    Loaded,
    /// Something else was there already; nothing has changed.
    NotEmpty,
}

impl Handle {
    /// Makes a database the first one of the cluster, if this node leads and there is none.
    ///
    /// # Errors
    /// See [`LoadError`]. It may be tried again, even when the outcome is not known.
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

    /// Whether the database here, as far as it is applied, holds nothing at all.
    ///
    /// # Errors
    /// SQLite's words.
    pub fn is_empty(&self) -> Result<bool, String> {
        let rows = self.inner.ask(&[Statement::plain(IS_EMPTY)])?;
        let first = rows.first().and_then(|rows| rows.values.first());
        Ok(matches!(first, Some(Value::Integer(1))))
    }

    /// From now on this node may write.
    pub fn end_restoring(&self) {
        self.inner.board.post_restoring(false);
    }

    /// Whether nothing may be written, because a copy is to be the first database.
    pub fn is_restoring(&self) -> bool {
        self.inner.board.is_restoring()
    }
}
