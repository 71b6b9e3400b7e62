//! The `execute` command, which runs SQL that writes and prints what each statement changed.
//!
//! The SQL normally goes to the server as one request. Standard input that one request cannot
//! handle (more than `SQL_BYTES_MAX` bytes, too many statements, or a dump that writes to
//! `sqlite_schema`) is run by the `script` command's code instead, unless an option such as
//! `--queue` or `--once` requires a single request.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use super::parameters::ParameterOptions;
use super::printing::{self, PrintOptions};
use super::{query, script, source};
use crate::client::failure::Failure;
use crate::client::interpreter::{Input, Syntax};
use crate::client::output::{RowFormat, RowStyle};
use crate::client::results::{Results, WriteCounts};
use crate::client::sender::{
    ErrorRule, InputStatement, OnceOptions, PragmaRule, SendOptions, SqlBatch, SqlRoute,
    StatementSender, TRANSACTION_STATEMENTS_MAX,
};
use crate::client::session::Session;
use crate::client::spool::{Spool, SpoolReader, spool_failure};
use crate::client::values::read_duration;
use crate::engine::db::class::{StatementClass, statement as tokens};
use crate::engine::db::scan::contains;

/// Help text below the options.
const DETAILS: &str = "\
Prints what each statement changed, and any RETURNING rows. With json or jsonl, the summary is an
object such as {\"last_insert_id\":4,\"rows_affected\":1}. With csv, tsv, list and insert, it goes
to standard error.

Statements run in order, and continue after an error unless you specify --transaction.
PRAGMA foreign_keys applies to the whole cluster, except with --transaction or at the start of a
piped dump. Standard input larger than 64 MiB, or a dump that writes sqlite_schema, runs as with
`script`.

  quorlite execute 'INSERT INTO users(name, zip) VALUES(?, ?)' Ann 01234
  quorlite execute --transaction 'DELETE FROM a; DELETE FROM b'
  quorlite execute --once=invoice-1042 'UPDATE accounts SET due = due - 100 WHERE id = 7'
";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(in crate::client) struct ExecuteCommand {
    /// The SQL; if omitted or -, it is read from standard input
    sql: Option<String>,
    #[command(flatten)]
    parameters: ParameterOptions,
    /// Run all statements in one transaction
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    once: OnceOptions,
    /// Queue the write and return before it is applied; SQL errors are reported only with --wait
    #[arg(long, conflicts_with_all = ["transaction", "once"])]
    queue: bool,
    /// With --queue: wait until the write is applied
    #[arg(long, requires = "queue")]
    wait: bool,
    /// Run even if the server's disk is full, in order to delete rows
    #[arg(long, conflicts_with = "queue")]
    use_reserve: bool,
    /// How long to wait for the queue, or for the leader when the request is forwarded
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    printing: PrintOptions,
}

/// The body of one request, and the facts about its statements that are needed to send it and to
/// print its results.
struct ExecuteRequest {
    body: Spool,
    /// The kind of each statement, in order.
    classes: Vec<StatementClass>,
    /// All pragmas, and the first statement that is not a pragma.
    outline: Vec<InputStatement>,
    /// Whether a statement fills a table from a query.
    copies_rows: bool,
}

impl ExecuteRequest {
    /// Whether the SQL looks like a dump. Every dump begins with
    /// `PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;`, and inserts literal rows instead of copying
    /// them with a query.
    fn may_be_dump(&self) -> bool {
        matches!(self.classes[..], [StatementClass::ForeignKeys(false), StatementClass::Begin, ..])
            && tokens(&self.outline[1].sql).any(|token| token.is_word("TRANSACTION"))
            && !self.copies_rows
    }

    /// Whether the SQL is a dump that the server does not accept as one request, because it has too
    /// many statements or writes to `sqlite_schema` in a transaction.
    fn needs_script(&self) -> bool {
        let writes_schema =
            self.outline.iter().any(|statement| statement.writable_schema() == Some(true));
        self.classes.len() > TRANSACTION_STATEMENTS_MAX
            || (writes_schema && self.classes.iter().any(|class| class.is_begin()))
    }
}

