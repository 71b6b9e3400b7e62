//! Tracks BEGIN, COMMIT and savepoints through a series of statements, to determine whether a
//! transaction is open without running them.

use super::class::{self, StatementClass};

#[derive(Clone, Default)]
pub(crate) struct TransactionNesting {
    has_begin: bool,
    savepoints: Vec<String>,
}

impl TransactionNesting {
    pub(crate) fn is_open(&self) -> bool {
        self.has_begin || !self.savepoints.is_empty()
    }

    /// Updates the state for the next statement.
    pub(crate) fn follow(&mut self, class: StatementClass, sql: &str) {
        match class {
            _ if class.is_begin() => self.has_begin |= !self.is_open(),
            StatementClass::Commit | StatementClass::Rollback => {
                *self = TransactionNesting::default();
            }
            StatementClass::Savepoint => self.savepoints.push(class::savepoint(sql)),
            StatementClass::Release | StatementClass::RollbackTo => {
                let name = class::savepoint(sql);
                if let Some(at) = self.savepoints.iter().rposition(|open| *open == name) {
                    self.savepoints.truncate(at + usize::from(class == StatementClass::RollbackTo));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outermost_savepoint_ends_a_transaction() {
        let mut nesting = TransactionNesting::default();
        for sql in ["SAVEPOINT a", "SAVEPOINT A", "RELEASE a", "SAVEPOINT b", "ROLLBACK TO a"] {
            nesting.follow(StatementClass::from_sql(sql), sql);
            assert!(nesting.is_open(), "{sql}");
        }
        nesting.follow(StatementClass::Release, "RELEASE SAVEPOINT a;");
        assert!(!nesting.is_open());
    }
}
