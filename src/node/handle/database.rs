//! Describes the local database, for the node's own decisions and for its reports.
//!
//! The answers come from internal queries and from the state that the writer thread publishes. They
//! reflect the last applied entry, so a caller that needs every acknowledged write first waits in
//! `leadership`.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use crate::common::os::{self, fs};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::recovery;
use crate::engine::keys::IS_EMPTY;
use crate::engine::query::readers::{Gone, QueryOptions, ReadError, Readers};
use crate::engine::run::outcome::{Rows, StatementResult};
use crate::node::clocks;
use crate::node::messages::NodeChannels;
use crate::node::shared::SharedState;
use crate::replication::command::{Statement, Value};
use crate::replication::raft::Index;

/// The reason why an internal query returned no result set.
#[derive(Debug, thiserror::Error)]
pub(super) enum InternalQueryError {
    #[error("{0}")]
    NotRun(ReadError),
    /// The statement failed with this message from SQLite.
    #[error("{0}")]
    Failed(String),
    #[error("no rows")]
    NoRows,
}

/// Answers the node's own questions about the local database, at no consistency level.
pub struct LocalDatabase {
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
}

impl LocalDatabase {
    pub(super) fn new(channels: &NodeChannels, readers: &Arc<Readers>) -> Self {
        Self { shared: Arc::clone(&channels.shared), readers: Arc::clone(readers) }
    }

    /// Runs internal queries on one read connection.
    pub(super) fn query(&self, queries: &[Statement]) -> Result<Vec<Rows>, InternalQueryError> {
        let never_gone: Gone = Arc::new(|| false);
        let outcomes = self.readers.query(queries, &QueryOptions::default(), &never_gone);
        let outcomes = outcomes.map_err(InternalQueryError::NotRun)?.into_iter();
        let rows = outcomes.map(|outcome| match outcome.result {
            StatementResult::Rows(rows) => Ok(rows),
            StatementResult::Failed(text) => Err(InternalQueryError::Failed(text)),
            StatementResult::Written { .. } => Err(InternalQueryError::NoRows),
        });
        rows.collect()
    }

    /// Runs a trivial query to check that SQLite responds.
    pub fn probe(&self) -> Result<(), String> {
        self.query(&[Statement::plain("SELECT 1")]).map(drop).map_err(|error| error.to_string())
    }

    /// Whether the local database has an empty schema.
    pub fn is_empty(&self) -> Result<bool, String> {
        self.is_true(IS_EMPTY).map_err(|error| error.to_string())
    }

    pub(super) fn is_true(&self, sql: &str) -> Result<bool, InternalQueryError> {
        let rows = self.query(&[Statement::plain(sql)])?;
        let first = rows.first().and_then(|rows| rows.values.first());
        Ok(matches!(first, Some(Value::Integer(1))))
    }

    /// Returns the size of the database, including the pages in the WAL. `None` if it cannot be
    /// read now.
    pub(crate) fn bytes(&self) -> Option<u64> {
        let queries = ["PRAGMA page_count", "PRAGMA page_size"].map(Statement::plain);
        let figures = self.query(&queries).ok()?.into_iter().map(|rows| match rows.values[..] {
            [Value::Integer(number)] => u64::try_from(number).ok(),
            _ => None,
        });
        figures.product()
    }

    /// Returns the last applied index, and the lineage of the database (the terms and loads that
    /// produced it) after that entry.
    pub(crate) fn lineage(&self) -> (Index, Lineage) {
        let disk = self.shared.writer.disk();
        (disk.applied.index, Lineage::split(&disk.membership).0.up_to(disk.changed))
    }

    /// Returns the last entry that is recorded to have replaced the whole database, or 0.
    pub(crate) fn last_load(&self) -> Index {
        self.shared.writer.disk().restores.file
    }

    /// Returns the last entry that is recorded to have restored a file or SQL text, or 0.
    pub(crate) fn last_restore(&self) -> Index {
        self.shared.writer.disk().restores.latest()
    }

    /// Whether no entry has ever changed the database. A load then keeps no previous database.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.shared.writer.disk().changed.index == 0
    }

    /// Returns the time since a load or a snapshot replaced the database, or `None` if that never
    /// happened. For a replacement before the last restart, this relies on the wall clock and the
    /// file's creation time.
    pub(super) fn replaced_ago(&self) -> Option<Duration> {
        let readers = &self.readers;
        readers.replaced_at().map(os::since).or_else(|| {
            let path = readers.path();
            let first = recovery::next_name("");
            if path.ends_with(first) {
                return None;
            }
            let created = fs::metadata(&path).ok()?.created().ok()?;
            Some(os::wall_clock().saturating_sub(created.duration_since(UNIX_EPOCH).ok()?))
        })
    }

    /// The time of the last applied entry, in Unix milliseconds. It is 0 if none had a time.
    pub(crate) fn applied_time(&self) -> i64 {
        self.shared.writer.disk().applied_unix_milliseconds
    }

    /// Returns the time that SQL sees, in Unix milliseconds, and a warning if it differs from the
    /// machine's clock.
    pub(crate) fn sql_time(&self) -> (i64, Option<String>) {
        let time = self.shared.sql_time();
        (time, clocks::warning(time, clocks::local_time()))
    }
}
