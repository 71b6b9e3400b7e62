//! Collects the statements of the next request, with bounded memory.
//!
//! A large transaction is sent in as few requests as possible. Once the statements exceed a memory
//! limit, each further run of consecutive INSERTs moves to a temporary file ([`StoredRows`]), and
//! is represented in the list by a single *folded* statement. `unfold` reverses that.

use std::cell::RefCell;
use std::rc::Rc;

use super::statement::InputStatement;
use super::stored::StoredRows;
use super::stream::SHARED_BYTES_MAX;
use crate::client::failure::Failure;
use crate::client::spool::{Spool, spool_failure};
use crate::engine::db::class::StatementClass;

/// The memory that statements may use before INSERTs move to disk. Requests outside a transaction
/// stay below it.
const MEMORY_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub(in crate::client) struct PendingStatements {
    pub(in crate::client) list: Vec<InputStatement>,
    /// The number of statements, including those on disk. `bytes` is the total length of their SQL.
    pub(in crate::client) count: usize,
    pub(in crate::client) bytes: usize,
    /// The number of INSERTs at the end of `list` that will move to disk together. `run_bytes` is
    /// the length of their SQL.
    run_count: usize,
    run_bytes: usize,
    may_have_rows: bool,
    spool: Option<Rc<RefCell<Spool>>>,
}

impl PendingStatements {
    pub(in crate::client) fn push(&mut self, mut statement: InputStatement) -> Result<(), Failure> {
        statement.may_share_step = statement.arguments.is_none() && statement.is_plain_insert();
        self.may_have_rows |= !statement.may_share_step && statement.may_have_rows();
        let bytes = statement.sql.len();
        let is_stored = self.bytes + self.count * size_of::<InputStatement>() > MEMORY_BYTES_MAX
            && statement.may_share_step
            && statement.need.is_none()
            && !statement.writes_schema
            && statement.sql.ends_with(';');
        if self.run_count > 0 && (!is_stored || self.run_bytes + bytes > SHARED_BYTES_MAX) {
            self.store_run()?;
        }
        if is_stored {
            (self.run_count, self.run_bytes) = (self.run_count + 1, self.run_bytes + bytes);
        }
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
        self.list.push(statement);
        Ok(())
    }

    pub(in crate::client) fn may_have_rows(&self) -> bool {
        self.may_have_rows
    }

    /// Whether further rows would stay in memory, because the temporary file cannot grow.
    pub(in crate::client) fn is_disk_full(&self) -> bool {
        self.spool.as_ref().is_some_and(|spool| spool.borrow().check_space().is_err())
    }

    /// Moves the run of INSERTs at the end of `list` to disk, and replaces it with one folded
    /// statement.
    fn store_run(&mut self) -> Result<(), Failure> {
        let run = self.list.split_off(self.list.len() - self.run_count);
        (self.run_count, self.run_bytes) = (0, 0);
        let rows: Vec<_> =
            run.iter().map(|row| (row.sql.as_str(), row.line, row.is_joined)).collect();
        let spool = self.spool.get_or_insert_with(|| Rc::new(RefCell::new(Spool::on_disk())));
        self.list.push(InputStatement {
            class: StatementClass::Insert,
            is_joined: run[0].is_joined,
            stored: Some(Box::new(StoredRows::write(spool, &rows).map_err(spool_failure)?)),
            ..InputStatement::new(String::new(), run[0].line)
        });
        Ok(())
    }
}

/// Returns the statements with each folded one expanded into its individual INSERTs.
pub(in crate::client) fn unfold(
    statements: &[InputStatement],
) -> Result<Vec<InputStatement>, Failure> {
    let mut all = Vec::new();
    for statement in statements {
        let Some(rows) = &statement.stored else {
            all.push(statement.clone());
            continue;
        };
        let read = rows.for_each(&mut |(sql, line, is_joined)| {
            let row = InputStatement::new(sql.to_owned(), line);
            all.push(InputStatement { is_joined, may_share_step: true, ..row });
        });
        read.map_err(spool_failure)?;
    }
    Ok(all)
}
