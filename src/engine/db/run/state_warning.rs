//! Warnings about connection state that a request relies on, and that the server may not have.
//!
//! Many clients have no persistent connection: each of their requests starts without the counters,
//! settings and temporary objects of the previous one. SQLite reports nothing when a statement
//! depends on such lost state, so the engine records a warning and the API returns it to the
//! client.

use rusqlite::hooks::{AuthAction, AuthContext};

use super::connection::has_recursive_triggers;
use crate::engine::db::sql::pragmas::{PragmaPolicy, is_on};

/// One kind of warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateWarning {
    /// A write has used a counter that an earlier request has set.
    EarlierCounter,
    /// A statement has read 0 from a counter that its request or session has not set.
    UnsetCounter,
    /// A temporary object or a setting was discarded before any statement used it.
    UnusedState,
    /// A session has ended before any statement used its `PRAGMA foreign_keys=OFF`.
    UnusedKeysOff,
    /// A statement has run without foreign keys, because its client may have sent that pragma
    /// earlier.
    SkippedKeyActions,
    /// A session that has not turned foreign keys on itself has dropped a parent table.
    DropWithoutKeyActions,
}

impl StateWarning {
    const ALL: [Self; 6] = [
        Self::EarlierCounter,
        Self::UnsetCounter,
        Self::UnusedState,
        Self::UnusedKeysOff,
        Self::SkippedKeyActions,
        Self::DropWithoutKeyActions,
    ];

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::EarlierCounter => {
                "a write has used the last_insert_rowid() or changes() of an earlier request. The \
                 value is wrong if another client has written in between. Send both statements in \
                 one request, or use the values in the first response"
            }
            Self::UnsetCounter => {
                "last_insert_rowid() or changes() has returned 0, because no statement of this \
                 request or session has set it. If a write has stored that value, check its rows. \
                 Send both statements in one request, or use the values in the first response"
            }
            Self::UnusedState => {
                "a temporary object or a pragma has ended with its request, so later requests will \
                 not have it. Send it in one request with the statements that need it"
            }
            Self::UnusedKeysOff => {
                "PRAGMA foreign_keys=OFF has ended with its session before any statement used it. \
                 To turn foreign keys off for one program, end its URL with /foreign-keys-off/, \
                 including the last slash"
            }
            Self::DropWithoutKeyActions => {
                "DROP TABLE has kept the rows that refer to the table, so that a migration can \
                 rebuild it. To run their foreign key actions, send PRAGMA foreign_keys=ON in the \
                 same session"
            }
            Self::SkippedKeyActions => {
                "a statement has run without its foreign key actions, because a client with the \
                 same user and User-Agent has just sent PRAGMA foreign_keys=OFF. If that was \
                 another program, look for orphaned rows with PRAGMA foreign_key_check, and end \
                 that program's URL with /foreign-keys-off/"
            }
        }
    }
}

/// The warnings of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateWarnings(u8);

impl StateWarnings {
    pub(crate) fn add(&mut self, warning: StateWarning) {
        self.0 |= 1 << warning as u8;
    }

    pub(crate) fn add_all(&mut self, other: Self) {
        self.0 |= other.0;
    }

    pub(crate) fn messages(self) -> impl Iterator<Item = &'static str> {
        let is_included = move |warning: &StateWarning| self.0 & (1 << *warning as u8) != 0;
        StateWarning::ALL.into_iter().filter(is_included).map(StateWarning::message)
    }
}

/// `Some(true)` if the action creates a temporary object. `Some(false)` if it removes one, or is a
/// write that such an object or a setting can affect.
pub(super) fn leaves_state_unused(context: &AuthContext<'_>) -> Option<bool> {
    use AuthAction as A;
    // `CREATE TABLE temp.t` uses the first name for the temporary schema too.
    let is_schema = |table: &str| matches!(table, "sqlite_master" | "sqlite_temp_master");
    match (context.action, context.database_name) {
        (A::Insert { table_name }, Some("temp")) if is_schema(table_name) => Some(true),
        (A::Delete { table_name }, Some("temp")) if is_schema(table_name) => Some(false),
        (A::AlterTable { .. }, _) => Some(false),
        (
            A::Insert { table_name } | A::Delete { table_name } | A::Update { table_name, .. },
            Some("main"),
        ) if !is_schema(table_name) => Some(false),
        _ => None,
    }
}

/// Whether this value of a pragma makes later writes differ from those of a new connection.
pub(super) fn changes_later_writes(name: &str, policy: PragmaPolicy, value: Option<&str>) -> bool {
    let default = name == "recursive_triggers" && has_recursive_triggers();
    let affects_rows = policy == PragmaPolicy::AffectsRows || name == "ignore_check_constraints";
    affects_rows && value.is_some_and(|value| is_on(value) != default)
}
