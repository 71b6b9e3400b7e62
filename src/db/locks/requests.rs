//! Runs a lock request on a table in memory, which is filled from the state and read back.

use rusqlite::{Connection, OptionalExtension as _, Row, params};

use super::records::{LOCK_BYTES_MAX, Lock, LockSet, TooManyLocks, has_moved};
use super::virtual_table::SeenLocks;
use super::{CREATE, NAME, is_ours_sql, is_stored};
use crate::command::{BLOCK_BYTES, Batch, Stamp};
use crate::db::run::connection::{WriterSettings, without_foreign_keys, writer_bytes};
use crate::db::run::fault::{Fault, FaultKind};
use crate::db::run::outcome::Outcome;
use crate::db::state_machine::StateMachine;
use crate::db::write::apply::{Applier, Task};
use crate::db::write::destination::WriteDestination;
use crate::memory::MemoryJob;
use crate::raft::EntryId;
use crate::settings::ClusterState;

/// The writer thread saves no entries meanwhile. This is ample for a pass over all locks.
const INSTRUCTIONS_MAX: u64 = 1_000_000;

/// Limit on the table in memory. A long row can take four times its bytes in pages.
const TABLE_BLOCKS_MAX: u64 = 8 * LOCK_BYTES_MAX as u64 / BLOCK_BYTES;

/// More rows than fit into the state, where each takes over 64 bytes.
const ROWS_MAX: usize = LOCK_BYTES_MAX / 64;

impl StateMachine {
    /// Returns the outcomes of a lock request and the state after it, or `None` if the request
    /// belongs to the stored table. No entry may be in flight.
    pub(crate) fn run_lock_request(
        &mut self,
        state: &ClusterState,
        batch: &Batch,
        stamp: Stamp,
    ) -> Result<Option<(Vec<Outcome>, ClusterState)>, Fault> {
        self.within_budget(MemoryJob::of_writer(writer_bytes(), 1), |machine| {
            let now = stamp.unix_milliseconds;
            let Some(state) = machine.with_locks_moved(state, now)? else { return Ok(None) };
            let (settings, interrupter) = (WriterSettings::default(), machine.interrupter());
            let mut applier = Applier::at(WriteDestination::Memory, settings, interrupter)?;
            let before = LockSet::of(&state);
            applier.as_trusted(|it| fill(it, &before)).map_err(|error| Fault::of(&error))?;
            let instructions_max = match batch.instructions_max {
                0 => INSTRUCTIONS_MAX,
                given => given.min(INSTRUCTIONS_MAX),
            };
            let task = Task {
                id: EntryId::default(),
                stamp: Stamp { database_blocks_max: TABLE_BLOCKS_MAX, ..stamp },
                batch: &Batch { instructions_max, ..batch.clone() },
            };
            let outcomes = applier.apply(&[task])?.remove(0).outcomes;
            let mut after = applier.as_trusted(|it| read(it, now)).map_err(|it| Fault::of(&it))?;
            after.floor = after.floor.max(before.floor);
            Ok(Some((outcomes, after.put_into(&state, now)?)))
        })
    }

    /// `None` if the stored table is the user's, or holds more than the state has room for.
    fn with_locks_moved(
        &mut self,
        state: &ClusterState,
        now: i64,
    ) -> Result<Option<ClusterState>, Fault> {
        if has_moved(state) {
            return Ok(Some(state.clone()));
        }
        let stored = self.drafting()?.applier.as_trusted(|connection| {
            match connection.query_row(&is_ours_sql(), [], |row| row.get(0)).optional()? {
                None => Ok(Some(LockSet::default())),
                Some(true) => read(connection, now).map(Some),
                Some(false) => Ok(None),
            }
        });
        let stored = stored.map_err(|error| Fault::of(&error))?;
        Ok(stored.and_then(|locks| locks.put_into(state, now).ok()))
    }

    /// Whether the database has a stored table of ours. No entry may be in flight.
    fn has_stored_locks(&mut self) -> Result<bool, Fault> {
        self.drafting()?.applier.as_trusted(is_stored).map_err(|error| Fault::of(&error))
    }

    /// Gives the draft the current locks, and drops an outdated table. Those pages go into the next
    /// entry, whatever becomes of its requests.
    pub(in crate::db) fn show_locks_to_draft(&mut self) -> Result<(), Fault> {
        let state = self.readers.cluster_state();
        let drafting = self.drafting()?;
        if drafting.applier.writer.authorizer.is_legacy() {
            return Ok(());
        }
        let connection = &drafting.applier.writer.connection;
        connection.locks.show(connection, state).map_err(|error| Fault::of(&error))?;
        if !connection.locks.has_moved() || !connection.is_autocommit() {
            return Ok(());
        }
        if drafting.applier.as_trusted(drop_stored).map_err(|error| Fault::of(&error))? {
            drafting.applier.writer.authorizer.schema_changed.set(true);
            drafting.applier.clean_up()?;
            drafting.keep();
        }
        Ok(())
    }
}

impl SeenLocks {
    /// Whether a transaction may have read a lock that was taken or released since. No entry may be
    /// in flight.
    pub(crate) fn is_outdated(&self, now: &ClusterState, machine: &mut StateMachine) -> bool {
        let holders = |state: &ClusterState| {
            state.all::<Lock>().into_iter().map(|(name, lock)| (name, lock.holder, lock.fence))
        };
        match &self.state {
            Some(seen) if self.was_read => holders(seen).ne(holders(now)),
            Some(seen) if has_moved(now) && !has_moved(seen) => {
                machine.has_stored_locks().unwrap_or(true)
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

/// Returns whether there was a stored table of ours.
fn drop_stored(connection: &Connection) -> rusqlite::Result<bool> {
    // The first test reads no page.
    if !connection.table_exists(Some("main"), NAME)? || !is_stored(connection)? {
        return Ok(false);
    }
    let drop_it = || connection.execute_batch("DROP TABLE main.quorlite_locks");
    without_foreign_keys(connection, drop_it)?.map(|()| true)
}

/// The client takes the fence of a new row from the clock, which may have been set back. The
/// trigger then puts a row without a token in its way, whose fence the client's upsert raises.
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

/// Reads the locks that are held or kept first. A stored table has every name that was ever used.
fn read(connection: &Connection, now: i64) -> rusqlite::Result<LockSet> {
    let mut select = connection.prepare(
        "SELECT * FROM main.quorlite_locks WHERE token NOTNULL \
         ORDER BY holder ISNULL AND kept_until <= ?1, max(renewed + lease, kept_until) DESC",
    )?;
    let mut locks = LockSet::default();
    for row in select.query_map([now], lock_of)? {
        let (name, lock) = row?;
        if locks.rows.len() < ROWS_MAX {
            locks.rows.insert(name, lock);
        } else {
            locks.floor = locks.floor.max(lock.fence);
        }
    }
    Ok(locks)
}

/// A row that was edited by hand may have values of other types, and must not stop all locks.
fn lock_of(row: &Row<'_>) -> rusqlite::Result<(String, Lock)> {
    let text = |at: usize| {
        let value = row.get_ref(at)?;
        Ok::<_, rusqlite::Error>(value.as_bytes().ok().map(|it| String::from_utf8_lossy(it).into()))
    };
    let [fence, lease, renewed, kept_until] = [3_usize, 4, 5, 6].map(|at| row.get(at).unwrap_or(0));
    let (holder, token): (Option<String>, _) = (text(1)?, text(2)?.unwrap_or_default());
    Ok((text(0)?.unwrap_or_default(), Lock { holder, token, fence, lease, renewed, kept_until }))
}
