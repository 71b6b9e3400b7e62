//! The cluster's locks as one SQLite connection sees them.
//!
//! Each connection has a `LockView`, which holds the version of the cluster state that its virtual
//! table `quorlite_locks` displays. Until the locks have moved from the database into the cluster
//! state (see `engine::locks`), SQL sees the stored table of that name, or an empty table if there
//! is none.

use std::any::Any;
use std::cell::Cell;
use std::sync::{Arc, Mutex};

use rusqlite::{Connection, Result};

use super::records::has_moved;
use super::virtual_table::{self, SeenLocks};
use super::{NAME, has_fences};
use crate::common::os;
use crate::common::settings::ClusterState;
use crate::engine::run::connection::WriteConnection;
use crate::engine::run::statement_cache::CachingConnection;

/// A second name of the virtual table, because SQLite prefers a stored table of the same name.
pub(super) const SECOND_NAME: &str = "quorlite_locks_of_cluster";

#[derive(Default)]
pub(in crate::engine) struct LockView {
    seen: Arc<Mutex<SeenLocks>>,
    /// Whether a state in which the locks have moved has been shown.
    has_moved: Cell<bool>,
    /// Whether the database has an outdated stored table, or `None` if that is not yet checked.
    is_stored: Cell<Option<bool>>,
}

impl LockView {
    /// The view of a write connection, if it provides the table.
    pub(in crate::engine) fn from_writer(writer: &WriteConnection) -> Option<&Self> {
        let provided: &dyn Any = writer.provided.as_deref()?;
        provided.downcast_ref()
    }

    /// Makes the connection show the locks of `state` until the next call. `None` changes nothing.
    pub(in crate::engine) fn show(
        &self,
        connection: &Connection,
        state: Option<Arc<ClusterState>>,
    ) -> Result<()> {
        let Some(state) = state else { return Ok(()) };
        let mut seen = os::lock(&self.seen);
        let is_known = seen.state.as_ref().is_some_and(|known| Arc::ptr_eq(known, &state));
        if !is_known && !self.has_moved.get() && has_moved(&state) {
            self.has_moved.set(true);
        }
        if seen.state.is_none() {
            self.install(connection)?;
        }
        *seen = SeenLocks { state: Some(state), was_read: false };
        Ok(())
    }

    /// Shows the same locks as `old`, the view of a connection that is being replaced.
    pub(in crate::engine) fn inherit(&self, connection: &Connection, old: &Self) -> Result<()> {
        self.show(connection, old.seen().state)
    }

    /// Registers the virtual table, which is empty until a state is shown. A user's views and
    /// triggers may refer to it.
    pub(in crate::engine) fn install(&self, connection: &Connection) -> Result<()> {
        virtual_table::install(connection, NAME, &self.seen)?;
        virtual_table::install(connection, SECOND_NAME, &self.seen)
    }

    pub(super) fn has_moved(&self) -> bool {
        self.has_moved.get()
    }

    /// Whether the database has an outdated stored table. Remembers the result, and discards the
    /// cached statements if it has changed.
    pub(super) fn check_outdated(&self, connection: &CachingConnection) -> Result<bool> {
        let is_outdated = has_fences(connection)?;
        if self.is_stored.replace(Some(is_outdated)) != Some(is_outdated) {
            connection.forget_compiled();
        }
        Ok(is_outdated)
    }

    /// The last result of `check_outdated`.
    pub(super) fn last_check(&self) -> Option<bool> {
        self.is_stored.get()
    }

    pub(in crate::engine) fn seen(&self) -> SeenLocks {
        os::lock(&self.seen).clone()
    }
}
