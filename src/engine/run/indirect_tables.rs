//! Finds the tables that a statement has written through triggers, foreign key actions or views.
//!
//! SQLite's hooks would report them exactly, but slow down every row. Two cheaper facts are
//! combined instead. While a statement is compiled, the authorizer sees every table that it can
//! write, beginning with its own target. After it has run, `total_changes()` has grown by more than
//! `changes()` only if it has changed other rows than its own. All those tables then count as
//! written, even if only one of several triggers has fired.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use rusqlite::Connection;

use super::authorizer::Authorizer;
use super::compile;
use crate::engine::sql::class::StatementClass;

/// More than the statement cache holds.
const REMEMBERED_MAX: usize = 512;

/// The indirect writes on one connection.
#[derive(Default)]
pub(in crate::engine) struct IndirectTables {
    /// The other tables that a statement can write, by the hash of its SQL. A cached statement is
    /// not compiled again, so the authorizer does not report them again.
    remembered: BTreeMap<u64, Vec<String>>,
    hasher: RandomState,
    /// The tables written since the last `take`.
    written: BTreeSet<String>,
}

impl IndirectTables {
    pub(in crate::engine) fn take(&mut self) -> Option<BTreeSet<String>> {
        (!self.written.is_empty()).then(|| std::mem::take(&mut self.written))
    }

    /// `targets` is the authorizer's list for `sql`.
    fn remember(&mut self, sql: &str, targets: &[String]) {
        if self.remembered.len() >= REMEMBERED_MAX {
            self.remembered.clear();
        }
        let others = targets.get(1..).unwrap_or_default().to_vec();
        self.remembered.insert(self.hasher.hash_one(sql), others);
    }

    /// Call this after each run of a statement, which has added `counted` to `total_changes()`.
    pub(super) fn note(
        &mut self,
        connection: &Connection,
        authorizer: &Authorizer,
        (sql, class): (&str, StatementClass),
        counted: u64,
    ) {
        let has_other_rows = match class {
            // Dropping a table runs the actions of foreign keys that refer to it.
            StatementClass::Drop => counted > 0,
            _ => class.changes_rows() && counted > connection.changes(),
        };
        let targets = authorizer.take_targets();
        if targets.len() > 1 || has_other_rows && !targets.is_empty() {
            self.remember(sql, &targets);
        }
        if !has_other_rows {
            return;
        }
        let key = self.hasher.hash_one(sql);
        if !self.remembered.contains_key(&key) {
            // A failure must not fail the statement, which has already run.
            compile::one(connection, sql).ok();
            self.remember(sql, &authorizer.take_targets());
        }
        self.written.extend(self.remembered.get(&key).into_iter().flatten().cloned());
    }
}
