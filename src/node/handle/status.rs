//! Collects the status of the node, its database and its cluster, for `/status` and `/metrics`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::{Handle, HandleInner};
use crate::common::os::fs;
use crate::common::os::{self, SpaceSource};
use crate::engine::files::wal;
use crate::engine::run::connection;
use crate::node::clocks;
use crate::node::shared::RaftView;
use crate::node::status::{Cluster, DatabaseStatus, Status};
use crate::replication::command::{Statement, Value};

/// Pragmas that describe the database rather than a connection.
const DATABASE_PRAGMAS: &[&str] = &["compile_options", "freelist_count", "page_count", "page_size"];

impl Handle {
    /// The data directory.
    pub fn folder(&self) -> &Path {
        &self.inner.monitor.settings.directory
    }

    /// The source of free space for files in the data directory.
    pub(crate) fn space(&self) -> &SpaceSource {
        &self.inner.shared.space
    }

    /// Whether this node has learned since startup that it was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.inner.shared.is_removed.get()
    }

    /// The Raft id of the member that was removed last.
    pub(crate) fn last_removed(&self) -> Option<String> {
        self.inner.shared.consensus.with_raft(|view| view.membership.removed.last().cloned())
    }

    /// Returns the time that SQL sees, in Unix milliseconds, and a warning if it differs from the
    /// machine's clock.
    pub(crate) fn sql_time(&self) -> (i64, Option<String>) {
        let time = self.inner.shared.sql_time();
        (time, clocks::warning(time, clocks::local_time()))
    }

    /// The time of the last applied entry, in Unix milliseconds. It is 0 if none had a time.
    pub(crate) fn applied_time(&self) -> i64 {
        self.inner.shared.writer.disk().applied_unix_milliseconds
    }

    /// Returns the size of the database, including the pages in the WAL. `None` if it cannot be
    /// read now.
    pub(crate) fn database_bytes(&self) -> Option<u64> {
        let queries = ["PRAGMA page_count", "PRAGMA page_size"].map(Statement::plain);
        let figures =
            self.inner.query(&queries).ok()?.into_iter().map(|rows| match rows.values[..] {
                [Value::Integer(number)] => u64::try_from(number).ok(),
                _ => None,
            });
        figures.product()
    }
}

impl Status {
    pub(super) fn gather(inner: &HandleInner) -> Self {
        let raft = inner.shared.consensus.raft();
        let disk = inner.shared.writer.disk();
        let database = database_status(inner, disk.foreign_keys);
        let directory = &inner.monitor.settings.directory;
        Self {
            role: raft.role,
            term: raft.term,
            membership_index: raft.membership_index,
            last: raft.last,
            log_start: disk.log_start,
            // The published commit index can lag behind the applied index.
            commit_index: raft.commit.max(disk.applied.index),
            cluster: Cluster::from_view(inner, raft),
            applied: disk.applied,
            applied_unix_milliseconds: disk.applied_unix_milliseconds,
            checkpoint: disk.checkpoint,
            log_bytes: disk.log_bytes,
            bytes_in_flight: inner.shared.bytes_in_flight(),
            fault: inner.shared.writer.fault.get().map(|fault| fault.to_string()),
            disk: inner.shared.writer.disk_space(),
            read_faults: inner.shared.read_faults.get(),
            is_caught_up: inner.shared.has_applied_all(),
            database,
            directory_bytes: os::folder_bytes(directory),
            directory: directory.display().to_string(),
            backups: inner.backups.status(),
        }
    }
}

/// Collects figures from SQLite and the file system. Unavailable values are zero.
fn database_status(inner: &HandleInner, foreign_keys: bool) -> DatabaseStatus {
    let path = inner.readers.path();
    let wal = wal::path_of(&path);
    let bytes = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
    let modified = fs::metadata(&path).and_then(|metadata| metadata.modified());
    let modified = modified.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mut pragmas = pragmas(inner);
    let compile_options = pragmas.remove("compile_options").unwrap_or_default();
    let first = |name: &str| pragmas.get(name).and_then(|texts| texts.first()).cloned();
    let number = |name: &str| first(name).and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut writer_pragmas = inner.writer_pragmas.clone();
    writer_pragmas.insert("foreign_keys", u8::from(foreign_keys).to_string());
    let (readers_busy, readers_idle) = inner.readers.counts();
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
fn pragmas(inner: &HandleInner) -> BTreeMap<&'static str, Vec<String>> {
    let names: Vec<&str> = DATABASE_PRAGMAS.iter().chain(connection::PRAGMAS).copied().collect();
    let queries = names.iter().map(|name| Statement::plain(format!("PRAGMA {name}")));
    let answers = inner.query(&queries.collect::<Vec<_>>()).unwrap_or_default();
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

impl Cluster {
    pub(super) fn from_view(inner: &HandleInner, raft: RaftView) -> Self {
        let (mut members, routes) = (raft.membership.members, inner.monitor.join_state.routes());
        members.values_mut().for_each(|member| routes.apply(member));
        Self { id: inner.monitor.join_state.own().id.clone(), leader: raft.leader, members }
    }
}
