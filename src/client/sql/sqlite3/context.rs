//! What a dot-command can use: the script's session, its output and its format.

use std::io::Write;

use super::modes::OutputMode;
use super::redirect::Redirect;
use super::values::ShownValue;
use crate::client::connection::SideEffect;
use crate::client::failure::Failure;
use crate::client::hrana::{HranaOutcome, HranaStream, HranaStreamError, InputStatement, OnError};
use crate::client::output::{ExportLoss, LOSSLESS};
use crate::client::results::{ResponseBody, Rows, StatementReply};
use crate::client::session::Session;
use crate::client::sql::batch::SqlBatch;

const NOT_UTF8: &str = "the schema has text that is not UTF-8: use .backup, or query sqlite_schema";

pub(in crate::client::sql) struct DotContext<'c> {
    pub(in crate::client::sql) session: &'c mut Session,
    pub(in crate::client::sql) hrana: &'c mut HranaStream,
    pub(in crate::client::sql) mode: &'c mut OutputMode,
    pub(in crate::client::sql) redirect: &'c mut Redirect,
    /// Whether the script goes on after an error.
    pub(in crate::client::sql) keeps_going: &'c mut bool,
    /// Whether it runs in a transaction of `script`, which any error fails.
    pub(in crate::client::sql) is_all_or_nothing: bool,
}

/// Takes the output, and a result or a part of one.
type RowsReader<'r> = dyn FnMut(&mut dyn Write, &Rows<'_>) -> Result<(), Failure> + 'r;

impl DotContext<'_> {
    pub(in crate::client::sql) fn out(&mut self) -> &mut dyn Write {
        self.redirect.or(&mut self.session.output)
    }

    /// Runs one statement. Its rows are streamed unless it needs the session.
    pub(in crate::client::sql) fn query(
        &mut self,
        sql: &str,
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        let statement = InputStatement::new(sql.to_owned(), 1);
        if !self.hrana.can_run_outside(&statement) {
            return match self.run(&[statement], OnError::Stop)?.pop() {
                Some(HranaOutcome::Rows(body)) => self.show(&body, 1, each),
                Some(HranaOutcome::Failed(failure)) => Err(failure),
                Some(HranaOutcome::Done(_)) | None => Ok(()),
            };
        }
        self.stream(&[statement.sql], "db/request", &[LOSSLESS.to_owned()], each)
    }

    /// Runs queries on one state of the database.
    pub(super) fn query_together(
        &mut self,
        queries: &[String],
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        if !self.reads_in_session() {
            let form = [LOSSLESS.to_owned(), "transaction".to_owned()];
            return self.stream(queries, "db/query", &form, each);
        }
        self.execute("SAVEPOINT together")?;
        let ran = queries.iter().try_for_each(|sql| self.query(sql, each));
        ran.and(self.execute("RELEASE together"))
    }

    /// Whether the session has a transaction or temporary objects that a query must see.
    pub(super) fn reads_in_session(&self) -> bool {
        !self.hrana.can_run_outside(&InputStatement::new("SELECT 1".to_owned(), 1))
    }

    /// The values of a short result, row by row.
    pub(super) fn texts(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        let mut texts = Vec::new();
        self.query(sql, &mut |_, rows| {
            for raw in rows.values.iter().flatten() {
                let text = String::from_utf8(ShownValue::of(raw).text(b"").into_owned());
                texts.push(text.map_err(|_| Failure::refused(NOT_UTF8))?);
            }
            Ok(())
        })?;
        Ok(texts)
    }

    fn stream(
        &mut self,
        queries: &[String],
        path: &str,
        form: &[String],
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        let mut batch = SqlBatch::default();
        for sql in queries {
            batch.push(sql, "", 1);
        }
        for part in batch.stream(self.session, path, form, SideEffect::None)? {
            self.show(&part?, queries.len(), each)?;
        }
        Ok(())
    }

    fn show(
        &mut self,
        body: &ResponseBody,
        statements: usize,
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        for reply in &body.results_of(statements)?.results {
            match reply {
                StatementReply::Rows(rows) => {
                    ExportLoss::check_texts(rows)?;
                    each(self.out(), rows)?;
                }
                StatementReply::Failed(why) => return Err(Failure::refused(why)),
                StatementReply::WriteCounts(_) => {}
            }
        }
        Ok(())
    }

    pub(in crate::client::sql) fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        self.query(sql, &mut |_, _| Ok(()))
    }

    /// Sends one request to the session. If that or the transaction is lost, the script ends.
    pub(in crate::client::sql) fn run(
        &mut self,
        statements: &[InputStatement],
        on_error: OnError,
    ) -> Result<Vec<HranaOutcome>, Failure> {
        let form = [LOSSLESS.to_owned()];
        let failure = match self.hrana.run(&mut self.session.client, statements, on_error, &form) {
            Ok(steps) if !self.hrana.has_lost_transaction => return Ok(steps),
            Ok(mut steps) => match steps.pop() {
                Some(HranaOutcome::Failed(failure)) => failure,
                _ => Failure::refused("the transaction is lost"),
            },
            Err(HranaStreamError::Unsupported) => no_sessions(),
            Err(HranaStreamError::TooLarge(failure) | HranaStreamError::Failed(failure)) => failure,
        };
        *self.keeps_going = false;
        Err(failure)
    }
}

pub(in crate::client::sql) fn no_sessions() -> Failure {
    Failure::refused("this needs a session, and this server has none: upgrade all nodes")
}