impl ExecuteCommand {
    pub(in crate::client) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        self.once.check(self.sql.as_deref(), !self.parameters.is_empty())?;
        self.read_and_send(session).map_err(|failure| self.once.advise(failure))
    }

    fn read_and_send(&self, session: &mut Session) -> Result<(), Failure> {
        let (style, values) = (self.printing.style(session)?, self.parameters.json()?);
        let (mut rest, mut text) = (source::open_sql(self.sql.as_deref())?, Spool::new());
        io::copy(&mut rest.by_ref().take(source::SQL_BYTES_MAX + 1), &mut text)
            .map_err(|error| source::bad_sql(&error))?;
        let is_one_request = self.queue
            || self.use_reserve
            || self.once.is_on()
            || !self.parameters.is_empty()
            || self.pragmas() == PragmaRule::Typed;
        if is_one_request || text.bytes() <= source::SQL_BYTES_MAX {
            let request = self.request(&text, &values)?;
            if is_one_request
                || !request.needs_script()
                || !StatementSender::new(self.pragmas()).can_have_session(session)
            {
                return self.send(session, &style, &request);
            }
        }
        session.terminal.remark("this does not fit one request, so it runs as with `script`");
        let whole = Box::new(SpoolReader::new(text).chain(rest));
        let input = Input::new("stdin", whole, Syntax::Script, || false);
        script::run_for_execute(session, input, self.errors(), &self.printing)
    }

    fn pragmas(&self) -> PragmaRule {
        source::pragma_rule(self.sql.as_deref())
    }

    fn errors(&self) -> ErrorRule {
        if self.transaction { ErrorRule::ALL_OR_NOTHING } else { ErrorRule::Continue }
    }

    /// Splits `text` into statements and builds the request body. `values` holds the parameters as
    /// JSON.
    fn request(&self, text: &Spool, values: &str) -> Result<ExecuteRequest, Failure> {
        let (mut body, mut classes, mut outline) = (Spool::new(), Vec::new(), Vec::new());
        let (mut parameter_check, mut has_other, mut copies_rows) = (Ok(()), false, false);
        source::split(&mut SpoolReader::new(text), self.pragmas(), &mut |statement| {
            query::check_single(classes.len() + 1, &self.parameters)?;
            if parameter_check.is_ok() {
                parameter_check = self.parameters.check(&statement.sql);
            }
            SqlBatch::write(&mut body, classes.len(), &statement.sql, values)
                .map_err(spool_failure)?;
            classes.push(statement.class);
            copies_rows = copies_rows || fills_table_from_query(&statement);
            if statement.class.is_pragma() || !std::mem::replace(&mut has_other, true) {
                outline.push(statement);
            }
            Ok(())
        })?;
        body.write_all(b"]").map_err(spool_failure)?;
        parameter_check.map(|()| ExecuteRequest { body, classes, outline, copies_rows })
    }

    fn send(
        &self,
        session: &mut Session,
        style: &RowStyle,
        request: &ExecuteRequest,
    ) -> Result<(), Failure> {
        let ExecuteRequest { body, classes, outline, .. } = request;
        let mut url_parameters = Vec::from_iter(self.parameters.url_parameter());
        self.printing.add_to(style, &mut url_parameters);
        let flags = [(self.queue, "queue"), (self.wait, "wait"), (self.use_reserve, "use_reserve")];
        url_parameters
            .extend(flags.iter().filter(|(is_on, _)| *is_on).map(|(_, name)| (*name).to_owned()));
        if let Some(timeout) = self.timeout {
            url_parameters.push(format!("timeout={}ns", timeout.as_nanos()));
        }
        let options = SendOptions::new(self.errors(), SqlRoute::Execute, &url_parameters);
        // Only in a dump does `PRAGMA foreign_keys=OFF` end with the input. Otherwise it changes
        // the cluster's setting, because a migration may turn foreign keys off in one invocation
        // and drop a parent table in the next.
        let pragmas = if request.may_be_dump() { self.pragmas() } else { PragmaRule::Typed };
        let mut sender = StatementSender::new(pragmas).with_key(&self.once);
        let count = classes.len();
        let replies = (sender.send_body(session, (body, count), outline, options)?, count);
        let mut sequence_number = None;
        let check = |results: &Results<'_>| {
            sequence_number = results.sequence_number;
            if self.transaction
                && let Some((index, error)) = results.failure()
            {
                let text = format!("statement {}: {error} (nothing was done)", index + 1);
                return Err(Failure::refused(text));
            }
            Ok(())
        };
        printing::print_all(session, style, replies, check, |session, index, counts| {
            let class = classes[index];
            print_summary(
                session,
                style.format,
                &summary_text(class, counts),
                &summary_json(class, counts),
            )?;
            if class == StatementClass::Query {
                session.terminal.remark("its rows are printed by \"quorlite query\"");
            }
            printing::print_seconds(session, counts.seconds);
            Ok(())
        })?;
        let Some(number) = sequence_number else { return Ok(()) };
        let object = format!("{{\"sequence_number\":{number}}}");
        print_summary(session, style.format, &format!("sequence number {number}"), &object)
    }
}

