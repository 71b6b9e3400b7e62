//! The result of a step.

use std::time::Duration;

use rusqlite::ffi;

use crate::db::run::outcome::Rows;

/// The names of the result codes that a statement can cause.
const CODES: &[(i32, &str)] = &[
    (ffi::SQLITE_ABORT, "SQLITE_ABORT"),
    (ffi::SQLITE_AUTH, "SQLITE_AUTH"),
    (ffi::SQLITE_CONSTRAINT, "SQLITE_CONSTRAINT"),
    (ffi::SQLITE_CONSTRAINT_CHECK, "SQLITE_CONSTRAINT_CHECK"),
    (ffi::SQLITE_CONSTRAINT_DATATYPE, "SQLITE_CONSTRAINT_DATATYPE"),
    (ffi::SQLITE_CONSTRAINT_FOREIGNKEY, "SQLITE_CONSTRAINT_FOREIGNKEY"),
    (ffi::SQLITE_CONSTRAINT_NOTNULL, "SQLITE_CONSTRAINT_NOTNULL"),
    (ffi::SQLITE_CONSTRAINT_PRIMARYKEY, "SQLITE_CONSTRAINT_PRIMARYKEY"),
    (ffi::SQLITE_CONSTRAINT_ROWID, "SQLITE_CONSTRAINT_ROWID"),
    (ffi::SQLITE_CONSTRAINT_TRIGGER, "SQLITE_CONSTRAINT_TRIGGER"),
    (ffi::SQLITE_CONSTRAINT_UNIQUE, "SQLITE_CONSTRAINT_UNIQUE"),
    (ffi::SQLITE_CORRUPT, "SQLITE_CORRUPT"),
    (ffi::SQLITE_FULL, "SQLITE_FULL"),
    (ffi::SQLITE_INTERRUPT, "SQLITE_INTERRUPT"),
    (ffi::SQLITE_LOCKED, "SQLITE_LOCKED"),
    (ffi::SQLITE_MISMATCH, "SQLITE_MISMATCH"),
    (ffi::SQLITE_NOMEM, "SQLITE_NOMEM"),
    // The values do not match the parameters. This is libSQL's name.
    (ffi::SQLITE_RANGE, "ARGS_INVALID"),
    (ffi::SQLITE_READONLY, "SQLITE_READONLY"),
    (ffi::SQLITE_TOOBIG, "SQLITE_TOOBIG"),
];

/// What became of a step.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Done {
    /// Its condition did not hold.
    Skipped,
    Ran(Yield),
    Described(Description),
    Failed(Failure),
}

impl Done {
    pub(crate) fn has_succeeded(&self) -> bool {
        matches!(self, Self::Ran(_) | Self::Described(_))
    }
}

/// The result of a statement. Declared types keep their case.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Yield {
    pub(crate) rows: Rows,
    /// 0 for anything but an INSERT, UPDATE or DELETE.
    pub(crate) rows_changed: u64,
    /// Set after an INSERT.
    pub(crate) last_insert_id: Option<i64>,
    pub(crate) time: Duration,
}

/// A compiled statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Description {
    /// The names with their prefixes; `None` for a bare `?`.
    pub(crate) parameters: Vec<Option<String>>,
    /// The columns, without values.
    pub(crate) rows: Rows,
    pub(crate) is_explain: bool,
    pub(crate) is_read_only: bool,
}

/// An error with the code that clients match on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: &'static str,
    /// SQLite's extended code, if it says more.
    pub(crate) extended_code: Option<&'static str>,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(code: &'static str, message: &str) -> Self {
        Self { code, extended_code: None, message: message.to_owned() }
    }

    pub(in crate::db) fn of_sqlite(code: i32, message: String) -> Self {
        let name = |wanted| CODES.iter().find(|(code, _)| *code == wanted).map(|(_, name)| *name);
        let extended_code = name(code).filter(|_| code > 0xff);
        Self { code: name(code & 0xff).unwrap_or("SQLITE_ERROR"), extended_code, message }
    }

    pub(crate) fn read_only() -> Self {
        Self::new("SQLITE_READONLY", "attempt to write in a read-only transaction")
    }

    /// Whether the SQL itself may have asked for the rollback that came with this error.
    pub(in crate::db) fn is_constraint(&self) -> bool {
        self.code == "SQLITE_CONSTRAINT"
    }
}
