//! The rule for `PRAGMA foreign_keys` in a text that the server wraps in a transaction.
//!
//! SQLite would ignore each such pragma, also the OFF that protects a migration. So OFF always
//! acts. Inside a transaction, ON only takes back an OFF of that transaction, and never for DROP or
//! ALTER. Everywhere else, SQLite itself decides.

use super::class::StatementClass;
use super::nesting::TransactionNesting;

/// The statements that run with foreign keys on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::db) enum KeyEnforcement {
    Never,
    /// All but DROP and ALTER, so that rebuilding a table changes no other table.
    ForRows,
    Always,
}

impl KeyEnforcement {
    pub(in crate::db) fn covers(self, class: StatementClass) -> bool {
        match self {
            Self::Never => false,
            Self::ForRows => !matches!(class, StatementClass::Drop | StatementClass::Alter),
            Self::Always => true,
        }
    }

    /// The most that ON can give in a transaction which has begun with this setting.
    fn limit_in_transaction(self) -> Self {
        self.min(Self::ForRows)
    }
}

/// Follows the statements of one text.
pub(in crate::db) struct ForeignKeysTracker {
    now: KeyEnforcement,
    /// The most that ON can give in the server's transaction.
    wrapper_limit: KeyEnforcement,
    /// The same for the text's own transaction.
    own_limit: KeyEnforcement,
    own: TransactionNesting,
    /// Whether `wrapper_limit` still depends on the pragmas at the start of the text.
    is_choosing: bool,
}

impl ForeignKeysTracker {
    /// For a load. Its sender has asked for no transaction, so only those of the text count.
    pub(in crate::db) fn of_load(is_on: bool) -> Self {
        Self {
            now: if is_on { KeyEnforcement::Always } else { KeyEnforcement::Never },
            wrapper_limit: KeyEnforcement::Always,
            own_limit: KeyEnforcement::Always,
            own: TransactionNesting::default(),
            is_choosing: false,
        }
    }

    /// For a request with `transaction`. It can send nothing before BEGIN, so it may start with ON.
    pub(in crate::db) fn of_transaction(is_on: bool) -> Self {
        Self { wrapper_limit: KeyEnforcement::ForRows, is_choosing: !is_on, ..Self::of_load(is_on) }
    }

    /// Takes the next statement, and returns whether it runs with foreign keys on.
    pub(in crate::db) fn follow(&mut self, sql: &str) -> bool {
        let class = StatementClass::of(sql);
        match class {
            StatementClass::ForeignKeys(false) => self.now = KeyEnforcement::Never,
            StatementClass::ForeignKeys(true) => {
                self.now = self.now.max(self.wrapper_limit.min(self.own_limit));
            }
            StatementClass::Pragma | StatementClass::Blank => {}
            _ => self.follow_transactions(class, sql),
        }
        self.now.covers(class)
    }

    fn follow_transactions(&mut self, class: StatementClass, sql: &str) {
        if std::mem::take(&mut self.is_choosing) {
            self.wrapper_limit = self.now.limit_in_transaction();
        }
        let was_open = self.own.is_open();
        self.own.follow(class, sql);
        if !self.own.is_open() {
            self.own_limit = KeyEnforcement::Always;
        } else if !was_open {
            self.own_limit = self.now.limit_in_transaction();
        }
    }
}
