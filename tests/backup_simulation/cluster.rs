//! The cluster and application of the backup simulation, as the backup jobs see them. There is
//! no Raft: all nodes share one SQLite file, and the simulation sets the leader and the term. Each
//! write stores a unique version number, which identifies the state in a backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rusqlite::Connection;

use super::model::{DescentModel, StateKey};
use super::source::NodeModel;
use crate::chance::Random;
use crate::common::os;
use crate::engine::export::snapshot::{self, Content, Limits, OpenSnapshots};
use crate::engine::files::lineage::Lineage;
use crate::engine::files::mark::AppliedState;
use crate::recovery::backup::error::BackupError;
use crate::recovery::source::{BackupSource, NotLeading};
use crate::replication::command::Stamp;
use crate::replication::raft::EntryId;

/// The state shared by all nodes of the cluster.
pub(super) struct SimulatedCluster {
    pub(super) cluster: String,
    /// The earlier names of this cluster, which takeovers (manual failovers) have replaced.
    pub(super) replaced: Vec<String>,
    /// The database file.
    pub(super) path: PathBuf,
    pub(super) leader: usize,
    pub(super) term: u64,
    applied_state: AppliedState,
    random: Random,
    /// The unique number that the application wrote last.
    pub(super) version: u64,
    pub(super) model: Arc<Mutex<DescentModel>>,
}

/// A saved copy of the data directory.
pub(super) struct DiskImage {
    pub(super) cluster: String,
    bytes: Vec<u8>,
    /// The term, the applied state and the version.
    at: (u64, AppliedState, u64),
}

impl SimulatedCluster {
    /// Creates a cluster with one empty table, or restores one. `restored` holds the file, its
    /// lineage, and the states that the backup targets have.
    pub(super) fn create(
        (cluster, path, seed): (String, PathBuf, u64),
        model: Arc<Mutex<DescentModel>>,
        restored: Option<(&Path, &Lineage, Vec<StateKey>)>,
    ) -> Self {
        let (mut applied_state, random) = (AppliedState::default(), Random::new(seed));
        applied_state.set_membership(r#"{"members":[]}"#);
        let replaced = Vec::new();
        let mut site = Self {
            cluster,
            replaced,
            path,
            leader: 0,
            term: 2,
            applied_state,
            random,
            version: 0,
            model,
        };
        if let Some((file, origin, stored)) = restored {
            fs::copy(file, &site.path).expect("it can be copied");
            let load = EntryId { term: site.term, index: 1 };
            let stamp = Stamp { seed: site.random.next(), ..Stamp::default() };
            site.applied_state = site.applied_state.after_load(load, stamp, &origin.to_string());
            site.version = version_in(file);
            os::lock(&site.model).restore(site.key(), stored);
        } else {
            site.run("CREATE TABLE t(version, filler)");
            os::lock(&site.model).add(site.key(), &[]);
        }
        site
    }

    pub(super) fn key(&self) -> StateKey {
        (self.cluster.clone(), self.version)
    }

    pub(super) fn write(&mut self, version: u64, bytes: u64) {
        let parent = self.key();
        self.version = version;
        self.run(&format!("DELETE FROM t; INSERT INTO t VALUES({version}, randomblob({bytes}))"));
        os::lock(&self.model).add(self.key(), &[parent]);
    }

    fn run(&mut self, sql: &str) {
        self.applied_state.applied =
            EntryId { term: self.term, index: self.applied_state.applied.index + 1 };
        self.applied_state.record_change(self.applied_state.applied, self.random.next());
        let connection = Connection::open(&self.path).expect("the database opens");
        connection.execute_batch(&format!("BEGIN; {sql}; COMMIT")).expect("it runs");
    }

    pub(super) fn save(&self) -> DiskImage {
        let bytes = fs::read(&self.path).expect("it is there");
        let at = (self.term, self.applied_state.clone(), self.version);
        DiskImage { cluster: self.cluster.clone(), bytes, at }
    }

    /// Rolls the data directory back to a copy. Later entries reuse terms and indexes.
    pub(super) fn restore_image(&mut self, saved: &DiskImage) {
        fs::write(&self.path, &saved.bytes).expect("it can be written");
        (self.term, self.applied_state, self.version) = saved.at.clone();
    }

    /// Simulates a takeover: renames this cluster to `name`. Returns the old cluster, which keeps
    /// running with a copy of the database at `path`.
    pub(super) fn take_over(&mut self, name: String, path: PathBuf) -> Self {
        fs::copy(&self.path, &path).expect("it can be copied");
        let (cluster, parent) = (self.cluster.clone(), self.key());
        let (replaced, applied_state) = (self.replaced.clone(), self.applied_state.clone());
        let (random, model) = (Random::new(self.random.next()), Arc::clone(&self.model));
        self.replaced.push(std::mem::replace(&mut self.cluster, name));
        os::lock(&model).take_over(self.key(), parent);
        Self { cluster, replaced, path, applied_state, random, model, ..*self }
    }

    fn tag(&self) -> String {
        let AppliedState { changed: EntryId { term, index }, changed_seed, .. } =
            self.applied_state;
        format!("{}-{term}-{index}.{changed_seed:016x}", self.cluster)
    }
}

/// Returns the last version written to a database, or 0 if there is none.
pub(super) fn version_in(path: &Path) -> u64 {
    let connection = Connection::open(path).expect("the database opens");
    let sql = "SELECT ifnull(max(version), 0) FROM t";
    let version: i64 = connection.query_row(sql, [], |row| row.get(0)).expect("the table is there");
    u64::try_from(version).expect("versions count up")
}

/// One node of the cluster.
pub(super) struct SimulatedNode {
    pub(super) number: usize,
    pub(super) site: Arc<Mutex<SimulatedCluster>>,
}

impl SimulatedNode {
    fn with<T>(&self, read: impl FnOnce(&SimulatedCluster) -> T) -> T {
        read(&os::lock(&self.site))
    }
}

impl NodeModel for SimulatedNode {
    fn is_leader(&self) -> bool {
        self.with(|site| site.leader == self.number)
    }

    fn confirm_lead(&self) -> Result<u64, NotLeading> {
        self.with(|site| (site.leader == self.number).then_some(site.term))
            .ok_or(NotLeading::Deposed)
    }

    fn content_tag(&self) -> String {
        self.with(SimulatedCluster::tag)
    }

    fn replaced(&self) -> Vec<String> {
        self.with(|site| site.replaced.clone())
    }

    fn lineage(&self) -> Lineage {
        self.with(|site| site.applied_state.lineage())
    }

    fn pin(&self) -> Result<BackupSource, BackupError> {
        let never = Duration::MAX;
        let limits = Limits { wal_bytes_max: u64::MAX, age_max: never, free_bytes_min: 0 };
        self.with(|site| {
            let at = site.applied_state.applied;
            let pinned = snapshot::connect(&site.path)
                .and_then(|open| open.pin(at, &OpenSnapshots::new(limits)));
            let snapshot = pinned.map_err(|fault| BackupError::Node(fault.to_string()))?;
            Ok(BackupSource::Snapshot(Content {
                snapshot: snapshot.with_applied_state(site.applied_state.clone()),
                tag: site.tag(),
            }))
        })
    }
}
