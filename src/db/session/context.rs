//! What SQLite keeps on a connection between transactions, as a value that moves between them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, Error, Result, ffi};
use serde::{Deserialize, Serialize};

use super::step::Step;
use crate::db::sql::class::Class;
use crate::db::sql::pragmas::Pragma;
use crate::os;

/// The pages of a session's temporary objects that stay in memory. The others are in a file.
const CACHED_PAGES: u64 = 16;

/// The memory of that cache and its connection.
const TEMPORARY_BYTES: u64 = 256 << 10;

/// The state of a session outside a transaction. All of it but `temporary` fits into a token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) foreign_keys: bool,
    #[serde(default)]
    keys_origin: KeysOrigin,
    /// Whether its last statement was the COMMIT of a lost transaction.
    #[serde(default)]
    pub(crate) has_failed_commit: bool,
    pub(in crate::db) last_insert_id: i64,
    pub(in crate::db) changes: u64,
    pub(in crate::db) total_changes: u64,
    /// The other pragmas that the session has set, with their values.
    pub(in crate::db) pragmas: BTreeMap<String, String>,
    #[serde(skip)]
    pub(in crate::db) temporary: Option<Arc<Temporary>>,
}

/// Where a session's setting of `foreign_keys` comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum KeysOrigin {
    #[default]
    Default,
    /// The client has read the default.
    Seen,
    /// It has then turned the keys off. To turn them on again only puts back what it has read. knex
    /// does that around a migration, and on a plain file the keys would be off afterwards.
    Suspended,
    Chosen,
}

impl Context {
    /// Foreign keys are on unless the client chooses, as in libSQL.
    pub(crate) fn new(foreign_keys: Option<bool>) -> Self {
        let keys_origin = foreign_keys.map_or(KeysOrigin::Default, |_| KeysOrigin::Chosen);
        Self { foreign_keys: foreign_keys.unwrap_or(true), keys_origin, ..Self::default() }
    }

    /// Notes a step that has succeeded outside a transaction, if it reads or sets `foreign_keys`.
    pub(crate) fn follow_pragma(&mut self, step: &Step) {
        use KeysOrigin as O;
        let shows = || Pragma::of(&step.statement.sql).is_some_and(Pragma::shows_foreign_keys);
        self.keys_origin = match (step.class(), self.keys_origin) {
            (Class::Pragma, O::Default) if shows() => O::Seen,
            (Class::ForeignKeys(false), O::Seen | O::Suspended) => O::Suspended,
            (Class::ForeignKeys(true), O::Suspended) => O::Seen,
            (Class::ForeignKeys(_), _) => O::Chosen,
            (_, origin) => origin,
        };
        if let Class::ForeignKeys(is_on) = step.class() {
            self.foreign_keys = is_on;
        }
    }

    /// Whether a statement runs with foreign keys off although they are on. Clients close their
    /// session when they like, and a migration's `foreign_keys=OFF` is lost with it. Its `DROP TABLE`
    /// would then delete the rows of other tables.
    pub(in crate::db) fn spares_keys(&self, class: Class) -> bool {
        let is_default = self.foreign_keys && self.keys_origin != KeysOrigin::Chosen;
        is_default && matches!(class, Class::Drop | Class::Alter)
    }

    /// The context after a statement that has failed before its first change.
    pub(crate) fn after_failure(&self, sql: &str) -> Self {
        Self {
            changes: if Class::of(sql).changes_rows() { 0 } else { self.changes },
            ..self.clone()
        }
    }

    /// Whether there are temporary objects. Only the draft can take them.
    pub(crate) fn has_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// The memory that the temporary objects take.
    pub(crate) fn bytes(&self) -> u64 {
        if self.has_temporary() { TEMPORARY_BYTES } else { 0 }
    }
}

/// A copy of a connection's database `temp`. SQLite deletes its file with the connection.
#[derive(Debug)]
pub(in crate::db) struct Temporary(Mutex<Connection>);

impl Temporary {
    /// Copies the temporary objects, if there are any. No transaction may be open.
    pub(in crate::db) fn of(connection: &Connection) -> Result<Option<Arc<Self>>> {
        let sql = "SELECT EXISTS(SELECT 1 FROM temp.sqlite_schema WHERE name!='sqlite_sequence')";
        if !connection.query_row(sql, [], |row| row.get::<_, bool>(0))? {
            return Ok(None);
        }
        let mut copy = Connection::open("")?;
        let settings = format!("PRAGMA journal_mode=OFF; PRAGMA cache_size={CACHED_PAGES}");
        copy.execute_batch(&settings)?;
        copy_all(&Backup::new_with_names(connection, "temp", &mut copy, "main")?)?;
        Ok(Some(Arc::new(Self(Mutex::new(copy)))))
    }

    pub(in crate::db) fn put_on(&self, connection: &mut Connection) -> Result<()> {
        copy_all(&Backup::new_with_names(&os::lock(&self.0), "main", connection, "temp")?)
    }
}

fn copy_all(backup: &Backup<'_, '_>) -> Result<()> {
    match backup.step(-1)? {
        StepResult::Done => Ok(()),
        _ => Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
    }
}