/// Whether the statement is an `INSERT ... SELECT` or a `CREATE TABLE ... AS SELECT`. Inserts into
/// `sqlite_sequence` are ignored, because `diff --sql` sets the AUTOINCREMENT counters with a
/// query.
fn fills_table_from_query(statement: &InputStatement) -> bool {
    let words = || tokens(&statement.sql);
    let may_fill = match statement.class {
        StatementClass::Insert => !words().take(3).any(|token| token.is_word("sqlite_sequence")),
        StatementClass::Create => words().take(3).any(|token| token.is_word("TABLE")),
        _ => false,
    };
    may_fill && contains(&statement.sql, "select") && words().any(|token| token.is_word("SELECT"))
}

/// Prints the change summary, on stderr if it would corrupt the output format.
fn print_summary(
    session: &mut Session,
    format: RowFormat,
    sentence: &str,
    object: &str,
) -> Result<(), Failure> {
    match format {
        RowFormat::Json | RowFormat::Jsonl => writeln!(session.output, "{object}")?,
        RowFormat::Table | RowFormat::Line if session.terminal.is_quiet => {}
        RowFormat::Table | RowFormat::Line => writeln!(session.output, "{sentence}")?,
        RowFormat::Csv | RowFormat::Tsv | RowFormat::List | RowFormat::Insert => {
            session.terminal.remark(sentence);
        }
    }
    Ok(())
}

/// Returns the affected rows and the last insert id. `None` unless the statement changes rows,
/// because the server then repeats the counts of the previous write.
fn changes(class: StatementClass, counts: WriteCounts) -> Option<(i64, Option<i64>)> {
    let rows = counts.rows_affected.unwrap_or(0);
    let id = if class == StatementClass::Insert && rows > 0 { counts.last_insert_id } else { None };
    class.changes_rows().then_some((rows, id))
}

fn summary_text(class: StatementClass, counts: WriteCounts) -> String {
    let Some((rows, id)) = changes(class, counts) else { return "done".to_owned() };
    let plural = if rows == 1 { "" } else { "s" };
    let id = id.map_or_else(String::new, |id| format!(", last insert ID {id}"));
    format!("{rows} row{plural} affected{id}")
}

fn summary_json(class: StatementClass, counts: WriteCounts) -> String {
    let Some((rows, id)) = changes(class, counts) else { return "{}".to_owned() };
    let id = id.map_or_else(String::new, |id| format!("\"last_insert_id\":{id},"));
    format!("{{{id}\"rows_affected\":{rows}}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summarises_changes_as_text_and_json() {
        let counts =
            |id, rows| WriteCounts { last_insert_id: id, rows_affected: rows, seconds: None };
        let sentence = |sql, done| summary_text(StatementClass::from_sql(sql), done);
        let object = |sql, done| summary_json(StatementClass::from_sql(sql), done);
        let both = counts(Some(4), Some(1));
        assert_eq!(sentence("/* */ insert into t", both), "1 row affected, last insert ID 4");
        assert_eq!(sentence("UPDATE t", both), "1 row affected");
        assert_eq!(sentence("DELETE FROM t", counts(Some(4), None)), "0 rows affected");
        assert_eq!(sentence("INSERT OR IGNORE INTO t", counts(Some(4), None)), "0 rows affected");
        assert_eq!(sentence("CREATE TABLE t(a)", both), "done");
        assert_eq!(object("REPLACE INTO t", both), r#"{"last_insert_id":4,"rows_affected":1}"#);
        assert_eq!(object("DELETE FROM t", counts(Some(4), None)), r#"{"rows_affected":0}"#);
        assert_eq!(object("DROP TABLE t", both), "{}");
    }
}
