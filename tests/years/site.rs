//! A simulated cluster and application, as seen by the backup thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::Connection;

use crate::archive::NotLeading;
use crate::backup::error::BackupError;
use crate::backup::origin::Origin;
use crate::db::snapshot::{self, Limits, Pins};
use crate::node::Content;
use crate::os;
use crate::raft::EntryId;

/// The state shared by all nodes of the cluster.
pub(super) struct Site {
    pub(super) cluster: String,
    /// The database file.
    pub(super) path: PathBuf,
    pub(super) leader: usize,
    pub(super) term: u64,
    index: u64,
    seed: u64,
    /// The unique number that the application wrote last.
    pub(super) version: u64,
}

/// A saved copy of the data directory.
pub(super) struct Saved {
    cluster: String,
    bytes: Vec<u8>,
    at: (u64, u64, u64, u64),
}

impl Site {
    /// Creates a cluster with one empty table.
    pub(super) fn found(cluster: String, path: PathBuf, seed: u64) -> Self {
        fs::remove_file(&path).ok();
        let mut site = Self { cluster, path, leader: 0, term: 2, index: 3, seed, version: 0 };
        site.run("CREATE TABLE t(version, filler)");
        site
    }

    pub(super) fn write(&mut self, version: u64, bytes: u64) {
        self.version = version;
        self.run(&format!("DELETE FROM t; INSERT INTO t VALUES({version}, randomblob({bytes}))"));
    }

    fn run(&mut self, sql: &str) {
        self.index += 1;
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let connection = Connection::open(&self.path).expect("the database opens");
        connection.execute_batch(&format!("BEGIN; {sql}; COMMIT")).expect("it runs");
    }

    pub(super) fn save(&self) -> Saved {
        let bytes = fs::read(&self.path).expect("it is there");
        let at = (self.term, self.index, self.seed, self.version);
        Saved { cluster: self.cluster.clone(), bytes, at }
    }

    /// Rolls the data directory back to a copy. Later entries reuse indexes but get new seeds.
    pub(super) fn put_back(&mut self, saved: &Saved, seed: u64) {
        fs::write(&self.path, &saved.bytes).expect("it can be written");
        saved.cluster.clone_into(&mut self.cluster);
        (self.term, self.index, self.seed, self.version) = saved.at;
        // Later entries use the seeds of a newly started process.
        self.run("SELECT 1");
        self.seed = seed;
        self.index -= 1;
    }

    pub(super) fn adopt(&mut self, file: &Path) {
        fs::copy(file, &self.path).expect("it can be copied");
        self.version = version_in(&self.path);
    }

    fn tag(&self) -> String {
        format!("{}-{}-{}.{:016x}", self.cluster, self.term, self.index, self.seed)
    }
}

/// Returns the last version written to a database, or 0 if there is none.
pub(super) fn version_in(path: &Path) -> u64 {
    let connection = Connection::open(path).expect("the database opens");
    let sql = "SELECT ifnull(max(version), 0) FROM t";
    let found: i64 = connection.query_row(sql, [], |row| row.get(0)).expect("the table is there");
    u64::try_from(found).expect("versions count up")
}

/// One node of the cluster.
pub(super) struct Machine {
    pub(super) number: usize,
    pub(super) site: Arc<Mutex<Site>>,
}

impl Machine {
    fn with<T>(&self, look: impl FnOnce(&Site) -> T) -> T {
        look(&os::lock(&self.site))
    }
}

impl Origin for Machine {
    fn is_due(&self) -> bool {
        self.with(|site| site.leader == self.number)
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        self.with(|site| (site.leader == self.number).then_some(site.term))
            .ok_or(NotLeading::Deposed)
    }

    fn cluster_name(&self) -> String {
        self.with(|site| site.cluster.clone())
    }

    fn content_tag(&self) -> String {
        self.with(Site::tag)
    }

    fn is_empty(&self) -> Result<bool, BackupError> {
        Ok(false)
    }

    fn is_damaged(&self) -> bool {
        false
    }

    fn pin(&self, _archive: Option<usize>) -> Result<Content, BackupError> {
        let never = Duration::MAX;
        let limits = Limits { wal_bytes_max: u64::MAX, age_max: never, free_bytes_min: 0 };
        self.with(|site| {
            let at = EntryId { term: site.term, index: site.index };
            let pinned =
                snapshot::connect(&site.path).and_then(|open| open.pin(at, &Pins::new(limits)));
            let snapshot = pinned.map_err(|fault| BackupError::Node(fault.to_string()))?;
            Ok(Content { snapshot, tag: site.tag() })
        })
    }
}
