//! `--transaction`, which runs a whole input as one transaction.
//!
//! The input's own BEGIN and COMMIT are not sent, but they are followed, so that a file that is cut
//! short commits nothing.
//!
//! A session ignores `PRAGMA foreign_keys` inside a transaction, so a DROP TABLE after an OFF could
//! cascade. A pragma at the start is therefore sent before BEGIN. After a later one, the input is
//! sent as one plain request, in which the server emulates the pragma. The server must then know
//! whether the pragma is inside one of the input's own transactions, so a savepoint stands for it.

use super::{Delivery, Frontend, RunResult, Runner};
use crate::client::failure::Failure;
use crate::client::sender::{InputStatement, PendingStatements};
use crate::engine::sql::class::StatementClass;
use crate::engine::sql::nesting::TransactionNesting;

const LATE_PRAGMA: &str = "with --transaction, a file with dot-commands or this large must set \
                           PRAGMA foreign_keys before BEGIN and all other statements; nothing of \
                           it was done";

#[derive(Default)]
pub(super) struct Wrapper {
    /// The input's own transaction, and the line on which it began.
    nesting: TransactionNesting,
    line: u64,
    /// The further BEGINs inside it. Each needs a COMMIT, because a dump that was cut short may be
    /// followed by another one.
    inner_begins: usize,
    /// Whether that transaction began with a BEGIN for which no savepoint has been sent yet.
    lacks_savepoint: bool,
    has_savepoint: bool,
    /// The value of the last `PRAGMA foreign_keys` before the wrapping transaction.
    foreign_keys: Option<bool>,
    /// Whether a COMMIT has followed that pragma.
    has_committed: bool,
    /// The line of the first pragma that changes this value.
    late_pragma: Option<u64>,
    /// The line of the latest statement.
    last_line: u64,
}

impl Wrapper {
    /// Follows the input's own transactions, and returns any SQL to send before `statement`.
    fn follow(&mut self, statement: &InputStatement) -> Option<&'static str> {
        let InputStatement { ref sql, class, line, .. } = *statement;
        if !self.nesting.is_open() {
            (self.line, self.lacks_savepoint) = (line, class.is_begin());
        } else if class.is_begin() {
            self.inner_begins += 1;
        } else if class == StatementClass::Commit && self.inner_begins > 0 {
            self.inner_begins -= 1;
            return None;
        }
        self.nesting.follow(class, sql);
        self.last_line = line;
        match class {
            // The savepoint must also precede the input's own, or their RELEASE would end it.
            StatementClass::ForeignKeys(_) | StatementClass::Savepoint if self.lacks_savepoint => {
                (self.lacks_savepoint, self.has_savepoint) = (false, true);
                Some("SAVEPOINT quorlite_begin")
            }
            StatementClass::Commit => {
                std::mem::take(&mut self.has_savepoint).then_some("RELEASE quorlite_begin")
            }
            _ => None,
        }
    }
}

impl<F: Frontend> Runner<'_, F> {
    /// Makes the whole input one transaction.
    pub(in crate::client) fn wrap_in_transaction(&mut self) {
        self.wrapper = Some(Wrapper::default());
        self.sender.stream.never_cascades_drops = true;
    }

    /// Begins the transaction of `--transaction`, if there is one and it has not begun yet.
    pub(in crate::client) fn begin_wrapper(&mut self, line: u64) -> RunResult {
        if self.wrapper.is_none() || self.nesting.is_open() {
            return Ok(());
        }
        self.push_own("BEGIN", line)
    }

    pub(super) fn add_wrapped(&mut self, statement: InputStatement) -> RunResult {
        let InputStatement { class, line, .. } = statement;
        if let Some(sql) = self.wrapper.as_mut().and_then(|wrapper| wrapper.follow(&statement)) {
            self.begin_wrapper(line)?;
            self.push_own(sql, line)?;
        }
        let Some(wrapper) = &mut self.wrapper else { return self.push(statement) };
        match class {
            _ if class.is_begin() => return Ok(()),
            StatementClass::Commit => {
                wrapper.has_committed = true;
                return Ok(());
            }
            StatementClass::Rollback => {
                let text = "ROLLBACK is not allowed in a script run with --transaction";
                return Err(self.located(Failure::refused(text), line));
            }
            StatementClass::ForeignKeys(is_on) if !self.nesting.is_open() => {
                (wrapper.foreign_keys, wrapper.has_committed) = (Some(is_on), false);
                return self.push(statement);
            }
            StatementClass::ForeignKeys(is_on) if wrapper.foreign_keys != Some(is_on) => {
                wrapper.late_pragma.get_or_insert(line);
            }
            _ if class.is_control() => {}
            // The pragma matters only once a statement follows it.
            _ => match wrapper.late_pragma {
                Some(line) if self.sender.stream.is_open => {
                    return Err(self.located(Failure::refused(LATE_PRAGMA), line));
                }
                Some(_) if !matches!(self.delivery, Delivery::Request(_)) => {
                    let feature = "with --transaction, PRAGMA foreign_keys after other statements";
                    self.delivery = Delivery::Request(feature);
                }
                Some(_) | None => {}
            },
        }
        self.begin_wrapper(line)?;
        self.push(statement)
    }

    pub(super) fn has_late_pragma(&self) -> bool {
        self.wrapper.as_ref().is_some_and(|wrapper| wrapper.late_pragma.is_some())
    }

    /// Commits the transaction of `--transaction`, unless the input has left one of its own open.
    pub(super) fn end_wrapper(&mut self) -> RunResult {
        let Some(wrapper) = &self.wrapper else { return Ok(()) };
        let Wrapper { nesting, line, last_line, .. } = wrapper;
        if nesting.is_open() {
            let line = *line;
            self.begin_wrapper(line)?;
            self.transaction_line = line;
        } else if self.nesting.is_open() {
            self.push_own("COMMIT", *last_line)?;
        } else if wrapper.has_committed && wrapper.foreign_keys == Some(false) {
            // The dump of an empty database. Without its COMMIT, the pragma would be refused.
            self.pending = PendingStatements::default();
        }
        Ok(())
    }

    /// Adds a statement that is not in the input.
    fn push_own(&mut self, sql: &str, line: u64) -> RunResult {
        self.push(InputStatement { is_silent: true, ..InputStatement::new(sql.to_owned(), line) })
    }
}
