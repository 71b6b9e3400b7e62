//! Cluster invariants, checked after every step of a writer.
//!
//! * Entries are applied in order. The database itself enforces this.
//! * All nodes have the same state at the same index, also across restarts.
//! * An acknowledged row is on every node that has applied its entry.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rusqlite::{Connection, OpenFlags};

use super::clients::Clients;
use super::node::Node;
use crate::raft::Index;

/// Number of indexes whose state is remembered.
const REMEMBERED: usize = 20_000;

/// Count of rows, their sizes, and a sum that depends on which row has which size.
type State = (i64, i64, i64);

/// The invariant checker and the states it has observed.
#[derive(Default)]
pub(super) struct Laws {
    states: BTreeMap<Index, (State, usize)>,
    open: BTreeMap<usize, (PathBuf, Connection)>,
    /// Number of comparisons with the state of another node or incarnation.
    pub(super) compared: u64,
}

impl Laws {
    /// Closes the connection to a stopped node's database.
    pub(super) fn forget(&mut self, place: usize) {
        self.open.remove(&place);
    }

    /// Checks a node's state after a step of its writer.
    pub(super) fn check(&mut self, node: &Node) {
        let Some(running) = &node.running else { return };
        let applied = running.parts.writer.applied();
        let file = std::fs::metadata(running.parts.handle.inner.readers.path());
        let names = file.expect("the database exists").nlink();
        assert_eq!(names, 1, "a checkpoint of node {} would change a loaded file", node.place);
        let state = self.ask(node, |connection| {
            let sql =
                "SELECT count(*), ifnull(sum(n), 0), ifnull(sum(id * (n % 1009)), 0) FROM rows";
            // The table may not exist yet.
            connection
                .query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
                .unwrap_or((-1, 0, 0))
        });
        match self.states.get(&applied) {
            Some((known, other)) => {
                assert!(
                    *known == state,
                    "after entry {applied} node {other} had {known:?}, and node {} has {state:?}",
                    node.place
                );
                self.compared += 1;
            }
            None => drop(self.states.insert(applied, (state, node.place))),
        }
        while self.states.len() > REMEMBERED {
            self.states.pop_first();
        }
    }

    /// Asserts that the node has every acknowledged row up to its applied index.
    pub(super) fn audit(&mut self, node: &Node, clients: &Clients) {
        let Some(running) = node.running.as_ref().filter(|_| !clients.restores()) else { return };
        let applied = running.parts.writer.applied();
        let found: BTreeSet<i64> = self.ask(node, |connection| {
            let Ok(mut all) = connection.prepare("SELECT id FROM rows") else {
                return BTreeSet::new();
            };
            let rows = all.query_map([], |row| row.get(0)).expect("it can be asked");
            rows.collect::<Result<_, _>>().expect("rows can be read")
        });
        for (id, index) in &clients.acknowledged {
            assert!(
                *index > applied || found.contains(id),
                "row {id} was acknowledged as entry {index}, and node {} is at {applied} without it",
                node.place
            );
        }
    }

    fn ask<T>(&mut self, node: &Node, question: impl FnOnce(&Connection) -> T) -> T {
        let running = node.running.as_ref().expect("it was asked whether it runs");
        let path = running.parts.handle.inner.readers.path();
        let is_open = self.open.get(&node.place).is_some_and(|(known, _)| *known == path);
        if !is_open {
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
            let connection = Connection::open_with_flags(&path, flags).expect("it opens");
            self.open.insert(node.place, (path, connection));
        }
        question(&self.open[&node.place].1)
    }
}
