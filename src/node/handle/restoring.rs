//! Restores a backup as the first database of a new cluster.
//!
//! Any founding node may have a backup, and the leader loads its own. Every node applies that entry
//! only if the database is empty. So competing attempts, retries and concurrent writes are safe.

use std::io::Read;
use std::time::Duration;

use super::{Handle, Inner};
use crate::command::{Statement, Value};
use crate::db::lineage::Lineage;
use crate::db::outcome::StatementResult;
use crate::node::loads::Replaces;
use crate::node::requests::{Accept, Answer, LoadError, ProposeError};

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
    /// Like [`Self::load`], for a file that descends from `origin`. If that is empty, the file's
    /// checksum stands for it. That costs a pass over the file, which `None` saves.
    pub(crate) fn load_from(
        &self,
        upload: &mut dyn Read,
        accept: Accept,
        wait_max: Duration,
        origin: Option<&Lineage>,
    ) -> Result<Answer, LoadError> {
        self.load_over(upload, accept, wait_max, (Replaces::Anything, origin))
    }

    /// Loads `copy` if this node leads and the database is empty. Safe to retry after any error.
    pub fn restore(&self, copy: &mut dyn Read, wait_max: Duration) -> Result<Restored, LoadError> {
        self.restore_from(copy, wait_max, &Lineage::default())
    }

    /// Like [`Self::restore`], for a copy that descends from `origin`.
    pub(crate) fn restore_from(
        &self,
        copy: &mut dyn Read,
        wait_max: Duration,
        origin: &Lineage,
    ) -> Result<Restored, LoadError> {
        let answer =
            self.load_over(copy, Accept::File, wait_max, (Replaces::Nothing, Some(origin)))?;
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
        let rows =
            self.inner.ask(&[Statement::plain(IS_EMPTY)]).map_err(|error| error.to_string())?;
        let first = rows.first().and_then(|rows| rows.values.first());
        Ok(matches!(first, Some(Value::Integer(1))))
    }

    /// Records that the database is a backup, so that it may give way to a cluster with later writes.
    pub(crate) fn note_restored(&self) {
        let Inner { board, desk, own, .. } = &*self.inner;
        let changed = board.writer.disk().changed;
        // No client has written through this node yet, but another leader may have taken writes.
        let is_own = board.consensus.is_leading() && changed.term == self.term();
        if (is_own || board.consensus.with_raft(|view| view.membership.is_only(own.id())))
            && desk.doorstep.restored().is_none()
            && let Err(error) = desk.doorstep.note_restored(changed.index)
        {
            log::warn!("the restored database counts as written to: {error}");
        }
    }

    /// Allows reads and writes again.
    pub fn end_restoring(&self) {
        self.inner.board.set_restoring(false);
    }

    /// Whether requests are refused because a restore is pending.
    pub fn is_restoring(&self) -> bool {
        self.inner.board.is_restoring()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::path::Path;
    use std::time::Duration;

    use super::Restored;
    use crate::command::{Batch, Statement};
    use crate::db::snapshot::Limits;
    use crate::node::directory::tests::settings;
    use crate::node::handle::Handle;
    use crate::node::requests::{Format, ProposeError};
    use crate::node::settings::Settings;
    use crate::node::start::Node;

    const WAIT_MAX: Duration = Duration::from_secs(60);

    fn start(directory: &Path, restores: bool) -> Node {
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let node =
            Node::start(&Settings { restores, backup_limits, ..settings(directory) }).unwrap();
        let handle = node.handle();
        while !handle.is_leader() {
            std::thread::sleep(Duration::from_millis(5));
        }
        node
    }

    fn write(node: &Handle, sql: &str) -> Result<(), ProposeError> {
        let batch = Batch { statements: vec![Statement::plain(sql)], ..Batch::default() };
        node.execute(batch, format!("[\"{sql}\"]").as_bytes(), WAIT_MAX).map(drop)
    }

    #[test]
    fn a_copy_replaces_an_empty_database_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let source = start(&folder.path().join("source"), false);
        write(&source.handle(), "CREATE TABLE t(a)").unwrap();
        let mut copy = Vec::new();
        let mut backup = source.handle().backup(&Format::Binary, false).unwrap();
        backup.source.read_to_end(&mut copy).unwrap();
        drop(backup);
        let changed = source.handle().status().applied;
        // The entry is in the log, and changes nothing.
        assert_eq!(source.handle().restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::NotEmpty));
        assert!(source.handle().status().applied > changed);
        source.stop();

        let node = start(&folder.path().join("new"), true);
        let handle = node.handle();
        assert!(matches!(write(&handle, "CREATE TABLE first(a)"), Err(ProposeError::NotReady(_))));
        assert_eq!(handle.is_empty(), Ok(true));
        assert_eq!(handle.restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::Loaded));
        assert_eq!(handle.is_empty(), Ok(false));
        assert!(matches!(
            write(&handle, "INSERT INTO t VALUES(1)"),
            Err(ProposeError::NotReady(_))
        ));
        handle.end_restoring();
        write(&handle, "DROP TABLE t").unwrap();
        write(&handle, "CREATE TABLE other(a)").unwrap();
        assert_eq!(handle.restore(&mut copy.as_slice(), WAIT_MAX), Ok(Restored::NotEmpty));
        node.stop();
    }
}
