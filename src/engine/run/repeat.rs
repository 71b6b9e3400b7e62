//! Runs a write again with other values, without examining its text or looking it up each time.

use super::exec_error::ExecError;
use super::execute::Executor;
use super::outcome::Columns;
use super::rows::{FetchedRow, RowSink, SinkError};
use super::{bind, compile};
use crate::engine::sql::class::StatementClass;
use crate::replication::command::Value;

impl Executor<'_> {
    /// Runs an INSERT, UPDATE or DELETE with each of `sets` until it fails, and passes the number
    /// of changed rows to `after_each`. The statement must just have succeeded with as many values.
    /// Takes no set if the statement cannot be cached.
    pub(in crate::engine) fn repeat(
        &self,
        (sql, class): (&str, StatementClass),
        sets: &mut dyn Iterator<Item = &[Value]>,
        after_each: &mut dyn FnMut(u64),
    ) -> Result<(), ExecError> {
        if !compile::is_cacheable(sql) {
            return Ok(());
        }
        self.prepare_to_compile()?;
        let ran = self.connection.with_compiled(sql, |compiled| {
            if self.authorizer.take_event().is_some() {
                return (Ok(()), false);
            }
            let run_all = || {
                for values in sets {
                    bind::bind_in_order(compiled, values)
                        .map_err(|error| self.bind_error(error))?;
                    self.execute_bound(compiled, (sql, class), &mut DroppedRows)?;
                    after_each(self.counts.get().rows_affected);
                }
                Ok(())
            };
            let ran = run_all();
            compiled.clear_bindings();
            (ran, true)
        });
        ran.map_err(|error| self.exec_error(&error))?
    }
}

/// Ignores the rows of a RETURNING clause.
struct DroppedRows;

impl RowSink for DroppedRows {
    fn begin(&mut self, _: bool) {}

    fn columns(&mut self, _: Columns) {}

    fn row(&mut self, _: &FetchedRow<'_, '_>) -> Result<(), SinkError> {
        Ok(())
    }
}
