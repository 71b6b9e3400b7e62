//! Runs lock requests, which are requests that only write to `quorlite_locks`, on the leader's
//! writer thread.
//!
//! Locks are records in the cluster state (a small replicated map outside the database), but
//! clients change them with SQL. Each request therefore runs on an in-memory table that is filled
//! from the state, and the resulting rows are read back into a new state.
//!
//! Release 0.4.0 kept the locks in a real table, the *stored table*. The first lock request moves
//! its rows into the state, and the next write drops the table. See `engine::locks`.

use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _, Row, params};

use super::records::{LOCK_BYTES_MAX, Lock, LockSet, TooManyLocks, has_moved};
use super::view::LockView;
use super::virtual_table::SeenLocks;
use super::{CREATE, NAME, is_ours_sql, is_stored};
use crate::common::memory::MemoryJob;
use crate::common::settings::ClusterState;
use crate::engine::query::readers::Readers;
use crate::engine::run::connection::{WriterSettings, without_foreign_keys, writer_bytes};
use crate::engine::run::fault::{Fault, FaultKind};
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::Outcome;
use crate::engine::write::apply::{Applier, Task};
use crate::engine::write::destination::WriteDestination;
use crate::engine::write::drafting::{DraftBase, Drafter, RefreshHook};
use crate::replication::command::{BLOCK_BYTES, Batch, Stamp};
use crate::replication::raft::EntryId;

/// The instruction limit for a lock request, during which the writer thread cannot save entries. It
/// is ample for a pass over all locks.
const INSTRUCTIONS_MAX: u64 = 1_000_000;

/// The size limit of the in-memory table. A long row can occupy four times its size in pages.
const TABLE_BLOCKS_MAX: u64 = 8 * LOCK_BYTES_MAX as u64 / BLOCK_BYTES;

/// An upper bound on the rows that fit into the state, where each needs over 64 bytes.
const ROWS_MAX: usize = LOCK_BYTES_MAX / 64;

/// A command on the cluster state, written as SQL on `quorlite_locks`.
pub(crate) struct LockRequest<'r> {
    batch: &'r Batch,
    stamp: Stamp,
}

impl<'r> LockRequest<'r> {
    pub(crate) fn new(batch: &'r Batch, stamp: Stamp) -> Self {
        Self { batch, stamp }
    }

    /// Returns the outcomes of the request and the state after it, or `None` if the request must
    /// run on the stored table instead. The draft is only read, and no entry may be in flight.
    pub(crate) fn run(
        &self,
        state: &ClusterState,
        drafter: &mut Drafter,
        base: DraftBase<'_>,
    ) -> Result<Option<(Vec<Outcome>, ClusterState)>, Fault> {
        drafter.within_budget(MemoryJob::for_writer(writer_bytes(), 1), |drafter| {
            let moved = if has_moved(state) {
                Some(state.clone())
            } else {
                with_locks_moved(state, drafter.open(base)?.applier(), self.stamp)?
            };
            moved.map(|state| self.run_in_memory(&state, base.interrupter.clone())).transpose()
        })
    }

    fn run_in_memory(
        &self,
        state: &ClusterState,
        interrupter: Interrupter,
    ) -> Result<(Vec<Outcome>, ClusterState), Fault> {
        let (settings, now) = (WriterSettings::default(), self.stamp.unix_milliseconds);
        let mut applier = Applier::at(WriteDestination::Memory, settings, interrupter)?;
        let before = LockSet::from_state(state);
        applier.as_trusted(|db| fill(db, &before)).map_err(|error| Fault::from_sqlite(&error))?;
        let instructions_max = match self.batch.instructions_max {
            0 => INSTRUCTIONS_MAX,
            given => given.min(INSTRUCTIONS_MAX),
        };
        let task = Task {
            id: EntryId::default(),
            stamp: Stamp { database_blocks_max: TABLE_BLOCKS_MAX, ..self.stamp },
            batch: &Batch { instructions_max, ..self.batch.clone() },
        };
        let outcomes = applier.apply(&[task])?.remove(0).outcomes;
        let mut after =
            applier.as_trusted(|db| read(db, now)).map_err(|error| Fault::from_sqlite(&error))?;
        after.floor = after.floor.max(before.floor);
        Ok((outcomes, after.put_into(state, now)?))
    }
}

/// Returns the state with the rows of the stored table moved into it. Returns `None` if the stored
/// table belongs to the user, or if its rows do not fit.
fn with_locks_moved(
    state: &ClusterState,
    applier: &mut Applier,
    stamp: Stamp,
) -> Result<Option<ClusterState>, Fault> {
    let now = stamp.unix_milliseconds;
    let stored = applier.as_trusted(|connection| {
        match connection.query_row(&is_ours_sql(), [], |row| row.get(0)).optional()? {
            None => Ok(Some(LockSet::default())),
            Some(true) => read(connection, now).map(Some),
            Some(false) => Ok(None),
        }
    });
    let stored = stored.map_err(|error| Fault::from_sqlite(&error))?;
    Ok(stored.and_then(|locks| locks.put_into(state, now).ok()))
}

