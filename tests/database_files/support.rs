//! Shared helpers: a database directory with a writer, simulated crashes, and a listing of a
//! database's content that can be compared.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorlite::engine::export::snapshot::{self, Limits, OpenSnapshots, Snapshot};
use quorlite::engine::files::checkpoint::{Checkpoint, Marked};
use quorlite::engine::files::mark::AppliedState;
use quorlite::engine::files::recovery;
use quorlite::replication::raft::EntryId;
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use tempfile::TempDir;

/// A database directory and its write connection, as in a node but without Raft.
pub(crate) struct Node {
    /// The directory with its checkpoint record (`Mark`).
    pub(crate) marked: Marked,
    pub(crate) writer: Connection,
    /// The index of the last applied entry.
    pub(crate) index: u64,
}

pub(crate) fn open_writer(path: &Path) -> Connection {
    let writer = Connection::open(path).expect("the database opens");
    writer
        .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .expect("SQLite knows this");
    writer
        .execute_batch("PRAGMA wal_autocheckpoint=0; PRAGMA synchronous=OFF;")
        .expect("pragmas are allowed");
    writer
}

impl Node {
    pub(crate) fn start(dir: &Path) -> Self {
        let marked = recovery::recover(dir).expect("the folder is good");
        let writer = open_writer(&marked.database());
        let index = marked.mark().applied_state.applied.index;
        Self { marked, writer, index }
    }

    pub(crate) fn last_applied(&self) -> EntryId {
        EntryId { term: 1, index: self.index }
    }

    pub(crate) fn applied_state(&self) -> AppliedState {
        AppliedState {
            applied: self.last_applied(),
            changed: self.last_applied(),
            ..AppliedState::default()
        }
    }

    /// Applies `sql` in a transaction as the next entry.
    pub(crate) fn apply(&mut self, sql: &str) {
        self.index += 1;
        self.writer.execute_batch(&format!("BEGIN;{sql};COMMIT")).expect("good SQL");
    }

    pub(crate) fn checkpoint(&mut self) -> Checkpoint {
        let applied_state = self.applied_state();
        self.marked
            .checkpoint(&mut self.writer, &applied_state, Duration::ZERO)
            .expect("nothing is in the way")
    }

    pub(crate) fn snapshot(&self, pins: &OpenSnapshots) -> Snapshot {
        let connection = snapshot::connect(&self.marked.database()).expect("it opens");
        connection.pin(self.last_applied(), pins).expect("it can be pinned")
    }

    pub(crate) fn snapshot_for_member(&self, pins: &OpenSnapshots) -> Snapshot {
        let connection = snapshot::connect(&self.marked.database()).expect("it opens");
        connection.for_member().pin(self.last_applied(), pins).expect("it can be pinned")
    }
}

pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("there is a temporary folder")
}

/// Returns a registry of snapshots whose limits never end a snapshot.
pub(crate) fn unlimited_pins() -> OpenSnapshots {
    OpenSnapshots::new(Limits {
        wal_bytes_max: u64::MAX,
        age_max: Duration::MAX,
        free_bytes_min: 0,
    })
}

/// Copies a directory's files, as a crash at this point would leave them.
pub(crate) fn crash_image(from: &Path) -> TempDir {
    let to = temp_dir();
    for entry in std::fs::read_dir(from).expect("the folder is there") {
        let path = entry.expect("it can be listed").path();
        let copy = to.path().join(path.file_name().expect("it has a name"));
        // `cp -p` preserves the modification time, as a crash does.
        let status = Command::new("cp").arg("-p").arg(&path).arg(&copy).status();
        assert!(status.expect("cp runs").success(), "cannot copy {}", path.display());
    }
    to
}

/// Returns the only file in `dir` with this suffix.
pub(crate) fn file_with_suffix(dir: &Path, ending: &str) -> PathBuf {
    let mut paths: Vec<_> = std::fs::read_dir(dir)
        .expect("the folder is there")
        .map(|entry| entry.expect("it can be listed").path())
        .filter(|path| path.to_string_lossy().ends_with(ending))
        .collect();
    assert_eq!(paths.len(), 1, "files ending in {ending}: {paths:?}");
    paths.remove(0)
}

/// Everything a database holds, as lines that can be compared: the schema, and each row of each
/// table with its row id and the exact bytes of its values.
pub(crate) fn digest(connection: &Connection) -> Vec<String> {
    let mut lines = query(
        connection,
        "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite_%'
         AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')",
    );
    lines.sort();
    for pragma in ["user_version", "application_id", "encoding"] {
        lines.push(format!("{pragma} {:?}", query(connection, &format!("PRAGMA {pragma}"))));
    }
    let tables: Vec<(String, String, bool)> = connection
        .prepare("SELECT name, type, wr FROM pragma_table_list WHERE schema = 'main' ORDER BY name")
        .expect("good SQL")
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
        .expect("good SQL")
        .collect::<Result<_, _>>()
        .expect("it can be read");
    for (name, kind, without_rowid) in tables {
        if kind == "shadow" || kind == "view" || name == "sqlite_schema" || name == "sqlite_stat4" {
            continue;
        }
        let quoted = format!("\"{}\"", name.replace('"', "\"\""));
        let id = if without_rowid || name.starts_with("sqlite_") || kind == "virtual" {
            ""
        } else {
            "_rowid_,"
        };
        let mut rows = query(connection, &format!("SELECT {id}* FROM {quoted}"));
        rows.sort();
        lines.extend(rows.into_iter().map(|row| format!("{name}: {row}")));
    }
    lines
}

pub(crate) fn query(connection: &Connection, sql: &str) -> Vec<String> {
    let mut statement = connection.prepare(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    let columns = statement.column_count();
    let mut rows = statement.query([]).expect("no parameters are needed");
    let mut lines = Vec::new();
    while let Some(row) = rows.next().unwrap_or_else(|error| panic!("{sql}: {error}")) {
        let values = (0..columns).map(|column| match row.get_ref(column).expect("in range") {
            ValueRef::Real(number) => format!("real {:016x} {number}", number.to_bits()),
            ValueRef::Text(text) => format!("text {}", text.escape_ascii()),
            ValueRef::Blob(bytes) => format!("blob {}", bytes.escape_ascii()),
            other => format!("{other:?}"),
        });
        lines.push(values.collect::<Vec<_>>().join(" | "));
    }
    lines
}

pub(crate) fn assert_intact(connection: &Connection) {
    assert_eq!(query(connection, "PRAGMA integrity_check"), ["text ok"], "integrity_check");
}

/// Whether the sqlite3 shell is installed.
pub(crate) fn has_shell() -> bool {
    let status = Command::new("sqlite3").arg("--version").stdout(Stdio::null()).status();
    status.inspect_err(|error| crate::support::skipping::skip(&format!("sqlite3: {error}"))).is_ok()
}
