//! `DotContext`, through which a dot-command runs SQL in the script's session and writes to the
//! script's output. The script runner builds one for each command.

use std::io::Write;

use serde_json::value::RawValue;

use super::modes::OutputMode;
use super::redirect::Redirect;
use super::values::ShownValue;
use crate::client::failure::Failure;
use crate::client::output::{ExportLoss, LOSSLESS};
use crate::client::sender::results::{Rows, StatementReply};
use crate::client::sender::{
    InputStatement, PendingStatements, SendError, SendOptions, SqlBatch, SqlReplies, StatementKind,
    StatementSender,
};
use crate::client::session::Session;

const NOT_UTF8: &str = "the schema has text that is not UTF-8: use .backup, or query sqlite_schema";

/// The parts of the script runner that a dot-command may use.
pub(in crate::client::sql) struct DotContext<'c> {
    pub(in crate::client::sql) session: &'c mut Session,
    pub(in crate::client::sql) sender: &'c mut StatementSender,
    pub(in crate::client::sql) mode: &'c mut OutputMode,
    pub(in crate::client::sql) redirect: &'c mut Redirect,
    /// Whether the script continues after an error. A command clears this to stop the script.
    pub(in crate::client::sql) keeps_going: &'c mut bool,
    /// Whether the command runs inside a transaction of `script`, which any error rolls back.
    pub(in crate::client::sql) is_all_or_nothing: bool,
}

/// A callback that receives the script's output stream and a result, or one part of a streamed
/// result.
type RowsReader<'r> = dyn FnMut(&mut dyn Write, &Rows<'_>) -> Result<(), Failure> + 'r;

/// Returns a value of the schema, such as a name, as text.
pub(super) fn schema_text(raw: &RawValue) -> Result<String, Failure> {
    let text = String::from_utf8(ShownValue::from_json(raw).text(b"").into_owned());
    text.map_err(|_| Failure::refused(NOT_UTF8))
}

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
        self.run(InputStatement::new(sql.to_owned(), 1), each)
    }

    pub(super) fn run(
        &mut self,
        statement: InputStatement,
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        let (replies, _) = self.send(&[statement], false)?;
        self.read_replies(replies, each)
    }

    /// Runs all `queries` on the same snapshot of the database.
    pub(super) fn query_together(
        &mut self,
        queries: &[String],
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        if !self.reads_in_session() {
            let url_parameters = [LOSSLESS.to_owned(), "transaction".to_owned()];
            let mut batch = SqlBatch::default();
            queries.iter().for_each(|sql| batch.push(sql, "", 1));
            let replies = self.sender.plain.query(self.session, batch, &url_parameters)?;
            return self.read_replies(replies, each);
        }
        self.execute("SAVEPOINT together")?;
        let ran = queries.iter().try_for_each(|sql| self.query(sql, each));
        ran.and(self.execute("RELEASE together"))
    }

    /// Whether the session has a transaction or temporary objects that a query must see.
    pub(super) fn reads_in_session(&self) -> bool {
        !self.sender.stream.can_run_outside(StatementKind::Read)
    }

    /// Runs a query with a small result, and returns all its values as text, row by row.
    pub(super) fn texts(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        let mut texts = Vec::new();
        self.query(sql, &mut |_, rows| {
            for raw in rows.values.iter().flatten() {
                texts.push(schema_text(raw)?);
            }
            Ok(())
        })?;
        Ok(texts)
    }

    fn read_replies(
        &mut self,
        replies: SqlReplies,
        each: &mut RowsReader<'_>,
    ) -> Result<(), Failure> {
        replies.read(&mut |_, reply| match reply {
            StatementReply::Rows(rows) => {
                ExportLoss::check_texts(rows)?;
                each(self.out(), rows)
            }
            StatementReply::Failed(error) => Err(error.failure()),
            StatementReply::WriteCounts(_) => Ok(()),
        })?
    }

    pub(in crate::client::sql) fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        self.query(sql, &mut |_, _| Ok(()))
    }

    /// Sends one request with a prefix of `statements`, and returns the replies and the number of
    /// statements sent. With `continues`, they also run after an error. If the session or its
    /// transaction is lost, makes the script stop.
    pub(super) fn send(
        &mut self,
        statements: &[InputStatement],
        continues: bool,
    ) -> Result<(SqlReplies, usize), Failure> {
        let url_parameters = vec![LOSSLESS.to_owned()];
        let options = SendOptions { url_parameters, continues, ..SendOptions::default() };
        let pending = PendingStatements::from_statements(statements)?;
        let sent = self.sender.send(self.session, &pending, &options);
        let failure = match sent.replies {
            Ok(replies) if !self.sender.stream.has_lost_transaction => {
                return Ok((replies, sent.count));
            }
            Ok(replies) => {
                let error = self.read_replies(replies, &mut |_, _| Ok(())).err();
                error.unwrap_or_else(|| Failure::refused("the transaction is lost"))
            }
            Err(SendError::RequestFailed(failure)) => return Err(failure),
            Err(error) => error.into(),
        };
        *self.keeps_going = false;
        Err(failure)
    }
}
