//! Decides which statements of a request or a loaded script run with foreign keys on.
//!
//! Each request starts with the cluster's setting, and its `PRAGMA foreign_keys` ends with it. The
//! cluster's setting never applies to DROP or ALTER. A migration that rebuilds a table may have
//! sent its OFF in an earlier request, and its DROP TABLE would then delete the rows of other
//! tables. `run::dropped_parents` refuses such a DROP if it leaves rows without their parent table.
//!
//! SQLite ignores the pragma inside a transaction, and so does a plain request. However, the server
//! wraps a loaded script, or a request with the `transaction` option, in a transaction of its own,
//! which would disable every such pragma. In wrapped SQL, these rules apply instead:
//!
//! * OFF always takes effect.
//! * Inside a transaction, ON only undoes an OFF of that transaction, and never applies to DROP or
//!   ALTER.

use super::class::StatementClass;
use super::nesting::TransactionNesting;

/// The statements that run with foreign keys on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum KeyEnforcement {
    Never,
    /// All but DROP and ALTER, so that rebuilding a table changes no other table.
    ForRows,
    Always,
}

impl KeyEnforcement {
    pub(in crate::engine) fn covers(self, class: StatementClass) -> bool {
        match self {
            Self::Never => false,
            Self::ForRows => !matches!(class, StatementClass::Drop | StatementClass::Alter),
            Self::Always => true,
        }
    }

    /// The strongest enforcement that ON can select in a transaction that began with this setting.
    fn limit_in_transaction(self) -> Self {
        self.min(Self::ForRows)
    }
}

/// Tracks the foreign key setting through the statements of one script or request.
pub(in crate::engine) struct ForeignKeysTracker {
    /// The enforcement that is currently in effect.
    now: KeyEnforcement,
    /// The strongest enforcement that ON can select in the server's transaction.
    wrapper_limit: KeyEnforcement,
    /// The strongest enforcement that ON can select in a transaction that the SQL itself has
    /// opened.
    inner_limit: KeyEnforcement,
    nesting: TransactionNesting,
    /// Whether only pragmas have run so far, which can still change `wrapper_limit`.
    is_choosing: bool,
    /// Whether the SQL runs in a transaction of the server.
    is_wrapped: bool,
}

impl ForeignKeysTracker {
    /// Creates a tracker for a request that the server does not wrap. `is_on` is the cluster's
    /// setting.
    pub(in crate::engine) fn for_request(is_on: bool) -> Self {
        Self {
            now: if is_on { KeyEnforcement::ForRows } else { KeyEnforcement::Never },
            wrapper_limit: KeyEnforcement::Always,
            inner_limit: KeyEnforcement::Always,
            nesting: TransactionNesting::default(),
            is_choosing: false,
            is_wrapped: false,
        }
    }

    /// Creates a tracker for a loaded script. The client has not requested the server's
    /// transaction, so only the script's own transactions restrict ON.
    pub(in crate::engine) fn for_load(is_on: bool) -> Self {
        Self { is_wrapped: true, ..Self::for_request(is_on) }
    }

    /// Creates a tracker for a request with `transaction`. The client can send nothing before
    /// BEGIN, so an ON at the start of the request takes effect.
    pub(in crate::engine) fn for_transaction(is_on: bool) -> Self {
        Self {
            wrapper_limit: KeyEnforcement::ForRows,
            is_choosing: !is_on,
            ..Self::for_load(is_on)
        }
    }

    /// Processes the next statement, and returns whether it runs with foreign keys on.
    pub(in crate::engine) fn follow(&mut self, sql: &str, is_autocommit: bool) -> bool {
        let class = StatementClass::from_sql(sql);
        match class {
            StatementClass::ForeignKeys(_) if !self.is_wrapped && !is_autocommit => {}
            StatementClass::ForeignKeys(false) => self.now = KeyEnforcement::Never,
            StatementClass::ForeignKeys(true) => {
                self.now = self.now.max(self.wrapper_limit.min(self.inner_limit));
            }
            StatementClass::Pragma | StatementClass::Blank => {}
            _ if self.is_wrapped => self.follow_transactions(class, sql),
            _ => {}
        }
        self.now.covers(class)
    }

    /// Whether foreign keys are now on for all statements but DROP and ALTER.
    pub(in crate::engine) fn exempts_drops(&self) -> bool {
        self.now == KeyEnforcement::ForRows
    }

    fn follow_transactions(&mut self, class: StatementClass, sql: &str) {
        if std::mem::take(&mut self.is_choosing) {
            self.wrapper_limit = self.now.limit_in_transaction();
        }
        let was_open = self.nesting.is_open();
        self.nesting.follow(class, sql);
        if !self.nesting.is_open() {
            self.inner_limit = KeyEnforcement::Always;
        } else if !was_open {
            self.inner_limit = self.now.limit_in_transaction();
        }
    }
}
