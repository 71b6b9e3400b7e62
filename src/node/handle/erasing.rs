//! Removes deleted data from the database's pages and from this node's files, for `quorlite history
//! --forget`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::database::LocalDatabase;
use super::writes::Writes;
use crate::engine::run::outcome::StatementResult;
use crate::node::messages::{NodeChannels, WriterMessage, ask};
use crate::node::obstacles::{self, Obstacle};
use crate::node::request_context::RequestContext;
use crate::node::requests::Allowance;
use crate::node::write_request::{Patience, Statements, WriteKind};
use crate::replication::command::{Statement, Value};
use crate::replication::raft::Index;

/// Returns the statements that remove deleted values from live rows that SQLite maintains: a
/// full-text index keeps their words until it is merged, and `sqlite_stat4` keeps sampled keys.
const CLEANUPS: &str = "\
    SELECT format('INSERT INTO \"%w\"(\"%w\") VALUES(''optimize'')', name, name) \
    FROM sqlite_schema AS t WHERE sql LIKE 'CREATE VIRTUAL TABLE%fts%' AND EXISTS \
    (SELECT 1 FROM sqlite_schema WHERE name IN (t.name || '_segdir', t.name || '_idx')) \
    UNION ALL SELECT 'ANALYZE' FROM sqlite_schema WHERE name = 'sqlite_stat4'";

/// The statement that the history shows for the entry that clears the unused space. It has no
/// effect of its own.
const WIPE_LABEL: &str = "PRAGMA secure_delete";

/// Removes deleted data from the database's pages and from this node's files.
pub(crate) struct Erasing {
    /// The queue of the writer thread.
    writer: Sender<WriterMessage>,
    /// The data directory.
    dir: PathBuf,
    database: Arc<LocalDatabase>,
    writes: Arc<Writes>,
}

impl Erasing {
    pub(super) fn new(
        channels: &NodeChannels,
        dir: &Path,
        database: &Arc<LocalDatabase>,
        writes: &Arc<Writes>,
    ) -> Self {
        Self {
            writer: channels.writer_queue.clone(),
            dir: dir.to_owned(),
            database: Arc::clone(database),
            writes: Arc::clone(writes),
        }
    }

    /// Removes deleted values from the pages of the database, on all members. Needs the leader.
    pub(crate) fn wipe_database(
        &self,
        request: &RequestContext,
        wait_max: Duration,
    ) -> Result<(), String> {
        let run = |sql: &str, kind: fn(Statements) -> WriteKind| {
            let kind = kind(Statements::plain(&[sql]));
            let answer = self
                .writes
                .execute(request, &kind, wait_max, Allowance::Reserve, &Patience::default())
                .map_err(|error| error.to_string())?;
            match answer.outcomes.into_iter().next().map(|outcome| outcome.result) {
                Some(StatementResult::Failed(reason)) => Err(format!("{sql}: {reason}")),
                _ => Ok(()),
            }
        };
        let cleanups = self.database.query(&[Statement::plain(CLEANUPS)]);
        for rows in cleanups.map_err(|error| error.to_string())? {
            for value in &rows.values {
                if let Value::Text(sql) = value {
                    run(sql, WriteKind::internal)?;
                }
            }
        }
        run(WIPE_LABEL, WriteKind::Wipe)
    }

    /// Makes one attempt to erase this node's files up to the undo log's cutoff, and returns what
    /// remains. `archived` is the last entry that all of the leader's archives have.
    pub(crate) fn erase_files(&self, archived: Index) -> Vec<Obstacle> {
        let erased = ask(&self.writer, |reply| WriterMessage::Erase { archived, reply });
        let copies = obstacles::find_copies(&self.dir)
            .unwrap_or_else(|error| vec![Obstacle::Disk(error.to_string())]);
        erased.unwrap_or(Err(Obstacle::Behind)).err().into_iter().chain(copies).collect()
    }
}