/// Returns the hook that makes the locks that `readers` see visible in the draft (the overlay in
/// which the leader runs SQL), and drops an outdated stored table.
pub(crate) fn show_in_draft(readers: Arc<Readers>) -> RefreshHook {
    Box::new(move |applier: &mut Applier| {
        let to_fault = |error| Fault::from_sqlite(&error);
        let Some(locks) = LockView::from_writer(applier.writer()) else { return Ok(false) };
        let connection = &applier.writer().connection;
        locks.show(connection, readers.cluster_state()).map_err(to_fault)?;
        if !locks.has_moved() || !connection.is_autocommit() {
            return Ok(false);
        }
        let has_dropped = applier.as_trusted(drop_stored).map_err(to_fault)?;
        if has_dropped {
            applier.writer().authorizer.schema_changed.set(true);
            applier.clean_up()?;
        }
        Ok(has_dropped)
    })
}

impl SeenLocks {
    /// Whether a transaction may have read a lock that has since been acquired or released. No
    /// entry may be in flight.
    pub(crate) fn is_outdated(
        &self,
        now: &ClusterState,
        drafter: &mut Drafter,
        base: DraftBase<'_>,
    ) -> bool {
        let holders = |state: &ClusterState| {
            state.all::<Lock>().into_iter().map(|(name, lock)| (name, lock.holder, lock.fence))
        };
        match &self.state {
            Some(seen) if self.was_read => holders(seen).ne(holders(now)),
            Some(seen) if has_moved(now) && !has_moved(seen) => {
                let open = drafter.open(base).ok();
                open.and_then(|open| open.applier().as_trusted(is_stored).ok()).unwrap_or(true)
            }
            Some(_) | None => false,
        }
    }
}

impl From<TooManyLocks> for Fault {
    fn from(error: TooManyLocks) -> Self {
        Self::new(FaultKind::OutOfMemory, error.to_string())
    }
}

/// Drops the stored table if Quorlite owns it, and returns whether it did.
fn drop_stored(connection: &Connection) -> rusqlite::Result<bool> {
    // The first test reads no page.
    if !connection.table_exists(Some("main"), NAME)? || !is_stored(connection)? {
        return Ok(false);
    }
    let drop_table = || connection.execute_batch("DROP TABLE main.quorlite_locks");
    without_foreign_keys(connection, drop_table)?.map(|()| true)
}

/// Creates the in-memory table and inserts the locks.
///
/// A lock's fence (the number that identifies an acquisition) must always rise. The client derives
/// the fence of a new row from the clock, which may have been set back. If that fence is not above
/// `floor`, a trigger first inserts a placeholder row without a token. The client's upsert then
/// conflicts with that row and raises its fence.
fn fill(connection: &Connection, LockSet { rows, floor }: &LockSet) -> rusqlite::Result<()> {
    let create = CREATE.replace("token TEXT NOT NULL", "token TEXT");
    connection.execute_batch(&format!("BEGIN; {create}, STRICT"))?;
    let mut insert = connection.prepare("INSERT INTO quorlite_locks VALUES(?,?,?,?,?,?,?)")?;
    for (name, Lock { holder, token, fence, lease, renewed, kept_until }) in rows {
        insert.execute(params![name, holder, token, fence, lease, renewed, kept_until])?;
    }
    connection.execute_batch(&format!(
        "CREATE TRIGGER rise BEFORE INSERT ON {NAME} WHEN new.fence <= {floor} \
         AND new.token NOTNULL AND new.name NOT IN (SELECT name FROM {NAME}) \
         BEGIN INSERT INTO {NAME} VALUES(new.name, NULL, NULL, {floor}, 0, 0, 0); END; COMMIT"
    ))
}

/// Reads the locks from the table, starting with those that are held or kept. Rows beyond
/// `ROWS_MAX` only raise the floor, because a stored table has a row for every name that was ever
/// used.
fn read(connection: &Connection, now: i64) -> rusqlite::Result<LockSet> {
    let mut select = connection.prepare(
        "SELECT * FROM main.quorlite_locks WHERE token NOTNULL \
         ORDER BY holder ISNULL AND kept_until <= ?1, max(renewed + lease, kept_until) DESC",
    )?;
    let mut locks = LockSet::default();
    for row in select.query_map([now], lock_from_row)? {
        let (name, lock) = row?;
        if locks.rows.len() < ROWS_MAX {
            locks.rows.insert(name, lock);
        } else {
            locks.floor = locks.floor.max(lock.fence);
        }
    }
    Ok(locks)
}

/// Converts a row leniently, because a row that was edited by hand may have values of other types
/// and must not break all locks.
fn lock_from_row(row: &Row<'_>) -> rusqlite::Result<(String, Lock)> {
    let text = |at: usize| {
        let value = row.get_ref(at)?;
        Ok::<_, rusqlite::Error>(
            value.as_bytes().ok().map(|raw| String::from_utf8_lossy(raw).into()),
        )
    };
    let [fence, lease, renewed, kept_until] = [3_usize, 4, 5, 6].map(|at| row.get(at).unwrap_or(0));
    let (holder, token): (Option<String>, _) = (text(1)?, text(2)?.unwrap_or_default());
    Ok((text(0)?.unwrap_or_default(), Lock { holder, token, fence, lease, renewed, kept_until }))
}
