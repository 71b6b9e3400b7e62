//! Runs the INSERTs that differ only in their literals with one compiled statement.

use super::authorizer::Access;
use super::bind::Values;
use super::compile;
use super::execute::{Run, Stop};
use super::outcome::StatementResult;
use super::rows::Held;
use crate::command::{Parameters, Statement};
use crate::db::sql::class::Class;
use crate::db::sql::row;
use crate::db::sql::splitter::Statements;

impl Run<'_> {
    /// Returns the statement with parameters in place of its literals, if it may be kept so.
    pub(super) fn as_row(&self, Statement { sql, parameters }: &Statement) -> Option<Statement> {
        let is_bare = matches!(parameters, Parameters::Positional(values) if values.is_empty());
        let may_keep = self.keep_compiled || self.may_write_shadows;
        let is_usual = self.access == Access::Write && !self.guard.is_legacy();
        if !(is_bare && may_keep && is_usual && compile::is_short(sql)) {
            return None;
        }
        row::with_parameters(sql, &|text| self.real(text))
    }

    fn real(&self, text: &str) -> Option<f64> {
        (self.before_each)();
        let mut cast = self.connection.prepare_cached("SELECT CAST(?1 AS REAL)").ok()?;
        cast.query_row([text], |row| row.get(0)).ok()
    }

    /// Runs the next statements of a script, as long as they differ from `done` only in their
    /// literals. Counts them in `number`, and returns the result of the last that has changed a row.
    pub(in crate::db) fn rows_like(
        &self,
        done: &Statement,
        statements: &mut Statements<'_>,
        number: &mut u64,
    ) -> Result<Option<StatementResult>, Stop> {
        let Some(mut row) = self.as_row(done).filter(|row| compile::is_kept(&row.sql)) else {
            return Ok(None);
        };
        let (sql, mut sink, mut last) = (row.sql.clone(), Held::default(), None);
        self.prepare_to_compile()?;
        let ran = self.connection.with_compiled(&sql, |compiled| {
            let is_plain = self.guard.take_concern().is_none();
            let real = |text: &str| self.real(text);
            while is_plain && statements.take(|text| row::read_like(&mut row, text, &real)) {
                *number += 1;
                let mut values = Values::of(&row.parameters);
                match self.compiled(compiled, (&sql, Class::Insert), &mut values, &mut sink) {
                    Ok(StatementResult::Written { rows_affected: 0, .. }) => {}
                    Ok(written) => last = Some(written),
                    Err(stop) => return (Err(stop), false),
                }
            }
            compiled.clear_bindings();
            (Ok(()), is_plain)
        });
        ran.map_err(|error| self.stop(&error))??;
        Ok(last.map(|written| written.map_rows(|()| sink.into_rows())))
    }
}
