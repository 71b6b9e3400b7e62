//! Collects the status of the node, its database and its cluster, for `/status` and `/metrics`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use super::backups::Backups;
use super::database::LocalDatabase;
use super::raft::RaftStatus;
use crate::common::os::{self, fs};
use crate::engine::files::wal;
use crate::engine::query::readers::Readers;
use crate::engine::run::connection::{self, Pragmas};
use crate::node::messages::NodeChannels;
use crate::node::shared::SharedState;
use crate::node::status::{DatabaseStatus, Status};
use crate::replication::command::{Statement, Value};

/// Pragmas that describe the database rather than a connection.
const DATABASE_PRAGMAS: &[&str] = &["compile_options", "freelist_count", "page_count", "page_size"];

/// Collects the node's full status.
pub struct StatusReports {
    shared: Arc<SharedState>,
    readers: Arc<Readers>,
    /// The data directory.
    dir: PathBuf,
    /// The write connection's pragmas at startup. Later entries may change some of them.
    writer_pragmas: Pragmas,
    raft: Arc<RaftStatus>,
    database: Arc<LocalDatabase>,
    backups: Arc<Backups>,
}

impl StatusReports {
    pub(super) fn new(
        channels: &NodeChannels,
        (readers, writer_pragmas): (&Arc<Readers>, Pragmas),
        dir: &Path,
        raft: &Arc<RaftStatus>,
        database: &Arc<LocalDatabase>,
        backups: &Arc<Backups>,
    ) -> Self {
        Self {
            shared: Arc::clone(&channels.shared),
            readers: Arc::clone(readers),
            dir: dir.to_owned(),
            writer_pragmas,
            raft: Arc::clone(raft),
            database: Arc::clone(database),
            backups: Arc::clone(backups),
        }
    }

    /// Returns the full status. This walks the data directory and runs queries, so frequent callers
    /// should use cheaper methods such as [`RaftStatus::cluster`].
    pub fn gather(&self) -> Status {
        let raft = self.shared.consensus.raft();
        let disk = self.shared.writer.disk();
        let database = self.database_status(disk.foreign_keys);
        let directory = &self.dir;
        Status {
            role: raft.role,
            term: raft.term,
            membership_index: raft.membership_index,
            last: raft.last,
            log_start: disk.log_start,
            // The published commit index can lag behind the applied index.
            commit_index: raft.commit.max(disk.applied.index),
            cluster: self.raft.cluster_in(raft),
            applied: disk.applied,
            applied_unix_milliseconds: disk.applied_unix_milliseconds,
            checkpoint: disk.checkpoint,
            log_bytes: disk.log_bytes,
            bytes_in_flight: self.shared.bytes_in_flight(),
            fault: self.shared.writer.fault.get().map(|fault| fault.to_string()),
            disk: self.shared.writer.disk_space(),
            read_faults: self.shared.read_faults.get(),
            is_caught_up: self.shared.has_applied_all(),
            database,
            directory_bytes: os::folder_bytes(directory),
            directory: directory.display().to_string(),
            backups: self.backups.status(),
        }
    }

    /// Collects figures from SQLite and the file system. Unavailable values are zero.
    fn database_status(&self, foreign_keys: bool) -> DatabaseStatus {
        let path = self.readers.path();
        let wal = wal::path_of(&path);
        let bytes = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
        let modified = fs::metadata(&path).and_then(|metadata| metadata.modified());
        let modified = modified.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut pragmas = self.pragmas();
        let compile_options = pragmas.remove("compile_options").unwrap_or_default();
        let first = |name: &str| pragmas.get(name).and_then(|texts| texts.first()).cloned();
        let number = |name: &str| first(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let mut writer_pragmas = self.writer_pragmas.clone();
        writer_pragmas.insert("foreign_keys", u8::from(foreign_keys).to_string());
        let (readers_busy, readers_idle) = self.readers.counts();
        DatabaseStatus {
            bytes: bytes(&path),
            wal_bytes: bytes(&wal),
            path: path.display().to_string(),
            modified_unix_milliseconds: modified
                .and_then(|since| i64::try_from(since.as_millis()).ok())
                .unwrap_or(0),
            page_size: number("page_size"),
            page_count: number("page_count"),
            freelist_count: number("freelist_count"),
            version: connection::sqlite_version().to_owned(),
            compile_options,
            foreign_keys,
            writer_pragmas,
            reader_pragmas: connection::PRAGMAS
                .iter()
                .filter_map(|name| Some((*name, first(name)?)))
                .collect(),
            readers_open: readers_busy + readers_idle,
            readers_busy,
        }
    }

    /// Queries pragmas on a read connection, one string per row. Returns an empty map on error.
    fn pragmas(&self) -> BTreeMap<&'static str, Vec<String>> {
        let names: Vec<&str> =
            DATABASE_PRAGMAS.iter().chain(connection::PRAGMAS).copied().collect();
        let queries = names.iter().map(|name| Statement::plain(format!("PRAGMA {name}")));
        let answers = self.database.query(&queries.collect::<Vec<_>>()).unwrap_or_default();
        let texts = answers.into_iter().map(|rows| {
            let texts = rows.values.into_iter().filter_map(|value| match value {
                Value::Integer(number) => Some(number.to_string()),
                Value::Text(text) => Some(text),
                Value::Null | Value::Real(_) | Value::Blob(_) => None,
            });
            texts.collect()
        });
        names.into_iter().zip(texts).collect()
    }
}
