//! The invariants of the node simulation, which are checked after every step of a writer.
//!
//! * Entries are applied in order. The database itself enforces this.
//! * All nodes have the same state at the same index, also across restarts.
//! * An acknowledged row is on every node that has applied its entry.
//! * The balances in the table `accounts` sum to zero, on every node and in every backup.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::clients::Clients;
use super::node::Node;
use super::serializability::{READ, SerialChecker};
use crate::replication::raft::Index;

/// Number of indexes whose state is remembered.
const REMEMBERED: usize = 20_000;

/// A summary of a database: the number of rows, their total size, a sum that depends on which row
/// has which size, and the hash of the list to which transactions append.
type Fingerprint = ((i64, i64, i64), u64);

/// The invariant checker and the states it has observed.
#[derive(Default)]
pub(super) struct Invariants {
    /// The state after each entry, and the node on which it was first seen.
    states: BTreeMap<Index, (Fingerprint, usize)>,
    /// The database path of each node, and a connection to it.
    open: BTreeMap<usize, (PathBuf, Connection)>,
    /// The number of comparisons with the state of another node, or of the same node before a
    /// restart.
    pub(super) compared: u64,
    pub(super) serial: SerialChecker,
}

impl Invariants {
    /// Closes the connection to a stopped node's database.
    pub(super) fn forget(&mut self, at: usize) {
        self.open.remove(&at);
    }

    /// Checks a node's state after a step of its writer. `before` is the path that its database had
    /// before that step.
    pub(super) fn check(&mut self, node: &Node, before: &Path) {
        let Some(running) = &node.running else { return };
        let applied = running.parts.writer.applied();
        let path = running.parts.handle.readers().path();
        let file = std::fs::metadata(&path);
        let links = file.expect("the database exists").nlink();
        assert_eq!(links, 1, "a checkpoint of node {} would change a loaded file", node.index);
        let (state, list) = self.with_connection(node, read_state);
        self.compare(applied, state, node.index);
        self.serial.observe(applied, list, path != before);
    }

    /// Compares the state of a node or its backup with that of all others after the same entry.
    pub(super) fn compare(&mut self, applied: Index, state: Fingerprint, at: usize) {
        match self.states.get(&applied) {
            Some((known, other)) => {
                assert!(
                    *known == state,
                    "after entry {applied} node {other} had {known:?}, and node {at} has {state:?}"
                );
                self.compared += 1;
            }
            None => drop(self.states.insert(applied, (state, at))),
        }
        while self.states.len() > REMEMBERED {
            self.states.pop_first();
        }
    }

    /// Asserts that the node has every acknowledged row up to its applied index.
    pub(super) fn audit(&mut self, node: &Node, clients: &Clients) {
        let Some(running) = &node.running else { return };
        if clients.is_restoring() {
            return;
        }
        let applied = running.parts.writer.applied();
        let ids: BTreeSet<i64> = self.with_connection(node, |connection| {
            let Ok(mut all) = connection.prepare("SELECT id FROM rows") else {
                return BTreeSet::new();
            };
            let rows = all.query_map([], |row| row.get(0)).expect("it can be asked");
            rows.collect::<Result<_, _>>().expect("rows can be read")
        });
        for (id, index) in &clients.acknowledged {
            assert!(
                *index > applied || ids.contains(id),
                "row {id} was acknowledged as entry {index}, and node {} is at {applied} without it",
                node.index
            );
        }
    }

    fn with_connection<T>(&mut self, node: &Node, read: impl FnOnce(&Connection) -> T) -> T {
        let running = node.running.as_ref().expect("it was asked whether it runs");
        let path = running.parts.handle.readers().path();
        let is_open = self.open.get(&node.index).is_some_and(|(known, _)| *known == path);
        if !is_open {
            let connection = running.parts.handle.readers().connect();
            self.open.insert(node.index, (path, connection));
        }
        read(&self.open[&node.index].1)
    }
}

/// Returns the fingerprint of a database and its list (see `serializability`), and checks the sum
/// of its accounts.
pub(super) fn read_state(connection: &Connection) -> (Fingerprint, String) {
    let sql = "SELECT count(*), ifnull(sum(n), 0), ifnull(sum(id * (n % 1009)), 0) FROM rows";
    // The tables may not exist yet.
    let rows = connection.query_row(sql, [], |row| row.try_into()).unwrap_or((-1, 0, 0));
    let (list, sum): (String, i64) =
        connection.query_row(READ, [], |row| row.try_into()).unwrap_or_default();
    assert!(sum == 0, "half a transfer is in the database: the accounts sum to {sum}");
    ((rows, BuildHasherDefault::<DefaultHasher>::default().hash_one(&list)), list)
}
